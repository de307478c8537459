//! The keys and certificates in a file. Its content says what it is: the configured type is often wrong, because
//! JKS is Kafka's default and keytool writes PKCS12.
//!
//! No error has any of the content, since whoever may change a path over the wire could read files that way.

use ottla_base::types::cold::ColdSort;
use ottla_config::sources::encoding;
use p12_keystore::Pkcs12Archive;
use p12_keystore::error::Error as Pkcs12Error;
use rustls::pki_types::CertificateDer;
use zeroize::Zeroizing;

use super::der::{self, FIRST, INTEGER, OCTET_STRING, OID, SEQUENCE, wrap};
use super::{jks, pem};

const JCEKS_MAGIC: [u8; 4] = [0xce; 4];
/// 1.2.840.113549.1.7.1 and 1.2.840.113549.1.12.10.1.2.
const DATA: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x07\x01";
const SHROUDED_KEY_BAG: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x0c\x0a\x01\x02";

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    #[error("it is empty")]
    Empty,
    #[error("it is neither PEM, PKCS12 nor JKS. If it is PEM, save it as UTF-8")]
    Unknown,
    #[error("it begins as {0}, but is corrupt or truncated")]
    Corrupt(&'static str),
    #[error("it is JCEKS; convert it with keytool -importkeystore -deststoretype PKCS12")]
    Jceks,
    #[error("the password of the store is wrong or missing, or the file is corrupt")]
    Password,
    #[error("the password of the key is wrong or missing; check ssl.key.password")]
    KeyPassword,
    #[error("the key has OpenSSL's old encryption; convert it with openssl pkcs8 -topk8")]
    OldEncryption,
    #[error("its encryption is not supported; write it again with AES, as openssl and keytool do")]
    Encryption,
}

#[derive(Clone, Copy, Default)]
pub struct Passwords<'a> {
    pub store: Option<&'a str>,
    pub key: Option<&'a str>,
    /// False for a truststore, whose keys stay encrypted.
    pub needs_keys: bool,
}

impl Passwords<'_> {
    pub(super) fn of_key(&self) -> &str {
        self.key.or(self.store).unwrap_or_default()
    }
}

#[derive(Default)]
pub struct Store {
    /// PKCS#8, PKCS#1 or SEC1.
    pub(super) keys: Vec<Zeroizing<Vec<u8>>>,
    /// Those of a key come before the others.
    pub(super) certificates: Vec<CertificateDer<'static>>,
    /// What counts if this is a truststore. As in Java, the authorities in the chain of a key do not.
    pub(super) trusted: Vec<CertificateDer<'static>>,
}

impl Store {
    pub fn read(bytes: &[u8], passwords: Passwords<'_>) -> Result<Store, StoreError> {
        if bytes.trim_ascii().is_empty() {
            return Err(StoreError::Empty);
        }
        if bytes.starts_with(&jks::MAGIC) {
            return jks::read(bytes, passwords);
        }
        if bytes.starts_with(&JCEKS_MAGIC) {
            return Err(StoreError::Jceks);
        }
        if let Some(text) = pem_text(bytes) {
            return read_pem(&text, passwords);
        }
        let mut store = Store::default();
        let tags: Vec<u8> = der::children(bytes).iter().flatten().map(|part| part.tag).collect();
        match (bytes, &tags[..]) {
            ([SEQUENCE, ..], [SEQUENCE, SEQUENCE, der::BIT_STRING]) => {
                store.add_certificate(bytes, true);
            }
            ([SEQUENCE, ..], [INTEGER, SEQUENCE] | [INTEGER, SEQUENCE, SEQUENCE]) => {
                return read_pkcs12(bytes, passwords);
            }
            ([SEQUENCE, 0x80..=0x84, ..], _) => return Err(StoreError::Corrupt("PKCS12")),
            _ => return Err(StoreError::Unknown),
        }
        Ok(store)
    }

