//! Makes records from the contents of an image, and encodes them in the versions that the cluster's
//! metadata.version allows. Pure.

use bytes::Bytes;
use ottla_base::types::{NodeId, TopicId};
use ottla_protocol::messages::broker_registration_change_record::BrokerRegistrationChangeRecord;
use ottla_protocol::messages::partition_record::PartitionRecord;
use ottla_protocol::messages::register_broker_record::{
    BrokerEndpoint, BrokerFeature, RegisterBrokerRecord,
};
use ottla_protocol::messages::register_controller_record::{
    ControllerEndpoint, ControllerFeature, RegisterControllerRecord,
};
use ottla_protocol::messages::{MetadataRecord, encode_metadata_record};
use ottla_protocol::wire::{EncodeError, Text};

use crate::image::{
    BrokerRegistration, ControllerRegistration, Endpoint, FeatureRange, MetadataImage,
};
use crate::topic::PartitionRegistration;

pub const METADATA_VERSION: &str = "metadata.version";

/// A level of metadata.version. It decides the versions of the records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MetadataVersion(pub i16);

impl MetadataVersion {
    /// The lowest level that Kafka 4 supports: 3.3-IV3.
    pub const MINIMUM: MetadataVersion = MetadataVersion(7);
    const ZK_MIGRATION: MetadataVersion = MetadataVersion(8);
    /// 3.6-IV0: since this level, a smaller ISR does not need a new leader epoch.
    const SHRINK_WITHOUT_EPOCH: MetadataVersion = MetadataVersion(12);
    const TRANSACTIONS: MetadataVersion = MetadataVersion(13);
    const CONTROLLER_REGISTRATION: MetadataVersion = MetadataVersion(15);
    const DIRECTORIES: MetadataVersion = MetadataVersion(17);
    const ELR: MetadataVersion = MetadataVersion(23);
    const CORDONED: MetadataVersion = MetadataVersion(30);
    /// 4.4-IV1
    const ACL_RANGES: MetadataVersion = MetadataVersion(32);
    /// 4.4-IV2
    const CONTROLLER_REMOVAL: MetadataVersion = MetadataVersion(33);

    pub fn of(image: &MetadataImage) -> MetadataVersion {
        MetadataVersion(image.feature(METADATA_VERSION)).max(MetadataVersion::MINIMUM)
    }

    pub fn bumps_epoch_when_isr_shrinks(self) -> bool {
        self < MetadataVersion::SHRINK_WITHOUT_EPOCH
    }

    pub fn has_transactions(self) -> bool {
        self >= MetadataVersion::TRANSACTIONS
    }

    pub fn has_controller_registration(self) -> bool {
        self >= MetadataVersion::CONTROLLER_REGISTRATION
    }

    pub fn has_controller_removal(self) -> bool {
        self >= MetadataVersion::CONTROLLER_REMOVAL
    }

    pub fn has_cordoned_directories(self) -> bool {
        self >= MetadataVersion::CORDONED
    }

    pub fn has_acl_ranges(self) -> bool {
        self >= MetadataVersion::ACL_RANGES
    }

    pub fn has_directories(self) -> bool {
        self >= MetadataVersion::DIRECTORIES
    }

    /// Whether records of this level may have fields that `older` does not support.
    pub fn says_more_than(self, older: MetadataVersion) -> bool {
        const CHANGED: [i16; 11] = [7, 8, 11, 13, 14, 15, 17, 23, 30, 32, 33];
        CHANGED.iter().any(|&level| older.0 < level && level <= self.0)
    }

    fn registration(self) -> i16 {
        match self {
            version if version >= MetadataVersion::CORDONED => 4,
            version if version >= MetadataVersion::DIRECTORIES => 3,
            version if version >= MetadataVersion::ZK_MIGRATION => 2,
            _ => 1,
        }
    }

    fn partition(self) -> i16 {
        match self {
            version if version >= MetadataVersion::ELR => 2,
            version if version >= MetadataVersion::DIRECTORIES => 1,
            _ => 0,
        }
    }
}

/// Encodes the value of a record. Fields that the cluster's version does not have are left out.
pub fn encode(record: &MetadataRecord, level: MetadataVersion) -> Result<Bytes, EncodeError> {
    match record {
        MetadataRecord::RegisterBroker(m) => {
            let version = level.registration();
            let mut m = m.clone();
            if version < 4 {
                m.cordoned_log_dirs = None;
            }
            if version < 3 {
                m.log_dirs.clear();
            }
            if version < 2 {
                m.is_migrating_zk_broker = false;
            }
            encode_metadata_record(&m.into(), version)
        }
        MetadataRecord::BrokerRegistrationChange(m) => {
            encode_metadata_record(record, change_version(m))
        }
        MetadataRecord::Partition(m) => {
            let version = level.partition();
            let mut m = m.clone();
            if version < 2 {
                (m.eligible_leader_replicas, m.last_known_elr) = (None, None);
            }
            if version < 1 {
                m.directories.clear();
            }
            encode_metadata_record(&m.into(), version)
        }
        MetadataRecord::PartitionChange(m) => {
            let version = level.partition();
            let mut m = m.clone();
            if version < 2 {
                (m.eligible_leader_replicas, m.last_known_elr) = (None, None);
            }
            if version < 1 {
                m.directories = None;
            }
            encode_metadata_record(&m.into(), version)
        }
        _ => encode_metadata_record(record, 0),
    }
}

