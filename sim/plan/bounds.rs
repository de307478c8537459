//! Small bounds and slow threads, so that the few records of a run make work of many steps, which other events meet.
//! Short times and small pools, so that what expires or runs out in production does so within seconds.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use ottla_base::limits::bound::{Bound, Branch, Work};
use ottla_base::types::cold::ColdCollect;
use ottla_sim_world::prng::Prng;
use ottla_sim_world::triggers::LONG_WORK;

use super::Plan;

const WITH_SMALL_BOUNDS: f64 = 0.4;
const WITH_SLOW_THREADS: f64 = 0.3;
/// One in so many runs has faults between two steps of long work.
const BETWEEN_STEPS_EVERY: u64 = 5;
/// Larger bounds count bytes.
const ITEMS_MAX: usize = 10_000;

/// Each run has one of these shares of its times and counts shrunk. With few, each is tried among
/// production's values, where no other short time hides its path.
const SHRUNK_SHARES: [f64; 4] = [0.0, 0.15, 0.5, 0.9];
/// A longer time would not pass in a tiny world.
const TIME_MS_MAX: usize = 4000;
/// A few clients would not exhaust a larger pool.
const COUNT_MAX: usize = 4;

const WITH_SMALL_JOURNAL: f64 = 0.6;
/// Each flush takes a block of 4 KiB, and a tiny world has some dozens of flushes.
const JOURNAL_FILE_BYTES: RangeInclusive<usize> = 4096..=65_536;

impl Plan {
    pub(super) fn has_faults_between_steps(&self) -> bool {
        self.seed % BETWEEN_STEPS_EVERY == 3 && !self.faults.is_empty()
    }

    pub(super) fn draw_bounds(&mut self, prng: &mut Prng) {
        let is_aimed = self.has_faults_between_steps();
        if self.has_backup() && prng.happens(0.5) {
            self.bounds.insert(Bound::SharedPackBytes, 200);
        }
        if self.has_default_safeguards || !(is_aimed || prng.happens(WITH_SMALL_BOUNDS)) {
            return;
        }

        self.shrink_bounds(prng, |bound, prng| {
            prng.happens(0.5) || (is_aimed && LONG_WORK.contains(&bound))
        });
        if !self.faults.is_empty() && (is_aimed || prng.happens(WITH_SLOW_THREADS)) {
            self.offload_ms = *prng.pick(&[20, 100, 400, 4000]);
        }
    }

    /// For short runs, in which production's times would never pass, and its journal never wrap.
    pub(super) fn shrink_times_and_counts(&mut self, prng: &mut Prng) {
        let share = *prng.pick(&SHRUNK_SHARES);
        for (bounds, ceiling) in [(Bound::TIMES, TIME_MS_MAX), (Bound::COUNTS, COUNT_MAX)] {
            for &bound in bounds {
                let value = log_uniform(prng, bound.least()..=ceiling.min(bound.in_production()));
                if prng.happens(share) {
                    self.bounds.insert(bound, value);
                }
            }
        }

        if prng.happens(WITH_SMALL_JOURNAL) {
            let bytes = log_uniform(prng, JOURNAL_FILE_BYTES);
            self.bounds.entry(Bound::JournalFileBytes).or_insert(bytes);
        }

        // Drills compare with production's bounds.
        if !self.bounds.is_empty() {
            self.drills.clear();
        }
    }

    pub(super) fn shrink_bounds(
        &mut self,
        prng: &mut Prng,
        is_chosen: impl Fn(Bound, &mut Prng) -> bool,
    ) {
        for &bound in Bound::ALL {
            let values = match bound {
                // These count a few records.
                Bound::CoordinatorBatchBytes | Bound::InlineCopyBytes => [1, 100, 1000],
                // Each flush takes a block of 4 KiB.
                Bound::JournalFileBytes => [1, 40_000, 400_000],
                _ if bound.in_production() > ITEMS_MAX => [200, 1000, 5000],
                _ => [1, 2, 3],
            };
            if is_chosen(bound, prng) {
                self.bounds.insert(bound, *prng.pick(&values));
            }
        }
        // They compare with production's bounds.
        self.drills.clear();
    }
}

/// Each order of magnitude in `range` is as likely as the next.
fn log_uniform(prng: &mut Prng, range: RangeInclusive<usize>) -> usize {
    let low = *range.start() as f64;
    let end = (range.end() + 1) as f64;
    let value = low * (end / low).powf(prng.fraction());
    (value as usize).clamp(*range.start(), *range.end())
}

/// By their names in the coverage of a report, also those that were not taken.
pub fn coverage(taken: &BTreeMap<Branch, u64>) -> BTreeMap<String, u64> {
    let reached = Bound::ALL.iter().map(|&bound| Branch::Reached(bound));
    let interrupted = Work::ALL.iter().map(|&work| Branch::Interrupted(work));
    let count = |branch| (format!("{branch:?}"), taken.get(&branch).copied().unwrap_or(0));
    reached.chain(interrupted).map(count).cold_collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn short_runs_shrink_each_time_and_count_but_not_below_its_least() {
        let mut drawn = BTreeSet::new();
        for plan in (0..100).map(|seed| Plan::draw_any(seed, 20_000)) {
            for (&bound, &value) in &plan.bounds {
                assert!(value >= bound.least(), "{bound:?} in seed {}", plan.seed);
                drawn.insert(bound);
            }
        }

        for bound in Bound::TIMES.iter().chain(Bound::COUNTS) {
            assert!(drawn.contains(bound), "{bound:?}");
        }
    }
}
