//! Keeps fetch sessions between their requests.
//!
//! A request finds its session without a lock, and locks only that one. The lock of the whole cache is for sessions
//! that begin, grow or end.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use arc_swap::ArcSwap;
use ottla_base::env::nonblocking::NodeMutex;
use ottla_base::types::Instant;
use ottla_metadata::map::CowMap;
use ottla_protocol::messages::fetch_request::FetchRequest;
use ottla_security::principal::Principal;

use super::{FetchSession, PARTITIONS_MAX, RequestKind, SessionError};

/// The most partitions in the sessions of all consumers. Each takes about 200 bytes, whether it exists or not.
const CONSUMER_PARTITIONS_MAX: usize = 5 * PARTITIONS_MAX;
/// A follower has up to two for each of its log directories and fetchers.
const FOLLOWER_SLOTS_MAX: usize = 16_384;

pub struct FetchSessionCache {
    consumer_slots_max: usize,
    /// The epoch that the second request of a session may have in place of 1, or 0.
    first_epoch: i32,
    idle_max: Duration,
    slots: ArcSwap<Slots>,
    /// Held while `slots` is replaced.
    changing: NodeMutex<()>,
}

/// Followers have slots of their own, so that consumers cannot keep them from having a session.
struct Slots {
    consumers: SlotMap,
    followers: SlotMap,
}

type SlotMap = CowMap<i32, Arc<Slot>>;

struct Slot {
    by_id: bool,
    owner: Option<Principal>,
    is_follower: bool,
    idle_max: Duration,
    state: Mutex<SlotState>,
}

struct SlotState {
    /// The epoch that the next request must have.
    epoch: i32,
    /// The cache's `first_epoch` until the second request has come, and 0 afterwards.
    first_epoch: i32,
    used: Instant,
    /// What counts towards `CONSUMER_PARTITIONS_MAX`.
    consumer_partitions: usize,
    /// `None` while a request has it.
    session: Option<FetchSession>,
}

impl FetchSessionCache {
    /// `consumer_slots_max` is `max.incremental.fetch.session.cache.slots`.
    pub fn new(consumer_slots_max: usize, idle_max: Duration) -> FetchSessionCache {
        let slots = Slots { consumers: CowMap::default(), followers: CowMap::default() };
        FetchSessionCache {
            consumer_slots_max,
            first_epoch: 0,
            idle_max,
            slots: ArcSwap::from_pointee(slots),
            changing: NodeMutex::default(),
        }
    }

    pub(crate) fn with_first_epoch(self, first_epoch: i32) -> FetchSessionCache {
        FetchSessionCache { first_epoch, ..self }
    }

    /// As `begin`. Session ids can be guessed, so the session of another principal looks like none.
    pub(crate) fn begin_as(
        &self,
        owner: Option<Principal>,
        mut request: FetchRequest,
        (by_id, now): (bool, Instant),
    ) -> Result<FetchSession, SessionError> {
        if self.slot(request.session_id).is_some_and(|slot| slot.owner != owner) {
            request.session_id = 0;
        }
        self.begin(request, by_id, now).map(|session| FetchSession { owner, ..session })
    }

    /// Begins a request. Returns its session, with the changes that the request names.
    pub fn begin(
        &self,
        request: FetchRequest,
        by_id: bool,
        now: Instant,
    ) -> Result<FetchSession, SessionError> {
        let id = request.session_id;
        if request.session_epoch <= 0 {
            self.close(id);
            let kind = match request.session_epoch {
                0 => RequestKind::New { by_id },
                _ => RequestKind::WithoutSession,
            };
            return Ok(FetchSession::new(kind).changed_by(request, by_id));
        }

        let slot = self.slot(id).ok_or(SessionError::IdNotFound)?;
        let session = slot.take(request.session_epoch, by_id, now)?;
        let session = session.map(|session| session.changed_by(request, by_id));
        let Some(mut session) = session.filter(|session| self.still_fits(&slot, session, now))
        else {
            self.close(id);
            return Err(SessionError::IdNotFound);
        };

        session.request = RequestKind::Incremental { id };
        if session.partitions.is_empty() {
            self.close(id);
            session.request = RequestKind::WithoutSession;
        }
        Ok(session)
    }

