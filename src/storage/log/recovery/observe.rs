//! Lists and reads the files of a log, and returns facts. It changes nothing.

use std::io;

use ottla_base::env::Env;
use ottla_base::env::disk::{Disk, File};
use ottla_base::types::{Offset, TopicId};

use super::cut::Evidence;
use super::facts::{Flaw, LoadedSegment, LogFacts, LogFiles, SegmentFiles};
use super::plan::batch;
use super::plan::closed::Need;
use super::plan::end::{self, AfterLastBatch, Scan};
use super::plan::names::{Names, Swap};
use super::step::{FileName, Stage};
use super::{LogLocation, in_file, load};
use crate::log::checksums::{CHECKSUMS_FILE, LogChecksums};
use crate::log::derive::SegmentDeriver;
use crate::log::epochs::LeaderEpochs;
use crate::log::producer_state::ProducerStates;
use crate::log::read::{ReadError, ignore_unreadable};
use crate::log::scan::{BatchScanner, Step};
use crate::log::segment::FileKind;
use crate::log::unopened::has_intact_batch_from;
use crate::log::verify::UNKNOWN_END;
use crate::log::{old_format, partition_metadata};

/// The largest text file in the directory of a log.
const TEXT_BYTES_MAX: u32 = 16 << 20;

pub fn names(place: &LogLocation<'_>) -> io::Result<Names> {
    let entries = place.env.disk().list(place.dir)?.into_iter();
    Ok(Names::new(entries.filter(|entry| !entry.is_dir).map(|entry| entry.name)))
}

/// `None` if a crash has interrupted the creation of the log, or if it is from a time before topics
/// had ids.
pub async fn topic_id(place: &LogLocation<'_>) -> io::Result<Option<TopicId>> {
    let text = text(place, FileName::topic_id()).await?;
    Ok(text.as_deref().and_then(partition_metadata::parse))
}

/// A corrupt file counts as none.
pub async fn checksums(place: &LogLocation<'_>, files: &LogFiles) -> io::Result<LogChecksums> {
    if !files.has_checksums {
        return Ok(LogChecksums::default());
    }

    let text = ignore_unreadable(text(place, FileName::Other(CHECKSUMS_FILE.to_owned())).await)?;
    Ok(text.as_deref().and_then(LogChecksums::parse).unwrap_or_default())
}

