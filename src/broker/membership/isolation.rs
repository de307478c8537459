//! A broker that reaches no other node cannot learn that it was deposed, while clients may still reach it.
//!
//! So it refuses records for the partitions that another replica could lead, until it has contact
//! again. They could not be committed, and their producers would wait for a timeout instead of
//! looking for the new leader. The broker still serves reads, since it may be the last node alive.
//! A peer that accepts or refuses a connection is a contact: the network works, and `epoch_check`
//! finds out the rest.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::net::Net;
use ottla_base::limits::bound::Bound;
use ottla_client::pool::Peer;
use tokio::sync::mpsc;
use tracing::{info, warn};

use crate::Broker;
use crate::peers::contacts::epoch_check_timeout;

const PROBED_BROKERS_MAX: usize = 32;

pub(crate) fn is_newly_isolated(broker: &Broker) -> bool {
    broker.storage.is_isolated.load(Ordering::Relaxed)
        && broker.env().clock().now().since(*broker.isolated_at.lock())
            < broker.env().duration(Bound::IsolationRedirects)
}

pub(crate) struct IsolationCheck {
    broker: Arc<Broker>,
    is_probing: AtomicBool,
}

impl IsolationCheck {
    pub fn new(broker: Arc<Broker>) -> Arc<IsolationCheck> {
        Arc::new(IsolationCheck { broker, is_probing: AtomicBool::new(false) })
    }

    /// To be called again and again while the broker cannot follow the metadata.
    pub fn on_metadata_overdue(self: &Arc<Self>) {
        if self.hears_peer() || !could_be_deposed(&self.broker) {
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
                "this broker reaches no other node, and refuses records for the partitions that \
                others may lead now: check its network"
            );
            *self.broker.isolated_at.lock() = self.broker.env().clock().now();
            self.broker.open_connections.close_all();
        }
    }

    fn patience(&self) -> Duration {
        epoch_check_timeout(&self.broker.settings().config) / 2
    }

    fn hears_peer(&self) -> bool {
        let now = self.broker.env().clock().now();
        self.broker.cluster.has_heard_any(self.patience(), now)
    }

    async fn are_peers_unreachable(self: &Arc<Self>) -> bool {
        let image = self.broker.image();
        let others = image.brokers.keys().filter(|id| **id != self.broker.node());
        let mut peers = self.broker.quorum().other_voters();
        peers.extend(
            others.filter_map(|id| self.broker.cluster.address_of(*id)).take(PROBED_BROKERS_MAX),
        );

        let (on_reached, mut reached) = mpsc::channel(1);
        for peer in peers {
            let check = self.clone();
            let on_reached = on_reached.clone();
            self.broker.env().spawn("check-isolation", async move {
                if !check.is_unreachable(peer).await {
                    let _ = on_reached.try_send(());
                }
            });
        }
        drop(on_reached);

        reached.recv().await.is_none()
    }

    async fn is_unreachable(&self, peer: Peer) -> bool {
        let env = self.broker.env();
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

fn could_be_deposed(broker: &Broker) -> bool {
    let image = broker.image();
    let node = broker.node();

    let others_can_elect = match broker.quorum().other_voters().as_slice() {
        [] => false,
        // In a cluster of two nodes, the death of one machine must not stop the other.
        [only] => {
            !image.controllers.contains_key(&node)
                && image.brokers.keys().any(|id| *id != node && *id != only.id)
        }
        _ => true,
    };
    others_can_elect
        && image.topics.values().any(|topic| {
            topic
                .partitions
                .iter()
                .any(|(_, known)| known.leader == Some(node) && known.has_successor())
        })
}
