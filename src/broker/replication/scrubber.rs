//! Reads the segments of all replicas slowly, so that a corrupt batch is found while another replica
//! still has it intact. It only reports: `corrupt_batches` repairs.
//!
//! A pass takes the logs of a directory in the order of their ids. The directory records each step,
//! so a pass that a restart has interrupted goes on where it was.

use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::limits::bound::Bound;
use ottla_base::types::{Offset, TopicIdPartition};
use ottla_storage::directory::LogDirectory;
use ottla_storage::directory::metadata_offset::scrub_pass::ScrubPass;
use ottla_storage::partition::Partition;
use ottla_storage::partition::corruption::ScrubCursor;
use ottla_storage::partition::indexes::IndexScrub;
use ottla_storage::replicas::Storage;

use crate::peers::cluster::ClusterView;

/// A small segment costs a seek all the same.
const STEP_COST_MIN: u64 = 64 << 10;

struct Scrubber {
    cluster: Arc<ClusterView>,
    storage: Arc<Storage>,
    directory: Arc<LogDirectory>,
    interval: Duration,
    bytes_per_second: f64,
}

/// A log of one pass. A pass may take days, and must not keep deleted partitions meanwhile.
struct PlannedLog {
    id: TopicIdPartition,
    partition: Weak<Partition>,
    /// The progress of the pass before and after this log.
    progress: Range<f64>,
}

/// Starts a task for each directory.
pub(crate) fn start(cluster: &Arc<ClusterView>, storage: &Arc<Storage>) {
    let settings = cluster.settings();
    let options = &settings.config;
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
        let clock = self.cluster.env.clock();
        clock.sleep(self.cluster.env.duration(Bound::FirstScrubDelay).min(self.interval)).await;

        let mut interrupted = self.directory.scrub_pass().filter(|pass| pass.place.is_some());
        loop {
            let pass = interrupted.take().unwrap_or_else(|| ScrubPass::new(clock.wall_ms()));
            let begun_ms = pass.begun_ms;
            self.finish_pass(pass).await;

            // If the clock has gone back, the pause is one interval.
            let elapsed_ms = u64::try_from(clock.wall_ms().saturating_sub(begun_ms)).unwrap_or(0);
            clock.sleep(self.interval.saturating_sub(Duration::from_millis(elapsed_ms))).await;
        }
    }

    async fn finish_pass(&self, mut pass: ScrubPass) {
        let first = pass.place.as_ref().map(|(id, _)| *id);
        for log in self.plan().iter().filter(|log| Some(log.id) >= first) {
            self.scrub(log, &mut pass).await;
            self.cluster.env.yield_now().await;
        }

        pass.place = None;
        pass.progress = 1.0;
        self.directory.record_scrub_pass(pass).await;
    }

    fn plan(&self) -> Vec<PlannedLog> {
        let mut partitions = self.storage.partitions.in_directory(&self.directory);
        partitions.sort_by_key(|partition| (partition.topic_id, partition.index));

        let size_of = |partition: &Arc<Partition>| {
            partition.gauges(true).and_then(|log| log.size_bytes).unwrap_or(0) as f64
        };
        let sizes: Vec<f64> = partitions.iter().map(size_of).collect();
        let total = sizes.iter().sum::<f64>().max(1.0);

        let mut done = 0.0;
        let mut logs = Vec::with_capacity(partitions.len());
        for (partition, size) in partitions.iter().zip(sizes) {
            logs.push(PlannedLog {
                id: (partition.topic_id, partition.index),
                partition: Arc::downgrade(partition),
                progress: done / total..(done + size) / total,
            });
            done += size;
        }
        logs
    }

    async fn scrub(&self, planned: &PlannedLog, pass: &mut ScrubPass) {
        let clock = self.cluster.env.clock();
        let Some(partition) = planned.partition.upgrade() else { return };
        let Some(log) = partition.gauges(true) else { return };

        // The log may grow faster than it is read, so the pass ends at the end that it finds first.
        let offsets = match &pass.place {
            Some((id, remaining)) if *id == planned.id => {
                remaining.start.max(log.start)..remaining.end.min(log.end)
            }
            _ => log.start..log.end,
        };
        let mut cursor = ScrubCursor::at(offsets.start);
        let mut indexes = IndexScrub::default();

        while cursor.offset < offsets.end {
            while !self.directory.is_healthy() {
                clock.sleep(self.cluster.env.duration(Bound::UnhealthyScrubPause)).await;
            }

            let from = cursor.offset;
            let Some(step) = partition.scrub(&mut cursor).await else { return };
            // Only closed segments have complete indexes, and an idle log without any stays packed.
            if step.is_intact && log.segments > 1 {
                partition.scrub_indexes(&mut indexes, from..cursor.offset).await;
            }

            pass.place = Some((planned.id, cursor.offset..offsets.end));
            pass.progress = planned.progress_at(cursor.offset, log.start..offsets.end);
            self.directory.record_scrub_pass(pass.clone()).await;

            let cost = step.bytes.max(STEP_COST_MIN) as f64;
            clock.sleep(Duration::from_secs_f64(cost / self.bytes_per_second)).await;
        }
    }
}

impl PlannedLog {
    /// Estimates the progress of the pass, as if all `offsets` of the log had the same size.
    fn progress_at(&self, offset: Offset, offsets: Range<Offset>) -> f64 {
        let done = (offset.0 - offsets.start.0) as f64 / (offsets.end.0 - offsets.start.0) as f64;
        self.progress.start + done.min(1.0) * (self.progress.end - self.progress.start)
    }
}
