//! Decides which synced bytes of a follower leave the page cache (decision 0094). Pure.
//!
//! Nobody reads them, and each page that stays makes the kernel prepare a fresh one for the next append.

use std::ops::Range;
use std::time::Duration;

use ottla_base::types::Instant;
use serde::{Deserialize, Serialize};

/// A flush of less than this part of the kept bytes is a small one.
const SMALL_FLUSH_PART: u64 = 64;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Eviction {
    /// Of the active segment, after the last flush.
    durable_bytes: Option<u32>,
    consumer_read_at: Option<Instant>,
}

impl Eviction {
    pub fn on_consumer_read(&mut self, now: Instant) {
        self.consumer_read_at = Some(now);
    }

    pub fn expects_reader(&self, within: Duration, now: Instant) -> bool {
        self.consumer_read_at.is_some_and(|at| now.since(at) < within)
    }

    /// Returns the bytes of the active segment that this flush has pushed out of its last `kept_bytes`.
    pub fn on_flushed(&mut self, durable_bytes: u32, kept_bytes: u64) -> Option<Range<u64>> {
        let before = self.durable_bytes.replace(durable_bytes)?;
        // After a roll or a truncation there are fewer.
        let flushed = durable_bytes.checked_sub(before)?;
        if u64::from(flushed) < kept_bytes / SMALL_FLUSH_PART {
            return None;
        }

        // The kernel drops only whole pages, which have up to 2 MiB.
        let step = kept_bytes.div_ceil(2);
        let cold_end = |bytes: u32| u64::from(bytes).saturating_sub(kept_bytes) / step * step;
        Some(cold_end(before)..cold_end(durable_bytes)).filter(|bytes| !bytes.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u32 = 1 << 20;

    /// In MiB.
    fn evicted(durable_bytes: impl Iterator<Item = u32>) -> Vec<(u64, u64)> {
        let mut eviction = Eviction::default();
        let ranges = durable_bytes.filter_map(|bytes| eviction.on_flushed(bytes, 4 << 20));
        ranges.map(|bytes| (bytes.start >> 20, bytes.end >> 20)).collect()
    }

    #[test]
    fn large_appends_leave_all_but_the_end_in_whole_pages() {
        assert_eq!(evicted((0..=11).map(|count| count * 1_000_000)), [(0, 2), (2, 4), (4, 6)]);
        assert_eq!(
            evicted([100, 101, 103, 1, 7].into_iter().map(|count| count * MIB)),
            [(96, 98), (0, 2)]
        );
    }

    #[test]
    fn small_appends_stay_in_the_cache() {
        assert_eq!(evicted((0..20 * MIB).step_by(60_000)), []);
    }

    #[test]
    fn a_consumer_is_expected_for_a_minute() {
        let minute = Duration::from_secs(60);
        let mut eviction = Eviction::default();
        assert!(!eviction.expects_reader(minute, Instant::default()));

        eviction.on_consumer_read(Instant::default());
        assert!(eviction.expects_reader(minute, Instant(minute / 2)));
        assert!(!eviction.expects_reader(minute, Instant(minute)));
    }
}
