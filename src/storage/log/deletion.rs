//! Deletes old segments, and measures sizes and ages of segments for the decision.
//!
//! The files are renamed, the oldest first, and each rename is synced before the next, so that a crash
//! never leaves a gap. Only then does the start of the log move, because a power loss could undo a rename.
//! The files are removed after a delay for readers.

use std::io;
use std::path::Path;
use std::sync::Arc;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::disk::{Disk, File, Open};
use ottla_base::env::erased::DynEnv;
use ottla_base::env::erased::disk::DynFile;
use ottla_base::types::Offset;

use crate::log::Log;
use crate::log::deleted_files::{self, remove_if_exists};
use crate::log::handles::{self, Hold};
use crate::log::largest_timestamp::TimeCheck;
use crate::log::read::{LogView, ReadError};
use crate::log::segment::{
    FILE_KINDS, FileKind, LargestTimestamp, Measured, deleted_segment_path, segment_path,
};
use crate::log::segments::Segments;
use crate::log::write_error::{WriteError, is_out_of_resources};

/// Measures the size and age of closed segments that an earlier process wrote.
pub struct SegmentMeasurement {
    view: LogView,
    bases: Vec<Offset>,
    has_gaps: bool,
    check: TimeCheck,
}

/// The size and age of segments.
pub struct Measurements(pub(super) Vec<Measurement>);

pub(super) struct Measurement {
    pub base: Offset,
    pub measured: Measured,
    /// The largest timestamp of the batches, if those are intact.
    pub largest_timestamp: Option<LargestTimestamp>,
    /// Records are corrupt, or missing before the next segment.
    pub damage: Option<ReadError>,
}

/// Segments that are to be deleted.
#[must_use = "the files are to be renamed now, and removed later"]
pub struct SegmentDeletion {
    env: DynEnv,
    dir: Arc<Path>,
    /// Oldest first.
    bases: Vec<Offset>,
    /// One for each of `bases`.
    holds: Vec<Hold<DynFile>>,
    /// The base of the segment after them.
    next: Offset,
}

/// Syncs the producer snapshot at `base`, before the batches below it go. Then only it has their
/// producers.
pub(super) async fn sync_producers(
    env: &DynEnv,
    dir: &Path,
    base: Offset,
) -> Result<(), WriteError> {
    match env.disk().open(&segment_path(dir, base, FileKind::Snapshot), Open::Existing) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(WriteError::of_write(error)),
        Ok(snapshot) => snapshot.sync().await.map_err(WriteError::of_sync),
    }
}

impl SegmentDeletion {
    /// Begins the deletion of the first `count` segments.
    pub(super) fn new(segments: &Segments, count: usize) -> SegmentDeletion {
        assert!(count <= segments.closed_count(), "the active segment is never deleted");
        let mut all = segments.bases();
        let bases = Vec::from_iter(all.by_ref().take(count));
        let hold = |base: &Offset| segments.hold(*base).expect("the log has the segment");

        SegmentDeletion {
            env: segments.env().clone(),
            dir: segments.dir().into(),
            holds: bases.iter().map(hold).collect(),
            bases,
            next: all.next().expect("the active segment follows the closed ones"),
        }
    }
}

impl SegmentMeasurement {
    /// `None` without `bases`.
    pub(super) fn new(
        log: &Log,
        bases: Vec<Offset>,
        check: TimeCheck,
    ) -> Option<SegmentMeasurement> {
        let view = || log.segments.view(log.end(), [log.end(); 2]);
        let has_gaps = log.has_gaps();
        (!bases.is_empty()).then(|| SegmentMeasurement { view: view(), bases, has_gaps, check })
    }

    pub async fn execute(self) -> io::Result<Measurements> {
        let mut found = Vec::with_capacity(self.bases.len());
        for &base in &self.bases {
            let mut measured = self.measure(base).await;
            if measured.as_ref().is_ok_and(|measurement| measurement.damage.is_some()) {
                // One bad read may not be the fault of the disk.
                measured = self.measure(base).await;
            }

            match measured {
                // The log no longer has the segment, so nobody needs its size.
                Err(error) if handles::is_overtaken(&error) => {}
                measured => found.push(measured?),
            }
        }
        Ok(Measurements(found))
    }

