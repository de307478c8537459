//! From options and the bytes of stores to what rustls needs, for a server or a client.
//!
//! The caller reads the files, and `env` runs the handshakes.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS12;
use rustls::{ClientConfig, ServerConfig};

use self::certificate::Certificate;
use self::settings::{ClientAuth, Source, TlsSettings};
use self::store::{Passwords, Store};
use self::trust::{Names, Revoked, Role, Trust};
use self::verifier::Verifier;
use super::secret::Secret;

mod algorithms;
mod certificate;
mod constraints;
mod der;
mod jks;
mod name;
mod path;
mod pem;
mod policies;
pub mod rules;
pub mod settings;
pub mod store;
mod trust;
mod verifier;

/// No store is larger. Callers read one byte more.
pub const FILE_BYTES_MAX: u32 = 32 << 20;

const HAS_SUITES: &str = "each version of the settings has a cipher suite";

#[derive(Clone, Debug, thiserror::Error)]
#[error("{what}: {problem}")]
pub struct TlsError {
    /// The option, with its value if that is a path.
    what: String,
    problem: String,
}

impl TlsError {
    pub fn new(key: &str, problem: impl Into<String>) -> TlsError {
        TlsError { what: key.to_owned(), problem: problem.into() }
    }

    pub fn and(self, other: TlsError) -> TlsError {
        TlsError { what: self.what, problem: format!("{}; {other}", self.problem) }
    }
}

/// Gives the content of one of `TlsSettings::paths`.
pub type ReadFile<'a> = &'a dyn Fn(&str) -> io::Result<Secret>;

/// The opened stores of one listener or client.
#[derive(Clone)]
pub struct Credentials {
    pub settings: TlsSettings,
    own: Option<Arc<CertifiedKey>>,
    trust: Arc<Trust>,
}

pub struct Reopened {
    pub credentials: Credentials,
    /// Of the stores that stay as they were.
    pub errors: Vec<TlsError>,
}

/// What a node's own certificate says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    pub subject: String,
    pub hosts: BTreeSet<String>,
    /// Seconds since 1970.
    pub expires_at: i64,
}

/// Of a certificate, in seconds since 1970.
#[derive(Clone, Copy, Debug)]
pub struct Validity {
    pub not_before: i64,
    pub not_after: i64,
    /// The certificate is that of an authority above the node's own.
    pub is_of_authority: bool,
}

impl Credentials {
    /// Takes some milliseconds for each encrypted store.
    pub fn open(settings: TlsSettings, read: ReadFile<'_>) -> Result<Credentials, TlsError> {
        let own = read_identity(&settings, read)?;
        let trusted = read_trusted(&settings, read)?;
        let revoked = read_revoked(&settings, read)?;
        Ok(Credentials::new(settings, own, &trusted, revoked))
    }

    /// Each store that is broken keeps its last content, so that it holds back no change of the others.
    pub fn reopen(&self, settings: TlsSettings, read: ReadFile<'_>) -> Reopened {
        let own = read_identity(&settings, read);
        let trusted = read_trusted(&settings, read);
        let revoked = read_revoked(&settings, read);
        let errors = [own.as_ref().err(), trusted.as_ref().err(), revoked.as_ref().err()];
        let errors = errors.into_iter().flatten().cloned().collect();

        let own = own.unwrap_or_else(|_| self.own.clone());
        let trusted = trusted.unwrap_or_else(|_| self.trust.certificates());
        let revoked = revoked.unwrap_or_else(|_| self.trust.revoked().clone());
        Reopened { credentials: Credentials::new(settings, own, &trusted, revoked), errors }
    }

