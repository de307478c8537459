//! Reads compacted logs from the disks, for the checkers that judge more than one cleaning: `contents` and
//! `compaction_progress`. Here also each `cleanup.policy` is held to its own kind of deletion, whatever the
//! broker reports as its rules.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla::env::probe::{Cause, Event};
use ottla::log::txn_index;
use ottla::metadata::image::MetadataImage;
use ottla::types::cold::ColdCollect;
use ottla::types::{LeaderEpoch, Offset, TopicId};

use super::background::cleaned_end;
use super::compaction_progress::{Backlog, CleanerWatch};
use super::image::{View, segment_path, segments};
use super::replica::Replica;
use super::{Log, State, StateChecker, Verdict, broken, raise};
use crate::check::Invariant::{
    CompactedLogKeepsMeaning, CompactionKeepsLatest, RetentionFollowsRules,
};
use crate::disk::NodeDisk;
use crate::disk::volume::Volume;
use crate::plan::Plan;
use crate::world::World;

const LOOK_INTERVAL: Duration = Duration::from_secs(3);
/// Beside `log.cleaner.backoff.ms`: for the checkpoint of a closed segment, and the time between two looks.
const CLEANER_DELAY_MAX: Duration = Duration::from_secs(15);
/// The replacement of a segment takes several syncs.
const TIME_PER_SEGMENT_MAX: Duration = Duration::from_millis(500);

#[derive(Default)]
pub struct CompactedLogs {
    /// By node; only those with a cleaner whose progress is checked.
    cleaners: BTreeMap<usize, Cleaner>,
    /// The leader epoch in which each replica was read last.
    read_in: BTreeMap<Log, LeaderEpoch>,
    /// Drills change files and options as they like.
    is_finished: bool,
}

struct Cleaner {
    dirty_ratio_min: f64,
    backoff: Duration,
    bytes_per_second: f64,
    looked_at: Duration,
    /// Of the committed metadata at that time.
    metadata_end: Offset,
    watch: CleanerWatch,
}

pub fn topic_option<'a>(image: &'a MetadataImage, topic: TopicId, name: &str) -> Option<&'a str> {
    image.topic_config(&image.topic_by_id(topic)?.name, name)
}

impl CompactedLogs {
    pub fn of(plan: &Plan) -> CompactedLogs {
        let cleaner = |node| {
            let options = plan.options_of(node);
            let number = |name: &str, default| {
                options.get(name).and_then(|it| it.parse().ok()).unwrap_or(default)
            };
            let cleaner = Cleaner {
                dirty_ratio_min: number("log.cleaner.min.cleanable.ratio", 0.5),
                backoff: Duration::from_secs_f64(
                    number("log.cleaner.backoff.ms", 15_000.0) / 1000.0,
                ),
                bytes_per_second: number("log.cleaner.io.max.bytes.per.second", f64::MAX),
                looked_at: Duration::ZERO,
                metadata_end: Offset(0),
                watch: CleanerWatch::default(),
            };
            (options.get("log.cleaner.enable")? == "true").then_some((node, cleaner))
        };
        CompactedLogs {
            cleaners: plan.brokers().filter_map(cleaner).cold_collect(),
            ..Default::default()
        }
    }
}

impl StateChecker {
    /// Reads all compacted logs a last time.
    pub(super) fn finish_compacted_logs(&self, world: &World) {
        let state = &mut *self.state.lock().unwrap();
        state.compacted.is_finished = true;
        for log in state.logs.keys() {
            raise(world, log.node, state.check_contents(&world.disk(log.node), *log));
        }
    }
}

impl State {
    /// To be called before the other checkers see the event.
    pub(super) fn check_policy(&self, node: usize, event: &Event) -> Verdict {
        let Some((topic, partition)) = event.log().filter(|_| !self.compacted.is_finished) else {
            return Ok(());
        };
        let (log, image) = (Log { node, topic, partition }, self.metadata.image());
        let policy = || {
            let policy = topic_option(image, topic, "cleanup.policy").unwrap_or("delete");
            image.topic_by_id(topic).map(|_| policy)
        };
        match *event {
            Event::SegmentsCleaned { .. } if policy() == Some("delete") => broken(
                CompactionKeepsLatest,
                format!("{log} is compacted, and its policy is delete"),
            ),
            Event::LogStartMoved { start, cause: Cause::Retention, .. }
                if policy() == Some("compact")
                    && self.logs.get(&log).is_some_and(|it| it.replica.start < start) =>
            {
                let evidence =
                    format!("{log} deletes the records below {start}, and its policy is compact");
                broken(RetentionFollowsRules, evidence)
            }
            _ => Ok(()),
        }
    }

    /// To be called after the other checkers have seen the event.
    pub(super) fn check_compacted_logs(
        &mut self,
        world: &World,
        node: usize,
        event: &Event,
    ) -> Verdict {
        let Some((topic, partition)) = event.log().filter(|_| !self.compacted.is_finished) else {
            return Ok(());
        };
        let (log, disk) = (Log { node, topic, partition }, world.disk(node));
        match *event {
            Event::SegmentsCleaned { .. } => {
                let known = self.metadata.image().partition(topic, partition);
                if known.is_some_and(|it| it.isr.len() < it.replicas.len())
                    && self.metadata.published(node) < self.metadata.end()
                {
                    self.committed_log(log).contents.excuse_missed_deletions();
                }
            }
            Event::SegmentsReplaced { .. } => self.check_contents(&disk, log)?,
            Event::HighWatermark { epoch, .. }
                if self.compacted.read_in.insert(log, epoch) != Some(epoch) =>
            {
                self.check_contents(&disk, log)?;
            }
            _ => {}
        }
        self.check_cleaner(world, &disk, node)
    }

