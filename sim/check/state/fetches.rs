//! What a fetch is given: bytes from the batch that holds the offset on, and nothing that consumers
//! may not read yet (`OnlySentIsRead`). A search through an index finds what a walk would find (`IndexMatchesLog`).

use ottla_base::types::Offset;
use ottla_sim_invariants::Invariant::{IndexMatchesLog, OnlySentIsRead};

use super::batches::Batches;
use super::image::Batch;
use super::{Log, Verdict, broken};

#[derive(Clone, Copy, Debug)]
pub struct FetchedRange {
    pub from: Offset,
    pub at: u64,
    pub len: u32,
    /// The high watermark when it was read.
    pub limit: Offset,
}

impl FetchedRange {
    pub fn check(&self, log: Log, batches: &Batches, high_watermark: Offset) -> Verdict {
        let checked = self.check_current(log, batches, high_watermark);
        // While compaction replaces segments, a reader may have the old or the new ones.
        let is_other = |other: &[Batch]| self.fits(other) && self.limit <= high_watermark;
        checked.or_else(|broken| match batches.replaced().any(is_other) {
            true => Ok(()),
            false => Err(broken),
        })
    }

    /// Whether the range lies in these batches, up to the limit.
    fn fits(&self, batches: &[Batch]) -> bool {
        let Some(first) = batches.iter().find(|batch| batch.end > self.from) else { return false };
        let end = self.at + u64::from(self.len);
        let inside = |batch: &&Batch| batch.segment == first.segment && batch.position < end;
        let last = batches.iter().rfind(inside);
        first.position == self.at
            && last.is_some_and(|last| last.end <= self.limit && last.position_end() >= end)
    }

    fn check_current(&self, log: Log, batches: &Batches, high_watermark: Offset) -> Verdict {
        let FetchedRange { from, at, len, limit } = *self;
        let Some(first) = batches.after_offset(from).next() else {
            return broken(
                OnlySentIsRead,
                format!("{log} serves {self:?}, where nothing was written"),
            );
        };
        if first.position != at {
            let evidence = format!("{log} serves {self:?}; the batch that holds it is {first:?}");
            return broken(IndexMatchesLog, evidence);
        }
        let end = at + u64::from(len);
        let inside = batches
            .after_offset(from)
            .take_while(|batch| batch.segment == first.segment && batch.position < end)
            .last()
            .expect("the first one is");
        if limit > high_watermark || inside.end > limit || inside.position_end() < end {
            let evidence = format!(
                "{log} serves {self:?}, up to offset {} and byte {} of its segment, where the high \
                 watermark is {high_watermark}",
                inside.end,
                inside.position_end()
            );
            return broken(OnlySentIsRead, evidence);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use ottla_sim_invariants::Invariant;

    use super::super::tests::{LOG, batch, broke, known};
    use super::*;

    /// Of batches at 0, 5 and 6, of 100 bytes each; the last one is not committed.
    fn serves(from: i64, at: u64, len: u32, limit: i64) -> Option<Invariant> {
        let batches = known([batch(0, 5, 1, 0), batch(5, 6, 1, 0), batch(6, 9, 1, 0)]);
        let fetched = FetchedRange { from: Offset(from), at, len, limit: Offset(limit) };
        broke(fetched.check(LOG, &batches, Offset(6)))
    }

    #[test]
    fn what_is_committed_is_served_whole_or_in_part() {
        for (from, at, len) in [(0, 0, 200), (3, 0, 100), (5, 100, 100), (0, 0, 150), (0, 0, 1)] {
            assert_eq!(serves(from, at, len, 6), None);
        }
    }

    #[test]
    fn what_is_not_committed_is_not_served() {
        assert_eq!(serves(0, 0, 201, 6), Some(OnlySentIsRead));
        assert_eq!(serves(6, 200, 100, 6), Some(OnlySentIsRead));
        assert_eq!(serves(0, 0, 300, 9), Some(OnlySentIsRead), "the limit itself is wrong");
        assert_eq!(serves(9, 300, 100, 6), Some(OnlySentIsRead), "nothing is there");
    }

    #[test]
    fn a_read_may_end_in_the_files_from_before_a_move() {
        let mut batches = known([batch(0, 5, 1, 0), batch(5, 6, 1, 0)]);
        let before =
            Batch { segment: Offset(5), position: 0, ..batches.iter().nth(1).unwrap().clone() };
        batches.on_moved(vec![vec![before]]);

        for (at, verdict) in [(0, None), (100, None), (50, Some(IndexMatchesLog))] {
            let fetched = FetchedRange { from: Offset(5), at, len: 100, limit: Offset(6) };
            assert_eq!(broke(fetched.check(LOG, &batches, Offset(6))), verdict);
        }
    }

    #[test]
    fn a_search_that_goes_astray_is_caught() {
        assert_eq!(serves(5, 0, 200, 6), Some(IndexMatchesLog));
        assert_eq!(serves(3, 100, 100, 6), Some(IndexMatchesLog));
    }
}
