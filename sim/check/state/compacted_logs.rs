//! Reads compacted logs from the disks for `contents`, which judges more than one cleaning. Here
//! also each `cleanup.policy` is held to its own kind of deletion, whatever the broker reports as
//! its rules.

use std::collections::BTreeMap;

use ottla_base::env::probe::{Cause, Event};
use ottla_base::types::{LeaderEpoch, TopicId};
use ottla_metadata::image::MetadataImage;
use ottla_sim_invariants::Invariant::{
    CompactedLogKeepsMeaning, CompactionKeepsLatest, RetentionFollowsRules,
};
use ottla_sim_world::disk::NodeDisk;
use ottla_sim_world::disk::volume::Volume;
use ottla_sim_world::world::World;
use ottla_storage::log::txn_index;

use super::background::cleaned_end;
use super::image::{View, segment_path, segments};
use super::replica::Replica;
use super::{Log, State, StateChecker, Verdict, broken, raise};

#[derive(Default)]
pub struct CompactedLogs {
    /// The leader epoch in which each replica was read last.
    read_in: BTreeMap<Log, LeaderEpoch>,
    /// Drills change files and options as they like.
    is_finished: bool,
}

pub fn topic_option<'a>(image: &'a MetadataImage, topic: TopicId, name: &str) -> Option<&'a str> {
    image.topic_config(&image.topic_by_id(topic)?.name, name)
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
        Ok(())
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
}