    pub(super) fn add_certificate(&mut self, der: &[u8], is_trusted: bool) {
        self.certificates.push(der.to_vec().into());
        if is_trusted {
            self.trusted.push(der.to_vec().into());
        }
    }

    pub(super) fn append(&mut self, other: Store) {
        self.keys.extend(other.keys);
        self.certificates.extend(other.certificates);
        self.trusted.extend(other.trusted);
    }
}

pub(super) fn pem_text(bytes: &[u8]) -> Option<Zeroizing<String>> {
    let text = encoding::decode_lossily(bytes);
    Some(Zeroizing::new(text)).filter(|text| text.contains(pem::BEGIN))
}

fn read_pem(text: &str, passwords: Passwords<'_>) -> Result<Store, StoreError> {
    let mut store = Store::default();
    for pem::Block { label, der } in pem::blocks(text)? {
        match label {
            "CERTIFICATE" | "X509 CERTIFICATE" | "TRUSTED CERTIFICATE" => {
                // OpenSSL may append its own settings.
                let certificate = der::first(&der).ok_or(StoreError::Corrupt("PEM"))?;
                store.add_certificate(certificate.whole, true);
            }
            _ if !passwords.needs_keys => {}
            "PRIVATE KEY" | "RSA PRIVATE KEY" | "EC PRIVATE KEY" => store.keys.push(der),
            "ENCRYPTED PRIVATE KEY" => store.keys.extend(decrypt(&der, passwords.of_key())?),
            _ => {}
        }
    }
    Ok(store)
}

fn read_pkcs12(bytes: &[u8], passwords: Passwords<'_>) -> Result<Store, StoreError> {
    let password = passwords.store.or(passwords.key).unwrap_or_default();
    let mut archive = Pkcs12Archive::from_pkcs12(bytes, password).map_err(|error| match error {
        Pkcs12Error::MacError(_) | Pkcs12Error::UnpadError | Pkcs12Error::Pkcs5Error(_) => {
            StoreError::Password
        }
        Pkcs12Error::UnsupportedEncryptionScheme | Pkcs12Error::InvalidParameters => {
            StoreError::Encryption
        }
        _ => StoreError::Corrupt("PKCS12"),
    })?;
    let mut store = Store::default();
    archive.certs.cold_sort_by_key(|bag| bag.local_key_id.is_none());
    for bag in &archive.certs {
        // A truststore that openssl has made lacks Java's mark.
        let is_trusted = bag.trusted || bag.local_key_id.is_some() || archive.keys.is_empty();
        store.add_certificate(bag.cert.as_der(), is_trusted);
    }
    store.keys = keys_of(&archive);
    Ok(store)
}

/// Puts the key into an otherwise empty PKCS12 store. That reader knows both families of ciphers that PEM keys come
/// with, and bounds their cost.
fn decrypt(key: &[u8], password: &str) -> Result<Vec<Zeroizing<Vec<u8>>>, StoreError> {
    let tagged =
        |oid, content: &[u8]| wrap(SEQUENCE, &[&wrap(OID, &[oid]), &wrap(FIRST, &[content])]);
    let data = |item: &[u8]| tagged(DATA, &wrap(OCTET_STRING, &[&wrap(SEQUENCE, &[item])]));
    let content = data(&data(&tagged(SHROUDED_KEY_BAG, key)));
    let store = wrap(SEQUENCE, &[&wrap(INTEGER, &[&[3]]), &content]);
    match Pkcs12Archive::from_pkcs12(&store, password) {
        Ok(archive) => Ok(keys_of(&archive)),
        Err(Pkcs12Error::UnsupportedEncryptionScheme | Pkcs12Error::InvalidParameters) => {
            Err(StoreError::Encryption)
        }
        Err(_) => Err(StoreError::KeyPassword),
    }
}

fn keys_of(archive: &Pkcs12Archive) -> Vec<Zeroizing<Vec<u8>>> {
    archive.keys.iter().map(|bag| Zeroizing::new(bag.key.as_der().to_vec())).collect()
}
