//! Reads the partitions of a fetch until there is enough for a response, or the wait time is over.
//!
//! A waiting fetch reads again only the partitions that changed.
//!
//! As in Kafka, some requests are answered without waiting:
//!
//!   the request has no partitions, or only unknown ones
//!   a partition has an error, or its log diverges from that of the client
//!   there are records in an older segment: waiting would not bring more of them
//!   the consumer should read a follower in its own rack (`replica.selector.class`, KIP-392)
//!
//! One unknown topic among known ones does not end the wait. Otherwise a client that keeps asking for a
//! deleted topic would send thousands of requests a second.

use std::collections::BTreeMap;
use std::future::{pending, poll_fn};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::disk::DynFile;
use ottla_base::limits::work_count::WorkCount;
use ottla_base::types::{Instant, LeaderEpoch, NodeId, Offset, TopicIdPartition};
use ottla_metadata::image::MetadataImage;
use ottla_metadata::topic::Topic;
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::mirror::is_filler;
use ottla_protocol::records::batch::BatchHeader;
use ottla_storage::log::txn_index::AbortedTxn;
use ottla_storage::partition::Partition;
use ottla_storage::partition::fetch::{FetchError, FetchParams, FoundRecords, LogReadInfo};
use ottla_storage::partition::replication::FollowerId;
use ottla_storage::partition::tier::TieredRead;
use ottla_storage::partition::watch::{PartitionWatch, Watched};

use self::limits::{FetchLimits, TopicCheck, may_replicate};
use self::order::Turn;
use crate::api::RequestContext;
use crate::fetches::fetch_sessions::{
    FetchSession, PartitionKey, PartitionOutcome, Place, Reader, RequestedPartition, TopicKey,
};
use crate::fetches::suspended_fetches::{FetchMemory, UnansweredFetch};
use crate::tiers::tiering::Tiering;
use crate::tiers::tiering::read::RemoteRecords;
use crate::to_code::ToCode;

pub(super) mod limits;
mod order;

const UNKNOWN: Offset = Offset(-1);
const FOLLOWER_WAIT_MIN: Duration = Duration::from_millis(10);

/// When the next batches of so many partitions were too large for its room, a response counts as
/// full. Each further attempt would search an index, and thousands of partitions may be behind.
const MISFITS_MAX: usize = 8;
/// The same for batches above the limit of their partition, which say nothing of the room.
const OVERSIZED_MAX: usize = 256;
/// A read passes so many fillers in a row. A mirror needs one for each 2^30 offsets of a gap.
const FILLERS_PASSED_MAX: usize = 64;

/// How long a higher high watermark waits for records to travel with. A response of its own would
/// leave the next record without a waiting fetch, and so cost it a second round trip.
const HIGH_WATERMARK_WAIT: Duration = Duration::from_millis(50);

/// The result of one partition.
pub struct PartitionRead {
    pub error: ErrorCode,
    pub high_watermark: Offset,
    pub epoch_start: Option<Offset>,
    pub last_stable: Offset,
    pub log_start: Offset,
    /// The version of the partition when it was read.
    version: u64,
    pub diverging: Option<(LeaderEpoch, Offset)>,
    /// The follower that the consumer should read instead.
    pub preferred_replica: Option<NodeId>,
    pub file: Option<DynFile>,
    /// The partition and the offset of the records in the file.
    pub origin: Option<(TopicIdPartition, Offset)>,
    /// In place of a file: records from the object store.
    pub downloaded: Option<Bytes>,
    /// The records are on their way from there.
    is_downloading: bool,
    pub at: u64,
    pub len: u32,
    /// Bytes that the response could have if all other partitions were empty.
    available: u32,
    has_more: bool,
    /// The reader has everything that it may read.
    is_at_end: bool,
    pub aborted: Option<Vec<AbortedTxn>>,
    /// Whether the records count for the throttle of this leader.
    pub is_throttled: bool,
    /// The follower of a throttled partition is in sync.
    pub is_in_sync: bool,
    /// The follower has to wait for records that are there.
    is_held_back: bool,
    /// The reader lacks only a few records, or none, whether or not it gets them.
    has_little: bool,
}

