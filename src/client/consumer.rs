//! Reads partitions from their leaders, and finds new leaders when these change.
//!
//! Each leader has one request at a time, so that a slow one does not delay the others. Records are
//! returned in the order of their offsets. A position is the offset of the next record to return, and can
//! be committed at any time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::{Future, poll_fn};
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::{Instant, LeaderEpoch, NodeId, Offset, TopicId};
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::fetch_response::FetchResponse;
use ottla_protocol::records::batch::Batch;
use ottla_protocol::records::record::Record;

use super::aborted::AbortedTransactions;
use super::fetch::{FetchOptions, FetchTarget, Fetched, FetchedPartition, fetched_partitions};
use super::fetch_session::request_without_session;
use super::offsets::{Isolation, PartitionOffsets, Position};
use super::pool::ConnectionPool;
use super::retry::Backoff;
use super::{CallError, Client, Topic, check_error_code};

/// The most bytes of one batch after decompression.
const DECOMPRESSED_BYTES_MAX: usize = 1 << 30;

/// An isolation level: nothing of transactions that are open or were aborted.
pub const READ_COMMITTED: i8 = 1;

#[derive(Clone, Debug)]
pub struct ConsumedRecord {
    pub topic: Arc<str>,
    pub topic_id: TopicId,
    pub partition: u32,
    pub offset: Offset,
    pub timestamp_ms: i64,
    pub record: Record,
}

pub struct Consumer<E: Env> {
    client: Client<E>,
    pool: ConnectionPool<E>,
    options: FetchOptions,
    pub(crate) isolation: Isolation,
    topics: BTreeMap<TopicId, Topic>,
    /// Where the next fetch of each assigned partition begins.
    positions: BTreeMap<(TopicId, u32), Offset>,
    /// Where reading stops, if it does. No position moves past its end.
    ends: Option<BTreeMap<(TopicId, u32), Offset>>,
    /// The leader epoch of the record before each position, if it was fetched.
    last_epochs: BTreeMap<(TopicId, u32), LeaderEpoch>,
    /// Partitions whose position is not in the log any more, and has to be found again.
    out_of_range: BTreeSet<(TopicId, u32)>,
    /// The offsets that were deleted before they were read, from the first to the last.
    missed: BTreeMap<(TopicId, u32), Range<Offset>>,
    fetches: Vec<PendingFetch>,
    /// Records that were fetched and not returned yet.
    records: VecDeque<ConsumedRecord>,
    /// The batches of the last response whose timestamps the broker has set.
    log_append_batches: Vec<((TopicId, u32), Range<Offset>)>,
    damaged_at: Option<FetchTarget>,
    needs_metadata_refresh: bool,
    failing_since: Option<Instant>,
    backoff: Backoff,
}

struct PendingFetch {
    leader: NodeId,
    targets: Vec<FetchTarget>,
    answer: Pin<Box<dyn Future<Output = Result<FetchResponse, CallError>> + Send>>,
}

impl<E: Env> Consumer<E> {
    pub fn new(client: Client<E>) -> Consumer<E> {
        Consumer {
            pool: ConnectionPool::new(&client.env, client.options.clone())
                .with_security(client.security.clone()),
            client,
            options: FetchOptions::default(),
            isolation: Isolation::ReadCommitted,
            topics: BTreeMap::new(),
            positions: BTreeMap::new(),
            ends: None,
            last_epochs: BTreeMap::new(),
            out_of_range: BTreeSet::new(),
            missed: BTreeMap::new(),
            fetches: Vec::new(),
            records: VecDeque::new(),
            log_append_batches: Vec::new(),
            damaged_at: None,
            needs_metadata_refresh: false,
            failing_since: None,
            backoff: Backoff::default(),
        }
    }

    pub fn client(&mut self) -> &mut Client<E> {
        &mut self.client
    }

    /// Gives every record, also those of transactions that are open or were aborted.
    pub fn read_uncommitted(&mut self) {
        self.isolation = Isolation::ReadUncommitted;
    }