    /// Ends a request. Returns the id of the session, or 0 if it is not kept. `draw` is a random number.
    pub fn finish(
        &self,
        session: FetchSession,
        draw: u64,
        now: Instant,
    ) -> Result<i32, SessionError> {
        match session.request {
            RequestKind::WithoutSession => Ok(0),
            RequestKind::New { by_id } => Ok(self.open(by_id, session, draw, now)),
            RequestKind::Incremental { id } => {
                self.slot(id).ok_or(SessionError::IdNotFound)?.state().session = Some(session);
                Ok(id)
            }
        }
    }

    pub(crate) fn consumer_count(&self) -> usize {
        self.slots.load().consumers.len()
    }

    pub(crate) fn follower_count(&self) -> usize {
        self.slots.load().followers.len()
    }

    fn slot(&self, id: i32) -> Option<Arc<Slot>> {
        self.slots.load().get(id).cloned()
    }

    fn change<T>(&self, change: impl FnOnce(&mut Slots) -> T) -> T {
        let _alone = self.changing.lock();
        let old = self.slots.load_full();
        let mut slots =
            Slots { consumers: old.consumers.clone(), followers: old.followers.clone() };

        let result = change(&mut slots);
        self.slots.store(Arc::new(slots));
        result
    }

    fn close(&self, id: i32) {
        if self.slot(id).is_some() {
            self.change(|slots| {
                slots.consumers.remove(&id).or_else(|| slots.followers.remove(&id))
            });
        }
    }

    fn still_fits(&self, slot: &Slot, session: &FetchSession, now: Instant) -> bool {
        let partitions = session.consumer_partitions();
        let before = std::mem::replace(&mut slot.state().consumer_partitions, partitions);
        let has_room = || !slot.is_follower && self.change(|slots| slots.has_room_for(0, now));
        session.is_bounded() && (partitions <= before || has_room())
    }

    fn open(&self, by_id: bool, session: FetchSession, draw: u64, now: Instant) -> i32 {
        if !session.is_bounded() || self.consumer_slots_max == 0 {
            return 0;
        }

        let owner = session.owner.clone();
        let is_follower = session.reader.is_follower();
        let consumer_partitions = session.consumer_partitions();
        let state = SlotState {
            epoch: 1,
            first_epoch: self.first_epoch,
            used: now,
            consumer_partitions,
            session: Some(session),
        };
        let idle_max = self.idle_max;
        let slot = Arc::new(Slot { by_id, owner, is_follower, idle_max, state: Mutex::new(state) });

        self.change(|slots| {
            let id = slots.unused_id(draw);
            if is_follower {
                slots.free_follower_slot(now);
                slots.followers.insert(id, slot);
            } else if slots.has_room_for(consumer_partitions, now)
                && slots.free_consumer_slot(self.consumer_slots_max, now)
            {
                slots.consumers.insert(id, slot);
            } else {
                return 0;
            }
            id
        })
    }
}

impl Slots {
    fn get(&self, id: i32) -> Option<&Arc<Slot>> {
        self.consumers.get(&id).or_else(|| self.followers.get(&id))
    }

    fn unused_id(&self, draw: u64) -> i32 {
        let mut id = (draw & 0x7fff_ffff) as i32;
        while id == 0 || self.get(id).is_some() {
            id = id.wrapping_add(1) & i32::MAX;
        }
        id
    }

    /// Whether consumers may have so many partitions more. If necessary, idle sessions are dropped.
    fn has_room_for(&mut self, partitions: usize, now: Instant) -> bool {
        let fits = |slots: &SlotMap| {
            let cached: usize = slots.values().map(|slot| slot.state().consumer_partitions).sum();
            cached + partitions <= CONSUMER_PARTITIONS_MAX
        };
        fits(&self.consumers) || {
            drop_idle(&mut self.consumers, now);
            fits(&self.consumers)
        }
    }

    /// Returns false if all are in use.
    fn free_consumer_slot(&mut self, slots_max: usize, now: Instant) -> bool {
        if self.consumers.len() < slots_max {
            return true;
        }
        let idle = least_recently_used(&self.consumers)
            .filter(|id| self.get(*id).is_some_and(|slot| slot.is_idle(now)));
        idle.is_some_and(|id| self.consumers.remove(&id).is_some())
    }

