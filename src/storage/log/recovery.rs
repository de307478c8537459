//! Opens a log. After a clean shutdown this lists its files, and reads the end of the last segment. After a
//! crash it reads everything after the recovery point.
//!
//! An opening has several rounds, because what one changes is what the next one reads: the names in
//! the directory, the end of the log, its start, the producers, the transaction indexes, and the
//! missing sparse indexes. `opening` leads through them, and each has the same three parts.
//!
//! | Part | Does | Files |
//! |---|---|---|
//! | Observe | Lists and reads, and changes nothing | `observe`, `load`, `epochs`, `replay`, `txn_indexes` |
//! | Plan | Turns `facts` into `step`s, a request to read more, or a refusal, without a disk | `plan` |
//! | Execute | Carries the steps out in order | `execute`, `index_files`, `second_look` |
//!
//! Only a `cut` removes records. `recovery/tests` has the hard cases with their whole plans.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ottla_base::env::Env;
use ottla_base::env::disk::{Disk, Open};
use ottla_base::env::erased::disk::DynFile;
use ottla_base::env::erased::{Boxed, DynEnv};
use ottla_base::types::{LeaderEpoch, Offset, TopicId};

use self::facts::{Damage, LogFacts};
use self::opening::{Failure, Mode, Opening};
use self::step::FileName;
use crate::log::epochs::StaleLeaderEpoch;
use crate::log::segment::segment_path;
use crate::log::unwritten_indexes::UnwrittenIndexes;
use crate::log::verify::UNKNOWN_END;
use crate::log::write_error::is_out_of_resources;
use crate::log::{Log, LogConfig};

mod cut;
mod epochs;
mod execute;
pub(super) mod facts;
pub(super) mod index_files;
pub(super) mod load;
mod observe;
mod opening;
mod plan;
pub(super) mod replay;
mod second_look;
mod step;
#[cfg(test)]
mod tests;
mod txn_indexes;

/// What the checkpoints and the marks of its directory say of a log.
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
    /// The batches below this offset were synced, if not their indexes. Damage there is no torn
    /// write, so it must not cost the intact batches behind it.
    pub synced_end: Offset,
    /// Kafka has written the files last, so they may have whatever a killed Kafka leaves.
    pub is_from_kafka: bool,
}

impl CheckpointState {
    /// Whether the checkpoints name synced records behind `end`.
    pub(crate) fn has_synced_beyond(&self, end: Offset) -> bool {
        end < self.synced_end && self.synced_end != UNKNOWN_END
    }
}

pub struct RecoveredLog {
    pub log: Log,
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

impl Log {
    /// Opens the log at `dir`, or creates it. After a crash all remaining records are synced on return,
    /// unless the owner does that (`synced_by_owner`). Opening the log again gives the same result, also
    /// after an interruption.
    ///
    /// `state` must belong to this log, and not to an earlier one of the same name.
    ///
    /// The future is boxed because an `async` function is generated again wherever it is awaited,
    /// and recovery is the largest one.
    #[inline(never)]
    pub fn open(
        env: DynEnv,
        dir: &Path,
        topic_id: TopicId,
        config: Arc<LogConfig>,
        state: CheckpointState,
        now_ms: i64,
    ) -> Boxed<'_, Result<RecoveredLog, OpenError>> {
        Box::pin(async move {
            let known = LogFacts::new(topic_id, &config, state);
            let place = LogLocation { env, dir, config: &config };
            let mut opening = Opening::new(place, known, now_ms, Mode::Execute);

            let mut log = opening.open().await.map_err(|failure| explain(dir, &known, failure))?;
            log.assert_nothing_past_end();

            // The next checkpoint vouches for its start, and nothing else would flush it before.
            let Opening { report, corrupt_segments, .. } = opening;
            if report.created && known.log_start > Offset(0) && !state.synced_by_owner {
                log.flush().await.map_err(|error| explain(dir, &known, error.into()))?;
            }
            Ok(RecoveredLog { log, report, corrupt_segments })
        })
    }

