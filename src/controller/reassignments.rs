//! AlterPartitionReassignments (key 45), versions 0 to 1: move partitions to other brokers, or cancel such
//! a move (KIP-455). Pure.
//!
//!    1  the request may forbid changes of the number of replicas
//!
//! ListPartitionReassignments (key 46), version 0: lists the partitions that are being moved.
//!
//! New replicas are added first. When they are in sync, the next change of the ISR completes the move: see
//! `partition_change`.

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_base::types::NodeId;
use ottla_base::types::cold::ColdCollect;
use ottla_metadata::image::MetadataImage;
use ottla_metadata::topic::{LeaderRecoveryState, PartitionRegistration, Topic};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::MetadataRecord;
use ottla_protocol::messages::alter_partition_reassignments_request::{
    AlterPartitionReassignmentsRequest, ReassignablePartition,
};
use ottla_protocol::messages::alter_partition_reassignments_response::{
    AlterPartitionReassignmentsResponse, ReassignablePartitionResponse, ReassignableTopicResponse,
};
use ottla_protocol::messages::list_partition_reassignments_request::ListPartitionReassignmentsRequest;
use ottla_protocol::messages::list_partition_reassignments_response::{
    ListPartitionReassignmentsResponse, OngoingPartitionReassignment, OngoingTopicReassignment,
};
use ottla_protocol::messages::partition_change_record::PartitionChangeRecord;
use ottla_protocol::wire::Text;

use crate::api_error::ApiError;
use crate::context::Context;
use crate::cordon;
use crate::elections::{BrokerPresence, TopicElections};
use crate::partition_change::{Election, NoLiveLeader, Target};
use crate::partitions::{check_replicas, default_directory};
use crate::request::{self, ControllerError, ControllerRequest, ControllerResult};
use crate::topics::BATCH_RECORDS_MAX;

#[cfg(test)]
mod tests;

impl ControllerRequest for AlterPartitionReassignmentsRequest {
    fn timeout(&self) -> Duration {
        request::timeout_for_items(self.timeout_ms, self.topics.is_empty())
    }

    fn decide(
        &self,
        context: &mut Context<'_>,
    ) -> ControllerResult<AlterPartitionReassignmentsResponse> {
        let broker_presence = BrokerPresence::of(context, &[]);
        let mut records: Vec<MetadataRecord> = Vec::new();
        let mut seen = BTreeSet::new();
        let mut alter_one = |name: &Text, requested: &ReassignablePartition| {
            let index = requested.partition_index;
            let (topic, partition) = find(context.image, name, index)?;
            if !seen.insert((topic.id, index)) {
                let message = format!("Partition {name}:{index} is named twice.");
                return Err(ApiError::new(ErrorCode::InvalidRequest, message));
            }
            let elections = broker_presence.topic(topic);
            let record = match &requested.replicas {
                Some(replicas) => {
                    if !self.allow_replication_factor_change {
                        check_replication_factor(partition, replicas.len())?;
                    }
                    let wanted = check_replicas(context.image, replicas, None)?;
                    let added =
                        wanted.iter().copied().filter(|id| !partition.replicas.contains(id));
                    cordon::check(context, added)?;
                    start(context.image, &elections, index, partition, &wanted)
                }
                None => {
                    let target = reverted((topic, index), partition, elections.allows_unclean())?;
                    elections
                        .change_replicas(index, partition, target, elections.election(partition))
                        .map_err(|NoLiveLeader| unclean_cancellation(topic, index))?
                }
            };
            records.extend(record.map(MetadataRecord::from));
            Ok(())
        };
        let mut responses = Vec::with_capacity(self.topics.len());
        for topic in &self.topics {
            let partitions = topic.partitions.iter();
            let partitions = partitions.map(|it| result(it, alter_one(&topic.name, it).err()));
            let (name, partitions) = (topic.name.clone(), partitions.collect());
            responses.push(ReassignableTopicResponse { name, partitions });
        }
        if records.len() > BATCH_RECORDS_MAX {
            let message = "Unable to perform excessively large batch operation.";
            let error = ApiError::new(ErrorCode::PolicyViolation, message);
            return ControllerResult::new(vec![], failed(self, &error));
        }
        let response = AlterPartitionReassignmentsResponse {
            allow_replication_factor_change: self.allow_replication_factor_change,
            error_message: None,
            responses,
            ..AlterPartitionReassignmentsResponse::default()
        };
        ControllerResult::new(records, response)
    }

