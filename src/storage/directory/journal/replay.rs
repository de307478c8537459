//! Replays the journal at a start, before any log is recovered, and then removes it.
//!
//! A first pass finds voids and damage, `decision` says what follows, and a second pass writes.
//! Each pass holds one full frame in memory, or as many small ones as fit into its size.
//!
//! | Durable step | A start after it |
//! |---|---|
//! | 1. Each batch is in its segment, or in a `-stray` directory if it does not fit there | replays again |
//! | 2. The journal is removed | recovers the logs |

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use ottla_base::env::Env;
use ottla_base::env::disk::{Disk, File, Open};
use ottla_base::limits::bound::Bound;
use tracing::{error, info, warn};

use super::decision::{Action, Found, Loss, Marker, Refusal, decide};
use super::frame::{Append, BLOCK_BYTES, Entry, UncheckedFrame};
use super::scan::{Outline, Position, Scan, Span};
use super::segment_replay::read_readable;
use super::target::{SegmentId, Target};
use super::{MARKER, file_path, generations, parse_marker, unreadable};
use crate::directory::LogDirectory;
use crate::directory::batch_sync::sync_batch;
use crate::directory::error::{DirectoryError, io_error};
use crate::directory::files::DirectoryFiles;
use crate::directory::meta_properties::Access;
use crate::directory::startup::Copies;
use crate::log::atomic_write;
use crate::log::flush_batch::FlushBatch;
use crate::log::parallel::try_each;

/// Small frames are read together, also where the bound of a frame is less than a block.
const SPAN_BYTES_MIN: usize = 8 * BLOCK_BYTES;

/// Afterwards the directory has no journal. After an error, the journal still has all records that
/// the segments lack.
pub async fn replay(directory: &LogDirectory, copies: Copies) -> Result<(), DirectoryError> {
    let files = &directory.files;
    let disk = files.disk();
    let path = files.path();

    let marker = marker(files)?;
    let generations = generations(disk, path).map_err(io_error("list", path))?;
    let (found, outline) = scan(files, &generations).await?;

    match decide(marker, found, copies) {
        Action::Skip => return remove_mark_if_locked(files).await,
        Action::Refuse(refusal) => return Err(explain(path, refusal)),
        Action::Replay(loss) => report(path, loss),
    }

    // A clean stop leaves no journal. So a mark of one is left over, and the logs need recovery.
    files.take_clean_shutdown().await?;

    let mut segments = Vec::new();
    for (&log, journaled) in &outline.logs {
        segments.extend(journaled.segments.iter().map(|&base| SegmentId { log, base }));
    }
    for group in segments.chunks(directory.unsynced_logs_max) {
        write_segments(directory, marker, &outline, group).await?;
    }

    let removed = super::remove(disk, path, &generations).await;
    removed.map_err(io_error("remove the journal of", path))?;
    info!(directory = %path.display(), segments = segments.len(), "journal replayed");
    Ok(())
}

/// The names of the logs into which `replay` would write. It changes nothing, and fails as that would.
pub(in crate::directory) async fn journaled_logs(
    files: &DirectoryFiles,
    copies: Copies,
) -> Result<BTreeSet<String>, DirectoryError> {
    let path = files.path();
    let generations = generations(files.disk(), path).map_err(io_error("list", path))?;
    let (found, outline) = scan(files, &generations).await?;

    match decide(marker(files)?, found, copies) {
        Action::Refuse(refusal) => Err(explain(path, refusal)),
        Action::Skip | Action::Replay(_) => {
            Ok(outline.logs.into_values().map(|log| log.name).collect())
        }
    }
}

fn marker(files: &DirectoryFiles) -> Result<Marker, DirectoryError> {
    let path = files.path();
    let is_marked = files.disk().exists(&path.join(MARKER)).map_err(io_error("look at", path))?;
    Ok(if is_marked { Marker::Present } else { Marker::Absent })
}

/// A clean stop unlocks a directory before it marks it, unless another one has failed. So a mark
/// beside the lock may be left over, and the logs need recovery.
async fn remove_mark_if_locked(files: &DirectoryFiles) -> Result<(), DirectoryError> {
    if files.access() == Access::Locked {
        files.take_clean_shutdown().await?;
    }
    Ok(())
}

