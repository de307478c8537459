//! Elects leaders and changes in-sync sets when brokers start, stop or fail. Pure, with its submodules.
//!
//! Three rules keep every in-sync set complete when the whole cluster loses its power:
//!
//! - Only brokers with a recent heartbeat are elected. After a power cut the image still has all brokers as
//!   active.
//! - A replica leaves the ISR only if another member leads. Without a leader nothing is written, so no
//!   replica can fall behind.
//! - A broker that may come back soon stays in the ISR until its session ends. The high watermark waits for
//!   it. If it has lost records all the same, it finds that out before it leads (`partition/replica/confirmation`).

use ottla_base::types::{DirectoryId, Instant, NodeId};
use ottla_config::layers::Layers;
use ottla_config::tables::topic::TopicConfig;
use ottla_metadata::image::{ConfigOverrides, ConfigResource, MetadataImage};
use ottla_metadata::record::MetadataVersion;
use ottla_metadata::topic::{
    DIRECTORY_MIGRATING, DIRECTORY_UNASSIGNED, PartitionRegistration, Topic,
};
use ottla_protocol::messages::MetadataRecord;
use ottla_protocol::messages::partition_change_record::PartitionChangeRecord;

use crate::context::Context;
use crate::partition_change::{Election, NoLiveLeader, PartitionChangeBuilder, Target};
use crate::sessions::{Presence, Sessions};
use crate::topic_index::{FoundPartition, TopicIndex, all_partitions};

mod impaired;

const KEEPS_REPLICAS: &str = "a target that keeps all replicas is never refused";

/// The options of a topic that matter for elections.
#[derive(Clone, Copy, Debug)]
pub struct ElectionOptions {
    pub isr_min: usize,
    pub unclean: bool,
    /// Whether each record is synced before it is acknowledged (`flush.messages` is 1). `None` if the topic
    /// leaves that to each broker.
    pub is_durable: Option<bool>,
}

impl ElectionOptions {
    fn of(config: &TopicConfig, overrides: &ConfigOverrides) -> ElectionOptions {
        ElectionOptions {
            isr_min: usize::try_from(config.min_insync_replicas).unwrap_or(1),
            unclean: config.unclean_leader_election_enable,
            is_durable: overrides.get("flush.messages").map(|_| config.flush_messages == 1),
        }
    }
}

/// The presence of the brokers. Changes of the current decision are not in the image yet, so they are kept
/// here.
#[derive(Clone, Copy)]
pub struct BrokerPresence<'a> {
    image: &'a MetadataImage,
    index: &'a TopicIndex,
    layers: &'a Layers,
    sessions: &'a Sessions,
    now: Instant,
    pub changes: &'a [(NodeId, Presence)],
    pub lost_directories: &'a [DirectoryId],
    /// The replica of this broker is in a directory that works, whichever one the image names.
    pub relocated: Option<NodeId>,
    /// This broker has started anew. Its replicas are empty where it lacks their directories.
    pub restarted: Option<NodeId>,
    /// It did so after a crash. In relaxed topics it may lack records that it acknowledged.
    pub has_crashed: bool,
    /// Whether it syncs each record of a topic that does not say. `None` for a broker that does not confirm its
    /// replicas after a restart, such as Kafka's.
    pub syncs_by_default: Option<bool>,
    /// It has found its replica damaged, or runs on a backup or on other disks.
    pub has_lost_records: bool,
    /// This broker will not come back. It stays eligible only where it is the last, so no leader waits for it.
    pub unregistered: Option<NodeId>,
    /// This broker will stop soon. It keeps partitions for which a successor is expected.
    pub leaving: Option<NodeId>,
}

