//! ElectLeaders (key 43), versions 0 to 2: elect the preferred leaders of partitions, or incomplete
//! replicas if there is no other way to have a leader. Pure.
//!
//!    1  the request has the type of the election; before, it was always the preferred leader
//!
//! Also has the elections that the controller holds by itself.

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_base::types::NodeId;
use ottla_metadata::topic::{
    DIRECTORY_UNASSIGNED, LeaderRecoveryState, PartitionRegistration, Topic,
};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::MetadataRecord;
use ottla_protocol::messages::elect_leaders_request::{ElectLeadersRequest, TopicPartitions};
use ottla_protocol::messages::elect_leaders_response::{
    ElectLeadersResponse, PartitionResult, ReplicaElectionResult,
};
use ottla_protocol::messages::partition_change_record::PartitionChangeRecord;
use ottla_protocol::wire::Text;

use crate::api_error::ApiError;
use crate::context::Context;
use crate::elections::BrokerPresence;
use crate::partition_change::{Election, Target};
use crate::request::{self, ControllerError, ControllerRequest, ControllerResult};

#[cfg(test)]
mod tests;

/// The most partitions in one decision that gives them back to their preferred leaders. The next decision
/// follows at once.
pub const BALANCED_AT_ONCE_MAX: usize = 1000;

impl ControllerRequest for ElectLeadersRequest {
    fn timeout(&self) -> Duration {
        request::timeout_for_items(
            self.timeout_ms,
            self.topic_partitions.as_ref().is_some_and(Vec::is_empty),
        )
    }

    fn decide(&self, context: &mut Context<'_>) -> ControllerResult<ElectLeadersResponse> {
        let election = match self.election_type {
            0 => Election::Preferred,
            1 => Election::Unclean,
            other => {
                let message = format!("Unknown election type {other}");
                let error = ApiError::new(ErrorCode::InvalidRequest, message);
                return ControllerResult::new(vec![], same_error_for_all(self, &error));
            }
        };
        let broker_presence = BrokerPresence::of(context, &[]);
        let mut records = Vec::new();
        let replica_election_results = match &self.topic_partitions {
            Some(requested) => {
                elect_named(context, &broker_presence, election, requested, &mut records)
            }
            None => elect_all(context, &broker_presence, election, &mut records),
        };
        let response =
            ElectLeadersResponse { replica_election_results, ..ElectLeadersResponse::default() };
        ControllerResult::new(records, response)
    }

    fn error_response(&self, error: &ControllerError) -> ElectLeadersResponse {
        same_error_for_all(self, &ApiError::from_controller(error))
    }
}

fn same_error_for_all(request: &ElectLeadersRequest, error: &ApiError) -> ElectLeadersResponse {
    let topics = request.topic_partitions.iter().flatten();
    let results = topics.map(|requested| ReplicaElectionResult {
        topic: requested.topic.clone(),
        partition_result: requested.partitions.iter().map(|&id| result(id, Err(error))).collect(),
    });
    ElectLeadersResponse {
        error_code: error.code.code(),
        replica_election_results: results.collect(),
        ..ElectLeadersResponse::default()
    }
}

fn result(partition_id: i32, elected: Result<(), &ApiError>) -> PartitionResult {
    let error = elected.err();
    PartitionResult {
        partition_id,
        error_code: error.map_or(ErrorCode::None, |error| error.code).code(),
        error_message: error.and_then(ApiError::wire_message),
    }
}

fn elect_named(
    context: &Context<'_>,
    broker_presence: &BrokerPresence<'_>,
    election: Election,
    requested: &[TopicPartitions],
    records: &mut Vec<MetadataRecord>,
) -> Vec<ReplicaElectionResult> {
    let unknown = |message| ApiError::new(ErrorCode::UnknownTopicOrPartition, message);
    let mut seen = BTreeSet::new();
    let mut elect_one = |name: &Text, index: i32| {
        let topic = context.image.topic(name);
        let topic = topic.ok_or_else(|| unknown(format!("No such topic as {name}")))?;
        let partition = topic.partition(index);
        let partition =
            partition.ok_or_else(|| unknown(format!("No such partition as {name}-{index}")))?;
        if !seen.insert((topic.id, index)) {
            return Err(not_needed());
        }
        records.push(elect(context, broker_presence, election, (topic, index), partition)?);
        Ok(())
    };
    let mut results = Vec::with_capacity(requested.len());
    for TopicPartitions { topic, partitions } in requested {
        let elected =
            partitions.iter().map(|&id| result(id, elect_one(topic, id).as_ref().copied()));
        results.push(ReplicaElectionResult {
            topic: topic.clone(),
            partition_result: elected.collect(),
        });
    }
    results
}

/// Holds elections for all partitions. The results leave out partitions that need none.
fn elect_all(
    context: &Context<'_>,
    broker_presence: &BrokerPresence<'_>,
    election: Election,
    records: &mut Vec<MetadataRecord>,
) -> Vec<ReplicaElectionResult> {
    let mut results = Vec::new();
    for topic in context.image.topics_by_name(std::ops::Bound::Unbounded) {
        let mut partition_result = Vec::new();
        for (&index, partition) in topic.partitions.iter() {
            match elect(context, broker_presence, election, (topic, index), partition) {
                Ok(record) => {
                    records.push(record);
                    partition_result.push(result(index, Ok(())));
                }
                Err(error) if error.code == ErrorCode::ElectionNotNeeded => {}
                Err(error) => partition_result.push(result(index, Err(&error))),
            }
        }
        results.push(ReplicaElectionResult { topic: Text::new(&topic.name), partition_result });
    }
    results
}