    fn error_response(&self, error: &ControllerError) -> AlterPartitionReassignmentsResponse {
        let error = ApiError::from_controller(error);
        let responses = self.topics.iter().map(|topic| ReassignableTopicResponse {
            name: topic.name.clone(),
            partitions: topic.partitions.iter().map(|it| result(it, Some(error.clone()))).collect(),
        });
        AlterPartitionReassignmentsResponse {
            responses: responses.collect(),
            ..failed(self, &error)
        }
    }
}

fn failed(
    request: &AlterPartitionReassignmentsRequest,
    error: &ApiError,
) -> AlterPartitionReassignmentsResponse {
    AlterPartitionReassignmentsResponse {
        allow_replication_factor_change: request.allow_replication_factor_change,
        error_code: error.code.code(),
        error_message: error.wire_message(),
        ..AlterPartitionReassignmentsResponse::default()
    }
}

fn result(
    requested: &ReassignablePartition,
    error: Option<ApiError>,
) -> ReassignablePartitionResponse {
    ReassignablePartitionResponse {
        partition_index: requested.partition_index,
        error_code: error.as_ref().map_or(ErrorCode::None, |error| error.code).code(),
        error_message: error.as_ref().and_then(ApiError::wire_message),
    }
}

fn find<'a>(
    image: &'a MetadataImage,
    name: &str,
    index: i32,
) -> Result<(&'a Topic, &'a PartitionRegistration), ApiError> {
    let unknown = |message| ApiError::new(ErrorCode::UnknownTopicOrPartition, message);
    let topic = image.topic(name);
    let topic = topic.ok_or_else(|| unknown(format!("Unable to find a topic named {name}.")))?;
    let partition = topic.partition(index);
    let partition =
        partition.ok_or_else(|| unknown(format!("Unable to find partition {name}:{index}.")))?;
    Ok((topic, partition))
}

/// The replicas without those that a move is adding.
fn original_replicas(partition: &PartitionRegistration) -> Vec<NodeId> {
    let is_original = |id: &NodeId| !partition.adding_replicas.contains(id);
    partition.replicas.iter().copied().filter(is_original).collect()
}

fn check_replication_factor(
    partition: &PartitionRegistration,
    wanted: usize,
) -> Result<(), ApiError> {
    let stays = |id: &&NodeId| !partition.removing_replicas.contains(id);
    let current = partition.replicas.iter().filter(stays).count();
    if current == wanted {
        return Ok(());
    }
    let message = format!("The replication factor is changed from {current} to {wanted}");
    Err(ApiError::new(ErrorCode::InvalidReplicationFactor, message))
}

/// Starts a reassignment. The replicas that only an unfinished earlier one needed are removed at
/// once if that is safe, and otherwise when the new one ends.
fn start(
    image: &MetadataImage,
    elections: &TopicElections<'_>,
    index: i32,
    partition: &PartitionRegistration,
    wanted: &[NodeId],
) -> Option<PartitionChangeRecord> {
    let mut abandoned = partition.adding_replicas.clone();
    abandoned.retain(|id| !wanted.contains(id));

    let target = reassigned(image, partition, wanted, &abandoned);
    if !target.isr.is_empty()
        && let Ok(record) = elections.change_replicas(index, partition, target, Election::Online)
    {
        return record;
    }

    let target = reassigned(image, partition, wanted, &[]);
    elections.change(index, partition, target, Election::Online)
}

/// The state of a partition whose reassignment begins. The target replicas come first, so that the first of
/// them becomes the preferred leader.
fn reassigned(
    image: &MetadataImage,
    partition: &PartitionRegistration,
    wanted: &[NodeId],
    removed_at_once: &[NodeId],
) -> Target {
    let without = |from: &[NodeId], others: &[NodeId]| -> Vec<NodeId> {
        let rest: BTreeSet<NodeId> =
            from.iter().copied().filter(|id| !others.contains(id)).cold_collect();
        rest.into_iter().collect()
    };
    let current = without(&partition.replicas, removed_at_once);
    let mut isr = partition.isr.clone();
    isr.retain(|id| current.contains(id));

    let removing_replicas = without(&current, wanted);
    let adding_replicas = without(wanted, &original_replicas(partition));
    let replicas: Vec<NodeId> = wanted.iter().chain(&removing_replicas).copied().collect();
    let directory =
        |&id| partition.directory_of(id).unwrap_or_else(|| default_directory(image, id));
    Target {
        directories: replicas.iter().map(directory).collect(),
        replicas,
        adding_replicas,
        removing_replicas,
        ..Target::with_isr(partition, isr)
    }
}

