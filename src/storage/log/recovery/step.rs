//! The steps that a plan consists of, and their descriptions. Pure.

use std::fmt;

use ottla_base::types::Offset;

use super::cut::Cut;
use crate::log::checkpoint::LEADER_EPOCH_FILE;
use crate::log::index::SegmentIndex;
use crate::log::partition_metadata::PARTITION_METADATA_FILE;
use crate::log::segment::{FileKind, parse_name};
use crate::log::txn_index::ENTRY_BYTES;

/// A file in the directory of a log.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FileName {
    OfSegment { stage: Stage, base: Offset, kind: FileKind },
    Other(String),
}

/// The second ending of a file of a segment. `cleaner/replacement` explains the middle two.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    Live,
    Temporary,
    Cleaned,
    Swap,
    Deleted,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// No other step shortens or removes a segment.
    Cut(Box<Cut>),
    /// Creates the directory, the file with the topic id, and an empty segment. None is durable yet.
    CreateLog {
        start: Offset,
    },
    WriteTopicId,
    /// Puts an empty file in the place of lost records. Reads of it fail until it is repaired.
    /// `time_index` is set if the indexes were lost, too.
    MarkMissing {
        base: Offset,
        time_index: Option<Vec<u8>>,
    },
    Remove(FileName),
    /// Nobody waits for these removals, because large files take long.
    RemoveLater(Vec<FileName>),
    /// Takes the ending `.swap` from a file.
    SwapIn {
        base: Offset,
        kind: FileKind,
    },
    /// Changes the length of a file and sets it again, so that the next sync writes the length
    /// even if an earlier one has failed.
    SetLengthAgain {
        file: FileName,
        bytes: u64,
    },
    /// Later reads of the segment come from the device.
    DropCache(Offset),
    /// Writes both sparse indexes under other names, and renames them durably. On a full disk both
    /// files are removed, and the entries stay in memory.
    ReplaceIndexes {
        base: Offset,
        index: SegmentIndex,
    },
    /// Writes the pending entries behind those that stay, in place.
    ExtendIndexes {
        base: Offset,
        index: SegmentIndex,
        role: Role,
    },
    /// Shortens both files to the entries that `index` counts as written.
    TrimIndexes {
        base: Offset,
        index: SegmentIndex,
    },
    /// Writes the file under another name, and renames it durably. On a full disk it is overwritten.
    ReplaceTxnIndex {
        base: Offset,
        bytes: Vec<u8>,
    },
    /// Keeps the first `kept_bytes` of the file, and writes the rest of `bytes`.
    WriteTxnIndex {
        base: Offset,
        bytes: Vec<u8>,
        kept_bytes: usize,
    },
    /// Does nothing on a full disk.
    WriteSnapshot {
        offset: Offset,
        bytes: Vec<u8>,
    },
    /// Tells the operator that a file was wrong. Another step, or the next checkpoint, replaces it.
    ReportCorrupt(FileName),
    Sync(Vec<FileName>),
    SyncDirectory,
    SyncParent,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Closed,
    Active,
}

impl FileName {
    pub fn live(base: Offset, kind: FileKind) -> FileName {
        FileName::OfSegment { stage: Stage::Live, base, kind }
    }

    pub fn records(base: Offset) -> FileName {
        FileName::live(base, FileKind::Log)
    }

    pub fn sparse_indexes(base: Offset) -> [FileName; 2] {
        [FileKind::Index, FileKind::TimeIndex].map(|kind| FileName::live(base, kind))
    }

    pub fn topic_id() -> FileName {
        FileName::Other(PARTITION_METADATA_FILE.to_owned())
    }

    pub fn epochs() -> FileName {
        FileName::Other(LEADER_EPOCH_FILE.to_owned())
    }

    pub fn parse(name: String) -> FileName {
        let stages = [Stage::Live, Stage::Temporary, Stage::Cleaned, Stage::Swap, Stage::Deleted];
        let parse_in = |stage: Stage| {
            let (base, kind) = parse_name(name.strip_suffix(stage.ending())?)?;
            Some(FileName::OfSegment { stage, base, kind })
        };

        stages.into_iter().find_map(parse_in).unwrap_or(FileName::Other(name))
    }

    /// Whether the file has records of the log, and no copy or deleted ones.
    pub fn has_live_records(&self) -> bool {
        matches!(self, FileName::OfSegment { stage: Stage::Live, kind: FileKind::Log, .. })
    }
}

impl Stage {
    fn ending(self) -> &'static str {
        match self {
            Stage::Live => "",
            Stage::Temporary => ".tmp",
            Stage::Cleaned => ".cleaned",
            Stage::Swap => ".swap",
            Stage::Deleted => ".deleted",
        }
    }
}

