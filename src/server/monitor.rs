//! What a node shows to the outside beside Kafka's protocol: its HTTP listener, with health, metrics and the console,
//! and the listener of the schema registry.
//!
//! They open before any data is touched, and answer until the node has stopped.

use std::future::ready;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex, OnceLock};

use ottla_base::env::Env;
use ottla_base::env::erased::DynEnv;
use ottla_base::env::nonblocking::without_blocking;
use ottla_broker::Broker;
use ottla_broker::tls::NodeTls;
use ottla_config::layers::Layers;
use ottla_config::sources::builder::StartupConfig;
use ottla_config::values::http::HttpListener;
use ottla_config::values::listener::{Endpoint, ListenerRole, Listeners};
use tokio::sync::mpsc;
use tracing::warn;

use self::catch_up::CatchUp;
use self::console::{ConsoleSettings, NodeBackend};
use self::gauges::Gauges;
use self::health::{CatchUpCheck, Health, Stage};
use self::metrics_gate::MetricsGate;
use self::registry::RegistryListener;
use self::scrape::Scraper;
use super::listener::{BoundListener, ListenError, Shared, bind};
use super::login::logins::Logins;
use super::node::Ready;
use crate::console::Console;
use crate::http::handshake::Handshakes;
use crate::http::router::Router;
use crate::http::{CONSOLE_CONNECTIONS_MAX, HttpServer, REGISTRY_CONNECTIONS_MAX};

pub(crate) mod catch_up;
pub(crate) mod console;
pub mod gauges;
pub(crate) mod health;
pub(crate) mod metrics_gate;
pub(crate) mod registry;
pub(crate) mod scrape;

/// In a `ListenError`. The names of Kafka's listeners are in upper case.
pub(crate) const HTTP_NAME: &str = "http";
pub(crate) const REGISTRY_NAME: &str = "schema-registry";

/// What the program around a node gives to it and learns from it.
#[derive(Default)]
pub struct Supervisor {
    /// Used if `http.listener` is not set. If its port is taken, the node warns and serves without it.
    pub default_http: Option<HttpListener>,
    /// Set before the node is ready, if it has an HTTP listener.
    pub http: Arc<OnceLock<HttpAddress>>,
    /// The same for the schema registry.
    pub schema_registry: Arc<OnceLock<HttpAddress>>,
    /// Each message has the certificates read again. It brings a new reading of the configuration, if that is valid.
    pub reloads: Option<mpsc::Receiver<Option<Layers>>>,
    pub readiness: Readiness,
    pub gauges: Gauges,
}

