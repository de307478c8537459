//! Checks the history while the run goes on, so that a wrong answer ends the run at its own time.
//!
//! The probes of the brokers drive it. A task of its own would change the order of all other tasks,
//! and with that the run of each kept plan.

use std::sync::Mutex;
use std::time::Duration;

use ottla_sim_check::history::{self, Conditions};
use ottla_sim_world::history::History;

const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Each check reads the whole history, so a long run waits for this share of its age.
const AGE_PER_INTERVAL: u32 = 16;

pub(super) struct HistoryWatch {
    conditions: Conditions,
    next_check: Mutex<Duration>,
}

impl HistoryWatch {
    pub fn new(conditions: Conditions) -> HistoryWatch {
        HistoryWatch { conditions, next_check: Mutex::new(INTERVAL_MIN) }
    }

    /// Ends the run if a check is due, and finds a violation.
    pub fn check_if_due(&self, now: Duration, recorded: &History) {
        if now < *self.next_check.lock().unwrap() {
            return;
        }
        *self.next_check.lock().unwrap() = now + INTERVAL_MIN.max(now / AGE_PER_INTERVAL);

        let verdict =
            recorded.with_entries(|entries| history::check_so_far(entries, &self.conditions));
        verdict.unwrap_or_else(|violation| violation.raise());
    }

    /// To be called before the last reading, which can only be judged as a whole.
    pub fn end(&self) {
        *self.next_check.lock().unwrap() = Duration::MAX;
    }
}
