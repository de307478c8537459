//! The records of share groups, as Kafka 4.4 writes them.

use std::sync::Arc;

use bytes::Bytes;
use ottla_base::types::cold::ColdCollect;
use ottla_protocol::messages::share_group_current_member_assignment_key::ShareGroupCurrentMemberAssignmentKey as CurrentKey;
use ottla_protocol::messages::share_group_current_member_assignment_value::{
    ShareGroupCurrentMemberAssignmentValue as CurrentValue, TopicPartitions,
};
use ottla_protocol::messages::share_group_member_metadata_key::ShareGroupMemberMetadataKey as MemberKey;
use ottla_protocol::messages::share_group_metadata_key::ShareGroupMetadataKey as EpochKey;
use ottla_protocol::messages::share_group_metadata_value::ShareGroupMetadataValue as EpochValue;
use ottla_protocol::messages::share_group_state_partition_metadata_key::ShareGroupStatePartitionMetadataKey as TopicsKey;
use ottla_protocol::messages::share_group_state_partition_metadata_value::{
    ShareGroupStatePartitionMetadataValue as TopicsValue, TopicInfo, TopicPartitionsInfo,
};
use ottla_protocol::messages::share_group_target_assignment_member_key::ShareGroupTargetAssignmentMemberKey as TargetKey;
use ottla_protocol::messages::share_group_target_assignment_member_value::{
    ShareGroupTargetAssignmentMemberValue as TargetValue, TopicPartition,
};
use ottla_protocol::messages::share_group_target_assignment_metadata_key::ShareGroupTargetAssignmentMetadataKey as TargetEpochKey;
use ottla_protocol::messages::share_group_target_assignment_metadata_value::ShareGroupTargetAssignmentMetadataValue as TargetEpochValue;
use ottla_protocol::wire::reader::Reader;
use ottla_protocol::wire::{EncodeError, Message, Text};

use crate::group::assigned::change::Change;
use crate::group::assigned::reconcile::{CurrentAssignment, PartitionSet, by_topic, partition_set};
use crate::group::record::{decode_key, decode_value, record};
use crate::group::share::Share;
use crate::group::share::state::StateTopics;
use crate::runtime::{Record, ReplayError};

pub const TYPES: [i16; 6] = [
    EpochKey::KEY,
    MemberKey::KEY,
    TargetEpochKey::KEY,
    TargetKey::KEY,
    CurrentKey::KEY,
    TopicsKey::KEY,
];

/// The group and its record.
pub fn decode(
    kind: i16,
    key: Reader,
    value: Option<Bytes>,
) -> Result<(Text, Change<Share>), ReplayError> {
    Ok(match kind {
        EpochKey::KEY => {
            let value = decode_value::<EpochValue>(value)?.map(|it| (it.epoch, it.metadata_hash));
            (decode_key::<EpochKey>(key)?.group_id, Change::Epoch(value))
        }
        MemberKey::KEY => {
            let MemberKey { group_id, member_id } = decode_key(key)?;
            (group_id, Change::Member(member_id, decode_value(value)?))
        }
        TargetEpochKey::KEY => {
            let value = decode_value::<TargetEpochValue>(value)?;
            let value = value.map(|it| (it.assignment_epoch, it.assignment_timestamp));
            (decode_key::<TargetEpochKey>(key)?.group_id, Change::TargetEpoch(value))
        }
        TargetKey::KEY => {
            let TargetKey { group_id, member_id } = decode_key(key)?;
            (group_id, Change::Target(member_id, decode_value(value)?.map(target_of)))
        }
        CurrentKey::KEY => {
            let CurrentKey { group_id, member_id } = decode_key(key)?;
            (group_id, Change::Current(member_id, decode_value(value)?.map(current_of)))
        }
        TopicsKey::KEY => {
            let value = decode_value(value)?.map(topics_of).map(Arc::new);
            (decode_key::<TopicsKey>(key)?.group_id, Change::Own((), value))
        }
        _ => return Err(ReplayError::UnknownType(kind)),
    })
}

