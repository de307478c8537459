//! Connects the console to its node: calls to this broker and to others, threads, and accounts.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::{Boxed, DynEnv};
use ottla_base::text::address::format_address;
use ottla_base::types::{Instant, NodeId};
use ottla_broker::Broker;
use ottla_broker::api::console::{self, Call, Reply};
use ottla_broker::api::offloaded::poll_offloaded;
use ottla_broker::tls::{self, NodeTls};
use ottla_client::connection::Connection;
use ottla_client::envelope::Caller;
use ottla_client::{CallError, check_error_code};
use ottla_config::sources::builder::StartupConfig;
use ottla_config::values::listener::SecurityProtocol;
use ottla_protocol::api::ApiKey;
use ottla_security::acl::{Operation, ResourceType};
use ottla_security::budget::Spender;
use ottla_security::principal::Principal;
use ottla_security::sasl::Mechanism;
use ottla_security::sasl::scram::random_text;
use ottla_security::tls::settings::ClientAuth;

use super::health::{Health, Stage};
use crate::console::guard::Guard;
use crate::console::sessions::{Proof, User};
use crate::console::{Backend, Facts};
use crate::http::gate::Gate;
use crate::http::message::Response;
use crate::login::logins::{ListenerLogins, Logins};

mod login;

/// Connections to each other broker that are kept between calls, and for how long.
const IDLE_MAX: usize = 4;
const IDLE_TIME_MAX: Duration = Duration::from_secs(10);
/// The console gives up earlier.
const CALL_TIME_MAX: Duration = Duration::from_secs(60);

/// What the configuration of a node says about its console.
#[derive(Clone)]
pub(crate) struct ConsoleSettings {
    is_broker: bool,
    /// The listener that the HTTP listener stands for.
    listener: Option<String>,
    gate: Gate,
}

pub(crate) struct NodeBackend {
    broker: Arc<Broker>,
    logins: Arc<Logins>,
    health: Arc<Health>,
    settings: ConsoleSettings,
    idle: Mutex<Idle>,
}

/// By broker, with the time of the last response.
type Idle = BTreeMap<NodeId, Vec<(Connection<DynEnv>, Instant)>>;

pub(crate) fn guard(start: &StartupConfig, own_host: &str) -> Guard {
    let advertised =
        start.listeners.advertised.iter().chain(&start.listeners.advertised_controllers);
    let hosts = advertised.map(|at| at.host.clone()).chain(start.config.console_hosts.clone());
    Guard {
        hosts: hosts.chain([own_host.to_owned()]).collect(),
        is_read_only: start.config.console_read_only,
    }
}

impl ConsoleSettings {
    pub fn of(start: &StartupConfig, stores: &NodeTls) -> ConsoleSettings {
        let listeners = &start.listeners;
        let listener = start.listener_behind_http();
        let protocol = listener.map(|name| listeners.protocol(name)).unwrap_or_default();
        let credentials = listener.and_then(|name| stores.credentials(name));
        let needs_certificate =
            credentials.is_some_and(|stores| stores.settings.client_auth == ClientAuth::Required);

        let own_auth = start.layers.prefixed(tls::HTTP, "ssl.client.auth");
        let has_own_certificates = own_auth.is_some_and(|value| {
            ["requested", "required"].iter().any(|word| value.eq_ignore_ascii_case(word))
        });
        let is_named = start.named_for_http().is_some();
        let all =
            listeners.clients.iter().chain(&listeners.controllers).map(|at| at.listener.as_str());
        let gate = Gate {
            needs_tls: protocol.has_tls(),
            needs_certificate,
            certificate_names_user: protocol == SecurityProtocol::Ssl
                || (has_own_certificates && !needs_certificate),
            needs_login: all
                .filter(|name| !is_named || Some(*name) == listener)
                .any(|name| start.authenticates(name)),
            is_named,
            addresses: Vec::new(),
        };
        ConsoleSettings {
            is_broker: start.membership.is_broker,
            listener: listener.map(str::to_owned),
            gate,
        }
    }
}

impl NodeBackend {
    pub fn new(
        broker: &Arc<Broker>,
        (logins, health): (&Arc<Logins>, &Arc<Health>),
        mut settings: ConsoleSettings,
        bound: &[(String, std::net::SocketAddr)],
    ) -> NodeBackend {
        let for_clients = bound.iter().filter(|(name, _)| settings.listener.as_ref() == Some(name));
        settings.gate.addresses = for_clients.map(|(_, at)| at.ip()).collect();
        if settings.gate.needs_login {
            tracing::info!(
                listener = settings.listener.as_deref(),
                "requests over HTTP have the logins of this listener"
            );
        }
        NodeBackend {
            broker: broker.clone(),
            logins: logins.clone(),
            health: health.clone(),
            settings,
            idle: Mutex::default(),
        }
    }

    pub fn broker(&self) -> &Arc<Broker> {
        &self.broker
    }

    pub fn is_stopping(&self) -> bool {
        self.health.stage() == Stage::Stopping
    }

    pub fn takes_logins(&self) -> bool {
        self.accounts().is_some_and(|accounts| !accounts.settings.mechanisms.is_empty())
    }

