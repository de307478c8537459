//! When a loop that retries for ever logs a warning: not for a short failure, and at a bounded rate for a long one.

use std::time::Duration;

use crate::types::Instant;

/// Failures that end sooner are part of normal operation, such as a failover.
const FIRST_WARNING_AFTER: Duration = Duration::from_secs(5);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The failures of one operation since its last success.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RetryWarning {
    failing_since: Option<Instant>,
    warned_at: Option<Instant>,
}

impl RetryWarning {
    /// If a warning is due, returns for how long the operation has failed.
    pub fn on_failure(&mut self, now: Instant) -> Option<Duration> {
        let failing_for = now.since(*self.failing_since.get_or_insert(now));
        let is_due = match self.warned_at {
            None => failing_for >= FIRST_WARNING_AFTER,
            Some(warned_at) => now.since(warned_at) >= WARNING_INTERVAL,
        };
        if is_due {
            self.warned_at = Some(now);
        }
        is_due.then_some(failing_for)
    }

    /// As `on_failure`, for an attempt that may have timed out: it has failed since it began.
    pub fn on_failed_attempt(&mut self, begun: Instant, now: Instant) -> Option<Duration> {
        self.failing_since.get_or_insert(begun);
        self.on_failure(now)
    }

    /// The operation succeeded, or is no longer needed. Returns whether there was a warning, so that the
    /// caller can log the end of the trouble.
    pub fn on_success(&mut self) -> bool {
        std::mem::take(self).warned_at.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant(Duration::from_secs(seconds))
    }

    #[test]
    fn a_lasting_failure_warns_after_five_seconds_and_then_once_a_minute() {
        let mut warning = RetryWarning::default();
        let warned = (100..240).filter_map(|now| warning.on_failure(at(now)));
        assert_eq!(warned.map(|it| it.as_secs()).collect::<Vec<_>>(), [5, 65, 125]);
        assert!(warning.on_success());
        assert!(!warning.on_success());
    }

    #[test]
    fn an_attempt_that_times_out_has_failed_since_it_began() {
        let mut warning = RetryWarning::default();
        let attempts =
            [0, 40, 80].map(|begun| warning.on_failed_attempt(at(begun), at(begun + 30)));
        assert_eq!(attempts.map(|it| it.map(|it| it.as_secs())), [Some(30), None, Some(110)]);
    }

    #[test]
    fn short_failures_between_successes_never_warn() {
        let mut warning = RetryWarning::default();
        for start in (0..100).step_by(5) {
            assert_eq!(warning.on_failure(at(start)), None);
            assert_eq!(warning.on_failure(at(start + 4)), None);
            assert!(!warning.on_success());
        }
    }
}