fn not_needed() -> ApiError {
    let message = "Leader election not needed for topic partition.";
    ApiError::new(ErrorCode::ElectionNotNeeded, message)
}

fn elect(
    context: &Context<'_>,
    broker_presence: &BrokerPresence<'_>,
    election: Election,
    (topic, index): (&Topic, i32),
    partition: &PartitionRegistration,
) -> Result<MetadataRecord, ApiError> {
    if election == Election::Unclean && (partition.leader.is_none() || partition.awaits_peer()) {
        super::schemas::check_not_owned(context.image, &topic.name, "an unclean election")?;
    }
    if election == Election::Unclean
        && let Some(leader) = partition.leader.filter(|_| partition.awaits_peer())
    {
        return Ok(give_up_peers(topic, index, partition, leader).into());
    }
    let is_settled = match election {
        Election::Preferred => has_preferred_leader(partition),
        Election::Online | Election::Unclean => partition.leader.is_some(),
    };
    if is_settled {
        return Err(not_needed());
    }

    // A broker that does not learn of its election refuses the writes that the leader takes now.
    let is_stale = |id: &NodeId| context.sessions.has_stale_metadata(*id);
    if partition.leader.is_some() && partition.replicas.first().is_some_and(is_stale) {
        let message = "The preferred leader is behind in the metadata log.";
        return Err(ApiError::new(ErrorCode::PreferredLeaderNotAvailable, message));
    }

    let target = Target::with_isr(partition, partition.isr.clone());
    let mut record = broker_presence.topic(topic).change(index, partition, target, election);
    if record.is_none() && election == Election::Unclean {
        record = elect_on_new_disk(context, broker_presence, topic, index);
    }

    // A leader that stops serves until it has a successor. Only the preferred one may replace it here.
    if election == Election::Preferred && partition.leader.is_some() {
        record.take_if(|record| partition.replicas.first() != Some(&NodeId(record.leader)));
    }

    record.map(MetadataRecord::from).ok_or_else(|| match election {
        Election::Preferred => {
            let message = "The preferred leader was not available.";
            ApiError::new(ErrorCode::PreferredLeaderNotAvailable, message)
        }
        Election::Online | Election::Unclean => {
            let message = "Eligible topic partition leaders are not available.";
            ApiError::new(ErrorCode::EligibleLeadersNotAvailable, message)
        }
    })
}

/// A leader that is the only complete replica waits for nobody.
fn give_up_peers(
    topic: &Topic,
    partition_id: i32,
    partition: &PartitionRegistration,
    leader: NodeId,
) -> PartitionChangeRecord {
    PartitionChangeRecord {
        topic_id: topic.id,
        partition_id,
        leader: leader.0,
        isr: Some(vec![leader.0]),
        leader_recovery_state: LeaderRecoveryState::Recovered.to_wire(),
        eligible_leader_replicas: (!partition.elr.is_empty()).then(Vec::new),
        ..PartitionChangeRecord::default()
    }
}

/// Elects a replica whose directory is gone. Its log is empty, or goes on where the object store
/// ends. The controller never does this unasked, because the old disk may only be unmounted.
fn elect_on_new_disk(
    context: &Context<'_>,
    broker_presence: &BrokerPresence<'_>,
    topic: &Topic,
    index: i32,
) -> Option<PartitionChangeRecord> {
    let partition = topic.partition(index)?;
    partition.replicas.iter().enumerate().find_map(|(place, &replica)| {
        // A replica on a disk that has failed, and is not replaced yet, could not serve.
        let directory = partition.directory_of(replica)?;
        if context
            .sessions
            .report(replica)
            .is_some_and(|report| report.offline.contains(&directory))
        {
            return None;
        }

        let mut presence = *broker_presence;
        presence.relocated = Some(replica);
        let mut target = Target::with_isr(partition, partition.isr.clone());
        *target.directories.get_mut(place)? = DIRECTORY_UNASSIGNED;

        let record = presence.topic(topic).change(index, partition, target, Election::Unclean)?;
        (record.leader == replica.0).then_some(record)
    })
}

fn has_preferred_leader(partition: &PartitionRegistration) -> bool {
    partition.leader.is_some() && partition.leader.as_ref() == partition.replicas.first()
}

/// Elects the preferred leaders of partitions that others lead, where this is possible and `may_lead` allows it.
pub fn balance(context: &Context<'_>, may_lead: impl Fn(NodeId) -> bool) -> Vec<MetadataRecord> {
    let broker_presence = BrokerPresence::of(context, &[]);
    let partitions = context.image.topics.values().flat_map(|topic| {
        topic.partitions.iter().map(move |(&index, partition)| (topic, index, partition))
    });
    let moved = partitions.filter(|(_, _, it)| it.leader.is_some() && !has_preferred_leader(it));
    let moved = moved.filter(|(_, _, it)| it.replicas.first().is_some_and(|id| may_lead(*id)));
    let elected = moved.filter_map(|(topic, index, partition)| {
        elect(context, &broker_presence, Election::Preferred, (topic, index), partition).ok()
    });
    elected.take(BALANCED_AT_ONCE_MAX).collect()
}

/// Leaders for partitions without one, also unclean ones where the topic allows it. Also ends the
/// reassignments that have waited for a live leader, and have seen no change since its election.
pub fn elect_missing(context: &Context<'_>) -> Vec<MetadataRecord> {
    let mut records = Vec::new();
    let is_waiting = |partition: &PartitionRegistration| {
        partition.leader.is_none() || partition.is_reassigning()
    };
    BrokerPresence::of(context, &[]).update_where(is_waiting, &mut records);
    records
}
