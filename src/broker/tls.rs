//! The certificates of a node: read at its start, and again when their options or their files change.
//!
//! A reload reaches new connections only. A broken store keeps its last content; a start fails instead.
//! A changed keystore that would lock out the peers of one listener is used by no listener.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::DynEnv;
use ottla_base::env::net::{TlsClient, TlsServer};
use ottla_client::security::{checksum_of, open_stores, reopen_stores};
use ottla_config::layers::Layers;
use ottla_config::per_listener::{self, is_same};
use ottla_config::sources::builder::StartupConfig;
use ottla_config::tables::tls::is_tls_key;
use ottla_security::principal::Principal;
use ottla_security::tls::settings::{ClientAuth, TlsSettings};
use ottla_security::tls::{Credentials, Reopened, TlsError, Validity};
use tracing::{info, warn};

/// The name of the HTTP listener here and in its options. Those of Kafka's listeners are in upper case.
pub const HTTP: &str = "http";
/// A changed file is used when it has been the same for this long, because its writer may not be done.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// Of each file of a listener. `None` for one that cannot be read.
type Checksums = Vec<Option<u32>>;

/// The listeners that have TLS: those that this node opens, and those by which it connects to others.
#[derive(Default)]
pub struct NodeTls {
    listeners: BTreeMap<String, ListenerTls>,
    /// The options of the last load. Held while stores are read, so that an older load never wins.
    loaded: tokio::sync::Mutex<Layers>,
}

struct ListenerTls {
    usage: Usage,
    credentials: ArcSwap<Credentials>,
    /// From before the last load, whether that has succeeded or not.
    checksums: ArcSwap<Checksums>,
    /// The stores of the files, while their keystore is not used because peers would refuse it.
    staged: ArcSwapOption<Credentials>,
    server: Option<TlsServer>,
    client: Option<TlsClient>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    /// The operator has asked for it, by an option or a signal.
    Request,
    /// The file may have reached all nodes at once, and be meant for later.
    ChangedFile,
}

#[derive(Default)]
struct Usage {
    accepts: bool,
    connects: bool,
    has_login: bool,
    /// The host that the listener advertises.
    host: Option<String>,
    /// For the HTTP listener: the listener that it stands for, if that has TLS.
    model: Option<Model>,
}

struct Model {
    name: String,
    has_login: bool,
}

/// A new keystore that would lock out the peers of a listener.
struct Refusal {
    stores: Credentials,
    reason: String,
}

#[derive(Debug, thiserror::Error)]
#[error("listener {listener}: {error}")]
pub struct ListenerTlsError {
    pub listener: String,
    pub error: TlsError,
}

impl NodeTls {
    pub async fn open(env: &DynEnv, start: &StartupConfig) -> Result<NodeTls, ListenerTlsError> {
        let mut listeners = BTreeMap::new();
        for (name, usage) in usages(start) {
            let failed = |error| ListenerTlsError { listener: name.clone(), error };
            let checksums =
                ArcSwap::from_pointee(checksums(env, &start.layers, &name, &usage).await);
            let credentials = load(env, &start.layers, &name, &usage).await.map_err(failed)?;
            let server = usage.accepts.then(|| credentials.server_config());
            let server = server.transpose().map_err(failed)?.map(TlsServer::new);
            let client = usage.connects.then(|| TlsClient::new(credentials.client_config()));
            report(&name, &usage, &credentials, env.clock().wall_ms());
            let credentials = ArcSwap::from_pointee(credentials);
            let staged = ArcSwapOption::empty();
            listeners.insert(
                name,
                ListenerTls { usage, credentials, checksums, staged, server, client },
            );
        }
        Ok(NodeTls { listeners, loaded: start.layers.clone().into() })
    }

    pub fn server(&self, listener: &str) -> Option<TlsServer> {
        self.listeners.get(listener)?.server.clone()
    }

    pub fn client(&self, listener: &str) -> Option<TlsClient> {
        self.listeners.get(listener)?.client.clone()
    }

