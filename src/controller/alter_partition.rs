//! AlterPartition (key 56), versions 2 to 3: the leader of a partition proposes a new in-sync set (ISR). Pure.
//!
//!    3  the proposal has the epoch of each broker
//!
//! With the epochs the controller detects that a broker has restarted since the leader heard of it. Such a
//! broker cannot join the ISR. Members may stay while their broker is fenced; otherwise a leader could not
//! remove one replica while another one is offline.
//!
//! A leader that has restarted may name a successor instead, whose log reaches further. That field is ours.
//! While it waits for a peer it proposes the same ISR as recovering, which Kafka's controller refuses.

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{LeaderEpoch, NodeId};
use ottla_metadata::apply::NO_LEADER_CHANGE;
use ottla_metadata::topic::{LeaderRecoveryState, PartitionRegistration, Topic};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::MetadataRecord;
use ottla_protocol::messages::alter_partition_request::{
    AlterPartitionRequest, BrokerState, PartitionData as Proposal,
};
use ottla_protocol::messages::alter_partition_response::{
    AlterPartitionResponse, PartitionData, TopicData,
};
use ottla_protocol::messages::partition_change_record::PartitionChangeRecord;

use crate::context::Context;
use crate::elections::{BrokerPresence, TopicElections};
use crate::partition_change::Target;
use crate::request::{ControllerError, ControllerRequest, ControllerResult, URGENT_ATTEMPT_MAX};
use crate::sessions::Presence;

#[cfg(test)]
mod tests;

/// A leader that does not know the epoch of a broker sends this.
const ANY_EPOCH: i64 = -1;

impl ControllerRequest for AlterPartitionRequest {
    const ERROR_CODE: Option<fn(&Self::Response) -> i16> = Some(|it| it.error_code);

    const FIRST_ATTEMPT_MAX: Duration = URGENT_ATTEMPT_MAX;

    fn decide(&self, context: &mut Context<'_>) -> ControllerResult<AlterPartitionResponse> {
        let &AlterPartitionRequest { broker_id, broker_epoch, .. } = self;
        let registered = context.image.broker(NodeId(broker_id)).map(|broker| broker.epoch.0);
        if registered != Some(broker_epoch) {
            let why = context.describe_stale_epoch(broker_id, broker_epoch);
            return ControllerResult::refused(failed(ErrorCode::StaleBrokerEpoch), &why);
        }
        // The sender is alive, because it has just sent this request.
        let sender = [(NodeId(broker_id), Presence::Present)];
        let broker_presence = BrokerPresence::of(context, &sender);
        let (mut records, mut topics) = (Vec::new(), Vec::new());
        let mut seen = BTreeSet::new();
        for requested in &self.topics {
            let topic = context.image.topic_by_id(requested.topic_id);
            let elections = topic.map(|topic| broker_presence.topic(topic));
            let answer = |proposal: &Proposal| {
                let index = proposal.partition_index;
                let (Some(topic), Some(elections)) = (topic, &elections) else {
                    return refused(index, ErrorCode::UnknownTopicId);
                };
                if !seen.insert((topic.id, index)) {
                    return refused(index, ErrorCode::InvalidRequest);
                }
                let leader = NodeId(broker_id);
                alter_one(context, leader, (topic, elections), proposal, &mut records)
                    .unwrap_or_else(|error| refused(index, error))
            };
            let partitions = requested.partitions.iter().map(answer).collect();
            topics.push(TopicData { topic_id: requested.topic_id, partitions });
        }
        let response = AlterPartitionResponse { topics, ..AlterPartitionResponse::default() };
        ControllerResult::new(records, response)
    }

    fn error_response(&self, error: &ControllerError) -> AlterPartitionResponse {
        failed(error.code())
    }
}

fn failed(error: ErrorCode) -> AlterPartitionResponse {
    AlterPartitionResponse { error_code: error.code(), ..AlterPartitionResponse::default() }
}

fn refused(partition_index: i32, error: ErrorCode) -> PartitionData {
    PartitionData { partition_index, error_code: error.code(), ..PartitionData::default() }
}

