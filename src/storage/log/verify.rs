//! Divides a segment into intact batches and the holes between them.
//!
//! A checksum covers neither the offset, the length nor the leader epoch of a batch, so these are
//! compared with the neighbours and with the epochs of the log. After a hole the verifier finds the
//! next intact batch, because this replica may have the last copy of it.

use std::io;
use std::ops::Range;

use ottla_base::env::Env;
use ottla_base::env::erased::disk::DynFile;
use ottla_base::types::{LeaderEpoch, Offset};
use ottla_protocol::records::batch::{Batch, BatchError, BatchHeader};

use self::damaged_file::DamagedFile;
use crate::log::Log;
use crate::log::epochs::LeaderEpochs;
use crate::log::read::{LogView, ReadError, SegmentView};
use crate::log::scan::BatchScanner;
use crate::log::write_error::is_out_of_resources;

mod damaged_file;
mod excerpt;

/// Stands for the end of a log that is not open, which no file records.
pub(crate) const UNKNOWN_END: Offset = Offset(i64::MAX);

/// So many index entries are tried before a verifier begins at the start of the segment.
const INDEX_ENTRIES_TRIED: usize = 8;
/// Through so many damaged batches in a row, their headers are followed.
const DAMAGED_HEADERS_FOLLOWED: usize = 16;
/// Reads from the page cache never wait, so the verifier yields after this many bytes.
const BYTES_PER_YIELD: u64 = 1 << 20;

#[derive(Debug, thiserror::Error)]
pub enum Corruption {
    #[error("cannot read: {0}")]
    Read(#[from] io::Error),
    #[error(transparent)]
    Batch(#[from] BatchError),
    #[error("a batch has the offset {0}")]
    Offset(Offset),
    #[error("a batch has the leader epoch {}, {} expected", found.0, expected.0)]
    Epoch { found: LeaderEpoch, expected: LeaderEpoch },
    #[error("the file is missing, or ends too early")]
    Missing,
}

/// A part of a segment without an intact batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hole {
    pub bytes: Range<u64>,
    /// From the end of the intact batch before it to the start of the one after it.
    pub offsets: Range<Offset>,
    /// It reaches the end of the file, which may have been longer.
    pub is_last: bool,
    /// Only checksums are wrong in it. Lookups get past it, and readers notice it themselves.
    pub has_valid_headers: bool,
    /// Its bytes can be read, and have the right offsets, so they mislead no consumer.
    pub may_be_sent: bool,
    /// Nothing is wrong but that an intact batch begins later than expected.
    pub is_gap: bool,
    /// A closed segment ends with a whole batch before the next one begins, and its indexes name no
    /// later batch. Only other copies can tell whether records are lost there, or were compacted.
    pub may_be_gap: bool,
    pub cause: String,
}

pub(crate) enum Piece {
    Batch(Batch),
    Hole(Hole),
}

/// What is wrong with batches that are all in their places.
enum Flaw {
    Checksum,
    /// Checksums may be wrong, too.
    Epoch,
}

/// What the log knows of the fields that no checksum covers.
#[derive(Clone, Debug)]
pub(crate) struct Expected {
    pub log_start: Offset,
    pub segment: Range<Offset>,
    pub has_gaps: bool,
    pub epochs: LeaderEpochs,
}

/// Reads one segment, outside the lock. Its errors are a lack of resources, and never damage.
pub(crate) struct SegmentVerifier {
    pub(super) view: LogView,
    pub(super) segment: SegmentView,
    pub expected: Expected,
    file: DamagedFile<DynFile>,
    /// The size that the segment has had, as far as this process knows.
    known_bytes: u64,
    at: u64,
    /// The offset after the last piece.
    next: Offset,
}

impl Log {
    /// A verifier at the start of the segment with `offset`.
    pub(crate) fn verifier(&self, offset: Offset) -> io::Result<SegmentVerifier> {
        let view = self.segments.view(self.end(), [offset; 2]);
        let segment = view.segment_for(offset);
        let expected = Expected {
            log_start: self.start(),
            segment: segment.base..segment.end,
            has_gaps: self.has_gaps(),
            epochs: self.epochs.clone(),
        };
        SegmentVerifier::new(view, expected)
    }
}

impl Expected {
    /// Checks a batch whose predecessor ends at `next`.
    pub fn check(&self, batch: &BatchHeader, next: Offset) -> Result<(), Corruption> {
        let base = batch.base_offset();
        if !self.may_follow(base, next) || batch.next_offset() > self.segment.end {
            return Err(Corruption::Offset(base));
        }

        let found = batch.leader_epoch();
        match self.epochs.epoch_for_offset(batch.last_offset()) {
            Some(expected) if expected != found => Err(Corruption::Epoch { found, expected }),
            _ => Ok(()),
        }
    }