/// The first pass.
async fn scan(
    files: &DirectoryFiles,
    generations: &[u64],
) -> Result<(Found, Outline), DirectoryError> {
    // A marker that cannot be read disowns no file.
    let marker_text = match generations {
        [] => None,
        _ => atomic_write::read(files.disk(), &files.path().join(MARKER)).await.ok().flatten(),
    };
    let expected = marker_text.as_deref().and_then(parse_marker).unwrap_or(0..u64::MAX);

    let span_bytes_max = files.env().bound(Bound::JournalFrameBytes).max(SPAN_BYTES_MIN);
    let mut scan = Scan::new(files.id(), generations, expected, span_bytes_max);
    for &generation in generations {
        let path = file_path(files.path(), generation);
        let file = files.disk().open(&path, Open::Existing).map_err(io_error("open", &path))?;
        let file_len = file.len().map_err(io_error("read", &path))? as usize;

        let mut next = Some(0..SPAN_BYTES_MIN);
        while let Some(part) = next {
            let read = read_readable(&file, part.start as u64, part.len()).await;
            let mut read = read.map_err(io_error("read", &path))?;
            if let Some(error) = read.error {
                scan.on_read_error(generation, error.to_string());
            }

            // The pass must also end if somebody changes the length of the file meanwhile.
            read.bytes.resize(part.end.min(file_len) - part.start, 0);
            next = scan.on_read(Position { generation, at: part.start }, &read.bytes, file_len);
        }
    }
    Ok(scan.finish())
}

/// The second pass, for as many segments as may be unsynced at once.
async fn write_segments(
    directory: &LogDirectory,
    marker: Marker,
    outline: &Outline,
    segments: &[SegmentId],
) -> Result<(), DirectoryError> {
    let env = directory.files.env();
    let disk = directory.files.disk();
    let path = directory.files.path();
    let open = |id: &SegmentId| Target::open(directory, &outline.logs[&id.log].name, *id);
    let targets = try_each(segments, open).await?;

    for span in &outline.spans {
        let journal = file_path(path, span.start.generation);
        let file = disk.open(&journal, Open::Existing).map_err(io_error("open", &journal))?;
        let read = read_readable(&file, span.start.at as u64, span.len).await;
        let read = read.map_err(io_error("read", &journal))?;

        let Some(appends) = appends_in(span, &read.bytes, outline, segments) else {
            let changed = || io::Error::other("two reads gave different bytes. Check the disk");
            return Err(io_error("read", &journal)(read.error.unwrap_or_else(changed)));
        };
        let appends = Vec::from_iter(appends);
        try_each(&appends, |(index, appends)| targets[*index].write(appends, marker)).await?;
    }

    let mut batch = FlushBatch::default();
    targets.into_iter().filter_map(Target::into_file).for_each(|file| batch.add_file(file));
    sync_batch(env, path, &batch).await.map_err(io_error("sync the segments in", path))
}

/// The appends that are not void, by the index of their segment. `None` if a frame is not intact.
fn appends_in<'a>(
    span: &Span,
    bytes: &'a [u8],
    outline: &Outline,
    segments: &[SegmentId],
) -> Option<BTreeMap<usize, Vec<Append<'a>>>> {
    assert!(segments.is_sorted(), "a binary search finds each segment");
    let mut appends: BTreeMap<usize, Vec<Append<'a>>> = BTreeMap::new();

    let mut within = 0;
    while within < span.len {
        let rest = bytes.get(within..)?;
        let frame = UncheckedFrame::parse(rest)?;
        let position = Position { at: span.start.at + within, ..span.start };

        for entry in frame.entries(rest)? {
            let Entry::Append(append) = entry else { continue };
            let id = SegmentId { log: append.log, base: append.segment };
            if let Ok(index) = segments.binary_search(&id)
                && position >= outline.logs[&id.log].first_frame
            {
                appends.entry(index).or_default().push(append);
            }
        }
        within += frame.padded_bytes();
    }
    Some(appends)
}

fn explain(directory: &Path, refusal: Refusal) -> DirectoryError {
    let why = match refusal {
        Refusal::Misplaced(files) => io::Error::other(files),
        Refusal::Unreadable(file) => unreadable(directory, &file),
        Refusal::Damaged(damage) => io::Error::other(format!(
            "{damage}, so acknowledged records may be lost. Nothing was changed. Put the journal \
             back, or remove {} to start with the records that remain",
            directory.join(MARKER).display()
        )),
    };
    io_error("replay the journal of", directory)(why)
}

fn report(directory: &Path, loss: Loss) {
    let directory = directory.display();
    match loss {
        Loss::NotReported => {}
        Loss::LastFlush => {
            warn!(%directory,
                "a flush in the journal is incomplete, and is not replayed. A crash leaves one that \
                nobody has acknowledged; a failing disk may have damaged an acknowledged one");
        }
        Loss::AnyRecords(damage) => {
            error!(%directory, %damage,
                "the journal is incomplete: check the disk. The last records of any log in this \
                directory may be lost, unless another replica has them");
        }
    }
}
