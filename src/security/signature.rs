//! Verifies the signatures that Java takes and ring does not: ECDSA with SHA-512 or P-521, and RSA-PSS with any salt.
//! Pure.

use std::ops::RangeInclusive;

use p256::ecdsa::signature::hazmat::PrehashVerifier;
use ring::digest;
use rsa::sha2::{Sha256, Sha384, Sha512};
use rsa::{BoxedUint, Pss};

/// As in ring: 2048 to 8192 bits.
pub(crate) const RSA_BYTES: RangeInclusive<usize> = 256..=1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hash {
    Sha256,
    Sha384,
    Sha512,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scheme {
    /// The signature is in DER.
    Ecdsa(Hash),
    Pss {
        hash: Hash,
        salt_bytes: usize,
    },
}

/// Points are in the form of SEC 1. Numbers are big-endian, and the modulus has no leading zeros.
#[derive(Clone, Copy)]
pub(crate) enum PublicKey<'a> {
    P256(&'a [u8]),
    P384(&'a [u8]),
    P521(&'a [u8]),
    Rsa { modulus: &'a [u8], exponent: u64 },
}

impl Hash {
    fn of(self, message: &[u8]) -> digest::Digest {
        let algorithm = match self {
            Hash::Sha256 => &digest::SHA256,
            Hash::Sha384 => &digest::SHA384,
            Hash::Sha512 => &digest::SHA512,
        };
        digest::digest(algorithm, message)
    }
}

impl PublicKey<'_> {
    pub fn has_signed(self, scheme: Scheme, message: &[u8], signature: &[u8]) -> bool {
        self.verify(scheme, message, signature).is_some()
    }

    fn verify(self, scheme: Scheme, message: &[u8], signature: &[u8]) -> Option<()> {
        let (Scheme::Ecdsa(hash) | Scheme::Pss { hash, .. }) = scheme;
        let hashed = hash.of(message);
        let hashed = hashed.as_ref();

        match (self, scheme) {
            (PublicKey::P256(point), Scheme::Ecdsa(_)) => {
                let key = p256::ecdsa::VerifyingKey::from_sec1_bytes(point).ok()?;
                key.verify_prehash(hashed, &p256::ecdsa::Signature::from_der(signature).ok()?).ok()
            }
            (PublicKey::P384(point), Scheme::Ecdsa(_)) => {
                let key = p384::ecdsa::VerifyingKey::from_sec1_bytes(point).ok()?;
                key.verify_prehash(hashed, &p384::ecdsa::Signature::from_der(signature).ok()?).ok()
            }
            (PublicKey::P521(point), Scheme::Ecdsa(_)) => {
                let key = p521::ecdsa::VerifyingKey::from_sec1_bytes(point).ok()?;
                key.verify_prehash(hashed, &p521::ecdsa::Signature::from_der(signature).ok()?).ok()
            }
            (PublicKey::Rsa { modulus, exponent }, Scheme::Pss { salt_bytes, .. })
                if RSA_BYTES.contains(&modulus.len())
                    && signature.len() == modulus.len()
                    && salt_bytes < modulus.len() =>
            {
                let modulus = BoxedUint::from_be_slice_vartime(modulus);
                let key = rsa::PublicKey::new(modulus, BoxedUint::from(exponent)).ok()?;
                match hash {
                    Hash::Sha256 => {
                        key.verify(Pss::<Sha256>::new_with_salt(salt_bytes), hashed, signature).ok()
                    }
                    Hash::Sha384 => {
                        key.verify(Pss::<Sha384>::new_with_salt(salt_bytes), hashed, signature).ok()
                    }
                    Hash::Sha512 => {
                        key.verify(Pss::<Sha512>::new_with_salt(salt_bytes), hashed, signature).ok()
                    }
                }
            }
            _ => None,
        }
    }
}

/// A token has the two numbers of its signature side by side (RFC 7518, 3.4).
pub(crate) fn is_es512(point: &[u8], message: &[u8], signature: &[u8]) -> bool {
    p521::ecdsa::Signature::from_slice(signature).is_ok_and(|signature| {
        PublicKey::P521(point).has_signed(
            Scheme::Ecdsa(Hash::Sha512),
            message,
            signature.to_der().as_bytes(),
        )
    })
}