impl PartitionRead {
    /// Where a consumer goes on, if the store has given it nothing but fillers of a mirror. KafkaJS
    /// advances only by records, and would ask for these fillers for ever.
    fn after_fillers(&self) -> Option<Offset> {
        let mut rest = self.downloaded.as_deref()?;
        let mut next = None;
        while !rest.is_empty() {
            let filler = BatchHeader::parse(rest).ok().filter(is_filler)?;
            next = Some(filler.next_offset());
            rest = rest.get(filler.size_bytes() as usize..)?;
        }

        let reads_committed = self.aborted.is_some();
        let limit = if reads_committed { self.last_stable } else { self.high_watermark };
        next.filter(|next| *next < limit)
    }

    fn failed(error: ErrorCode) -> PartitionRead {
        PartitionRead {
            error,
            high_watermark: UNKNOWN,
            epoch_start: None,
            last_stable: UNKNOWN,
            log_start: UNKNOWN,
            version: 0,
            diverging: None,
            preferred_replica: None,
            file: None,
            origin: None,
            downloaded: None,
            is_downloading: false,
            at: 0,
            len: 0,
            available: 0,
            has_more: false,
            is_at_end: false,
            aborted: None,
            is_throttled: false,
            is_in_sync: false,
            is_held_back: false,
            has_little: false,
        }
    }

    fn drop_records(&mut self) {
        (self.file, self.len, self.available, self.has_more) = (None, 0, 0, false);
        (self.aborted, self.downloaded) = (None, None);
    }

    fn is_misfit(&self) -> bool {
        let is_read = self.error == ErrorCode::None && !self.is_downloading && !self.has_redirect();
        is_read && self.len == 0 && !self.is_at_end
    }

    fn has_redirect(&self) -> bool {
        self.diverging.is_some() || self.preferred_replica.is_some()
    }

    fn outcome(&self) -> PartitionOutcome {
        PartitionOutcome {
            has_records: self.len > 0,
            had_little: self.has_little,
            failed: self.error != ErrorCode::None,
            has_redirect: self.has_redirect(),
            high_watermark: self.high_watermark,
            log_start: self.log_start,
        }
    }
}

/// The partitions of a fetch that are not idle, with their results.
struct FetchRead<'a> {
    tiering: &'a Arc<Tiering>,
    limits: &'a FetchLimits,
    partitions: Vec<ActivePartition>,
    bytes: u64,
    available: u64,
    /// The partition whose first batch is complete, however large it is.
    at_least_one: Option<usize>,
    /// The reads that have found records, of which no batch has fitted.
    misfits: usize,
    oversized: usize,
    /// Respond without waiting for more bytes.
    is_urgent: bool,
    /// The high watermark that a follower has sent is too low.
    has_higher_watermark: bool,
}

struct ActivePartition {
    place: Place,
    target: RequestedPartition,
    /// `None` if there is only an error.
    partition: Option<Arc<Partition>>,
    served: PartitionRead,
    watched: Option<Watched>,
    /// Set if the partition changed while the fetch waited.
    changed_at: Option<Instant>,
}

pub enum ReadOutcome {
    /// The partitions of the response, in its order.
    Served(Vec<(PartitionKey, PartitionRead)>),
    /// The fetch has to wait, and must not keep its memory meanwhile.
    Unanswered(UnansweredFetch),
}