/// The state of a partition whose reassignment is cancelled.
fn reverted(
    (topic, index): (&Topic, i32),
    partition: &PartitionRegistration,
    allows_unclean: bool,
) -> Result<Target, ApiError> {
    if !partition.is_reassigning() {
        return Err(ApiError { code: ErrorCode::NoReassignmentInProgress, message: None });
    }
    let replicas = original_replicas(partition);
    let is_original = |id: &NodeId| replicas.contains(id);
    let isr: Vec<NodeId> = partition.isr.iter().copied().filter(is_original).collect();
    let directory = |&id| partition.directory_of(id).expect("it is a replica");
    let mut target = Target {
        directories: replicas.iter().map(directory).collect(),
        adding_replicas: vec![],
        removing_replicas: vec![],
        allows_loss: allows_unclean,
        ..Target::with_isr(partition, isr)
    };
    if target.isr.is_empty() && !partition.elr.iter().any(is_original) {
        let first = replicas.first().filter(|_| allows_unclean).copied();
        let first = first.ok_or_else(|| unclean_cancellation(topic, index))?;
        target.isr = vec![first];
        target.leader_recovery_state = LeaderRecoveryState::Recovering;
    }
    Ok(Target { replicas, ..target })
}

fn unclean_cancellation(topic: &Topic, index: i32) -> ApiError {
    let message = format!(
        "Unable to revert partition assignment for {}:{index} because it would require an unclean \
         leader election.",
        topic.name
    );
    ApiError::new(ErrorCode::InvalidReplicaAssignment, message)
}

impl ControllerRequest for ListPartitionReassignmentsRequest {
    fn timeout(&self) -> Duration {
        request::timeout_or_default(self.timeout_ms)
    }

    fn decide(
        &self,
        context: &mut Context<'_>,
    ) -> ControllerResult<ListPartitionReassignmentsResponse> {
        let image = context.image;
        let topics = match &self.topics {
            None => {
                let topics = image.topics_by_name(std::ops::Bound::Unbounded);
                topics
                    .filter_map(|topic| ongoing(topic, topic.partitions.keys().copied()))
                    .collect()
            }
            Some(requested) => {
                let named = requested.iter().filter_map(|it| Some((image.topic(&it.name)?, it)));
                named
                    .filter_map(|(topic, it)| ongoing(topic, it.partition_indexes.iter().copied()))
                    .collect()
            }
        };
        let response = ListPartitionReassignmentsResponse {
            topics,
            error_message: None,
            ..ListPartitionReassignmentsResponse::default()
        };
        ControllerResult::new(vec![], response)
    }

    fn error_response(&self, error: &ControllerError) -> ListPartitionReassignmentsResponse {
        ListPartitionReassignmentsResponse {
            error_code: error.code().code(),
            error_message: None,
            ..ListPartitionReassignmentsResponse::default()
        }
    }
}

/// The reassignments of a topic. `None` if there are none.
fn ongoing(topic: &Topic, indexes: impl Iterator<Item = i32>) -> Option<OngoingTopicReassignment> {
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
    let found = indexes.filter_map(|index| Some((index, topic.partition(index)?)));
    let moving = found.filter(|(_, partition)| partition.is_reassigning());
    let partitions = moving.map(|(partition_index, partition)| OngoingPartitionReassignment {
        partition_index,
        replicas: ids(&partition.replicas),
        adding_replicas: ids(&partition.adding_replicas),
        removing_replicas: ids(&partition.removing_replicas),
    });
    let partitions: Vec<_> = partitions.collect();
    let name = Text::new(&topic.name);
    (!partitions.is_empty()).then_some(OngoingTopicReassignment { name, partitions })
}
