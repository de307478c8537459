//! Reads the segments of all replicas slowly, so that a corrupt batch is found while another replica
//! still has it intact. It only reports: `corrupt_batches` repairs.

use std::sync::Arc;
use std::time::Duration;

use crate::config::safeguards::Safeguards;
use crate::directory::LogDirectory;
use crate::env::Env;
use crate::env::clock::Clock;
use crate::partition::Partition;
use crate::partition::corruption::ScrubCursor;
use crate::partition::indexes::IndexScrub;
use crate::peers::cluster::ClusterView;
use crate::storage::Storage;

/// A small segment costs a seek all the same.
const STEP_COST_MIN: u64 = 64 << 10;
/// After a start the disks are needed for catching up.
const FIRST_PASS_AFTER: Duration = Duration::from_secs(600);
const UNHEALTHY_PAUSE: Duration = Duration::from_secs(10);

struct Scrubber {
    cluster: Arc<ClusterView>,
    storage: Arc<Storage>,
    directory: Arc<LogDirectory>,
    interval: Duration,
    bytes_per_second: f64,
}

/// Starts a task for each directory.
pub(crate) fn start(cluster: &Arc<ClusterView>, storage: &Arc<Storage>) {
    let options = Safeguards::of(&cluster.settings().layers);
    if options.log_scrub_interval_ms == 0 {
        return;
    }

    for directory in &storage.directories {
        let scrubber = Scrubber {
            cluster: cluster.clone(),
            storage: storage.clone(),
            directory: directory.clone(),
            interval: Duration::from_millis(options.log_scrub_interval_ms as u64),
            bytes_per_second: options.log_scrub_io_max_bytes_per_second as f64,
        };
        storage.track_task(cluster.env.spawn("scrub", scrubber.run()));
    }
}

impl Scrubber {
    async fn run(self) {
        let env = &self.cluster.env;
        env.clock().sleep(FIRST_PASS_AFTER.min(self.interval)).await;
        loop {
            // A pass may take days, and must not keep deleted partitions meanwhile.
            let partitions = self.storage.partitions.in_directory(&self.directory);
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

    async fn scrub(&self, partition: &Partition) {
        let clock = self.cluster.env.clock();
        // The log may grow faster than it is read, so the pass ends at its present end.
        let Some(log) = partition.gauges(true) else { return };
        let mut cursor = ScrubCursor::at(log.start);
        let mut indexes = IndexScrub::default();

        while cursor.offset < log.end {
            while !self.directory.is_healthy() {
                clock.sleep(UNHEALTHY_PAUSE).await;
            }

            let from = cursor.offset;
            let Some(step) = partition.scrub(&mut cursor).await else { return };
            // Only closed segments have complete indexes, and an idle log without any stays packed.
            if step.is_intact && log.segments > 1 {
                partition.scrub_indexes(&mut indexes, from..cursor.offset).await;
            }

            let cost = step.bytes.max(STEP_COST_MIN) as f64;
            clock.sleep(Duration::from_secs_f64(cost / self.bytes_per_second)).await;
        }
    }
}
