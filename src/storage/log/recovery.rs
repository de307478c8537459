//! Opens a log. After a clean shutdown this lists its files, and reads the end of the last segment. After a
//! crash it reads everything after the recovery point.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use self::listing::LogFiles;
use self::load::LoadedSegment;
use self::replay::{ReplayRange, RestoredProducers};
use self::txn_indexes::TxnRecovery;
use crate::env::disk::{Disk, File, Open};
use crate::env::{Env, FileOf};
use crate::log::active_segment::ActiveSegment;
use crate::log::checkpoint::LEADER_EPOCH_FILE;
use crate::log::checkpoint::PendingCheckpoint;
use crate::log::checksums::{CHECKSUMS_FILE, LogChecksums};
use crate::log::epochs::{LeaderEpochs, StaleLeaderEpoch};
use crate::log::offsets::LogOffsets;
use crate::log::partition_metadata::{self, PARTITION_METADATA_FILE};
use crate::log::pending_flush::PendingFlush;
use crate::log::producer_state::ProducerStates;
use crate::log::read::{ReadError, ignore_unreadable};
use crate::log::segment::{ClosedSegment, FileKind, segment_path};
use crate::log::segments::Segments;
use crate::log::unwritten_indexes::UnwrittenIndexes;
use crate::log::verify::UNKNOWN_END;
use crate::log::write_error::is_out_of_resources;
use crate::log::{Log, LogConfig};
use crate::types::{LeaderEpoch, Offset, TopicId};

mod epoch_check;
pub(super) mod listing;
pub(super) mod load;
mod lost_start;
pub(super) mod replay;
mod segments;
mod txn_indexes;

/// The largest text file in the directory of a log.
const TEXT_BYTES_MAX: u32 = 16 << 20;

/// The checkpoint entries of a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CheckpointState {
    /// The last process shut down cleanly: nothing needs to be scanned.
    pub clean_shutdown: bool,
    /// From `recovery-point-offset-checkpoint`; 0 without an entry.
    pub recovery_point: Offset,
    /// Records below this offset were durable, so a log that ends earlier is damaged. For a partition this
    /// is the recovery point.
    pub durable_end: Offset,
    /// From `log-start-offset-checkpoint`; 0 without an entry.
    pub log_start: Offset,
    /// `log_start` is beyond the checkpointed high watermark. A log that ends there begins anew (decision 0037).
    pub is_start_uncommitted: bool,
    /// From `cleaner-offset-checkpoint`; with an entry, offsets may be missing between batches.
    pub cleaned_end: Option<Offset>,
    /// No batch has a later leader epoch. One that says so is damaged there, which its checksum does not cover.
    pub epoch_max: Option<LeaderEpoch>,
    /// The caller opens many logs at once. It syncs the whole directory before and after that, so that no
    /// log has to sync its own files.
    pub synced_by_owner: bool,
}

/// All that a start knows of a replica's log. New fields go here, because programs build a
/// `CheckpointState` field by field.
#[doc(hidden)]
#[derive(Clone, Copy, Default)]
pub struct KnownState {
    pub checkpoints: CheckpointState,
    /// The batches below this offset were synced, if not their indexes. Damage there is no torn
    /// write, so it must not cost the intact batches behind it.
    pub synced_end: Offset,
    /// No gap is taken for a flipped bit in a base offset.
    pub trusts_base_offsets: bool,
}

#[doc(hidden)]
pub struct RecoveredLog<E: Env> {
    pub log: Log<E>,
    pub report: RecoveryReport,
    /// The segments that are missing, or in which recovery has kept a batch with a wrong checksum.
    pub corrupt_segments: Vec<Offset>,
}

/// A report of what recovery has done.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveryReport {
    /// The log did not exist, and was created.
    pub created: bool,
    pub start: Offset,
    pub end: Offset,
    /// Bytes whose checksums were verified.
    pub scanned_bytes: u64,
    /// Bytes after the last valid batch, which were removed.
    pub truncated_bytes: u64,
    /// Segments after the removed bytes, which were removed as well.
    pub deleted_segments: Vec<Offset>,
    /// Segments whose indexes were rebuilt.
    pub rebuilt_indexes: Vec<Offset>,
    /// Rebuilt indexes that did not fit on the disk.
    pub unwritten_indexes: Arc<UnwrittenIndexes>,
}

