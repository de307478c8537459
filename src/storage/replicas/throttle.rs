//! Limits how many bytes of replicas that are behind pass in a second. All tasks of a broker share the limit.

use std::sync::{Mutex, MutexGuard};

use ottla_base::limits::rate_limit::RateLimit;
use ottla_base::types::Instant;

#[derive(Default)]
pub struct ReplicationThrottle(Mutex<RateLimit>);

impl ReplicationThrottle {
    /// Whether nothing may pass now. `rate` is in bytes a second; `None` means no limit.
    pub fn is_exceeded(&self, rate: Option<i64>, now: Instant) -> bool {
        self.lock().update(rate, now).is_exceeded()
    }

    /// `is_exempt`: the bytes are for a replica that is in sync, which never waits.
    pub fn record(&self, bytes: u64, is_exempt: bool, rate: Option<i64>, now: Instant) {
        let mut limit = self.lock();
        match is_exempt {
            true => limit.update(rate, now).record_exempt(bytes),
            false => limit.update(rate, now).record(bytes),
        }
    }

    fn lock(&self) -> MutexGuard<'_, RateLimit> {
        self.0.lock().expect("nothing panics while it holds the limit")
    }
}
