//! Fetch sessions (KIP-227): a client names its partitions once, and later only the changes.
//!
//! A request costs in proportion to the partitions that have news. One that was read to its end is idle: it
//! is watched, and not read again before it changes or the client names it.
//!
//! A request takes its session out of the `cache`, and `finish` puts it back. If the request is dropped, or
//! the next one overtakes it, the session is lost, and the client begins a new one.
//!
//!   session id, epoch      meaning
//!   any, 0                 all partitions are named; close that id, open a new session
//!   any, -1                all partitions are named; close that id, open none
//!   id, n > 0              the difference to request n - 1 of that session; one that is left
//!                          without partitions is closed

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_base::types::{NodeId, Offset, TopicId};
use ottla_metadata::authorizer::AccessKey;
use ottla_metadata::topic::NAME_LEN_MAX;
use ottla_protocol::messages::fetch_request::FetchRequest;
use ottla_protocol::wire::Text;
use ottla_security::principal::Principal;
use ottla_storage::partition::replication::FollowerId;
use ottla_storage::partition::watch::{PartitionWatch, Watched};

pub mod cache;

/// The most partitions of a session. A client that adds more must start again with a full fetch.
const PARTITIONS_MAX: usize = 100_000;

/// How a request names topics: by name up to version 12, by id from then on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TopicKey {
    Name(Arc<str>),
    Id(TopicId),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PartitionKey {
    pub topic: TopicKey,
    pub partition: i32,
}

/// A partition with the parameters that the client sent last.
#[derive(Clone, Debug, PartialEq)]
pub struct RequestedPartition {
    pub key: PartitionKey,
    /// The name of a topic that the client names by id, as the first fetch found it.
    pub name: Option<Arc<str>>,
    pub current_leader_epoch: i32,
    pub fetch_offset: i64,
    pub last_fetched_epoch: i32,
    pub partition_bytes_max: i32,
    /// For followers: the start of their log, and the high watermark that they know.
    pub log_start_offset: i64,
    pub high_watermark: i64,
}

/// Who fetches. The result of an idle partition stays the same only as long as this does.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Reader {
    /// The broker that copies the partitions; `None` for a consumer.
    pub follower: Option<FollowerId>,
    pub is_unauthorized: bool,
    /// The follower says that its log directory is impaired.
    pub is_impaired: bool,
    /// After a change of the ACLs, idle partitions are authorized again.
    pub access: AccessKey,
    pub committed_only: bool,
    /// Older consumers do not know that a follower can serve them.
    pub leader_only: bool,
    /// Brokers that the consumer should read instead of this one.
    pub nearer: Vec<NodeId>,
}

impl Reader {
    fn is_follower(&self) -> bool {
        self.follower.is_some() && !self.is_unauthorized
    }
}

/// Partitions are served in the order of their places. One that gets records moves to the end.
pub type Place = u64;

/// The partitions of a client. A request without a session has one of its own, which is not kept.
pub struct FetchSession {
    request: RequestKind,
    reader: Reader,
    owner: Option<Principal>,
    /// Boxed, because places only grow, which leaves the nodes of the map half empty.
    partitions: BTreeMap<Place, Box<CachedPartition>>,
    places: BTreeMap<TopicKey, BTreeMap<i32, Place>>,
    place_next: Place,
    /// A request had a name that is too long for any topic. Such a session is not kept.
    has_oversized_name: bool,
    /// The partitions that the next request reads.
    active: BTreeSet<Place>,
    /// Reports places.
    pub watch: PartitionWatch,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum RequestKind {
    WithoutSession,
    New { by_id: bool },
    Incremental { id: i32 },
}

/// The result of a partition, as far as the session compares and stores it.
#[derive(Clone, Copy, Debug)]
pub struct PartitionOutcome {
    pub has_records: bool,
    /// The reader lacked only a few records, or none.
    pub had_little: bool,
    pub failed: bool,
    /// The response has a diverging epoch or a preferred replica, so it must be sent.
    pub has_redirect: bool,
    pub high_watermark: Offset,
    pub log_start: Offset,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SessionError {
    #[error("no such fetch session")]
    IdNotFound,
    #[error("not the epoch that this fetch session expects")]
    InvalidEpoch,
    #[error("the fetch session has topic ids and the request topic names, or the other way round")]
    TopicKind,
}

struct CachedPartition {
    target: RequestedPartition,
    high_watermark: Offset,
    log_start: Offset,
    /// What the last read has found. False before the first one.
    had_little: bool,
    /// Set while the partition is idle.
    watched: Option<Watched>,
}

const UNKNOWN: Offset = Offset(-1);

impl FetchSession {
    fn new(request: RequestKind) -> FetchSession {
        FetchSession {
            request,
            reader: Reader::default(),
            owner: None,
            partitions: BTreeMap::new(),
            places: BTreeMap::new(),
            place_next: 0,
            has_oversized_name: false,
            active: BTreeSet::new(),
            watch: PartitionWatch::default(),
        }
    }

    /// Whether there may be another request.
    pub fn goes_on(&self) -> bool {
        self.request != RequestKind::WithoutSession
    }

    /// Whether the session has partitions that the request does not name.
    pub(crate) fn is_incremental(&self) -> bool {
        matches!(self.request, RequestKind::Incremental { .. })
    }