    pub fn credentials(&self, listener: &str) -> Option<Arc<Credentials>> {
        Some(self.listeners.get(listener)?.credentials.load_full())
    }

    /// Those of the listener that the HTTP listener stands for, if that asks for certificates.
    pub fn credentials_behind_http(&self) -> Option<Arc<Credentials>> {
        let model = self.listeners.get(HTTP)?.usage.model.as_ref()?;
        self.credentials(&model.name)
            .filter(|stores| stores.settings.client_auth != ClientAuth::None)
    }

    /// The user of a certificate that the listener has verified.
    pub fn principal(&self, listener: &str, certificate: &[u8]) -> Result<Principal, String> {
        let credentials = self.credentials(listener).ok_or("the listener has no TLS")?;
        credentials.settings.rules.principal(certificate)
    }

    /// When the certificate of each listener expires, in seconds since 1970.
    pub fn expiries(&self) -> Vec<(&str, i64)> {
        self.validities().into_iter().map(|(name, validity)| (name, validity.not_after)).collect()
    }

    pub(crate) fn validities(&self) -> Vec<(&str, Validity)> {
        let of = |tls: &ListenerTls| tls.credentials.load().validity();
        self.listeners.iter().filter_map(|(name, tls)| Some((name.as_str(), of(tls)?))).collect()
    }

    /// Takes the options that were set before this start. Returns whether some listener has any. To go on without
    /// them would bring back trust that they have taken away.
    pub async fn restore(&self, env: &DynEnv, layers: &Layers) -> Result<bool, ListenerTlsError> {
        let mut loaded = self.loaded.lock().await;
        *loaded = layers.clone();

        let mut has_changed = false;
        for (name, tls) in &self.listeners {
            if layers.broker().keys().any(|key| self.is_key_of(name, key)) {
                tls.reopen(env, layers, name)
                    .await
                    .and_then(|new| tls.install(name, new, &[], env.clock().wall_ms()))
                    .map_err(|error| ListenerTlsError { listener: name.clone(), error })?;
                has_changed = true;
            }
        }
        Ok(has_changed)
    }

    pub fn is_empty(&self) -> bool {
        self.listeners.is_empty()
    }

    /// Reloads the listeners whose files change. Runs for ever.
    pub async fn watch_files(&self, env: &DynEnv) {
        let mut last_seen = BTreeMap::new();
        loop {
            env.clock().sleep(WATCH_INTERVAL).await;
            // A file system that hangs must not hold the lock, which new metadata waits for.
            let layers = self.loaded.lock().await.clone();
            let mut seen = BTreeMap::new();
            for (name, tls) in &self.listeners {
                seen.insert(name.as_str(), checksums(env, &layers, name, &tls.usage).await);
            }
            // Listeners that share a file must judge its change together.
            if seen != last_seen {
                last_seen = seen;
                continue;
            }

            let has_changed = |name: &str| seen[name] != **self.listeners[name].checksums.load();
            let is_staged = |name: &str| self.listeners[name].staged.load().is_some();
            if seen.keys().any(|name| has_changed(name)) || self.has_ripe(env.clock().wall_ms()) {
                let loaded = self.loaded.lock().await;
                let is_due = |name: &str| has_changed(name) || is_staged(name);
                self.replace(env, &loaded, Cause::ChangedFile, is_due).await;
            }
        }
    }

    /// Whether no listener refuses some staged keystore any more. With time, a staged certificate
    /// becomes valid or the old one expires.
    fn has_ripe(&self, now_ms: i64) -> bool {
        let staged = self.listeners.values().filter_map(|tls| Some((tls, tls.staged.load_full()?)));
        let staged = Vec::from_iter(staged);
        let refusals =
            Vec::from_iter(staged.iter().filter_map(|(tls, new)| tls.refusal(new, now_ms)));
        staged.iter().any(|(_, new)| refusal_of(new, &refusals).is_none())
    }

    /// Reads all stores again. Logs what it does, and returns whether all listeners have followed.
    pub async fn reload(&self, env: &DynEnv, layers: &Layers) -> bool {
        let mut loaded = self.loaded.lock().await;
        *loaded = layers.clone();
        self.replace(env, layers, Cause::Request, |_| true).await
    }

