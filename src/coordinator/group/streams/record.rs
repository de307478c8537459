//! The records of streams groups, as Kafka 4.4 writes them.

use std::sync::Arc;

use bytes::Bytes;
use ottla_protocol::messages::streams_group_current_member_assignment_key::StreamsGroupCurrentMemberAssignmentKey as CurrentKey;
use ottla_protocol::messages::streams_group_current_member_assignment_value::{
    StreamsGroupCurrentMemberAssignmentValue as CurrentValue, TaskIds,
};
use ottla_protocol::messages::streams_group_member_metadata_key::StreamsGroupMemberMetadataKey as MemberKey;
use ottla_protocol::messages::streams_group_metadata_key::StreamsGroupMetadataKey as EpochKey;
use ottla_protocol::messages::streams_group_metadata_value::StreamsGroupMetadataValue as EpochValue;
use ottla_protocol::messages::streams_group_target_assignment_member_key::StreamsGroupTargetAssignmentMemberKey as TargetKey;
use ottla_protocol::messages::streams_group_target_assignment_member_value::{
    StreamsGroupTargetAssignmentMemberValue as TargetValue, TaskIds as TargetTasks,
};
use ottla_protocol::messages::streams_group_target_assignment_metadata_key::StreamsGroupTargetAssignmentMetadataKey as TargetEpochKey;
use ottla_protocol::messages::streams_group_target_assignment_metadata_value::StreamsGroupTargetAssignmentMetadataValue as TargetEpochValue;
use ottla_protocol::messages::streams_group_topology_key::StreamsGroupTopologyKey as TopologyKey;
use ottla_protocol::wire::reader::Reader;
use ottla_protocol::wire::{EncodeError, Message, Text};

use crate::group::assigned::change::Change;
use crate::group::assigned::reconcile::{Assigned, CurrentAssignment, MemberState};
use crate::group::record::{decode_key, decode_value, record};
use crate::group::streams::Streams;
use crate::group::streams::task::{Role, Task, TaskSet, by_role, task_set};
use crate::group::streams::topology::Topology;
use crate::runtime::{Record, ReplayError};

/// The states of members have other numbers here than in consumer groups.
const FIRST_STATE: i8 = 1;

pub const TYPES: [i16; 6] = [
    EpochKey::KEY,
    MemberKey::KEY,
    TargetEpochKey::KEY,
    TargetKey::KEY,
    CurrentKey::KEY,
    TopologyKey::KEY,
];

/// The group and its record.
pub fn decode(
    kind: i16,
    key: Reader,
    value: Option<Bytes>,
) -> Result<(Text, Change<Streams>), ReplayError> {
    // The group keeps names from the value, which must not keep all that was read with it.
    let value = value.map(|value| Bytes::copy_from_slice(&value));
    Ok(match kind {
        EpochKey::KEY => {
            let value = decode_value::<EpochValue>(value)?
                .map(|it| (it.epoch, EpochValue { epoch: 0, ..it }));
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
        TopologyKey::KEY => {
            let value = decode_value(value)?.map(Topology::new).map(Arc::new);
            (decode_key::<TopologyKey>(key)?.group_id, Change::Own((), value))
        }
        _ => return Err(ReplayError::UnknownType(kind)),
    })
}

pub fn encode(change: &Change<Streams>, group_id: Text) -> Result<Record, EncodeError> {
    match change {
        Change::Epoch(value) => {
            let value = value.clone().map(|(epoch, inputs)| EpochValue { epoch, ..inputs });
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
            record(&TopologyKey { group_id }, value.as_deref().map(|it| &it.value))
        }
    }
}

fn target_of(value: TargetValue) -> TaskSet {
    let lists = [&value.active_tasks, &value.standby_tasks, &value.warmup_tasks];
    task_set(lists, |it| (&it.subtopology_id, &it.partitions))
}

fn target_value(target: &TaskSet) -> TargetValue {
    let [active_tasks, standby_tasks, warmup_tasks] =
        by_role(target, |subtopology_id, partitions| TargetTasks { subtopology_id, partitions });
    TargetValue { active_tasks, standby_tasks, warmup_tasks }
}

fn current_of(value: CurrentValue) -> CurrentAssignment<(Role, Task)> {
    let epoch = value.member_epoch;
    let assigned = |lists: [Vec<TaskIds>; 3]| {
        let mut assigned = Assigned::new();
        for (role, list) in Role::ALL.into_iter().zip(lists) {
            for TaskIds { subtopology_id, partitions, assignment_epochs } in list {
                // Kafka stores them only for active tasks, and its older versions not at all.
                let since = assignment_epochs.into_iter().flatten().chain(std::iter::repeat(epoch));
                assigned.extend(
                    partitions.into_iter().map(|i| (role, (subtopology_id.clone(), i))).zip(since),
                );
            }
        }
        assigned
    };
    CurrentAssignment {
        epoch,
        previous_epoch: value.previous_member_epoch,
        state: MemberState::from_number(value.state.wrapping_sub(FIRST_STATE)),
        assigned: assigned([value.active_tasks, value.standby_tasks, value.warmup_tasks]),
        revoking: assigned([
            value.active_tasks_pending_revocation,
            value.standby_tasks_pending_revocation,
            value.warmup_tasks_pending_revocation,
        ]),
    }
}

fn current_value(current: &CurrentAssignment<(Role, Task)>) -> CurrentValue {
    let [active_tasks, standby_tasks, warmup_tasks] = with_epochs(&current.assigned);
    let [active, standby, warmup] = with_epochs(&current.revoking);
    CurrentValue {
        member_epoch: current.epoch,
        previous_member_epoch: current.previous_epoch,
        state: FIRST_STATE + current.state as i8,
        active_tasks,
        standby_tasks,
        warmup_tasks,
        active_tasks_pending_revocation: active,
        standby_tasks_pending_revocation: standby,
        warmup_tasks_pending_revocation: warmup,
    }
}

fn with_epochs(assigned: &Assigned<(Role, Task)>) -> [Vec<TaskIds>; 3] {
    // The lists are made in the order of the map.
    let mut since = assigned.values().copied();
    by_role(assigned.keys(), |subtopology_id, partitions| {
        let assignment_epochs = Some(since.by_ref().take(partitions.len()).collect());
        TaskIds { subtopology_id, partitions, assignment_epochs }
    })
}
