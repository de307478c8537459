//! A bounded table of token buckets, one for each client that has a quota.
//!
//! Clients choose their ids, so there may be any number of keys. A full bucket is the same as none, and goes
//! first. If that makes too little room, those go that are nearest to full: a flood of new ids does not make the
//! table forget a client that has exceeded its quota.

use std::collections::BTreeMap;
use std::hash::Hash;
use std::time::Duration;

use siphasher::sip128::{Hasher128, SipHasher24};

use crate::limits::rate_limit::RateLimit;
use crate::types::Instant;

/// A smaller table is left as it is.
const SWEEP_LEN_MIN: usize = 1 << 10;
const LEN_MAX: usize = 16 << 10;

/// Each bucket has a `T` beside it.
#[derive(Debug)]
pub struct RateLimits<T = ()> {
    window: Duration,
    /// By a hash of the key, which may be 32 KiB long.
    buckets: BTreeMap<u128, (RateLimit, T)>,
    sweep_len: usize,
}

impl<T> RateLimits<T> {
    /// A bucket holds the amount of `window`.
    pub fn new(window: Duration) -> RateLimits<T> {
        RateLimits { window, buckets: BTreeMap::new(), sweep_len: SWEEP_LEN_MIN }
    }

    /// The bucket of `key` at this time. `rate` is per second.
    pub fn get(
        &mut self,
        key: &impl Hash,
        (rate, now): (i64, Instant),
        new: impl FnOnce() -> T,
    ) -> (&mut RateLimit, &mut T) {
        let mut hasher = SipHasher24::new();
        key.hash(&mut hasher);
        let key = hasher.finish128().as_u128();
        if self.buckets.len() >= self.sweep_len && !self.buckets.contains_key(&key) {
            self.sweep(now);
        }
        let entry = self.buckets.entry(key);
        let (limit, beside) = entry.or_insert_with(|| (RateLimit::default(), new()));
        (limit.update_with_window(Some(rate), self.window, now), beside)
    }

    pub fn values(&self) -> impl Iterator<Item = &T> {
        self.buckets.values().map(|(_, beside)| beside)
    }

    /// Leaves at most half of the next `sweep_len`, so the work for each new key is constant on average.
    fn sweep(&mut self, now: Instant) {
        self.buckets.retain(|_, (limit, _)| !limit.advance(now).time_to_fill().is_zero());
        if let Some(excess @ 1..) = self.buckets.len().checked_sub(LEN_MAX / 2) {
            let used = self.buckets.iter().map(|(&key, (limit, _))| (limit.time_to_fill(), key));
            let mut used: Vec<(Duration, u128)> = used.collect();
            for (_, key) in used.select_nth_unstable(excess).0 {
                self.buckets.remove(key);
            }
        }
        self.sweep_len = (2 * self.buckets.len()).max(SWEEP_LEN_MIN);
        assert!(self.sweep_len <= LEN_MAX, "the table is bounded");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> (i64, Instant) {
        (1000, Instant(Duration::from_secs(seconds)))
    }

    #[test]
    fn a_flood_of_keys_is_bounded_and_does_not_hide_an_exceeded_limit() {
        let mut limits = RateLimits::new(Duration::from_secs(10));
        limits.get(&"greedy", at(0), || ()).0.record(20_000);
        for key in 0..2 * LEN_MAX {
            limits.get(&key, at(0), || ()).0.record(100);
            assert!(limits.buckets.len() <= LEN_MAX);
        }
        assert_eq!(limits.get(&"greedy", at(0), || ()).0.pause(), Duration::from_secs(10));
    }

    #[test]
    fn full_buckets_make_room_for_new_ones() {
        let mut limits = RateLimits::new(Duration::from_secs(10));
        for key in 0..3 * SWEEP_LEN_MIN as u64 {
            limits.get(&key, at(key), || ()).0.record(1000);
        }
        assert!(limits.values().count() <= SWEEP_LEN_MIN);
    }
}
