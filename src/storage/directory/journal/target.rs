//! One segment that a replay writes to, and the `-stray` copy of the batches that do not fit it.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use ottla_base::env::disk::{Disk, File, Open};
use ottla_base::env::erased::disk::{DynDisk, DynFile};
use ottla_base::types::{Offset, TopicId, TopicIdPartition};
use ottla_protocol::records::batch::BatchHeader;
use tracing::{error, warn};

use super::decision::Marker;
use super::frame::Append;
use super::segment_replay::runs;
use super::unreadable;
use crate::directory::LogDirectory;
use crate::directory::error::{DirectoryError, io_error};
use crate::directory::name::{LogState, TopicPartition};
use crate::directory::reserve::ReserveUse;
use crate::log::atomic_write;
use crate::log::partition_metadata::{self, PARTITION_METADATA_FILE};
use crate::log::segment::{FileKind, parse_name, segment_path};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SegmentId {
    pub log: TopicIdPartition,
    pub base: Offset,
}

pub(super) struct Target<'a> {
    directory: &'a LogDirectory,
    name: TopicPartition,
    path: PathBuf,
    state: State,
    /// The file that has the batches which do not fit, once there are any.
    stray: OnceLock<PathBuf>,
}

enum State {
    /// Only batches with the offsets `writable` may be written, unless they replace a damaged copy.
    Found { file: DynFile, writable: Range<Offset> },
    /// The segment or its log is gone, or the name belongs to another topic. Retention, the only
    /// change that needs no void, has deleted the batches below `expired_end`.
    Missing { expired_end: Offset },
}

impl<'a> Target<'a> {
    pub async fn open(
        directory: &'a LogDirectory,
        name: &str,
        id: SegmentId,
    ) -> Result<Target<'a>, DirectoryError> {
        let Some(name) = TopicPartition::parse(name).filter(|_| !name.contains('/')) else {
            let why = io::Error::other(format!("it names the log {name:?}"));
            return Err(io_error("replay the journal of", directory.files.path())(why));
        };