    /// A repair leaves out deleted records, so any log may have gaps before its start.
    pub fn may_follow(&self, base: Offset, next: Offset) -> bool {
        base == next || (base > next && (self.has_gaps || base <= self.log_start))
    }
}

impl SegmentVerifier {
    /// A verifier at the start of the segment that `expected` names.
    pub(super) fn new(view: LogView, expected: Expected) -> io::Result<SegmentVerifier> {
        let segment = view.segment_for(expected.segment.start);
        let file = match view.open_log(&segment) {
            Ok((file, size)) => DamagedFile::new(Some(file), size),
            Err(error) if error.kind() == io::ErrorKind::NotFound => DamagedFile::new(None, 0),
            Err(error) => return Err(error),
        };

        let at = view.closed.partition_point(|closed| closed.base < segment.base);
        let measured = view.closed.get(at).and_then(|closed| closed.measured);

        Ok(SegmentVerifier {
            expected,
            known_bytes: measured.map_or(0, |measured| measured.bytes),
            at: 0,
            next: segment.base,
            view,
            segment,
            file,
        })
    }

    pub fn size_bytes(&self) -> u64 {
        self.file.size()
    }

    /// The byte after the last piece.
    pub fn position(&self) -> u64 {
        self.at
    }

    /// Moves to a batch at or before `offset` on whose offset the index and the header agree.
    pub async fn seek(&mut self, offset: Offset) {
        let base = self.segment.base;
        let mut relative = u32::try_from(offset.0 - base.0).unwrap_or(0);
        for _ in 0..INDEX_ENTRIES_TRIED {
            let Ok(Some(entry)) = self.view.floor(&self.segment, relative).await else { return };
            let Some(file) = self.file.handle() else { return };

            let mut scanner = BatchScanner::new(file.clone(), 0, self.file.size());
            if let Ok(Some(_)) = self.view.confirm_entry(&self.segment, &mut scanner, entry).await
                && let Ok(batch) = self.file.batch(scanner.at()).await
            {
                self.resume(scanner.at(), batch.base_offset());
                return;
            }
            relative = entry.last.saturating_sub(1);
        }
    }

    /// Goes on where an earlier verifier of the same file has stopped.
    pub fn resume(&mut self, position: u64, next: Offset) {
        self.at = position;
        self.next = next;
    }

    /// `None` at the end of the segment.
    pub async fn next_piece(&mut self) -> io::Result<Option<Piece>> {
        if self.at >= self.file.size() {
            return Ok(self.missing_end().await.map(Piece::Hole));
        }

        match self.intact_batch().await {
            Ok(batch) => {
                let end = self.at + u64::from(batch.size_bytes());
                self.yield_between(self.at, end).await;
                self.resume(end, batch.next_offset());
                Ok(Some(Piece::Batch(batch)))
            }
            Err(Corruption::Read(error)) if is_out_of_resources(&error) => Err(error),
            Err(cause) => Ok(Some(Piece::Hole(self.skip_hole(&cause).await))),
        }
    }

    /// The corrupt batch at `position` of a hole with valid headers.
    pub(super) async fn unverified_batch(&mut self, position: u64) -> Result<Batch, Corruption> {
        let header = self.file.header(position).await?;
        Ok(Batch::parse(&self.file.read(position, header.size_bytes()).await?)?)
    }

    async fn intact_batch(&mut self) -> Result<Batch, Corruption> {
        let batch = self.file.batch(self.at).await?;
        self.expected.check(&batch, self.next)?;

        // Only the next batch shows that a gap is a corrupt offset.
        if batch.base_offset() > self.next
            && let Ok(following) = self.file.header(self.at + u64::from(batch.size_bytes())).await
            && following.base_offset() < batch.next_offset()
        {
            return Err(Corruption::Offset(batch.base_offset()));
        }
        Ok(batch)
    }

    async fn missing_end(&mut self) -> Option<Hole> {
        if self.next.max(self.expected.log_start) >= self.segment.end {
            return None;
        }

        let size = self.file.size();
        let mut may_be_gap = false;
        if size >= self.known_bytes
            && let Some(file) = self.file.handle()
        {
            let checked = self.view.check_end(self.segment.base, file, true).await;
            if self.expected.has_gaps && !matches!(checked, Err(ReadError::Damaged { .. })) {
                return None;
            }

            // Recovery puts an empty segment in the place of lost ones.
            may_be_gap = checked.is_ok() && size > 0 && !self.segment.is_active;
        }
        Some(Hole { may_be_gap, ..self.hole_until(size, self.segment.end, &Corruption::Missing) })
    }

    async fn skip_hole(&mut self, cause: &Corruption) -> Hole {
        let found = self.find_intact_batch().await;
        let (position, offset) = found.unwrap_or((self.file.size(), self.segment.end));
        let hole = self.hole_until(position, offset, cause);
        match self.inspect(&hole).await {
            Some(Flaw::Checksum) => Hole { has_valid_headers: true, may_be_sent: true, ..hole },
            Some(Flaw::Epoch) => Hole { may_be_sent: true, ..hole },
            None if self.has_only_gaps(&hole).await => {
                // A read that has failed only once leaves such a hole, too.
                let first = self.file.header(hole.bytes.start).await;
                let is_gap = first.is_ok_and(|first| first.base_offset() > hole.offsets.start);
                Hole { may_be_sent: true, is_gap, ..hole }
            }
            None => hole,
        }
    }