    pub(super) fn check_contents(&self, disk: &NodeDisk, log: Log) -> Verdict {
        if self.is_swapping_repair(disk, log) {
            return Ok(());
        }

        let is_compacted =
            topic_option(self.metadata.image(), log.topic, "cleanup.policy").is_some();
        let known = self.logs.get(&log).zip(self.committed_logs.get(&(log.topic, log.partition)));
        // After an error of the disk the files may lack what the process has in memory.
        let Some((state, committed)) = known.filter(|_| is_compacted && disk.reasons().is_empty())
        else {
            return Ok(());
        };
        let Replica { batches, dir, deleted, committed_end, .. } = &state.replica;
        let start = state.replica.latest_start().max(state.replica.complete_from());
        let read = |volume: &Volume| {
            let settled = batches.after_offset(start).map(|batch| {
                batch
                    .whole(volume, View::Cache, dir)
                    .filter(|_| !batches.is_being_replaced(batch.segment))
            });
            let indexes = segments(volume, dir).into_iter().filter_map(|base| {
                View::Cache.file(volume, &segment_path(dir, base).with_extension("txnindex"))
            });
            let aborted: Vec<_> =
                indexes.flat_map(|file| txn_index::decode(&file.to_vec())).collect();
            Some((settled.collect::<Option<Vec<_>>>()?, aborted))
        };
        let Some((batches, aborted)) = disk.with_volume(read).filter(|_| !deleted) else {
            return Ok(());
        };
        let cleaned_end = disk.with_volume(|volume| cleaned_end(volume, &state.replica));
        let checked =
            committed.contents.check(&batches, &aborted, start..*committed_end, cleaned_end);
        checked.or_else(|evidence| broken(CompactedLogKeepsMeaning, format!("{log}: {evidence}")))
    }

    fn check_cleaner(&mut self, world: &World, disk: &NodeDisk, node: usize) -> Verdict {
        let (now, published) = (self.now, self.metadata.published(node));
        let cleaner = self.compacted.cleaners.get_mut(&node);
        let Some(cleaner) = cleaner.filter(|it| now.at >= it.looked_at + LOOK_INTERVAL) else {
            return Ok(());
        };

        // With a backup, the cleaner waits for each log's upload, and that for the log's earlier calls.
        let waits_for_store = world.store.slow_until(node) > cleaner.looked_at;
        let has_excuse = now.running_since.max(now.disk_healthy_since) >= cleaner.looked_at
            || waits_for_store
            || !world.is_serving(node)
            || !disk.reasons().is_empty()
            || published < cleaner.metadata_end;
        (cleaner.looked_at, cleaner.metadata_end) = (now.at, self.metadata.end());
        if has_excuse {
            cleaner.watch = CleanerWatch::default();
            return Ok(());
        }
        let (ratio_min, bytes_per_second) = (cleaner.dirty_ratio_min, cleaner.bytes_per_second);
        let (mut logs, mut time_max) = (BTreeMap::new(), cleaner.backoff + CLEANER_DELAY_MAX);
        for (log, state) in
            self.logs.iter().filter(|(log, it)| log.node == node && !it.replica.deleted)
        {
            let policy = topic_option(self.metadata.image(), log.topic, "cleanup.policy");
            if policy.is_some_and(|policy| policy.contains("compact")) {
                let replica = &state.replica;
                let (backlog, sizes) =
                    disk.with_volume(|it| self.backlog(it, *log, replica, ratio_min));
                // A cleaning reads the log twice, and writes it once.
                let seconds = 3.0 * sizes.iter().sum::<u64>() as f64 / bytes_per_second;
                time_max +=
                    TIME_PER_SEGMENT_MAX * sizes.len() as u32 + Duration::from_secs_f64(seconds);
                logs.insert(*log, backlog);
            }
        }
        let cleaner = self.compacted.cleaners.get_mut(&node).expect("it was just found");
        cleaner.watch.on_backlogs(logs, time_max, now.at)
    }

    /// With the sizes of the closed segments.
    fn backlog(
        &self,
        volume: &Volume,
        log: Log,
        replica: &Replica,
        ratio_min: f64,
    ) -> (Backlog, Vec<u64>) {
        let Replica { dir, start, end, truncations, high_watermark, durable_end, .. } = replica;
        let option = |name| topic_option(self.metadata.image(), log.topic, name);
        let committed = self.committed_logs.get(&(log.topic, log.partition));
        let stable_end = committed.and_then(|it| it.contents.stable_end(*high_watermark));
        let limit = stable_end.unwrap_or_default().min(*durable_end);
        let cleaned_end = cleaned_end(volume, replica);
        let (mut sizes, mut cleanable_end, mut dirty, mut all) = (vec![], Offset(0), 0, 0);
        for bases in segments(volume, dir).windows(2) {
            let bytes =
                View::Cache.file(volume, &segment_path(dir, bases[0])).map_or(0, |it| it.len());
            sizes.push(bytes);
            if bases[1] <= limit {
                (cleanable_end, all) = (bases[1], all + bytes);
                dirty += if bases[1] > cleaned_end.max(*start) { bytes } else { 0 };
            }
        }
        let ratio_min =
            option("min.cleanable.dirty.ratio").and_then(|it| it.parse().ok()).unwrap_or(ratio_min);
        // With a lag it depends on the clocks of the clients.
        let is_due = dirty as f64 > ratio_min * all as f64
            && option("min.compaction.lag.ms").is_none_or(|lag| lag == "0");
        let cleanable_end = is_due.then_some(cleanable_end);
        (
            Backlog {
                start: *start,
                end: *end,
                truncations: *truncations,
                cleaned_end,
                cleanable_end,
            },
            sizes,
        )
    }
}