    /// Reads the stores of the listeners whose dynamic options have changed, or are among `renewed`.
    pub async fn follow(&self, env: &DynEnv, layers: &Layers, renewed: &[String]) {
        if self.listeners.is_empty() {
            return;
        }
        let mut loaded = self.loaded.lock().await;
        let old = std::mem::replace(&mut *loaded, layers.clone());
        let keys = old.broker().keys().chain(layers.broker().keys());
        let changed = keys.filter(|key| old.broker().get(*key) != layers.broker().get(*key));
        let changed: Vec<&String> = changed.chain(renewed).collect();
        self.replace(env, layers, Cause::Request, |name| {
            changed.iter().any(|key| self.is_key_of(name, key))
        })
        .await;
    }

    /// Whether the listeners that `keys` belong to could follow `layers`. Kafka's rules guard against the wrong
    /// file: the names stay, and nodes go on accepting each other.
    pub async fn check(
        &self,
        env: &DynEnv,
        layers: &Layers,
        keys: &[String],
    ) -> Result<(), ListenerTlsError> {
        for key in keys.iter().filter(|key| layers.broker().contains_key(*key)) {
            self.check_has_effect(layers, key)?;
        }

        for (name, tls) in &self.listeners {
            if keys.iter().any(|key| self.is_key_of(name, key)) {
                let is_allowed = |key: &str| {
                    layers.of_listener(name, key).is_some_and(|it| it.eq_ignore_ascii_case("true"))
                };
                let new = load(env, layers, name, &tls.usage).await;
                new.and_then(|new| tls.check(&new, &is_allowed, env.clock().wall_ms()))
                    .map_err(|error| ListenerTlsError { listener: name.clone(), error })?;
            }
        }
        Ok(())
    }

    fn check_has_effect(&self, layers: &Layers, key: &str) -> Result<(), ListenerTlsError> {
        let problem =
            match layers.broker().keys().find(|other| *other != key && is_same(other, key)) {
                Some(other) => format!("it is set as {other} already: use that spelling"),
                None if self.listeners.keys().any(|name| self.is_key_of(name, key)) => {
                    return Ok(());
                }
                None => "this node has no listener of that name with TLS".to_owned(),
            };
        let listener = per_listener::split(key).map_or("", |(listener, _)| listener).to_owned();
        Err(ListenerTlsError { listener, error: TlsError::new(key, problem) })
    }

    fn is_key_of(&self, listener: &str, key: &str) -> bool {
        let Some((named, _)) = per_listener::split(key).filter(|_| is_tls_key(key)) else {
            return false;
        };
        let model = self.listeners[listener].usage.model.as_ref();
        is_same(named, listener) || model.is_some_and(|model| is_same(named, &model.name))
    }

    async fn replace(
        &self,
        env: &DynEnv,
        layers: &Layers,
        cause: Cause,
        is_due: impl Fn(&str) -> bool,
    ) -> bool {
        let now_ms = env.clock().wall_ms();
        let mut reopened = Vec::new();
        let mut refusals = Vec::new();
        for (listener, tls) in &self.listeners {
            if !is_due(listener) {
                continue;
            }
            let new = tls.reopen(env, layers, listener).await;
            if let (Ok(new), Cause::ChangedFile) = (&new, cause) {
                refusals.extend(tls.refusal(&new.credentials, now_ms));
            }
            reopened.push((listener, tls, new));
        }

        let mut is_complete = true;
        for (listener, tls, new) in reopened {
            if let Err(error) = new.and_then(|new| tls.install(listener, new, &refusals, now_ms)) {
                warn!(listener, %error, "cannot reload the certificates; that store stays as it was");
                is_complete = false;
            }
        }
        is_complete
    }
}

