//! Decides when a long listing is repeated. Pure.
//!
//! A listing takes time in proportion to the history, so one in each sweep would be quadratic. The sweeps after it, and
//! the objects that become garbage, pay it off. So garbage stays a small part of all.

/// About one call.
const NAMES_PER_SWEEP: u64 = 1000;
const NAMES_PER_RELEASED_OBJECT: u64 = 8;

/// The names of the last listing that are not paid off.
#[derive(Clone, Copy, Debug, Default)]
pub struct ListingDebt(u64);

impl ListingDebt {
    pub fn on_listed(&mut self, names: usize) {
        self.0 = names as u64;
    }

    pub fn on_sweep(&mut self) {
        self.0 = self.0.saturating_sub(NAMES_PER_SWEEP);
    }

    pub fn on_released(&mut self, objects: usize) {
        self.0 = self.0.saturating_sub(objects as u64 * NAMES_PER_RELEASED_OBJECT);
    }

    pub fn is_paid(self) -> bool {
        self.0 == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ten_times_the_history_takes_about_ten_times_the_listed_names() {
        // Each sweep adds 100 objects. In the second half as many are released.
        let listed = |kept_sweeps: usize| {
            let mut debt = ListingDebt::default();
            let mut names = 0;
            let mut garbage = 0;
            for sweep in 0..2 * kept_sweeps {
                let named = 100 * sweep.min(kept_sweeps);
                debt.on_sweep();
                if sweep > kept_sweeps {
                    garbage += 100;
                    debt.on_released(100);
                }

                assert!(garbage <= 100 + named / 8, "{garbage} of {named}");
                if debt.is_paid() {
                    names += named + garbage;
                    debt.on_listed(named + std::mem::take(&mut garbage));
                }
            }
            names
        };
        assert!(listed(6720) < 12 * listed(672), "{} and {}", listed(672), listed(6720));
    }
}
