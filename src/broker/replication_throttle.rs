//! Limits how many bytes of replicas that are behind pass in a second.
//!
//! A response is sent whole, and may exceed the rate. Then the next one waits until the time has paid for it.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use crate::types::Instant;

const NANOS_PER_SECOND: i128 = 1_000_000_000;

#[derive(Default)]
pub struct ReplicationThrottle(Mutex<Budget>);

/// Pure.
#[derive(Clone, Copy, Debug, Default)]
struct Budget {
    /// Bytes that may pass now; below 0 after a response that was larger. At most those of one second.
    bytes: i128,
    /// The time up to which `bytes` is computed.
    at: Instant,
}

impl ReplicationThrottle {
    /// Whether nothing may pass now. `rate` is in bytes a second; `None` means no limit.
    pub fn is_exceeded(&self, rate: Option<i64>, now: Instant) -> bool {
        rate.is_some_and(|rate| self.lock().at(rate.into(), now).bytes < 0)
    }

    pub fn record(&self, bytes: u64, rate: Option<i64>, now: Instant) {
        if let Some(rate) = rate {
            self.lock().at(rate.into(), now).bytes -= i128::from(bytes);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Budget> {
        self.0.lock().expect("nothing panics while it holds the budget")
    }
}

impl Budget {
    /// Adds what the time since the last call allows.
    fn at(&mut self, rate: i128, now: Instant) -> &mut Budget {
        let earned = rate * now.since(self.at).as_nanos() as i128 / NANOS_PER_SECOND;
        self.bytes = (self.bytes + earned).min(rate);
        if earned > 0 {
            // What is left of the time counts for the next byte.
            let paid = u64::try_from(earned * NANOS_PER_SECOND / rate).unwrap_or(u64::MAX);
            self.at = self.at.after(Duration::from_nanos(paid));
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lower_rate_holds_at_once() {
        let (throttle, now) = (ReplicationThrottle::default(), Instant(Duration::from_secs(100)));
        throttle.record(1, Some(1_000_000), now);
        throttle.record(1000, Some(1), now);
        assert!(throttle.is_exceeded(Some(1), now));
    }

    #[test]
    fn on_average_no_more_than_the_rate_passes() {
        let (throttle, rate) = (ReplicationThrottle::default(), Some(1000));
        let mut passed = 0;
        for tick in 0..10_000 {
            let now = Instant(Duration::from_secs(100) + tick * Duration::from_millis(10));
            if !throttle.is_exceeded(rate, now) {
                throttle.record(3000, rate, now);
                passed += 3000;
            }
        }
        assert!((98_000..=105_000).contains(&passed), "{passed} bytes in 100 seconds");
        assert!(!throttle.is_exceeded(None, Instant(Duration::from_secs(100))));
    }

    #[test]
    fn a_rate_of_0_stops_everything_after_the_first_bytes() {
        let throttle = ReplicationThrottle::default();
        throttle.record(1, Some(0), Instant(Duration::from_secs(1)));
        assert!(throttle.is_exceeded(Some(0), Instant(Duration::from_secs(1000))));
    }
}
