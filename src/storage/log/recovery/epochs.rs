//! Reads the leader epochs of a log: from their file, and where `plan::epochs` asks for it from the
//! batches. It changes nothing.

use std::io;

use ottla_base::types::Offset;

use super::facts::{EpochFile, LogFacts, LogFiles};
use super::plan::epochs::{self, Comparison};
use super::step::FileName;
use super::{LogLocation, load, observe};
use crate::log::checksums::LogChecksums;
use crate::log::epochs::LeaderEpochs;
use crate::log::read::{ReadError, ignore_unreadable};
use crate::log::unopened::segments_of_unknown_end;
use crate::log::verify::UNKNOWN_END;

pub struct FoundEpochs {
    pub epochs: LeaderEpochs,
    pub file: EpochFile,
}

/// The segments of a log, before its end is known.
pub struct Bases<'a> {
    pub all: &'a [Offset],
    /// `all`, but for an empty newest segment. Most logs of a large broker are empty, and their
    /// start should open no file.
    pub with_records: &'a [Offset],
}

pub async fn read(
    place: &LogLocation<'_>,
    known: &LogFacts,
    files: &LogFiles,
    recorded: &LogChecksums,
    bases: Bases<'_>,
) -> io::Result<FoundEpochs> {
    let mut text = None;
    if files.has_epochs {
        text = ignore_unreadable(observe::text(place, FileName::epochs()).await)?;
    }
    let epochs = text.as_deref().and_then(LeaderEpochs::parse).unwrap_or_default();
    let mut found = FoundEpochs { epochs, file: EpochFile::Right };

    let first_base = bases.all[0];
    if let Some(comparison) = Comparison::begin(known, &found.epochs, recorded, first_base) {
        let believed = compare(place, known, comparison, bases.all).await?;
        if believed.is_none() {
            found.file = EpochFile::Contradicted;
        }
        found.epochs = believed.unwrap_or_default();
    }

    if let Some(end) = epochs::unknown_end(known, &found.epochs, first_base) {
        let of_batches = of_batches(place, known, bases.with_records, end).await?;
        if let Some(joined) = epochs::joined(of_batches, &found.epochs) {
            found.epochs = joined;
            if found.file == EpochFile::Right {
                found.file = EpochFile::Incomplete;
            }
        }
    }
    Ok(found)
}

async fn compare(
    place: &LogLocation<'_>,
    known: &LogFacts,
    mut comparison: Comparison,
    bases: &[Offset],
) -> io::Result<Option<LeaderEpochs>> {
    let segments = segments_of_unknown_end(&place.env, place.dir, bases);
    let view = segments.view(UNKNOWN_END, [UNKNOWN_END; 2]);

    while let Some(offset) = comparison.next_offset() {
        let segment = view.segment_for(offset);
        let (log, size) = view.open_log(&segment)?;

        match view.position(&segment, &log, size, offset).await {
            Ok(Some((_, batch))) => comparison.on_batch(known, offset, &batch),
            Err(ReadError::Io(error)) => return Err(error),
            // A missing or damaged batch says nothing about the file.
            Ok(None) | Err(_) => {}
        }
    }
    Ok(comparison.finish())
}

/// The epochs of the batches that begin below `end`.
async fn of_batches(
    place: &LogLocation<'_>,
    known: &LogFacts,
    bases: &[Offset],
    end: Offset,
) -> io::Result<LeaderEpochs> {
    let mut epochs = LeaderEpochs::default();
    for (at, &base) in bases.iter().enumerate().take_while(|(_, base)| **base < end) {
        let log = place.open(&FileName::records(base))?;
        let next = bases.get(at + 1).copied().unwrap_or(UNKNOWN_END);
        load::learn_epochs(&log, base..next, end, known.epoch_max, &mut epochs).await?;
    }
    Ok(epochs)
}
