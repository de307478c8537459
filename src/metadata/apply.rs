//! Applies one record of the metadata log to an image. Pure.
//!
//! A record of an unknown type stops the replay, as in Kafka, because the image would be wrong without it.
//! The log is not changed.

use std::sync::Arc;

use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{BrokerEpoch, DirectoryId, LeaderEpoch, NodeId, TopicId};
use ottla_protocol::messages::MetadataRecord;
use ottla_protocol::messages::broker_registration_change_record::BrokerRegistrationChangeRecord;
use ottla_protocol::messages::clear_elr_record::ClearElrRecord;
use ottla_protocol::messages::feature_level_record::FeatureLevelRecord;
use ottla_protocol::messages::partition_change_record::PartitionChangeRecord;
use ottla_protocol::messages::partition_record::PartitionRecord;
use ottla_protocol::messages::register_broker_record::RegisterBrokerRecord;
use ottla_protocol::messages::register_controller_record::RegisterControllerRecord;
use ottla_protocol::messages::topic_record::TopicRecord;
use ottla_protocol::wire::EncodeError;

use crate::acls;
use crate::image::{
    BrokerRegistration, ConfigOverrides, ConfigResource, ControllerRegistration, Endpoint,
    FeatureRange, MetadataImage,
};
use crate::topic::{DIRECTORY_MIGRATING, LeaderRecoveryState, PartitionRegistration, Topic};
use crate::unmanaged::deep_copy;