/// `waited` is the part of the wait time that the fetch has spent suspended.
pub async fn read_partitions(
    ctx: &RequestContext,
    session: &mut FetchSession,
    limits: &FetchLimits,
    waited: Duration,
) -> ReadOutcome {
    let image = ctx.broker.image();
    let mut topics = TopicCheck::new(&limits.access, &limits.reader);
    let active = session.take_active(&limits.reader).into_iter().map(|place| {
        let mut target = session.activate(place).expect("an active partition is in the session");
        let found = match limits.reader.is_unauthorized {
            true => Err(ErrorCode::TopicAuthorizationFailed),
            false => topics.check(&image, &target).and_then(|()| find(ctx, &image, &mut target)),
        };
        let refused = found.as_ref().ok().and_then(|it| limits.acknowledge(it, &target).err());
        let mut active = ActivePartition::new(place, target, refused.map_or(found, |it| Err(it.0)));
        active.served.log_start = refused.map_or(UNKNOWN, |it| it.1);
        active
    });
    let mut reading =
        FetchRead::new(ctx.broker.tiering(), limits, active.collect(), session.partition_count());
    drop(image);
    WorkCount::FetchedPartitions.add(reading.partitions.len());
    // A session makes each partition active when it adds it, so the idle ones are noted already.
    if limits.reader.follower.is_none() {
        let found = reading.partitions.iter().filter_map(|active| active.partition.as_ref());
        ctx.client.record.on_read(found.map(|partition| partition.topic_id));
    }
    reading.read_in_order(session).await;
    let mut wait_max = limits.wait_max;
    if reading.awaits_store() {
        wait_max = wait_max.max(Duration::from_millis(
            ctx.broker.settings().config.remote_fetch_max_wait_ms as u64,
        ));
    }
    let wait_max = wait_max.saturating_sub(waited);
    if !reading.can_respond() && !wait_max.is_zero() {
        if let Some(memory) = &ctx.fetch_memory
            && limits.reader.follower.is_none()
            && memory.is_scarce()
        {
            let deadline = ctx.broker.env().clock().now().after(wait_max);
            return ReadOutcome::Unanswered(reading.abandon(session, memory.clone(), deadline));
        }
        reading.wait(ctx, session, wait_max).await;
        reading.authorize_again(ctx);
    }
    reading.partitions.sort_unstable_by_key(|active| active.place);
    let answered = reading.partitions.into_iter().filter_map(|mut active| {
        let is_news = !session.goes_on() || active.store(session, &limits.reader);
        is_news.then_some((active.target.key, active.served))
    });
    ReadOutcome::Served(answered.collect())
}

impl ActivePartition {
    fn new(
        place: Place,
        target: RequestedPartition,
        found: Result<Arc<Partition>, ErrorCode>,
    ) -> ActivePartition {
        let error = found.as_ref().err().copied().unwrap_or(ErrorCode::None);
        // An empty list instead of null, as Kafka answers for unknown partitions.
        let is_refused = error == ErrorCode::TopicAuthorizationFailed;
        let aborted = (is_unknown(error) || is_refused).then(Vec::new);
        let served = PartitionRead { aborted, ..PartitionRead::failed(error) };
        let partition = found.ok();
        ActivePartition { place, target, partition, served, watched: None, changed_at: None }
    }

    fn watch(&self, watch: &PartitionWatch) -> Option<Watched> {
        Some(watch.add(self.place, self.partition.as_ref()?, self.served.version))
    }

    /// Whether the same request has no effect and the same result until the partition changes.
    fn is_idle(&self, reader: &Reader) -> bool {
        let Some(partition) = &self.partition else { return false };
        let may_join =
            |follower: FollowerId| partition.may_admit(follower.replica, reader.is_impaired);
        self.served.is_at_end
            && self.changed_at.is_none()
            // A follower may become the better choice at any time.
            && reader.nearer.is_empty()
            // It is a fetch that lets a follower join the in-sync set.
            && !reader.follower.is_some_and(may_join)
    }

    /// Returns whether the result is news for the client.
    fn store(&mut self, session: &mut FetchSession, reader: &Reader) -> bool {
        let watched = match self.is_idle(reader) {
            true => self.watched.take().or_else(|| self.watch(&session.watch)),
            false => None,
        };
        session.on_read((self.place, &self.target), &self.served.outcome(), watched)
    }
}

fn is_unknown(error: ErrorCode) -> bool {
    matches!(error, ErrorCode::UnknownTopicOrPartition | ErrorCode::UnknownTopicId)
}

