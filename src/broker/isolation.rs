//! A broker that reaches no other node cannot learn that it was deposed, while clients may still reach it.
//!
//! So it gives up the partitions that another replica could lead, until it has contact again. A peer that accepts
//! or refuses a connection is a contact: the network works, and `epoch_check` finds out the rest.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tracing::{info, warn};

use crate::broker::Broker;
use crate::env::Env;
use crate::env::clock::Clock;
use crate::env::net::Net;
use crate::metadata::image::MetadataImage;
use crate::peers::contacts::silence_timeout;
use crate::types::NodeId;

pub(super) struct IsolationCheck<E: Env> {
    broker: Arc<Broker<E>>,
    is_probing: AtomicBool,
}

impl<E: Env> IsolationCheck<E> {
    pub fn new(broker: Arc<Broker<E>>) -> Arc<IsolationCheck<E>> {
        Arc::new(IsolationCheck { broker, is_probing: AtomicBool::new(false) })
    }

    /// To be called again and again while the broker cannot follow the metadata.
    pub fn on_metadata_overdue(self: &Arc<Self>) {
        if self.hears_peer() || !could_be_deposed(&self.broker.image(), self.broker.node()) {
            return self.on_contact();
        }
        if self.is_probing.swap(true, Ordering::Relaxed) {
            return;
        }

        let check = self.clone();
        self.broker.env().spawn("check-isolation", async move {
            if check.are_peers_unreachable().await && !check.hears_peer() {
                check.on_isolated();
            } else {
                check.on_contact();
            }
            check.is_probing.store(false, Ordering::Relaxed);
        });
    }

    pub fn on_contact(&self) {
        if self.broker.storage.is_isolated.swap(false, Ordering::Relaxed) {
            info!("this broker reaches other nodes again");
        }
    }

    fn on_isolated(&self) {
        if !self.broker.storage.is_isolated.swap(true, Ordering::Relaxed) {
            warn!(
                "this broker reaches no other node, and stops serving the partitions that others \
                may lead now: check its network"
            );
            self.broker.open_connections.close_all();
        }
    }

    fn patience(&self) -> Duration {
        silence_timeout(&self.broker.settings().config) / 2
    }

    fn hears_peer(&self) -> bool {
        let now = self.broker.env().clock().now();
        self.broker.cluster.contacts().has_heard_any(self.patience(), now)
    }

    /// Tries two of them, because the machine of one may be down.
    async fn are_peers_unreachable(&self) -> bool {
        let image = self.broker.image();
        let peers: Vec<NodeId> = image
            .brokers
            .values()
            .filter(|peer| peer.id != self.broker.node() && !peer.fenced)
            .map(|peer| peer.id)
            .collect();
        let (Some(&first), Some(&last)) = (peers.first(), peers.last()) else { return false };

        tokio::join!(biased; self.is_unreachable(first), self.is_unreachable(last)) == (true, true)
    }

    async fn is_unreachable(&self, peer: NodeId) -> bool {
        let env = self.broker.env();
        let Some(peer) = self.broker.cluster.address_of(peer) else { return false };
        let (host, port) = peer.address;

        let has_no_route = async {
            let Ok(addresses) = env.net().resolve(&host, port).await else { return false };
            for address in addresses {
                if !env.net().connect(address).await.is_err_and(|error| is_lost(&error)) {
                    return false;
                }
            }
            true
        };
        env.clock().timeout(self.patience(), has_no_route).await.unwrap_or(true)
    }
}

fn is_lost(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable | ErrorKind::TimedOut
    )
}

/// In a cluster of two nodes, the death of one machine must not stop the other.
fn could_be_deposed(image: &MetadataImage, node: NodeId) -> bool {
    let pure_controllers = image.controllers.keys().filter(|id| image.broker(**id).is_none());
    let leads_replicated = image.topics.values().any(|topic| {
        topic
            .partitions
            .iter()
            .any(|(_, known)| known.leader == Some(node) && known.has_successor())
    });
    image.brokers.len() + pure_controllers.count() > 2 && leads_replicated
}