#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("{} belongs to topic {found}, not {expected}", dir.display())]
    TopicIdMismatch { dir: PathBuf, found: TopicId, expected: TopicId },
    #[error("{} is what an interrupted deletion has left", dir.display())]
    Deleted { dir: PathBuf },
    /// Synced records are missing or changed. Nothing was removed, and the replica must not be served.
    #[error(
        "{} is damaged: it should be whole up to offset {durable_end}, and is not at offset \
         {at} (segment {:020}.log, byte {position}): {what}",
        dir.display(), segment.0
    )]
    Damaged {
        dir: PathBuf,
        durable_end: Offset,
        at: Offset,
        segment: Offset,
        position: u64,
        what: String,
    },
    /// The log has records of a newer leader epoch than the metadata. A leader of the older epoch would
    /// write records that the next recovery removes.
    #[error(
        "{}: {older}. The metadata is older than the records: restore the newer \
         __cluster_metadata-0. Nothing was changed",
        dir.display()
    )]
    StaleMetadata { dir: PathBuf, older: StaleLeaderEpoch },
    #[error("cannot open {}: {error}", dir.display())]
    Io { dir: PathBuf, error: io::Error },
}

impl OpenError {
    /// Whether the log is damaged, and not the disk.
    pub fn is_damaged(&self) -> bool {
        matches!(self, OpenError::Damaged { .. } | OpenError::StaleMetadata { .. })
    }
}

impl<E: Env> Log<E> {
    /// Opens the log at `dir`, or creates it. After a crash all remaining records are synced on return,
    /// unless the owner does that (`synced_by_owner`). Opening the log again gives the same result, also
    /// after an interruption.
    ///
    /// `known` must belong to this log, and not to an earlier one of the same name.
    pub async fn open(
        env: E,
        dir: &Path,
        topic_id: TopicId,
        config: Arc<LogConfig>,
        known: CheckpointState,
        now_ms: i64,
    ) -> Result<(Log<E>, RecoveryReport), OpenError> {
        // The caller may have appended behind a gap, and keeps no checkpoint that says so.
        let known =
            KnownState { checkpoints: known, trusts_base_offsets: true, ..KnownState::default() };
        let recovered = Log::recover(env, dir, topic_id, config, known, now_ms).await?;
        Ok((recovered.log, recovered.report))
    }

    /// As `open`, for a replica, whose corrupt batches can be repaired.
    pub(super) async fn recover(
        env: E,
        dir: &Path,
        topic_id: TopicId,
        config: Arc<LogConfig>,
        KnownState { checkpoints: known, synced_end, trusts_base_offsets }: KnownState,
        now_ms: i64,
    ) -> Result<RecoveredLog<E>, OpenError> {
        let opening =
            Opening { env, dir, topic_id, config, known, synced_end, trusts_base_offsets, now_ms };
        let mut corrupt_segments = Vec::new();
        let (mut log, report) = opening.run(&mut corrupt_segments).await?;
        log.assert_nothing_past_end();

        // The next checkpoint vouches for its start, and nothing else would flush it before.
        if report.created && known.log_start > Offset(0) && !known.synced_by_owner {
            log.flush().await.map_err(|error| opening.io(error))?;
        }
        Ok(RecoveredLog { log, report, corrupt_segments })
    }

    /// Creates an empty log at `start`, in place of what `dir` may have of an earlier one. An interrupted call
    /// may be repeated.
    pub async fn create_anew(
        env: E,
        dir: &Path,
        topic_id: TopicId,
        config: Arc<LogConfig>,
        start: Offset,
        now_ms: i64,
    ) -> Result<Log<E>, OpenError> {
        let known = CheckpointState { log_start: start, ..CheckpointState::default() };
        let opening = Opening {
            env,
            dir,
            topic_id,
            config,
            known,
            synced_end: Offset(0),
            trusts_base_offsets: false,
            now_ms,
        };
        let listing = listing::list(&opening.env, dir, start..start)
            .await
            .map_err(|error| opening.io(error))?;
        Ok(opening.start_anew(&listing, RecoveryReport::default())?.0)
    }
}

struct Opening<'a, E: Env> {
    env: E,
    dir: &'a Path,
    topic_id: TopicId,
    config: Arc<LogConfig>,
    known: CheckpointState,
    /// See `KnownState` for these two.
    synced_end: Offset,
    trusts_base_offsets: bool,
    now_ms: i64,
}

/// The segments on the disk, after incomplete batches at the end were removed.
struct LoadedSegments<F> {
    /// All segments but the last one.
    closed: Vec<ClosedSegment>,
    last: LoadedSegment,
    epochs: LeaderEpochs,
    epochs_changed: bool,
    /// Set if everything after the recovery point was scanned: the index files that were written.
    index_files: Option<Vec<F>>,
}