/// What `/readyz` answers, also for a node without an HTTP listener.
#[derive(Default)]
pub struct Readiness(Arc<Health>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HttpAddress {
    pub bound: SocketAddr,
    pub is_tls: bool,
}

/// Where a node that is ready speaks HTTP.
#[derive(Clone, Copy, Debug, Default)]
pub struct WebAddresses {
    pub http: Option<HttpAddress>,
    pub schema_registry: Option<HttpAddress>,
}

pub(crate) struct Monitor {
    env: DynEnv,
    supervisor: Supervisor,
    health: Arc<Health>,
    scraper: Arc<Scraper>,
    router: Router,
    server: OnceLock<HttpServer>,
    pages: OnceLock<Pages>,
    registry: OnceLock<Registry>,
    /// It is logged when the node serves, so that a start that fails still has one line.
    default_failure: OnceLock<ListenError>,
}

/// What the HTTP listener serves behind the gate.
struct Pages {
    settings: ConsoleSettings,
    metrics: Arc<MetricsGate>,
    console: Option<Arc<Console>>,
}

struct Registry {
    listener: Arc<RegistryListener>,
    settings: ConsoleSettings,
    server: HttpServer,
}

impl Supervisor {
    /// The function is for the time when the node is ready.
    pub fn web_addresses(&self) -> impl Fn() -> WebAddresses + Send + use<> {
        let http = self.http.clone();
        let registry = self.schema_registry.clone();
        move || WebAddresses { http: http.get().copied(), schema_registry: registry.get().copied() }
    }
}

impl Readiness {
    /// The function tells why the node is not ready, and returns `None` once the node is gone.
    pub fn reasons(&self) -> impl Fn() -> Option<Vec<String>> + Send + use<> {
        let health = Arc::downgrade(&self.0);
        move || health.upgrade().map(|health| health.reasons())
    }
}

impl HttpAddress {
    /// For a program on this machine, without a trailing slash.
    pub fn url(&self) -> String {
        let mut at = self.bound;
        match at {
            _ if !at.ip().is_unspecified() => {}
            SocketAddr::V4(_) => at.set_ip(Ipv4Addr::LOCALHOST.into()),
            SocketAddr::V6(_) => at.set_ip(Ipv6Addr::LOCALHOST.into()),
        }
        format!("{}://{at}", if self.is_tls { "https" } else { "http" })
    }
}

impl Monitor {
    pub(crate) fn new(env: &DynEnv, supervisor: Supervisor) -> Monitor {
        let health = supervisor.readiness.0.clone();
        let scraper = Scraper::new(env, health.clone());
        Monitor {
            env: env.clone(),
            supervisor,
            health,
            scraper,
            router: Router::default(),
            server: OnceLock::new(),
            pages: OnceLock::new(),
            registry: OnceLock::new(),
            default_failure: OnceLock::new(),
        }
    }

    /// Opens the listeners that the node has.
    pub(crate) async fn listen(
        &self,
        start: &StartupConfig,
        stores: &Arc<NodeTls>,
    ) -> Result<(), ListenError> {
        self.listen_for_registry(start, stores).await?;
        self.listen_for_console(start, stores).await
    }

    async fn listen_for_registry(
        &self,
        start: &StartupConfig,
        stores: &Arc<NodeTls>,
    ) -> Result<(), ListenError> {
        let HttpListener::On { at, is_tls } = start.config.schema_registry_listener.clone() else {
            return Ok(());
        };
        let at = Endpoint { listener: REGISTRY_NAME.to_owned(), ..at };
        let bound = self.open(&start.listeners, &at).await?;
        self.supervisor
            .schema_registry
            .get_or_init(|| HttpAddress { bound: bound.addresses()[0], is_tls });

        let listener = Arc::new(RegistryListener::new(console::guard(start, &at.host)));
        let router = Router::default();
        let own = listener.clone();
        router.add_prefix("/", move |request| own.clone().respond(request));

        let tls = self.handshakes(stores, is_tls);
        let server =
            HttpServer::start(&self.env, bound.sockets, router, tls, REGISTRY_CONNECTIONS_MAX);
        self.registry.get_or_init(|| Registry {
            listener,
            settings: ConsoleSettings::of(start, stores),
            server,
        });
        Ok(())
    }

    fn handshakes(&self, stores: &Arc<NodeTls>, is_tls: bool) -> Option<Arc<Handshakes>> {
        let new =
            || Handshakes::new(stores, self.env.cores()).expect("the start has opened the stores");
        is_tls.then(new).map(Arc::new)
    }

    async fn open(
        &self,
        listeners: &Listeners,
        at: &Endpoint,
    ) -> Result<BoundListener, ListenError> {
        // Kafka's listeners do not listen yet, so the system may not refuse their ports.
        let mut others = listeners.clients.iter().chain(&listeners.controllers);
        if others.any(|other| at.port != 0 && (other.port, &other.host) == (at.port, &at.host)) {
            return Err(ListenError::new(at, std::io::ErrorKind::AddrInUse.into()));
        }

        let mut bound = bind(&self.env, listeners, at, ListenerRole::Client).await?;
        bound.listen()?;
        Ok(bound)
    }

    async fn listen_for_console(
        &self,
        start: &StartupConfig,
        stores: &Arc<NodeTls>,
    ) -> Result<(), ListenError> {
        let configured = start.config.http_listener.as_ref();
        let listener = configured.or(self.supervisor.default_http.as_ref());
        let Some(HttpListener::On { at, is_tls }) = listener else { return Ok(()) };
        let at = Endpoint { listener: HTTP_NAME.to_owned(), ..at.clone() };

        let guard = || console::guard(start, &at.host);
        let pages = self.pages.get_or_init(|| Pages {
            settings: ConsoleSettings::of(start, stores),
            metrics: Arc::new(MetricsGate::new(guard(), self.scraper.clone())),
            console: start.config.console_enable.then(|| Arc::new(Console::new(guard()))),
        });
        let metrics = pages.metrics.clone();
        self.router.add("/metrics", move |request| metrics.clone().respond(request));
        if let Some(console) = pages.console.clone() {
            self.router.add_prefix("/", move |request| console.clone().respond(request));
        }

        let tls = self.handshakes(stores, *is_tls);
        match self.listen_at(&start.listeners, &at, tls).await {
            Err(error) if configured.is_none() => {
                self.default_failure.get_or_init(|| error);
                Ok(())
            }
            done => done,
        }
    }

    async fn listen_at(
        &self,
        listeners: &Listeners,
        at: &Endpoint,
        tls: Option<Arc<Handshakes>>,
    ) -> Result<(), ListenError> {
        let is_tls = tls.is_some();
        let bound = self.open(listeners, at).await?;
        self.supervisor.http.get_or_init(|| HttpAddress { bound: bound.addresses()[0], is_tls });

        let health = self.health.clone();
        self.router.add("/livez", move |request| ready(health.livez(&request)));
        let health = self.health.clone();
        self.router.add("/readyz", move |request| ready(health.readyz(&request)));
        let health = self.health.clone();
        self.router.add("/readyz/caught-up", move |request| ready(health.caught_up(&request)));

        self.server.get_or_init(|| {
            HttpServer::start(
                &self.env,
                bound.sockets,
                self.router.clone(),
                tls,
                CONSOLE_CONNECTIONS_MAX,
            )
        });
        Ok(())
    }

    pub(crate) fn close_connections(&self) {
        let of_registry = self.registry.get().map(|registry| &registry.server);
        self.server.get().into_iter().chain(of_registry).for_each(HttpServer::close_connections);
    }

    pub(crate) fn set_stage(&self, stage: Stage) {
        self.health.set_stage(stage);
    }

    /// To be called when the broker exists, before it has any metadata.
    pub(crate) fn on_broker(&self, broker: &Arc<Broker>) {
        self.set_stage(Stage::WaitingForQuorum);
        if let Some(registry) = self.registry.get() {
            registry.server.audit_with(broker.authorizer());
        }
        if let Some(server) = self.server.get() {
            server.audit_with(broker.authorizer());
            self.scraper.set_broker(broker);
            self.health.set_catch_up(catch_up_check(broker.clone()));
        }

        let broker = Arc::downgrade(broker);
        self.health.set_problems(Arc::new(move |stage| match broker.upgrade() {
            Some(broker) => without_blocking(|| problems(&broker, stage)),
            None => Vec::new(),
        }));
    }

    pub(crate) fn offer_gauges(&self, shared: &Arc<Shared>) {
        self.supervisor.gauges.on_ready(shared, &self.health);
    }

    /// To be called when the node serves.
    pub(crate) fn on_ready(&self, broker: &Arc<Broker>, logins: &Arc<Logins>, ready: &Ready) {
        if let Some(error) = self.default_failure.get() {
            warn!(%error, "serving without the console, metrics and health checks");
        }
        let backend = |settings: &ConsoleSettings| {
            NodeBackend::new(broker, (logins, &self.health), settings.clone(), &ready.bound)
        };
        if let Some(Pages { settings, metrics, console }) = self.pages.get() {
            let backend = Arc::new(backend(settings));
            metrics.on_ready(backend.clone());
            console.iter().for_each(|console| console.on_ready(backend.clone()));
        }
        if let Some(registry) = self.registry.get() {
            registry.listener.on_ready(backend(&registry.settings));
        }
        // The consoles of other nodes show this one's traffic, too.
        if self.server.get().is_some() || self.supervisor.default_http.is_some() {
            broker.track_task(
                self.env.spawn(
                    "traffic",
                    ottla_broker::metrics::console::sample_traffic(broker.clone()),
                ),
            );
        }
        self.set_stage(Stage::Running);
    }
}

/// The first probe lists the replicas that are behind, so a node that nobody probes keeps no list.
fn catch_up_check(broker: Arc<Broker>) -> CatchUpCheck {
    let state: Mutex<Option<CatchUp>> = Mutex::new(None);

    Box::new(move || {
        let mut catch_up = state.lock().expect("nobody panics while holding it");
        let image = broker.image();
        catch_up.get_or_insert_with(|| CatchUp::new(broker.node(), &image)).on_image(&image)
    })
}

/// What keeps a node from serving. The state of single partitions does not: a restart would not help them, and
/// clients need the others.
fn problems(broker: &Broker, stage: Stage) -> Vec<String> {
    let mut problems = Vec::new();
    if stage == Stage::Stopping {
        return problems;
    }
    let quorum = broker.quorum();
    if quorum.disk().is_blocked() {
        problems.push("writes to the disk of the metadata log hang".to_owned());
    } else if !quorum.has_reachable_leader() {
        problems.push("the controller quorum has no leader that this node reaches".to_owned());
        let unreachable = quorum.unreachable_voters().into_iter();
        problems.extend(unreachable.map(|voter| format!("cannot reach controller {voter}")));
    }
    if broker.has_outdated_image() {
        problems.push("this broker cannot follow the metadata".to_owned());
    }
    if stage == Stage::Running && broker.epoch().0 >= 0 {
        match broker.image().broker(broker.node()) {
            None => problems.push("this broker is not registered".to_owned()),
            Some(own) if own.fenced => problems.push("this broker is fenced".to_owned()),
            Some(_) => {}
        }
        let settings = broker.settings();
        let has_data = |path: &std::path::Path| {
            settings.config.data_dirs().iter().any(|dir| path == std::path::Path::new(dir))
        };
        let mut of_data = broker.directories().iter().filter(|it| has_data(it.files.path()));
        // The error of a directory may name a topic, and anybody can read this answer.
        if of_data.all(|directory| directory.flusher.offline().is_some()) {
            problems.push("each log directory is offline: see `ottla cluster health`".to_owned());
        }
    }
    problems
}
