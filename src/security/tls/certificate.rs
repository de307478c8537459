//! What is read of a certificate, and the chain of a private key.

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_base::types::cold::ColdCollect;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SigningKey};
use x509_parser::prelude::{FromDer, GeneralName, ParsedExtension, X509Certificate, X509Version};
use zeroize::Zeroizing;

use super::der::{self, BIT_STRING, INTEGER, OCTET_STRING, SECOND, SEQUENCE, wrap};
use super::name::{self, Canonical, canonical, rfc2253};
use super::store::Store;

const CHAIN_LEN_MAX: usize = 10;

pub(super) struct Certificate<'a> {
    pub der: &'a [u8],
    pub x509: X509Certificate<'a>,
    pub subject: String,
    pub issuer: String,
    pub canonical_subject: Canonical,
    pub canonical_issuer: Canonical,
}

impl<'a> Certificate<'a> {
    pub fn parse(der: &'a [u8]) -> Option<Certificate<'a>> {
        let (_, x509) = X509Certificate::from_der(der).ok().filter(|(rest, _)| rest.is_empty())?;
        let (subject, issuer) = (rfc2253(x509.subject.as_raw())?, rfc2253(x509.issuer.as_raw())?);
        let canonical_subject = canonical(x509.subject.as_raw())?;
        let canonical_issuer = canonical(x509.issuer.as_raw())?;
        Some(Certificate { der, x509, subject, issuer, canonical_subject, canonical_issuer })
    }

    pub fn is_version_1(&self) -> bool {
        self.x509.version == X509Version::V1
    }

    pub fn is_self_issued(&self) -> bool {
        self.canonical_subject == self.canonical_issuer
    }

    /// Version 1 cannot say so; there only a root may.
    pub fn may_sign(&self) -> bool {
        let usage = self.x509.key_usage();
        let is_usable = usage.is_ok_and(|usage| usage.is_none_or(|it| it.value.key_cert_sign()));
        (self.x509.is_ca() && is_usable) || (self.is_version_1() && self.is_self_issued())
    }

    /// Whether it may sign although it is not in the truststore.
    pub fn is_intermediate(&self) -> bool {
        self.x509.version == X509Version::V3 && self.may_sign()
    }

    /// Whether it says that another key than that of `issuer` has signed it.
    pub fn names_other_key_than(&self, issuer: &Certificate<'_>) -> bool {
        let named = self.x509.extensions().iter().find_map(|extension| {
            match extension.parsed_extension() {
                ParsedExtension::AuthorityKeyIdentifier(authority) => {
                    authority.key_identifier.as_ref()
                }
                _ => None,
            }
        });
        issuer.x509.extensions().iter().any(|extension| match extension.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(own) => {
                named.is_some_and(|named| named.0 != own.0)
            }
            _ => false,
        })
    }

    /// In any encoding that a principal is read from; any other gives an empty one. The most specific is last.
    pub fn common_names(&self) -> Vec<String> {
        let texts = self.x509.subject.iter_common_name().map(|attribute| {
            let value = attribute.attr_value();
            let encoded = wrap(u8::try_from(value.tag().0).ok()?, &[value.data]);
            name::text(der::first(&encoded)?)
        });
        texts.map(Option::unwrap_or_default).collect()
    }

    pub fn alternative_names(&self) -> Vec<&GeneralName<'a>> {
        let extension = self.x509.subject_alternative_name().ok().flatten();
        extension.into_iter().flat_map(|names| &names.value.general_names).collect()
    }

    /// The host names and addresses among them.
    pub fn hosts(&self) -> BTreeSet<String> {
        let host = |name: &GeneralName<'_>| match name {
            GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
            GeneralName::IPAddress(bytes) => {
                let v4 = <[u8; 4]>::try_from(*bytes).map(std::net::IpAddr::from);
                let v6 = <[u8; 16]>::try_from(*bytes).map(std::net::IpAddr::from);
                v4.or(v6).ok().map(|address| address.to_string())
            }
            _ => None,
        };
        self.alternative_names().into_iter().filter_map(host).cold_collect()
    }
}

/// The first key of the store that has a certificate, with the certificates above that one.
pub(super) fn identity(store: &Store) -> Result<CertifiedKey, &'static str> {
    let certificates: Option<Vec<_>> =
        store.certificates.iter().map(|der| Certificate::parse(der)).collect();
    let certificates = certificates.ok_or("a certificate in it is malformed")?;
    match (store.keys.is_empty(), certificates.is_empty()) {
        (true, _) => return Err("it has no private key"),
        (_, true) => return Err("it has no certificate"),
        _ => {}
    }
    let pairs = certificates
        .iter()
        .filter_map(|leaf| Some((leaf, store.keys.iter().find_map(|key| signing_key(key, leaf))?)));
    // Some keep the key of their authority in the same store.
    let Some((leaf, key)) = pairs.min_by_key(|(leaf, _)| leaf.x509.is_ca()) else {
        return Err(
            "no private key in it belongs to a certificate, or is of a supported kind: RSA \
                    of 2048 to 4096 bits, ECDSA with P-256 or P-384, Ed25519",
        );
    };
    let mut chain = vec![leaf];
    while let Some(last) = chain.last().filter(|last| !last.is_self_issued())
        && let Some(issuer) = certificates.iter().find(|it| it.subject == last.issuer)
        && chain.len() < CHAIN_LEN_MAX
    {
        chain.push(issuer);
    }
    let chain = chain.iter().map(|certificate| CertificateDer::from(certificate.der.to_vec()));
    Ok(CertifiedKey::new(chain.collect(), key))
}

/// `key`, if it is that of `leaf`.
fn signing_key(key: &[u8], leaf: &Certificate<'_>) -> Option<Arc<dyn SigningKey>> {
    let public = &leaf.x509.subject_pki;
    let load = |key: &[u8]| any_supported_type(&PrivateKeyDer::try_from(key).ok()?).ok();
    let key = load(key).or_else(|| load(&with_point(key, &public.subject_public_key.data)?))?;
    // Some encoders differ in the parameters of the algorithm, so only the keys are compared.
    let is_match = key.public_key()?.ends_with(&public.subject_public_key.data);
    (is_match && !public.subject_public_key.data.is_empty()).then_some(key)
}

/// Java writes an elliptic-curve key without its public point, and ring needs that. Returns SEC1.
fn with_point(key: &[u8], point: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    let parts = der::children(key)?;
    let parts = match parts.get(1)?.tag {
        SEQUENCE => der::children(parts.get(2)?.content)?,
        _ => parts,
    };
    let scalar = parts.get(1).filter(|part| part.tag == OCTET_STRING)?.content;
    let padding = vec![0; (point.len() / 2).checked_sub(scalar.len())?];
    let scalar = Zeroizing::new(wrap(OCTET_STRING, &[&padding, scalar]));
    let point = wrap(SECOND, &[&wrap(BIT_STRING, &[&[0], point])]);
    Some(Zeroizing::new(wrap(SEQUENCE, &[&wrap(INTEGER, &[&[1]]), &scalar, &point])))
}
