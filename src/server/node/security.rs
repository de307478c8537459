//! Reads the stores and the JAAS file of a node at its start, before any data is touched.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_base::env::Env;
use ottla_base::env::erased::DynEnv;
use ottla_broker::tls::{ListenerTlsError, NodeTls};
use ottla_client::login::Login;
use ottla_client::security::{ClientSecurity, checksum_of, jaas_path, read_jaas_file};
use ottla_config::layers::Layers;
use ottla_config::sources::builder::StartupConfig;
use ottla_config::tables::sasl::JAAS_FILE;
use ottla_config::values::authorizer::{AUTHORIZER_CLASS, STANDARD_AUTHORIZER};
use ottla_metadata::image::MetadataImage;
use ottla_protocol::messages::MetadataRecord;
use ottla_security::sasl::credentials::Credentials;
use ottla_security::sasl::delegation::TokenSettings;
use ottla_security::sasl::jaas::JaasFile;
use ottla_security::sasl::settings::ListenerSettings;
use ottla_security::sasl::{SettingError, scram_argument};
use ottla_storage::remote::bucket::RemoteError;
use tracing::warn;

use crate::login::logins::{JaasVersion, ListenerLogins, Logins};

/// The default protects nothing.
#[derive(Default)]
pub(crate) struct NodeSecurity {
    pub tls: Arc<NodeTls>,
    pub logins: Logins,
    pub to_controllers: ClientSecurity,
    pub to_brokers: ClientSecurity,
    pub first_users: Vec<MetadataRecord>,
}

#[derive(Debug, thiserror::Error)]
pub enum SecurityError {
    #[error(transparent)]
    Tls(#[from] ListenerTlsError),
    #[error(
        "{0}. Options that were set while this node ran name the stores of that listener: put the file back, or \
         delete them through another broker with `ottla config unset`"
    )]
    DynamicTls(ListenerTlsError),
    #[error("listener {listener}: {error}")]
    Login { listener: String, error: SettingError },
    #[error(transparent)]
    Setting(#[from] SettingError),
    #[error(transparent)]
    Store(#[from] RemoteError),
    #[error(
        "the cluster has ACLs, and this node would ignore them. Set {AUTHORIZER_CLASS}={STANDARD_AUTHORIZER}, or \
         {AUTHORIZER_CLASS}=none to let every client do everything"
    )]
    IgnoredAcls,
}

/// A node without an authorizer serves a cluster with ACLs only if the operator has said so. The
/// option is easily forgotten in the file of a restored or an added node.
pub(crate) fn check_acls_apply(
    layers: &Layers,
    image: &MetadataImage,
) -> Result<(), SecurityError> {
    let is_chosen = layers.startup(AUTHORIZER_CLASS).is_some();
    if is_chosen || image.acls.is_empty() { Ok(()) } else { Err(SecurityError::IgnoredAcls) }
}

/// Whether a node with this configuration would get past its stores and logins.
pub async fn check(env: &DynEnv, start: &StartupConfig) -> Result<(), SecurityError> {
    NodeSecurity::open(env, start).await.map(drop)
}

impl NodeSecurity {
    pub async fn open(env: &DynEnv, start: &StartupConfig) -> Result<NodeSecurity, SecurityError> {
        let StartupConfig { layers, listeners, .. } = start;
        start.security_warnings().iter().for_each(|line| warn!("{line}"));
        let tls = Arc::new(NodeTls::open(env, start).await?);
        let open =
            listeners.clients.iter().chain(&listeners.controllers).map(|it| it.listener.clone());
        let has_sasl = |name: &String| listeners.protocol(name).has_sasl();
        let (with_sasl, outgoing) =
            (Vec::from_iter(open.filter(has_sasl)), start.outgoing_listeners());
        let is_needed = !with_sasl.is_empty() || outgoing.iter().flatten().any(has_sasl);
        let path = layers.startup(JAAS_FILE).filter(|_| is_needed).map(|it| it.value.as_str());
        let file = read_jaas_file(env, path).await?;
        let mut of_listeners = BTreeMap::new();
        for name in &with_sasl {
            let failed = |error| SecurityError::Login { listener: name.clone(), error };
            let settings = ListenerSettings::of(layers, name, &file).map_err(failed)?;
            let logins = ListenerLogins::open(env, settings).await.map_err(failed)?;
            of_listeners.insert(name.clone(), Arc::new(logins));
        }
        let mut logins = Logins::new(env, of_listeners, TokenSettings::of(layers)?);
        if let Some(path) = path.map(jaas_path) {
            logins.jaas_file =
                Some(JaasVersion { path: path.to_owned(), checksum: checksum_of(env, path).await });
        }
        let [controllers, brokers] = outgoing;
        let shared = (env, start, &*tls, &file);
        let to_controllers =
            to_listener(shared, controllers, "sasl.mechanism.controller.protocol").await?;
        let to_brokers =
            to_listener(shared, brokers, "sasl.mechanism.inter.broker.protocol").await?;
        let first_users = scram_argument::first_users(layers, || env.random_u64())?;
        Ok(NodeSecurity { tls, logins, to_controllers, to_brokers, first_users })
    }
}

/// How this node connects to a listener of the others. `key` is the option that names the mechanism.
async fn to_listener(
    (env, start, tls, file): (&DynEnv, &StartupConfig, &NodeTls, &JaasFile),
    listener: Option<String>,
    key: &str,
) -> Result<ClientSecurity, SecurityError> {
    let mut security = ClientSecurity::default();
    let Some(listener) = listener else { return Ok(security) };
    if let Some(client) = tls.client(&listener) {
        security = security.with_tls(client);
    }
    if !start.listeners.protocol(&listener).has_sasl() {
        return Ok(security);
    }
    let login = async {
        Login::open(env, Credentials::of_node(&start.layers, (&listener, key), file)?).await
    };
    match login.await {
        Ok(login) => Ok(security.with_login(login)),
        Err(error) if start.membership.is_alone() => {
            Ok(security.with_login(Login::unusable(error)))
        }
        Err(error) => Err(SecurityError::Login { listener, error }),
    }
}