    pub fn gate(&self) -> Gate {
        // Other brokers may protect more than this node does. Whether TLS needs a certificate, only they know.
        let protects = |code: i16| match self.settings.is_broker {
            true => code >= SecurityProtocol::SaslPlaintext.code(),
            false => code != SecurityProtocol::Plaintext.code(),
        };
        let image = self.broker.image();
        let mut endpoints = image.brokers.values().flat_map(|broker| &broker.endpoints);
        let mut gate = self.settings.gate.clone();
        gate.needs_login |= !gate.is_named && endpoints.any(|at| protects(at.security_protocol));
        gate
    }

    fn accounts(&self) -> Option<&ListenerLogins> {
        self.logins.of_listener(self.settings.listener.as_deref()?)
    }

    fn idle(&self) -> MutexGuard<'_, Idle> {
        self.idle.lock().expect("nothing panics while it holds them")
    }

    async fn relay(&self, node: NodeId, caller: &Caller, call: &Call) -> Result<Reply, CallError> {
        let clock = self.broker.env().clock();
        let kept = self.idle().get_mut(&node).and_then(|idle| {
            idle.retain_mut(|(it, since)| {
                clock.now().since(*since) < IDLE_TIME_MAX && !it.is_closed()
            });
            idle.pop()
        });
        let mut connection = match kept {
            Some((connection, _)) => connection,
            None => {
                let unknown =
                    || io::Error::other("it has no listener named as inter.broker.listener.name");
                self.broker.cluster().connect_to_broker(node).await.ok_or_else(unknown)??
            }
        };
        connection.assume_served(ApiKey::Envelope, 0);
        let response = connection.call(&caller.envelope_of(call.encode())?, CALL_TIME_MAX).await?;
        let mut idle = self.idle();
        let idle = idle.entry(node).or_default();
        if idle.len() < IDLE_MAX {
            idle.push((connection, clock.now()));
        }
        check_error_code(response.error_code)?;
        postcard::from_bytes(&response.response_data.unwrap_or_default())
            .map_err(|_| CallError::IncompleteResponse)
    }
}

impl Backend for NodeBackend {
    fn facts(&self) -> Facts {
        let mechanisms = || self.accounts().into_iter().flat_map(|it| &it.settings.mechanisms);
        Facts {
            cluster_id: self.broker.cluster_id().to_owned(),
            node_id: self.broker.node().0,
            is_current: self.broker.quorum().has_reachable_leader(),
            gate: self.gate(),
            takes_passwords: mechanisms()
                .any(|it| matches!(it, Mechanism::Plain | Mechanism::Scram(_))),
            takes_tokens: mechanisms().any(|it| *it == Mechanism::Bearer),
        }
    }

    fn now(&self) -> Instant {
        self.broker.env().clock().now()
    }

    fn now_ms(&self) -> i64 {
        self.broker.env().clock().wall_ms()
    }

    fn random_text(&self) -> String {
        random_text(|| self.broker.env().random_u64())
    }

    fn sleep(&self, time: Duration) -> Boxed<'_, ()> {
        Box::pin(self.broker.env().clock().sleep(time))
    }

    fn yield_now(&self) -> Boxed<'_, ()> {
        Box::pin(ottla_base::env::yield_once())
    }

    fn run(&self, spender: Spender, work: Boxed<'static, Response>) -> Boxed<'_, Response> {
        Box::pin(async move {
            poll_offloaded(self.broker.env(), || self.broker.console().threads.take(&spender), work)
                .await
        })
    }

    fn spawn(&self, spender: Spender, work: Boxed<'static, ()>) {
        let broker = self.broker.clone();
        self.broker.env().spawn("console", async move {
            poll_offloaded(broker.env(), || broker.console().threads.take(&spender), work).await;
        });
    }

    fn send<'a>(
        &'a self,
        node: Option<i32>,
        caller: &'a Caller,
        call: Call,
    ) -> Boxed<'a, Result<Reply, CallError>> {
        Box::pin(async move {
            // The HTTP listener outlives the others, and nothing may be appended while the logs are closed.
            if self.is_stopping() {
                return Err(io::Error::other("this node is stopping").into());
            }
            let own = self.settings.is_broker.then_some(self.broker.node());
            let any = || self.broker.image().brokers_alive().next().map(|broker| broker.id);
            let node = node.map(NodeId).or(own).or_else(any);
            match node.ok_or_else(|| io::Error::other("no broker is up"))? {
                node if Some(node) == own => console::serve(&self.broker, caller, call)
                    .await
                    .map_err(|code| CallError::ErrorResponse { code }),
                node => self.relay(node, caller, &call).await,
            }
        })
    }

    fn client_address(&self, broker: i32) -> Option<String> {
        let image = self.broker.image();
        let listener = self.settings.listener.as_deref()?;
        let endpoint = image.brokers.get(&NodeId(broker))?.endpoint(listener)?;
        Some(format_address(&endpoint.host, endpoint.port))
    }

    fn allows(
        &self,
        caller: &Caller,
        operation: Operation,
        kind: ResourceType,
        name: &str,
    ) -> bool {
        self.broker
            .access(&caller.principal(), caller.address, "Console")
            .allows(operation, kind, name)
    }

    fn log_in(&self, proof: Proof, host: IpAddr) -> Boxed<'_, Option<User>> {
        Box::pin(login::run(&self.broker, &self.logins, self.accounts(), proof, host))
    }

    fn user_of_certificate(&self, certificate: &[u8]) -> Option<Principal> {
        self.broker.tls().principal(tls::HTTP, certificate).ok()
    }
}