impl<'a> FetchRead<'a> {
    /// `requested` also counts the idle partitions.
    fn new(
        tiering: &'a Arc<Tiering>,
        limits: &'a FetchLimits,
        partitions: Vec<ActivePartition>,
        requested: usize,
    ) -> FetchRead<'a> {
        let failed = partitions.iter().filter(|it| it.partition.is_none()).count();
        let unknown = partitions.iter().filter(|it| is_unknown(it.served.error)).count();
        let is_urgent = unknown == requested || failed > unknown;
        FetchRead {
            tiering,
            limits,
            partitions,
            bytes: 0,
            available: 0,
            at_least_one: None,
            misfits: 0,
            oversized: 0,
            is_urgent,
            has_higher_watermark: false,
        }
    }

    fn can_respond(&self) -> bool {
        // `available` also counts bytes that do not fit any more: waiting would not make room for them.
        self.is_urgent || (self.available >= self.limits.bytes_min && !self.awaits_store())
    }

    /// Even a fetch that does not wait for new records expects those that exist.
    fn awaits_store(&self) -> bool {
        self.bytes == 0 && self.partitions.iter().any(|it| it.served.is_downloading)
    }

    /// Reads the partitions that change, until there is enough or the time is over.
    async fn wait(&mut self, ctx: &RequestContext, session: &mut FetchSession, wait_max: Duration) {
        let clock = ctx.broker.env().clock();
        let begun = clock.now();
        let mut expiry = std::pin::pin!(expiry(ctx, self.limits, begun, wait_max));
        let mut indexes = BTreeMap::new();
        for (index, active) in self.partitions.iter_mut().enumerate() {
            active.watched = active.watch(&session.watch);
            indexes.insert(active.place, index);
        }

        let mut watermark_due = None;
        while !self.can_respond() {
            if self.has_higher_watermark {
                watermark_due.get_or_insert_with(|| clock.now().after(HIGH_WATERMARK_WAIT));
            }
            let watermark_wait = async {
                match watermark_due {
                    Some(due) => clock.sleep_until(due).await,
                    None => pending().await,
                }
            };

            let changed = tokio::select! {
                biased;
                () = &mut expiry => {
                    self.report_expired(begun, clock.now());
                    break;
                }
                () = watermark_wait => break,
                changed = poll_fn(|cx| session.watch.poll(cx)) => changed,
            };
            self.read_changed(ctx, session, &mut indexes, changed).await;
        }

        if self.is_empty() && self.limits.reader.follower.is_none() {
            let turn = ctx.broker.empty_responses().take_turn(self.partitions.len(), clock.now());
            while self.is_empty() && clock.now() < turn.begins {
                let changed = tokio::select! {
                    biased;
                    () = clock.sleep_until(turn.begins) => break,
                    changed = poll_fn(|cx| session.watch.poll(cx)) => changed,
                };
                self.read_changed(ctx, session, &mut indexes, changed).await;
            }
            if self.is_empty() {
                turn.on_used();
            }
        }
        session.watch.stop_polling();
    }

    /// Whether a response would tell the client nothing that it waits for.
    fn is_empty(&self) -> bool {
        self.bytes == 0 && !self.can_respond()
    }

    /// `indexes` has the position in `partitions` of each place.
    async fn read_changed(
        &mut self,
        ctx: &RequestContext,
        session: &mut FetchSession,
        indexes: &mut BTreeMap<Place, usize>,
        changed: Vec<Place>,
    ) {
        let now = ctx.broker.env().clock().now();
        for place in changed {
            let Some(mut target) = session.activate(place) else { continue };
            let index = *indexes.entry(place).or_insert_with(|| {
                let found = find(ctx, &ctx.broker.image(), &mut target);
                self.is_urgent |= found.is_err();
                self.partitions.push(ActivePartition::new(place, target, found));
                self.partitions.len() - 1
            });
            self.read(index, Turn::Ordinary).await;

            let active = &mut self.partitions[index];
            active.watched = active.watch(&session.watch);
            active.changed_at = Some(now);
        }
    }

    /// Drops the results, and keeps what a suspended fetch needs.
    fn abandon(
        self,
        session: &mut FetchSession,
        memory: Arc<dyn FetchMemory>,
        deadline: Instant,
    ) -> UnansweredFetch {
        if session.is_incremental() {
            session.restore_active(self.partitions.iter().map(|active| active.place));
        }

        let versioned = |active: ActivePartition| {
            active.partition.map(|partition| (partition, active.served.version))
        };
        UnansweredFetch {
            memory,
            partitions: self.partitions.into_iter().filter_map(versioned).collect(),
            watch: session.watch.clone(),
            has_records: self.bytes > 0,
            deadline,
        }
    }

    /// The ACLs may have changed while the fetch waited.
    fn authorize_again(&mut self, ctx: &RequestContext) {
        let (access, reader) = (ctx.access(ApiKey::Fetch), &self.limits.reader);
        if access.key() == reader.access {
            return;
        }
        let is_unauthorized =
            reader.follower.is_some_and(|follower| !may_replicate(ctx, follower.replica, &access));
        let (image, mut topics) = (ctx.broker.image(), TopicCheck::new(&access, reader));
        for active in &mut self.partitions {
            if is_unauthorized || topics.check(&image, &active.target).is_err() {
                let refused = Err(ErrorCode::TopicAuthorizationFailed);
                *active = ActivePartition::new(active.place, active.target.clone(), refused);
            }
        }
    }

    /// Reads one partition, or reads it again. It may use the bytes that the other partitions do not need.
    async fn read(&mut self, index: usize, turn: Turn) {
        let ActivePartition { partition, target, served: before, .. } = &self.partitions[index];
        let Some(partition) = partition else { return };
        self.bytes -= u64::from(before.len);
        self.available -= u64::from(before.available);
        let mut params = self.limits.params(target, self.bytes);
        // A partition that is read again keeps what it had.
        params.at_least_one |= self.at_least_one == Some(index);
        turn.limit(&mut params);

        let has_given_up = self.misfits >= MISFITS_MAX || self.oversized >= OVERSIZED_MAX;
        let is_full = has_given_up && !params.at_least_one;
        if self.limits.holds_back(partition) || (is_full && partition.needs_search(&params)) {
            params.bytes_max = 0;
            params.at_least_one = false;
            self.is_urgent |= is_full;
        }

        let mut fillers_passed = 0;
        let mut served = loop {
            match read(partition, target, &params).await {
                Err(FetchError::Overtaken) => {}
                Err(FetchError::Tiered(log)) => {
                    let served = read_tiered(self.tiering, partition, &log, &params);
                    let next =
                        served.after_fillers().filter(|_| fillers_passed < FILLERS_PASSED_MAX);
                    let Some(next) = next else { break served };

                    params.fetch_offset = next;
                    params.last_fetched_epoch = None;
                    fillers_passed += 1;
                }
                read => {
                    break read.unwrap_or_else(|error| PartitionRead::failed(error.to_code()));
                }
            }
        };
        if params.bytes_max > 0 && served.is_misfit() {
            let lacks_room = i64::from(params.bytes_max) < i64::from(target.partition_bytes_max);
            self.misfits += usize::from(lacks_room);
            self.oversized += usize::from(!lacks_room);
        }
        turn.check(&mut served, target, self.limits);
        self.limits.redirect_or_hold_back(partition, target, &mut served);
        if params.at_least_one && served.len > 0 {
            self.at_least_one = Some(index);
        }
        self.has_higher_watermark |=
            !served.is_held_back && served.high_watermark.0 > target.high_watermark;
        self.is_urgent |= self.has_higher_watermark && self.limits.has_replica_selector;
        self.bytes += u64::from(served.len);
        self.available += u64::from(served.available);
        self.is_urgent |=
            served.error != ErrorCode::None || served.has_redirect() || served.has_more;
        self.partitions[index].served = served;
    }

    /// Reports a fetch whose wait time is over. The simulator checks that there was too little to respond.
    fn report_expired(&self, begun: Instant, now: Instant) {
        for ActivePartition { partition, target, served, changed_at, .. } in &self.partitions {
            if let Some(partition) = partition
                && !served.is_held_back
            {
                let requested =
                    (Offset(target.fetch_offset), target.partition_bytes_max.max(0) as u32);
                let (limit, bytes_min) = (served.high_watermark, self.limits.bytes_min);
                let waited = now.since(changed_at.unwrap_or(begun));
                partition.report_fetch_expired(requested, limit, bytes_min, waited);
            }
        }
    }
}

