//! Small bounds and slow threads, so that the few records of a run make work of many steps, which other events meet.

use std::collections::BTreeMap;

use ottla::types::bound::{Bound, Branch, Work};
use ottla::types::cold::ColdCollect;

use super::Plan;
use crate::prng::Prng;
use crate::triggers::LONG_WORK;

const WITH_SMALL_BOUNDS: f64 = 0.4;
const WITH_SLOW_THREADS: f64 = 0.3;
/// One in so many runs has faults between two steps of long work.
const BETWEEN_STEPS_EVERY: u64 = 5;
/// Larger bounds count bytes.
const ITEMS_MAX: usize = 10_000;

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

/// By their names in the coverage of a report, also those that were not taken.
pub fn coverage(taken: &BTreeMap<Branch, u64>) -> BTreeMap<String, u64> {
    let reached = Bound::ALL.iter().map(|&bound| Branch::Reached(bound));
    let interrupted = Work::ALL.iter().map(|&work| Branch::Interrupted(work));
    let count = |branch| (format!("{branch:?}"), taken.get(&branch).copied().unwrap_or(0));
    reached.chain(interrupted).map(count).cold_collect()
}