    /// What `open` would do with the log at `dir`. This changes nothing.
    pub(crate) async fn preview(
        env: DynEnv,
        dir: &Path,
        topic_id: TopicId,
        config: Arc<LogConfig>,
        state: CheckpointState,
    ) -> Preview {
        let known = LogFacts::new(topic_id, &config, state);
        let place = LogLocation { env, dir, config: &config };
        let mut opening = Opening::new(place, known, 0, Mode::Preview);
        let opened = opening.open().await;

        let mut damage = Vec::from_iter(opening.corrupt_segments.iter().map(|base| {
            let file = FileName::records(*base);
            format!("keep a batch with a wrong checksum in {file}, which needs a repair")
        }));
        let end = opened.as_ref().ok().map(Log::end);
        damage.extend(end.filter(|end| state.has_synced_beyond(*end)).map(|end| {
            format!(
                "report that the synced records from offset {end} up to {} are missing",
                state.synced_end
            )
        }));

        let ending = match opened {
            Ok(_) => PreviewEnding::Opens,
            Err(Failure::Undecided) => PreviewEnding::Undecided,
            Err(failure) => PreviewEnding::Fails(explain(dir, &known, failure)),
        };
        let has_cut = opening.described.iter().any(|step| step.is_cut);
        let notable = opening.described.into_iter().filter(|step| step.is_notable);
        Preview { steps: notable.map(|step| step.text).collect(), has_cut, damage, ending }
    }

    /// Creates an empty log at `start`, in place of what `dir` may have of an earlier one. An interrupted call
    /// may be repeated.
    #[inline(never)]
    pub fn create_anew(
        env: DynEnv,
        dir: &Path,
        topic_id: TopicId,
        config: Arc<LogConfig>,
        start: Offset,
        now_ms: i64,
    ) -> Boxed<'_, Result<Log, OpenError>> {
        Box::pin(async move {
            let state = CheckpointState { log_start: start, ..CheckpointState::default() };
            let known = LogFacts::new(topic_id, &config, state);

            let place = LogLocation { env, dir, config: &config };
            let mut opening = Opening::new(place, known, now_ms, Mode::Execute);
            opening.replace().await.map_err(|failure| explain(dir, &known, failure))
        })
    }
}

/// What an opening would cut or rebuild.
pub(crate) struct Preview {
    pub steps: Vec<String>,
    pub has_cut: bool,
    /// A sentence for each loss that the opening would report, although it serves the log.
    pub damage: Vec<String>,
    pub ending: PreviewEnding,
}

pub(crate) enum PreviewEnding {
    Opens,
    /// What follows the steps can only be read once they are executed.
    Undecided,
    Fails(OpenError),
}

/// The directory of the log that is opened.
struct LogLocation<'a> {
    env: DynEnv,
    dir: &'a Path,
    config: &'a Arc<LogConfig>,
}

impl LogLocation<'_> {
    fn path(&self, file: &FileName) -> PathBuf {
        match file {
            &FileName::OfSegment { stage: step::Stage::Live, base, kind } => {
                segment_path(self.dir, base, kind)
            }
            FileName::OfSegment { .. } => self.dir.join(file.to_string()),
            FileName::Other(name) => self.dir.join(name),
        }
    }

    fn open(&self, file: &FileName) -> io::Result<DynFile> {
        self.env.disk().open(&self.path(file), Open::Existing)
    }
}

/// Adds the directory, and what the checkpoints have promised, to a failure.
fn explain(dir: &Path, known: &LogFacts, failure: Failure) -> OpenError {
    let dir = dir.to_owned();
    match failure {
        Failure::Io(error) => OpenError::Io { dir, error },
        Failure::Deleted => OpenError::Deleted { dir },
        Failure::OtherTopic(found) => {
            OpenError::TopicIdMismatch { dir, found, expected: known.topic_id }
        }
        Failure::Damaged(Damage { offset, segment, position, what }) => {
            // A clean shutdown says that all was synced, and not how much that was.
            let synced_end =
                if known.synced_end == UNKNOWN_END { offset.plus(1) } else { known.synced_end };
            let durable_end = known.durable_end.max(known.recovery_point).max(synced_end);
            OpenError::Damaged { dir, durable_end, at: offset, segment, position, what }
        }
        Failure::Undecided => unreachable!("only a preview leaves a step unexecuted"),
    }
}

/// Adds the name of the file to an error of the disk. A lack of resources keeps its error number,
/// by which the caller decides to wait.
fn in_file(file: Option<FileName>, error: io::Error) -> io::Error {
    match file {
        Some(file) if !is_out_of_resources(&error) => {
            io::Error::new(error.kind(), format!("{file}: {error}"))
        }
        _ => error,
    }
}