    fn new(
        mut settings: TlsSettings,
        own: Option<Arc<CertifiedKey>>,
        trusted: &[CertificateDer<'_>],
        revoked: Revoked,
    ) -> Credentials {
        let trusted = Vec::from_iter(trusted.iter().filter_map(|der| Certificate::parse(der)));
        let chain = own.iter().flat_map(|own| &own.cert).filter_map(|der| Certificate::parse(der));
        settings.warnings.extend(unsupported("keystore", &Vec::from_iter(chain)));
        if settings.has_truststore() {
            settings.warnings.extend(unsupported("truststore", &trusted));
        }

        Credentials { settings, own, trust: Arc::new(Trust::new(&trusted, revoked)) }
    }

    /// Whether the extensions of the own certificate forbid a client to show it.
    pub fn is_only_for_servers(&self) -> bool {
        let leaf = self.own.as_ref().and_then(|own| Certificate::parse(own.cert.first()?));
        leaf.is_some_and(|leaf| {
            !leaf.x509.is_ca() && path::check_purpose(&leaf, Role::Client).is_err()
        })
    }

    pub fn with_keystore_of(self, other: &Credentials) -> Credentials {
        Credentials { own: other.own.clone(), ..self }
    }

    pub fn has_keystore_of(&self, other: &Credentials) -> bool {
        self.own.as_ref().map(|own| &own.cert) == other.own.as_ref().map(|own| &own.cert)
    }

    /// Whether a client that connects to `host` would find that name in the own certificate.
    pub fn names_host(&self, host: &str) -> bool {
        let leaf = self.own.as_ref().and_then(|own| Certificate::parse(own.cert.first()?));
        let Ok(name) = ServerName::try_from(host) else { return false };
        leaf.is_some_and(|leaf| verifier::check_name(&leaf, &name, Names::Free).is_ok())
    }

    pub fn server_config(&self) -> Result<ServerConfig, TlsError> {
        let own = self.own.clone().ok_or_else(|| {
            TlsError::new("ssl.keystore.location", "it is not set, and TLS needs a certificate")
        })?;
        let builder = ServerConfig::builder_with_provider(self.provider());
        let builder = builder.with_protocol_versions(&self.settings.versions).expect(HAS_SUITES);
        let asks = self.settings.client_auth != ClientAuth::None;
        let builder = match asks {
            true => builder.with_client_cert_verifier(self.verifier()),
            false => builder.with_no_client_auth(),
        };
        let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(own)));
        config.ignore_client_order = true;
        config.send_tls13_tickets = usize::from(!asks);
        if asks {
            // A resumed session would outlive its certificate.
            config.session_storage = Arc::new(NoServerSessionStorage {});
        }
        Ok(config)
    }

    pub fn client_config(&self) -> ClientConfig {
        let mut versions = self.settings.versions.clone();
        if self.settings.prefers_tls12 && versions.contains(&&TLS12) {
            versions = vec![&TLS12];
        }
        let builder = ClientConfig::builder_with_provider(self.provider());
        let builder = builder.with_protocol_versions(&versions).expect(HAS_SUITES);
        let builder = builder.dangerous().with_custom_certificate_verifier(self.verifier());
        let mut config = match self.own.clone() {
            Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
            None => builder.with_no_client_auth(),
        };
        config.resumption = Resumption::disabled();
        config
    }

    /// That of the certificate which ends first in the node's own chain.
    ///
    /// The chain ends with the first trusted authority. Java ignores the dates of that one, but
    /// OpenSSL does not.
    pub fn validity(&self) -> Option<Validity> {
        let mut chain = Vec::new();
        for certificate in self.own.as_ref()?.cert.iter().filter_map(|der| Certificate::parse(der))
        {
            let anchor = self.trust.longest_lived_issuer_of(&certificate);
            chain.push(certificate);
            if let Some(anchor) = anchor {
                chain.push(anchor);
                break;
            }
        }

        let validities = chain.iter().enumerate().map(|(depth, certificate)| Validity {
            not_before: certificate.x509.validity.not_before.timestamp(),
            not_after: certificate.x509.validity.not_after.timestamp(),
            is_of_authority: depth > 0,
        });
        validities.min_by_key(|validity| validity.not_after)
    }

    pub fn summary(&self) -> Option<Summary> {
        let leaf = Certificate::parse(self.own.as_ref()?.cert.first()?)?;
        let (hosts, expires_at) = (leaf.hosts(), leaf.x509.validity.not_after.timestamp());
        Some(Summary { subject: leaf.subject, hosts, expires_at })
    }

    /// Whether a node with these credentials would accept one with `other`, apart from its host name.
    pub fn accepts(&self, other: &Credentials, now_ms: i64) -> bool {
        let now = unix_time(now_ms);
        let Some((leaf, chain)) = other.own.as_ref().and_then(|own| own.cert.split_first()) else {
            return false;
        };
        let leaf = Certificate::parse(leaf).expect("it was parsed when the store was opened");
        let is_valid = |role| self.trust.verify(&leaf, chain, role, now).is_ok();
        is_valid(Role::Server)
            && (self.settings.client_auth == ClientAuth::None || is_valid(Role::Client))
    }

    /// Judges a client's chain as a handshake would. Another handshake must have proved that it has the key.
    pub fn trusts_client(&self, leaf: &[u8], intermediates: Vec<Vec<u8>>, now_ms: i64) -> bool {
        let Some(leaf) = Certificate::parse(leaf) else { return false };
        let others = Vec::from_iter(intermediates.into_iter().map(CertificateDer::from));
        self.trust.verify(&leaf, &others, Role::Client, unix_time(now_ms)).is_ok()
    }

    fn provider(&self) -> Arc<CryptoProvider> {
        Arc::new(CryptoProvider {
            cipher_suites: self.settings.suites.clone(),
            ..default_provider()
        })
    }

    fn verifier(&self) -> Arc<Verifier> {
        Arc::new(Verifier {
            trust: self.trust.clone(),
            algorithms: default_provider().signature_verification_algorithms,
            requires_certificate: self.settings.client_auth == ClientAuth::Required,
            server_check: self.settings.server_check,
        })
    }
}