impl ListenerTls {
    async fn reopen(
        &self,
        env: &DynEnv,
        layers: &Layers,
        listener: &str,
    ) -> Result<Reopened, TlsError> {
        let seen = checksums(env, layers, listener, &self.usage).await;
        self.checksums.store(Arc::new(seen));
        self.staged.store(None);

        let settings = settings(layers, listener, &self.usage)?;
        Ok(reopen_stores(env, settings, self.credentials.load_full()).await)
    }

    /// After an error, the stores that it does not concern are in use all the same.
    fn install(
        &self,
        listener: &str,
        reopened: Reopened,
        refusals: &[Refusal],
        now_ms: i64,
    ) -> Result<(), TlsError> {
        let Reopened { credentials: mut new, mut errors } = reopened;
        if let Some(Refusal { reason, .. }) = refusal_of(&new, refusals) {
            self.staged.store(Some(Arc::new(new.clone())));
            new = new.with_keystore_of(&self.credentials.load());
            errors.push(TlsError::new(
                "the new keystore",
                format!(
                    "peers would refuse it, because {reason}. Correct that before the next restart \
                     or SIGHUP, which would put it to use"
                ),
            ));
        }

        self.replace(new.clone())?;
        report(listener, &self.usage, &new, now_ms);
        if let Some(error) = errors.into_iter().reduce(TlsError::and) {
            return Err(error);
        }
        info!(
            listener,
            subject = new.summary().map(|own| own.subject),
            "reloaded the certificates"
        );
        Ok(())
    }

    /// Why peers that accept the present keystore would refuse that of `new`. They are taken to have
    /// the trust of `new`.
    fn refusal(&self, new: &Credentials, now_ms: i64) -> Option<Refusal> {
        let old = self.credentials.load();
        let is_current = |stores: &Credentials| {
            let dates = stores.validity().map(|dates| dates.not_before..=dates.not_after);
            dates.is_some_and(|dates| dates.contains(&(now_ms / 1000)))
        };
        let lost_host =
            self.usage.host.as_ref().filter(|host| old.names_host(host) && !new.names_host(host));

        let reason = if is_current(&old) && !is_current(new) {
            "it has expired, or is not valid yet".to_owned()
        } else if new.accepts(&old, now_ms) && !new.accepts(new, now_ms) {
            "the truststore does not accept it; a new authority must be in all truststores first"
                .to_owned()
        } else {
            let host = lost_host.filter(|_| is_current(&old))?;
            format!("it is not valid for {host}, which this node advertises")
        };
        // A change of the truststore alone can change the dates of the chain.
        (!new.has_keystore_of(&old)).then(|| Refusal { stores: new.clone(), reason })
    }

    fn replace(&self, new: Credentials) -> Result<(), TlsError> {
        if let Some(server) = &self.server {
            server.replace(new.server_config()?);
        }
        if let Some(client) = &self.client {
            client.replace(new.client_config());
        }
        self.credentials.store(Arc::new(new));
        Ok(())
    }

    fn check(
        &self,
        new: &Credentials,
        is_allowed: &dyn Fn(&str) -> bool,
        now_ms: i64,
    ) -> Result<(), TlsError> {
        let old = self.credentials.load();
        let refused = |problem: String| Err(TlsError::new("the new stores", problem));
        match (old.summary(), new.summary()) {
            (Some(_), None) => return refused("they have no key".to_owned()),
            (Some(old), Some(new)) => {
                let subjects = (old.subject.to_lowercase(), new.subject.to_lowercase());
                if subjects.0 != subjects.1 && !is_allowed("ssl.allow.dn.changes") {
                    let old = old.subject;
                    return refused(format!("the subject is not {old} (ssl.allow.dn.changes)"));
                }
                let lost = Vec::from_iter(old.hosts.difference(&new.hosts).cloned()).join(", ");
                if !lost.is_empty() && !is_allowed("ssl.allow.san.changes") {
                    return refused(format!("the names lack {lost} (ssl.allow.san.changes)"));
                }
            }
            (None, _) => {}
        }
        // Other nodes are taken to have stores like this one's.
        let is_mutual = old.accepts(new, now_ms) && new.accepts(&old, now_ms);
        if self.usage.connects && old.accepts(&old, now_ms) && !is_mutual {
            return refused(
                "nodes with the old and with the new stores would not accept each other; first add \
                 the new authority to all truststores"
                    .to_owned(),
            );
        }
        Ok(())
    }
}

