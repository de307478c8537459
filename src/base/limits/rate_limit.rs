//! Limits an amount per second: the bytes of a throttled replica, or what a client's quota counts.
//!
//! A response is sent whole, and may exceed the rate. Then the next one waits until the average is right again.
//! Traffic that never waits counts, too, but it is forgotten after `WINDOW`, as in Kafka.

use std::time::Duration;

use crate::types::Instant;

/// Kafka's `replication.quota.window.num` times `replication.quota.window.size.seconds`.
const WINDOW: Duration = Duration::from_secs(11);
const NANOS_PER_SECOND: i128 = 1_000_000_000;

/// A token bucket.
#[derive(Clone, Copy, Debug, Default)]
pub struct RateLimit {
    /// Per second. `None` means no limit.
    rate: Option<i64>,
    /// The balance of a full bucket.
    capacity: i128,
    /// What may pass now. Negative after more has passed.
    balance: i128,
    /// The time up to which `balance` is computed.
    at: Instant,
}

impl RateLimit {
    /// As `update_with_window`, for a bucket that holds the amount of one second.
    pub fn update(&mut self, rate: Option<i64>, now: Instant) -> &mut RateLimit {
        self.update_with_window(rate, Duration::from_secs(1), now)
    }

    /// Moves the time forward. To be called before the other methods. The bucket holds the amount of `window`.
    /// Another rate starts with a full bucket.
    pub(crate) fn update_with_window(
        &mut self,
        rate: Option<i64>,
        window: Duration,
        now: Instant,
    ) -> &mut RateLimit {
        if rate != self.rate {
            let capacity = i128::from(rate.unwrap_or(0)) * i128::from(window.as_secs());
            *self = RateLimit { rate, capacity, balance: capacity, at: now };
        }
        self.advance(now)
    }

    /// Moves the time forward at the same rate.
    pub fn advance(&mut self, now: Instant) -> &mut RateLimit {
        let per_second = i128::from(self.rate.unwrap_or(0));
        let earned = per_second * now.since(self.at).as_nanos() as i128 / NANOS_PER_SECOND;
        if earned > 0 {
            self.balance = (self.balance + earned).min(self.capacity);
            // The rest of the time counts for the next unit.
            let nanos = u64::try_from(earned * NANOS_PER_SECOND / per_second).unwrap_or(u64::MAX);
            self.at = self.at.after(Duration::from_nanos(nanos));
        }
        self
    }

    /// Whether nothing may pass now.
    pub fn is_exceeded(&self) -> bool {
        self.rate.is_some() && self.balance < 0
    }

    /// How long the limit stays exceeded, rounded up to milliseconds.
    pub fn pause(&self) -> Duration {
        self.time_to_earn(-self.balance)
    }

    /// How long it takes until the bucket is as good as new.
    pub(crate) fn time_to_fill(&self) -> Duration {
        self.time_to_earn(self.capacity - self.balance)
    }

    fn time_to_earn(&self, amount: i128) -> Duration {
        let Some(rate) = self.rate.filter(|_| amount > 0) else { return Duration::ZERO };
        let rate = i128::from(rate);
        let millis = amount.saturating_mul(1000).saturating_add(rate - 1).checked_div(rate);
        Duration::from_millis(millis.and_then(|it| u64::try_from(it).ok()).unwrap_or(u64::MAX))
    }

    /// What may pass before the limit is exceeded.
    pub fn available(&self) -> u64 {
        u64::try_from(self.balance.max(0)).unwrap_or(u64::MAX)
    }

    /// Counts traffic that waits while the limit is exceeded.
    pub fn record(&mut self, amount: u64) {
        self.balance -= i128::from(amount);
    }

    /// Counts traffic that passes whatever the limit is.
    pub fn record_exempt(&mut self, amount: u64) {
        let floor = -i128::from(self.rate.unwrap_or(0)) * i128::from(WINDOW.as_secs());
        self.balance = (self.balance - i128::from(amount)).max(floor.min(self.balance));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RATE: Option<i64> = Some(1000);

    fn at(seconds: u64) -> Instant {
        Instant(Duration::from_secs(100 + seconds))
    }

    #[test]
    fn on_average_no_more_than_the_rate_passes() {
        // The second size is more than a window allows.
        for size in [3000, 20_000] {
            let (mut limit, mut passed) = (RateLimit::default(), 0);
            for tick in 0..10_000 {
                if !limit.update(RATE, at(0).after(tick * Duration::from_millis(10))).is_exceeded()
                {
                    limit.record(size);
                    passed += size;
                }
            }
            assert!((98_000..=101_000 + size).contains(&passed), "{passed} in 100 seconds");
        }
    }

    #[test]
    fn a_window_is_free_and_the_rest_is_paid_for_by_a_pause() {
        let (mut limit, window) = (RateLimit::default(), Duration::from_secs(10));
        limit.update_with_window(RATE, window, at(0)).record(10_000);
        assert_eq!((limit.pause(), limit.time_to_fill()), (Duration::ZERO, window));
        limit.record(6001);
        assert_eq!(limit.pause(), Duration::from_millis(6001));
        assert_eq!(limit.advance(at(6)).pause(), Duration::from_millis(1));
        assert_eq!(limit.advance(at(1000)).available(), 10_000);
    }

    #[test]
    fn exempt_traffic_is_forgotten_after_the_window() {
        let mut limit = RateLimit::default();
        (0..100).for_each(|_| limit.update(RATE, at(0)).record_exempt(1 << 30));
        assert!(limit.update(RATE, at(10)).is_exceeded());
        assert!(!limit.update(RATE, at(11)).is_exceeded());
    }

    #[test]
    fn exempt_traffic_does_not_shorten_the_wait_after_a_large_response() {
        let mut limit = RateLimit::default();
        limit.update(RATE, at(0)).record(51_000);
        limit.record_exempt(1);
        assert!(limit.update(RATE, at(49)).is_exceeded());
        assert!(!limit.update(RATE, at(50)).is_exceeded());
    }

    #[test]
    fn a_changed_or_removed_rate_forgets_the_past() {
        for other in [Some(999), Some(1001), None] {
            let mut limit = RateLimit::default();
            limit.update(RATE, at(0)).record(1 << 40);
            assert!(!limit.update(other, at(0)).is_exceeded());
            limit.record(1 << 40);
            assert_eq!(limit.is_exceeded(), other.is_some());
            assert!(!limit.update(RATE, at(0)).is_exceeded());
        }
    }

    #[test]
    fn a_rate_of_0_stops_everything_after_the_first_bytes() {
        let mut limit = RateLimit::default();
        limit.update(Some(0), at(0)).record(1);
        assert!(limit.update(Some(0), at(1000)).is_exceeded());
    }
}
