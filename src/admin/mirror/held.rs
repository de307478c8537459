//! Holds each commit back until the copy can take its whole transaction (MI9). Pure, with its
//! submodules.
//!
//! A marker keeps its offset, so all batches behind it in its partition wait with it. A transaction
//! has one *part* in each partition that it has written to. Three facts tell when all are known:
//!
//! - The source writes a commit only after all records of its transaction. So a partition that was
//!   read to its end after a commit had arrived has shown whether it has a part of that transaction.
//! - The markers of one transaction have the same producer, and the same epoch or time (`cut`).
//! - A part without a marker may belong to a commit whose other markers are late. It does not if it
//!   began after that commit had arrived, or if its coordinator has said that no marker is due.
//!
//! All times are those of the mirror's own clock, and `None` is earlier than any of them.
//!
//! # Invariants
//!
//! - Each commit in `Partition::commits` is one of `Partition::batches`.
//! - `Held::bytes` is the memory of all held batches.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use ottla_base::types::{Instant, ProducerId, ProducerIdAndEpoch, TopicIdPartition};
use ottla_protocol::records::batch::Batch;
use ottla_protocol::records::control::ControlType;

mod cut;
#[cfg(test)]
mod tests;

/// Commits wait for so long for a partition that is not being copied. An election takes less.
const PATIENCE: Duration = Duration::from_secs(20);
/// With its memory full of a backlog, the mirror gives the other partitions so long to be read.
const PATIENCE_WHEN_FULL: Duration = Duration::from_secs(1);
/// A mirror that has given up waits for so long before it holds commits again. Each attempt that
/// fails costs it `PATIENCE_WHEN_FULL`.
const UNHELD_TIME_MIN: Duration = Duration::from_secs(10);
/// A control record has a few bytes.
const MARKER_BYTES_MAX: usize = 1 << 10;

#[derive(Default)]
pub(super) struct Held {
    /// The partitions with waiting commits, by their ids in the copy.
    partitions: BTreeMap<TopicIdPartition, Partition>,
    bytes: usize,
    bytes_max: usize,
    /// At this time the source had no selected partition that `partitions` lacks.
    topics_known_at: Option<Instant>,
    /// At this time the source still answered.
    source_answered_at: Option<Instant>,
    /// Since this time commits are released without waiting for their transactions.
    unheld_since: Option<Instant>,
}

#[derive(Default)]
struct Partition {
    /// The offset behind the last batch that was fetched. `None` while the copier must look for the
    /// end of the copy.
    end: Option<i64>,
    /// Counts how often the held batches were dropped.
    generation: u64,
    batches: VecDeque<Batch>,
    commits: VecDeque<Commit>,
    open: BTreeMap<ProducerId, OpenPart>,
    /// All that the source had in the partition at this time was fetched.
    read_at: Option<Instant>,
    /// The oldest end of the source that the fetches have not reached yet.
    goal: Option<Fetch>,
    fetched_at: Option<Instant>,
}

/// A part whose marker has not come.
#[derive(Clone, Copy)]
struct OpenPart {
    epoch: i16,
    /// The part belongs to no transaction of which a commit had arrived by this time.
    later_than: Option<Instant>,
    /// The listing that raises `later_than`, if the part is still open after the next fetch.
    listing: Option<Listing>,
}

/// A part whose commit is held.
struct Commit {
    /// The epoch is that of the records.
    producer: ProducerIdAndEpoch,
    offset: i64,
    /// `None` if the marker has raised the epoch, which then names the transaction by itself.
    timestamp_ms: Option<i64>,
    received_at: Instant,
    /// As in `OpenPart`.
    later_than: Option<Instant>,
}

/// The fetch that has brought some batches.
#[derive(Clone, Copy)]
pub(super) struct Fetch {
    pub sent_at: Instant,
    pub received_at: Instant,
    pub source_end: i64,
}

/// A request to the source's coordinators, which have answered that no commit lacks markers.
#[derive(Clone, Copy)]
pub(super) struct Listing {
    pub sent_at: Instant,
    pub received_at: Instant,
}