    /// Undoes `take_active`, for a request that will run again.
    pub(crate) fn restore_active(&mut self, places: impl Iterator<Item = Place>) {
        self.active.extend(places);
    }

    pub fn partition_count(&self) -> usize {
        self.partitions.len()
    }

    fn consumer_partitions(&self) -> usize {
        if self.reader.is_follower() { 0 } else { self.partitions.len() }
    }

    fn is_bounded(&self) -> bool {
        self.partitions.len() <= PARTITIONS_MAX && !self.has_oversized_name
    }

    /// The partitions that this request must read. Each needs a call of `on_read`.
    pub fn take_active(&mut self, reader: &Reader) -> BTreeSet<Place> {
        if self.reader != *reader {
            self.reader = reader.clone();
            self.active = self.partitions.keys().copied().collect();
        }
        let changed = self.watch.take().into_iter();
        self.active.extend(changed.filter(|place| self.partitions.contains_key(place)));
        std::mem::take(&mut self.active)
    }

    /// The partition at `place`, which is not idle any more. `None` if it has moved or was forgotten.
    pub fn activate(&mut self, place: Place) -> Option<RequestedPartition> {
        let cached = self.partitions.get_mut(&place)?;
        cached.watched = None;
        Some(cached.target.clone())
    }

    /// Whether the last read of the partition at `place` has found little to send.
    pub(crate) fn had_little(&self, place: Place) -> bool {
        self.partitions.get(&place).is_some_and(|cached| cached.had_little)
    }

    /// Stores a result. With `watched` the partition is idle. Returns whether the response must include it.
    pub fn on_read(
        &mut self,
        (place, target): (Place, &RequestedPartition),
        outcome: &PartitionOutcome,
        watched: Option<Watched>,
    ) -> bool {
        let cached = self.partitions.get_mut(&place).expect("only this request changes it");
        let differs = cached.differs(outcome);
        cached.target.name.clone_from(&target.name);
        cached.high_watermark = if outcome.failed { UNKNOWN } else { outcome.high_watermark };
        cached.log_start = outcome.log_start;
        cached.had_little = outcome.had_little;
        if outcome.has_records && matches!(self.request, RequestKind::Incremental { .. }) {
            let cached = self.partitions.remove(&place).expect("looked up above");
            self.push(cached);
        } else if watched.is_some() {
            cached.watched = watched;
        } else {
            self.active.insert(place);
        }
        differs
    }

    fn changed_by(mut self, request: FetchRequest, by_id: bool) -> FetchSession {
        let topic_key = |name: &Text, id: TopicId| {
            if by_id { TopicKey::Id(id) } else { TopicKey::Name(name.as_str().into()) }
        };
        for topic in &request.forgotten_topics_data {
            self.forget(&topic_key(&topic.topic, topic.topic_id), &topic.partitions);
        }
        for topic in request.topics {
            self.has_oversized_name |= topic.topic.len() > NAME_LEN_MAX;
            let topic_key = topic_key(&topic.topic, topic.topic_id);
            for partition in topic.partitions {
                self.set(RequestedPartition {
                    key: PartitionKey { topic: topic_key.clone(), partition: partition.partition },
                    name: None,
                    current_leader_epoch: partition.current_leader_epoch,
                    fetch_offset: partition.fetch_offset,
                    last_fetched_epoch: partition.last_fetched_epoch,
                    partition_bytes_max: partition.partition_max_bytes,
                    log_start_offset: partition.log_start_offset,
                    high_watermark: partition.high_watermark,
                });
            }
        }
        self
    }

    /// A partition that is named again keeps its place.
    fn set(&mut self, target: RequestedPartition) {
        let topic = self.places.get(&target.key.topic);
        let Some(&place) = topic.and_then(|places| places.get(&target.key.partition)) else {
            let cached = CachedPartition {
                target,
                high_watermark: UNKNOWN,
                log_start: UNKNOWN,
                had_little: false,
                watched: None,
            };
            return self.push(Box::new(cached));
        };
        let cached = self.partitions.get_mut(&place).expect("every key has its place");
        cached.target = RequestedPartition { name: cached.target.name.take(), ..target };
        self.active.insert(place);
    }

    fn push(&mut self, cached: Box<CachedPartition>) {
        let (place, key) = (self.place_next, cached.target.key.clone());
        self.place_next += 1;
        self.places.entry(key.topic).or_default().insert(key.partition, place);
        self.partitions.insert(place, cached);
        self.active.insert(place);
    }

    fn forget(&mut self, topic: &TopicKey, partitions: &[i32]) {
        let Some(places) = self.places.get_mut(topic) else { return };
        for place in partitions.iter().filter_map(|partition| places.remove(partition)) {
            self.partitions.remove(&place);
            self.active.remove(&place);
        }
        if places.is_empty() {
            self.places.remove(topic);
        }
    }
}

impl CachedPartition {
    fn differs(&self, outcome: &PartitionOutcome) -> bool {
        outcome.has_records
            || outcome.failed
            || outcome.has_redirect
            || self.high_watermark != outcome.high_watermark
            || self.log_start != outcome.log_start
    }
}