/// Decides one proposal. The response has the state of the partition, also if nothing changed.
fn alter_one(
    context: &Context<'_>,
    sender: NodeId,
    (topic, elections): (&Topic, &TopicElections<'_>),
    proposal: &Proposal,
    records: &mut Vec<MetadataRecord>,
) -> Result<PartitionData, ErrorCode> {
    let index = proposal.partition_index;
    let partition = topic.partition(index).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    let target = check(context, sender, partition, proposal).inspect_err(|error| {
        if *error == ErrorCode::IneligibleReplica {
            records.push(next_partition_epoch(topic, index));
        }
    })?;
    if proposal.successor_id >= 0 {
        let successor = NodeId(proposal.successor_id);
        if successor == sender || partition.complete_replicas().all(|id| id != successor) {
            return Err(ErrorCode::InvalidRequest);
        }
        let elected = elections.hand_over(index, partition, successor);
        records.push(elected.ok_or(ErrorCode::OperationNotAttempted)?.into());
        return Err(ErrorCode::NewLeaderElected);
    }
    let mut next = PartitionRegistration::clone(partition);
    let election = elections.election(partition);
    if let Some(record) = elections.change(index, partition, target, election) {
        next.change(&record).expect("the builder writes only states that exist");
        let has_new_leader = record.leader != NO_LEADER_CHANGE && next.leader != Some(sender);
        records.push(record.into());
        if has_new_leader {
            // This ISR completes a reassignment that removes the sender.
            return Err(ErrorCode::NewLeaderElected);
        }
    }
    Ok(PartitionData {
        partition_index: index,
        error_code: ErrorCode::None.code(),
        leader_id: next.leader.map_or(-1, |leader| leader.0),
        leader_epoch: next.leader_epoch.0,
        isr: next.isr.iter().map(|member| member.0).collect(),
        leader_recovery_state: next.leader_recovery_state.to_wire(),
        partition_epoch: next.partition_epoch,
    })
}

fn check(
    context: &Context<'_>,
    sender: NodeId,
    partition: &PartitionRegistration,
    proposal: &Proposal,
) -> Result<Target, ErrorCode> {
    let (leader_epoch, partition_epoch) =
        (LeaderEpoch(proposal.leader_epoch), proposal.partition_epoch);
    // The leader knows a newer state than this controller, so there is a newer controller.
    if leader_epoch > partition.leader_epoch || partition_epoch > partition.partition_epoch {
        return Err(ErrorCode::NotController);
    }
    if leader_epoch < partition.leader_epoch {
        return Err(ErrorCode::FencedLeaderEpoch);
    }
    if partition.leader != Some(sender) {
        return Err(ErrorCode::InvalidRequest);
    }
    if partition_epoch < partition.partition_epoch {
        return Err(ErrorCode::InvalidUpdateVersion);
    }
    let members = members(proposal);
    let isr: Vec<NodeId> = members.iter().map(|member| NodeId(member.broker_id)).collect();
    let is_distinct = isr.iter().cold_collect::<BTreeSet<_>>().len() == isr.len();
    let is_replica = |member: &NodeId| partition.replicas.contains(member);
    if !is_distinct || !isr.iter().all(is_replica) || !isr.contains(&sender) {
        return Err(ErrorCode::InvalidRequest);
    }
    let recovery = LeaderRecoveryState::from_wire(proposal.leader_recovery_state)
        .ok_or(ErrorCode::InvalidRequest)?;
    let is_recovered = partition.leader_recovery_state == LeaderRecoveryState::Recovered;
    let reports_wait = isr == partition.isr && partition.complete_replicas().count() > 1;
    if recovery == LeaderRecoveryState::Recovering
        && !reports_wait
        && (isr.len() > 1 || is_recovered)
    {
        return Err(ErrorCode::InvalidRequest);
    }
    let mut added = members.iter().filter(|it| !partition.isr.contains(&NodeId(it.broker_id)));
    if !added.all(|member| is_eligible(context, member)) {
        return Err(ErrorCode::IneligibleReplica);
    }
    Ok(Target { leader_recovery_state: recovery, ..Target::with_isr(partition, isr) })
}

/// The proposed members. Before version 3 they have no epochs.
fn members(proposal: &Proposal) -> Vec<BrokerState> {
    if !proposal.new_isr_with_epochs.is_empty() {
        return proposal.new_isr_with_epochs.clone();
    }
    let member = |&broker_id: &i32| BrokerState { broker_id, broker_epoch: ANY_EPOCH };
    proposal.new_isr.iter().map(member).collect()
}

fn is_eligible(context: &Context<'_>, member: &BrokerState) -> bool {
    let registered = context.image.active_epoch(NodeId(member.broker_id));
    registered.is_some_and(|epoch| [epoch.0, ANY_EPOCH].contains(&member.broker_epoch))
}

/// A change of nothing but the partition epoch. After INELIGIBLE_REPLICA the leader commits records without
/// that replica. An earlier attempt of the proposal may still be on its way, and must not add it then
/// (docs/decisions/0025).
fn next_partition_epoch(topic: &Topic, partition_id: i32) -> MetadataRecord {
    PartitionChangeRecord { topic_id: topic.id, partition_id, ..Default::default() }.into()
}