/// The lowest version that has all fields in use.
fn change_version(m: &BrokerRegistrationChangeRecord) -> i16 {
    match m {
        _ if m.cordoned_log_dirs.is_some() => 3,
        _ if !m.log_dirs.is_empty() => 2,
        _ if m.in_controlled_shutdown != 0 => 1,
        _ => 0,
    }
}

pub fn register_record(broker: &BrokerRegistration) -> RegisterBrokerRecord {
    let end_point = |e: &Endpoint| BrokerEndpoint {
        name: Text::new(&e.name),
        host: Text::new(&e.host),
        port: e.port,
        security_protocol: e.security_protocol,
    };
    let feature = |(name, range): (&_, &FeatureRange)| BrokerFeature {
        name: Text::new(name),
        min_supported_version: range.min,
        max_supported_version: range.max,
    };
    RegisterBrokerRecord {
        broker_id: broker.id.0,
        is_migrating_zk_broker: broker.is_migrating_zk,
        incarnation_id: broker.incarnation,
        broker_epoch: broker.epoch.0,
        end_points: broker.endpoints.iter().map(end_point).collect(),
        features: broker.features.iter().map(|(name, range)| feature((name, range))).collect(),
        rack: broker.rack.as_deref().map(Text::new),
        fenced: broker.fenced,
        in_controlled_shutdown: broker.in_controlled_shutdown,
        log_dirs: broker.directories.clone(),
        cordoned_log_dirs: broker.cordoned_directories.clone(),
    }
}

pub fn controller_record(controller: &ControllerRegistration) -> RegisterControllerRecord {
    let end_point = |e: &Endpoint| ControllerEndpoint {
        name: Text::new(&e.name),
        host: Text::new(&e.host),
        port: e.port,
        security_protocol: e.security_protocol,
    };
    let features = controller.features.iter().map(|(name, range)| ControllerFeature {
        name: Text::new(name),
        min_supported_version: range.min,
        max_supported_version: range.max,
    });
    RegisterControllerRecord {
        controller_id: controller.id.0,
        incarnation_id: controller.incarnation,
        zk_migration_ready: controller.zk_migration_ready,
        end_points: controller.endpoints.iter().map(end_point).collect(),
        features: features.collect(),
    }
}

pub fn partition_record(
    topic_id: TopicId,
    index: i32,
    partition: &PartitionRegistration,
) -> PartitionRecord {
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect::<Vec<i32>>();
    let some = |nodes: &[NodeId]| (!nodes.is_empty()).then(|| ids(nodes));
    PartitionRecord {
        partition_id: index,
        topic_id,
        replicas: ids(&partition.replicas),
        isr: ids(&partition.isr),
        removing_replicas: ids(&partition.removing_replicas),
        adding_replicas: ids(&partition.adding_replicas),
        leader: partition.leader.map_or(-1, |leader| leader.0),
        leader_recovery_state: partition.leader_recovery_state.to_wire(),
        leader_epoch: partition.leader_epoch.0,
        partition_epoch: partition.partition_epoch,
        directories: partition.directories.clone(),
        eligible_leader_replicas: some(&partition.elr),
        last_known_elr: some(&partition.last_known_elr),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_downgrade_loses_something_if_it_leaves_a_level_that_changed_records() {
        for (from, to, loses) in [(23, 22, true), (24, 22, true), (24, 23, false), (23, 23, false)]
        {
            assert_eq!(MetadataVersion(from).says_more_than(MetadataVersion(to)), loses);
        }
    }

    #[test]
    fn a_change_of_a_broker_has_the_oldest_version_that_holds_it() {
        let fenced = BrokerRegistrationChangeRecord { fenced: 1, ..Default::default() };
        let stops = BrokerRegistrationChangeRecord { in_controlled_shutdown: 1, ..fenced.clone() };
        assert_eq!([fenced, stops].each_ref().map(change_version), [0, 1]);
    }

    #[test]
    fn a_registration_tells_of_zookeeper_from_the_level_that_can() {
        use ottla_protocol::messages::decode_metadata_record;
        use ottla_protocol::messages::register_broker_record::RegisterBrokerRecord;
        let migrating = RegisterBrokerRecord { is_migrating_zk_broker: true, ..Default::default() };
        for (level, is_migrating_zk_broker) in [(7, false), (8, true)] {
            let bytes = encode(&migrating.clone().into(), MetadataVersion(level)).unwrap();
            let wanted = RegisterBrokerRecord { is_migrating_zk_broker, ..Default::default() };
            assert_eq!(decode_metadata_record(bytes).unwrap().0, wanted.into());
        }
    }
}
