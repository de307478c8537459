//! Reads the closed segments of all replicas slowly, so that a corrupt batch is found while another replica
//! still has it intact.

use std::sync::Arc;
use std::time::Duration;

use crate::config::safeguards::Safeguards;
use crate::directory::LogDirectory;
use crate::env::Env;
use crate::env::clock::Clock;
use crate::log::verify::Verified;
use crate::partition::Partition;
use crate::replication::corrupt_batches::log_unrepaired;
use crate::replication::damaged_replicas::ReplicaRepair;
use crate::types::Offset;

/// Retention and truncations of the log wait for one step.
const STEP_BYTES: u64 = 1 << 20;
/// A small segment costs a seek all the same.
const STEP_COST_MIN: u64 = 64 << 10;
/// After a start the disks are needed for catching up.
const FIRST_PASS_AFTER: Duration = Duration::from_secs(600);
const UNHEALTHY_PAUSE: Duration = Duration::from_secs(10);

struct Scrubber<E: Env> {
    repair: Arc<ReplicaRepair<E>>,
    directory: Arc<LogDirectory<E>>,
    interval: Duration,
    bytes_per_second: f64,
}

/// Starts a task for each directory.
pub(crate) fn start<E: Env>(repair: &Arc<ReplicaRepair<E>>) {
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

impl<E: Env> Scrubber<E> {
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

    async fn scrub(&self, partition: &Arc<Partition<E>>) {
        let id = (partition.topic_id, partition.index);
        // The log may grow faster than it is read.
        let Some(end) = partition.gauges(true).map(|gauges| gauges.end) else { return };

        let mut from = Offset(0);
        while from < end && !self.repair.corrupt_batches.is_given_up(id) {
            let Some(mut verified) = self.step(partition, from).await else { return };
            if verified.corruption.is_some() {
                // One bad read may not be the fault of the disk.
                let Some(again) = self.step(partition, from).await else { return };
                verified = again;
            }

            from = verified.end;
            if let Some(error) = verified.corruption {
                if self.repair.give_up(partition, from, &error).await {
                    return;
                }
                log_unrepaired(partition, from, &error);
                from = partition.segment_end(from);
            }
        }
    }

    async fn step(&self, partition: &Partition<E>, from: Offset) -> Option<Verified> {
        let clock = self.repair.cluster.env.clock();
        while !self.directory.is_healthy() {
            clock.sleep(UNHEALTHY_PAUSE).await;
        }

        let verified = partition.scrub(from, STEP_BYTES).await?;
        let cost = verified.bytes.max(STEP_COST_MIN) as f64;
        clock.sleep(Duration::from_secs_f64(cost / self.bytes_per_second)).await;
        Some(verified)
    }
}