        let path = segment_path(&directory.files.log_path(&name), id.base, FileKind::Log);
        let reserve = directory.flusher.reserve();
        let state = loop {
            match find(directory, &name, id).await {
                Err(error) if reserve.release_if_full(&error, ReserveUse::Shutdown) => {}
                found => break found.map_err(io_error("replay the journal into", &path))?,
            }
        };
        Ok(Target { directory, name, path, state, stray: OnceLock::new() })
    }

    /// The calls must follow the order of the journal.
    pub async fn write(
        &self,
        appends: &[Append<'_>],
        marker: Marker,
    ) -> Result<(), DirectoryError> {
        let reserve = self.directory.flusher.reserve();
        loop {
            match self.try_write(appends, marker).await {
                Err(error) if reserve.release_if_full(&error, ReserveUse::Shutdown) => {}
                done => return done.map_err(io_error("replay the journal into", &self.path)),
            }
        }
    }

    /// The segment, which the caller must sync.
    pub fn into_file(self) -> Option<DynFile> {
        match self.state {
            State::Found { file, .. } => Some(file),
            State::Missing { .. } => None,
        }
    }

    async fn try_write(&self, appends: &[Append<'_>], marker: Marker) -> io::Result<()> {
        let mut unplaced = Vec::new();
        for run in runs(appends) {
            match &self.state {
                State::Missing { expired_end } => unplaced.extend(run.batches_from(*expired_end)?),
                State::Found { file, writable } => {
                    let placement = run.place(file, writable).await?;
                    if let (Some(error), Marker::Present) = (&placement.read_error, marker) {
                        return Err(unreadable(self.directory.files.path(), error));
                    }

                    run.write(file, &placement)?;
                    unplaced.extend(placement.unplaced);
                }
            }
        }

        // The journal may have the last copy of the unplaced batches.
        match self.stray.get() {
            _ if unplaced.is_empty() => Ok(()),
            Some(path) => append_durably(self.directory.files.disk(), path, &unplaced).await,
            None => self.create_stray(&unplaced).await,
        }
    }

    async fn create_stray(&self, batches: &[u8]) -> io::Result<()> {
        let files = &self.directory.files;
        let disk = files.disk();
        let from = BatchHeader::parse(batches).map_err(io::Error::other)?.base_offset();
        let stray = files.new_path(&self.name, LogState::Stray);
        let path = segment_path(&stray, from, FileKind::Log);

        disk.create_dir_all(&stray)?;
        let written = append_durably(disk, &path, batches).await;
        // Each retry on a full disk would otherwise leave a directory.
        written.inspect_err(|_| _ = disk.remove_dir_all(&stray))?;
        disk.sync_dir(&stray).await?;
        files.sync_names().await?;

        error!(
            log = %self.name, %from, kept_in = %stray.display(),
            "records of the journal do not fit their log, because a file is damaged or another \
            program has changed the log; a copy is kept");
        self.stray.set(path).expect("a segment has one stray copy");
        Ok(())
    }
}

async fn append_durably(disk: &DynDisk, path: &Path, batches: &[u8]) -> io::Result<()> {
    let file = disk.open(path, Open::OrCreate)?;
    let end = file.len()?;
    if let Err(error) = file.write_at(end, &[IoSlice::new(batches)]) {
        // A retry must not write behind a part of a batch.
        file.set_len(end).map_err(io::Error::other)?;
        return Err(error);
    }

    // A failed sync is never retried, so its error must not pass for a full disk.
    file.sync().await.map_err(io::Error::other)
}

async fn find(directory: &LogDirectory, name: &TopicPartition, id: SegmentId) -> io::Result<State> {
    let disk = directory.files.disk();
    let dir = directory.files.log_path(name);
    let (topic, _) = id.log;
    if topic_in(disk, &dir).await.is_some_and(|found| found != topic) {
        return Ok(State::Missing { expired_end: Offset(0) });
    }

    let bases = bases_in(disk, &dir)?;
    let Ok(index) = bases.binary_search(&id.base) else {
        return Ok(State::Missing { expired_end: bases.first().copied().unwrap_or_default() });
    };

    let file = disk.open(&segment_path(&dir, id.base, FileKind::Log), Open::Existing)?;
    collect_write_errors(disk, &file, &dir, id.base).await;

    // Batches below the recovery point were synced in place, and may have been compacted since.
    let start = directory.startup_offsets(name).unwrap_or_default().recovery_point;
    let end = bases.get(index + 1).copied().unwrap_or(Offset(i64::MAX));
    Ok(State::Found { file, writable: start..end })
}

/// Linux keeps a write error until an fsync of that very file has reported it, even across
/// processes. The first flush of each such log would take a healthy directory offline.
///
/// Nothing counts on these syncs: the replay then writes all acknowledged bytes again, and the
/// recovery reads the rest from the device and rebuilds its index entries.
async fn collect_write_errors(disk: &DynDisk, segment: &DynFile, dir: &Path, base: Offset) {
    let Err(error) = segment.sync().await else { return };
    warn!(log = %dir.display(), %error,
        "a write before this start has failed: check the disk. The journal's records are written \
        again");

    for kind in [FileKind::Index, FileKind::TimeIndex, FileKind::TxnIndex] {
        if let Ok(index) = disk.open(&segment_path(dir, base, kind), Open::Existing) {
            _ = index.sync().await;
        }
    }
}

/// `None` if the file is damaged, which the recovery of the log deals with.
async fn topic_in(disk: &DynDisk, dir: &Path) -> Option<TopicId> {
    let text = atomic_write::read(disk, &dir.join(PARTITION_METADATA_FILE)).await.ok()??;
    partition_metadata::parse(str::from_utf8(&text).ok()?)
}

/// The base offsets of the segments of a log, ascending.
fn bases_in(disk: &DynDisk, dir: &Path) -> io::Result<Vec<Offset>> {
    let entries = match disk.list(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        listed => listed?,
    };

    let files = entries.iter().filter_map(|entry| parse_name(&entry.name));
    Ok(files.filter(|(_, kind)| *kind == FileKind::Log).map(|(base, _)| base).collect())
}
