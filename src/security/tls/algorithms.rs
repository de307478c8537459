//! The keys and signatures of certificates. ring verifies what it can, and `security/signature` the rest.

use rustls::SignatureScheme;
use rustls::pki_types::{SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer};
use webpki::RawPublicKeyEntity;
use x509_parser::oid_registry::{
    OID_EC_P256, OID_KEY_TYPE_EC_PUBLIC_KEY, OID_NIST_EC_P384, OID_NIST_EC_P521,
    OID_NIST_HASH_SHA256, OID_NIST_HASH_SHA384, OID_NIST_HASH_SHA512, OID_PKCS1_RSAENCRYPTION,
    OID_PKCS1_RSASSAPSS, OID_SIG_ECDSA_WITH_SHA256, OID_SIG_ECDSA_WITH_SHA384,
    OID_SIG_ECDSA_WITH_SHA512, OID_SIG_ED25519,
};
use x509_parser::prelude::FromDer;
use x509_parser::public_key::RSAPublicKey;
use x509_parser::signature_algorithm::SignatureAlgorithm;

use super::certificate::Certificate;
use super::der;
use crate::signature::{Hash, PublicKey, RSA_BYTES, Scheme};

/// The signatures of handshakes that rustls lacks, by their numbers in RFC 8446: those of P-521 and of RSA-PSS keys.
const HANDSHAKE_SCHEMES: [(u16, Scheme); 4] = [
    (0x0603, Scheme::Ecdsa(Hash::Sha512)),
    (0x0809, Scheme::Pss { hash: Hash::Sha256, salt_bytes: 32 }),
    (0x080a, Scheme::Pss { hash: Hash::Sha384, salt_bytes: 48 }),
    (0x080b, Scheme::Pss { hash: Hash::Sha512, salt_bytes: 64 }),
];

pub(super) fn further_handshake_schemes() -> impl Iterator<Item = SignatureScheme> {
    HANDSHAKE_SCHEMES.into_iter().map(|(number, _)| SignatureScheme::from(number))
}

pub(super) fn further_handshake_scheme(named: SignatureScheme) -> Option<Scheme> {
    HANDSHAKE_SCHEMES
        .into_iter()
        .find(|(number, _)| *number == u16::from(named))
        .map(|(_, scheme)| scheme)
}

impl Certificate<'_> {
    pub fn is_signed_by(&self, issuer: &Certificate<'_>) -> bool {
        let signed = self.x509.tbs_certificate.as_ref();
        let signature = &self.x509.signature_value.data;
        let key = SubjectPublicKeyInfoDer::from(issuer.x509.subject_pki.raw);
        let Ok(key) = RawPublicKeyEntity::try_from(&key) else { return false };

        for algorithm in self.algorithms_of_ring() {
            match key.verify_signature(algorithm, signed, signature) {
                Err(webpki::Error::UnsupportedSignatureAlgorithmForPublicKeyContext(_)) => {}
                verdict => return verdict.is_ok(),
            }
        }
        self.scheme().is_some_and(|scheme| issuer.has_signed(scheme, signed, signature))
    }

    pub fn has_signed(&self, scheme: Scheme, message: &[u8], signature: &[u8]) -> bool {
        self.public_key().is_some_and(|key| key.has_signed(scheme, message, signature))
    }

    pub fn check_key_kind(&self) -> Result<(), String> {
        let problem = match self.public_key() {
            Some(PublicKey::Rsa { modulus, .. }) if !RSA_BYTES.contains(&modulus.len()) => {
                format!("an RSA key of {} bits, not of 2048 to 8192", 8 * modulus.len())
            }
            None if self.x509.subject_pki.algorithm.algorithm != OID_SIG_ED25519 => {
                "a key that is none of RSA, P-256, P-384, P-521 and Ed25519".to_owned()
            }
            _ => return Ok(()),
        };
        Err(format!("{} has {problem}", self.subject))
    }

    pub fn check_signature_kind(&self) -> Result<(), String> {
        if self.x509.signature_algorithm != self.x509.tbs_certificate.signature {
            return Err(format!("{} names two different signature algorithms", self.subject));
        }
        if self.algorithms_of_ring().next().is_some() || self.scheme().is_some() {
            return Ok(());
        }
        let algorithm = &self.x509.signature_algorithm.algorithm;
        Err(format!(
            "{} is signed with SHA-1, or another algorithm that is not supported ({algorithm})",
            self.subject
        ))
    }

    /// Those that fit the signature, each for another kind of key.
    fn algorithms_of_ring(
        &self,
    ) -> impl Iterator<Item = &'static dyn SignatureVerificationAlgorithm> {
        let named = der::children(self.der).and_then(|parts| Some(parts.get(1)?.content));
        let all = super::default_provider().signature_verification_algorithms.all;
        all.iter().copied().filter(move |algorithm| Some(&*algorithm.signature_alg_id()) == named)
    }

    fn scheme(&self) -> Option<Scheme> {
        let hashes = [Hash::Sha256, Hash::Sha384, Hash::Sha512];
        let named = &self.x509.signature_algorithm;
        let SignatureAlgorithm::RSASSA_PSS(pss) = SignatureAlgorithm::try_from(named).ok()? else {
            let known =
                [OID_SIG_ECDSA_WITH_SHA256, OID_SIG_ECDSA_WITH_SHA384, OID_SIG_ECDSA_WITH_SHA512];
            return known
                .iter()
                .position(|oid| *oid == named.algorithm)
                .map(|at| Scheme::Ecdsa(hashes[at]));
        };

        let known = [OID_NIST_HASH_SHA256, OID_NIST_HASH_SHA384, OID_NIST_HASH_SHA512];
        let at = known.iter().position(|oid| oid == pss.hash_algorithm_oid())?;
        let has_one_hash = pss.mask_gen_algorithm().ok()?.hash == known[at];
        has_one_hash
            .then_some(Scheme::Pss { hash: hashes[at], salt_bytes: pss.salt_length() as usize })
    }

    fn public_key(&self) -> Option<PublicKey<'_>> {
        let kind = &self.x509.subject_pki.algorithm;
        let bytes: &[u8] = &self.x509.subject_pki.subject_public_key.data;
        if kind.algorithm == OID_PKCS1_RSAENCRYPTION || kind.algorithm == OID_PKCS1_RSASSAPSS {
            let (_, key) = RSAPublicKey::from_der(bytes).ok()?;
            let start = key.modulus.iter().position(|byte| *byte != 0)?;
            return Some(PublicKey::Rsa {
                modulus: &key.modulus[start..],
                exponent: key.try_exponent().ok()?,
            });
        }

        let curve = kind
            .parameters
            .as_ref()
            .filter(|_| kind.algorithm == OID_KEY_TYPE_EC_PUBLIC_KEY)?
            .as_oid()
            .ok()?;
        let keys = [
            (OID_EC_P256, PublicKey::P256(bytes)),
            (OID_NIST_EC_P384, PublicKey::P384(bytes)),
            (OID_NIST_EC_P521, PublicKey::P521(bytes)),
        ];
        keys.into_iter().find(|(oid, _)| *oid == curve).map(|(_, key)| key)
    }
}
