//! Limits log lines about errors of clients: each error is logged once a minute, with its number.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use crate::protocol::api::ApiKey;
use crate::types::Instant;

/// An error and its API. There is a fixed number of them, so the map remains small.
pub type LogKey = (&'static str, Option<ApiKey>);

/// The time between two lines for the same key.
const INTERVAL: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct LogLimiter {
    last: Mutex<BTreeMap<LogKey, LastLine>>,
}

struct LastLine {
    at: Instant,
    /// The number of errors since then without a log line.
    suppressed: u64,
}

impl LogLimiter {
    /// Whether to write a line for this error. `Some` has the number of lines that were suppressed since
    /// the last one.
    pub fn check(&self, cause: LogKey, now: Instant) -> Option<u64> {
        let mut lines = self.last.lock().expect("nobody panics while counting");
        let Some(last) = lines.get_mut(&cause) else {
            lines.insert(cause, LastLine { at: now, suppressed: 0 });
            return Some(0);
        };
        if now.since(last.at) < INTERVAL {
            last.suppressed += 1;
            return None;
        }
        last.at = now;
        Some(std::mem::take(&mut last.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cause_is_told_at_once_and_then_counted() {
        let (causes, start) = (LogLimiter::default(), Instant::default());
        let cause = ("not served", Some(ApiKey::FindCoordinator));
        assert_eq!(causes.check(cause, start), Some(0));
        assert_eq!(causes.check(("stalled", None), start), Some(0));
        for second in 0..59 {
            assert_eq!(causes.check(cause, start.after(Duration::from_secs(second))), None);
        }
        assert_eq!(causes.check(cause, start.after(INTERVAL)), Some(59));
        assert_eq!(causes.check(cause, start.after(2 * INTERVAL)), Some(0));
    }
}
