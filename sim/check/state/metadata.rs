//! The metadata log: what its committed records add up to, which steps a cluster may take, and that
//! snapshots say the same as the log (`ProducerIdsUnique`, `CommittedMetadataKept`, `MetadataChangesValid`, `SnapshotMatchesLog`).
//!
//! The committed records are replayed here too, by the broker's own rules, once and never again: a
//! broker that comes back must know at least that, and serve nothing that is not yet in it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use ottla_base::types::{
    BrokerEpoch, LeaderEpoch, NodeId, Offset, ProducerId, TopicId, TopicIdPartition,
};
use ottla_controller::quorum::snapshot::{self, SnapshotId};
use ottla_metadata::delta::{MetadataDelta, PartitionChange};
use ottla_metadata::image::{MetadataImage, Provenance};
use ottla_metadata::replay::Replay;
use ottla_metadata::topic::PartitionRegistration;
use ottla_protocol::messages::{MetadataRecord, decode_metadata_record};
use ottla_protocol::records::batch::Batch;
use ottla_sim_invariants::Invariant::{
    AnsweredDecisionKept, CommittedMetadataKept, MetadataChangesValid, ProducerIdsUnique,
    SnapshotMatchesLog,
};
use ottla_sim_invariants::partition_changes::broken_rule;
use ottla_sim_plan::Plan;
use ottla_sim_world::disk::volume::Volume;
use ottla_sim_world::world::id_of;

use super::image::View;
use super::{Log, Verdict, broken};

/// What it was, if it was there, and what it is.
pub type ChangedPartition =
    (TopicIdPartition, Option<Arc<PartitionRegistration>>, Arc<PartitionRegistration>);

#[derive(Default)]
pub struct Metadata {
    pub default_isr_min: Option<usize>,
    /// The rules for the changes of a partition assume that a complete replica exists.
    may_lose_all_replicas: bool,
    replay: Replay,
    image: Arc<MetadataImage>,
    /// Where a snapshot may stand. None is dropped, because a disk may go back to any of them.
    images: BTreeMap<Offset, Arc<MetadataImage>>,
    /// Each image in which ACLs or credentials changed, by its end.
    access_images: BTreeMap<Offset, Arc<MetadataImage>>,
    /// The end of the last image in which quotas changed.
    pub quotas_changed: Offset,
    /// Of all topics there ever were.
    topic_ids: BTreeSet<TopicId>,
    /// The end of the first image without the topic.
    deleted_topics: BTreeMap<TopicId, Offset>,
    broker_epochs: BTreeMap<NodeId, BrokerEpoch>,
    producer_ids: BTreeSet<ProducerId>,
    /// By node, also of processes before.
    published: BTreeMap<usize, Offset>,
    /// Each node's latest snapshot; the next one may stand anywhere after it.
    snapshots: BTreeMap<usize, Offset>,
    /// The last state of each partition in each epoch of its leaders.
    partitions: BTreeMap<(TopicId, i32, LeaderEpoch), Arc<PartitionRegistration>>,
    /// The fewest replicas that it had in that epoch.
    replica_counts: BTreeMap<(TopicId, i32, LeaderEpoch), usize>,
    /// Changed, and not looked at yet.
    changed: Vec<ChangedPartition>,
    /// Batches that are not committed yet, as they were written.
    written: BTreeMap<(Offset, LeaderEpoch), Batch>,
}

impl Metadata {
    pub fn on_written(&mut self, batch: Batch) {
        if batch.next_offset() > self.end() {
            self.written.insert((batch.base_offset(), batch.leader_epoch()), batch);
        }
    }

    /// The batch that is committed at `base`. No other one up to there will be.
    pub fn take_written(&mut self, base: Offset, epoch: LeaderEpoch) -> Option<Batch> {
        let batch = self.written.remove(&(base, epoch));
        self.written.retain(|(at, _), _| *at > base);
        batch
    }

    pub fn has_topic(&self, id: TopicId) -> bool {
        id == TopicId::METADATA || self.image.topic_by_id(id).is_some()
    }