    /// Whether all batches in the hole are intact and in order. A flipped offset overlaps another
    /// batch, so such gaps are those of a compaction that no checkpoint records.
    async fn has_only_gaps(&mut self, hole: &Hole) -> bool {
        let mut position = hole.bytes.start;
        let mut next = hole.offsets.start;

        while position < hole.bytes.end {
            let Ok(batch) = self.file.batch(position).await else { return false };
            if batch.base_offset() < next {
                return false;
            }

            let end = position + u64::from(batch.size_bytes());
            self.yield_between(position, end).await;
            position = end;
            next = batch.next_offset();
        }
        next <= hole.offsets.end
    }

    fn hole_until(&mut self, position: u64, offset: Offset, cause: &Corruption) -> Hole {
        let hole = Hole {
            bytes: self.at..position,
            offsets: self.next..offset,
            is_last: position == self.file.size(),
            has_valid_headers: false,
            may_be_sent: false,
            is_gap: false,
            may_be_gap: false,
            cause: cause.to_string(),
        };
        self.resume(position, offset);
        hole
    }

    /// The position and the offset of the first intact batch after the damage.
    async fn find_intact_batch(&mut self) -> Option<(u64, Offset)> {
        if let Some(found) = self.follow_damaged_headers().await {
            return Some(found);
        }

        // The length may be what is wrong.
        let claim = self.file.claim(self.at).await;
        let predicted = claim.map(|claim| self.next.plus(claim.offset_count.into()));
        let overlapping = self.overlapping_batch().await;

        // If whole batches are missing, the hole has no bytes, and the batch here is intact.
        let mut from = self.at;
        while from < self.file.size() {
            let (candidates, end) = self.file.possible_headers(from).await;
            for position in candidates {
                let predicted = predicted.filter(|_| position > self.at);
                if Some(position) != overlapping
                    && let Some(offset) = self.credible_offset(position, predicted).await
                {
                    return Some((position, offset));
                }
            }
            self.yield_between(from, end).await;
            from = end;
        }
        None
    }

    /// Most damage spares the lengths and counts, which then say where and with which offset to go on.
    async fn follow_damaged_headers(&mut self) -> Option<(u64, Offset)> {
        let mut position = self.at;
        let mut predicted = self.next;
        for _ in 0..DAMAGED_HEADERS_FOLLOWED {
            let claim = self.file.claim(position).await?;
            position += claim.size_bytes;
            predicted = predicted.plus(claim.offset_count.into());
            if self.credible_offset(position, Some(predicted)).await == Some(predicted) {
                return Some((position, predicted));
            }
        }
        None
    }

    /// The position of the next batch, if it overlaps the one here. Where gaps are normal, either of
    /// them may have the wrong offset.
    async fn overlapping_batch(&mut self) -> Option<u64> {
        let batch = self.file.batch(self.at).await.ok().filter(|_| self.expected.has_gaps)?;
        let position = self.at + u64::from(batch.size_bytes());
        (self.file.claim(position).await?.base < batch.next_offset()).then_some(position)
    }

    /// The offset of the batch at `position`, if that is intact and a neighbour confirms the offset.
    async fn credible_offset(
        &mut self,
        position: u64,
        predicted: Option<Offset>,
    ) -> Option<Offset> {
        let header = self.file.header(position).await.ok()?;
        let base = header.base_offset();
        if base <= self.next || self.expected.check(&header, base).is_err() {
            return None;
        }

        self.file.batch(position).await.ok()?;
        if Some(base) == predicted {
            return Some(base);
        }

        let end = position + u64::from(header.size_bytes());
        let following = match end == self.file.size() {
            true if self.segment.end == UNKNOWN_END => header.next_offset(),
            true => self.segment.end,
            false => self.file.claim(end).await?.base,
        };
        let is_in_segment = following <= self.segment.end;
        (is_in_segment && self.expected.may_follow(following, header.next_offset())).then_some(base)
    }

    /// `None` unless the hole consists of readable batches with the right lengths and offsets.
    async fn inspect(&mut self, hole: &Hole) -> Option<Flaw> {
        let mut position = hole.bytes.start;
        let mut next = hole.offsets.start;
        let mut flaw = Flaw::Checksum;
        while position < hole.bytes.end {
            let header = self.file.header(position).await.ok()?;
            let has_wrong_crc = match self.file.batch(position).await {
                Ok(_) => false,
                Err(Corruption::Batch(BatchError::Crc { .. })) => true,
                Err(_) => return None,
            };
            match self.expected.check(&header, next) {
                Ok(()) if has_wrong_crc => {}
                Err(Corruption::Epoch { .. }) => flaw = Flaw::Epoch,
                _ => return None,
            }

            position += u64::from(header.size_bytes());
            next = header.next_offset();
        }
        (position == hole.bytes.end && self.expected.may_follow(hole.offsets.end, next))
            .then_some(flaw)
    }

    async fn yield_between(&self, from: u64, to: u64) {
        if from / BYTES_PER_YIELD != to / BYTES_PER_YIELD {
            self.view.env.yield_now().await;
        }
    }
}
