//! Detects at once that the process of a broker has ended.
//!
//! Three signs must come together: the connection of its heartbeats is closed, an address at which it has
//! answered refuses connections, and it answers at no other. Then it is fenced without waiting for the end of its
//! session. A refusal alone proves nothing: a proxy may be down, or the address may be meant for outside clients.
//! If the network is cut, or the machine has lost its power, nothing closes and the session decides.
//!
//! A new controller has seen some nodes already: the leaders of the quorum before it. Any other broker that
//! it has never reached must also be silent for half a session.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::io::ErrorKind;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use ottla_base::env::clock::Clock;
use ottla_base::env::erased::{DynEnv, DynTask};
use ottla_base::env::net::Net;
use ottla_base::env::{Env, Task};
use ottla_base::limits::retry_warning::RetryWarning;
use ottla_base::text::address::format_address;
use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{BrokerEpoch, NodeId};
use ottla_client::pool::{Address, ConnectionPool, Peer};
use ottla_metadata::image::{Endpoint, MetadataImage};
use tokio::sync::mpsc;
use tracing::warn;

use crate::heartbeat_connections::{BrokerProcess, HeartbeatConnections};

#[cfg(test)]
mod tests;

/// The pause between two probes. It doubles, and is short at first: a process that is just ending resets new
/// connections.
const RETRY_BACKOFF_MIN: Duration = Duration::from_millis(10);
const RETRY_BACKOFF_MAX: Duration = Duration::from_millis(500);
/// The longest pause between two attempts to reach a broker that sends heartbeats.
const UNREACHED_BACKOFF_MAX: Duration = Duration::from_secs(30);
/// How long the other addresses may take to answer after one has refused.
const OTHER_ADDRESSES_WAIT_MAX: Duration = Duration::from_millis(100);
/// Bounds the lost brokers that are not handled yet.
const QUEUE_LEN_MAX: usize = 64;
/// The code of the only security protocol that a probe speaks.
const CONNECT_WAIT_MAX: Duration = Duration::from_secs(2);
const PLAINTEXT: i16 = 0;

pub struct BrokerWatch {
    prober: Prober,
    local: NodeId,
    /// Where this node has followed others. One failover may take several elections, so all of them count.
    former_leaders: BTreeMap<NodeId, Address>,
    watched: BTreeMap<NodeId, (BrokerEpoch, DynTask)>,
    lost: mpsc::Receiver<BrokerProcess>,
}

/// What the watches of all brokers share.
#[derive(Clone)]
struct Prober {
    env: DynEnv,
    pool: ConnectionPool<DynEnv>,
    connections: HeartbeatConnections,
    session_timeout: Duration,
    lost: mpsc::Sender<BrokerProcess>,
}

impl BrokerWatch {
    pub fn new(
        env: &DynEnv,
        local: NodeId,
        pool: &ConnectionPool<DynEnv>,
        connections: &HeartbeatConnections,
        session_timeout: Duration,
    ) -> BrokerWatch {
        let (sender, lost) = mpsc::channel(QUEUE_LEN_MAX);
        let (env, pool, connections) = (env.clone(), pool.clone(), connections.clone());
        let prober = Prober { env, pool, connections, session_timeout, lost: sender };
        BrokerWatch {
            prober,
            local,
            former_leaders: BTreeMap::new(),
            watched: BTreeMap::new(),
            lost,
        }
    }

    /// To be called with the leader of the quorum and its address, while that is another node.
    pub fn on_leader(&mut self, leader: Option<(NodeId, Option<Address>)>) {
        if let Some((id, Some(address))) = leader {
            self.former_leaders.insert(id, address);
        }
    }

    /// Whether this process is the local one, or has the connection of its heartbeats.
    pub fn is_connected(&self, process: BrokerProcess) -> bool {
        process.0 == self.local || self.prober.connections.is_open(process)
    }

    /// A node that has closed its listeners hears no heartbeats, so it must fence nobody.
    pub fn can_hear(&self) -> bool {
        !self.prober.connections.is_stopping()
    }

