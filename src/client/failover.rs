//! Gets past a silent broker: one that accepts connections, or drops packets, and never responds.
//!
//! A short timeout cannot tell such a broker from a slow one, so requests keep their whole time limit.
//! Instead the other brokers are asked while a request waits. A request for one particular broker is
//! abandoned when the cluster has fenced that broker, because its partitions have other leaders then. A
//! request that any broker can serve is abandoned when another one responds and this one does not.

use std::future::{Future, pending, poll_fn};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::net::Net;
use ottla_base::text::address::format_address;
use ottla_base::types::NodeId;
use ottla_protocol::api::ApiKey;
use ottla_protocol::messages::describe_cluster_request::DescribeClusterRequest;

use super::connection::{Connection, Identity, dial};
use super::pool::Address;
use super::security::ClientSecurity;
use super::{CallError, Client, ClientOptions, check_error_code};

/// How long an address is tried alone before the next one is tried, too (RFC 8305).
const HEAD_START: Duration = Duration::from_millis(250);
/// How long a request waits before the other brokers are asked, and between two such probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

type Attempt<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// An address, and the name that has led to it. TLS and Kerberos check the name.
#[derive(Clone)]
pub(crate) struct Target {
    host: String,
    peer: SocketAddr,
}

/// Watches the broker that a request waits for.
pub(crate) struct Watch(Option<Attempt<'static, CallError>>);

impl Watch {
    /// Returns when the request should be abandoned. The error is transient.
    pub(crate) async fn silence(self) -> CallError {
        match self.0 {
            Some(probing) => probing.await,
            None => pending().await,
        }
    }
}

impl<E: Env> Client<E> {
    /// Tries bootstrap addresses in parallel, and abandons requests to silent brokers before their time
    /// limit. This opens further connections while a request waits for more than a second. A
    /// request for one broker also fails if another one answers at its address (KIP-1242).
    pub fn with_failover(self) -> Client<E> {
        Client { has_failover: true, ..self }
    }

    /// The watch for a request of `api` to `node`, or to the broker that serves requests for any.
    pub(crate) fn watch(&self, node: Option<NodeId>, api: ApiKey) -> Watch {
        if !self.has_failover {
            return Watch(None);
        }
        let mut others = self.candidates();
        others.retain(|address| Some(address) != node.and_then(|node| self.brokers.get(&node)));
        let (options, security) = (self.options.clone(), self.security.clone());
        let probe = Probe { env: self.env.clone(), options, security, others };
        match (node, &self.any_peer) {
            (Some(node), _) => Watch(Some(Box::pin(probe.until_fenced(node)))),
            (None, Some(peer)) if is_repeatable(api) => {
                Watch(Some(Box::pin(probe.until_another_responds(peer.clone()))))
            }
            (None, _) => Watch(None),
        }
    }

    /// Connects to the first of `candidates` that responds. They are the addresses of `node`, or of any broker.
    pub(crate) async fn connect_with_failover(
        &mut self,
        node: Option<NodeId>,
        candidates: &[Address],
    ) -> Result<Connection<E>, CallError> {
        let watch =
            if node.is_some() { self.watch(node, ApiKey::ApiVersions) } else { Watch(None) };
        let identity = node.zip(self.cluster_id.clone());
        let expected = identity.map(|(node, cluster_id)| Identity { cluster_id, node });

        let (options, security) = (&self.options, &self.security);
        let (peer, connection) = tokio::select! {
            biased;
            connected = connect_to_first(&self.env, candidates, expected.as_ref(), options, security) => connected?,
            error = watch.silence() => return Err(error),
        };
        if node.is_none() {
            self.any_peer = Some(peer);
        }
        Ok(connection)
    }
}

/// Whether a second broker may get the request while the first one may still execute it.
fn is_repeatable(api: ApiKey) -> bool {
    matches!(
        api,
        ApiKey::ApiVersions
            | ApiKey::DescribeCluster
            | ApiKey::DescribeConfigs
            | ApiKey::DescribeQuorum
            | ApiKey::FindCoordinator
            | ApiKey::InitProducerId
            | ApiKey::Metadata
    )
}

struct Probe<E: Env> {
    env: E,
    options: ClientOptions,
    security: ClientSecurity,
    others: Vec<Address>,
}

impl<E: Env> Probe<E> {
    async fn until_fenced(self, node: NodeId) -> CallError {
        let clock = self.env.clock();
        loop {
            clock.sleep(PROBE_INTERVAL).await;
            if let Ok(Ok(false)) = clock.timeout(PROBE_TIMEOUT, self.is_active(node)).await {
                return silent(format!("broker {} does not respond, and has been fenced", node.0));
            }
        }
    }

    async fn is_active(&self, node: NodeId) -> Result<bool, CallError> {
        let (_, mut other) =
            connect_to_first(&self.env, &self.others, None, &self.options, &self.security).await?;
        let cluster = other.call(&DescribeClusterRequest::default(), PROBE_TIMEOUT).await?;
        check_error_code(cluster.error_code)?;
        Ok(cluster.brokers.iter().any(|broker| broker.broker_id == node.0))
    }

    async fn until_another_responds(self, target: Target) -> CallError {
        let (Probe { env, options, security, others }, peer) = (&self, target.peer);
        loop {
            env.clock().sleep(PROBE_INTERVAL).await;
            // A broker that completes a handshake is only slow.
            let again = open(env, target.clone(), None, options, security);
            if let Ok(Ok(_)) = env.clock().timeout(PROBE_INTERVAL, again).await {
                continue;
            }
            let first = connect_to_first(env, others, None, options, security).await;
            if first.is_ok_and(|(other, _)| other.peer != peer) {
                return silent(format!("the broker at {peer} does not respond"));
            }
        }
    }
}

fn silent(message: String) -> CallError {
    io::Error::new(io::ErrorKind::TimedOut, message).into()
}

async fn connect_to_first<E: Env>(
    env: &E,
    candidates: &[Address],
    expected: Option<&Identity>,
    options: &ClientOptions,
    security: &ClientSecurity,
) -> Result<(Target, Connection<E>), CallError> {
    let mut attempts: Vec<Attempt<'_, _>> = Vec::new();
    for (host, port) in candidates {
        attempts.push(Box::pin(async move {
            // One name may stand for several brokers.
            let mut attempts: Vec<Attempt<'_, _>> = Vec::new();
            for peer in env.net().resolve(host, *port).await.map_err(unreachable)? {
                let target = Target { host: host.clone(), peer };
                attempts.push(Box::pin(open(env, target, expected, options, security)));
            }
            first_success(env.clock(), attempts).await
        }));
    }
    let limit = options.request_timeout();
    let source = match env.clock().timeout(limit, first_success(env.clock(), attempts)).await {
        Ok(Err(CallError::Unreachable { source, .. })) => source,
        Ok(Err(CallError::TimedOut { .. })) | Err(_) => {
            let message = format!("no response within {}s", limit.as_secs_f64());
            io::Error::new(io::ErrorKind::TimedOut, message)
        }
        Ok(other) => return other,
    };
    let tried: Vec<_> = candidates.iter().map(|(host, port)| format_address(host, *port)).collect();
    Err(CallError::Unreachable { tried: tried.join(", "), source })
}

async fn open<E: Env>(
    env: &E,
    target: Target,
    expected: Option<&Identity>,
    options: &ClientOptions,
    security: &ClientSecurity,
) -> Result<(Target, Connection<E>), CallError> {
    let conn = dial(env, &target.host, target.peer, security).await.map_err(unreachable)?;
    let mut connection = Connection::open_expecting(env, conn, expected, options).await?;
    connection.begin_session(security, &target.host, options.request_timeout()).await?;
    Ok((target, connection))
}

/// `connect_to_first` fills in the addresses.
fn unreachable(source: io::Error) -> CallError {
    CallError::Unreachable { tried: String::new(), source }
}

/// Starts each attempt when an earlier one has failed or had its head start. Returns the first success, or
/// the last error.
async fn first_success<T: Send>(
    clock: &impl Clock,
    attempts: Vec<Attempt<'_, Result<T, CallError>>>,
) -> Result<T, CallError> {
    let (mut waiting, mut running) = (attempts.into_iter(), Vec::new());
    let mut last = unreachable(io::ErrorKind::NotFound.into());
    loop {
        running.extend(waiting.next());
        if running.is_empty() {
            return Err(last);
        }
        let next = poll_fn(|context| {
            for at in 0..running.len() {
                if let Poll::Ready(result) = running[at].as_mut().poll(context) {
                    drop(running.remove(at));
                    return Poll::Ready(result);
                }
            }
            Poll::Pending
        });
        tokio::select! {
            biased;
            result = next => match result {
                Ok(done) => return Ok(done),
                Err(error) => last = error,
            },
            () = clock.sleep(HEAD_START), if waiting.len() > 0 => {}
        }
    }
}
