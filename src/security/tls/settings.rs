//! The `ssl.*` options of a listener or of a client, checked. No file is read here.

use std::collections::BTreeMap;

use ottla_base::types::cold::ColdSort;
use ottla_config::layers::Layers;
use ottla_config::option::split_list;
use rustls::crypto::ring::ALL_CIPHER_SUITES;
use rustls::version::{TLS12, TLS13};
use rustls::{SupportedCipherSuite, SupportedProtocolVersion};

use super::TlsError;
use super::rules::MappingRules;
use crate::secret::Secret;

/// Where systems keep the authorities that they trust.
const SYSTEM_AUTHORITIES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// Java's keys first, then librdkafka's. Those that end in `.location` name files.
const OWN_KEYS: [&str; 7] = [
    "ssl.keystore.key",
    "ssl.keystore.certificate.chain",
    "ssl.key.location",
    "ssl.keystore.location",
    "ssl.key.pem",
    "ssl.certificate.pem",
    "ssl.certificate.location",
];
const TRUST_KEYS: [&str; 4] =
    ["ssl.truststore.certificates", "ssl.truststore.location", "ssl.ca.pem", "ssl.ca.location"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAuth {
    None,
    Requested,
    Required,
}

/// What a client checks of a server's certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ServerCheck {
    Nothing,
    Chain,
    ChainAndName,
}

/// An option that names a file, or holds PEM text.
#[derive(Clone, Debug)]
pub(super) struct Source {
    pub key: &'static str,
    pub value: Secret,
}

impl Source {
    pub fn path(&self) -> Option<&str> {
        self.key.ends_with(".location").then(|| self.value.expose_text())
    }

    pub fn error(&self, problem: impl ToString) -> TlsError {
        let what = self.path().map_or(self.key.to_owned(), |path| format!("{}={path}", self.key));
        TlsError { what, problem: problem.to_string() }
    }
}

#[derive(Clone, Debug)]
pub struct TlsSettings {
    pub(super) own: Vec<Source>,
    pub(super) trusted: Vec<Source>,
    /// A file that is trusted beside the authorities of the system, unless there is a truststore.
    pub(super) further_authorities: Option<String>,
    pub(super) revoked: Option<Source>,
    pub(super) store_password: Option<Secret>,
    pub(super) key_password: Option<Secret>,
    pub(super) trust_password: Option<Secret>,
    pub(super) versions: Vec<&'static SupportedProtocolVersion>,
    /// `ssl.protocol` keeps a client from 1.3.
    pub(super) prefers_tls12: bool,
    pub(super) suites: Vec<SupportedCipherSuite>,
    pub(super) server_check: ServerCheck,
    pub client_auth: ClientAuth,
    pub rules: MappingRules,
    /// Lines for the log about values that have no effect.
    pub warnings: Vec<String>,
}

type Lookup<'a> = &'a dyn Fn(&str) -> Option<&'a str>;

impl TlsSettings {
    /// As in Kafka, a listener with a login takes `ssl.client.auth` only from its own key.
    pub fn of_listener(
        layers: &Layers,
        listener: &str,
        has_login: bool,
    ) -> Result<TlsSettings, TlsError> {
        let settings = TlsSettings::read(&|key| match key {
            "ssl.client.auth" if has_login => layers.prefixed(listener, key),
            _ if ottla_config::per_listener::option(key).is_none() => None,
            _ => layers.of_listener(listener, key),
        })?;
        TlsSettings::unambiguous(settings)
    }

    /// For a listener that stands for `model`. What it does not set itself is as there, but for its keystore.
    pub fn of_listener_like(
        layers: &Layers,
        listener: &str,
        model: &str,
    ) -> Result<TlsSettings, TlsError> {
        let has_truststore = TRUST_KEYS.iter().any(|key| layers.prefixed(listener, key).is_some());
        let is_own = |key: &str| {
            key.starts_with("ssl.key") || (has_truststore && key.starts_with("ssl.truststore."))
        };
        let settings = TlsSettings::read(&|key| match key {
            "ssl.client.auth" => layers.prefixed(listener, key),
            _ if ottla_config::per_listener::option(key).is_none() => None,
            _ if is_own(key) => layers.of_listener(listener, key),
            _ => layers.prefixed(listener, key).or_else(|| layers.of_listener(model, key)),
        })?;
        TlsSettings::unambiguous(settings)
    }

    fn unambiguous(settings: TlsSettings) -> Result<TlsSettings, TlsError> {
        // Else a listener with a file of its own could silently use the text that is meant for the others.
        for (text, file) in [(OWN_KEYS[0], OWN_KEYS[3]), (TRUST_KEYS[0], TRUST_KEYS[1])] {
            let has = |key| settings.own.iter().chain(&settings.trusted).any(|it| it.key == key);
            if has(text) && has(file) {
                return Err(TlsError::new(text, format!("{file} is set, too; remove one")));
            }
        }
        Ok(settings)
    }

    /// The keys are Java's or librdkafka's. Others are ignored.
    pub fn of_client(properties: &BTreeMap<String, String>) -> Result<TlsSettings, TlsError> {
        TlsSettings::read(&|key| match (key, properties.get(key)?.as_str()) {
            ("ssl.ca.location", "probe")
            | ("ssl.client.auth" | "ssl.principal.mapping.rules", _) => None,
            (_, value) => Some(value),
        })
    }

