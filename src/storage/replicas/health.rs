//! Watches the health of each log directory, and logs its changes.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::disk::{Disk, Space};
use tracing::{info, warn};

use crate::directory::LogDirectory;
use crate::directory::delays::DelayFilter;
use crate::directory::health::{HANGING, Health, HealthTracker, SLOW};
use crate::replicas::{Change, Storage};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// While a call is running.
const BUSY_SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// A disk that was full has room again with this part of it free, or so many bytes.
const ROOM_PARTS: u64 = 100;
const ROOM_BYTES: u64 = 256 << 20;

impl Storage {
    /// Whether the replicas in `directory` should hand over.
    pub fn is_impaired(&self, directory: &LogDirectory) -> bool {
        directory.condition().health() == Health::Impaired
            || self.is_metadata_stalled.load(Ordering::Relaxed)
    }

    /// Whether records find no space in `directory`, or are about to. It may ask the file system.
    pub fn is_full(&self, directory: &LogDirectory) -> bool {
        directory.flusher.is_full()
    }

    /// A write to a disk that hangs may hold the lock of its partition.
    pub fn may_wait_for_locks(&self) -> bool {
        self.directories.iter().all(|directory| directory.flusher.waiting_for() < SLOW)
    }

    /// Whether `directory` has trouble, and may still take records.
    pub fn is_suspect(&self, directory: &LogDirectory) -> bool {
        match directory.condition().health() {
            _ if self.is_metadata_stalled.load(Ordering::Relaxed) => false,
            Health::Healthy => false,
            Health::Suspect => true,
            Health::Impaired => !directory.condition().is_stalled(),
        }
    }

    /// To be called from time to time. If an impaired disk keeps this node from applying the metadata, its other
    /// replicas cannot follow new leaders, and all count as impaired until that disk recovers.
    pub fn on_metadata_lag(&self, is_behind: bool) {
        let has_impaired =
            self.directories.iter().any(|it| it.condition().health() == Health::Impaired);
        if !has_impaired {
            self.is_metadata_stalled.store(false, Ordering::Relaxed);
        } else if is_behind && !self.is_metadata_stalled.swap(true, Ordering::Relaxed) {
            warn!(
                "an impaired log directory holds up the metadata: all replicas of this broker hand over"
            );
        }
    }

    pub(super) async fn watch_health(self: Arc<Self>, directory: Arc<LogDirectory>) {
        let (clock, condition) = (self.env.clock(), directory.condition());
        let path = directory.files.path().display();
        let (mut tracker, mut is_full) = (HealthTracker::default(), false);
        let mut filter = DelayFilter::default();
        let mut interval = SAMPLE_INTERVAL;
        let mut has_reported_block = false;
        while directory.flusher.offline().is_none() {
            let due = clock.now().after(interval);
            clock.sleep_until(due).await;
            if clock.now().since(due) > SAMPLE_INTERVAL {
                // The process was paused. Calls that have returned meanwhile must not count as slow.
                clock.sleep(BUSY_SAMPLE_INTERVAL).await;
            }

            let by_clock = condition.delays(clock.now());
            let sleeping = self.env.disk().sleeping_calls(directory.files.path());
            let delays = filter.on_sample(by_clock, sleeping, interval);
            let waiting = delays.longest();
            interval =
                if by_clock.longest().is_zero() { SAMPLE_INTERVAL } else { BUSY_SAMPLE_INTERVAL };

            let limit = Duration::from_millis(self.settings().config.log_dir_impaired_ms as u64);
            let before = condition.health();
            is_full = condition.take_full() || (is_full && !has_room(&directory));
            let health = tracker.on_sample(waiting, is_full, limit, clock.now());
            condition.set_full((is_full || condition.is_full()) && health != Health::Healthy);
            let is_stalled = is_full || waiting >= HANGING || condition.is_stalled();
            condition.set_stalled(is_stalled && health != Health::Healthy);
            let is_slow = health != Health::Healthy && (waiting >= SLOW || condition.is_slow());
            condition.set((health, is_slow), is_slow && delays.blocking >= SLOW);

            // Once for each impairment: a disk that stalls again and again must not keep all clients reconnecting.
            has_reported_block &= health == Health::Impaired;
            let holds_requests = condition.is_blocked() || !delays.read.is_zero();
            if health == Health::Impaired && holds_requests && !has_reported_block {
                has_reported_block = true;
                self.report(Change::Blocked);
            }

            match (before, health) {
                _ if before == health => continue,
                (_, Health::Impaired) => {
                    warn!(directory = %path, cause = if is_full { "full" } else { "slow" },
                    "log directory impaired: its replicas hand over where enough others are healthy")
                }
                (Health::Impaired, _) => info!(directory = %path, "log directory recovered"),
                (_, Health::Suspect) if waiting >= SLOW => {
                    warn!(directory = %path, "slow disk: a write or fsync takes over a second")
                }
                _ => {}
            }
            if !limit.is_zero() {
                self.report(Change::Health);
            }
        }
        // An offline directory is reported as that.
        condition.set((Health::Healthy, false), false);
    }
}

fn has_room(directory: &LogDirectory) -> bool {
    let is_scarce =
        |space: Space| space.usable_bytes < ROOM_BYTES.min(space.total_bytes / ROOM_PARTS);
    directory.flusher.reserve().has_free_space() && !directory.files.space().is_ok_and(is_scarce)
}