/// Returns when a fetch has waited long enough.
///
/// A follower can add a partition only with its next request, and until then nothing is committed there. So
/// when this broker begins to lead one, its followers wait only briefly, and then twice as long each time.
async fn expiry(ctx: &RequestContext, limits: &FetchLimits, begun: Instant, wait_max: Duration) {
    let clock = ctx.broker.env().clock();
    if limits.reader.follower.is_none() {
        return clock.sleep_until(begun.after(wait_max)).await;
    }
    let mut gained = ctx.broker.leadership_gained();
    let since = gained.borrow().map_or(Duration::MAX, |at| begun.since(at));
    let wait = wait_max.min(since.max(FOLLOWER_WAIT_MIN));
    tokio::select! {
        biased;
        () = clock.sleep_until(begun.after(wait)) => {}
        _ = gained.changed() => {}
    }
}

async fn read(
    partition: &Arc<Partition>,
    target: &RequestedPartition,
    requested: &FetchParams,
) -> Result<PartitionRead, FetchError> {
    let partition_bytes_max = target.partition_bytes_max.max(0) as u32;

    // KafkaJS advances only by records. It would stay for ever before a filler that ends a segment,
    // or whose next batch does not fit. So consumers get the gap that the mirror's source had.
    let mut params = *requested;
    let mut passed = 0;
    let FoundRecords { log, slice, .. } = loop {
        let found = partition.find_records(&params).await?;
        let may_pass = !params.from_follower && passed < FILLERS_PASSED_MAX;
        let Some(next) = found.after_filler.filter(|_| may_pass) else { break found };
        params.fetch_offset = next;
        params.last_fetched_epoch = None;
        passed += 1;
    };

    let LogReadInfo {
        high_watermark,
        epoch_start,
        last_stable_offset: last_stable,
        log_start,
        version,
        diverging,
        is_at_end,
        ..
    } = log;
    partition.report_fetched(&params, high_watermark, &slice);
    Ok(PartitionRead {
        error: ErrorCode::None,
        high_watermark,
        epoch_start,
        last_stable,
        log_start,
        version,
        diverging: diverging.map(|end| (end.epoch, end.end)),
        preferred_replica: None,
        len: slice.len,
        available: slice.available.min(partition_bytes_max).max(slice.len),
        at: slice.at,
        has_more: slice.has_more,
        is_at_end,
        file: slice.file,
        origin: Some(((partition.topic_id, partition.index), params.fetch_offset)),
        downloaded: None,
        is_downloading: false,
        aborted: requested.read_committed.then_some(slice.aborted_txns),
        is_throttled: false,
        is_in_sync: false,
        is_held_back: false,
        has_little: false,
    })
}

