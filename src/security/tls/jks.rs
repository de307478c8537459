//! Reads Java's own format of stores: a list of keys and certificates under a SHA-1 digest of the password.

use ring::digest::{Context, Digest, SHA1_FOR_LEGACY_USE_ONLY, SHA1_OUTPUT_LEN};
use zeroize::Zeroizing;

use super::der;
use super::store::{Passwords, Store, StoreError};
use crate::secret::is_same;

pub(super) const MAGIC: [u8; 4] = [0xfe, 0xed, 0xfe, 0xed];
const KEY_ENTRY: u32 = 1;
const CERTIFICATE_ENTRY: u32 = 2;
/// The format puts these words between the password and the content.
const DIGEST_SALT: &[u8] = b"Mighty Aphrodite";
const CORRUPT: StoreError = StoreError::Corrupt("JKS");

/// As in Java, the digest is checked only if a password is given.
pub(super) fn read(bytes: &[u8], passwords: Passwords<'_>) -> Result<Store, StoreError> {
    let mut input = Input(bytes);
    input.take(MAGIC.len())?;
    let has_types = match input.number()? {
        1 => false,
        2 => true,
        _ => return Err(CORRUPT),
    };
    let (mut store, mut keys, mut others) = (Store::default(), Vec::new(), Vec::new());
    for _ in 0..input.number()? {
        let kind = input.number()?;
        // The alias and the date.
        input.text()?;
        input.take(8)?;
        match kind {
            KEY_ENTRY => {
                keys.push(input.bytes()?);
                for index in 0..input.number()? {
                    store.add_certificate(input.certificate(has_types)?, index == 0);
                }
            }
            CERTIFICATE_ENTRY => others.push(input.certificate(has_types)?),
            _ => return Err(CORRUPT),
        }
    }
    others.into_iter().for_each(|certificate| store.add_certificate(certificate, true));
    let content = &bytes[..bytes.len() - input.0.len()];
    let stored = input.take(SHA1_OUTPUT_LEN)?;
    if let Some(password) = passwords.store
        && !is_same(sha1(password, &[DIGEST_SALT, content]).as_ref(), stored)
    {
        return Err(StoreError::Password);
    }
    if passwords.needs_keys {
        let opened = keys.into_iter().map(|key| decrypt(key, passwords.of_key()));
        let (opened, failed): (Vec<_>, Vec<_>) = opened.partition(Result::is_ok);
        let usable = if opened.is_empty() { failed } else { opened };
        store.keys = usable.into_iter().collect::<Result<_, _>>()?;
    }
    Ok(store)
}

/// A key is a salt, the PKCS#8 bytes under a chain of digests, and a digest of those bytes.
fn decrypt(key: &[u8], password: &str) -> Result<Zeroizing<Vec<u8>>, StoreError> {
    let parts = der::children(key).ok_or(CORRUPT)?;
    let protected = parts.get(1).ok_or(CORRUPT)?.content;
    let (salt, rest) = protected.split_at_checked(SHA1_OUTPUT_LEN).ok_or(CORRUPT)?;
    let (encrypted, check) = rest.split_last_chunk::<SHA1_OUTPUT_LEN>().ok_or(CORRUPT)?;
    let mut plain = Zeroizing::new(encrypted.to_vec());
    let mut pad = sha1(password, &[salt]);
    for chunk in plain.chunks_mut(SHA1_OUTPUT_LEN) {
        chunk.iter_mut().zip(pad.as_ref()).for_each(|(byte, pad)| *byte ^= pad);
        pad = sha1(password, &[pad.as_ref()]);
    }
    match is_same(sha1(password, &[&plain]).as_ref(), check) {
        true => Ok(plain),
        false => Err(StoreError::KeyPassword),
    }
}

fn sha1(password: &str, parts: &[&[u8]]) -> Digest {
    let mut context = Context::new(&SHA1_FOR_LEGACY_USE_ONLY);
    password.encode_utf16().for_each(|unit| context.update(&unit.to_be_bytes()));
    parts.iter().for_each(|part| context.update(part));
    context.finish()
}

struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    fn take(&mut self, len: usize) -> Result<&'a [u8], StoreError> {
        self.0.split_off(..len).ok_or(CORRUPT)
    }

    fn number(&mut self) -> Result<u32, StoreError> {
        Ok(u32::from_be_bytes(self.take(4)?.try_into().expect("four were taken")))
    }

    fn text(&mut self) -> Result<&'a [u8], StoreError> {
        let len = u16::from_be_bytes(self.take(2)?.try_into().expect("two were taken"));
        self.take(len.into())
    }

    fn bytes(&mut self) -> Result<&'a [u8], StoreError> {
        let len = self.number()?;
        self.take(len as usize)
    }

    fn certificate(&mut self, has_type: bool) -> Result<&'a [u8], StoreError> {
        if has_type {
            self.text()?;
        }
        self.bytes()
    }
}
