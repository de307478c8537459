//! Events that the broker reports to the simulator. In production they cost nothing.
//!
//! Checkers compare these events with the disk and with the responses to clients. So an event states a fact
//! at the moment when it becomes true, and never an intention. The metadata log reports the same events as
//! other logs, with its own topic id.

use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use crate::types::{
    DirectoryId, Instant, LeaderEpoch, NodeId, Offset, ProducerId, TopicId, TopicIdPartition,
};

#[derive(Clone, Debug, PartialEq, Hash)]
pub enum Event {
    /// A log was opened, with the result of its recovery.
    LogOpened {
        topic: TopicId,
        partition: i32,
        dir: PathBuf,
        start: Offset,
        end: Offset,
        epochs: Vec<(LeaderEpoch, Offset)>,
        producers: ProducerStates,
    },
    /// A log could not be opened, because it is damaged or the disk failed. It is not served.
    LogNotOpened { topic: TopicId, partition: i32, is_damaged: bool, why: String },
    /// The options of a log changed: whether records count only when they are synced, and the age at which
    /// a segment is closed.
    Configured { topic: TopicId, partition: i32, synced: bool, segment_ms: i64 },
    /// Bytes were written to the page cache.
    Appended { topic: TopicId, partition: i32, base: Offset, end: Offset, epoch: LeaderEpoch },
    /// A batch was recognized as a duplicate. The response has the offsets of the first one.
    DuplicateBatch {
        topic: TopicId,
        partition: i32,
        base: Offset,
        end: Offset,
        sent: BatchSequence,
    },
    /// A batch was rejected, because its sequence is not the next one.
    OutOfOrderSequence { topic: TopicId, partition: i32, sent: BatchSequence },
    /// The state of all producers of a log.
    ProducersChecked { topic: TopicId, partition: i32, producers: ProducerStates },
    /// An empty follower of a tiered log has taken over the producers of its leader.
    ProducersInstalled { topic: TopicId, partition: i32, producers: ProducerStates },
    /// A follower wrote a batch of its leader to the page cache.
    Replicated { topic: TopicId, partition: i32, base: Offset, end: Offset, epoch: LeaderEpoch },
    /// A follower cut off what its leader does not have. Its log is `start` to `end` now.
    Truncated { topic: TopicId, partition: i32, start: Offset, end: Offset },
    /// Everything below `end` survives a power loss.
    Durable { topic: TopicId, partition: i32, end: Offset },
    /// Consumers may read below `offset`.
    HighWatermark { topic: TopicId, partition: i32, epoch: LeaderEpoch, offset: Offset },
    /// A producer will get the acknowledgement of its batch. `acks` is 1 if that may come before the
    /// commit, and -1 for every other one.
    Acknowledged { topic: TopicId, partition: i32, base: Offset, end: Offset, acks: i16 },
    /// A client has requested that records below `start` are deleted. After a crash they may be gone.
    DeleteRecordsRequested { topic: TopicId, partition: i32, start: Offset },
    /// Retention will delete the segments before `first`, and no others, by these rules at this time.
    SegmentsExpired { topic: TopicId, partition: i32, first: Offset, rules: RetentionRules },
    /// A cleaned segment is complete on the disk, in files that end in `.cleaned`. From now on a crash may
    /// find it in place of the segments `old`.
    SegmentsCleaned { topic: TopicId, partition: i32, old: Vec<Offset>, rules: CleaningRules },
    /// The cleaned segment at `base` is read instead of the old ones.
    SegmentsReplaced { topic: TopicId, partition: i32, base: Offset },
    /// Records below `start` were deleted.
    LogStartMoved { topic: TopicId, partition: i32, start: Offset, cause: Cause },
    /// A client will get the response that records below `start` are deleted. They must not come back.
    RecordsDeleted { topic: TopicId, partition: i32, start: Offset },
    /// The response to a fetch from `from` has `len` bytes at `at` of the segment that contains the offset.
    Fetched { topic: TopicId, partition: i32, from: Offset, at: u64, len: u32, limit: Offset },
    /// The wait time of a fetch from `from` is over. It was checked `waited` ago: up to the high watermark
    /// `limit` there was too little for a response. It was not woken since.
    FetchExpired {
        topic: TopicId,
        partition: i32,
        from: Offset,
        limit: Offset,
        bytes_min: u64,
        bytes_max: u32,
        waited: Duration,
    },
    /// The topic was deleted. The log is not served any more, and its files are removed.
    LogDeleted { topic: TopicId, partition: i32 },
    /// A log directory failed and takes no more writes.
    DirectoryOffline { directory: DirectoryId },
    /// The metadata log committed up to `offset`, exclusive.
    MetadataCommitted { offset: Offset, epoch: LeaderEpoch },
    /// This voter will respond that it votes for `candidate`.
    VoteGranted { epoch: LeaderEpoch, candidate: NodeId },
    /// This replica leads the quorum. The records of its epoch begin at `start`.
    QuorumLed { epoch: LeaderEpoch, start: Offset },
    /// What this replica holds for the voters of the quorum, since its record at `at`; -1: since before the log.
    /// Its log ends at `log_end`.
    VotersInForce { at: Offset, log_end: Offset, leads: bool, voters: Vec<(NodeId, DirectoryId)> },
    /// The response to a decision will be sent. The records of the decision end at `end`.
    DecisionAnswered { end: Offset },
    /// A snapshot of the metadata below `end` is on the disk.
    SnapshotWritten { end: Offset, epoch: LeaderEpoch },
    /// The broker has published the metadata below `end`.
    MetadataPublished { end: Offset },
    /// A client will get this producer id.
    ProducerIdAllocated { id: ProducerId },
    /// Something has happened in the window that the leader of `epoch` has for a share group.
    Share { group: String, topic: TopicId, partition: i32, epoch: LeaderEpoch, what: ShareEvent },
}

