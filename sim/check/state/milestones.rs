//! Finds the milestones of a run in its events. Nothing is checked here.

use ottla_base::env::probe::Event;
use ottla_base::types::{Offset, TopicId};
use ottla_metadata::topic::PartitionRegistration;
use ottla_sim_world::disk::NodeDisk;
use ottla_sim_world::triggers::Milestone;
use ottla_sim_world::world::id_of;

use super::image::View;
use super::{Log, State};

/// How a metadata record begins: the version of the frame, and its type.
const CONFIG: [u8; 2] = [1, 4];
const PARTITION_CHANGE: [u8; 2] = [1, 5];

impl State {
    pub(super) fn on_reached(&mut self, milestone: Milestone) {
        *self.reached.entry(milestone).or_default() += 1;
        self.just_reached.push(milestone);
    }

    pub(super) fn count_milestones(&mut self, disk: &NodeDisk, node: usize, event: &Event) {
        let milestone = match *event {
            Event::Appended { topic: topic @ TopicId::METADATA, partition, base, .. } => {
                // Followers report the same event.
                if self.quorum.latest_leader != Some(node) {
                    return;
                }
                let Some(written) = self.written(disk, Log { node, topic, partition }, base) else {
                    return;
                };
                written
            }
            Event::Appended { topic, partition, .. } => {
                match self.metadata.image().partition(topic, partition).and_then(|it| it.leader) {
                    Some(leader) if leader != id_of(node) => Milestone::TwoLeaders,
                    _ => Milestone::RecordsAppended,
                }
            }
            Event::Replicated { topic, .. } if topic != TopicId::METADATA => {
                Milestone::RecordsCopied
            }
            Event::Truncated { topic: TopicId::METADATA, start, end, .. } => {
                match start == end && end > Offset(0) {
                    true => Milestone::SnapshotInstalled,
                    false => Milestone::MetadataTruncated,
                }
            }
            Event::Truncated { .. } => Milestone::ReplicaTruncated,
            Event::QuorumLed { .. } if self.quorum.elections() > 1 => Milestone::ControllerElected,
            Event::SegmentsReplaced { .. } => Milestone::LogCompacted,
            _ => return,
        };
        self.on_reached(milestone);
    }

    fn written(&self, disk: &NodeDisk, log: Log, base: Offset) -> Option<Milestone> {
        let replica = &self.logs.get(&log)?.replica;
        let batch = replica.batches.after_offset(base).next()?;
        let batch = disk.with_volume(|volume| batch.whole(volume, View::Cache, &replica.dir))?;
        let mut values = batch.records(1 << 20).filter_map(|record| record.ok()?.value);
        values.find_map(|value| match *value.first_chunk()? {
            CONFIG => Some(Milestone::ConfigWritten),
            PARTITION_CHANGE => Some(Milestone::PartitionChangeWritten),
            _ => None,
        })
    }

    pub(super) fn count_change(
        &mut self,
        old: &PartitionRegistration,
        new: &PartitionRegistration,
    ) {
        let is_moved = old.replicas != new.replicas;
        let milestones = [
            (Milestone::LeaderLost, old.leader.is_some() && new.leader.is_none()),
            (Milestone::LeaderChanged, new.leader.is_some() && old.leader != new.leader),
            (Milestone::EligibleReplicaElected, new.leader.is_some_and(|id| old.elr.contains(&id))),
            (Milestone::IsrGrown, old.isr.len() < new.isr.len()),
            (Milestone::IsrShrunk, old.isr.len() > new.isr.len()),
            (Milestone::ReassignmentBegun, is_moved && new.is_reassigning()),
            (Milestone::PartitionMoved, is_moved && !new.is_reassigning()),
        ];
        for (milestone, _) in milestones.into_iter().filter(|(_, is_reached)| *is_reached) {
            self.on_reached(milestone);
        }
    }
}