pub fn encode(change: &Change<Share>, group_id: Text) -> Result<Record, EncodeError> {
    match change {
        Change::Epoch(value) => {
            let value = value.map(|(epoch, metadata_hash)| EpochValue { epoch, metadata_hash });
            record(&EpochKey { group_id }, value.as_ref())
        }
        Change::Member(id, value) => {
            record(&MemberKey { group_id, member_id: id.clone() }, value.as_ref())
        }
        Change::TargetEpoch(value) => {
            let value = value.map(|(assignment_epoch, assignment_timestamp)| TargetEpochValue {
                assignment_epoch,
                assignment_timestamp,
            });
            record(&TargetEpochKey { group_id }, value.as_ref())
        }
        Change::Target(id, target) => {
            let key = TargetKey { group_id, member_id: id.clone() };
            record(&key, target.as_ref().map(target_value).as_ref())
        }
        Change::Current(id, current) => {
            let key = CurrentKey { group_id, member_id: id.clone() };
            record(&key, current.as_ref().map(current_value).as_ref())
        }
        Change::Own((), value) => {
            record(&TopicsKey { group_id }, value.as_deref().map(topics_value).as_ref())
        }
    }
}

fn target_of(value: TargetValue) -> PartitionSet {
    partition_set(value.topic_partitions.iter().map(|it| (it.topic_id, &it.partitions)))
}

fn target_value(target: &PartitionSet) -> TargetValue {
    let topics = by_topic(target).into_iter();
    let topics = topics.map(|(topic_id, partitions)| TopicPartition { topic_id, partitions });
    TargetValue { topic_partitions: topics.collect() }
}

/// Nobody asks in which epoch a member of a share group got a partition, so the record does not say.
fn current_of(value: CurrentValue) -> CurrentAssignment {
    let topics = value.assigned_partitions.iter().map(|it| (it.topic_id, &it.partitions));
    CurrentAssignment {
        epoch: value.member_epoch,
        previous_epoch: value.previous_member_epoch,
        assigned: partition_set(topics)
            .into_iter()
            .map(|it| (it, value.member_epoch))
            .cold_collect(),
        ..CurrentAssignment::default()
    }
}

fn current_value(current: &CurrentAssignment) -> CurrentValue {
    let topics = by_topic(current.assigned.keys()).into_iter();
    let topics = topics.map(|(topic_id, partitions)| TopicPartitions { topic_id, partitions });
    CurrentValue {
        member_epoch: current.epoch,
        previous_member_epoch: current.previous_epoch,
        state: current.state as i8,
        assigned_partitions: topics.collect(),
    }
}

fn topics_of(value: TopicsValue) -> StateTopics {
    let mut topics = StateTopics::default();
    for it in value.initializing_topics {
        topics.entry(it.topic_id, &it.topic_name).initializing.extend(it.partitions);
    }
    for it in value.initialized_topics {
        topics.entry(it.topic_id, &it.topic_name).initialized.extend(it.partitions);
    }
    for it in value.deleting_topics {
        let topic = topics.entry(it.topic_id, &it.topic_name);
        // Kafka leaves a failed deletion in the record. State that is in use again must stay.
        topic.is_deleting = topic.initialized.is_empty() && topic.initializing.is_empty();
    }
    topics
}

fn topics_value(topics: &StateTopics) -> TopicsValue {
    let mut value = TopicsValue::default();
    for (&topic_id, topic) in &topics.0 {
        let info = |partitions: Vec<i32>| {
            let topic_name = topic.name.clone();
            (!partitions.is_empty()).then_some(TopicPartitionsInfo {
                topic_id,
                topic_name,
                partitions,
            })
        };
        value.initializing_topics.extend(info(topic.initializing.iter().copied().collect()));
        value.initialized_topics.extend(info(topic.initialized.iter().copied().collect()));
        if topic.is_deleting {
            value.deleting_topics.push(TopicInfo { topic_id, topic_name: topic.name.clone() });
        }
    }
    value
}