#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but builds in seconds with a C compiler"
)]
fn default_provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

fn unix_time(ms: i64) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_millis(ms.max(0) as u64))
}

/// A line for each certificate of a kind that a handshake would refuse.
fn unsupported(store: &str, certificates: &[Certificate<'_>]) -> Vec<String> {
    let check = |certificate: &Certificate<'_>| {
        certificate.check_key_kind()?;
        // Only the key of a root is used.
        if certificate.is_self_issued() {
            return Ok(());
        }
        certificate.check_signature_kind()?;
        path::check_extensions(certificate)
    };
    let problems = certificates.iter().filter_map(|certificate| check(certificate).err());
    problems
        .map(|problem| {
            format!("in the {store}, {problem}; peers with such certificates are refused")
        })
        .collect()
}

fn read_identity(
    settings: &TlsSettings,
    read: ReadFile<'_>,
) -> Result<Option<Arc<CertifiedKey>>, TlsError> {
    let Some(source) = settings.own.last() else { return Ok(None) };
    let store = settings.store_password.as_ref().map(Secret::expose_text);
    let key = settings.key_password.as_ref().map(Secret::expose_text);

    let own = read_stores(&settings.own, Passwords { store, key, needs_keys: true }, read)?;
    let identity = certificate::identity(&own).map_err(|problem| source.error(problem))?;
    Ok(Some(Arc::new(identity)))
}

fn read_trusted(
    settings: &TlsSettings,
    read: ReadFile<'_>,
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let store = settings.trust_password.as_ref().map(Secret::expose_text);
    let passwords = Passwords { store, ..Passwords::default() };
    let Some(source) = settings.trusted.first() else {
        // As with OpenSSL, such a file that cannot be read is passed over.
        let open = |path: &str| Store::read(read(path).ok()?.expose(), passwords).ok();
        let of_system = settings.system_authorities().iter().find_map(|path| open(path));
        let further = settings.further_authorities.as_deref().and_then(open);
        return Ok(of_system.into_iter().chain(further).flat_map(|store| store.trusted).collect());
    };

    let trusted = read_stores(&settings.trusted, passwords, read)?.trusted;
    if trusted.iter().all(|der| Certificate::parse(der).is_none()) {
        return Err(source.error("it has no trusted certificate"));
    }
    Ok(trusted)
}

fn read_revoked(settings: &TlsSettings, read: ReadFile<'_>) -> Result<Revoked, TlsError> {
    let Some(source) = &settings.revoked else { return Ok(Revoked::default()) };
    Revoked::read(content(source, read)?.expose()).map_err(|problem| source.error(problem))
}

fn read_stores(
    sources: &[Source],
    passwords: Passwords<'_>,
    read: ReadFile<'_>,
) -> Result<Store, TlsError> {
    let mut all = Store::default();
    for source in sources {
        let store = Store::read(content(source, read)?.expose(), passwords);
        all.append(store.map_err(|error| source.error(error))?);
    }
    Ok(all)
}

fn content(source: &Source, read: ReadFile<'_>) -> Result<Secret, TlsError> {
    let Some(path) = source.path() else { return Ok(source.value.clone()) };
    let bytes = read(path).map_err(|error| source.error(format!("cannot read it: {error}")))?;
    match bytes.expose().len() > FILE_BYTES_MAX as usize {
        true => Err(source.error(format!("it has more than {} MiB", FILE_BYTES_MAX >> 20))),
        false => Ok(bytes),
    }
}
