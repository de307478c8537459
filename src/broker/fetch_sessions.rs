//! Fetch sessions (KIP-227): a client names its partitions once, and later only the changes.
//!
//! A request costs in proportion to the partitions that have news. One that was read to its end is idle: it
//! is watched, and not read again before it changes or the client names it.
//!
//! A request takes its session out of the cache, and `finish` puts it back. If the request is dropped, or
//! the next one overtakes it, the session is lost, and the client begins a new one.
//!
//!   session id, epoch      meaning
//!   any, 0                 all partitions are named; close that id, open a new session
//!   any, -1                all partitions are named; close that id, open none
//!   id, n > 0              the difference to request n - 1 of that session; one that is left
//!                          without partitions is closed

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::env::Env;
use crate::metadata::authorizer::AccessKey;
use crate::metadata::topic::NAME_LEN_MAX;
use crate::partition::replication::FollowerId;
use crate::partition::watch::{PartitionWatch, Watched};
use crate::protocol::messages::fetch_request::FetchRequest;
use crate::protocol::wire::Text;
use crate::security::principal::Principal;
use crate::types::{Instant, NodeId, Offset, TopicId};

/// A new session may replace one that was idle for this long.
const IDLE_MAX: Duration = Duration::from_secs(120);
/// The most partitions of a session. A client that adds more must start again with a full fetch.
const PARTITIONS_MAX: usize = 100_000;
/// The most partitions in the sessions of all consumers. Each takes about 200 bytes, whether it exists or not.
const CONSUMER_PARTITIONS_MAX: usize = 5 * PARTITIONS_MAX;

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
pub struct FetchSession<E: Env> {
    request: RequestKind,
    reader: Reader,
    owner: Option<Principal>,
    /// Boxed, because places only grow, which leaves the nodes of the map half empty.
    partitions: BTreeMap<Place, Box<CachedPartition<E>>>,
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

pub struct FetchSessionCache<E: Env> {
    slots_max: usize,
    slots: BTreeMap<i32, Slot<E>>,
}

struct Slot<E: Env> {
    by_id: bool,
    owner: Option<Principal>,
    /// The epoch that the next request must have.
    epoch: i32,
    used: Instant,
    /// What counts towards `CONSUMER_PARTITIONS_MAX`.
    consumer_partitions: usize,
    /// `None` while a request has it.
    session: Option<FetchSession<E>>,
}

struct CachedPartition<E: Env> {
    target: RequestedPartition,
    high_watermark: Offset,
    log_start: Offset,
    /// Set while the partition is idle.
    watched: Option<Watched<E>>,
}

const UNKNOWN: Offset = Offset(-1);

impl<E: Env> FetchSessionCache<E> {
    /// `max.incremental.fetch.session.cache.slots`.
    pub fn new(slots_max: usize) -> FetchSessionCache<E> {
        FetchSessionCache { slots_max, slots: BTreeMap::new() }
    }

    /// As `begin`. Session ids can be guessed, so the session of another principal looks like none.
    pub(crate) fn begin_as(
        &mut self,
        owner: Option<Principal>,
        mut request: FetchRequest,
        (by_id, now): (bool, Instant),
    ) -> Result<FetchSession<E>, SessionError> {
        if self.slots.get(&request.session_id).is_some_and(|slot| slot.owner != owner) {
            request.session_id = 0;
        }
        self.begin(request, by_id, now).map(|session| FetchSession { owner, ..session })
    }

    /// Begins a request. Returns its session, with the changes that the request names.
    pub fn begin(
        &mut self,
        request: FetchRequest,
        by_id: bool,
        now: Instant,
    ) -> Result<FetchSession<E>, SessionError> {
        let (id, epoch) = (request.session_id, request.session_epoch);
        if epoch <= 0 {
            self.slots.remove(&id);
            let kind =
                if epoch == 0 { RequestKind::New { by_id } } else { RequestKind::WithoutSession };
            return Ok(FetchSession::new(kind).changed_by(request, by_id));
        }
        let slot = self.slots.get_mut(&id).ok_or(SessionError::IdNotFound)?;
        if slot.by_id != by_id {
            return Err(SessionError::TopicKind);
        }
        if slot.epoch != epoch {
            return Err(SessionError::InvalidEpoch);
        }
        (slot.epoch, slot.used) = (next_epoch(epoch), now);
        let session = slot.session.take().map(|session| session.changed_by(request, by_id));
        let before = slot.consumer_partitions;
        slot.consumer_partitions = session.as_ref().map_or(0, FetchSession::consumer_partitions);
        let has_grown = slot.consumer_partitions > before;
        let fits =
            |it: &FetchSession<E>| it.is_bounded() && (!has_grown || self.has_room_for(0, now));
        let Some(mut session) = session.filter(fits) else {
            self.slots.remove(&id);
            return Err(SessionError::IdNotFound);
        };
        session.request = RequestKind::Incremental { id };
        if session.partitions.is_empty() {
            self.slots.remove(&id);
            session.request = RequestKind::WithoutSession;
        }
        Ok(session)
    }