/// What becomes of the batches of a fetch.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Admission {
    /// The copier appends them itself.
    Append,
    Held,
    /// They do not follow the earlier ones, so the copier must look for the end of the copy.
    Misplaced,
}

/// The batches that may be appended now.
pub(super) struct Release {
    pub runs: Vec<Run>,
    /// Whether the batches may have commits without the rest of their transactions.
    pub is_forced: bool,
    /// With these batches, the copy has all of each transaction that had a commit by this time.
    pub whole_at: Option<Instant>,
}

/// The released batches of one partition.
pub(super) struct Run {
    pub key: TopicIdPartition,
    /// There is at least one.
    pub batches: Vec<Batch>,
    /// The offset behind the last commit among them.
    pub commits_end: Option<i64>,
    generation: u64,
}

impl Held {
    pub(super) fn new(bytes_max: usize) -> Held {
        Held { bytes_max, ..Held::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// With the memory full, only the partitions that hold nothing go on.
    pub(super) fn has_room_for(&self, key: TopicIdPartition) -> bool {
        let holds_nothing = |partition: &Partition| partition.batches.is_empty();
        self.bytes < self.bytes_max || self.partitions.get(&key).is_none_or(holds_nothing)
    }

    /// `keys` are the partitions that are being copied.
    pub(super) fn on_layout(&mut self, keys: impl Iterator<Item = TopicIdPartition>) {
        let mut before = std::mem::take(&mut self.partitions);
        self.partitions = keys.map(|key| (key, before.remove(&key).unwrap_or_default())).collect();
        self.bytes -= before.values().map(|dropped| memory_of(&dropped.batches)).sum::<usize>();
    }

    /// The copy ends at `end`, where the transactions of the producers `open` have no marker yet.
    pub(super) fn on_located(
        &mut self,
        key: TopicIdPartition,
        end: i64,
        open: impl Iterator<Item = ProducerIdAndEpoch>,
    ) {
        self.drop_batches(key);
        let Some(partition) = self.partitions.get_mut(&key) else { return };

        partition.end = Some(end);
        for producer in open {
            let part =
                OpenPart { epoch: producer.epoch, later_than: partition.read_at, listing: None };
            partition.open.insert(producer.id, part);
        }
    }

    /// `batches` begin at the offset `base`. An idle partition has none.
    pub(super) fn on_fetched(
        &mut self,
        key: TopicIdPartition,
        base: i64,
        batches: Vec<Batch>,
        fetch: Fetch,
    ) -> Admission {
        let is_next = |partition: &&mut Partition| partition.end == Some(base);
        let Some(partition) = self.partitions.get_mut(&key).filter(is_next) else {
            return Admission::Misplaced;
        };

        batches.iter().for_each(|batch| partition.on_batch(batch, fetch.received_at));
        partition.on_read(batches.last().map_or(base, |last| last.next_offset().0), fetch);

        if partition.batches.is_empty() && partition.commits.is_empty() {
            return Admission::Append;
        }
        self.bytes += memory_of(&batches);
        partition.batches.extend(batches);
        Admission::Held
    }

    /// The source has answered a request for its topics from `sent_at`. With `are_all_known`, each of
    /// its selected partitions is being copied.
    pub(super) fn on_topics(&mut self, sent_at: Instant, are_all_known: bool) {
        self.source_answered_at = Some(sent_at);
        if are_all_known {
            self.topics_known_at = Some(sent_at);
        }
    }

    /// The producers of the open parts that only a listing can tell from the commits that had arrived
    /// by `time`, or that are held for nothing else.
    pub(super) fn producers_to_list(&self, time: Option<Instant>) -> BTreeSet<ProducerId> {
        let read_at = self.read_at();
        let mut newest_commits = BTreeMap::<ProducerId, Option<Instant>>::new();
        for commit in self.commits().filter(|commit| Some(commit.received_at) <= read_at) {
            let newest = newest_commits.entry(commit.producer.id).or_default();
            *newest = (*newest).max(Some(commit.received_at));
        }

        let is_in_the_way = |(id, part): &(&ProducerId, &OpenPart)| {
            let commit_at = newest_commits.get(id).copied().flatten();
            part.listing.is_none() && part.later_than < commit_at.max(time)
        };
        let open = self.partitions.values().flat_map(|partition| &partition.open);
        open.filter(is_in_the_way).map(|(id, _)| *id).collect()
    }

    /// All commits of `producers` had all their markers when the coordinators answered.
    pub(super) fn on_listed(&mut self, producers: &BTreeSet<ProducerId>, listing: Listing) {
        for partition in self.partitions.values_mut() {
            for (_, part) in partition.open.iter_mut().filter(|(id, _)| producers.contains(id)) {
                part.listing.get_or_insert(listing);
            }
        }
    }

    /// The batches stay held until `on_released`. `has_stop` says that some selected partition will
    /// not be copied until a person comes.
    pub(super) fn release(&mut self, has_stop: bool, now: Instant) -> Release {
        let read_at = self.read_at();
        self.unheld_since.take_if(|since| {
            read_at.is_some_and(|read_at| {
                read_at >= since.after(UNHELD_TIME_MIN) && now.since(read_at) < PATIENCE_WHEN_FULL
            })
        });

        let partitions = Vec::from_iter(self.partitions.values());
        let mut counts = cut::whole_transactions(&partitions, read_at);
        if self.unheld_since.is_none() && self.must_give_up(&counts, has_stop) {
            self.unheld_since = Some(now);
        }

        let all = Vec::from_iter(partitions.iter().map(|partition| partition.commits.len()));
        let is_forced = self.unheld_since.is_some() && counts != all;
        if is_forced {
            counts = all;
        }

        let mut release = Release { runs: Vec::new(), is_forced, whole_at: read_at };
        for ((key, partition), count) in self.partitions.iter().zip(counts) {
            release.runs.extend(partition.run(*key, count));
            release.whole_at = release.whole_at.min(partition.whole_at(count));
        }
        release.whole_at.take_if(|_| is_forced);
        release
    }

    /// With `is_appended`, the copy ends with the batches of `run`. Otherwise its end is unknown.
    pub(super) fn on_released(&mut self, run: &Run, is_appended: bool) {
        let is_current = |partition: &&mut Partition| partition.generation == run.generation;
        match self.partitions.get_mut(&run.key).filter(is_current) {
            Some(partition) if is_appended => {
                partition.batches.drain(..run.batches.len());
                partition.commits.retain(|commit| Some(commit.offset) >= run.commits_end);
                self.bytes -= memory_of(&run.batches);
            }
            _ => self.drop_batches(run.key),
        }
    }

    /// All that the source had in all selected partitions at this time was fetched.
    fn read_at(&self) -> Option<Instant> {
        let times = self.partitions.values().map(|partition| partition.read_at);
        times.fold(self.topics_known_at, Option::min)
    }

    fn commits(&self) -> impl Iterator<Item = &Commit> {
        self.partitions.values().flat_map(|partition| &partition.commits)
    }

    /// Whether waiting would lose more than it protects. The times are those of the source's answers,
    /// so a source that is lost, wholly or in part, never makes the mirror give up.
    ///
    /// `counts` has for each partition how many commits can be released in any case.
    fn must_give_up(&self, counts: &[usize], has_stop: bool) -> bool {
        let waiting = self.partitions.values().zip(counts);
        let waiting = waiting.filter_map(|(partition, count)| partition.commits.get(*count));
        let Some(oldest) = waiting.map(|commit| commit.received_at).min() else { return false };
        let has_waited = |patience| self.source_answered_at >= Some(oldest.after(patience));

        let is_full = self.bytes >= self.bytes_max && counts.iter().all(|count| *count == 0);
        let is_backlog = is_full
            && self.partitions.values().all(|partition| {
                !partition.batches.is_empty() || partition.fetched_at >= Some(oldest)
            });
        let still_commits =
            self.commits().any(|commit| commit.received_at >= oldest.after(PATIENCE));

        (is_backlog && has_waited(PATIENCE_WHEN_FULL))
            || ((is_full || has_stop) && has_waited(PATIENCE))
            || still_commits
    }

    fn drop_batches(&mut self, key: TopicIdPartition) {
        let Some(partition) = self.partitions.get_mut(&key) else { return };
        self.bytes -= memory_of(&partition.batches);

        // The partition counts as read only up to the time before its oldest forgotten part.
        *partition = Partition {
            generation: partition.generation + 1,
            read_at: partition.whole_at(0),
            ..Partition::default()
        };
    }
}

impl Partition {
    fn on_batch(&mut self, batch: &Batch, received_at: Instant) {
        let Some(id) = batch.producer_id().filter(|_| batch.is_transactional()) else { return };
        let epoch = batch.producer_epoch();
        if !batch.is_control() {
            self.open.entry(id).or_insert(OpenPart {
                epoch,
                later_than: self.read_at,
                listing: None,
            });
            return;
        }

        // An abort, and a commit without records here, show nothing to a reader.
        if let Some(part) = self.open.remove(&id)
            && is_commit(batch)
        {
            self.commits.push_back(Commit {
                producer: ProducerIdAndEpoch { id, epoch: part.epoch },
                offset: batch.base_offset().0,
                timestamp_ms: (epoch == part.epoch).then(|| batch.max_timestamp_ms()),
                received_at,
                later_than: part.later_than,
            });
        }
    }

    /// `fetch` has brought the batches up to `end`.
    fn on_read(&mut self, end: i64, fetch: Fetch) {
        self.end = Some(end);
        self.fetched_at = Some(fetch.sent_at);

        let goals = [self.goal.take(), Some(fetch)];
        for goal in goals.into_iter().flatten() {
            if end >= goal.source_end {
                self.read_at = self.read_at.max(Some(goal.sent_at));
            } else {
                self.goal.get_or_insert(goal);
            }
        }

        // A marker that was written before the listing would have come by now.
        for part in self.open.values_mut() {
            let listing = part.listing.take_if(|listing| Some(listing.received_at) <= self.read_at);
            part.later_than = part.later_than.max(listing.map(|listing| listing.sent_at));
        }
    }

    /// Without its first `count` commits, the partition has no known or unknown part of a transaction
    /// that had a commit by this time.
    fn whole_at(&self, count: usize) -> Option<Instant> {
        let of_commits = self.commits.iter().skip(count).map(|commit| commit.later_than);
        let of_open = self.open.values().map(|part| part.later_than);
        of_commits.chain(of_open).fold(self.read_at, Option::min)
    }

    /// The batches before the first commit that is not among the first `count`.
    fn run(&self, key: TopicIdPartition, count: usize) -> Option<Run> {
        let end = self.commits.get(count).map_or(i64::MAX, |commit| commit.offset);
        let batches = self.batches.iter().take_while(|batch| batch.base_offset().0 < end);
        let batches = Vec::from_iter(batches.cloned());

        let last_commit = count.checked_sub(1).map(|last| &self.commits[last]);
        let commits_end = last_commit.map(|commit| commit.offset + 1);
        (!batches.is_empty()).then_some(Run {
            key,
            batches,
            commits_end,
            generation: self.generation,
        })
    }
}

/// Compaction leaves a marker without its record only when its transaction has no records either.
fn is_commit(marker: &Batch) -> bool {
    let record = marker.records(MARKER_BYTES_MAX).next().and_then(Result::ok);
    record.is_some_and(|record| {
        matches!(ControlType::from_key(record.key.as_ref()), Ok(ControlType::Commit))
    })
}

fn memory_of<'a>(batches: impl IntoIterator<Item = &'a Batch>) -> usize {
    batches.into_iter().map(|batch| batch.size_bytes() as usize + size_of::<Batch>()).sum()
}