    /// Whether the broker on `node` has served metadata in which the topic is deleted.
    pub fn knows_of_deletion(&self, node: usize, id: TopicId) -> bool {
        self.deleted_topics.get(&id).is_some_and(|end| *end <= self.published(node))
    }

    pub fn image(&self) -> &Arc<MetadataImage> {
        &self.image
    }

    /// Everything below is committed.
    pub fn end(&self) -> Offset {
        self.replay.end()
    }

    /// How far the broker on `node` has said what it knows.
    pub fn published(&self, node: usize) -> Offset {
        self.published.get(&node).copied().unwrap_or_default()
    }

    pub fn access_images(&self, since: Offset) -> Vec<Arc<MetadataImage>> {
        let first = self.access_images.range(..=since).next_back();
        let later = self.access_images.range(Offset(since.0 + 1)..).map(|(_, it)| it.clone());
        [first.map(|(_, it)| it.clone()).unwrap_or_default()].into_iter().chain(later).collect()
    }

    /// Those that a snapshot may still have.
    pub fn images_after(&self, end: Offset) -> impl Iterator<Item = &Arc<MetadataImage>> {
        self.images.range(end.plus(1)..).map(|(_, image)| image)
    }

    /// A partition as it was last in this epoch of its leaders.
    pub fn partition(
        &self,
        (topic, index): TopicIdPartition,
        epoch: LeaderEpoch,
    ) -> Option<&Arc<PartitionRegistration>> {
        self.partitions.get(&(topic, index, epoch))
    }

    /// The leader of this epoch knows of at least so many replicas. It hears late of those that are added.
    pub fn replica_count_min(&self, log: Log, epoch: LeaderEpoch) -> usize {
        self.replica_counts.get(&(log.topic, log.partition, epoch)).copied().unwrap_or(usize::MAX)
    }

    /// So many replicas have a record before its producer is told.
    pub fn isr_min(&self, topic: TopicId) -> usize {
        let name = self.image.topic_by_id(topic).map(|topic| topic.name.clone());
        let value = name.and_then(|name| {
            let own = self.image.topic_config(&name, "min.insync.replicas");
            own?.parse().ok()
        });
        value.or(self.default_isr_min).unwrap_or(1)
    }

    pub fn of(plan: &Plan) -> Metadata {
        let isr_min = plan.options.get("min.insync.replicas");
        Metadata {
            default_isr_min: isr_min.and_then(|value| value.parse().ok()),
            may_lose_all_replicas: plan.has_no_budget,
            ..Metadata::default()
        }
    }

    /// The partitions that changed since the last call.
    pub fn take_changed(&mut self) -> Vec<ChangedPartition> {
        std::mem::take(&mut self.changed)
    }

    /// A node has a metadata log.
    pub fn on_opened(&mut self, node: usize) {
        self.snapshots.entry(node).or_default();
    }

    /// A node has lost its disk. It may fetch an older snapshot than it had.
    pub fn forget(&mut self, node: usize) {
        self.snapshots.insert(node, Offset(0));

        // Only a broker waits for its registration before it publishes an image.
        if !self.broker_epochs.contains_key(&id_of(node)) {
            self.published.remove(&node);
        }
    }

    /// Somebody is told of a decision.
    pub fn on_decision_answered(&self, end: Offset) -> Verdict {
        if end > self.end() {
            let evidence = format!(
                "a decision with records below {end} is answered; committed is what is below {}",
                self.end()
            );
            return broken(AnsweredDecisionKept, evidence);
        }
        Ok(())
    }

    /// The next batch is committed. Other nodes may say so again.
    pub fn on_committed(&mut self, log: Log, batch: &Batch) -> Verdict {
        if batch.next_offset() <= self.replay.end() {
            return Ok(());
        }
        if let Err(error) = self.replay.replay_batch(batch) {
            return broken(
                CommittedMetadataKept,
                format!("{log} committed what cannot be applied: {error}"),
            );
        }
        match self.replay.consistent_image() {
            Some(image) => self.check_step(log, image),
            None => Ok(()),
        }
    }