    /// Ends a request. Returns the id of the session, or 0 if it is not kept. `draw` is a random number.
    pub fn finish(
        &mut self,
        session: FetchSession<E>,
        draw: u64,
        now: Instant,
    ) -> Result<i32, SessionError> {
        match session.request {
            RequestKind::WithoutSession => Ok(0),
            RequestKind::New { by_id } => Ok(self.open(by_id, session, draw, now)),
            RequestKind::Incremental { id } => {
                self.slots.get_mut(&id).ok_or(SessionError::IdNotFound)?.session = Some(session);
                Ok(id)
            }
        }
    }

    fn open(&mut self, by_id: bool, session: FetchSession<E>, draw: u64, now: Instant) -> i32 {
        let consumer_partitions = session.consumer_partitions();
        let fits = session.is_bounded() && self.has_room_for(consumer_partitions, now);
        if !fits || !self.make_room(&session.reader, now) {
            return 0;
        }
        let mut id = (draw & 0x7fff_ffff) as i32;
        while id == 0 || self.slots.contains_key(&id) {
            id = id.wrapping_add(1) & i32::MAX;
        }
        let (owner, session) = (session.owner.clone(), Some(session));
        self.slots
            .insert(id, Slot { by_id, owner, epoch: 1, used: now, consumer_partitions, session });
        id
    }

    /// Whether consumers may have so many partitions more. If necessary, idle sessions are dropped.
    fn has_room_for(&mut self, partitions: usize, now: Instant) -> bool {
        let fits = |slots: &BTreeMap<i32, Slot<E>>| {
            let cached: usize = slots.values().map(|slot| slot.consumer_partitions).sum();
            cached + partitions <= CONSUMER_PARTITIONS_MAX
        };
        fits(&self.slots) || {
            self.slots.retain(|_, slot| now.since(slot.used) <= IDLE_MAX);
            fits(&self.slots)
        }
    }