    async fn measure(&self, base: Offset) -> io::Result<Measurement> {
        let segment = self.view.segment_for(base);
        let (bytes, whole) = match self.view.open_log(&segment) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                (0, Err(ReadError::SegmentMissing))
            }
            Err(error) => return Err(error),
            Ok((file, bytes)) => (bytes, self.view.check_end(base, &file, self.has_gaps).await),
        };
        let largest = match whole {
            Ok(()) => self.view.largest_timestamp(&segment, self.has_gaps, self.check).await,
            Err(damage) => Err(damage),
        };

        let largest_timestamp_ms = match largest {
            Ok(LargestTimestamp { ms: ms @ 0.., .. }) => ms,
            Ok(_) => self.written_ms(base)?,
            Err(ReadError::Io(error))
                if is_out_of_resources(&error) || handles::is_overtaken(&error) =>
            {
                return Err(error);
            }
            // Followers delete what their leader does, so the unreadable records must not pass for
            // older than they are. They were written before the next segment.
            Err(_) => {
                let indexed = self.view.last_time_entry(base).await.ok().flatten();
                self.written_ms(segment.end)?.max(indexed.map_or(0, |entry| entry.timestamp_ms))
            }
        };
        Ok(Measurement {
            base,
            measured: Measured { bytes, largest_timestamp_ms },
            largest_timestamp: largest.as_ref().ok().copied(),
            damage: largest.err(),
        })
    }

    /// When the file was last written. If it is missing, this returns the current time, so that retention
    /// keeps the segment.
    fn written_ms(&self, base: Offset) -> io::Result<i64> {
        let env = &self.view.env;
        match env.disk().modified_ms(&segment_path(&self.view.dir, base, FileKind::Log)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(env.clock().wall_ms()),
            written => written,
        }
    }
}

impl SegmentDeletion {
    /// Oldest first.
    pub fn bases(&self) -> &[Offset] {
        &self.bases
    }

    /// The base of the first segment that stays.
    pub fn next(&self) -> Offset {
        self.next
    }

    /// Renames the files, so that a later start ignores them. Reads go on with their handles. After
    /// `DiskFull` it can be tried again.
    pub async fn rename_files(&self) -> Result<(), WriteError> {
        // A power loss may end the deletion at any segment, which then is the first one.
        for &base in self.bases[1..].iter().chain([&self.next]) {
            sync_producers(&self.env, &self.dir, base).await?;
        }

        // By the old index of a compaction, a start tells a lost segment from one that is deleted here.
        for &base in &self.bases {
            let old_index = deleted_segment_path(&self.dir, base, FileKind::Index);
            remove_if_exists(&self.env, &old_index).map_err(WriteError::of_write)?;
        }

        // The next segment may be new, so its name must be durable first. If a power loss kept the renames
        // but not this name, there would be no segment, and offsets would start again from 0.
        let disk = self.env.disk();
        disk.sync_dir(&self.dir).await.map_err(WriteError::of_sync)?;
        for (&base, hold) in self.bases.iter().zip(&self.holds) {
            handles::retire(&self.env, &self.dir, base, hold);

            // Records without their transaction index would all look committed. A start removes indexes without
            // records.
            self.rename(base, FileKind::Log)?;
            disk.sync_dir(&self.dir).await.map_err(WriteError::of_sync)?;
            let mut others = FILE_KINDS.into_iter().filter(|kind| *kind != FileKind::Log);
            others.try_for_each(|kind| self.rename(base, kind))?;
        }
        // Indexes that outlive the deleted records would pass for those of a lost segment.
        disk.sync_dir(&self.dir).await.map_err(WriteError::of_sync)
    }

    fn rename(&self, base: Offset, kind: FileKind) -> Result<(), WriteError> {
        let from = segment_path(&self.dir, base, kind);
        match self.env.disk().rename(&from, &deleted_segment_path(&self.dir, base, kind)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            renamed => renamed.map_err(WriteError::of_write),
        }
    }

    /// Removes the files, `file.delete.delay.ms` after they were renamed.
    pub async fn remove_files(self) {
        drop(self.holds);
        deleted_files::remove(&self.env, deleted_files::paths(&self.dir, &self.bases)).await;
    }
}
