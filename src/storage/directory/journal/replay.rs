//! Replays the journal at a start, before any log is recovered, and then removes it.
//!
//! | Durable step | A start after it |
//! |---|---|
//! | 1. Each batch is in its segment, or in a `-stray` directory if it does not fit there | replays again |
//! | 2. If the journal is stale, its marker says so | goes on with step 3 |
//! | 3. The journal is removed | recovers the logs |

use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ottla_base::{error, info, warn};

use super::file::GROWTH_BYTES_MAX;
use super::frame::Append;
use super::scan::{Contents, Damage, ForeignFile, StoredFile, scan};
use super::segment_replay::{read_readable, runs};
use super::{MARKER, SET_ASIDE_TEXT, file_path, generations, is_same_run, parse_marker};
use crate::directory::LogDirectory;
use crate::directory::batch_sync::sync_batch;
use crate::directory::error::{DirectoryError, io_error};
use crate::directory::name::{LogState, TopicPartition};
use crate::directory::reserve::ReserveUse;
use crate::directory::startup::Copies;
use crate::env::disk::{Disk, File, Open};
use crate::env::erased::disk::{DynDisk, DynFile};
use crate::log::atomic_write;
use crate::log::flush_batch::FlushBatch;
use crate::log::parallel::try_each;
use crate::log::partition_metadata::{self, PARTITION_METADATA_FILE};
use crate::log::segment::{FileKind, parse_name, segment_path};
use crate::protocol::records::batch::BatchHeader;
use crate::types::bound::Bound;
use crate::types::{Offset, TopicId};

/// No file is longer.
const FILE_BYTES_MAX: usize = Bound::JournalFileBytes.in_production()
    + 2 * Bound::JournalFrameBytes.in_production()
    + GROWTH_BYTES_MAX as usize;

const NO_OFFSETS: Range<Offset> = Offset(0)..Offset(0);

struct Replay<'a> {
    directory: &'a LogDirectory,
    disk: &'a DynDisk,
    /// A later process has used the segments, so nothing is written to them.
    is_stale: bool,
    /// Without the marker, the operator accepts the loss of what cannot be read.
    is_marked: bool,
}

/// What has become of a segment that the journal names.
enum Target {
    /// Batches with these offsets may be written to it.
    Found(Range<Offset>),
    /// Retention has deleted it, which is the only change that needs no void.
    Expired,
    /// The segment or its log is gone, or the name belongs to another topic.
    Missing,
}

/// The files of a journal, as a start finds them.
struct StoredJournal {
    generations: Vec<u64>,
    files: Vec<StoredFile>,
    is_marked: bool,
    /// An earlier start was interrupted while it removed this journal as stale.
    is_set_aside: bool,
    /// The generations of the process that has written the marker.
    expected: Range<u64>,
}

/// Replays the journals of a node. After an error, a directory that `may_fail` is offline.
/// `unopened` is the error of a further directory, which has failed before.
///
/// Another program has served all logs of the node without the records of the journals. A part of
/// them could reopen a transaction that its coordinator has forgotten, so one sign makes all journals
/// of the same run stale. A directory that was offline may have the journal of an earlier run.
pub(crate) async fn replay_all(
    directories: &[Arc<LogDirectory>],
    unopened: Option<&DirectoryError>,
    copies: Copies,
    may_fail: impl Fn(&Path) -> bool,
) -> Result<(), DirectoryError> {
    let take_offline = |directory: &LogDirectory, error: DirectoryError| {
        if !may_fail(directory.files.path()) {
            return Err(error);
        }
        directory.flusher.take_offline(io::Error::other(error));
        Ok(())
    };

    // The replay of a node's only directory finds the signs itself.
    let is_alone = directories.len() == 1 && unopened.is_none();
    let mut failure = unopened.map(ToString::to_string);
    let mut stale_runs = Vec::new();
    let mut with_sign = Vec::new();
    let mut without_sign = Vec::new();
    for directory in directories {
        let found = if is_alone { Ok(None) } else { stale_run_in(directory).await };
        match found {
            Ok(Some(run)) => {
                stale_runs.push(run);
                with_sign.push(directory);
            }
            Ok(None) => without_sign.push(directory),
            Err(error) => {
                failure = Some(error.to_string());
                take_offline(directory, error)?;
            }
        }
    }

    if with_sign.is_empty() {
        for directory in without_sign {
            replay(directory, copies).await.or_else(|error| take_offline(directory, error))?;
        }
        return Ok(());
    }

    // No journal may outlast the signs, or a later start would replay it. So no directory may fail,
    // and those with a sign come last.
    if let Some(failure) = failure {
        let why = format!(
            "another program has used this node after a crash, so the journals of all its log \
             directories must be set aside together. Repair the one that has failed, or remove it \
             from log.dirs for good: {failure}"
        );
        return Err(refusal(with_sign[0].files.path(), &why));
    }
    for directory in without_sign.into_iter().chain(with_sign) {
        replay_or_keep(directory, copies, &stale_runs).await?;
    }
    Ok(())
}