    /// As in Kafka, consumers cannot keep a follower from having a session.
    fn make_room(&mut self, reader: &Reader, now: Instant) -> bool {
        if self.slots.len() < self.slots_max {
            return true;
        }
        let is_follower = reader.is_follower();
        match self.slots.iter().min_by_key(|(_, slot)| slot.used) {
            Some((&id, oldest)) if is_follower || now.since(oldest.used) > IDLE_MAX => {
                self.slots.remove(&id);
                true
            }
            _ => false,
        }
    }
}

impl<E: Env> FetchSession<E> {
    fn new(request: RequestKind) -> FetchSession<E> {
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

    /// Stores a result. With `watched` the partition is idle. Returns whether the response must include it.
    pub fn on_read(
        &mut self,
        (place, target): (Place, &RequestedPartition),
        outcome: &PartitionOutcome,
        watched: Option<Watched<E>>,
    ) -> bool {
        let cached = self.partitions.get_mut(&place).expect("only this request changes it");
        let differs = cached.differs(outcome);
        cached.target.name.clone_from(&target.name);
        cached.high_watermark = if outcome.failed { UNKNOWN } else { outcome.high_watermark };
        cached.log_start = outcome.log_start;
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

    fn changed_by(mut self, request: FetchRequest, by_id: bool) -> FetchSession<E> {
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
            let (high_watermark, log_start) = (UNKNOWN, UNKNOWN);
            let cached = CachedPartition { target, high_watermark, log_start, watched: None };
            return self.push(Box::new(cached));
        };
        let cached = self.partitions.get_mut(&place).expect("every key has its place");
        cached.target = RequestedPartition { name: cached.target.name.take(), ..target };
        self.active.insert(place);
    }

    fn push(&mut self, cached: Box<CachedPartition<E>>) {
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

impl<E: Env> CachedPartition<E> {
    fn differs(&self, outcome: &PartitionOutcome) -> bool {
        outcome.has_records
            || outcome.failed
            || outcome.has_redirect
            || self.high_watermark != outcome.high_watermark
            || self.log_start != outcome.log_start
    }
}

fn next_epoch(epoch: i32) -> i32 {
    if epoch == i32::MAX { 1 } else { epoch + 1 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::memory::MemoryEnv;
    use crate::protocol::messages::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};

    type Cache = FetchSessionCache<MemoryEnv>;

    #[test]
    fn of_a_partition_named_twice_the_last_counts() {
        let mut request = request(0, -1, &[1, 2, 1]);
        request.topics[0].partitions[2].fetch_offset = 7;
        let session = Cache::new(1).begin(request, false, NOW).expect("no session is needed");
        let targets = session.partitions.values().map(|cached| &cached.target);
        let requested = targets.map(|target| (target.key.partition, target.fetch_offset));
        assert_eq!(requested.collect::<Vec<_>>(), [(1, 7), (2, 0)]);
    }

    const NOW: Instant = Instant(Duration::ZERO);

    fn request(session_id: i32, session_epoch: i32, partitions: &[i32]) -> FetchRequest {
        let partitions = partitions
            .iter()
            .map(|&partition| FetchPartition { partition, ..FetchPartition::default() });
        let topic = FetchTopic {
            topic: Text::new("t"),
            partitions: partitions.collect(),
            ..FetchTopic::default()
        };
        let topics = if topic.partitions.is_empty() { vec![] } else { vec![topic] };
        FetchRequest { session_id, session_epoch, topics, ..FetchRequest::default() }
    }

    fn quiet() -> PartitionOutcome {
        PartitionOutcome {
            has_records: false,
            failed: false,
            has_redirect: false,
            high_watermark: Offset(5),
            log_start: Offset(0),
        }
    }

    const ID: i32 = 77;

    /// Returns the partitions of the response.
    fn serve(
        cache: &mut Cache,
        request: FetchRequest,
        outcomes: [PartitionOutcome; 3],
    ) -> Vec<i32> {
        let (mut session, mut answered) = (cache.begin(request, false, NOW).unwrap(), Vec::new());
        for (place, outcome) in session.take_active(&Reader::default()).into_iter().zip(outcomes) {
            let target = session.activate(place).unwrap();
            if session.on_read((place, &target), &outcome, None) {
                answered.push(target.key.partition);
            }
        }
        assert_eq!(cache.finish(session, ID as u64, NOW), Ok(ID));
        answered
    }

    /// A cache whose only slot is taken.
    fn opened() -> Cache {
        let mut cache = Cache::new(1);
        assert_eq!(serve(&mut cache, request(0, 0, &[0, 1, 2]), [quiet(); 3]), [0, 1, 2]);
        cache
    }

    fn full() -> PartitionOutcome {
        PartitionOutcome { has_records: true, ..quiet() }
    }

    #[test]
    fn all_consumers_together_have_a_bounded_number_of_partitions() {
        let (mut cache, all) = (Cache::new(10), Vec::from_iter(0..PARTITIONS_MAX as i32));
        let open = |cache: &mut Cache, partitions: &[i32], follower, now| {
            let mut session = cache.begin(request(0, 0, partitions), false, now).unwrap();
            session.take_active(&Reader { follower, ..Reader::default() });
            cache.finish(session, ID as u64, now).unwrap()
        };
        let small = open(&mut cache, &[0], None, NOW);
        assert_ne!(open(&mut cache, &all[1..], None, NOW), 0);
        for _ in 1..CONSUMER_PARTITIONS_MAX / PARTITIONS_MAX {
            assert_ne!(open(&mut cache, &all, None, NOW), 0);
        }
        assert_eq!(open(&mut cache, &[0], None, NOW), 0);
        let follower = FollowerId { replica: NodeId(2), broker_epoch: None };
        assert_ne!(open(&mut cache, &all, Some(follower), NOW), 0);
        let grown = cache.begin(request(small, 1, &[1]), false, NOW);
        assert_eq!(grown.err(), Some(SessionError::IdNotFound));
        assert_ne!(open(&mut cache, &all, None, NOW.after(2 * IDLE_MAX)), 0, "the others are idle");
    }

    #[test]
    fn a_name_that_no_topic_can_have_is_not_kept() {
        let (mut cache, mut long) = (opened(), request(ID, 1, &[0]));
        long.topics[0].topic = Text::new(&"t".repeat(NAME_LEN_MAX + 1));
        assert_eq!(cache.begin(long, false, NOW).err(), Some(SessionError::IdNotFound));
    }

    #[test]
    fn answers_only_what_changed() {
        let moved = PartitionOutcome { high_watermark: Offset(6), ..quiet() };
        assert_eq!(serve(&mut opened(), request(ID, 1, &[]), [quiet(), moved, quiet()]), [1]);
    }

    #[test]
    fn repeats_errors_until_they_are_gone() {
        let mut cache = opened();
        for (epoch, failed) in [(1, true), (2, true), (3, false)] {
            let outcomes = [PartitionOutcome { failed, ..quiet() }, quiet(), quiet()];
            assert_eq!(serve(&mut cache, request(ID, epoch, &[]), outcomes), [0]);
        }
    }

    #[test]
    fn serves_those_first_that_got_nothing() {
        let mut cache = opened();
        serve(&mut cache, request(ID, 1, &[]), [full(), quiet(), quiet()]);
        assert_eq!(serve(&mut cache, request(ID, 2, &[]), [full(); 3]), [1, 2, 0]);
    }

    #[test]
    fn adds_and_forgets_partitions() {
        let mut change = request(ID, 1, &[7]);
        change.forgotten_topics_data = vec![ForgottenTopic {
            topic: Text::new("t"),
            partitions: vec![1],
            ..ForgottenTopic::default()
        }];
        assert_eq!(serve(&mut opened(), change, [full(); 3]), [0, 2, 7]);
    }

    #[test]
    fn a_request_that_overtakes_the_last_one_ends_the_session() {
        let mut cache = opened();
        let waiting = cache.begin(request(ID, 1, &[]), false, NOW).unwrap();
        let next = cache.begin(request(ID, 2, &[]), false, NOW);
        assert_eq!(next.err(), Some(SessionError::IdNotFound));
        assert_eq!(cache.finish(waiting, 1, NOW), Err(SessionError::IdNotFound));
    }

    #[test]
    fn refuses_unknown_sessions_wrong_epochs_and_mixed_names() {
        let (mut sessions, id) = (opened(), ID);
        let mut begin = |id, epoch, by_id| {
            sessions.begin(request(id, epoch, &[]), by_id, NOW).map(|fetch| fetch.partitions.len())
        };
        assert_eq!(begin(id + 1, 1, false), Err(SessionError::IdNotFound));
        assert_eq!(begin(id, 2, false), Err(SessionError::InvalidEpoch));
        assert_eq!(begin(id, 1, true), Err(SessionError::TopicKind));
        assert_eq!(begin(id, 1, false), Ok(3), "an error leaves the session as it was");
        assert_eq!(begin(id, -1, false), Ok(0), "closed");
        assert_eq!(begin(id, 2, false), Err(SessionError::IdNotFound));
        assert_eq!(begin(id, -1, false), Ok(0), "closing what is gone is no error");
    }

    #[test]
    fn a_full_cache_takes_followers_and_replaces_unused_sessions() {
        let open = |follower, is_unauthorized, now| {
            let mut cache = opened();
            let mut session = cache.begin(request(0, 0, &[0]), false, now).unwrap();
            session.take_active(&Reader { follower, is_unauthorized, ..Reader::default() });
            cache.finish(session, 5, now).unwrap()
        };
        let follower = Some(FollowerId { replica: NodeId(2), broker_epoch: None });
        assert_eq!(open(None, false, NOW), 0);
        assert_eq!(open(None, false, NOW.after(IDLE_MAX * 2)), 5);
        assert_eq!(open(follower, false, NOW), 5);
        assert_eq!(open(follower, true, NOW), 0);
    }

    #[test]
    fn epochs_wrap_to_one() {
        assert_eq!(next_epoch(i32::MAX), 1);
    }
}