    /// A follower that has restarted leaves its sessions behind.
    fn free_follower_slot(&mut self, now: Instant) {
        drop_idle(&mut self.followers, now);
        if self.followers.len() >= FOLLOWER_SLOTS_MAX
            && let Some(id) = least_recently_used(&self.followers)
        {
            self.followers.remove(&id);
        }
    }
}

fn least_recently_used(slots: &SlotMap) -> Option<i32> {
    slots.iter().min_by_key(|(_, slot)| slot.state().used).map(|(id, _)| *id)
}

fn drop_idle(slots: &mut SlotMap, now: Instant) {
    let idle: Vec<i32> =
        slots.iter().filter(|(_, slot)| slot.is_idle(now)).map(|(id, _)| *id).collect();
    for id in idle {
        slots.remove(&id);
    }
}

impl Slot {
    /// `None` if the last request still has the session, or has lost it.
    fn take(
        &self,
        epoch: i32,
        by_id: bool,
        now: Instant,
    ) -> Result<Option<FetchSession>, SessionError> {
        if self.by_id != by_id {
            return Err(SessionError::TopicKind);
        }
        let mut state = self.state();
        if state.epoch != epoch && state.first_epoch != epoch {
            return Err(SessionError::InvalidEpoch);
        }

        state.epoch = next_epoch(epoch);
        state.first_epoch = 0;
        state.used = now;
        Ok(state.session.take())
    }

    fn is_idle(&self, now: Instant) -> bool {
        now.since(self.state().used) > self.idle_max
    }

    fn state(&self) -> MutexGuard<'_, SlotState> {
        self.state.lock().expect("nothing panics while it holds a slot")
    }
}

fn next_epoch(epoch: i32) -> i32 {
    if epoch == i32::MAX { 1 } else { epoch + 1 }
}

