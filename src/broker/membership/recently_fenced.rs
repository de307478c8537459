//! Brokers that were fenced a moment ago. Metadata responses still list them, though not as leaders. Pure.
//!
//! If one response names a new leader and leaves out the old one, librdkafka forgets both and asks again a
//! second later. To clients a dead broker in the list is nothing new: Kafka lists it until its session ends.
//! The price is Kafka's too: librdkafka keeps its reconnect backoff for a broker that returns in that time.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_base::types::{BrokerEpoch, Instant, NodeId};
use ottla_metadata::image::MetadataImage;

/// librdkafka asks once a second for a leader that it cannot reach.
const LISTED_FOR: Duration = Duration::from_secs(2);

#[derive(Default)]
pub struct RecentlyFenced(BTreeMap<NodeId, (BrokerEpoch, Instant)>);

impl RecentlyFenced {
    /// A broker that has handed its partitions over does not count: clients know the new leaders already.
    pub fn on_image(&mut self, old: &MetadataImage, new: &MetadataImage, now: Instant) {
        self.0.retain(|_, (_, until)| now < *until);
        for broker in new.brokers.values().filter(|broker| broker.fenced) {
            if old.active_epoch(broker.id) == Some(broker.epoch) {
                self.0.insert(broker.id, (broker.epoch, now.after(LISTED_FOR)));
            }
        }
    }

    pub fn contains(&self, id: NodeId, epoch: BrokerEpoch, now: Instant) -> bool {
        self.0.get(&id).is_some_and(|&(fenced, until)| fenced == epoch && now < until)
    }
}