/// For a directory whose node has no sign of another program in any other one.
pub async fn replay(directory: &LogDirectory, copies: Copies) -> Result<(), DirectoryError> {
    replay_or_keep(directory, copies, &[]).await
}

/// The run of the directory's journal, if the directory has a sign of another program.
async fn stale_run_in(directory: &LogDirectory) -> Result<Option<u64>, DirectoryError> {
    let Some(journal) = StoredJournal::read(directory).await? else { return Ok(None) };

    let contents = journal.scan(directory)?;
    let has_sign = Replay::of(directory, &journal).finds_other_program(&contents).await?;
    Ok(has_sign.then(|| journal.run()))
}

async fn replay_or_keep(
    directory: &LogDirectory,
    copies: Copies,
    stale_runs: &[u64],
) -> Result<(), DirectoryError> {
    let disk = directory.files.disk();
    let path = directory.files.path();
    let Some(journal) = StoredJournal::read(directory).await? else { return Ok(()) };
    if journal.is_set_aside {
        return journal.remove(directory, true).await;
    }
    let contents = journal.scan(directory)?;

    // Without the marker, the journal was being created or removed, or the operator accepts a loss.
    if let Some(damage) = contents.damage.filter(|_| journal.is_marked) {
        report(path, damage, copies)?;
    } else if contents.has_invalid_frame {
        warn!(directory = %path.display(),
            "a flush in the journal is incomplete, and is not replayed. A crash leaves one that \
            nobody has acknowledged; a failing disk may have damaged an acknowledged one");
    }

    let mut replay = Replay::of(directory, &journal);
    replay.is_stale = stale_runs.iter().any(|&run| is_same_run(run, journal.run()))
        || matches!(contents.damage, Some(Damage::Outdated { .. }))
        || replay.finds_other_program(&contents).await?;

    let segments = contents.by_segment();
    let written = try_each(&segments, |appends| replay.segment(appends)).await?;

    let mut batch = FlushBatch::default();
    written.into_iter().flatten().for_each(|file| batch.add_file(file));
    sync_batch(disk, path, &batch).await.map_err(io_error("sync the segments in", path))?;

    journal.remove(directory, replay.is_stale).await?;
    info!(directory = %path.display(), segments = segments.len(), "journal replayed");
    Ok(())
}

impl StoredJournal {
    async fn read(directory: &LogDirectory) -> Result<Option<StoredJournal>, DirectoryError> {
        let disk = directory.files.disk();
        let path = directory.files.path();
        let marker = path.join(MARKER);
        let is_marked = disk.exists(&marker).map_err(io_error("look at", &marker))?;
        let generations = generations(disk, path).map_err(io_error("list", path))?;
        if !is_marked && generations.is_empty() {
            return Ok(None);
        }

        let files = read_files(disk, path, &generations, is_marked).await?;
        let marker_text = match atomic_write::read(disk, &marker).await {
            // Only the marker tells a lost file from the removal of a stale journal.
            Err(error) if files.len() < 2 => return Err(io_error("read", &marker)(error)),
            read => read.ok().flatten(),
        };

        let expected = marker_text.as_deref().and_then(parse_marker).unwrap_or(0..u64::MAX);
        let is_set_aside = marker_text.as_deref() == Some(SET_ASIDE_TEXT);
        Ok(Some(StoredJournal { generations, files, is_marked, is_set_aside, expected }))
    }

    async fn remove(&self, directory: &LogDirectory, is_stale: bool) -> Result<(), DirectoryError> {
        let disk = directory.files.disk();
        let path = directory.files.path();
        let reserve = directory.flusher.reserve();

        let removed = match is_stale {
            true => super::remove_stale(disk, path, &self.generations, reserve).await,
            false => super::remove(disk, path, &self.generations).await,
        };
        removed.map_err(io_error("remove the journal of", path))
    }

    /// Any generation of the run that has written this journal.
    fn run(&self) -> u64 {
        self.generations.first().copied().unwrap_or(self.expected.start)
    }

    fn scan(&self, directory: &LogDirectory) -> Result<Contents<'_>, DirectoryError> {
        scan(&self.files, directory.files.id(), self.expected.clone())
            .map_err(|file| foreign(directory.files.path(), file))
    }
}