#[derive(Debug, PartialEq, thiserror::Error)]
pub enum ApplyError {
    #[error(
        "record type {key}, version {version}, is not known to this broker: it was written by a \
         later version, which must be used to open this data"
    )]
    UnknownRecord { key: u32, version: i16 },
    #[error("{record} names topic id {id}, which does not exist")]
    UnknownTopic { record: &'static str, id: TopicId },
    #[error("{record} names topic {name} ({id}), which exists as {existing}")]
    TopicExists { record: &'static str, name: Arc<str>, id: TopicId, existing: TopicId },
    #[error("{record} names partition {index} of topic id {id}, which does not exist")]
    UnknownPartition { record: &'static str, id: TopicId, index: i32 },
    #[error("{record} names broker {id} of epoch {epoch}, but the registered epoch is {} (-1: none)", registered.map_or(-1, |it| it.0))]
    StaleBrokerEpoch { record: &'static str, id: i32, epoch: i64, registered: Option<BrokerEpoch> },
    #[error("{record} has leader recovery state {state}")]
    InvalidRecoveryState { record: &'static str, state: i8 },
    #[error(transparent)]
    Malformed(#[from] EncodeError),
}

impl MetadataImage {
    /// Applies `record`. `replay` handles transactions.
    pub fn apply(&mut self, record: &MetadataRecord, version: i16) -> Result<(), ApplyError> {
        use MetadataRecord as R;
        match record {
            R::RegisterBroker(m) => self.register_broker(m, version),
            R::UnregisterBroker(m) => {
                self.registered("UnregisterBrokerRecord", m.broker_id, m.broker_epoch)?;
                self.brokers.remove(&NodeId(m.broker_id));
            }
            R::Topic(m) => self.add_topic(m)?,
            R::Partition(m) => self.set_partition(m)?,
            R::Config(m) => self.set_config(m),
            R::PartitionChange(m) => self.change_partition(m)?,
            R::FenceBroker(m) => {
                self.registered("FenceBrokerRecord", m.id, m.epoch)?.fenced = true;
            }
            R::UnfenceBroker(m) => {
                self.registered("UnfenceBrokerRecord", m.id, m.epoch)?.fenced = false;
            }
            R::RemoveTopic(m) => self.remove_topic(m.topic_id)?,
            R::DelegationToken(m) => {
                self.credentials.tokens.insert((*m.token_id).into(), deep_copy(m)?);
            }
            R::UserScramCredential(m) => {
                self.credentials.scram.insert(((*m.name).into(), m.mechanism), deep_copy(m)?);
            }
            R::FeatureLevel(m) => self.set_feature(m),
            R::ClientQuota(m) => self.quotas.apply(m),
            R::ProducerIds(m) => self.next_producer_id = m.next_producer_id,
            R::BrokerRegistrationChange(m) => self.change_broker(m)?,
            R::AccessControlEntry(m) => self.acls.insert(m.id, acls::of_record(m)),
            R::RemoveAccessControlEntry(m) => self.acls.remove(m.id),
            R::NoOp(_) => {}
            R::ZkMigrationState(m) => {
                self.unmanaged.zk_migration_state = Some(m.zk_migration_state)
            }
            R::RemoveUserScramCredential(m) => {
                let user: Arc<str> = (*m.name).into();
                self.credentials.scram.remove(&(user, m.mechanism));
            }
            R::BeginTransaction(_) | R::EndTransaction(_) | R::AbortTransaction(_) => {}
            R::RemoveDelegationToken(m) => {
                self.credentials.tokens.remove(&*m.token_id);
            }
            R::RegisterController(m) => self.register_controller(m),
            R::ClearElr(m) => self.clear_elr(m),
            R::UnregisterController(m) => {
                self.controllers.remove(&NodeId(m.controller_id));
            }
            R::Unknown { key, .. } => return Err(ApplyError::UnknownRecord { key: *key, version }),
        }
        Ok(())
    }

    fn set_feature(&mut self, m: &FeatureLevelRecord) {
        if m.feature_level == 0 {
            self.features.remove(&*m.name);
        } else {
            self.features.insert((*m.name).into(), m.feature_level);
        }
    }

    fn register_broker(&mut self, m: &RegisterBrokerRecord, version: i16) {
        let endpoints = m.end_points.iter();
        let endpoints = endpoints.map(|e| endpoint(&e.name, &e.host, e.port, e.security_protocol));
        let features = m.features.iter();
        let features =
            features.map(|f| feature(&f.name, f.min_supported_version, f.max_supported_version));
        let cordoned = m.cordoned_log_dirs.clone();
        let broker = BrokerRegistration {
            id: NodeId(m.broker_id),
            epoch: BrokerEpoch(m.broker_epoch),
            incarnation: m.incarnation_id,
            endpoints: endpoints.collect(),
            features: features.cold_collect(),
            rack: m.rack.as_deref().map(Arc::from),
            fenced: m.fenced,
            in_controlled_shutdown: m.in_controlled_shutdown,
            is_migrating_zk: m.is_migrating_zk_broker,
            directories: m.log_dirs.clone(),
            cordoned_directories: if version >= 4 { cordoned } else { None },
        };
        self.brokers.insert(broker.id, Arc::new(broker));
    }

    fn change_broker(&mut self, m: &BrokerRegistrationChangeRecord) -> Result<(), ApplyError> {
        let broker =
            self.registered("BrokerRegistrationChangeRecord", m.broker_id, m.broker_epoch)?;
        match m.fenced {
            1 => broker.fenced = true,
            -1 => broker.fenced = false,
            _ => {}
        }
        match m.in_controlled_shutdown {
            1 => broker.in_controlled_shutdown = true,
            -1 => broker.in_controlled_shutdown = false,
            _ => {}
        }
        if !m.log_dirs.is_empty() {
            broker.directories = m.log_dirs.clone();
        }
        if m.cordoned_log_dirs.is_some() {
            broker.cordoned_directories = m.cordoned_log_dirs.clone();
        }
        Ok(())
    }

    fn registered(
        &mut self,
        record: &'static str,
        id: i32,
        epoch: i64,
    ) -> Result<&mut BrokerRegistration, ApplyError> {
        let registered = self.brokers.get(&NodeId(id)).map(|broker| broker.epoch);
        match self.brokers.get_mut(&NodeId(id)) {
            Some(broker) if broker.epoch == BrokerEpoch(epoch) => Ok(Arc::make_mut(broker)),
            _ => Err(ApplyError::StaleBrokerEpoch { record, id, epoch, registered }),
        }
    }

    fn register_controller(&mut self, m: &RegisterControllerRecord) {
        let endpoints = m.end_points.iter();
        let endpoints = endpoints.map(|e| endpoint(&e.name, &e.host, e.port, e.security_protocol));
        let features = m.features.iter();
        let features =
            features.map(|f| feature(&f.name, f.min_supported_version, f.max_supported_version));
        let controller = ControllerRegistration {
            id: NodeId(m.controller_id),
            incarnation: m.incarnation_id,
            zk_migration_ready: m.zk_migration_ready,
            endpoints: endpoints.collect(),
            features: features.cold_collect(),
        };
        self.controllers.insert(controller.id, Arc::new(controller));
    }

    fn add_topic(&mut self, m: &TopicRecord) -> Result<(), ApplyError> {
        let (name, id): (Arc<str>, TopicId) = ((*m.name).into(), m.topic_id);
        let record = "TopicRecord";
        if let Some(&existing) = self.topic_ids.get(&*name) {
            return Err(ApplyError::TopicExists { record, name, id, existing });
        }
        let topic = Topic { id, name: name.clone(), partitions: Default::default() };
        if let Some(other) = self.topics.insert(id, Arc::new(topic)) {
            return Err(ApplyError::TopicExists { record, name, id, existing: other.id });
        }
        self.topic_ids.insert(name, id);
        assert_eq!(self.topics.len(), self.topic_ids.len(), "each topic has one name");
        Ok(())
    }

    fn remove_topic(&mut self, id: TopicId) -> Result<(), ApplyError> {
        let record = "RemoveTopicRecord";
        let topic = self.topics.remove(&id).ok_or(ApplyError::UnknownTopic { record, id })?;
        self.topic_ids.remove(&*topic.name);
        let partitions = topic.partitions.len() as u64;
        assert!(
            partitions <= self.partition_count,
            "the count contains the partitions of each topic"
        );
        self.partition_count -= partitions;
        self.store_config(ConfigResource::topic(&topic.name), ConfigOverrides::new());
        Ok(())
    }

    fn set_partition(&mut self, m: &PartitionRecord) -> Result<(), ApplyError> {
        let (record, state) = ("PartitionRecord", m.leader_recovery_state);
        let recovery = LeaderRecoveryState::from_wire(state);
        let replicas = nodes(&m.replicas);
        let partition = PartitionRegistration {
            directories: directory_for_each_replica(m.directories.clone(), replicas.len()),
            replicas,
            isr: nodes(&m.isr),
            removing_replicas: nodes(&m.removing_replicas),
            adding_replicas: nodes(&m.adding_replicas),
            elr: nodes(m.eligible_leader_replicas.as_deref().unwrap_or_default()),
            last_known_elr: nodes(m.last_known_elr.as_deref().unwrap_or_default()),
            leader: node(m.leader),
            leader_recovery_state: recovery
                .ok_or(ApplyError::InvalidRecoveryState { record, state })?,
            leader_epoch: LeaderEpoch(m.leader_epoch),
            partition_epoch: m.partition_epoch,
        };
        let topic = self.topics.get_mut(&m.topic_id);
        let topic = topic.ok_or(ApplyError::UnknownTopic { record, id: m.topic_id })?;
        if Arc::make_mut(topic).set_partition(m.partition_id, partition) {
            self.partition_count += 1;
        }
        Ok(())
    }

    fn change_partition(&mut self, m: &PartitionChangeRecord) -> Result<(), ApplyError> {
        let (record, id, index) = ("PartitionChangeRecord", m.topic_id, m.partition_id);
        let topic = self.topics.get_mut(&id).ok_or(ApplyError::UnknownTopic { record, id })?;
        let partition = topic.partition(index);
        let partition = partition.ok_or(ApplyError::UnknownPartition { record, id, index })?;
        let mut partition = PartitionRegistration::clone(partition);
        partition.change(m)?;
        Arc::make_mut(topic).set_partition(index, partition);
        Ok(())
    }

    /// Clears the eligible leader replicas of a topic, or of all topics if the name is empty.
    fn clear_elr(&mut self, m: &ClearElrRecord) {
        let ids: Vec<TopicId> = match &*m.topic_name {
            "" => self.topics.keys().copied().collect(),
            name => self.topic_ids.get(name).copied().into_iter().collect(),
        };
        for id in ids {
            let topic = &self.topics.get(&id).expect("the id was just read").partitions;
            let indexes =
                topic.iter().filter(|(_, p)| !(p.elr.is_empty() && p.last_known_elr.is_empty()));
            let indexes: Vec<i32> = indexes.map(|(&index, _)| index).collect();
            for index in indexes {
                let topic = Arc::make_mut(self.topics.get_mut(&id).expect("the id was just read"));
                let partition = topic.partitions.get_mut(&index).expect("the index was just read");
                let partition = Arc::make_mut(partition);
                partition.elr.clear();
                partition.last_known_elr.clear();
                partition.partition_epoch = partition.partition_epoch.saturating_add(1);
            }
        }
    }
}

impl PartitionRegistration {
    /// Applies a change record. Fields that are not set in `m` remain unchanged.
    pub fn change(&mut self, m: &PartitionChangeRecord) -> Result<(), ApplyError> {
        let set = |field: &mut Vec<NodeId>, value: &Option<Vec<i32>>| {
            if let Some(value) = value {
                *field = nodes(value);
            }
        };
        set(&mut self.isr, &m.isr);
        set(&mut self.replicas, &m.replicas);
        set(&mut self.removing_replicas, &m.removing_replicas);
        set(&mut self.adding_replicas, &m.adding_replicas);
        set(&mut self.elr, &m.eligible_leader_replicas);
        set(&mut self.last_known_elr, &m.last_known_elr);
        let directories = match &m.directories {
            Some(directories) => directories.clone(),
            None => std::mem::take(&mut self.directories),
        };
        self.directories = directory_for_each_replica(directories, self.replicas.len());
        if m.leader != NO_LEADER_CHANGE {
            self.leader = node(m.leader);
            self.leader_epoch = LeaderEpoch(self.leader_epoch.0.saturating_add(1));
        }
        if m.leader_recovery_state != -1 {
            let (record, state) = ("PartitionChangeRecord", m.leader_recovery_state);
            self.leader_recovery_state = LeaderRecoveryState::from_wire(state)
                .ok_or(ApplyError::InvalidRecoveryState { record, state })?;
        }
        self.partition_epoch = self.partition_epoch.saturating_add(1);
        Ok(())
    }
}

/// In a PartitionChange: the leader and its epoch do not change.
pub const NO_LEADER_CHANGE: i32 = -2;

fn node(id: i32) -> Option<NodeId> {
    (id >= 0).then_some(NodeId(id))
}

fn nodes(ids: &[i32]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

/// Older records have no directory ids.
fn directory_for_each_replica(
    mut directories: Vec<DirectoryId>,
    replicas: usize,
) -> Vec<DirectoryId> {
    if directories.len() != replicas {
        directories.clear();
        directories.resize(replicas, DIRECTORY_MIGRATING);
    }
    directories
}

fn endpoint(name: &str, host: &str, port: u16, security_protocol: i16) -> Endpoint {
    Endpoint { name: name.into(), host: host.into(), port, security_protocol }
}

fn feature(name: &str, min: i16, max: i16) -> (Arc<str>, FeatureRange) {
    (name.into(), FeatureRange { min, max })
}