/// `None` if the file does not exist, or is not text.
pub async fn text(place: &LogLocation<'_>, file: FileName) -> io::Result<Option<String>> {
    match place.env.disk().read(&place.path(&file), TEXT_BYTES_MAX).await {
        Ok(bytes) => Ok(String::from_utf8(bytes.into()).ok()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(in_file(Some(file), error)),
    }
}

/// Finds the end of the records that are ready to replace the segment at `base`.
pub async fn swap(place: &LogLocation<'_>, base: Offset) -> io::Result<Swap> {
    let file = FileName::OfSegment { stage: Stage::Swap, base, kind: FileKind::Log };
    let records = place.open(&file)?;
    let file_bytes = records.len()?;

    let mut scanner = BatchScanner::new(records, 0, file_bytes);
    let mut end = base;
    let flaw = loop {
        match scanner.header().await? {
            Step::Batch(batch) => {
                end = batch.next_offset();
                scanner.skip(&batch);
            }
            Step::End => break None,
            Step::Invalid(error) => break Some(Flaw::Corrupt(error)),
        }
    };
    Ok(Swap { base, evidence: Evidence { file, end, position: scanner.at(), file_bytes, flaw } })
}

pub async fn tail(
    place: &LogLocation<'_>,
    base: Offset,
    files: SegmentFiles,
    limit: Option<Offset>,
) -> io::Result<LoadedSegment> {
    let loaded = load::load_tail(&place.env, place.dir, base, files, place.config, limit).await;
    loaded.map_err(|error| in_file(Some(FileName::records(base)), error))
}

/// Verifies the segments at `bases`, up to the first break. `epochs` learns those of their batches.
pub async fn scan(
    place: &LogLocation<'_>,
    known: &LogFacts,
    files: &LogFiles,
    bases: &[Offset],
    epochs: &mut LeaderEpochs,
) -> io::Result<Scan> {
    let mut segments: Vec<LoadedSegment> = Vec::new();
    for (at, &base) in bases.iter().enumerate() {
        if segments.last().is_some_and(|before| !end::continues(known, before, base)) {
            break;
        }

        let next = bases.get(at + 1).copied();
        let loaded = load::scan_segment(place, known, base, files.segments[&base], next, epochs);
        segments.push(loaded.await.map_err(|error| in_file(Some(FileName::records(base)), error))?);
    }

    let first_base = *files.segments.keys().next().expect("a scanned log has a segment");
    let unreached = bases[segments.len()..].to_vec();
    let mut scan = Scan { first_base, segments, unreached, behind: AfterLastBatch::NotSearched };
    if is_followed_by_old_format(place, scan.last()).await {
        scan.behind = AfterLastBatch::OldFormat;
    }
    Ok(scan)
}

async fn is_followed_by_old_format(place: &LogLocation<'_>, last: &LoadedSegment) -> bool {
    // A sector that cannot be read is damage, on which the other facts decide.
    let path = place.path(&FileName::records(last.base));
    last.flaw.is_some()
        && old_format::is_at(place.env.disk(), &path, last.size).await.unwrap_or(false)
}

pub async fn behind(
    place: &LogLocation<'_>,
    known: &LogFacts,
    scan: &Scan,
) -> io::Result<AfterLastBatch> {
    let last = scan.last();
    let bases = [&[last.base], &scan.unreached[..]].concat();

    let has_gaps = known.may_have_gaps();
    let search = has_intact_batch_from(&place.env, place.dir, has_gaps, &bases, last.size);
    Ok(if search.await? { AfterLastBatch::IntactBatch } else { AfterLastBatch::NoIntactBatch })
}

/// `next` is the base of the following segment.
pub async fn closed_segment(
    place: &LogLocation<'_>,
    known: &LogFacts,
    need: Need,
    base: Offset,
    files: SegmentFiles,
    next: Offset,
) -> io::Result<LoadedSegment> {
    let loaded = match need {
        Need::AllBatches => whole_segment(place, base).await,
        Need::LastBatches => {
            let mut epochs = LeaderEpochs::default();
            load::scan_segment(place, known, base, files, Some(next), &mut epochs).await
        }
    };
    loaded.map_err(|error| in_file(Some(FileName::records(base)), error))
}

/// Derives the offset index and the time index of a closed segment. The third index needs the
/// producers, so `txn_indexes` derives that one later.
pub async fn whole_segment(place: &LogLocation<'_>, base: Offset) -> io::Result<LoadedSegment> {
    let records = place.open(&FileName::records(base))?;
    let file_bytes = records.len()?;
    let interval_bytes = place.config.index_interval_bytes;
    let mut deriver = SegmentDeriver::new(base, ProducerStates::default(), interval_bytes);

    let flaw = match deriver.read(&records, file_bytes, UNKNOWN_END, UNKNOWN_END).await {
        Ok(()) => None,
        Err(ReadError::Io(error)) => return Err(error),
        Err(_) => {
            let scanner = BatchScanner::new(records, deriver.size(), file_bytes);
            flaw_at(scanner, deriver.end()).await?
        }
    };
    Ok(LoadedSegment {
        size: deriver.size(),
        file_bytes,
        end: deriver.end(),
        flaw,
        index: deriver.finish().index,
        ..LoadedSegment::empty(base)
    })
}

/// Why the bytes at the scanner's position cannot follow the batch that ends at `end`.
async fn flaw_at<F: File>(mut scanner: BatchScanner<F>, end: Offset) -> io::Result<Option<Flaw>> {
    Ok(match scanner.header().await? {
        Step::End => None,
        Step::Invalid(error) => Some(Flaw::Corrupt(error)),
        Step::Batch(header) => match scanner.verify(&header).await? {
            Ok(()) => Some(batch::unexpected_offset(&header, end)),
            Err(error) => Some(Flaw::Corrupt(error)),
        },
    })
}
