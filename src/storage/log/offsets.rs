//! The start and end of a log, and how much of it is durable. Pure.
//!
//! start <= end, recovery_point <= in_place_end <= durable_end <= end: asserted after each change.

use ottla_base::types::Offset;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogOffsets {
    /// Records below were deleted.
    start: Offset,
    /// The next offset to assign.
    end: Offset,
    /// Everything below survives a power loss.
    durable_end: Offset,
    /// Everything below is synced in the segments. Later durable records are in the journal.
    in_place_end: Offset,
    /// Everything below is durable with its indexes, epochs and producers: recovery starts here.
    recovery_point: Offset,
    /// The number of truncations. Operations that began before a truncation are invalid after it.
    truncations: u32,
}

impl LogOffsets {
    /// The offsets of a log without records.
    pub fn empty(at: Offset) -> LogOffsets {
        LogOffsets {
            start: at,
            end: at,
            durable_end: at,
            in_place_end: at,
            recovery_point: at,
            truncations: 0,
        }
    }

    /// The offsets of a log that was opened. Recovery has synced all records.
    pub fn recovered(start: Offset, end: Offset, recovery_point: Offset) -> LogOffsets {
        let offsets = LogOffsets {
            start,
            end,
            durable_end: end,
            in_place_end: end,
            recovery_point,
            truncations: 0,
        };
        offsets.check();
        offsets
    }

    pub fn start(&self) -> Offset {
        self.start
    }

    pub fn end(&self) -> Offset {
        self.end
    }

    pub fn durable_end(&self) -> Offset {
        self.durable_end
    }

    pub fn in_place_end(&self) -> Offset {
        self.in_place_end
    }

    pub fn recovery_point(&self) -> Offset {
        self.recovery_point
    }

    pub fn truncations(&self) -> u32 {
        self.truncations
    }

    /// A batch from `base` up to `end` was written.
    pub fn on_appended(&mut self, base: Offset, end: Offset) {
        assert!(base >= self.end, "offsets are never used twice");
        assert!(end > base, "a batch holds an offset at least");
        self.end = end;
    }

    /// Everything below `end` was synced in place.
    pub fn on_flushed(&mut self, end: Offset) {
        self.on_journaled(end);
        self.in_place_end = self.in_place_end.max(end);
    }

    /// Everything below `end` is in the journal, or synced in place.
    pub fn on_journaled(&mut self, end: Offset) {
        assert!(end <= self.end, "nothing unwritten is durable");
        self.durable_end = self.durable_end.max(end);
        self.check();
    }

    /// A checkpoint covers everything below `recovery_point`.
    pub fn on_checkpointed(&mut self, recovery_point: Offset) {
        self.recovery_point = self.recovery_point.max(recovery_point);
        self.check();
    }

    /// To be called when records below `to` were deleted. Returns false if the log starts there or later.
    pub fn raise_start(&mut self, to: Offset) -> bool {
        assert!(to <= self.end, "the log cannot start past its end");
        if to <= self.start {
            return false;
        }
        self.start = to;
        self.recovery_point = self.recovery_point.max(to.min(self.in_place_end));
        self.check();
        true
    }

    /// To be called when records from `end` on were removed.
    pub fn truncate(&mut self, end: Offset) {
        assert!(end <= self.end, "a truncation adds nothing");
        // Batches are removed as a whole, so even deleted records before the cut may be removed.
        self.start = self.start.min(end);
        self.end = end;
        self.in_place_end = self.in_place_end.min(end);
        self.durable_end = self.durable_end.min(end);
        self.recovery_point = self.recovery_point.min(end);
        self.truncations += 1;
        self.check();
    }

    /// To be called when all records were removed. The next one gets the offset `at`.
    pub fn restart(&mut self, at: Offset) {
        *self = LogOffsets { truncations: self.truncations + 1, ..LogOffsets::empty(at) };
    }

    fn check(&self) {
        assert!(self.start <= self.end, "the log starts at or before its end");
        assert!(self.recovery_point <= self.in_place_end, "recovery trusts synced bytes only");
        assert!(self.in_place_end <= self.durable_end, "what is synced in place is durable");
        assert!(self.durable_end <= self.end, "nothing unwritten is durable");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_offset_follows_what_happens_to_the_log() {
        let mut offsets = LogOffsets::empty(Offset(5));
        offsets.on_appended(Offset(5), Offset(9));
        offsets.on_flushed(Offset(7));
        offsets.on_checkpointed(Offset(6));
        assert!(offsets.raise_start(Offset(8)) && !offsets.raise_start(Offset(8)));
        assert_eq!((offsets.start(), offsets.recovery_point()), (Offset(8), Offset(7)));
        offsets.truncate(Offset(6));
        assert_eq!(offsets, LogOffsets { truncations: 1, ..LogOffsets::empty(Offset(6)) });
        offsets.restart(Offset(20));
        assert_eq!(offsets, LogOffsets { truncations: 2, ..LogOffsets::empty(Offset(20)) });
    }

    #[test]
    #[should_panic(expected = "offsets are never used twice")]
    fn a_batch_never_takes_the_offsets_of_another() {
        let mut offsets = LogOffsets::empty(Offset(5));
        offsets.on_appended(Offset(4), Offset(9));
    }
}