impl<'a> BrokerPresence<'a> {
    pub fn of<'c: 'a>(
        context: &Context<'c>,
        changes: &'a [(NodeId, Presence)],
    ) -> BrokerPresence<'a> {
        BrokerPresence {
            image: context.image,
            index: context.index,
            layers: context.layers,
            sessions: context.sessions,
            now: context.now,
            changes,
            lost_directories: &[],
            relocated: None,
            restarted: None,
            has_crashed: false,
            syncs_by_default: None,
            has_lost_records: false,
            unregistered: None,
            leaving: None,
        }
    }

    pub fn topic(&'a self, topic: &'a Topic) -> TopicElections<'a> {
        let overrides = self.image.config(&ConfigResource::topic(&topic.name));
        let config = self.image.topic_options(&topic.name, self.layers);
        TopicElections {
            broker_presence: self,
            topic,
            options: ElectionOptions::of(&config, overrides),
        }
    }

    /// Elects leaders and changes in-sync sets wherever the changes matter.
    pub fn update_partitions(&self, records: &mut Vec<MetadataRecord>) {
        // A directory that has moved between brokers may be named for any of them.
        if !self.lost_directories.is_empty() {
            return self.update_where(|partition| self.concerns(partition), records);
        }

        let named = self.index.partitions_of(self.changes.iter().map(|(id, _)| *id));
        let concerned = named.filter(|found| self.concerns(found.partition));
        self.decide_each(concerned, records, |elections, found| {
            elections.update(found.index, found.partition)
        });
    }

    /// Looks at all partitions of the cluster.
    pub fn update_where(
        &self,
        is_concerned: impl Fn(&PartitionRegistration) -> bool,
        records: &mut Vec<MetadataRecord>,
    ) {
        let concerned = all_partitions(self.image).filter(|found| is_concerned(found.partition));
        self.decide_each(concerned, records, |elections, found| {
            elections.update(found.index, found.partition)
        });
    }

    /// Resolves the options of a topic once for all of its `partitions`, which are adjacent.
    fn decide_each(
        &self,
        partitions: impl Iterator<Item = FoundPartition<'a>>,
        records: &mut Vec<MetadataRecord>,
        decide: impl Fn(&TopicElections<'_>, FoundPartition<'_>) -> Option<PartitionChangeRecord>,
    ) {
        let mut current: Option<TopicElections<'_>> = None;
        for found in partitions {
            current.take_if(|elections| elections.topic.id != found.topic.id);
            let elections = current.get_or_insert_with(|| self.topic(found.topic));
            records.extend(decide(elections, found).map(MetadataRecord::from));
        }
    }

    fn concerns(&self, partition: &PartitionRegistration) -> bool {
        let is_member = |id: &NodeId| partition.isr.contains(id) || partition.elr.contains(id);
        let is_absent = |id: &NodeId| self.presence(partition, *id) == Presence::Absent;
        // A reassignment may wait for a live leader among the replicas that stay.
        let is_waiting = || {
            partition.leader.is_none()
                || partition.is_reassigning()
                || partition.isr.iter().any(is_absent)
        };
        let mut changes = self.changes.iter();
        let is_changed = changes.any(|(id, presence)| match presence {
            Presence::Present => partition.replicas.contains(id) && is_waiting(),
            _ => partition.leader == Some(*id) || is_member(id),
        });
        is_changed || partition.directories.iter().any(|id| self.lost_directories.contains(id))
    }

    /// The presence of a replica. It is absent if its directory has failed.
    fn presence(&self, partition: &PartitionRegistration, id: NodeId) -> Presence {
        if !self.has_directory(partition, id) {
            return Presence::Absent;
        }
        let changed = self.changes.iter().find(|(changed, _)| *changed == id);
        changed.map_or_else(|| self.sessions.presence(id, self.now), |(_, presence)| *presence)
    }

    fn has_directory(&self, partition: &PartitionRegistration, id: NodeId) -> bool {
        let (Some(directory), Some(broker)) = (partition.directory_of(id), self.image.broker(id))
        else {
            return true;
        };
        let is_known = broker.directories.is_empty() || broker.directories.contains(&directory);
        [DIRECTORY_UNASSIGNED, DIRECTORY_MIGRATING].contains(&directory)
            || self.relocated == Some(id)
            || (is_known && !self.lost_directories.contains(&directory))
    }

    /// Whether the broker may lead. A new controller does not depose leaders that have not sent it a
    /// heartbeat yet.
    fn can_lead(&self, partition: &PartitionRegistration, id: NodeId) -> bool {
        let is_changed = || self.changes.iter().any(|(changed, _)| *changed == id);
        match self.presence(partition, id) {
            Presence::Present => true,
            Presence::Expected => {
                partition.leader == Some(id) && !is_changed() && is_active(self.image, id)
            }
            Presence::Absent => false,
        }
    }

    /// Computes the new ISR. A member that may have lost records always leaves.
    pub fn next_isr(&self, partition: &PartitionRegistration, lost: Option<NodeId>) -> Vec<NodeId> {
        let is_complete = |id: &NodeId| Some(*id) != lost;
        let is_present = |id: &NodeId| self.presence(partition, *id) == Presence::Present;
        let members = || partition.isr.iter().copied().filter(is_complete);
        let stays = |id: &NodeId| self.presence(partition, *id) != Presence::Absent;
        let staying: Vec<NodeId> = members().filter(stays).collect();
        if staying.iter().any(is_present) {
            return staying;
        }
        let mut eligible = partition.elr.iter().filter(|id| is_complete(id));
        if staying.is_empty() && eligible.any(is_present) {
            return vec![];
        }
        members().collect()
    }

    fn keeps_leading(&self, partition: &PartitionRegistration) -> bool {
        let has =
            |presence| partition.isr.iter().any(|id| self.presence(partition, *id) == presence);
        let leads = self.leaving.is_some() && partition.leader == self.leaving;
        leads && !has(Presence::Present) && has(Presence::Expected)
    }
}

/// The elections of one topic.
pub struct TopicElections<'a> {
    broker_presence: &'a BrokerPresence<'a>,
    topic: &'a Topic,
    options: ElectionOptions,
}