fn read_tiered(
    tiering: &Arc<Tiering>,
    partition: &Arc<Partition>,
    log: &TieredRead,
    params: &FetchParams,
) -> PartitionRead {
    if params.from_follower {
        return PartitionRead {
            log_start: partition.log_start(),
            ..PartitionRead::failed(ErrorCode::OffsetMovedToTieredStorage)
        };
    }
    let (is_downloading, RemoteRecords { bytes, aborted }) =
        match tiering.try_read(partition, log, params) {
            Ok(records) => (records.is_none(), records.unwrap_or_default()),
            Err(error) => return PartitionRead::failed(FetchError::from(error).to_code()),
        };
    let len = bytes.len() as u32;
    PartitionRead {
        high_watermark: log.high_watermark,
        last_stable: log.last_stable_offset,
        log_start: log.log_start.unwrap_or(UNKNOWN),
        version: log.version,
        downloaded: Some(bytes),
        is_downloading,
        len,
        available: len,
        has_more: len > 0,
        aborted: params.read_committed.then_some(aborted),
        ..PartitionRead::failed(ErrorCode::None)
    }
}

/// Finds the requested partition. The session keeps the name of a topic that was found by id, so that a
/// deleted topic gets another error than an id that never existed.
fn find(
    ctx: &RequestContext,
    image: &MetadataImage,
    target: &mut RequestedPartition,
) -> Result<Arc<Partition>, ErrorCode> {
    let topic: &Arc<Topic> = match &target.key.topic {
        TopicKey::Name(name) => image.topic(name).ok_or(ErrorCode::UnknownTopicOrPartition)?,
        TopicKey::Id(id) => match (image.topic_by_id(*id), &target.name) {
            (Some(topic), _) => {
                target.name.get_or_insert_with(|| topic.name.clone());
                topic
            }
            (None, None) => return Err(ErrorCode::UnknownTopicId),
            (None, Some(name)) if image.topic(name).is_some() => {
                return Err(ErrorCode::InconsistentTopicId);
            }
            (None, Some(_)) => return Err(ErrorCode::UnknownTopicOrPartition),
        },
    };
    ctx.partition(topic, target.key.partition)
}
