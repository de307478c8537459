//! Limits log lines about errors of clients: each error is logged once a minute, with its number.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::types::Instant;

/// The time between two lines for the same key.
const INTERVAL: Duration = Duration::from_secs(60);
/// Clients may choose a part of the key. So this bounds the memory, and the lines in an interval.
const KEYS_MAX: usize = 200;

pub struct LogLimiter<Key> {
    last: BTreeMap<Key, LastLine>,
}

struct LastLine {
    at: Instant,
    /// The number of errors since then without a log line.
    suppressed: u64,
}

impl<Key> Default for LogLimiter<Key> {
    fn default() -> LogLimiter<Key> {
        LogLimiter { last: BTreeMap::new() }
    }
}

impl<Key: Ord> LogLimiter<Key> {
    /// Whether to write a line for this error. `Some` has the number of lines that were suppressed since
    /// the last one.
    pub fn check(&mut self, cause: Key, now: Instant) -> Option<u64> {
        let lines = &mut self.last;
        if let Some(last) = lines.get_mut(&cause) {
            if now.since(last.at) < INTERVAL {
                last.suppressed += 1;
                return None;
            }
            last.at = now;
            return Some(std::mem::take(&mut last.suppressed));
        }

        if lines.len() == KEYS_MAX {
            lines.retain(|_, last| now.since(last.at) < INTERVAL);
        }
        if lines.len() == KEYS_MAX {
            return None;
        }
        lines.insert(cause, LastLine { at: now, suppressed: 0 });
        Some(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cause_is_told_at_once_and_then_counted() {
        let (mut causes, start) = (LogLimiter::default(), Instant::default());
        let cause = "not served";
        assert_eq!(causes.check(cause, start), Some(0));
        assert_eq!(causes.check("stalled", start), Some(0));
        for second in 0..59 {
            assert_eq!(causes.check(cause, start.after(Duration::from_secs(second))), None);
        }
        assert_eq!(causes.check(cause, start.after(INTERVAL)), Some(59));
        assert_eq!(causes.check(cause, start.after(2 * INTERVAL)), Some(0));
    }

    #[test]
    fn ever_new_causes_get_a_bounded_number_of_lines_in_each_interval() {
        let mut causes = LogLimiter::default();
        for round in 0..3 {
            let now = Instant::default().after(INTERVAL * round);
            let told = (0..1000).filter(|cause| causes.check((round, *cause), now).is_some());
            assert_eq!(told.count(), KEYS_MAX);
        }
    }
}