    /// Returns no record at or after these offsets, and none of other partitions. The positions stop there
    /// too, so a commit never covers a record that was not returned. Must be called before the first `poll`.
    pub fn stop_at(&mut self, ends: BTreeMap<(TopicId, u32), Offset>) {
        assert!(self.records.is_empty() && self.fetches.is_empty(), "nothing was fetched yet");
        self.ends = Some(ends);
    }

    /// Whether all assigned partitions have been returned up to the offsets of `stop_at`.
    pub fn is_at_end(&self) -> bool {
        self.ends.is_some()
            && self.records.is_empty()
            && self.positions.iter().all(|(key, next)| *next >= self.end_of(key))
    }

    fn end_of(&self, key: &(TopicId, u32)) -> Offset {
        let Some(ends) = &self.ends else { return Offset(i64::MAX) };
        ends.get(key).copied().unwrap_or(Offset(0))
    }

    /// Reads these partitions from now on, and no others.
    pub fn assign(&mut self, partitions: Vec<(Topic, PartitionOffsets)>) {
        self.topics.clear();
        self.positions.clear();
        self.last_epochs.clear();
        self.out_of_range.clear();
        self.missed.clear();
        self.fetches.clear();
        self.records.clear();
        for (topic, offsets) in partitions {
            let positions = offsets.into_iter().map(|(i, offset)| ((topic.id, i), offset));
            self.positions.extend(positions);
            self.topics.insert(topic.id, topic);
        }
    }

    /// The topics of the assigned partitions.
    pub fn topics(&self) -> &BTreeMap<TopicId, Topic> {
        &self.topics
    }

    /// The offset of the next record to return, for each assigned partition.
    pub fn positions(&self) -> BTreeMap<(TopicId, u32), Offset> {
        let mut positions = self.positions.clone();
        for record in self.records.iter().rev() {
            positions.insert((record.topic_id, record.partition), record.offset);
        }
        positions
    }

    /// Returns up to `count_max` records as soon as there are some, or none after `wait`. Temporary errors
    /// are retried for the time limit of a request, and returned after that.
    pub async fn poll(
        &mut self,
        wait: Duration,
        count_max: usize,
    ) -> Result<Vec<ConsumedRecord>, CallError> {
        let clock = self.client.env.clock().clone();
        let deadline = clock.now().after(wait);
        while self.records.is_empty() && !self.is_at_end() && clock.now() < deadline {
            match self.advance(deadline).await {
                Ok(()) => {}
                Err(error) if self.may_pass(&error, clock.now()) => {
                    self.needs_metadata_refresh = true;
                    clock.sleep(self.backoff.next(self.client.env.random_u64())).await;
                }
                Err(error) => return Err(error),
            }
        }
        let count = count_max.min(self.records.len());
        Ok(self.records.drain(..count).collect())
    }

    /// Whether the broker has set the timestamp of `record`, which the last `poll` returned.
    pub fn has_log_append_time(&self, record: &ConsumedRecord) -> bool {
        let key = (record.topic_id, record.partition);
        let mut batches = self.log_append_batches.iter();
        batches.any(|(partition, offsets)| *partition == key && offsets.contains(&record.offset))
    }

    /// Where the batch is for which `poll` has last returned [`CallError::Batch`] or [`CallError::Record`].
    pub fn damaged_at(&self) -> Option<&FetchTarget> {
        self.damaged_at.as_ref()
    }

    /// Whether `poll` is retrying an error, so that no records need not mean that there are none.
    pub fn is_failing(&self) -> bool {
        self.failing_since.is_some() && !self.positions.is_empty()
    }

    /// The offsets that were passed over since the last call, because they had been deleted.
    pub fn take_missed(&mut self) -> BTreeMap<(TopicId, u32), Range<Offset>> {
        std::mem::take(&mut self.missed)
    }