fn refusal_of<'a>(stores: &Credentials, refusals: &'a [Refusal]) -> Option<&'a Refusal> {
    refusals.iter().find(|refusal| refusal.stores.has_keystore_of(stores))
}

fn usages(start: &StartupConfig) -> BTreeMap<String, Usage> {
    let (listeners, mut usages) = (&start.listeners, BTreeMap::<String, Usage>::new());
    for open in listeners.clients.iter().chain(&listeners.controllers) {
        usages.entry(open.listener.clone()).or_default().accepts = true;
    }
    for name in start.outgoing_listeners().into_iter().flatten() {
        usages.entry(name).or_default().connects = true;
    }
    usages.retain(|name, usage| {
        usage.has_login = listeners.protocol(name).has_sasl();
        let mut advertised = listeners.advertised.iter().chain(&listeners.advertised_controllers);
        usage.host = advertised.find(|at| at.listener == *name).map(|at| at.host.clone());
        listeners.protocol(name).has_tls()
    });
    if start.has_https() {
        let behind = start.listener_behind_http().and_then(|name| usages.get_key_value(name));
        let model =
            behind.map(|(name, usage)| Model { name: name.clone(), has_login: usage.has_login });
        // Health checks have no certificates, so only its own key makes the handshake require one.
        usages.insert(
            HTTP.to_owned(),
            Usage { accepts: true, connects: false, has_login: true, host: None, model },
        );
    }
    usages
}

async fn load(
    env: &DynEnv,
    layers: &Layers,
    listener: &str,
    usage: &Usage,
) -> Result<Credentials, TlsError> {
    let settings = settings(layers, listener, usage)?;
    if usage.accepts && settings.client_auth != ClientAuth::None && !settings.has_truststore() {
        let problem = "without a truststore, every public authority could certify clients. Name your \
                       own authorities in ssl.truststore.location";
        return Err(TlsError::new("ssl.client.auth", problem));
    }
    open_stores(env, settings).await
}

async fn checksums(env: &DynEnv, layers: &Layers, listener: &str, usage: &Usage) -> Checksums {
    let Ok(settings) = settings(layers, listener, usage) else { return Vec::new() };
    let paths = Vec::from_iter(settings.named_paths());

    let mut found = Vec::new();
    for path in paths {
        found.push(checksum_of(env, path).await);
    }
    found
}

fn settings(layers: &Layers, listener: &str, usage: &Usage) -> Result<TlsSettings, TlsError> {
    let Some(model) = &usage.model else {
        return TlsSettings::of_listener(layers, listener, usage.has_login);
    };

    let of_model = TlsSettings::of_listener(layers, &model.name, model.has_login)?;
    let mut own = TlsSettings::of_listener_like(layers, listener, &model.name)?;
    if own.client_auth == ClientAuth::None && of_model.client_auth != ClientAuth::None {
        own.client_auth = ClientAuth::Requested;
    }
    Ok(own)
}

/// Warns of what will make handshakes fail.
fn report(listener: &str, usage: &Usage, credentials: &Credentials, now_ms: i64) {
    const DAY: i64 = 24 * 3600;
    let settings = &credentials.settings;
    for warning in &settings.warnings {
        warn!(listener, "{warning}");
    }
    if usage.connects
        && settings.client_auth != ClientAuth::None
        && credentials.is_only_for_servers()
    {
        warn!(
            listener,
            "other nodes will refuse this certificate: its extendedKeyUsage, keyUsage or \
             nsCertType is not for clients"
        );
    }
    let days_left = |validity: Validity| (validity.not_after - now_ms / 1000).div_euclid(DAY);
    match credentials.validity().map(days_left) {
        Some(..0) => warn!(listener, "the certificate has expired"),
        Some(days @ 0..7) => warn!(listener, days, "the certificate expires soon"),
        _ => {}
    }
}
