//! Takes leadership and ISR membership from replicas on impaired disks, as far as healthy ones can do without them.
//!
//! An impaired replica has lost nothing, so it still leads where no other can.

use ottla_base::types::NodeId;
use ottla_metadata::image::BrokerRegistration;
use ottla_metadata::topic::PartitionRegistration;
use ottla_protocol::messages::MetadataRecord;
use ottla_protocol::messages::partition_change_record::PartitionChangeRecord;
use ottla_storage::directory::health::Health;

use super::{BrokerPresence, KEEPS_REPLICAS, TopicElections};
use crate::partition_change::{Election, Target};
use crate::reports::BrokerReport;
use crate::sessions::Presence;

impl BrokerPresence<'_> {
    /// `report` is newer than the session of `broker`.
    pub(crate) fn relieve_impaired(
        &self,
        broker: &BrokerRegistration,
        report: &BrokerReport,
    ) -> Vec<MetadataRecord> {
        let mut records = Vec::new();
        let is_impaired = |it: &PartitionRegistration| {
            it.isr.contains(&broker.id) && report.health(broker, it) == Health::Impaired
        };

        let named = self.index.partitions_of([broker.id]);
        let impaired = named.filter(|found| is_impaired(found.partition));
        self.decide_each(impaired, &mut records, |elections, found| {
            // Slow writes are better than a single copy. No writes are not.
            let copies_min = if report.is_stalled(broker, found.partition) { 1 } else { 2 };
            elections.relieve(found.index, found.partition, broker.id, copies_min)
        });
        records
    }

    /// The impaired followers, if a healthy replica can lead.
    pub(super) fn avoided_leaders(
        &self,
        partition: &PartitionRegistration,
        target: &Target,
    ) -> Vec<NodeId> {
        let is_impaired = |id: &NodeId| {
            partition.leader != Some(*id) && self.health(partition, *id) == Health::Impaired
        };
        let can_replace =
            |id: &NodeId| self.is_healthy(partition, *id) && !target.removing_replicas.contains(id);
        target
            .isr
            .iter()
            .copied()
            .filter(|id| is_impaired(id) && target.isr.iter().any(can_replace))
            .collect()
    }

    fn health(&self, partition: &PartitionRegistration, id: NodeId) -> Health {
        let known = self.sessions.report(id).zip(self.image.broker(id));
        known.map_or(Health::Healthy, |(report, broker)| report.health(broker, partition))
    }

    fn is_healthy(&self, partition: &PartitionRegistration, id: NodeId) -> bool {
        self.presence(partition, id) == Presence::Present
            && self.health(partition, id) == Health::Healthy
    }
}

impl TopicElections<'_> {
    fn relieve(
        &self,
        index: i32,
        partition: &PartitionRegistration,
        impaired: NodeId,
        copies_min: usize,
    ) -> Option<PartitionChangeRecord> {
        let presence = self.broker_presence;
        let is_healthy = |id: &NodeId| {
            *id != impaired && partition.isr.contains(id) && presence.is_healthy(partition, *id)
        };
        let healthy: Vec<NodeId> = partition.replicas.iter().copied().filter(is_healthy).collect();
        let leader = match partition.leader? {
            leader if leader == impaired => *healthy.first()?,
            leader => leader,
        };
        let mut isr = partition.isr.clone();
        let stays_out =
            presence.sessions.report(leader).is_some_and(BrokerReport::knows_impairment);
        if stays_out && healthy.len() >= self.options.isr_min.max(copies_min) {
            isr.retain(|id| *id != impaired);
        }
        assert!(isr.contains(&leader), "the partition keeps a leader");
        let change = (Target::with_isr(partition, isr), Election::Online);
        self.build(index, partition, change, &|id| id == leader || healthy.contains(&id))
            .expect(KEEPS_REPLICAS)
    }
}
