//! How many bytes of bulk work a device may have under way. Pure.
//!
//! A device serves its queue in order, so a small sync waits for all bytes that are under way. The
//! limit is what the device moves in a few milliseconds, by its measured rate. That keeps it busy:
//! if it could take more, its pieces end sooner, and the limit grows.

use std::time::Duration;

use crate::types::Instant;

const KIB: u64 = 1 << 10;

/// The time for which the device has bulk work in its queue.
const QUEUE_TIME_MIN: Duration = Duration::from_millis(6);
/// A device that seeks needs long pieces, so its queue lasts for this many of its quickest syncs.
const QUEUED_SYNCS: u32 = 5;
/// The first syncs may wait behind work that began before the limit was in force.
const LONE_SYNCS_MIN: u32 = 16;

/// A lack of CPU time looks like a slow device, and must not stop the work.
const LIMIT_MIN: u64 = 512 * KIB;
const LIMIT_MAX: u64 = 64 << 20;
/// A cloud's volume counts operations, too, and a small one costs as much as these bytes.
const COST_MIN: u64 = 32 * KIB;
/// The limit is set again after so much time with work under way.
const MEASURED_TIME: Duration = Duration::from_millis(100);

/// The limit is lifted when no small sync has come for this long.
const IN_FORCE_FOR: Duration = Duration::from_secs(10);

/// Space is freed this many times as fast as the device can fill it.
const FREEING_FACTOR: f64 = 8.0;

#[derive(Debug)]
pub(super) struct BulkRule {
    limit: u64,
    /// The cost of the pieces that have begun and not ended.
    under_way: u64,
    last_small_sync: Option<Instant>,
    /// Of the syncs without any piece beside them. The others have waited in the queue that this
    /// time sizes, so a long queue would justify itself.
    quickest_sync: Duration,
    lone_syncs: u32,

    /// When a piece last began or ended.
    changed_at: Instant,
    /// Since the limit was set: the time with work under way, and the cost of what has ended.
    busy_time: Duration,
    ended_cost: u64,
}

/// Who else wants the device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rivals {
    None,
    Waiting,
}

impl BulkRule {
    pub fn new() -> BulkRule {
        BulkRule {
            limit: LIMIT_MIN,
            under_way: 0,
            last_small_sync: None,
            quickest_sync: Duration::MAX,
            lone_syncs: 0,
            changed_at: Instant(Duration::ZERO),
            busy_time: Duration::ZERO,
            ended_cost: 0,
        }
    }

    /// Whether bulk work must go in pieces. Otherwise it has the device to itself.
    pub fn is_in_force(&self, now: Instant) -> bool {
        self.last_small_sync.is_some_and(|last| now.since(last) < IN_FORCE_FOR)
    }

    pub fn on_small_sync(&mut self, begun: Instant, now: Instant) {
        self.last_small_sync = Some(now);

        if self.under_way == 0 && self.changed_at <= begun {
            self.quickest_sync = self.quickest_sync.min(now.since(begun));
            self.lone_syncs = self.lone_syncs.saturating_add(1);
        }
    }

    /// The bytes of the next piece of `wanted`, or `None` until another piece has ended.
    pub fn begin(&mut self, wanted: u64, rivals: Rivals, now: Instant) -> Option<u64> {
        assert!(wanted > 0, "a piece has bytes");
        if self.under_way >= self.limit {
            return None;
        }

        // Several pieces keep the device busy while one ends. No piece takes the whole limit, so
        // one that hangs on a bad sector stops no other.
        let share = match rivals {
            Rivals::None if self.under_way == 0 => self.limit * 7 / 8,
            Rivals::None | Rivals::Waiting => self.limit / 3,
        };
        let bytes = wanted.min(share.next_multiple_of(COST_MIN));

        self.count_time(now);
        self.under_way += cost_of(bytes);
        Some(bytes)
    }

    /// To be called once for each piece that has begun.
    pub fn on_ended(&mut self, bytes: u64, now: Instant) {
        let cost = cost_of(bytes);
        assert!(cost <= self.under_way, "a piece ends once");
        self.count_time(now);
        self.under_way -= cost;
        self.ended_cost += cost;

        if self.busy_time >= MEASURED_TIME {
            self.follow_rate();
        }
    }

    /// The least pause after `bytes` of a file were freed. A file system may pass that on to the
    /// device later, and nothing tells how long it takes there.
    pub fn pause_after_freeing(&self, bytes: u64, now: Instant) -> Duration {
        if !self.is_in_force(now) {
            return Duration::ZERO;
        }

        self.queue_time().mul_f64(bytes as f64 / self.limit as f64 / FREEING_FACTOR)
    }

    fn queue_time(&self) -> Duration {
        if self.lone_syncs < LONE_SYNCS_MIN {
            return QUEUE_TIME_MIN;
        }

        QUEUE_TIME_MIN.max(QUEUED_SYNCS * self.quickest_sync)
    }

    fn count_time(&mut self, now: Instant) {
        if self.under_way > 0 {
            self.busy_time += now.since(self.changed_at);
        }
        self.changed_at = now;
    }

    fn follow_rate(&mut self) {
        let busy_time = std::mem::take(&mut self.busy_time);
        let ended_cost = std::mem::take(&mut self.ended_cost);
        let fitting = ended_cost as f64 * self.queue_time().div_duration_f64(busy_time);

        // Bytes that were in the page cache after all look like a very fast device.
        self.limit = (fitting as u64).min(2 * self.limit).clamp(LIMIT_MIN, LIMIT_MAX);
    }
}

