//! The names of a segment's files, and the state of a closed segment.

use std::fmt::Write;
use std::path::{Path, PathBuf};

use ottla_base::types::Offset;
use serde::{Deserialize, Serialize};

use crate::log::index::SegmentIndex;
use crate::log::txn_index::{self, AbortedTxn, TxnChecksum};

/// The types of files of a segment, which are the endings of their names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FileKind {
    Log,
    Index,
    TimeIndex,
    TxnIndex,
    /// A producer snapshot. Its name is an offset, usually the base of a segment.
    Snapshot,
}

pub const FILE_KINDS: [FileKind; 5] =
    [FileKind::Log, FileKind::Index, FileKind::TimeIndex, FileKind::TxnIndex, FileKind::Snapshot];

impl FileKind {
    pub fn ending(self) -> &'static str {
        match self {
            FileKind::Log => "log",
            FileKind::Index => "index",
            FileKind::TimeIndex => "timeindex",
            FileKind::TxnIndex => "txnindex",
            FileKind::Snapshot => "snapshot",
        }
    }
}

/// `<dir>/<20 digits>.<kind>`
pub fn segment_path(dir: &Path, base: Offset, kind: FileKind) -> PathBuf {
    path_with_suffix(dir, base, kind, "")
}

/// The path of a deleted file, until its readers have finished.
pub fn deleted_segment_path(dir: &Path, base: Offset, kind: FileKind) -> PathBuf {
    path_with_suffix(dir, base, kind, ".deleted")
}

/// The path of a file that a cleaning writes.
pub fn cleaned_segment_path(dir: &Path, base: Offset, kind: FileKind) -> PathBuf {
    path_with_suffix(dir, base, kind, ".cleaned")
}

/// The path of a complete file of a cleaning, which replaces old ones.
pub fn swap_segment_path(dir: &Path, base: Offset, kind: FileKind) -> PathBuf {
    path_with_suffix(dir, base, kind, ".swap")
}

/// In one allocation, because each read of a closed segment needs some paths.
fn path_with_suffix(dir: &Path, base: Offset, kind: FileKind, suffix: &str) -> PathBuf {
    const ZEROES: &str = "00000000000000000000";
    let mut path = PathBuf::with_capacity(dir.as_os_str().len() + 2 * ZEROES.len());
    path.push(dir);
    path.push(&ZEROES[base.0.max(1).ilog10() as usize + 1..]);
    write!(path.as_mut_os_string(), "{}.{}{suffix}", base.0, kind.ending())
        .expect("a string takes any text");
    path
}

/// Reads a name that `segment_path` has made. `None` for other names, also for those with a second ending.
pub fn parse_name(name: &str) -> Option<(Offset, FileKind)> {
    let (digits, ending) = name.split_once('.')?;
    let kind = FILE_KINDS.into_iter().find(|kind| kind.ending() == ending)?;
    if digits.len() != 20 || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    Some((Offset(digits.parse().ok()?), kind))
}

/// A closed segment. Nothing is appended to it any more.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ClosedSegment {
    pub base: Offset,
    pub txn_index: Option<TxnChecksum>,
    /// The largest timestamp that its batches are known to have had. A time index that ends with it
    /// needs no other check.
    pub expected_timestamp_ms: Option<i64>,
    /// `None` if an earlier process has closed the segment, and it was not measured yet.
    pub measured: Option<Measured>,
    /// The length of its file at the start, which tells its size until it is measured.
    pub(super) found_bytes: Option<u64>,
    /// `None` until the segment is measured, and if it is damaged.
    pub(super) largest_timestamp: Option<LargestTimestamp>,
    /// A search has asked for new indexes, which none does a second time.
    pub(super) has_index_fault: bool,
}

/// The largest timestamp of the batches of a segment, or -1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LargestTimestamp {
    pub ms: i64,
    /// If not, it is the last one of the time index, and the batches after it were not all read.
    pub is_checked: bool,
}

impl LargestTimestamp {
    pub fn checked(ms: i64) -> LargestTimestamp {
        LargestTimestamp { ms, is_checked: true }
    }
}

impl ClosedSegment {
    /// A segment that was just written, with these indexes.
    pub fn new(
        base: Offset,
        measured: Measured,
        index: &SegmentIndex,
        aborted: &[AbortedTxn],
    ) -> ClosedSegment {
        ClosedSegment {
            txn_index: (!aborted.is_empty()).then(|| TxnChecksum::of(&txn_index::encode(aborted))),
            expected_timestamp_ms: Some(index.largest_timestamp_ms()),
            measured: Some(measured),
            largest_timestamp: Some(LargestTimestamp::checked(index.largest_timestamp_ms())),
            ..ClosedSegment::found(base)
        }
    }

    /// A segment of which only the name is known yet.
    pub(super) fn found(base: Offset) -> ClosedSegment {
        ClosedSegment {
            base,
            txn_index: None,
            expected_timestamp_ms: None,
            measured: None,
            found_bytes: None,
            largest_timestamp: None,
            has_index_fault: false,
        }
    }

    pub(super) fn size_bytes(&self) -> Option<u64> {
        self.measured.map(|measured| measured.bytes).or(self.found_bytes)
    }

    /// Whether its age is that of the time index alone.
    pub(super) fn has_unchecked_timestamp(&self) -> bool {
        self.largest_timestamp.is_some_and(|largest| !largest.is_checked)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Measured {
    pub bytes: u64,
    /// The largest timestamp of its records, or the time of the last write if no record has one.
    pub largest_timestamp_ms: i64,
}
