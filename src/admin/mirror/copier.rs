//! Copies the partitions that one broker of the source leads. It fetches the next batches while the
//! last ones are appended. Batches with a commit, and all behind them, go to `held` instead.
//!
//! **Invariant.** A partition is fetched only on the connection, and in the leader epoch, in which
//! its last batch was compared. After any error its position is looked for again. A pause for a
//! quota is no error, because the comparison would exceed the quota again.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use ottla_base::env::erased::Boxed;
use ottla_base::types::{Instant, Offset, ProducerId, ProducerIdAndEpoch, TopicIdPartition};
use ottla_client::fetch::LATEST;
use ottla_client::offsets::Isolation;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::describe_producers_response::ProducerState;
use ottla_protocol::messages::fetch_response::PartitionData;
use ottla_protocol::mirror::id_at_source;
use ottla_protocol::records::batch::Batch;
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, Producer};
use ottla_protocol::records::control::ControlType;

use super::batches::{self, Chunk, Position, Response};
use super::held::{self, Admission};
use super::layout::Link;
use super::position::{self, Located};
use super::promotion::OpenTransaction;
use super::requests::{
    self, Answer, Append, Fetch, PARTITION_BYTES_MAX, QUOTA_PATIENCE, Results, Wanted,
};
use super::run::{Event, Mirror};
use super::trouble::{Failed, Step, Stop, Trouble};
use crate::Admin;

/// A fetch names all partitions of its leader. So it waits for more than a few records, and a
/// trickle costs four requests a second.
const FETCH_WAIT: Duration = Duration::from_millis(250);
/// A commit that is held waits for the next fetch of every partition.
const FETCH_WAIT_WITH_COMMITS: Duration = Duration::from_millis(100);
const FETCH_BYTES_MIN: u32 = 256 << 10;

const RETRY_SOON: Duration = Duration::from_millis(500);
const RETRY_LATER: Duration = Duration::from_secs(5);

pub(super) struct Copier<'a> {
    mirror: &'a Mirror,
    node: i32,
    source: Admin,
    /// By the id of the copy, so that a copy that is created again is another partition.
    cursors: BTreeMap<TopicIdPartition, Cursor>,
    /// The number of the layout that `cursors` follow.
    layout_number: u64,
    fetch_count: u64,
}

struct Cursor {
    link: Link,
    state: State,
    /// The fetch that last brought records, or was refused them. The partitions that have waited longest come first.
    served_by: u64,
}

#[derive(Clone, Copy)]
enum State {
    Unknown {
        retry_at: Instant,
    },
    /// The position lies behind the batches that are being appended.
    At(Position),
}

/// The batches of one fetch, and where each copy ends with them.
#[derive(Default)]
struct Pending {
    appends: Vec<Append>,
    ends: Vec<i64>,
}

struct Fetched {
    sent_at: Instant,
    keys: Vec<TopicIdPartition>,
    answer: Result<Answer, Failed>,
}

impl Link {
    pub(super) fn key(&self) -> TopicIdPartition {
        (self.copy.topic_id, self.copy.index)
    }
}

impl<'a> Copier<'a> {
    pub(super) fn new(mirror: &'a Mirror, node: i32) -> Copier<'a> {
        let source = (mirror.clusters.exclusive_source)();
        Copier { mirror, node, source, cursors: BTreeMap::new(), layout_number: 0, fetch_count: 0 }
    }

    /// Returns when the broker leads no mirrored partition.
    pub(super) async fn run(mut self) {
        let mut pending = Pending::default();
        loop {
            self.follow_layout();
            if self.cursors.is_empty() {
                return;
            }
            self.locate_due().await;

            let mut acks = Vec::new();
            let mut fetched = None;
            let both: Vec<Boxed<'_, ()>> = vec![
                Box::pin(async { acks = requests::append(self.copy(), &pending.appends).await }),
                Box::pin(async { fetched = self.fetch().await }),
            ];
            join_all(both).await;

            self.on_appended(std::mem::take(&mut pending), acks);
            if let Some(fetched) = fetched {
                pending = self.on_fetched(fetched).await;
            }
        }
    }