fn cost_of(bytes: u64) -> u64 {
    bytes.max(COST_MIN)
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Serves its queue in order. Each piece keeps it busy for `seek` and its transfer, and is
    /// reported `latency` later.
    #[derive(Clone, Copy)]
    struct Device {
        bytes_per_second: f64,
        seek: Duration,
        latency: Duration,
    }

    const CLOUD: Device = Device { bytes_per_second: 125e6, seek: Duration::ZERO, latency: MS };

    struct Outcome {
        share_of_rate: f64,
        longest_queue: Duration,
    }

    /// `workers` always have more to do. The first two seconds are for finding the limit.
    fn run(rule: &mut BulkRule, device: Device, workers: usize) -> Outcome {
        let start = rule.changed_at;
        let measured_from = start.after(2000 * MS);
        let mut now = start;
        let mut free_at = start;
        let mut pieces = VecDeque::new();
        let mut moved = 0;
        let mut longest_queue = Duration::ZERO;
        rule.on_small_sync(now, now.after(device.seek + device.latency));

        while now < measured_from.after(1000 * MS) {
            while pieces.len() < workers {
                let has_rivals = pieces.len() + 1 < workers;
                let rivals = if has_rivals { Rivals::Waiting } else { Rivals::None };
                let Some(bytes) = rule.begin(1 << 30, rivals, now) else { break };
                let transfer = Duration::from_secs_f64(bytes as f64 / device.bytes_per_second);
                free_at = free_at.max(now).after(device.seek + transfer);
                pieces.push_back((bytes, free_at.after(device.latency)));
            }
            let queue = free_at.since(now);

            let (bytes, ends_at) = pieces.pop_front().expect("some piece is always admitted");
            now = ends_at;
            rule.on_ended(bytes, now);
            if now > measured_from {
                moved += bytes;
                longest_queue = longest_queue.max(queue);
            }
        }

        pieces.into_iter().for_each(|(bytes, _)| rule.on_ended(bytes, now));
        Outcome { share_of_rate: moved as f64 / device.bytes_per_second, longest_queue }
    }

    #[test]
    fn a_device_stays_busy_with_a_short_queue_whatever_its_speed() {
        let nvme = Device { bytes_per_second: 3e9, seek: Duration::ZERO, latency: MS / 10 };
        for device in [CLOUD, nvme] {
            for (workers, share_min) in [(1, 0.75), (2, 0.95), (50, 0.95)] {
                let outcome = run(&mut BulkRule::new(), device, workers);
                assert!(outcome.share_of_rate > share_min, "{workers}: {}", outcome.share_of_rate);
                assert!(outcome.longest_queue < 9 * MS, "{workers}: {:?}", outcome.longest_queue);
            }
        }
    }

    #[test]
    fn the_limit_falls_when_a_volume_has_used_up_its_burst() {
        let mut rule = BulkRule::new();
        run(&mut rule, Device { bytes_per_second: 1e9, ..CLOUD }, 12);
        assert!(run(&mut rule, CLOUD, 12).longest_queue < 9 * MS);
    }

    #[test]
    fn a_disk_that_seeks_gets_long_pieces() {
        let disk = Device { bytes_per_second: 150e6, seek: 8 * MS, latency: Duration::ZERO };
        let mut rule = BulkRule::new();
        for _ in 0..LONE_SYNCS_MIN {
            rule.on_small_sync(rule.changed_at, rule.changed_at.after(disk.seek));
        }

        let outcome = run(&mut rule, disk, 12);
        assert!(outcome.share_of_rate > 0.4, "{}", outcome.share_of_rate);
        assert!(outcome.longest_queue < 80 * MS, "{:?}", outcome.longest_queue);
    }

    #[test]
    fn a_node_that_starts_into_a_full_queue_does_not_keep_it() {
        let mut rule = BulkRule::new();
        let start = rule.changed_at;
        rule.on_small_sync(start, start.after(200 * MS));

        let bytes = rule.begin(1, Rivals::None, start).unwrap();
        for _ in 0..100 {
            rule.on_small_sync(start, start.after(200 * MS));
        }
        rule.on_ended(bytes, start);
        assert_eq!(rule.queue_time(), QUEUE_TIME_MIN);
    }

    #[test]
    fn a_piece_that_hangs_stops_no_other() {
        let mut rule = BulkRule::new();
        let now = Instant(Duration::ZERO);
        assert!(rule.begin(u64::MAX, Rivals::None, now).is_some());
        assert!(rule.begin(u64::MAX, Rivals::None, now).is_some());
        assert_eq!(rule.begin(1, Rivals::None, now), None);
    }

    #[test]
    fn without_small_syncs_nothing_is_held_back() {
        let mut rule = BulkRule::new();
        let now = Instant(MS);
        assert!(!rule.is_in_force(now));

        rule.on_small_sync(now, now);
        assert!(rule.is_in_force(now) && !rule.pause_after_freeing(1 << 20, now).is_zero());

        let later = now.after(IN_FORCE_FOR);
        assert!(!rule.is_in_force(later) && rule.pause_after_freeing(1 << 20, later).is_zero());
    }

    #[test]
    fn space_is_freed_faster_than_the_device_fills_it() {
        for bytes_per_second in [125e6, 3e9] {
            let mut rule = BulkRule::new();
            run(&mut rule, Device { bytes_per_second, ..CLOUD }, 12);

            let pause = rule.pause_after_freeing(bytes_per_second as u64, rule.changed_at);
            assert!((100 * MS..200 * MS).contains(&pause), "{pause:?}");
        }
    }
}