    fn read(lookup: Lookup<'_>) -> Result<TlsSettings, TlsError> {
        let get = |key: &str| lookup(key).map(str::trim).filter(|value| !value.is_empty());
        let source = |key: &'static str| Some(Source { key, value: Secret::new(get(key)?) });
        let client_auth = match get("ssl.client.auth").map(str::to_ascii_lowercase).as_deref() {
            None | Some("none") => ClientAuth::None,
            Some("requested") => ClientAuth::Requested,
            Some("required") => ClientAuth::Required,
            _ => return Err(TlsError::new("ssl.client.auth", "write required, requested or none")),
        };
        let rules = MappingRules::parse(get("ssl.principal.mapping.rules").unwrap_or_default())
            .map_err(|problem| TlsError::new("ssl.principal.mapping.rules", problem))?;
        let mut warnings = Vec::new();
        let suites = suites(get("ssl.cipher.suites"), &mut warnings)?;
        Ok(TlsSettings {
            own: OWN_KEYS.into_iter().filter_map(source).collect(),
            trusted: TRUST_KEYS.into_iter().filter_map(source).collect(),
            further_authorities: None,
            revoked: source("ssl.crl.location"),
            store_password: get("ssl.keystore.password").map(Secret::new),
            key_password: get("ssl.key.password").map(Secret::new),
            trust_password: get("ssl.truststore.password").map(Secret::new),
            versions: versions(get("ssl.enabled.protocols"), &suites, &mut warnings)?,
            prefers_tls12: get("ssl.protocol").is_some_and(|it| it.eq_ignore_ascii_case("TLSv1.2")),
            suites,
            server_check: server_check(lookup)?,
            client_auth,
            rules,
            warnings,
        })
    }

    /// The files that `Credentials::open` may ask for.
    pub fn paths(&self) -> Vec<&str> {
        let of_system = self.system_authorities().iter().copied();
        self.named_paths().chain(of_system).chain(self.further_authorities.as_deref()).collect()
    }

    /// For the file that `SSL_CERT_FILE` names.
    pub fn with_further_authorities(mut self, path: Option<String>) -> TlsSettings {
        self.further_authorities = path.filter(|_| !self.has_truststore());
        self
    }

    /// The files that the options name.
    pub fn named_paths(&self) -> impl Iterator<Item = &str> {
        self.own.iter().chain(&self.trusted).chain(&self.revoked).filter_map(Source::path)
    }

    /// The one path that may name a directory, as in librdkafka.
    pub fn authority_path(&self) -> Option<&str> {
        self.trusted.iter().find(|source| source.key == "ssl.ca.location")?.path()
    }

    pub fn has_truststore(&self) -> bool {
        !self.trusted.is_empty()
    }

    pub(super) fn system_authorities(&self) -> &'static [&'static str] {
        if self.has_truststore() { &[] } else { &SYSTEM_AUTHORITIES }
    }
}

fn server_check(lookup: Lookup<'_>) -> Result<ServerCheck, TlsError> {
    const ALGORITHM: &str = "ssl.endpoint.identification.algorithm";
    let lower = |key| lookup(key).map(|value| value.trim().to_ascii_lowercase());
    if lower("enable.ssl.certificate.verification").as_deref() == Some("false") {
        return Ok(ServerCheck::Nothing);
    }
    match lower(ALGORITHM).as_deref() {
        None | Some("https") => Ok(ServerCheck::ChainAndName),
        Some("" | "none" | "\"\"") => Ok(ServerCheck::Chain),
        Some(_) => Err(TlsError::new(ALGORITHM, "write https, or nothing to accept any host name")),
    }
}

/// In the order of preference. By default AES-128 comes first, which costs the least.
fn suites(
    names: Option<&str>,
    warnings: &mut Vec<String>,
) -> Result<Vec<SupportedCipherSuite>, TlsError> {
    let name = |suite: &SupportedCipherSuite| {
        suite.suite().as_str().unwrap_or_default().replace("TLS13_", "TLS_")
    };
    let mut all = ALL_CIPHER_SUITES.to_vec();
    all.cold_sort_by_key(|suite| !name(suite).contains("AES_128"));
    let Some(names) = names else { return Ok(all) };
    let (mut found, mut unknown) = (Vec::new(), Vec::new());
    for wanted in split_list(names) {
        match all.iter().find(|suite| name(suite).eq_ignore_ascii_case(wanted)) {
            Some(suite) => found.push(*suite),
            None => unknown.push(wanted),
        }
    }
    if found.is_empty() {
        let known = all.iter().map(name).collect::<Vec<_>>().join(", ");
        return Err(TlsError::new("ssl.cipher.suites", format!("name one of {known}")));
    }
    if !unknown.is_empty() {
        warnings.push(format!("ssl.cipher.suites: not supported: {}", unknown.join(", ")));
    }
    Ok(found)
}

fn versions(
    names: Option<&str>,
    suites: &[SupportedCipherSuite],
    warnings: &mut Vec<String>,
) -> Result<Vec<&'static SupportedProtocolVersion>, TlsError> {
    let mut found = Vec::new();
    for name in split_list(names.unwrap_or("TLSv1.3,TLSv1.2")) {
        match name.to_ascii_lowercase().as_str() {
            "tlsv1.3" => found.push(&TLS13),
            "tlsv1.2" => found.push(&TLS12),
            _ => warnings.push(format!("ssl.enabled.protocols: not supported: {name}")),
        }
    }
    found.retain(|version| suites.iter().any(|suite| suite.version() == *version));
    match found.is_empty() {
        true => Err(TlsError::new(
            "ssl.enabled.protocols",
            "name TLSv1.2 or TLSv1.3, and a cipher suite of that version in ssl.cipher.suites",
        )),
        false => Ok(found),
    }
}
