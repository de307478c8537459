//! The records of consumer groups, as Kafka 4.4 writes them, and what they say.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::coordinator::group::consumer::reconcile::{
    Assigned, CurrentAssignment, MemberState, PartitionSet, by_topic,
};
use crate::coordinator::group::record::{decode_key, decode_value, encode};
use crate::coordinator::runtime::{Record, ReplayError};
use crate::protocol::messages::consumer_group_current_member_assignment_key::ConsumerGroupCurrentMemberAssignmentKey as CurrentKey;
use crate::protocol::messages::consumer_group_current_member_assignment_value::{
    ConsumerGroupCurrentMemberAssignmentValue as CurrentValue, TopicPartitions,
};
use crate::protocol::messages::consumer_group_member_metadata_key::ConsumerGroupMemberMetadataKey as MemberKey;
use crate::protocol::messages::consumer_group_member_metadata_value::ConsumerGroupMemberMetadataValue as MemberValue;
use crate::protocol::messages::consumer_group_metadata_key::ConsumerGroupMetadataKey as EpochKey;
use crate::protocol::messages::consumer_group_metadata_value::ConsumerGroupMetadataValue as EpochValue;
use crate::protocol::messages::consumer_group_regular_expression_key::ConsumerGroupRegularExpressionKey as RegexKey;
use crate::protocol::messages::consumer_group_regular_expression_value::ConsumerGroupRegularExpressionValue as RegexValue;
use crate::protocol::messages::consumer_group_target_assignment_member_key::ConsumerGroupTargetAssignmentMemberKey as TargetKey;
use crate::protocol::messages::consumer_group_target_assignment_member_value::{
    ConsumerGroupTargetAssignmentMemberValue as TargetValue, TopicPartition,
};
use crate::protocol::messages::consumer_group_target_assignment_metadata_key::ConsumerGroupTargetAssignmentMetadataKey as TargetEpochKey;
use crate::protocol::messages::consumer_group_target_assignment_metadata_value::ConsumerGroupTargetAssignmentMetadataValue as TargetEpochValue;
use crate::protocol::wire::reader::Reader;
use crate::protocol::wire::{EncodeError, Message, Text};
use crate::types::{TopicId, TopicIdPartition};

const VERSION: i16 = 0;

/// One record of a group. Without a value the thing is gone.
#[derive(Clone, Debug, PartialEq)]
pub enum ConsumerRecord {
    Epoch(Option<EpochValue>),
    Member(Text, Option<MemberValue>),
    TargetEpoch(Option<TargetEpochValue>),
    /// The partitions that a member is to have.
    Target(Text, Option<PartitionSet>),
    /// Those that it has.
    Current(Text, Option<CurrentAssignment>),
    /// The topics that a regular expression matched.
    Regex(Text, Option<RegexValue>),
}

/// The group and the record, if the type is one of consumer groups.
pub fn decode(
    kind: i16,
    key: Reader,
    value: Option<Bytes>,
) -> Result<Option<(Text, ConsumerRecord)>, ReplayError> {
    Ok(Some(match kind {
        EpochKey::KEY => {
            let EpochKey { group_id } = decode_key(key)?;
            (group_id, ConsumerRecord::Epoch(decode_value(value)?))
        }
        MemberKey::KEY => {
            let MemberKey { group_id, member_id } = decode_key(key)?;
            (group_id, ConsumerRecord::Member(member_id, decode_value(value)?))
        }
        TargetEpochKey::KEY => {
            let TargetEpochKey { group_id } = decode_key(key)?;
            (group_id, ConsumerRecord::TargetEpoch(decode_value(value)?))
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
            (group_id, ConsumerRecord::Regex(regular_expression, decode_value(value)?))
        }
        _ => return Ok(None),
    }))
}

impl ConsumerRecord {
    pub(super) fn target_epoch(assignment_epoch: i32, assignment_timestamp: i64) -> ConsumerRecord {
        ConsumerRecord::TargetEpoch(Some(TargetEpochValue {
            assignment_epoch,
            assignment_timestamp,
        }))
    }

    pub fn is_deletion(&self) -> bool {
        match self {
            ConsumerRecord::Epoch(value) => value.is_none(),
            ConsumerRecord::Member(_, value) => value.is_none(),
            ConsumerRecord::TargetEpoch(value) => value.is_none(),
            ConsumerRecord::Target(_, value) => value.is_none(),
            ConsumerRecord::Current(_, value) => value.is_none(),
            ConsumerRecord::Regex(_, value) => value.is_none(),
        }
    }

    pub fn encode(&self, group: &Text) -> Result<Record, EncodeError> {
        let group_id = group.clone();
        match self {
            ConsumerRecord::Epoch(value) => record(&EpochKey { group_id }, value.as_ref()),
            ConsumerRecord::Member(member, value) => {
                let member_id = member.clone();
                record(&MemberKey { group_id, member_id }, value.as_ref())
            }
            ConsumerRecord::TargetEpoch(value) => {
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
            ConsumerRecord::Regex(regex, value) => {
                let key = RegexKey { group_id, regular_expression: regex.clone() };
                record(&key, value.as_ref())
            }
        }
    }
}

fn record<K: Message, V: Message>(key: &K, value: Option<&V>) -> Result<Record, EncodeError> {
    let value = value.map(|value| encode(VERSION, VERSION, value)).transpose()?;
    Ok(Record { key: encode(K::KEY, VERSION, key)?, value })
}

fn target_of(value: TargetValue) -> PartitionSet {
    let topics = value.topic_partitions.into_iter();
    topics.flat_map(|it| it.partitions.into_iter().map(move |i| (it.topic_id, i))).collect()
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
        partitions.collect()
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

/// The partitions that a request names.
pub fn partition_set<'a>(
    topics: impl IntoIterator<Item = (TopicId, &'a Vec<i32>)>,
) -> BTreeSet<TopicIdPartition> {
    let topics = topics.into_iter();
    topics.flat_map(|(topic, partitions)| partitions.iter().map(move |&i| (topic, i))).collect()
}
