//! Says in the log which partitions wait for a peer before their restarted leader serves them, and how the wait ends.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tracing::{info, warn};

use crate::broker::Broker;
use crate::env::Env;
use crate::env::clock::Clock;
use crate::partition::replica::confirmation::LastStop;

/// The usual wait is one fetch of a follower.
const FIRST_WARNING_AFTER: Duration = Duration::from_secs(3);
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

impl<E: Env> Broker<E> {
    /// Whether a replica has not been confirmed since a crash. A clean stop must not hide that.
    pub(super) fn has_replicas_unconfirmed_since_crash(&self) -> bool {
        let mut all = self.partitions.all().into_iter();
        all.any(|hosted| hosted.partition.unconfirmed() == Some(LastStop::Crash))
    }

    pub(super) async fn report_unconfirmed_leaders(self: Arc<Self>) {
        let mut gained = self.leadership_gained();
        while gained.changed().await.is_ok() {
            self.env.clock().sleep(FIRST_WARNING_AFTER).await;
            let mut has_warned = false;
            while self.warn_of_unconfirmed_leaders() {
                has_warned = true;
                self.env.clock().sleep(WARNING_INTERVAL).await;
            }
            if has_warned {
                info!("no partition waits for another replica any more");
            }
        }
    }

    /// Returns whether there are any.
    fn warn_of_unconfirmed_leaders(&self) -> bool {
        let (mut first, mut partitions, mut brokers) = (None, 0, BTreeSet::new());
        for hosted in self.partitions.all() {
            let peers = hosted.partition.awaited_peers();
            if !peers.is_empty() {
                partitions += 1;
                first.get_or_insert(hosted.partition);
                brokers.extend(peers);
            }
        }
        let Some(first) = first else { return false };
        let brokers: Vec<String> = brokers.iter().map(|id| id.0.to_string()).collect();
        warn!(
            partitions,
            %first,
            brokers = %brokers.join(","),
            "partitions wait for another replica: this broker has restarted, and may lack records that \
             those brokers have. Start them. If one will not return, `ottla cluster unregister NODE` ends the \
             wait, and gives up records that only it has"
        );
        true
    }
}
