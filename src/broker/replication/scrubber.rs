//! Reads the closed segments of all replicas slowly, so that a corrupt batch is found while another replica
//! still has it intact.

use std::sync::Arc;
use std::time::Duration;

use crate::config::safeguards::Safeguards;
use crate::directory::LogDirectory;
use crate::env::clock::Clock;
use crate::env::{Branches, Env};
use crate::log::verify::Verified;
use crate::partition::Partition;
use crate::replication::corrupt_batches::log_unrepaired;
use crate::replication::damaged_replicas::ReplicaRepair;
use crate::types::Offset;
use crate::types::bound::Bound;

/// A small segment costs a seek all the same.
const STEP_COST_MIN: u64 = 64 << 10;
/// After a start the disks are needed for catching up.
const FIRST_PASS_AFTER: Duration = Duration::from_secs(600);
const UNHEALTHY_PAUSE: Duration = Duration::from_secs(10);

struct Scrubber {
    repair: Arc<ReplicaRepair>,
    directory: Arc<LogDirectory>,
    interval: Duration,
    bytes_per_second: f64,
}

/// Starts a task for each directory.
pub(crate) fn start(repair: &Arc<ReplicaRepair>) {
    let options = Safeguards::of(&repair.cluster.settings().layers);
    if options.log_scrub_interval_ms == 0 {
        return;
    }

    for directory in &repair.storage.directories {
        let scrubber = Scrubber {
            repair: repair.clone(),
            directory: directory.clone(),
            interval: Duration::from_millis(options.log_scrub_interval_ms as u64),
            bytes_per_second: options.log_scrub_io_max_bytes_per_second as f64,
        };
        repair.storage.track_task(repair.cluster.env.spawn("scrub", scrubber.run()));
    }
}

impl Scrubber {
    async fn run(self) {
        let env = &self.repair.cluster.env;
        env.clock().sleep(FIRST_PASS_AFTER.min(self.interval)).await;
        loop {
            // A pass may take days, and must not keep deleted partitions meanwhile.
            let partitions = self.repair.storage.partitions.in_directory(&self.directory);
            let mut pass: Vec<_> =
                partitions.into_iter().map(|partition| Arc::downgrade(&partition)).collect();
            // A node that restarts often would otherwise never reach the last ones.
            let first = env.random_u64() as usize % pass.len().max(1);
            pass.rotate_left(first);

            for partition in pass {
                if let Some(partition) = partition.upgrade() {
                    self.scrub(&partition).await;
                }
                env.yield_now().await;
            }
            env.clock().sleep(self.interval).await;
        }
    }

    /// Returns `None` if it has stopped before the end of the log.
    async fn scrub(&self, partition: &Partition) -> Option<()> {
        let mut from = Offset(0);
        // The log may grow faster than it is read.
        let end = partition.gauges(true)?.end;

        while from < end {
            let mut verified = self.step(partition, from).await?;
            if verified.corruption.is_some() {
                // One bad read may not be the fault of the disk.
                verified = self.step(partition, from).await?;
            }

            from = verified.end;
            let Some(error) = verified.corruption else { continue };
            log_unrepaired(partition, from, &error);
            from = partition.segment_end(from);
        }
        Some(())
    }

    async fn step(&self, partition: &Partition, from: Offset) -> Option<Verified> {
        let clock = self.repair.cluster.env.clock();
        while !self.directory.is_healthy() {
            clock.sleep(UNHEALTHY_PAUSE).await;
        }

        let env = &self.repair.cluster.env;
        let verified = partition.scrub(from, env.bound(Bound::ScrubStepBytes) as u64).await?;
        env.note_amount(Bound::ScrubStepBytes, verified.bytes as usize);
        let cost = verified.bytes.max(STEP_COST_MIN) as f64;
        clock.sleep(Duration::from_secs_f64(cost / self.bytes_per_second)).await;
        Some(verified)
    }
}