    fn check_step(&mut self, log: Log, image: Arc<MetadataImage>) -> Verdict {
        let end = image.provenance.end;
        let delta = MetadataDelta::between(&self.image, &image);
        for topic in &delta.topics_added {
            if !self.topic_ids.insert(topic.id) {
                let evidence = format!("{log} below {end}: {} was the id of a topic", topic.id);
                return broken(MetadataChangesValid, evidence);
            }
            let created = topic.partitions.iter();
            created.for_each(|(&index, new)| self.on_partition((topic.id, index), None, new));
        }
        self.deleted_topics.extend(delta.topics_removed.iter().map(|topic| (topic.id, end)));
        for change in &delta.partitions_changed {
            check_partition(log, end, change)?;
            let PartitionChange { topic, index, old, new } = change;
            let is_unclean =
                image.topic_config(&topic.name, "unclean.leader.election.enable") == Some("true");
            if !is_unclean
                && !self.may_lose_all_replicas
                && let Some(rule) = old.as_ref().and_then(|old| broken_rule(&image, old, new))
            {
                let evidence = format!("{rule}: {}-{index} was {old:?}, is {new:?}", topic.name);
                return broken(MetadataChangesValid, evidence);
            }
            let id = (change.topic.id, change.index);
            self.on_partition(id, change.old.clone(), &change.new);
        }
        for id in &delta.brokers_changed {
            let (was, Some(is)) = (self.image.broker(*id), image.broker(*id)) else { continue };
            let last = self.broker_epochs.insert(*id, is.epoch);
            let same = was.is_some_and(|was| was.incarnation == is.incarnation);
            if last.is_some_and(|last| is.epoch < last || (is.epoch == last && !same)) {
                let evidence = format!("{log} below {end}: broker {is:?} after epoch {last:?}");
                return broken(MetadataChangesValid, evidence);
            }
        }
        if image.next_producer_id < self.image.next_producer_id {
            let (was, is) = (self.image.next_producer_id, image.next_producer_id);
            return broken(
                ProducerIdsUnique,
                format!("{log} below {end}: next producer id {is} after {was}"),
            );
        }
        let was = &self.image;
        if image.acls.digest() != was.acls.digest() || image.credentials != was.credentials {
            self.access_images.insert(end, image.clone());
        }
        if image.quotas != was.quotas {
            self.quotas_changed = end;
        }
        self.images.insert(end, image.clone());
        self.image = image;
        Ok(())
    }

    fn on_partition(
        &mut self,
        id: TopicIdPartition,
        old: Option<Arc<PartitionRegistration>>,
        new: &Arc<PartitionRegistration>,
    ) {
        self.partitions.insert((id.0, id.1, new.leader_epoch), new.clone());
        let count = self.replica_counts.entry((id.0, id.1, new.leader_epoch)).or_insert(usize::MAX);
        *count = new.replicas.len().min(*count);
        self.changed.push((id, old, new.clone()));
    }

    /// A producer id is given out: for the first time, and of a block that is committed.
    pub fn on_producer_id_allocated(&mut self, id: ProducerId) -> Verdict {
        let next = self.image.next_producer_id;
        if id.0 >= next || !self.producer_ids.insert(id) {
            let again = self.producer_ids.contains(&id);
            let evidence = format!(
                "producer id {} is given out; committed are those below {next}, and it was {}",
                id.0,
                if again { "given out before" } else { "free" }
            );
            return broken(ProducerIdsUnique, evidence);
        }
        Ok(())
    }

    /// The broker on `node` serves what is committed below `end`, and never less than before.
    pub fn on_published(&mut self, node: usize, end: Offset) -> Verdict {
        let committed = self.replay.end();
        let before = self.published.insert(node, end).unwrap_or_default();
        if end > committed || end < before {
            let evidence = format!(
                "metadata below {end} is served; committed is what is below {committed}, and {before} \
                 was served before"
            );
            return broken(
                if end < before { SnapshotMatchesLog } else { CommittedMetadataKept },
                evidence,
            );
        }
        Ok(())
    }