    fn copy(&self) -> &'a Admin {
        &self.mirror.clusters.copy
    }

    fn follow_layout(&mut self) {
        let Some((number, layout)) = self.mirror.layout_after(self.layout_number) else { return };
        self.layout_number = number;

        let unknown = State::Unknown { retry_at: self.copy().now() };
        let mut before = std::mem::take(&mut self.cursors);
        for link in layout.links.iter().filter(|link| link.source.leader == Some(self.node)) {
            let cursor = match before.remove(&link.key()) {
                Some(old) if old.link.source == link.source => Cursor { link: link.clone(), ..old },
                _ => Cursor { link: link.clone(), state: unknown, served_by: 0 },
            };
            self.cursors.insert(link.key(), cursor);
        }
    }

    async fn locate_due(&mut self) {
        let now = self.copy().now();
        let is_due = |cursor: &&Cursor| {
            matches!(cursor.state, State::Unknown { retry_at } if retry_at <= now)
                && !self.mirror.has_diverged(cursor.link.key())
        };
        let due = Vec::from_iter(self.cursors.values().filter(is_due).map(|due| due.link.clone()));
        if due.is_empty() {
            return;
        }

        // The broker may have another address by now, and no position depends on the connection.
        if self.cursors.values().all(|cursor| matches!(cursor.state, State::Unknown { .. })) {
            self.source = (self.mirror.clusters.exclusive_source)();
        }

        let mut all = position::locate(&self.source, self.copy(), &Vec::from_iter(&due)).await;
        self.read_open_transactions(&due, &mut all).await;

        let mut lost = None;
        for (link, Located { bounds, position }) in due.iter().zip(all) {
            self.mirror.on_located(link.key(), bounds);
            match position {
                Ok(position) => self.set_state(link.key(), State::At(position)),
                Err(Trouble::Failed(failed)) if failed.has_lost_source_connection() => {
                    self.on_trouble(link.key(), failed.clone().into());
                    lost = Some(failed);
                }
                Err(Trouble::Failed(failed)) if failed.is_throttled() => {
                    self.on_refused(link.key(), failed).await;
                }
                Err(trouble) => self.on_trouble(link.key(), trouble),
            }
        }
        if let Some(failed) = lost {
            self.on_connection_lost(&failed);
        }
    }

    /// Tells `held` where each copy ends, and which transactions are open there.
    async fn read_open_transactions(&self, links: &[Link], all: &mut [Located]) {
        let mut located = Vec::from_iter(links.iter().zip(all));
        located.retain(|(_, located)| located.position.is_ok());
        let places = Vec::from_iter(located.iter().map(|(link, _)| &link.copy));
        let described = requests::open_transactions(self.copy(), &places).await;

        let at_source = |open: &ProducerState| ProducerIdAndEpoch {
            id: id_at_source(ProducerId(open.producer_id)),
            epoch: open.producer_epoch as i16,
        };
        for ((link, located), open) in located.into_iter().zip(described) {
            match (&located.position, open) {
                (Ok(position), Ok(open)) => {
                    let open = open.iter().map(at_source);
                    self.mirror.with_held(|held| held.on_located(link.key(), position.end, open));
                }
                (_, Err(failed)) => located.position = Err(failed.into()),
                (Err(_), Ok(_)) => unreachable!("only located partitions are described"),
            }
        }
    }

    async fn fetch(&self) -> Option<Fetched> {
        let mut ready = Vec::new();
        for (key, cursor) in &self.cursors {
            if let State::At(position) = cursor.state
                && self.mirror.with_held(|held| held.has_room_for(*key))
            {
                ready.push((cursor.served_by, *key, position.fetch_offset));
            }
        }

        let holds_commits = self.mirror.with_held(|held| !held.is_empty());
        let wait = if holds_commits { FETCH_WAIT_WITH_COMMITS } else { FETCH_WAIT };
        if ready.is_empty() {
            self.copy().sleep(wait).await;
            return None;
        }
        ready.sort_unstable();

        let bytes_max = self.mirror.wait_for_turn().await;
        let wanted = Vec::from_iter(ready.iter().map(|(_, key, offset)| Wanted {
            place: &self.cursors[key].link.source,
            offset: *offset,
            bytes_max: bytes_max.min(PARTITION_BYTES_MAX),
        }));
        // With read_committed, the source withholds the marker of a transaction while a later one is
        // open. A failover would then abort records that consumers have seen.
        let fetch = Fetch {
            step: Step::ReadSource,
            isolation: Isolation::ReadUncommitted,
            wait,
            bytes_min: FETCH_BYTES_MIN.min(bytes_max / 2),
            bytes_max,
        };

        let sent_at = self.copy().now();
        let answer = fetch.send(&self.source, self.node, &wanted).await;
        Some(Fetched { sent_at, keys: ready.into_iter().map(|(_, key, _)| key).collect(), answer })
    }

    fn on_appended(&mut self, pending: Pending, acks: Results<()>) {
        for ((append, end), ack) in pending.appends.iter().zip(pending.ends).zip(acks) {
            let key = (append.place.topic_id, append.place.index);
            match ack {
                Ok(()) => self.mirror.on_appended(key, end, append.records.len()),
                Err(failed) => self.on_trouble(key, failed.into()),
            }
        }
    }

    async fn on_fetched(&mut self, fetched: Fetched) -> Pending {
        let mut pending = Pending::default();
        self.fetch_count += 1;
        let fetched = match fetched.answer {
            Err(failed) if failed.is_throttled() => {
                self.fetch_one_batch(fetched.keys, failed.muted_for).await
            }
            _ => fetched,
        };

        let answer = match fetched.answer {
            Ok(answer) => answer,
            Err(failed) if failed.is_throttled() => {
                self.on_refused(fetched.keys[0], failed).await;
                return pending;
            }
            Err(failed) => {
                self.on_connection_lost(&failed);
                return pending;
            }
        };
        if answer.is_throttled {
            self.mirror.on_throttled();
        }

        let received_at = self.copy().now();
        for (key, result) in fetched.keys.into_iter().zip(answer.results) {
            // The append before these batches may have failed meanwhile.
            let State::At(position) = self.cursors[&key].state else { continue };
            let data = match result {
                Ok(data) => data,
                Err(failed) if failed.is_throttled() => continue,
                Err(failed) => {
                    self.on_trouble(key, failed.into());
                    continue;
                }
            };

            let fetch = held::Fetch {
                sent_at: fetched.sent_at,
                received_at,
                source_end: data.high_watermark,
            };
            match self.plan(&self.cursors[&key].link, position, &data, fetched.sent_at).await {
                Ok(chunk) => self.on_chunk(key, position, chunk, fetch, &mut pending),
                Err(trouble) => self.on_trouble(key, trouble),
            }
        }
        pending
    }

    /// `chunk` continues the copy at `position`. It goes into `pending`, unless it must wait.
    fn on_chunk(
        &mut self,
        key: TopicIdPartition,
        position: Position,
        chunk: Chunk,
        fetch: held::Fetch,
        pending: &mut Pending,
    ) {
        let next = chunk.next;
        let records = chunk.into_records();
        let mut rest = records.clone();
        let batches =
            std::iter::from_fn(|| Batch::split(&mut rest).expect("a chunk has whole batches"));
        let batches = Vec::from_iter(batches);

        let admission =
            self.mirror.with_held(|held| held.on_fetched(key, position.end, batches, fetch));
        if admission == Admission::Misplaced {
            return self.on_trouble(key, Step::Append.refused(ErrorCode::OffsetOutOfRange).into());
        }
        if records.is_empty() {
            return;
        }

        let cursor = self.cursors.get_mut(&key).expect("it was just fetched");
        cursor.state = State::At(next);
        cursor.served_by = self.fetch_count;
        if admission == Admission::Append {
            let Link { copy, option, .. } = &cursor.link;
            pending.ends.push(next.end);
            pending.appends.push(Append { place: copy.clone(), source: option.clone(), records });
        }
    }

    async fn plan(
        &self,
        link: &Link,
        position: Position,
        data: &PartitionData,
        sent_at: Instant,
    ) -> Result<Chunk, Trouble> {
        let records = requests::records_of(data);
        self.mirror.charge(records.len());

        let response = Response {
            records: &records,
            high_watermark: data.high_watermark,
            may_lack_tombstones: !records.is_empty() && self.mirror.may_lack_tombstones(link),
        };
        let accepts_loss = self.mirror.settings.accepts_loss || link.source.is_purged_by_streams();
        let chunk = match batches::next_chunk(position, &response) {
            Err(Stop::RecordsDeleted { next, .. }) if accepts_loss => {
                self.pass_loss(link, position, next).await?
            }
            chunk => chunk?,
        };

        self.mirror.on_fetched(link.key(), data, sent_at, chunk.is_empty());
        Ok(chunk)
    }

    /// Fills the offsets up to `next`, which the source has deleted. The markers of the copy's open
    /// transactions may have been among them, so those are aborted.
    async fn pass_loss(
        &self,
        link: &Link,
        position: Position,
        next: i64,
    ) -> Result<Chunk, Trouble> {
        let described = requests::open_transactions(self.copy(), &[&link.copy]).await;
        let open = described.into_iter().next().expect("each partition has a result")?;
        if open.len() as i64 > next - position.end {
            // The source's start moves on, and then the gap has room for all markers.
            return Err(Stop::RecordsDeleted { copy_end: position.end, next }.into());
        }

        let mut chunk = Chunk::at(position);
        for producer in &open {
            chunk.push(&abort_marker(producer, chunk.next.end, self.copy().wall_ms()));
        }
        chunk.fill_to(next);
        if link.source.is_purged_by_streams() {
            return Ok(chunk);
        }

        let aborted = open.iter().map(|producer| OpenTransaction::of(&link.copy, producer));
        self.mirror.report(Event::LossAccepted {
            partition: link.copy.id(),
            offsets: position.end..chunk.next.end,
            aborted: aborted.collect(),
        });
        Ok(chunk)
    }

    /// A quota has let nothing of `keys` pass for a long time. The first batch of a response comes
    /// whole, and may be larger than the quota ever allows. Only a fetch of that batch alone shows
    /// this, because a partition that is behind now may have got its batch during the pause.
    async fn fetch_one_batch(&self, keys: Vec<TopicIdPartition>, muted_for: Duration) -> Fetched {
        self.copy().sleep(muted_for).await;

        let sent_at = self.copy().now();
        let failure = |keys, failed| Fetched { sent_at, keys, answer: Err(failed) };
        let throttled = Step::ReadSource.throttled(Duration::ZERO);
        let (key, wanted) = match self.first_behind(&keys).await {
            // Another refusal of the same batch would cost all partitions another pause.
            Ok(Some((key, _))) if self.mirror.is_held_by_quota(key) => {
                return failure(vec![key], throttled);
            }
            Ok(Some(behind)) => behind,
            Ok(None) => return failure(keys, throttled),
            Err(lost) => return failure(keys, lost),
        };

        let fetch = Fetch {
            step: Step::ReadSource,
            isolation: Isolation::ReadUncommitted,
            wait: FETCH_WAIT,
            bytes_min: 1,
            bytes_max: 1,
        };
        let answer = fetch.send_within(Duration::ZERO, &self.source, self.node, &[wanted]).await;
        Fetched { sent_at, keys: vec![key], answer }
    }

    /// The first of `keys` for which the source has another batch, and how to ask for that.
    async fn first_behind(
        &self,
        keys: &[TopicIdPartition],
    ) -> Result<Option<(TopicIdPartition, Wanted<'_>)>, Failed> {
        let places = Vec::from_iter(keys.iter().map(|key| &self.cursors[key].link.source));
        let all = Isolation::ReadUncommitted;
        let ends = requests::offsets(&self.source, Step::ReadSource, &places, LATEST, all).await;
        let ends = ends.into_iter().collect::<Result<Vec<i64>, Failed>>()?;

        Ok(keys.iter().zip(ends).find_map(|(key, end)| {
            let cursor = &self.cursors[key];
            let State::At(Position { fetch_offset: offset, .. }) = cursor.state else {
                return None;
            };
            let wanted = Wanted { place: &cursor.link.source, offset, bytes_max: 1 };
            (offset < end).then_some((*key, wanted))
        }))
    }

    /// A quota has refused a batch of this partition.
    ///
    /// Each refusal costs all partitions a long wait. So after its pause, every partition that was
    /// refused steps back, or two of them would leave the others no turn. This one is then tried last.
    async fn on_refused(&mut self, key: TopicIdPartition, failed: Failed) {
        self.copy().sleep(failed.muted_for).await;
        self.mirror.on_trouble(key, failed.into());

        let retry_at = self.copy().now().after(QUOTA_PATIENCE);
        for (other, cursor) in &mut self.cursors {
            if *other == key {
                cursor.served_by = self.fetch_count;
            }
            if *other == key || self.mirror.is_held_by_quota(*other) {
                cursor.state = State::Unknown { retry_at };
            }
        }
    }

    fn on_connection_lost(&mut self, failed: &Failed) {
        let located =
            self.cursors.iter().filter(|(_, cursor)| matches!(cursor.state, State::At(_)));
        for key in Vec::from_iter(located.map(|(key, _)| *key)) {
            self.on_trouble(key, failed.clone().into());
        }
    }

    fn on_trouble(&mut self, key: TopicIdPartition, trouble: Trouble) {
        let pause = match &trouble {
            Trouble::Failed(failed) if failed.is_transient() || failed.has_moved() => RETRY_SOON,
            Trouble::Failed(_) | Trouble::Stopped(_) => RETRY_LATER,
        };

        self.set_state(key, State::Unknown { retry_at: self.copy().now().after(pause) });
        self.mirror.on_trouble(key, trouble);
    }

    /// The layout may have dropped the partition while its append was in flight.
    fn set_state(&mut self, key: TopicIdPartition, state: State) {
        if let Some(cursor) = self.cursors.get_mut(&key) {
            cursor.state = state;
        }
    }
}

/// As the source would have written it, because the leader of the copy shifts its producer's id.
fn abort_marker(open: &ProducerState, offset: i64, now_ms: i64) -> Batch {
    let id = id_at_source(ProducerId(open.producer_id));
    let mut marker = BatchBuilder::new(BatchOptions {
        base_offset: Offset(offset),
        producer: Some(Producer { id, epoch: open.producer_epoch as i16, base_sequence: -1 }),
        transactional: true,
        control: true,
        ..BatchOptions::default()
    });

    let version = 0_i16.to_be_bytes();
    let value = [&version[..], &open.coordinator_epoch.max(0).to_be_bytes()].concat();
    marker.push_control(ControlType::Abort, now_ms, Bytes::from(value));
    marker.build_batch()
}