impl<F> LoadedSegments<F> {
    fn first_base(&self) -> Offset {
        self.closed.first().map_or(self.last.base, |closed| closed.base)
    }
}

impl<E: Env> Opening<'_, E> {
    async fn run(
        &self,
        corrupt_segments: &mut Vec<Offset>,
    ) -> Result<(Log<E>, RecoveryReport), OpenError> {
        let mut report = RecoveryReport::default();
        let listing = match listing::list(&self.env, self.dir, self.durable_offsets()).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            other => Some(other.map_err(|error| self.io(error))?),
        };
        let Some(mut listing) = listing else { return self.create(report) };
        if listing.is_deleted {
            return Err(OpenError::Deleted { dir: self.dir.to_owned() });
        }
        self.check_identity().await?;
        if listing.segments.is_empty() {
            return self.create(report);
        }
        let recorded = self.read_checksums(&listing).await.map_err(|error| self.io(error))?;
        let mut loaded = self.load(&listing, &recorded, &mut report, corrupt_segments).await?;
        let (start, end) = (self.known.log_start, loaded.last.end);
        if end < start || (end == start && self.known.is_start_uncommitted) {
            // All its records were deleted. They may have diverged, so their producers are forgotten, too.
            return self.start_anew(&listing, report);
        }

        let replaced = self.replace_lost_start(&mut listing, &mut loaded).await;
        corrupt_segments.extend(replaced.map_err(|error| self.io(error))?);

        let mut log = self.assemble(loaded, &listing, &recorded, &mut report).await?;
        if listing.has_checksums {
            log.pending_checkpoint.on_checksums_found();
        }
        if log.segments.checksums(&log.epochs) != recorded {
            log.pending_checkpoint.on_checksums_changed();
        }
        Ok((log, report))
    }

    /// The metadata log needs no records below its recovery point, which is its snapshot.
    fn durable_offsets(&self) -> Range<Offset> {
        let CheckpointState { log_start, recovery_point, .. } = self.known;
        log_start..if self.topic_id == TopicId::METADATA {
            log_start
        } else {
            recovery_point.max(self.synced_end)
        }
    }

    fn has_gaps(&self) -> bool {
        self.known.cleaned_end.is_some() || self.config.cleanup_compact
    }

    /// A corrupt file counts as none.
    async fn read_checksums(&self, listing: &LogFiles) -> io::Result<LogChecksums> {
        if !listing.has_checksums {
            return Ok(LogChecksums::default());
        }
        let text = ignore_unreadable(read_text(&self.env, &self.dir.join(CHECKSUMS_FILE)).await)?;
        Ok(text.as_deref().and_then(LogChecksums::parse).unwrap_or_default())
    }

    fn create(&self, mut report: RecoveryReport) -> Result<(Log<E>, RecoveryReport), OpenError> {
        let CheckpointState { durable_end, log_start, .. } = self.known;
        if durable_end > log_start {
            let what = "there are no records".to_owned();
            return Err(self.damaged(log_start, log_start, 0, what));
        }
        let log = create(&self.env, self.dir, self.topic_id, &self.config, log_start, self.now_ms)
            .map_err(|error| self.io(error))?;
        report.created = true;
        (report.start, report.end) = (log.start(), log.end());
        Ok((log, report))
    }

    /// Starts again with an empty log at its start offset.
    fn start_anew(
        &self,
        listing: &LogFiles,
        mut report: RecoveryReport,
    ) -> Result<(Log<E>, RecoveryReport), OpenError> {
        // The newest one is removed first, so that an interruption leaves no gap.
        for &base in listing.segments.keys().rev() {
            listing::remove_segment(&self.env, self.dir, base).map_err(|error| self.io(error))?;
        }
        report.deleted_segments = listing.segments.keys().copied().collect();
        for &offset in &listing.snapshots {
            self.remove_snapshot(offset)?;
        }
        let epochs = self.dir.join(LEADER_EPOCH_FILE);
        listing::remove_if_exists(&self.env, &epochs).map_err(|error| self.io(error))?;
        let start = self.known.log_start;
        let known = CheckpointState { recovery_point: start, durable_end: start, ..self.known };
        Opening { known, env: self.env.clone(), config: self.config.clone(), ..*self }
            .create(report)
    }

    async fn check_identity(&self) -> Result<(), OpenError> {
        let path = self.dir.join(PARTITION_METADATA_FILE);
        let text = read_text(&self.env, &path).await.map_err(|error| self.io(error))?;
        match text.as_deref().and_then(partition_metadata::parse) {
            Some(found) if found != self.topic_id => {
                let (dir, expected) = (self.dir.to_owned(), self.topic_id);
                Err(OpenError::TopicIdMismatch { dir, found, expected })
            }
            Some(_) => Ok(()),
            // A crash interrupted the creation of the log, or the log is from a time before topics had ids.
            None => self.write_identity().await.map_err(|error| self.io(error)),
        }
    }

    async fn write_identity(&self) -> io::Result<()> {
        write_identity(&self.env, self.dir, self.topic_id)?.sync().await
    }

    async fn assemble(
        &self,
        loaded: LoadedSegments<FileOf<E>>,
        listing: &LogFiles,
        recorded: &LogChecksums,
        report: &mut RecoveryReport,
    ) -> Result<Log<E>, OpenError> {
        let start = self.start_of(&loaded);
        let first_base = loaded.first_base();
        let LoadedSegments { closed, last, mut epochs, epochs_changed, index_files } = loaded;
        let has_empty_epoch = epochs.truncate_end(last.end);
        let scanned = index_files.is_some();
        let end = last.end;
        let active = ActiveSegment::reopened(last, None, self.now_ms);
        let unwritten_indexes = report.unwritten_indexes.clone();
        let mut segments = Segments::new(&self.env, self.dir, closed, active, unwritten_indexes);
        let snapshots = self.usable_snapshots(listing, first_base, end, scanned)?;
        let point = self.known.recovery_point;
        if !self.known.clean_shutdown && snapshots.contains(&point) {
            self.sync_snapshot(point).await.map_err(|error| self.io(error))?;
        }
        let span = ReplayRange {
            end,
            // An entry is written before its marker, so a crash may leave one although the log is whole.
            rewrite_from: (scanned || !self.known.clean_shutdown).then_some(self.replay_start(end)),
            synced_by_owner: self.known.synced_by_owner,
            now_ms: self.now_ms,
            expiration_ms: self.config.producer_id_expiration_ms,
        };
        let restored =
            self.restore_transactions(&mut segments, listing, recorded, &snapshots, &span).await;
        let restored = restored.map_err(|error| self.unreadable(error))?;
        // After a scan the log needs a checkpoint before its recovery point may rise.
        let recovery_point =
            if scanned { self.known.recovery_point.clamp(start, end) } else { end };
        let mut pending_checkpoint = PendingCheckpoint::recovered(
            index_files.unwrap_or_default(),
            restored.snapshots,
            restored.replayed_bytes,
        );
        if has_empty_epoch {
            pending_checkpoint.on_empty_epoch_in_file();
        }
        if epochs.truncate_start(start) || epochs_changed {
            pending_checkpoint.on_epochs_changed();
        }
        // After a crash the names of the newest files may not be durable, nor the removal of truncated ones.
        let directory = !self.known.clean_shutdown;
        let parent = directory && first_base >= self.known.recovery_point;
        (report.start, report.end) = (start, end);
        Ok(Log {
            config: self.config.clone(),
            segments,
            offsets: LogOffsets::recovered(start, end, recovery_point),
            epochs,
            producers: restored.producers,
            pending_flush: PendingFlush::recovered(directory, parent),
            pending_checkpoint,
            cleaned_end: self.known.cleaned_end,
            failed: false,
        })
    }

    /// Restores the producers, and the transaction index of each segment.
    async fn restore_transactions(
        &self,
        segments: &mut Segments<E>,
        listing: &LogFiles,
        recorded: &LogChecksums,
        snapshots: &[Offset],
        span: &ReplayRange,
    ) -> Result<RestoredProducers, ReadError> {
        let view = segments.view(span.end, [span.end; 2]);
        let restored = replay::restore_producers(&view, snapshots, span).await?;

        let mut recovery = TxnRecovery {
            opening: self,
            view: &view,
            restored: &restored,
            replayed_from: span.rewrite_from.unwrap_or(Offset(i64::MAX)),
            carried: None,
        };
        for at in 0..=view.closed.len() {
            let segment = view.segment(at);
            let files = listing.segments[&segment.base];
            let expected = recorded.txn_indexes.get(&segment.base.0).copied();
            if let Some(checksum) = recovery.recover(&segment, files, expected).await? {
                segments.set_txn_index(segment.base, checksum);
            }
        }
        Ok(restored)
    }

    fn unreadable(&self, error: ReadError) -> OpenError {
        match error {
            ReadError::Io(error) => self.io(error),
            ReadError::SegmentMissing => self.io(io::ErrorKind::NotFound.into()),
            ReadError::TxnIndex { base } => self.damaged(base, base, 0, error.to_string()),
            ReadError::Damaged { base, at } => {
                self.damaged(base, base, at, "no batch where one must be".to_owned())
            }
        }
    }

    /// Up to this offset, snapshots and transaction indexes are synced in a log that ends at `end`.
    ///
    /// A truncation leaves the recovery point one below its cut. If the cleaned batches end at that
    /// cut, an earlier checkpoint has covered them, and only the snapshot has their producers.
    fn replay_start(&self, end: Offset) -> Offset {
        let point = self.known.recovery_point;
        let is_cut_there = |cleaned: &Offset| cleaned.0 - 1 == point.0 && *cleaned <= end;
        self.known.cleaned_end.filter(is_cut_there).unwrap_or(point)
    }

    /// The snapshots that can be used. After a crash these are only the synced ones. The one at the first
    /// segment was synced before older segments were deleted.
    fn usable_snapshots(
        &self,
        listing: &LogFiles,
        first_base: Offset,
        end: Offset,
        scanned: bool,
    ) -> Result<Vec<Offset>, OpenError> {
        let synced = self.replay_start(end).max(first_base);
        let limit = if scanned { end.min(synced) } else { end };
        let above = listing.snapshots.partition_point(|&offset| offset <= limit);
        for &offset in &listing.snapshots[above..] {
            self.remove_snapshot(offset)?;
        }
        Ok(listing.snapshots[..above].to_vec())
    }

    fn remove_snapshot(&self, offset: Offset) -> Result<(), OpenError> {
        let path = segment_path(self.dir, offset, FileKind::Snapshot);
        listing::remove_if_exists(&self.env, &path).map_err(|error| self.io(error))
    }

    fn io(&self, error: io::Error) -> OpenError {
        OpenError::Io { dir: self.dir.to_owned(), error }
    }

    fn io_in_segment(&self, base: Offset, error: io::Error) -> OpenError {
        self.io(in_file(&segment_path(self.dir, base, FileKind::Log))(error))
    }

    fn damaged(&self, at: Offset, segment: Offset, position: u64, what: String) -> OpenError {
        let durable_end = self.known.durable_end.max(self.known.recovery_point);
        // A clean shutdown says that all was synced, and not how much that was.
        let durable_end = match self.synced_end {
            UNKNOWN_END => durable_end.max(at.plus(1)),
            synced_end => durable_end.max(synced_end),
        };
        OpenError::Damaged { dir: self.dir.to_owned(), durable_end, at, segment, position, what }
    }
}

