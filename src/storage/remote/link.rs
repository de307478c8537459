//! One direction of the way to a store. Large transfers share it, so on a slow one all would miss their deadlines
//! together, again and again. They take turns then, and get more time.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use tokio::sync::{Mutex, MutexGuard};

/// A smaller transfer says nothing about the bandwidth.
pub(super) const LARGE_BYTES: u64 = 512 << 10;
/// Times the usual deadline, for the first attempt on a slow link.
pub(super) const SLOW_PATIENCE: u32 = 4;
/// A link is fast again when so many bytes would take half the usual deadline. A broker has no more in flight.
const IN_FLIGHT_BYTES: u128 = 128 << 20;

#[derive(Default)]
pub(super) struct Link {
    is_slow: AtomicBool,
    turn: Mutex<()>,
}

impl Link {
    pub fn is_slow(&self) -> bool {
        self.is_slow.load(Relaxed)
    }

    /// `None` if this transfer need not wait for others.
    pub async fn turn(&self, bytes: u64) -> Option<MutexGuard<'_, ()>> {
        if bytes < LARGE_BYTES || !self.is_slow() {
            return None;
        }
        Some(self.turn.lock().await)
    }

    pub fn on_transfer(&self, bytes: u64, took: Duration, timeout: Duration) {
        if bytes < LARGE_BYTES {
            return;
        }

        let limit = timeout / 2;
        if took > limit {
            self.is_slow.store(true, Relaxed);
        } else if took.as_micros() * IN_FLIGHT_BYTES < limit.as_micros() * u128::from(bytes) {
            self.is_slow.store(false, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_stays_slow_until_it_could_carry_all_transfers_at_once() {
        let link = Link::default();
        let is_slow_after = |bytes, ms| {
            link.on_transfer(bytes, Duration::from_millis(ms), Duration::from_secs(30));
            link.is_slow()
        };

        assert!(!is_slow_after(100, 30_000));
        assert!(is_slow_after(8 << 20, 30_000));
        assert!(is_slow_after(8 << 20, 5000));
        assert!(!is_slow_after(8 << 20, 500));
    }
}
