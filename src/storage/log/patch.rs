//! Decides whether batches from elsewhere may fill a hole in a segment. Pure, with its submodules.
//!
//! Two logs with the same leader epoch at an offset have had the same batch there. So any replica can
//! be the source, also one that is out of sync or has a divergent tail.
//!
//! Compaction keeps the bounds of batches, but each replica compacts at its own times. A source that
//! is ahead may have removed a tombstone or a marker that this log still needs. One that is behind may
//! have a value whose tombstone this log has removed. Both would bring deleted records back.

use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::log::verify::{Corruption, Expected, Hole};
use crate::protocol::records::batch::Batch;
use crate::types::{LeaderEpoch, Offset};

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
    /// No replica has removed a tombstone or a marker that was written after this time.
    pub(crate) unexpired_since_ms: i64,
    pub(crate) has_transactions: bool,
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
    first_timestamp_ms: Option<i64>,
    has_transactions: bool,
    /// The lowest among the sources.
    source_cleaned_end: Offset,
}

/// How a complete patch differs from what the hole has had. Each variant includes the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fit {
    Exact,
    /// It may lack records that were deleted or compacted away.
    Sparser,
    /// It may have records that this log had compacted away, so the segment is dirty again.
    Denser,
}

#[derive(Debug, thiserror::Error)]
pub enum PatchError {
    #[error("no other replica and no object store has offset {0} intact")]
    NoCopy(Offset),
    #[error("the copy does not belong into this log: {0}")]
    Foreign(#[from] Corruption),
    #[error("the copy has {copied} bytes, and the damage {damaged}")]
    Size { copied: u64, damaged: u64 },
    #[error("the other replicas are compacted differently, so deleted records could come back")]
    Compacted,
}

impl PatchRules {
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
        Patch {
            missing: rules.needed(&hole),
            hole,
            batches: Vec::new(),
            bytes: 0,
            records: 0,
            first_timestamp_ms: None,
            has_transactions: rules.has_transactions,
            source_cleaned_end: Offset(i64::MAX),
        }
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
        longer.source_cleaned_end = self.source_cleaned_end.min(excerpt.cleaned_end);
        longer.missing.start = excerpt.end;
        for batch in self.checked_batches(excerpt, &rules.expected)? {
            longer.bytes += u64::from(batch.size_bytes());
            longer.records += i64::from(batch.record_count());
            longer.first_timestamp_ms.get_or_insert(batch.max_timestamp_ms());
            longer.has_transactions |= batch.is_transactional();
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
        let mut next = if self.bytes == 0 { self.hole.offsets.start } else { self.missing.start };
        let mut bytes = Bytes::from(excerpt.batches);
        let mut batches = Vec::new();
        while let Some(batch) = Batch::split(&mut bytes)? {
            batch.verify_crc()?;
            expected.check(&batch, next)?;
            next = batch.next_offset();
            batches.push(batch);
        }

        if excerpt.end > self.hole.offsets.end || !expected.may_follow(excerpt.end, next) {
            return Err(Corruption::Offset(next));
        }
        Ok(batches)
    }

    pub fn fit(&self, rules: &PatchRules) -> Result<Fit, PatchError> {
        assert!(self.missing.is_empty(), "only a complete patch is judged");
        let needed = rules.needed(&self.hole);
        let damaged = self.hole.bytes.end - self.hole.bytes.start;

        // The size of the last hole proves nothing if the file may have lost its end.
        let is_size_known = !self.hole.is_last || self.hole.has_valid_headers;
        if self.bytes == damaged && damaged > 0 && is_size_known {
            Ok(Fit::Exact)
        } else if rules.expected.has_gaps && !needed.is_empty() {
            self.fit_compacted(rules, is_size_known && self.bytes > damaged)
        } else if needed != self.hole.offsets {
            Ok(Fit::Sparser)
        } else if self.hole.is_last || damaged == 0 {
            Ok(Fit::Exact)
        } else {
            Err(PatchError::Size { copied: self.bytes, damaged })
        }
    }

    fn fit_compacted(&self, rules: &PatchRules, is_larger: bool) -> Result<Fit, PatchError> {
        let Range { start, end } = rules.needed(&self.hole);
        let is_recent = |timestamp_ms| timestamp_ms > rules.unexpired_since_ms;

        if self.records < end.0 - start.0 {
            // A tombstone has done its work once it was compacted here. A marker may still be needed.
            let is_source_ahead = self.source_cleaned_end > rules.cleaned_end;
            let is_applied =
                end <= rules.cleaned_end && !(self.has_transactions && is_source_ahead);
            let has_tombstones = self.hole.previous_timestamp_ms.is_none_or(is_recent);
            if self.source_cleaned_end <= start || !(is_applied || has_tombstones) {
                return Err(PatchError::Compacted);
            }
        }

        // A follower may also have copied these offsets from a leader that had compacted them.
        let is_source_behind = start.max(self.source_cleaned_end) < rules.cleaned_end
            || (is_larger && self.source_cleaned_end < end);
        match is_source_behind {
            false => Ok(Fit::Sparser),
            // The transaction index forgets an aborted transaction together with its records.
            true if self.first_timestamp_ms.is_none_or(is_recent) && !self.has_transactions => {
                Ok(Fit::Denser)
            }
            true => Err(PatchError::Compacted),
        }
    }
}