    fn may_pass(&mut self, error: &CallError, now: Instant) -> bool {
        let since = *self.failing_since.get_or_insert(now);
        // A restarting broker may not know its topics yet.
        let is_unknown = matches!(error, CallError::ErrorResponse { code } if code.is_retriable());
        (error.is_transient() || is_unknown)
            && now.since(since) < self.client.options.request_timeout()
    }

    /// Handles the next response of a leader, if one arrives before `deadline`.
    async fn advance(&mut self, deadline: Instant) -> Result<(), CallError> {
        if self.needs_metadata_refresh {
            self.refresh_topics().await?;
        }
        if !self.out_of_range.is_empty() {
            // The new positions may be at the end, which `poll` checks.
            return self.find_positions().await;
        }
        self.start_fetches()?;
        let fetches = &mut self.fetches;
        let next = poll_fn(|context| {
            let ready =
                (0..fetches.len()).find_map(|i| match fetches[i].answer.as_mut().poll(context) {
                    Poll::Ready(answer) => Some((i, answer)),
                    Poll::Pending => None,
                });
            match ready {
                // The others move forward in the queue, so that each one gets its turn.
                Some((i, answer)) => Poll::Ready((fetches.remove(i).targets, answer)),
                None => Poll::Pending,
            }
        });
        let clock = self.client.env.clock().clone();
        let (targets, answer) = tokio::select! {
            biased;
            next = next => next,
            () = clock.sleep_until(deadline) => return Ok(()),
        };
        self.on_answer(&targets, answer?)
    }

    async fn refresh_topics(&mut self) -> Result<(), CallError> {
        for (id, topic) in &mut self.topics {
            let found = self.client.topic(&topic.name).await?;
            if found.id != *id {
                return Err(CallError::ErrorResponse { code: ErrorCode::UnknownTopicId });
            }
            topic.update(found);
        }
        self.needs_metadata_refresh = false;
        Ok(())
    }

    /// Continues at the nearest offset that exists, for partitions whose position was deleted.
    async fn find_positions(&mut self) -> Result<(), CallError> {
        while let Some(&(id, partition)) = self.out_of_range.first() {
            let lost = self.positions[&(id, partition)];
            let nearest = self
                .client
                .resolve(&self.topics[&id], Some(&[partition]), Position::At(lost))
                .await?;
            let found = *nearest.get(&partition).ok_or(CallError::IncompleteResponse)?;
            if found > lost {
                let end = found.min(self.end_of(&(id, partition)));
                self.missed.entry((id, partition)).or_insert(lost..end).end = end;
            }

            self.positions.insert((id, partition), found);
            self.last_epochs.remove(&(id, partition));
            self.out_of_range.pop_first();
        }
        Ok(())
    }

    /// Sends a fetch to each leader that has none in flight.
    fn start_fetches(&mut self) -> Result<(), CallError> {
        let mut by_leader: BTreeMap<NodeId, Vec<FetchTarget>> = BTreeMap::new();
        let mut leaderless = false;
        for (&(id, partition), &from) in &self.positions {
            if from >= self.end_of(&(id, partition)) {
                continue;
            }
            let topic = &self.topics[&id];
            match topic.leaders.get(partition as usize).copied().flatten() {
                Some(leader) => {
                    let last_fetched_epoch = self.last_epochs.get(&(id, partition)).copied();
                    let target = FetchTarget {
                        last_fetched_epoch,
                        ..FetchTarget::new(topic, partition, from)
                    };
                    by_leader.entry(leader).or_default().push(target);
                }
                None => leaderless = true,
            }
        }
        for (leader, targets) in by_leader {
            if self.fetches.iter().any(|fetch| fetch.leader == leader) {
                continue;
            }
            let Some(address) = self.client.brokers.get(&leader).cloned() else {
                leaderless = true;
                continue;
            };
            let pool = self.pool.clone();
            let mut request = request_without_session(&targets, &self.options);
            request.isolation_level = self.isolation.level();
            let wait = Duration::from_millis(self.options.wait_ms_max.into());
            let limit = self.client.options.request_timeout() + wait;
            let watch = self.client.watch(Some(leader), ApiKey::Fetch);
            let answer = async move {
                tokio::select! {
                    biased;
                    answer = pool.call(&address, "fetch", &request, limit) => Ok(answer?.1),
                    error = watch.silence() => Err(error),
                }
            };
            self.fetches.push(PendingFetch { leader, targets, answer: Box::pin(answer) });
        }
        match leaderless && self.fetches.is_empty() {
            true => Err(CallError::ErrorResponse { code: ErrorCode::LeaderNotAvailable }),
            false => {
                self.needs_metadata_refresh |= leaderless;
                Ok(())
            }
        }
    }