    /// Watches all active brokers, except the one in this process.
    pub fn follow(&mut self, image: &MetadataImage) {
        let epoch = |id: &NodeId| image.broker(*id).filter(|it| !it.fenced).map(|it| it.epoch);
        let ended = self.watched.extract_if(.., |id, (known, _)| epoch(id) != Some(*known));
        ended.for_each(|(_, (_, task))| task.abort());
        for broker in image.brokers.values().filter(|it| !it.fenced && it.id != self.local) {
            self.watched.entry(broker.id).or_insert_with(|| {
                let is_plain = |endpoint: &&Endpoint| endpoint.security_protocol == PLAINTEXT;
                let only_connects = !self.prober.pool.is_plaintext()
                    || !broker.endpoints.iter().any(|it| is_plain(&it));
                let probed = broker.endpoints.iter().filter(|it| only_connects || is_plain(it));
                let watching = Watching {
                    prober: self.prober.clone(),
                    process: (broker.id, broker.epoch),
                    only_connects,
                    endpoints: probed.map(|it| (it.host.to_string(), it.port)).cold_collect(),
                    seen_at: self
                        .former_leaders
                        .get(&broker.id)
                        .into_iter()
                        .cloned()
                        .cold_collect(),
                };
                (broker.epoch, self.prober.env.spawn_urgent("watch-broker", watching.run()))
            });
        }
    }

    /// Ends all watches, because this node is not the active controller any more.
    pub fn stop(&mut self) {
        std::mem::take(&mut self.watched).into_values().for_each(|(_, task)| task.abort());
    }

    /// Returns the next broker whose process has ended. It is returned again until it is fenced or heard.
    pub async fn next_lost(&mut self) -> BrokerProcess {
        self.lost.recv().await.expect("this end keeps a sender")
    }
}

struct Watching {
    /// This node may lack the keys of the broker's listeners, so an accepted connection counts as an answer.
    only_connects: bool,
    prober: Prober,
    process: BrokerProcess,
    /// What the broker advertises.
    endpoints: BTreeSet<Address>,
    /// Where it has answered. Of a name with several addresses, the one that did.
    seen_at: BTreeSet<Address>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Probe {
    Answers(Address),
    /// The address refuses connections, or another node answers there.
    Absent(Address),
    Unclear,
}

/// Probes that run side by side, so that an address that swallows packets delays no other.
struct Probes(Vec<Pin<Box<dyn Future<Output = Probe> + Send>>>);

impl Watching {
    async fn run(mut self) {
        let (connections, process) = (self.prober.connections.clone(), self.process);
        loop {
            tokio::select! {
                biased;
                () = connections.wait_until(process, true) => {}
                () = self.report_while_absent() => {}
            }
            tokio::select! {
                biased;
                () = connections.wait_until(process, false) => {}
                () = self.find_addresses() => {}
            }
        }
    }

    /// For a broker that sends heartbeats. Never returns.
    async fn find_addresses(&mut self) {
        let clock = self.prober.env.clock().clone();
        let (mut backoff, mut warning, mut has_warned) =
            (RETRY_BACKOFF_MIN, RetryWarning::default(), false);
        loop {
            let mut probes = self.probe(&self.endpoints);
            while let Some(probe) = probes.next().await {
                if let Probe::Answers(address) = probe {
                    self.seen_at.insert(address);
                }
            }
            if !self.seen_at.is_empty() {
                return std::future::pending().await;
            }
            if !has_warned && warning.on_failure(clock.now()).is_some() {
                has_warned = true;
                let tried = self.endpoints.iter().map(|(host, port)| format_address(host, *port));
                warn!(
                    broker = self.process.0.0,
                    tried = %tried.collect::<Vec<_>>().join(", "),
                    "the controller cannot reach a broker that sends heartbeats: if it dies, its failover takes seconds"
                );
            }
            clock.sleep(backoff).await;
            backoff = UNREACHED_BACKOFF_MAX.min(4 * backoff);
        }
    }