#[cfg(test)]
mod tests {
    use ottla_base::limits::work_count::WorkCount;
    use ottla_base::types::{NodeId, Offset};
    use ottla_metadata::topic::NAME_LEN_MAX;
    use ottla_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};
    use ottla_protocol::wire::Text;
    use ottla_storage::partition::replication::FollowerId;

    use super::*;
    use crate::fetches::fetch_sessions::{PartitionOutcome, Reader};

    type Cache = FetchSessionCache;

    const IDLE_MAX: Duration = Duration::from_secs(120);

    #[test]
    fn of_a_partition_named_twice_the_last_counts() {
        let mut request = request(0, -1, &[1, 2, 1]);
        request.topics[0].partitions[2].fetch_offset = 7;
        let session =
            Cache::new(1, IDLE_MAX).begin(request, false, NOW).expect("no session is needed");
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
            had_little: true,
            failed: false,
            has_redirect: false,
            high_watermark: Offset(5),
            log_start: Offset(0),
        }
    }

    const ID: i32 = 77;

    /// Returns the partitions of the response.
    fn serve(cache: &Cache, request: FetchRequest, outcomes: [PartitionOutcome; 3]) -> Vec<i32> {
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
        let cache = Cache::new(1, IDLE_MAX);
        assert_eq!(serve(&cache, request(0, 0, &[0, 1, 2]), [quiet(); 3]), [0, 1, 2]);
        cache
    }

    fn full() -> PartitionOutcome {
        PartitionOutcome { has_records: true, ..quiet() }
    }

    #[test]
    fn all_consumers_together_have_a_bounded_number_of_partitions() {
        let (cache, all) = (Cache::new(10, IDLE_MAX), Vec::from_iter(0..PARTITIONS_MAX as i32));
        let open = |cache: &Cache, partitions: &[i32], follower, now| {
            let mut session = cache.begin(request(0, 0, partitions), false, now).unwrap();
            session.take_active(&Reader { follower, ..Reader::default() });
            cache.finish(session, ID as u64, now).unwrap()
        };
        let small = open(&cache, &[0], None, NOW);
        assert_ne!(open(&cache, &all[1..], None, NOW), 0);
        for _ in 1..CONSUMER_PARTITIONS_MAX / PARTITIONS_MAX {
            assert_ne!(open(&cache, &all, None, NOW), 0);
        }
        assert_eq!(open(&cache, &[0], None, NOW), 0);
        let follower = FollowerId { replica: NodeId(2), broker_epoch: None };
        assert_ne!(open(&cache, &all, Some(follower), NOW), 0);
        let grown = cache.begin(request(small, 1, &[1]), false, NOW);
        assert_eq!(grown.err(), Some(SessionError::IdNotFound));
        assert_ne!(open(&cache, &all, None, NOW.after(2 * IDLE_MAX)), 0, "the others are idle");
    }

    #[test]
    fn a_name_that_no_topic_can_have_is_not_kept() {
        let (cache, mut long) = (opened(), request(ID, 1, &[0]));
        long.topics[0].topic = Text::new(&"t".repeat(NAME_LEN_MAX + 1));
        assert_eq!(cache.begin(long, false, NOW).err(), Some(SessionError::IdNotFound));
    }

    #[test]
    fn answers_only_what_changed() {
        let moved = PartitionOutcome { high_watermark: Offset(6), ..quiet() };
        assert_eq!(serve(&opened(), request(ID, 1, &[]), [quiet(), moved, quiet()]), [1]);
    }

    #[test]
    fn repeats_errors_until_they_are_gone() {
        let cache = opened();
        for (epoch, failed) in [(1, true), (2, true), (3, false)] {
            let outcomes = [PartitionOutcome { failed, ..quiet() }, quiet(), quiet()];
            assert_eq!(serve(&cache, request(ID, epoch, &[]), outcomes), [0]);
        }
    }

    #[test]
    fn serves_those_first_that_got_nothing() {
        let cache = opened();
        serve(&cache, request(ID, 1, &[]), [full(), quiet(), quiet()]);
        assert_eq!(serve(&cache, request(ID, 2, &[]), [full(); 3]), [1, 2, 0]);
    }

    #[test]
    fn adds_and_forgets_partitions() {
        let mut change = request(ID, 1, &[7]);
        change.forgotten_topics_data = vec![ForgottenTopic {
            topic: Text::new("t"),
            partitions: vec![1],
            ..ForgottenTopic::default()
        }];
        assert_eq!(serve(&opened(), change, [full(); 3]), [0, 2, 7]);
    }

    #[test]
    fn a_request_that_overtakes_the_last_one_ends_the_session() {
        let cache = opened();
        let waiting = cache.begin(request(ID, 1, &[]), false, NOW).unwrap();
        let next = cache.begin(request(ID, 2, &[]), false, NOW);
        assert_eq!(next.err(), Some(SessionError::IdNotFound));
        assert_eq!(cache.finish(waiting, 1, NOW), Err(SessionError::IdNotFound));
    }

    #[test]
    fn refuses_unknown_sessions_wrong_epochs_and_mixed_names() {
        let (sessions, id) = (opened(), ID);
        let begin = |id, epoch, by_id| {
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
            let cache = opened();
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

    fn open_as_follower(cache: &Cache, now: Instant) -> i32 {
        let mut session = cache.begin(request(0, 0, &[0]), false, now).unwrap();
        let follower = Some(FollowerId { replica: NodeId(2), broker_epoch: None });
        session.take_active(&Reader { follower, ..Reader::default() });
        cache.finish(session, 5, now).unwrap()
    }

    #[test]
    fn followers_evict_no_session_that_is_in_use() {
        let cache = opened();
        let ids = [(); 3].map(|()| open_as_follower(&cache, NOW));
        for id in ids.into_iter().chain([ID]) {
            assert!(cache.begin(request(id, 1, &[]), false, NOW).is_ok());
        }

        open_as_follower(&cache, NOW.after(2 * IDLE_MAX));
        assert_eq!(cache.slots.load().followers.len(), 1, "the others were idle");
    }

    #[test]
    fn a_request_in_a_session_or_without_one_takes_no_lock_of_the_node() {
        let cache = opened();
        WorkCount::NodeLocks.take();

        serve(&cache, request(ID, 1, &[1]), [full(); 3]);
        let alone = cache.begin(request(0, -1, &[1]), false, NOW).unwrap();
        assert_eq!(cache.finish(alone, 5, NOW), Ok(0));
        assert_eq!(WorkCount::NodeLocks.take(), 0);
    }

    #[test]
    fn epochs_wrap_to_one() {
        assert_eq!(next_epoch(i32::MAX), 1);
    }
}
