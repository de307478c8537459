//! What the checkpoints say of a log, and what was seen in its files. Pure.

use std::collections::BTreeMap;
use std::fmt;

use ottla_base::types::{LeaderEpoch, Offset, TopicId};
use ottla_protocol::records::batch::{BatchError, BatchHeader};

use super::CheckpointState;
use crate::log::LogConfig;
use crate::log::index::SegmentIndex;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastStop {
    Clean,
    Crash,
}

/// The program that has written the log last. A rule that concludes a loss from the order of
/// Ottla's writes does not hold for the files of Kafka.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writer {
    Ottla,
    Kafka,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogKind {
    Partition,
    /// Its recovery point is its snapshot, and its durable end is what the node knows to be committed.
    Metadata,
}

/// Who makes durable what the last process has left in the page cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Syncer {
    Log,
    /// The caller syncs the whole file system before and after it opens many logs.
    Owner,
}

/// All that is known of a log before its directory is listed. `CheckpointState` explains the fields
/// that it also has.
#[derive(Clone, Copy, Debug)]
pub struct LogFacts {
    pub topic_id: TopicId,
    pub stop: LastStop,
    pub writer: Writer,
    pub syncer: Syncer,
    pub recovery_point: Offset,
    pub durable_end: Offset,
    pub synced_end: Offset,
    pub log_start: Offset,
    pub is_start_uncommitted: bool,
    pub cleaned_end: Option<Offset>,
    /// Offsets may be missing between batches.
    pub has_gaps: bool,
    pub epoch_max: LeaderEpoch,
}

/// The files of a log, once nothing is left of a deletion or a compaction.
#[derive(Debug, Default, PartialEq)]
pub struct LogFiles {
    /// By base offset, oldest first.
    pub segments: BTreeMap<Offset, SegmentFiles>,
    /// Ascending.
    pub snapshots: Vec<Offset>,
    pub has_epochs: bool,
    pub has_checksums: bool,
}

/// Which files of one segment exist.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SegmentFiles {
    pub log: bool,
    pub index: bool,
    pub time_index: bool,
    pub txn_index: bool,
}

/// How the file of the leader epochs compares with the batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EpochFile {
    Right,
    /// The batches have epochs that the file lacks.
    Incomplete,
    Contradicted,
}

/// A segment whose batches were read, at least the last ones.
pub struct LoadedSegment {
    pub base: Offset,
    /// Bytes of whole, valid batches.
    pub size: u64,
    /// Bytes of the file.
    pub file_bytes: u64,
    /// The offset after the last batch; the base of an empty segment.
    pub end: Offset,
    /// As `end`, but before the last batch if that follows a gap. Its offset may be corrupt then.
    pub certain_end: Offset,
    /// A synced batch with a wrong checksum is among the valid ones, and waits for its repair.
    pub has_corrupt_batch: bool,
    pub first_timestamp_ms: Option<i64>,
    pub index: SegmentIndex,
    /// Why the valid part ends before the end of the file.
    pub flaw: Option<Flaw>,
    pub scanned_bytes: u64,
}

/// What is wrong with the bytes after the last valid batch of a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Flaw {
    /// The bytes are no batch, a part of one, or one with a wrong checksum.
    Corrupt(BatchError),
    /// The batch has an offset or an epoch that cannot follow the batches before it.
    Misplaced { batch: BatchHeader, what: String },
}

/// Synced records are missing or changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    pub offset: Offset,
    pub segment: Offset,
    pub position: u64,
    pub what: String,
}

impl LogFacts {
    pub fn new(topic_id: TopicId, config: &LogConfig, state: CheckpointState) -> LogFacts {
        let CheckpointState {
            clean_shutdown,
            recovery_point,
            durable_end,
            log_start,
            is_start_uncommitted,
            cleaned_end,
            epoch_max,
            synced_by_owner,
            synced_end,
            is_from_kafka,
        } = state;

        LogFacts {
            topic_id,
            stop: if clean_shutdown { LastStop::Clean } else { LastStop::Crash },
            writer: if is_from_kafka { Writer::Kafka } else { Writer::Ottla },
            syncer: if synced_by_owner { Syncer::Owner } else { Syncer::Log },
            recovery_point,
            durable_end,
            synced_end,
            log_start,
            // Kafka never starts a log above its high watermark, but writes the two at other times.
            is_start_uncommitted: is_start_uncommitted && !is_from_kafka,
            cleaned_end,
            has_gaps: cleaned_end.is_some() || config.cleanup_compact,
            epoch_max: epoch_max.unwrap_or(LeaderEpoch(i32::MAX)),
        }
    }

    pub fn kind(&self) -> LogKind {
        if self.topic_id == TopicId::METADATA { LogKind::Metadata } else { LogKind::Partition }
    }

    /// Whether offsets may be missing although none is lost. Kafka's followers copy the gaps of a
    /// formerly compacted topic without a checkpoint.
    pub fn may_have_gaps(&self) -> bool {
        self.has_gaps || self.writer == Writer::Kafka
    }

    /// Whether a log that ends at `end` lacks a record below `needed_end` that nobody has deleted.
    pub fn lacks_records(&self, end: Offset, needed_end: Offset) -> bool {
        end.max(self.log_start) < needed_end
    }
}

impl SegmentFiles {
    pub fn has_indexes(&self) -> bool {
        self.index && self.time_index
    }
}

impl LoadedSegment {
    pub fn empty(base: Offset) -> LoadedSegment {
        LoadedSegment {
            base,
            size: 0,
            file_bytes: 0,
            end: base,
            certain_end: base,
            has_corrupt_batch: false,
            first_timestamp_ms: None,
            index: SegmentIndex::default(),
            flaw: None,
            scanned_bytes: 0,
        }
    }

    /// Whether the file has bytes after the last valid batch.
    pub fn has_excess(&self) -> bool {
        assert!(self.size <= self.file_bytes, "batches lie within their file");
        self.size < self.file_bytes
    }
}

impl fmt::Display for Flaw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Flaw::Corrupt(error) => error.fmt(f),
            Flaw::Misplaced { what, .. } => f.write_str(what),
        }
    }
}
