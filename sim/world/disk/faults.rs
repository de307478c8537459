//! What is wrong with a disk: errors that wait for their call, shortages, and why a broker that
//! uses it may stop.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::SimDisk;
use super::damage::FileKind;
use crate::prng::Prng;
use crate::trace::TraceEvent;

const EIO: i32 = 5;
const EMFILE: i32 = 24;

/// Strikes the next operation that it fits, once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fault {
    /// EIO after a part of the bytes was written.
    FailWrite,
    /// EIO, and the pages are clean all the same.
    FailSync,
    FailSyncDir,
    FailRead,
    FailOpen,
    FailRename,
    FailRemove,
    /// ENOSPC when a file is opened.
    NoSpace,
    /// A bit of the answer is flipped; the disk itself is sound.
    FlipRead,
    /// It is confirmed, reads back, and never reaches the disk.
    LoseWrite,
}

impl Fault {
    /// Faults that the caller gets as an error.
    pub const ERRORS: [Fault; 7] = [
        Fault::FailWrite,
        Fault::FailSync,
        Fault::FailSyncDir,
        Fault::FailRead,
        Fault::FailOpen,
        Fault::FailRename,
        Fault::FailRemove,
    ];
}

/// Errors that may be the reason why a process stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FailureReason {
    Error,
    NoSpace,
    NoFiles,
}

#[derive(Default)]
pub struct Faults {
    armed: Vec<Armed>,
    /// Open files, at most.
    files_max: Option<u32>,
    reasons: BTreeSet<FailureReason>,
    /// Files that the running process could not sync.
    failed_syncs: BTreeSet<PathBuf>,
    /// How often a process was told of an error.
    errors_told: u64,
}

struct Armed {
    fault: Fault,
    /// Only files in this directory.
    below: Option<PathBuf>,
    /// So many calls that fit still succeed.
    calls_before: u32,
    prng: Prng,
}

impl Faults {
    pub fn arm(&mut self, fault: Fault, below: Option<PathBuf>, calls_before: u32, prng: Prng) {
        self.armed.push(Armed { fault, below, calls_before, prng });
    }

    /// From now on nothing more strikes.
    pub fn heal(&mut self) {
        self.armed.clear();
        self.files_max = None;
    }

    pub fn limit_files(&mut self, files_max: Option<u32>) {
        self.files_max = files_max;
    }

    /// The stream of the fault that strikes now, if one does.
    pub fn take(&mut self, fault: Fault, path: &Path) -> Option<Prng> {
        let fits = |armed: &Armed| {
            armed.fault == fault && armed.below.as_ref().is_none_or(|dir| path.starts_with(dir))
        };
        let struck = self.armed.iter().position(fits)?;
        if let Some(fewer) = self.armed[struck].calls_before.checked_sub(1) {
            self.armed[struck].calls_before = fewer;
            return None;
        }
        if Fault::ERRORS.contains(&fault) {
            self.record_reason(FailureReason::Error);
        }
        Some(self.armed.remove(struck).prng)
    }

    /// Fails when so many open files are the limit.
    pub fn check_open_files(&mut self, open: impl Fn() -> usize) -> io::Result<()> {
        if self.files_max.is_none_or(|max| open() < max as usize) {
            return Ok(());
        }
        self.record_reason(FailureReason::NoFiles);
        Err(io::Error::from_raw_os_error(EMFILE))
    }

    pub fn record_reason(&mut self, reason: FailureReason) {
        self.reasons.insert(reason);
        self.errors_told += 1;
    }

    pub fn errors_reported(&self) -> u64 {
        self.errors_told
    }

    /// The disk was full. Nothing that was written before is lost.
    pub fn on_disk_full(&mut self) {
        self.reasons.insert(FailureReason::NoSpace);
    }

    /// What the process that runs, or ran last, was told since it began.
    pub fn reasons(&self) -> &BTreeSet<FailureReason> {
        &self.reasons
    }

    pub fn sync_failed(&mut self, path: &Path) {
        self.record_reason(FailureReason::Error);
        self.failed_syncs.insert(path.to_owned());
    }

    /// A replay syncs each segment before it writes there, only to collect old errors. To the logs,
    /// which are opened afterwards, such a failure is one of the process before.
    pub fn on_journal_removed(&mut self, root: &Path) {
        let is_segment = |path: &Path| FileKind::of(path) == Some(FileKind::Segment);
        self.failed_syncs.retain(|path| !(path.starts_with(root) && is_segment(path)));
    }

    pub fn failed_syncs(&self) -> &BTreeSet<PathBuf> {
        &self.failed_syncs
    }

    pub fn boot(&mut self) {
        self.reasons.clear();
        self.failed_syncs.clear();
    }
}

impl SimDisk {
    /// Strikes with a fault that leaves nothing to chance, if one is armed.
    pub(super) fn fail_if_armed(
        &self,
        faults: &mut Faults,
        fault: Fault,
        path: &Path,
    ) -> io::Result<()> {
        if faults.take(fault, path).is_none() {
            return Ok(());
        }

        let call = match fault {
            Fault::FailWrite | Fault::LoseWrite => "write",
            Fault::FailSync | Fault::FailSyncDir => "sync",
            Fault::FailRead | Fault::FlipRead => "read",
            Fault::FailOpen | Fault::NoSpace => "open",
            Fault::FailRename => "rename",
            Fault::FailRemove => "removal",
        };
        Err(self.failed(call, path, eio()))
    }

    /// Puts the error of a call into the trace.
    pub(super) fn failed(&self, call: &'static str, path: &Path, error: io::Error) -> io::Error {
        let path = super::text(path).into();
        self.node.record(TraceEvent::Failed { call, path, error: error.to_string() });
        error
    }
}

pub fn eio() -> io::Error {
    io::Error::from_raw_os_error(EIO)
}
