//! The records of consumer groups, as Kafka 4.4 writes them, and what they say.

use bytes::Bytes;
use ottla_base::types::cold::ColdCollect;
use ottla_protocol::messages::consumer_group_current_member_assignment_key::ConsumerGroupCurrentMemberAssignmentKey as CurrentKey;
use ottla_protocol::messages::consumer_group_current_member_assignment_value::{
    ConsumerGroupCurrentMemberAssignmentValue as CurrentValue, TopicPartitions,
};
use ottla_protocol::messages::consumer_group_member_metadata_key::ConsumerGroupMemberMetadataKey as MemberKey;
use ottla_protocol::messages::consumer_group_metadata_key::ConsumerGroupMetadataKey as EpochKey;
use ottla_protocol::messages::consumer_group_metadata_value::ConsumerGroupMetadataValue as EpochValue;
use ottla_protocol::messages::consumer_group_regular_expression_key::ConsumerGroupRegularExpressionKey as RegexKey;
use ottla_protocol::messages::consumer_group_target_assignment_member_key::ConsumerGroupTargetAssignmentMemberKey as TargetKey;
use ottla_protocol::messages::consumer_group_target_assignment_member_value::{
    ConsumerGroupTargetAssignmentMemberValue as TargetValue, TopicPartition,
};
use ottla_protocol::messages::consumer_group_target_assignment_metadata_key::ConsumerGroupTargetAssignmentMetadataKey as TargetEpochKey;
use ottla_protocol::messages::consumer_group_target_assignment_metadata_value::ConsumerGroupTargetAssignmentMetadataValue as TargetEpochValue;
use ottla_protocol::wire::reader::Reader;
use ottla_protocol::wire::{EncodeError, Message, Text};

use crate::group::assigned::change::Change;
use crate::group::assigned::reconcile::{
    Assigned, CurrentAssignment, MemberState, PartitionSet, by_topic,
};
use crate::group::consumer::Consumers;
use crate::group::record::{decode_key, decode_value, record};
use crate::runtime::{Record, ReplayError};

pub type ConsumerRecord = Change<Consumers>;

/// The group and the record, if the type is one of consumer groups.
pub fn decode(
    kind: i16,
    key: Reader,
    value: Option<Bytes>,
) -> Result<Option<(Text, ConsumerRecord)>, ReplayError> {
    Ok(Some(match kind {
        EpochKey::KEY => {
            let EpochKey { group_id } = decode_key(key)?;
            let value = decode_value::<EpochValue>(value)?;
            (group_id, ConsumerRecord::Epoch(value.map(|it| (it.epoch, it.metadata_hash))))
        }
        MemberKey::KEY => {
            let MemberKey { group_id, member_id } = decode_key(key)?;
            (group_id, ConsumerRecord::Member(member_id, decode_value(value)?))
        }
        TargetEpochKey::KEY => {
            let TargetEpochKey { group_id } = decode_key(key)?;
            let value = decode_value::<TargetEpochValue>(value)?;
            let value = value.map(|it| (it.assignment_epoch, it.assignment_timestamp));
            (group_id, ConsumerRecord::TargetEpoch(value))
        }
        TargetKey::KEY => {
            let TargetKey { group_id, member_id } = decode_key(key)?;
            let value = decode_value::<TargetValue>(value)?;
            (group_id, ConsumerRecord::Target(member_id, value.map(target_of)))
        }
        CurrentKey::KEY => {
            let CurrentKey { group_id, member_id } = decode_key(key)?;
            let value = decode_value::<CurrentValue>(value)?;
            (group_id, ConsumerRecord::Current(member_id, value.map(current_of)))
        }
        RegexKey::KEY => {
            let RegexKey { group_id, regular_expression } = decode_key(key)?;
            (group_id, ConsumerRecord::Own(regular_expression, decode_value(value)?))
        }
        _ => return Ok(None),
    }))
}

pub(super) fn encode(change: &ConsumerRecord, group_id: Text) -> Result<Record, EncodeError> {
    match change {
        ConsumerRecord::Epoch(value) => {
            let value = value.map(|(epoch, metadata_hash)| EpochValue { epoch, metadata_hash });
            record(&EpochKey { group_id }, value.as_ref())
        }
        ConsumerRecord::Member(member, value) => {
            let member_id = member.clone();
            record(&MemberKey { group_id, member_id }, value.as_ref())
        }
        ConsumerRecord::TargetEpoch(value) => {
            let value = value.map(|(assignment_epoch, assignment_timestamp)| TargetEpochValue {
                assignment_epoch,
                assignment_timestamp,
            });
            record(&TargetEpochKey { group_id }, value.as_ref())
        }
        ConsumerRecord::Target(member, target) => {
            let key = TargetKey { group_id, member_id: member.clone() };
            record(&key, target.as_ref().map(target_value).as_ref())
        }
        ConsumerRecord::Current(member, current) => {
            let key = CurrentKey { group_id, member_id: member.clone() };
            record(&key, current.as_ref().map(current_value).as_ref())
        }
        ConsumerRecord::Own(regex, value) => {
            let key = RegexKey { group_id, regular_expression: regex.clone() };
            record(&key, value.as_ref())
        }
    }
}

fn target_of(value: TargetValue) -> PartitionSet {
    let topics = value.topic_partitions.into_iter();
    topics.flat_map(|it| it.partitions.into_iter().map(move |i| (it.topic_id, i))).cold_collect()
}

fn target_value(target: &PartitionSet) -> TargetValue {
    let topics = by_topic(target).into_iter();
    let topics = topics.map(|(topic_id, partitions)| TopicPartition { topic_id, partitions });
    TargetValue { topic_partitions: topics.collect() }
}

fn current_of(value: CurrentValue) -> CurrentAssignment {
    let epoch = value.member_epoch;
    let assigned = |topics: Vec<TopicPartitions>| -> Assigned {
        let partitions = topics.into_iter().flat_map(|topic| {
            let TopicPartitions { topic_id, partitions, assignment_epochs } = topic;
            let since = assignment_epochs.unwrap_or_default();
            let partitions = partitions.into_iter().enumerate();
            // Older versions say nothing of it.
            partitions.map(move |(n, i)| ((topic_id, i), since.get(n).copied().unwrap_or(epoch)))
        });
        partitions.cold_collect()
    };
    CurrentAssignment {
        epoch,
        previous_epoch: value.previous_member_epoch,
        state: MemberState::from_number(value.state),
        assigned: assigned(value.assigned_partitions),
        revoking: assigned(value.partitions_pending_revocation),
    }
}

fn current_value(current: &CurrentAssignment) -> CurrentValue {
    CurrentValue {
        member_epoch: current.epoch,
        previous_member_epoch: current.previous_epoch,
        state: current.state as i8,
        assigned_partitions: with_epochs(&current.assigned),
        partitions_pending_revocation: with_epochs(&current.revoking),
    }
}

fn with_epochs(assigned: &Assigned) -> Vec<TopicPartitions> {
    let topics = by_topic(assigned.keys()).into_iter();
    let topics = topics.map(|(topic_id, partitions)| {
        let since = partitions.iter().map(|&index| assigned[&(topic_id, index)]);
        let assignment_epochs = Some(since.collect());
        TopicPartitions { topic_id, partitions, assignment_epochs }
    });
    topics.collect()
}