async fn read_files(
    disk: &DynDisk,
    directory: &Path,
    generations: &[u64],
    is_marked: bool,
) -> Result<Vec<StoredFile>, DirectoryError> {
    if generations.len() > 2 {
        let why = "there are more than two files journal-*. Move those away that were copied here";
        return Err(refusal(directory, why));
    }

    let mut files = Vec::new();
    for &generation in generations {
        let path = file_path(directory, generation);
        let file = disk.open(&path, Open::Existing).map_err(io_error("open", &path))?;
        let read =
            read_readable(&file, 0, FILE_BYTES_MAX).await.map_err(io_error("read", &path))?;
        if let Some(error) = read.error.filter(|_| is_marked) {
            return Err(io_error("read", &path)(unreadable(directory, &error)));
        }
        files.push(StoredFile { generation, bytes: read.bytes });
    }
    Ok(files)
}

/// The error may pass, so the journal stays.
fn unreadable(directory: &Path, error: &io::Error) -> io::Error {
    let marker = directory.join(MARKER);
    io::Error::other(format!(
        "{error}. Check the disk, or remove {} to start with the records that can be read",
        marker.display()
    ))
}

fn refusal(directory: &Path, why: &str) -> DirectoryError {
    io_error("replay the journal of", directory)(io::Error::other(why))
}

fn foreign(path: &Path, ForeignFile { generation, directory }: ForeignFile) -> DirectoryError {
    let file = file_path(path, generation);
    let why = format!(
        "{} belongs to directory.id={directory}. Move it to that log directory, and put this \
         directory's own journal back",
        file.display()
    );
    refusal(path, &why)
}

/// In a cluster the start goes on: after a crash, each replica waits for a peer to confirm it.
fn report(directory: &Path, damage: Damage, copies: Copies) -> Result<(), DirectoryError> {
    if copies == Copies::OnlyHere {
        let why = format!(
            "{damage}, so acknowledged records may be lost. Nothing was changed. Put the journal \
             back, or remove {} to start with the records that remain",
            directory.join(MARKER).display()
        );
        return Err(refusal(directory, &why));
    }

    error!(directory = %directory.display(), %damage,
        "the journal is incomplete: check the disk. The last records of any log in this directory \
        may be lost, unless another replica has them");
    Ok(())
}