impl TopicElections<'_> {
    /// Computes the changes of a partition. `None` if nothing changes.
    fn update(
        &self,
        index: i32,
        partition: &PartitionRegistration,
    ) -> Option<PartitionChangeRecord> {
        if self.broker_presence.keeps_leading(partition) {
            return None;
        }
        let isr = self.broker_presence.next_isr(partition, self.lost(partition));
        let target = Target::with_isr(partition, isr);
        self.change(index, partition, target, self.election(partition))
    }

    /// The type of election. An unclean leader is elected only if no complete replica is expected to come
    /// back.
    pub fn election(&self, partition: &PartitionRegistration) -> Election {
        let is_expected = |id| self.broker_presence.presence(partition, id) == Presence::Expected;
        match self.options.unclean && !partition.complete_replicas().any(is_expected) {
            true => Election::Unclean,
            false => Election::Online,
        }
    }

    pub fn allows_unclean(&self) -> bool {
        self.options.unclean
    }

    /// Changes a partition to a `target` that has all of its replicas.
    pub fn change(
        &self,
        index: i32,
        partition: &PartitionRegistration,
        target: Target,
        election: Election,
    ) -> Option<PartitionChangeRecord> {
        self.change_replicas(index, partition, target, election).expect(KEEPS_REPLICAS)
    }

    /// Changes a partition to a `target` that may lack some of its replicas.
    pub(crate) fn change_replicas(
        &self,
        index: i32,
        partition: &PartitionRegistration,
        target: Target,
        election: Election,
    ) -> Result<Option<PartitionChangeRecord>, NoLiveLeader> {
        let avoided = self.broker_presence.avoided_leaders(partition, &target);
        let can_lead = |id| self.broker_presence.can_lead(partition, id) && !avoided.contains(&id);
        self.build(index, partition, (target, election), &can_lead)
    }

    /// Elects `successor`, which is in sync or eligible. `None` if it cannot lead now.
    pub(crate) fn hand_over(
        &self,
        index: i32,
        partition: &PartitionRegistration,
        successor: NodeId,
    ) -> Option<PartitionChangeRecord> {
        assert!(partition.complete_replicas().any(|id| id == successor), "the election is clean");
        if !self.broker_presence.can_lead(partition, successor) {
            return None;
        }
        // An eligible replica is elected only into an empty ISR. The former members become eligible.
        let isr = if partition.isr.contains(&successor) { partition.isr.clone() } else { vec![] };
        let change = (Target::with_isr(partition, isr), Election::Online);
        self.build(index, partition, change, &|id| id == successor).expect(KEEPS_REPLICAS)
    }

    fn build(
        &self,
        index: i32,
        partition: &PartitionRegistration,
        (target, election): (Target, Election),
        is_acceptable_leader: &dyn Fn(NodeId) -> bool,
    ) -> Result<Option<PartitionChangeRecord>, NoLiveLeader> {
        let is_live = |id| self.broker_presence.presence(partition, id) == Presence::Present;
        let image = self.broker_presence.image;
        let change = PartitionChangeBuilder {
            partition,
            target,
            election,
            is_acceptable_leader,
            is_live: &is_live,
            isr_min: self.options.isr_min,
            elr_enabled: image.elr_enabled(),
            shrink_bumps_epoch: MetadataVersion::of(image).bumps_epoch_when_isr_shrinks(),
            unclean_shutdown_replica: self.lost(partition),
        };
        change.build(self.topic.id, index)
    }

    /// The broker, if its replica may have lost records: it crashed without syncs, or its disk was replaced.
    fn lost(&self, partition: &PartitionRegistration) -> Option<NodeId> {
        let presence = self.broker_presence;
        if let Some(removed) = presence.unregistered {
            return partition.complete_replicas().any(|id| id != removed).then_some(removed);
        }
        let restarted = presence.restarted?;
        let is_lost = (presence.has_crashed && self.distrusts_crashed(partition))
            || presence.has_lost_records
            || !presence.has_directory(partition, restarted);
        is_lost.then_some(restarted)
    }

    fn distrusts_crashed(&self, partition: &PartitionRegistration) -> bool {
        let presence = self.broker_presence;
        let Some(syncs_by_default) = presence.syncs_by_default else { return true };
        // The last two replicas compare their logs. That is safer than to rely on the other one alone.
        let is_one_of_last = self.options.isr_min > 1 && partition.complete_replicas().count() == 2;
        let is_durable = self.options.is_durable.unwrap_or(syncs_by_default);
        // Without eligible leader replicas Kafka ignores crashes.
        !is_durable && !is_one_of_last && presence.image.elr_enabled()
    }
}

pub fn is_active(image: &MetadataImage, id: NodeId) -> bool {
    image.broker(id).is_some_and(|broker| broker.is_active())
}
