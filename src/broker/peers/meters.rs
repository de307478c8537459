//! What a broker counts while it serves. Requests take no lock here, and allocate only for a topic's first one.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use arc_swap::ArcSwap;
use ottla_base::metrics::Counter;
use ottla_base::metrics::histogram::Histogram;
use ottla_base::types::{NodeId, TopicId};
use ottla_metadata::delta::{MetadataDelta, PartitionChange};
use ottla_metadata::image::MetadataImage;
use ottla_metadata::map::CowMap;
use ottla_metadata::topic::LeaderRecoveryState;
use ottla_protocol::api::ApiKey;

/// Above the code of every API.
const API_CODES: usize = 96;

/// What is counted for each topic. A request counts once for each of its partitions, as in Kafka.
#[derive(Clone, Copy, Debug)]
pub enum Traffic {
    MessagesIn,
    BytesIn,
    BytesOut,
    BytesRejected,
    Produces,
    FailedProduces,
    Fetches,
    FailedFetches,
}

#[derive(Debug, Default)]
pub struct TopicTraffic([Counter; Traffic::FailedFetches as usize + 1]);

pub struct Meters {
    pub(crate) topics: ArcSwap<CowMap<TopicId, Arc<TopicTraffic>>>,
    /// Of deleted topics, and of names that are no topic. Only the totals have it.
    pub(crate) unnamed: TopicTraffic,
    pub replication_bytes_in: Counter,
    pub replication_bytes_out: Counter,
    pub(crate) isr_shrinks: Counter,
    pub(crate) isr_expands: Counter,
    pub(crate) unclean_elections: Counter,
    /// By the code of the API.
    pub(crate) request_times: Box<[Histogram]>,
    /// Each connection holds a clone of its listener's entry.
    listeners: Mutex<BTreeMap<Arc<str>, Arc<()>>>,
}

impl TopicTraffic {
    #[inline]
    pub fn add(&self, what: Traffic, amount: u64) {
        self.0[what as usize].add(amount);
    }

    pub(crate) fn get(&self, what: Traffic) -> u64 {
        self.0[what as usize].get()
    }
}

impl Default for Meters {
    fn default() -> Meters {
        Meters {
            topics: ArcSwap::default(),
            unnamed: TopicTraffic::default(),
            replication_bytes_in: Counter::default(),
            replication_bytes_out: Counter::default(),
            isr_shrinks: Counter::default(),
            isr_expands: Counter::default(),
            unclean_elections: Counter::default(),
            request_times: (0..API_CODES).map(|_| Histogram::default()).collect(),
            listeners: Mutex::default(),
        }
    }
}

impl Meters {
    #[inline]
    pub fn count(&self, topic: Option<TopicId>, count: impl FnOnce(&TopicTraffic)) {
        let Some(topic) = topic else { return count(&self.unnamed) };
        match self.topics.load().get(&topic) {
            Some(traffic) => count(traffic),
            None => count(&self.add_topic(topic)),
        }
    }

    #[cold]
    fn add_topic(&self, id: TopicId) -> Arc<TopicTraffic> {
        let mut traffic = Arc::default();
        self.topics.rcu(|topics| {
            let mut topics = CowMap::clone(topics);
            traffic = topics.get(&id).cloned().unwrap_or_default();
            topics.insert(id, traffic.clone());
            topics
        });
        traffic
    }

    pub(crate) fn total(&self, what: Traffic) -> u64 {
        self.unnamed.get(what) + self.topics.load().iter().map(|(_, it)| it.get(what)).sum::<u64>()
    }

    /// `time` is from the arrival of the whole request until its response is ready.
    #[inline]
    pub fn on_response(&self, api_code: i16, time: Duration) {
        if let Some(times) = self.request_times.get(api_code as usize) {
            times.record(time);
        }
    }

    pub(crate) fn requests(&self) -> impl Iterator<Item = (ApiKey, &Histogram)> {
        (0..).zip(&self.request_times).filter_map(|(code, it)| Some((ApiKey::from_code(code)?, it)))
    }

    /// The connection counts until the result is dropped.
    pub fn on_connected(&self, listener: &Arc<str>) -> Arc<()> {
        self.listeners().entry(listener.clone()).or_default().clone()
    }

    pub(crate) fn connections(&self) -> Vec<(Arc<str>, usize)> {
        self.listeners()
            .iter()
            .map(|(name, it)| (name.clone(), Arc::strong_count(it) - 1))
            .collect()
    }

    fn listeners(&self) -> MutexGuard<'_, BTreeMap<Arc<str>, Arc<()>>> {
        self.listeners.lock().expect("nothing panics while it holds them")
    }

    /// Each change counts on one node: that of an ISR on the leader, an election on the active controller.
    pub(crate) fn on_metadata(&self, delta: &MetadataDelta, (node, is_controller): (NodeId, bool)) {
        for PartitionChange { old, new, .. } in &delta.partitions_changed {
            let Some(old) = old else { continue };
            if new.leader == Some(node) {
                self.isr_shrinks.add(old.isr.iter().any(|id| !new.isr.contains(id)).into());
                self.isr_expands.add(new.isr.iter().any(|id| !old.isr.contains(id)).into());
            }
            let is_incomplete = |leader| !old.complete_replicas().any(|it| it == leader);
            let is_unclean = new.leader != old.leader
                && new.leader.is_some_and(is_incomplete)
                && new.leader_recovery_state == LeaderRecoveryState::Recovering;
            self.unclean_elections.add((is_unclean && is_controller).into());
        }
    }

    /// Moves the counts of topics that `image` lacks into the totals. A request that runs meanwhile may add its
    /// topic once more, until the next deletion.
    pub(crate) fn forget_deleted(&self, image: &MetadataImage) {
        let is_deleted = |id: TopicId| image.topic_by_id(id).is_none();
        let before = self.topics.rcu(|topics| {
            let mut kept = CowMap::clone(topics);
            for (id, _) in topics.iter().filter(|(id, _)| is_deleted(**id)) {
                kept.remove(id);
            }
            kept
        });
        for (_, traffic) in before.iter().filter(|(id, _)| is_deleted(**id)) {
            self.unnamed.0.iter().zip(&traffic.0).for_each(|(sum, part)| sum.add(part.get()));
        }
    }
}
