//! Decides whether batches from elsewhere may fill a hole in a segment. Pure, with its submodules.
//!
//! Two logs with the same leader epoch at an offset have had the same batch there. So any replica can
//! be the source, also one that is out of sync or has a divergent tail.
//!
//! Compaction keeps the bounds of batches, but each replica compacts at its own times. A source that
//! is ahead may have removed a tombstone or a marker that this log still needs. One that is behind may
//! have a value whose tombstone this log has removed. Both would bring deleted records back, so a
//! compacted hole takes only an exact copy. Without one, `cleaner/recopy` replaces the whole log.

use std::ops::Range;

use bytes::Bytes;
use ottla_base::types::{LeaderEpoch, Offset};
use ottla_protocol::records::batch::Batch;
use serde::{Deserialize, Serialize};

use crate::log::verify::{Corruption, Expected, Hole};

#[cfg(test)]
mod tests;

/// All batches that a source has from the requested offset up to `end`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Excerpt {
    pub batches: Vec<u8>,
    pub end: Offset,
    /// The source's leader epoch just before `end`. It vouches for a gap, which has no batch.
    pub last_epoch: Option<LeaderEpoch>,
    /// The source has compacted its log up to here.
    pub cleaned_end: Offset,
}

/// What the damaged log demands of the patches for one segment.
#[derive(Clone, Debug)]
pub struct PatchRules {
    pub(crate) expected: Expected,
    /// Later records are about to be truncated, and need no copy.
    pub(crate) needed_end: Offset,
    pub(crate) cleaned_end: Offset,
}

/// The batches for one hole, which may come from several sources.
#[derive(Clone, Debug)]
pub struct Patch {
    pub hole: Hole,
    /// The offsets that still have to be fetched.
    missing: Range<Offset>,
    /// Those that were not taken yet.
    batches: Vec<Batch>,
    bytes: u64,
    records: i64,
}

/// How a complete patch differs from what the hole has had.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fit {
    Exact,
    /// It lacks records that were deleted, or are about to be truncated.
    Sparser,
}

#[derive(Debug, thiserror::Error)]
pub enum PatchError {
    #[error("no other replica and no object store has offset {0} intact")]
    NoCopy(Offset),
    #[error("the copy does not belong into this log: {0}")]
    Foreign(#[from] Corruption),
    #[error("the copy has {copied} bytes, and the damage {damaged}")]
    Size { copied: u64, damaged: u64 },
    #[error("the other replicas are compacted differently, and none that is in sync is whole")]
    Compacted,
}

impl Excerpt {
    /// Verifies that the batches are intact, and the first ones of `offsets` in the expected log.
    pub(crate) fn into_batches(
        self,
        offsets: Range<Offset>,
        expected: &Expected,
    ) -> Result<Vec<Batch>, Corruption> {
        let mut next = offsets.start;
        let mut bytes = Bytes::from(self.batches);
        let mut batches = Vec::new();
        while let Some(batch) = Batch::split(&mut bytes)? {
            batch.verify_crc()?;
            expected.check(&batch, next)?;
            next = batch.next_offset();
            batches.push(batch);
        }

        if self.end > offsets.end || !expected.may_follow(self.end, next) {
            return Err(Corruption::Offset(next));
        }
        Ok(batches)
    }
}

impl PatchRules {
    pub fn has_gaps(&self) -> bool {
        self.expected.has_gaps
    }

    /// Whether an earlier repair has left this hole, because nobody needs its records.
    pub fn is_harmless(&self, hole: &Hole) -> bool {
        hole.bytes.is_empty() && self.needed(hole).is_empty()
    }

    fn needed(&self, hole: &Hole) -> Range<Offset> {
        hole.offsets.start.max(self.expected.log_start)..hole.offsets.end.min(self.needed_end)
    }
}

impl Patch {
    pub fn new(hole: Hole, rules: &PatchRules) -> Patch {
        Patch { missing: rules.needed(&hole), hole, batches: Vec::new(), bytes: 0, records: 0 }
    }

    /// `None` if the patch is complete.
    pub fn missing(&self) -> Option<Range<Offset>> {
        (!self.missing.is_empty()).then(|| self.missing.clone())
    }

    /// Of all batches so far.
    pub fn size_bytes(&self) -> u64 {
        self.bytes
    }

    pub fn take_batches(&mut self) -> Vec<Batch> {
        std::mem::take(&mut self.batches)
    }

    /// Adds a source's answer for the missing offsets. After an error another source may be tried.
    pub fn add(&mut self, excerpt: Excerpt, rules: &PatchRules) -> Result<(), PatchError> {
        if excerpt.end <= self.missing.start {
            return Err(PatchError::NoCopy(self.missing.start));
        }

        let mut longer = self.clone();
        longer.missing.start = excerpt.end;
        for batch in self.checked_batches(excerpt, &rules.expected)? {
            longer.bytes += u64::from(batch.size_bytes());
            longer.records += i64::from(batch.record_count());
            longer.batches.push(batch);
        }

        if longer.missing.is_empty() {
            longer.fit(rules)?;
        }
        *self = longer;
        Ok(())
    }

    fn checked_batches(
        &self,
        excerpt: Excerpt,
        expected: &Expected,
    ) -> Result<Vec<Batch>, Corruption> {
        let own_epoch = expected.epochs.epoch_for_offset(Offset(excerpt.end.0 - 1));
        if let Some((found, expected)) = excerpt.last_epoch.zip(own_epoch)
            && found != expected
        {
            return Err(Corruption::Epoch { found, expected });
        }

        // The log may start in the middle of the first batch.
        let next = if self.bytes == 0 { self.hole.offsets.start } else { self.missing.start };
        excerpt.into_batches(next..self.hole.offsets.end, expected)
    }

    pub fn fit(&self, rules: &PatchRules) -> Result<Fit, PatchError> {
        assert!(self.missing.is_empty(), "only a complete patch is judged");
        let needed = rules.needed(&self.hole);
        let damaged = self.hole.bytes.end - self.hole.bytes.start;

        // The size of the last hole proves nothing if the file may have lost its end.
        let is_size_known = !self.hole.is_last || self.hole.has_valid_headers;
        let is_uncompacted = self.records >= needed.end.0 - needed.start.0
            && rules.cleaned_end <= needed.start
            && (self.bytes <= damaged || !is_size_known);

        if self.bytes == damaged && damaged > 0 && is_size_known {
            Ok(Fit::Exact)
        } else if rules.expected.has_gaps && !needed.is_empty() && !is_uncompacted {
            Err(PatchError::Compacted)
        } else if needed != self.hole.offsets {
            Ok(Fit::Sparser)
        } else if self.hole.is_last || damaged == 0 {
            Ok(Fit::Exact)
        } else {
            Err(PatchError::Size { copied: self.bytes, damaged })
        }
    }
}
