//! Reads the closed segments of all replicas slowly, so that a corrupt batch is found while another replica
//! still has it intact.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tracing::error;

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

const LOG_TARGET: &str = "ottla::broker::corrupt_batches";

const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// A small segment costs a seek all the same.
const STEP_COST_MIN: u64 = 64 << 10;
/// After a start the disks are needed for catching up.
const FIRST_PASS_AFTER: Duration = Duration::from_secs(600);
const UNHEALTHY_PAUSE: Duration = Duration::from_secs(10);

struct Place<E: Env> {
    partition: Weak<Partition<E>>,
    from: Offset,
}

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
            let mut pass: Vec<_> = partitions
                .into_iter()
                .map(|partition| Place { partition: Arc::downgrade(&partition), from: Offset(0) })
                .collect();
            // A node that restarts often would otherwise never reach the last ones.
            let first = env.random_u64() as usize % pass.len().max(1);
            pass.rotate_left(first);

            let mut postponed = self.scrub_all(pass).await;
            let next_pass = env.clock().now().after(self.interval);
            while !postponed.is_empty() && env.clock().now().after(RETRY_INTERVAL) < next_pass {
                env.clock().sleep(RETRY_INTERVAL).await;
                postponed = self.scrub_all(postponed).await;
            }
            env.clock().sleep_until(next_pass).await;
        }
    }

    /// Returns the places of corrupt batches whose repair has to wait.
    async fn scrub_all(&self, places: Vec<Place<E>>) -> Vec<Place<E>> {
        let mut postponed = Vec::new();
        for place in places {
            if let Some(partition) = place.partition.upgrade()
                && let Some(from) = self.scrub(&partition, place.from).await
            {
                postponed.push(Place { from, ..place });
            }
            self.repair.cluster.env.yield_now().await;
        }
        postponed
    }

    /// An old batch that nobody reads is no reason to stop writes for the time of a copy.
    fn is_needed_for_writes(&self, partition: &Partition<E>) -> bool {
        let cluster = &self.repair.cluster;
        let isr_min = partition.config().min_insync_replicas as usize;
        cluster.image().partition(partition.topic_id, partition.index).is_some_and(|known| {
            known.replicas.len() > 1
                && known.isr.contains(&cluster.node)
                && known.isr.len() <= isr_min
        })
    }

    /// Returns the offset of a corrupt batch whose repair has to wait.
    async fn scrub(&self, partition: &Arc<Partition<E>>, mut from: Offset) -> Option<Offset> {
        let id = (partition.topic_id, partition.index);
        // The log may grow faster than it is read.
        let end = partition.gauges(true)?.end;

        while from < end && !self.repair.corrupt_batches.is_given_up(id) {
            let mut verified = self.step(partition, from).await?;
            if verified.corruption.is_some() {
                // One bad read may not be the fault of the disk.
                verified = self.step(partition, from).await?;
            }

            from = verified.end;
            let Some(error) = verified.corruption else { continue };
            if self.is_needed_for_writes(partition) {
                error!(target: LOG_TARGET, %partition, offset = %from, %error,
                    "corrupt batch in a replica that min.insync.replicas needs: it is copied again \
                    when one more replica is in sync");
                return Some(from);
            }
            if self.repair.give_up(partition, from, &error).await {
                break;
            }
            log_unrepaired(partition, from, &error);
            from = partition.segment_end(from);
        }
        None
    }

    async fn step(&self, partition: &Partition<E>, from: Offset) -> Option<Verified> {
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