/// `lock` lasts from the event until a lock that begins with it runs out.
#[derive(Clone, Debug, PartialEq, Hash)]
pub enum ShareEvent {
    Loaded {
        state_epoch: i32,
        state: ShareState,
    },
    /// The coordinator has confirmed this write.
    Written {
        state: ShareState,
    },
    /// The ranges have their delivery counts.
    Acquired {
        member: String,
        ranges: Vec<(Range<i64>, i16)>,
        limit: i16,
        lock: Range<Instant>,
    },
    /// The runs have their types. The window began at `start`.
    Acknowledged {
        member: String,
        runs: Vec<(Range<i64>, i8)>,
        start: i64,
        is_applied: bool,
        lock: Range<Instant>,
    },
    SessionEnded {
        member: String,
    },
}

#[derive(Clone, Debug, PartialEq, Hash)]
pub struct ShareState {
    pub start: i64,
    pub complete_count: i32,
    /// With the delivery count and the state.
    pub outcomes: Vec<(Range<i64>, (i16, i8))>,
}

impl Event {
    /// The log that the event is about.
    pub fn log(&self) -> Option<TopicIdPartition> {
        match *self {
            Event::LogOpened { topic, partition, .. }
            | Event::LogNotOpened { topic, partition, .. }
            | Event::Configured { topic, partition, .. }
            | Event::Appended { topic, partition, .. }
            | Event::DuplicateBatch { topic, partition, .. }
            | Event::OutOfOrderSequence { topic, partition, .. }
            | Event::ProducersChecked { topic, partition, .. }
            | Event::ProducersInstalled { topic, partition, .. }
            | Event::Replicated { topic, partition, .. }
            | Event::Truncated { topic, partition, .. }
            | Event::Durable { topic, partition, .. }
            | Event::HighWatermark { topic, partition, .. }
            | Event::Acknowledged { topic, partition, .. }
            | Event::DeleteRecordsRequested { topic, partition, .. }
            | Event::SegmentsExpired { topic, partition, .. }
            | Event::SegmentsCleaned { topic, partition, .. }
            | Event::SegmentsReplaced { topic, partition, .. }
            | Event::LogStartMoved { topic, partition, .. }
            | Event::RecordsDeleted { topic, partition, .. }
            | Event::Fetched { topic, partition, .. }
            | Event::FetchExpired { topic, partition, .. }
            | Event::LogDeleted { topic, partition } => Some((topic, partition)),
            Event::MetadataCommitted { .. } | Event::SnapshotWritten { .. } => {
                Some((TopicId::METADATA, 0))
            }
            Event::DirectoryOffline { .. }
            | Event::VoteGranted { .. }
            | Event::QuorumLed { .. }
            | Event::VotersInForce { .. }
            | Event::DecisionAnswered { .. }
            | Event::MetadataPublished { .. }
            | Event::Share { .. }
            | Event::ProducerIdAllocated { .. } => None,
        }
    }
}

/// Why the start of a log has moved.
#[derive(Clone, Debug, PartialEq, Hash)]
pub enum Cause {
    /// A client asked for it.
    DeleteRecords,
    /// Segments expired.
    Retention,
    /// A snapshot replaces the earlier records.
    Snapshot,
}

/// The rules by which segments expire: the options of the topic, and the time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RetentionRules {
    pub now_ms: i64,
    pub retention_ms: Option<u64>,
    pub retention_bytes: Option<u64>,
}

/// The rules by which records are removed from a compacted log: the options of the topic, and the times.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct CleaningRules {
    /// When it was decided which segments are old enough.
    pub chosen_ms: i64,
    pub min_compaction_lag_ms: i64,
    /// Everything below was cleaned before.
    pub first_dirty: Offset,
    /// When the cleaning began.
    pub now_ms: i64,
    pub delete_retention_ms: i64,
}

/// The producer fields of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct BatchSequence {
    pub producer: ProducerId,
    pub epoch: i16,
    pub first_sequence: i32,
    pub last_sequence: i32,
}

/// All producers that a log remembers.
#[derive(Clone, Debug, Default, PartialEq, Hash)]
pub struct ProducerStates {
    /// Set if idle producers were removed just now, with the time that was used.
    pub expired_at_ms: Option<i64>,
    pub expiration_ms: i64,
    /// By id.
    pub known: Vec<ProducerState>,
}

#[derive(Clone, Debug, PartialEq, Hash)]
pub struct ProducerState {
    pub id: ProducerId,
    pub epoch: i16,
    pub timestamp_ms: i64,
    /// The batches that a retry may repeat, oldest first.
    pub batches: Vec<ProducerBatch>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ProducerBatch {
    pub first_sequence: i32,
    pub last_sequence: i32,
    pub base: Offset,
    pub end: Offset,
}