/// The last offset of the appends to one segment.
fn last_offset(appends: &[Append<'_>]) -> io::Result<Offset> {
    let mut rest = appends.last().expect("a segment is named by an append").batches;
    loop {
        let header = BatchHeader::parse(rest).map_err(io::Error::other)?;
        rest = rest.get(header.size_bytes() as usize..).unwrap_or_default();
        if rest.is_empty() {
            return Ok(header.last_offset());
        }
    }
}

impl Replay<'_> {
    fn of<'a>(directory: &'a LogDirectory, journal: &StoredJournal) -> Replay<'a> {
        let disk = directory.files.disk();
        Replay { directory, disk, is_stale: false, is_marked: journal.is_marked }
    }

    fn name_of(&self, append: &Append<'_>) -> Result<TopicPartition, DirectoryError> {
        let name = append.name;
        let parsed = TopicPartition::parse(name).filter(|_| !name.contains('/'));
        parsed.ok_or_else(|| {
            refusal(self.directory.files.path(), &format!("it names the log {name:?}"))
        })
    }

    fn path_of(&self, name: &TopicPartition, segment: Offset) -> PathBuf {
        segment_path(&self.directory.files.log_path(name), segment, FileKind::Log)
    }

    async fn finds_other_program(&self, contents: &Contents<'_>) -> Result<bool, DirectoryError> {
        // A clean shutdown of ours leaves no journal, so Kafka or an earlier release has made this one.
        if self.directory.files.has_clean_shutdown()? {
            return Ok(true);
        }
        // After a lost void, our own records would look like another program's.
        if contents.damage.is_some() {
            return Ok(false);
        }

        let segments = contents.by_segment();
        let met =
            try_each(&segments, |appends| self.meets_other_records(appends, contents)).await?;
        Ok(met.contains(&true))
    }

    /// Whether another program has written where these appends to one segment belong.
    async fn meets_other_records(
        &self,
        appends: &[Append<'_>],
        contents: &Contents<'_>,
    ) -> Result<bool, DirectoryError> {
        let name = self.name_of(&appends[0])?;

        // A corrupt last frame may be the void of a topic that we have deleted and created again.
        let (topic, _) = appends[0].log;
        if contents.has_invalid_frame && self.has_other_topic(&name, topic).await {
            return Ok(false);
        }

        let path = self.path_of(&name, appends[0].segment);
        if self.has_rolled_within(&name, appends).map_err(io_error("look beside", &path))? {
            return Ok(true);
        }

        let file = match self.disk.open(&path, Open::Existing) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            opened => opened.map_err(io_error("open", &path))?,
        };

        for run in runs(appends) {
            let placed = run.place(&file, &NO_OFFSETS).await;
            if placed.map_err(io_error("read", &path))?.meets_other_records {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Our own next segment begins after these appends.
    fn has_rolled_within(&self, name: &TopicPartition, appends: &[Append<'_>]) -> io::Result<bool> {
        let last = last_offset(appends)?;
        Ok(self.bases_of(name)?.iter().any(|base| appends[0].segment < *base && *base <= last))
    }

    /// The base offsets of the segments of a log, ascending.
    fn bases_of(&self, name: &TopicPartition) -> io::Result<Vec<Offset>> {
        let entries = match self.disk.list(&self.directory.files.log_path(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            listed => listed?,
        };

        let files = entries.iter().filter_map(|entry| parse_name(&entry.name));
        Ok(files.filter(|(_, kind)| *kind == FileKind::Log).map(|(base, _)| base).collect())
    }

    /// Replays the appends to one segment. Returns its file, which the caller syncs.
    async fn segment(&self, appends: &[Append<'_>]) -> Result<Option<DynFile>, DirectoryError> {
        let name = self.name_of(&appends[0])?;
        let path = self.path_of(&name, appends[0].segment);

        let reserve = self.directory.flusher.reserve();
        loop {
            match self.write_segment(&name, &path, appends).await {
                Err(error) if reserve.release_if_full(&error, ReserveUse::Shutdown) => {}
                done => return done.map_err(io_error("replay the journal into", &path)),
            }
        }
    }

    async fn write_segment(
        &self,
        name: &TopicPartition,
        path: &Path,
        appends: &[Append<'_>],
    ) -> io::Result<Option<DynFile>> {
        let Append { log: (topic, _), segment, .. } = appends[0];
        let mut unplaced = Vec::new();
        let file = match self.find(name, topic, segment).await? {
            Target::Expired => None,
            Target::Missing => {
                appends.iter().for_each(|append| unplaced.extend_from_slice(append.batches));
                None
            }
            Target::Found(writable) => {
                let file = self.disk.open(path, Open::Existing)?;
                for run in runs(appends) {
                    let placement = run.place(&file, &writable).await?;
                    if let Some(error) = placement.read_error.as_ref().filter(|_| self.is_marked) {
                        return Err(unreadable(self.directory.files.path(), error));
                    }

                    run.write(&file, &placement)?;
                    unplaced.extend(placement.unplaced);
                }
                Some(file)
            }
        };

        if !unplaced.is_empty() {
            self.keep(name, &unplaced).await?;
        }
        Ok(file)
    }

    async fn find(
        &self,
        name: &TopicPartition,
        topic: TopicId,
        base: Offset,
    ) -> io::Result<Target> {
        if self.has_other_topic(name, topic).await {
            return Ok(Target::Missing);
        }

        // Another program's retention has judged the segment without the records of the journal.
        let may_expire = !self.is_stale && !self.directory.was_foreign;
        let bases = self.bases_of(name)?;
        let at = match bases.binary_search(&base) {
            Ok(at) => at,
            Err(0) if may_expire && !bases.is_empty() => return Ok(Target::Expired),
            Err(_) => return Ok(Target::Missing),
        };

        // Batches below the recovery point were synced in place, and may have been compacted since.
        let start = self.directory.startup_offsets(name).unwrap_or_default().recovery_point;
        let end = bases.get(at + 1).copied().unwrap_or(Offset(i64::MAX));
        Ok(Target::Found(if self.is_stale { NO_OFFSETS } else { start..end }))
    }

    async fn has_other_topic(&self, name: &TopicPartition, topic: TopicId) -> bool {
        let dir = self.directory.files.log_path(name);
        self.topic_in(&dir).await.is_some_and(|found| found != topic)
    }

    /// `None` if the file is damaged, which the recovery of the log deals with.
    async fn topic_in(&self, dir: &Path) -> Option<TopicId> {
        let text =
            atomic_write::read(self.disk, &dir.join(PARTITION_METADATA_FILE)).await.ok()??;
        partition_metadata::parse(str::from_utf8(&text).ok()?)
    }

    /// The journal may have the last copy of these batches.
    async fn keep(&self, name: &TopicPartition, batches: &[u8]) -> io::Result<()> {
        let from = BatchHeader::parse(batches).map_err(io::Error::other)?.base_offset();
        let stray = self.directory.files.new_path(name, LogState::Stray);
        self.disk.create_dir_all(&stray)?;

        let created = self.disk.open(&segment_path(&stray, from, FileKind::Log), Open::New);
        let written =
            created.and_then(|file| file.write_at(0, &[IoSlice::new(batches)]).map(|()| file));
        // Each retry on a full disk would otherwise leave a part.
        let file = written.inspect_err(|_| _ = self.disk.remove_dir_all(&stray))?;

        file.sync().await?;
        self.disk.sync_dir(&stray).await?;
        self.directory.files.sync_names().await?;

        error!(log = %name, %from, kept_in = %stray.display(),
            "records of the journal do not fit their log, because a file is damaged or another \
            program has changed the log; a copy is kept");
        Ok(())
    }
}