impl Step {
    /// The file that an error of the step names. `None` for a directory, and for several files.
    pub fn subject(&self) -> Option<FileName> {
        match self {
            Step::Cut(cut) => cut.evidence.as_ref().map(|evidence| evidence.file.clone()),
            Step::WriteTopicId => Some(FileName::topic_id()),
            Step::Remove(file) | Step::ReportCorrupt(file) | Step::SetLengthAgain { file, .. } => {
                Some(file.clone())
            }
            Step::SwapIn { base, kind } => Some(FileName::live(*base, *kind)),
            Step::CreateLog { start: base }
            | Step::MarkMissing { base, .. }
            | Step::DropCache(base) => Some(FileName::records(*base)),
            Step::ReplaceIndexes { base, .. }
            | Step::ExtendIndexes { base, .. }
            | Step::TrimIndexes { base, .. } => Some(FileName::live(*base, FileKind::Index)),
            Step::ReplaceTxnIndex { base, .. } | Step::WriteTxnIndex { base, .. } => {
                Some(FileName::live(*base, FileKind::TxnIndex))
            }
            Step::WriteSnapshot { offset, .. } => Some(FileName::live(*offset, FileKind::Snapshot)),
            Step::Sync(files) => files.first().filter(|_| files.len() == 1).cloned(),
            Step::RemoveLater(_) | Step::SyncDirectory | Step::SyncParent => None,
        }
    }

    /// Whether the step cuts or rebuilds something, so that an operator wants to know of it.
    pub fn is_notable(&self) -> bool {
        match self {
            Step::Cut(_)
            | Step::MarkMissing { .. }
            | Step::SwapIn { .. }
            | Step::ReplaceIndexes { .. }
            | Step::ReplaceTxnIndex { .. }
            | Step::WriteTxnIndex { .. }
            | Step::WriteSnapshot { .. }
            | Step::ReportCorrupt(_) => true,
            Step::ExtendIndexes { index, .. } => index.has_pending(),
            Step::CreateLog { .. }
            | Step::WriteTopicId
            | Step::Remove(_)
            | Step::RemoveLater(_)
            | Step::SetLengthAgain { .. }
            | Step::DropCache(_)
            | Step::TrimIndexes { .. }
            | Step::Sync(_)
            | Step::SyncDirectory
            | Step::SyncParent => false,
        }
    }

    pub fn writes_indexes_of(&self, segment: Offset) -> bool {
        matches!(self, Step::ReplaceIndexes { base, .. } | Step::ExtendIndexes { base, .. } if *base == segment)
    }

    /// Whether later observations are only right once the step is executed.
    pub fn changes_what_is_read(&self) -> bool {
        matches!(self, Step::MarkMissing { .. } | Step::SwapIn { .. })
    }
}

impl fmt::Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FileName::OfSegment { stage, base, kind } => {
                write!(f, "{:020}.{}{}", base.0, kind.ending(), stage.ending())
            }
            FileName::Other(name) => f.write_str(name),
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let subject = self.subject().map(|file| file.to_string()).unwrap_or_default();
        match self {
            Step::Cut(cut) => cut.fmt(f),
            Step::CreateLog { .. } => write!(f, "create the log with an empty {subject}"),
            Step::WriteTopicId => write!(f, "write {subject}"),
            Step::MarkMissing { .. } => {
                write!(f, "put an empty file in the place of the missing {subject}")
            }
            Step::Remove(_) => write!(f, "remove {subject}"),
            Step::RemoveLater(files) => write!(f, "remove later {}", listed(files)),
            Step::SwapIn { .. } => write!(f, "rename {subject}.swap to {subject}"),
            Step::SetLengthAgain { bytes, .. } => {
                write!(f, "set the length of {subject} to {bytes} again")
            }
            Step::DropCache(_) => write!(f, "drop {subject} from the cache"),
            Step::ReplaceIndexes { base, .. } => {
                write!(f, "rebuild the indexes of {}", FileName::records(*base))
            }
            Step::ExtendIndexes { base, index, .. } if index.is_unwritten() => {
                write!(f, "rebuild the indexes of {} in place", FileName::records(*base))
            }
            Step::ExtendIndexes { base, index, .. } => {
                let records = FileName::records(*base);
                write!(f, "rebuild the indexes of {records} after {}", written_entries(index))
            }
            Step::TrimIndexes { base, index } => {
                let records = FileName::records(*base);
                write!(f, "trim the indexes of {records} to {}", written_entries(index))
            }
            Step::WriteTxnIndex { bytes, kept_bytes, .. } => {
                let kept = kept_bytes / ENTRY_BYTES;
                let added = bytes.len() / ENTRY_BYTES - kept;
                write!(f, "rebuild {subject} with {kept} old and {added} new entries")
            }
            Step::ReplaceTxnIndex { .. } | Step::WriteSnapshot { .. } => {
                write!(f, "rebuild {subject}")
            }
            Step::ReportCorrupt(_) => write!(f, "replace {subject}, which the records contradict"),
            Step::Sync(files) => write!(f, "sync {}", listed(files)),
            Step::SyncDirectory => f.write_str("sync the directory"),
            Step::SyncParent => f.write_str("sync the parent directory"),
        }
    }
}

pub fn listed(files: &[FileName]) -> String {
    Vec::from_iter(files.iter().map(FileName::to_string)).join(", ")
}

fn written_entries(index: &SegmentIndex) -> String {
    format!("{} offset and {} time entries", index.offsets_written(), index.times_written())
}