    /// A snapshot is on the disk: whole, and what the log says up to there.
    pub fn on_snapshot_written(
        &mut self,
        node: usize,
        (volume, dir): (&Volume, &Path),
        end: Offset,
        epoch: LeaderEpoch,
    ) -> Verdict {
        let id = SnapshotId { end, epoch };
        let values = values(volume, View::Disk, dir, id)?;
        let Some(known) = self.images.get(&end) else {
            return broken(
                SnapshotMatchesLog,
                format!("snapshot {id}: nothing was committed up to just there"),
            );
        };
        if let Some(oldest) = self.snapshots.values().min().filter(|oldest| end < **oldest) {
            let evidence = format!("snapshot {id}: every node has one at {oldest} or later");
            return broken(SnapshotMatchesLog, evidence);
        }
        // Our own replay takes any negative leader for none. Kafka's does not.
        let has_no_id = |value: &&Bytes| {
            let record = decode_metadata_record((*value).clone());
            matches!(record, Ok((MetadataRecord::Partition(it), _)) if it.leader < -1)
        };
        if let Some(value) = values.iter().find(has_no_id) {
            return broken(SnapshotMatchesLog, format!("snapshot {id} has no leader in {value:?}"));
        }
        let provenance = Provenance { end, epoch, timestamp_ms: 0 };
        match Replay::from_snapshot(values.into_iter(), provenance).map(Replay::into_image) {
            Ok(image) if image.has_same_contents(known) => {}
            Ok(_) => {
                return broken(
                    SnapshotMatchesLog,
                    format!("snapshot {id} says something else than the log"),
                );
            }
            Err(error) => {
                return broken(
                    SnapshotMatchesLog,
                    format!("snapshot {id} cannot be read: {error}"),
                );
            }
        }
        self.snapshots.insert(node, end);
        Ok(())
    }
}

fn check_partition(log: Log, end: Offset, change: &PartitionChange) -> Verdict {
    let PartitionChange { topic, index, old, new } = change;
    let Some(old) = old else { return Ok(()) };
    let led_anew = old.leader != new.leader;
    let sound = new.partition_epoch > old.partition_epoch
        && new.leader_epoch >= old.leader_epoch
        && !(led_anew && new.leader_epoch == old.leader_epoch)
        && new.leader.is_none_or(|leader| new.isr.contains(&leader));
    if !sound {
        let evidence = format!("{log} below {end}: {}-{index} was {old:?}, is {new:?}", topic.name);
        return broken(MetadataChangesValid, evidence);
    }
    Ok(())
}

/// A log that does not begin at 0 has a snapshot of what was before.
pub fn check_start(volume: &Volume, dir: &Path, start: Offset) -> Verdict {
    if start == Offset(0) {
        return Ok(());
    }
    // A newer one may be about to get its name.
    let is_durable = |id: &SnapshotId| volume.durable(&dir.join(id.to_string())).is_some();
    match volume.names(dir).filter_map(SnapshotId::parse).rfind(is_durable) {
        Some(id) if id.end >= start => values(volume, View::Disk, dir, id).map(|_| ()),
        newest => {
            let evidence =
                format!("the metadata log begins at {start}, and {newest:?} is the newest");
            broken(SnapshotMatchesLog, evidence)
        }
    }
}

fn values(
    volume: &Volume,
    view: View,
    dir: &Path,
    id: SnapshotId,
) -> Result<Vec<Bytes>, ottla_sim_invariants::Violation> {
    let Some(image) = view.file(volume, &dir.join(id.to_string())) else {
        return broken(SnapshotMatchesLog, format!("snapshot {id} is not on the disk"));
    };
    match snapshot::decode(image.to_vec().into()) {
        Ok(contents) => Ok(contents.values),
        Err((at, what)) => {
            broken(SnapshotMatchesLog, format!("snapshot {id} is damaged at byte {at}: {what}"))
        }
    }
}

#[cfg(test)]
mod tests;
