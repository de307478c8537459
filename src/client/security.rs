//! How a client protects its connections.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use ottla_base::env::Env;
use ottla_base::env::disk::Disk;
use ottla_base::env::net::TlsClient;
use ottla_config::sources::encoding::{self, Comments};
use ottla_config::tables::sasl::JAAS_FILE;
use ottla_config::values::listener::SecurityProtocol;
use ottla_security::sasl::SettingError;
use ottla_security::sasl::credentials::Credentials;
use ottla_security::sasl::jaas::JaasFile;
use ottla_security::secret::Secret;
use ottla_security::tls::settings::TlsSettings;
use ottla_security::tls::{self, FILE_BYTES_MAX, TlsError};

use super::login::Login;

mod authorities;

const PROTOCOL: &str = "security.protocol";

/// The default is PLAINTEXT. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct ClientSecurity {
    pub(crate) tls: Option<TlsClient>,
    pub(crate) login: Option<Arc<Login>>,
}

/// A setting or a file that cannot be used. It never shows a secret.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SecurityError {
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Login(#[from] SettingError),
}

impl ClientSecurity {
    /// From the properties of a client of Java or librdkafka, such as `security.protocol`, `ssl.truststore.location`
    /// and `sasl.username`. Keys that are not about security are ignored.
    pub async fn open<E: Env>(
        env: &E,
        properties: &BTreeMap<String, String>,
    ) -> Result<ClientSecurity, SecurityError> {
        ClientSecurity::open_trusting(env, properties, None).await
    }

    /// As `open`. Unless the properties name a truststore, the file `authorities` is trusted, too.
    pub async fn open_trusting<E: Env>(
        env: &E,
        properties: &BTreeMap<String, String>,
        authorities: Option<String>,
    ) -> Result<ClientSecurity, SecurityError> {
        let protocol = protocol(properties)?;
        let mut security = ClientSecurity::default();
        if protocol.has_tls() {
            let settings =
                TlsSettings::of_client(properties)?.with_further_authorities(authorities);
            let stores = open_stores(env, settings).await?;
            security = security.with_tls(TlsClient::new(stores.client_config()));
        }
        if protocol.has_sasl() {
            let file = read_jaas_file(env, properties.get(JAAS_FILE).map(String::as_str)).await?;
            let credentials = Credentials::of_client(properties, &file)?;
            security = security.with_login(Login::open(env, credentials).await?);
        }
        Ok(security)
    }

    pub fn with_tls(mut self, tls: TlsClient) -> ClientSecurity {
        self.tls = Some(tls);
        self
    }

    pub fn with_login(mut self, login: Login) -> ClientSecurity {
        self.login = Some(Arc::new(login));
        self
    }

    pub fn is_plaintext(&self) -> bool {
        self.tls.is_none() && self.login.is_none()
    }
}

/// Kafka's clients ignore their stores and passwords if the protocol was forgotten, and then wait for a timeout.
fn protocol(properties: &BTreeMap<String, String>) -> Result<SecurityProtocol, SettingError> {
    let asks = |key: &&String| key.starts_with("ssl.") || key.starts_with("sasl.");
    match (properties.get(PROTOCOL), properties.keys().find(asks)) {
        (Some(text), _) => SecurityProtocol::parse(text).ok_or_else(|| {
            SettingError::new(PROTOCOL, "write PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL")
        }),
        (None, Some(key)) => {
            // A line without its equals sign has the password in its key.
            let key = key.split_inclusive("password").next().unwrap_or_default();
            let key = key.split_whitespace().next().unwrap_or_default();
            Err(SettingError::new(
                PROTOCOL,
                format!("it is not set, so {key} would have no effect"),
            ))
        }
        (None, None) => Ok(SecurityProtocol::Plaintext),
    }
}

/// Reads the files that `settings` names.
pub async fn open_stores<E: Env>(
    env: &E,
    settings: TlsSettings,
) -> Result<tls::Credentials, TlsError> {
    let files = StoreFiles::read(env, &settings).await;
    env.offload(move || tls::Credentials::open(settings, &|path| files.get(path))).await
}

/// As `open_stores`. A store that is broken stays as it is in `old`.
pub async fn reopen_stores<E: Env>(
    env: &E,
    settings: TlsSettings,
    old: Arc<tls::Credentials>,
) -> tls::Reopened {
    let files = StoreFiles::read(env, &settings).await;
    env.offload(move || old.reopen(settings, &|path| files.get(path))).await
}

/// The content or the error of each path.
struct StoreFiles(BTreeMap<String, Result<Secret, String>>);

impl StoreFiles {
    async fn read<E: Env>(env: &E, settings: &TlsSettings) -> StoreFiles {
        let mut files = BTreeMap::new();
        for path in settings.paths() {
            let mut bytes = env.disk().read_foreign(Path::new(path), FILE_BYTES_MAX + 1).await;
            let is_directory =
                bytes.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::IsADirectory);
            if is_directory && settings.authority_path() == Some(path) {
                bytes = authorities::read_directory(env, Path::new(path)).await;
            }
            files
                .insert(path.to_owned(), bytes.map(Secret::new).map_err(|error| error.to_string()));
        }
        StoreFiles(files)
    }

    fn get(&self, path: &str) -> io::Result<Secret> {
        self.0[path].clone().map_err(io::Error::other)
    }
}

/// A number that changes with the content of a file. Its times do not always, when a link is turned to another one.
pub async fn checksum_of<E: Env>(env: &E, path: &str) -> Option<u32> {
    let bytes = env.disk().read_foreign(Path::new(path), FILE_BYTES_MAX).await;
    bytes.ok().map(|bytes| crc32c::crc32c(Secret::new(bytes).expose()))
}

/// The path in the value of `java.security.auth.login.config`. A second `=` tells Java to read no other file.
pub fn jaas_path(value: &str) -> &str {
    value.trim().trim_start_matches('=').trim_start_matches("file:")
}

/// Without a path the file is empty.
pub async fn read_jaas_file<E: Env>(env: &E, path: Option<&str>) -> Result<JaasFile, SettingError> {
    let path = path.map(jaas_path);
    let Some(path) = path.filter(|path| !path.is_empty()) else { return Ok(JaasFile::default()) };
    let failed = |problem: String| SettingError::new(&format!("{JAAS_FILE}={path}"), problem);
    let bytes = env.disk().read_foreign(Path::new(path), FILE_BYTES_MAX).await;
    let bytes = bytes.map_err(|error| failed(format!("cannot read it: {error}")))?;
    let text =
        encoding::decode(&bytes, Comments::Java).map_err(|error| failed(error.to_string()))?;
    JaasFile::parse(&text).map_err(|error| failed(error.to_string()))
}