    /// Stores the fetched records, and returns the first error of a partition.
    fn on_answer(
        &mut self,
        targets: &[FetchTarget],
        answer: FetchResponse,
    ) -> Result<(), CallError> {
        check_error_code(answer.error_code)?;
        self.log_append_batches.clear();
        let mut failed = Ok(());
        for FetchedPartition { index, fetched } in fetched_partitions(answer, targets) {
            let target = &targets[index];
            // A former leader may respond after its successor has.
            if self.positions.get(&target.key()) != Some(&target.fetch_offset) {
                continue;
            }
            match fetched {
                Ok(fetched) => self.on_fetched(target, &fetched)?,
                Err(ErrorCode::OffsetOutOfRange) => {
                    self.out_of_range.insert(target.key());
                }
                Err(code) => failed = Err(CallError::ErrorResponse { code }),
            }
        }
        if failed.is_ok() {
            (self.failing_since, self.backoff) = (None, Backoff::default());
        }
        failed
    }

    fn on_fetched(&mut self, target: &FetchTarget, fetched: &Fetched) -> Result<(), CallError> {
        if let Some(end) = fetched.diverges_at {
            // What was read behind this offset is lost (an unclean election). Others will replace it.
            self.positions.insert(target.key(), end.min(target.fetch_offset));
            self.last_epochs.remove(&target.key());
            return Ok(());
        }

        let mut reached = target.fetch_offset;
        let read = self.read_batches(target, fetched, &mut reached);
        self.damaged_at =
            read.is_err().then(|| FetchTarget { fetch_offset: reached, ..target.clone() });
        read
    }

    /// `reached` is moved to each batch before that is read.
    fn read_batches(
        &mut self,
        target: &FetchTarget,
        fetched: &Fetched,
        reached: &mut Offset,
    ) -> Result<(), CallError> {
        let topic: Arc<str> = target.name.as_str().into();
        let mut aborted = AbortedTransactions::new(&fetched.aborted);
        let end = self.end_of(&target.key());
        for (index, batch) in Batch::split_all(fetched.records.clone())?.into_iter().enumerate() {
            *reached = batch.header().base_offset();
            match batch.verify_crc() {
                // The intact records come first. The next fetch begins with this batch.
                Err(_) if index > 0 => break,
                checked => checked?,
            }

            self.positions.insert(target.key(), batch.header().next_offset().min(end));
            self.last_epochs.insert(target.key(), batch.header().leader_epoch());
            if !aborted.is_committed(batch.header()) || batch.header().is_control() {
                continue;
            }
            if batch.header().log_append_time_ms().is_some() {
                let offsets = batch.header().base_offset()..batch.header().next_offset();
                self.log_append_batches.push((target.key(), offsets));
            }
            for record in batch.records(DECOMPRESSED_BYTES_MAX) {
                let record = record?;
                let offset = batch.header().offset_of(&record);
                // A batch may begin before the requested offset.
                if (target.fetch_offset..end).contains(&offset) {
                    self.records.push_back(ConsumedRecord {
                        topic: topic.clone(),
                        topic_id: target.topic_id,
                        partition: target.partition,
                        offset,
                        timestamp_ms: batch.header().timestamp_ms_of(&record),
                        record,
                    });
                }
            }
        }
        Ok(())
    }
}
