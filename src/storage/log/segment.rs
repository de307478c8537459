//! The names of a segment's files, and the state of a closed segment.

use std::fmt::Write;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::types::Offset;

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
    pub has_txn_index: bool,
    /// `None` if an earlier process has closed the segment, and it was not measured yet.
    pub measured: Option<Measured>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Measured {
    pub bytes: u64,
    /// The largest timestamp of its records, or the time of the last write if no record has one.
    pub largest_timestamp_ms: i64,
}