/// Creates an empty log at `start`. Its first flush makes its directory durable as well.
fn create<E: Env>(
    env: &E,
    dir: &Path,
    topic_id: TopicId,
    config: &Arc<LogConfig>,
    start: Offset,
    now_ms: i64,
) -> io::Result<Log<E>> {
    let disk = env.disk();
    disk.create_dir_all(dir)?;
    write_identity(env, dir, topic_id)?;
    let mut active = ActiveSegment::new(start, now_ms);
    active.create(disk, dir)?;
    active.release();
    Ok(Log {
        config: config.clone(),
        segments: Segments::new(env, dir, Vec::new(), active, Arc::default()),
        offsets: LogOffsets::empty(start),
        epochs: LeaderEpochs::default(),
        producers: ProducerStates::default(),
        pending_flush: PendingFlush::created(),
        pending_checkpoint: PendingCheckpoint::created(),
        cleaned_end: None,
        failed: false,
    })
}

fn write_identity<E: Env>(env: &E, dir: &Path, topic_id: TopicId) -> io::Result<FileOf<E>> {
    let file = env.disk().open(&dir.join(PARTITION_METADATA_FILE), Open::OrCreate)?;
    file.set_len(0)?;
    file.write_at(0, &[IoSlice::new(partition_metadata::render(topic_id).as_bytes())])?;
    Ok(file)
}

/// Adds the name of the file to an error of the disk.
fn in_file(path: &Path) -> impl FnOnce(io::Error) -> io::Error {
    move |error| match path.file_name() {
        Some(name) if !is_out_of_resources(&error) => {
            io::Error::new(error.kind(), format!("{}: {error}", name.display()))
        }
        _ => error,
    }
}

/// Reads a text file. `None` if it does not exist, or is not text.
async fn read_text<E: Env>(env: &E, path: &Path) -> io::Result<Option<String>> {
    match env.disk().read(path, TEXT_BYTES_MAX).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => Ok(String::from_utf8(read.map_err(in_file(path))?.into()).ok()),
    }
}
