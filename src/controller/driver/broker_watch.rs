//! Detects at once that the process of a broker has ended.
//!
//! The active controller keeps an idle connection to each broker. When it closes, and the broker's port
//! refuses a new one, the process has ended, and the broker is fenced without waiting for the end of its
//! session. If the network is cut, or the machine has lost its power, connections are not refused but time
//! out; then the session decides. A broker that was fenced by mistake is unfenced by its next heartbeat.
//!
//! Kafka's brokers begin to accept connections only after they were unfenced. So a newly unfenced broker is
//! watched only once it has accepted a connection.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::sync::mpsc;

use crate::client::pool::Address;
use crate::env::clock::Clock;
use crate::env::net::{Conn, Net};
use crate::env::{Env, Task};
use crate::metadata::image::MetadataImage;
use crate::types::{BrokerEpoch, NodeId};

/// The pause after a connection that failed without being refused. It doubles, and is short at first: a process
/// that is just ending resets new connections.
const RETRY_BACKOFF_MIN: Duration = Duration::from_millis(10);
const RETRY_BACKOFF_MAX: Duration = Duration::from_millis(500);
/// Bounds the lost brokers that are not handled yet.
const QUEUE_LEN_MAX: usize = 64;

pub struct BrokerWatch<E: Env> {
    env: E,
    local: NodeId,
    /// Set once the brokers that served at the beginning of the term are watched.
    has_begun: bool,
    watched: BTreeMap<NodeId, (BrokerEpoch, E::Task)>,
    sender: mpsc::Sender<(NodeId, BrokerEpoch)>,
    lost: mpsc::Receiver<(NodeId, BrokerEpoch)>,
}

impl<E: Env> BrokerWatch<E> {
    pub fn new(env: &E, local: NodeId) -> BrokerWatch<E> {
        let (sender, lost) = mpsc::channel(QUEUE_LEN_MAX);
        let (env, watched) = (env.clone(), BTreeMap::new());
        BrokerWatch { env, local, has_begun: false, watched, sender, lost }
    }

    /// Watches all active brokers, except the one in this process.
    pub fn follow(&mut self, image: &MetadataImage) {
        let epoch = |id: &NodeId| image.broker(*id).filter(|it| !it.fenced).map(|it| it.epoch);
        let ended = self.watched.extract_if(.., |id, (known, _)| epoch(id) != Some(*known));
        ended.for_each(|(_, (_, task))| task.abort());
        for broker in image.brokers.values().filter(|it| !it.fenced && it.id != self.local) {
            let Some(endpoint) = broker.endpoints.first() else { continue };
            let (id, epoch) = (broker.id, broker.epoch);
            self.watched.entry(id).or_insert_with(|| {
                let address = (endpoint.host.to_string(), endpoint.port);
                let watching = Watching {
                    env: self.env.clone(),
                    address,
                    broker: (id, epoch),
                    has_accepted: !self.has_begun,
                    lost: self.sender.clone(),
                };
                (epoch, self.env.spawn("watch-broker", watching.run()))
            });
        }
        self.has_begun = true;
    }

    /// Ends all watches, because this node is not the active controller any more.
    pub fn stop(&mut self) {
        self.has_begun = false;
        std::mem::take(&mut self.watched).into_values().for_each(|(_, task)| task.abort());
    }

    /// Returns the next broker whose process has ended, with its epoch.
    pub async fn next_lost(&mut self) -> (NodeId, BrokerEpoch) {
        self.lost.recv().await.expect("this end keeps a sender")
    }
}

struct Watching<E: Env> {
    env: E,
    address: Address,
    broker: (NodeId, BrokerEpoch),
    has_accepted: bool,
    lost: mpsc::Sender<(NodeId, BrokerEpoch)>,
}

impl<E: Env> Watching<E> {
    async fn run(mut self) {
        let mut backoff = RETRY_BACKOFF_MIN;
        loop {
            match connect(&self.env, &self.address).await {
                Ok(conn) => {
                    (self.has_accepted, backoff) = (true, RETRY_BACKOFF_MIN);
                    let (mut reader, _writer) = conn.split();
                    // The broker sends nothing, so this returns when the connection is closed.
                    let _ = reader.read_u8().await;
                }
                Err(error)
                    if error.kind() == io::ErrorKind::ConnectionRefused && self.has_accepted =>
                {
                    // The controller may have stopped.
                    let _ = self.lost.send(self.broker).await;
                    return;
                }
                Err(_) => {
                    self.env.clock().sleep(backoff).await;
                    backoff = RETRY_BACKOFF_MAX.min(2 * backoff);
                }
            }
        }
    }
}

async fn connect<E: Env>(env: &E, (host, port): &Address) -> io::Result<crate::env::ConnOf<E>> {
    let addresses = env.net().resolve(host, *port).await?;
    let address = addresses.first().copied().ok_or(io::ErrorKind::NotFound)?;
    env.net().connect(address).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::testing::TestController;
    use crate::env::memory::MemoryEnv;
    use crate::env::memory::tests::settle;
    use crate::env::tokio::TokioEnv;

    #[tokio::test]
    async fn a_refused_connection_means_death_only_for_a_broker_that_served_before() {
        let real = TokioEnv::new(tokio::runtime::Handle::current());
        let (env, clock) = MemoryEnv::with_manual_clock(real);
        let mut watch = BrokerWatch::new(&env, NodeId(1));
        let mut controller = TestController::with_brokers(2);
        watch.follow(&controller.image);
        assert_eq!(watch.next_lost().await.0, NodeId(2));

        controller.start(3, 1);
        watch.follow(&controller.image);
        for _ in 0..300 {
            settle().await;
            clock.advance(RETRY_BACKOFF_MIN);
        }
        assert!(watch.lost.is_empty(), "it has not begun to listen");
        let attempts = env.net().ports_drawn();
        assert!((8..16).contains(&attempts), "{attempts} in three seconds");
    }
}