    /// For a broker without a connection. Never returns.
    async fn report_while_absent(&mut self) {
        let clock = self.prober.env.clock().clone();
        let silent_at = clock.now().after(self.prober.session_timeout / 2);
        let mut backoff = RETRY_BACKOFF_MIN;
        loop {
            match self.look_for_process(clock.now() >= silent_at).await {
                Probe::Answers(address) => {
                    self.seen_at.insert(address);
                    backoff = RETRY_BACKOFF_MAX;
                }
                // The controller may have stopped.
                Probe::Absent(_) => drop(self.prober.lost.send(self.process).await),
                Probe::Unclear => {}
            }
            clock.sleep(backoff).await;
            backoff = RETRY_BACKOFF_MAX.min(2 * backoff);
        }
    }

    /// Probes all addresses. A refusal counts where the process has answered, and anywhere if it `is_silent`.
    async fn look_for_process(&self, is_silent: bool) -> Probe {
        let mut probes = self.probe(&(&self.seen_at | &self.endpoints));
        let absent = loop {
            match probes.next().await {
                Some(Probe::Absent(at)) if is_silent || self.seen_at.contains(&at) => break at,
                Some(answers @ Probe::Answers(_)) => return answers,
                Some(_) => {}
                None => return Probe::Unclear,
            }
        };
        let elsewhere = async {
            while let Some(probe) = probes.next().await {
                if matches!(probe, Probe::Answers(_)) {
                    return Some(probe);
                }
            }
            None
        };
        let found = self.prober.env.clock().timeout(OTHER_ADDRESSES_WAIT_MAX, elsewhere).await;
        found.ok().flatten().unwrap_or(Probe::Absent(absent))
    }

    fn probe(&self, addresses: &BTreeSet<Address>) -> Probes {
        let mut probes = Probes(Vec::new());
        for address in addresses {
            let peer = Peer { id: self.process.0, address: address.clone() };
            if self.only_connects {
                probes.0.push(Box::pin(connect(self.prober.env.clone(), peer.address)));
                continue;
            }
            let pool = self.prober.pool.clone();
            probes.0.push(Box::pin(async move {
                match pool.connect(&peer).await.map(|connection| connection.peer()) {
                    Ok(at) => Probe::Answers((at.ip().to_string(), at.port())),
                    Err(error) if error.is_refused_connection() || error.is_other_node() => {
                        Probe::Absent(peer.address)
                    }
                    Err(_) => Probe::Unclear,
                }
            }));
        }
        probes
    }
}

/// Sends nothing, so the broker logs no failed handshake.
async fn connect(env: DynEnv, address: Address) -> Probe {
    let (mut is_refused, mut is_unclear) = (false, false);
    for at in env.net().resolve(&address.0, address.1).await.unwrap_or_default() {
        match env.clock().timeout(CONNECT_WAIT_MAX, env.net().connect(at)).await {
            Ok(Ok(_)) => return Probe::Answers((at.ip().to_string(), at.port())),
            Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => is_refused = true,
            // This machine lacks the address family.
            Ok(Err(error))
                if matches!(
                    error.kind(),
                    ErrorKind::AddrNotAvailable | ErrorKind::NetworkUnreachable
                ) => {}
            Ok(Err(_)) | Err(_) => is_unclear = true,
        }
    }
    if is_refused && !is_unclear { Probe::Absent(address) } else { Probe::Unclear }
}

impl Probes {
    /// The result of the next probe that ends.
    async fn next(&mut self) -> Option<Probe> {
        poll_fn(|cx| {
            for index in 0..self.0.len() {
                if let Poll::Ready(probe) = self.0[index].as_mut().poll(cx) {
                    drop(self.0.remove(index));
                    return Poll::Ready(Some(probe));
                }
            }
            if self.0.is_empty() { Poll::Ready(None) } else { Poll::Pending }
        })
        .await
    }
}
