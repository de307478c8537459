//! CreatePartitions (key 37), versions 0 to 3: add partitions to topics. Also has the initial state of new
//! partitions. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_base::types::{DirectoryId, NodeId, TopicId};
use ottla_metadata::image::MetadataImage;
use ottla_metadata::topic::DIRECTORY_UNASSIGNED;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::MetadataRecord;
use ottla_protocol::messages::create_partitions_request::{
    CreatePartitionsAssignment, CreatePartitionsRequest, CreatePartitionsTopic,
};
use ottla_protocol::messages::create_partitions_response::{
    CreatePartitionsResponse, CreatePartitionsTopicResult,
};
use ottla_protocol::messages::partition_record::PartitionRecord;
use ottla_security::acl::Operation;

use crate::api_error::ApiError;
use crate::context::Context;
use crate::cordon;
use crate::placement::{PlacementError, ReplicaPlacer, SharedPlacer};
use crate::request::{self, ControllerError, ControllerRequest, ControllerResult};
use crate::topics::BATCH_RECORDS_MAX;

/// The replicas of a new partition. The active ones are in sync from the start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionAssignment {
    pub replicas: Vec<NodeId>,
    pub isr: Vec<NodeId>,
}

impl ControllerRequest for CreatePartitionsRequest {
    const THROTTLED_SINCE: Option<i16> = Some(3);

    fn timeout(&self) -> Duration {
        request::timeout_for_items(self.timeout_ms, self.topics.is_empty())
    }

    fn decide(&self, context: &mut Context<'_>) -> ControllerResult<CreatePartitionsResponse> {
        let mut records = Vec::new();
        let mut response = CreatePartitionsResponse::default();
        let mut placer = SharedPlacer::default();
        for (topic, repeated) in distinct_topics(&self.topics) {
            let added = if repeated {
                Err(ApiError::new(ErrorCode::InvalidRequest, "Duplicate topic name."))
            } else {
                create_one(
                    context,
                    topic,
                    &mut placer,
                    BATCH_RECORDS_MAX.saturating_sub(records.len()),
                )
            };
            let result = match added {
                Ok(added) => {
                    records.extend(added);
                    let name = topic.name.clone();
                    CreatePartitionsTopicResult { name, ..CreatePartitionsTopicResult::default() }
                }
                Err(error) => error_result(topic, &error),
            };
            response.results.push(result);
        }
        if self.validate_only {
            records.clear();
        }
        response.throttle_time_ms = context.mutations.throttle_time_ms();
        ControllerResult::new(records, response)
    }

    fn error_response(&self, error: &ControllerError) -> CreatePartitionsResponse {
        let error = ApiError::from_controller(error);
        let topics = distinct_topics(&self.topics).into_iter();
        let results = topics.map(|(topic, _)| error_result(topic, &error)).collect();
        CreatePartitionsResponse { throttle_time_ms: 0, results }
    }
}

fn error_result(topic: &CreatePartitionsTopic, error: &ApiError) -> CreatePartitionsTopicResult {
    CreatePartitionsTopicResult {
        name: topic.name.clone(),
        error_code: error.code.code(),
        error_message: error.wire_message(),
    }
}

/// The topics by name. `true` if the request names the topic several times.
fn distinct_topics(topics: &[CreatePartitionsTopic]) -> Vec<(&CreatePartitionsTopic, bool)> {
    let mut times: BTreeMap<&str, u32> = BTreeMap::new();
    for topic in topics {
        *times.entry(&topic.name).or_default() += 1;
    }
    let mut seen = BTreeSet::new();
    let first = topics.iter().filter(|topic| seen.insert(topic.name.as_str()));
    first.map(|topic| (topic, times[topic.name.as_str()] > 1)).collect()
}

fn create_one(
    context: &mut Context<'_>,
    requested: &CreatePartitionsTopic,
    placer: &mut SharedPlacer,
    room: usize,
) -> Result<Vec<MetadataRecord>, ApiError> {
    let allowed = context.access.check_topic(Operation::Alter, &requested.name);
    allowed.map_err(|code| ApiError { code, message: None })?;
    let Some(topic) = context.image.topic(&requested.name) else {
        return Err(ApiError { code: ErrorCode::UnknownTopicOrPartition, message: None });
    };
    super::schemas::check_not_owned(context.image, &topic.name, "another partition")?;
    super::internal_topics::check_may_grow(&topic.name)?;
    let (has, wanted) = (topic.partition_count(), requested.count);
    if wanted == has {
        let message = format!("Topic already has {has} partition(s).");
        return Err(ApiError::new(ErrorCode::InvalidPartitions, message));
    }
    if wanted < has {
        let message = format!(
            "The topic {} currently has {has} partition(s); {wanted} would not be an increase.",
            requested.name
        );
        return Err(ApiError::new(ErrorCode::InvalidPartitions, message));
    }
    let additional = (wanted - has) as usize;
    if additional > room {
        let message = "Unable to perform excessively large batch operation.";
        return Err(ApiError::new(ErrorCode::PolicyViolation, message));
    }
    let first = topic.partitions.get(&0).or_else(|| topic.partitions.values().next());
    let replication_factor = first.map_or(1, |first| first.replicas.len());
    let assignments: Vec<PartitionAssignment> = match &requested.assignments {
        Some(by_hand) => {
            if by_hand.len() != additional {
                let message = format!(
                    "Attempted to add {additional} additional partition(s), but only {} \
                     assignment(s) were specified.",
                    by_hand.len()
                );
                return Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, message));
            }
            let check = |(index, one): (i32, &CreatePartitionsAssignment)| {
                let replication_factor = Some(replication_factor);
                validate_manual_assignment(context, index, &one.broker_ids, replication_factor)
            };
            (has..).zip(by_hand).map(check).collect::<Result<_, _>>()?
        }
        None => {
            let placer = placer.for_next_topic(context);
            let place = |_| place_replicas(placer, context.image, replication_factor as i16);
            (0..additional).map(place).collect::<Result<_, _>>()?
        }
    };
    context.admit_mutations(additional)?;
    let record = |(index, assignment): (i32, &PartitionAssignment)| {
        new_record(context, topic.id, index, assignment).into()
    };
    Ok((has..).zip(&assignments).map(record).collect())
}

/// Chooses the brokers of a new partition.
pub fn place_replicas(
    placer: &mut ReplicaPlacer,
    image: &MetadataImage,
    replication_factor: i16,
) -> Result<PartitionAssignment, ApiError> {
    let wanted = usize::try_from(replication_factor).unwrap_or(0);
    let refuse = |error: PlacementError| {
        ApiError::new(ErrorCode::InvalidReplicationFactor, error.to_string())
    };
    let replicas = placer.place(wanted).map_err(refuse)?;
    let isr = active(image, &replicas);
    if isr.is_empty() {
        let message = format!(
            "Unable to replicate the partition {wanted} time(s): All brokers are currently fenced or in \
             controlled shutdown."
        );
        return Err(ApiError::new(ErrorCode::InvalidReplicationFactor, message));
    }
    Ok(PartitionAssignment { replicas, isr })
}

/// Checks the brokers that the client chose for one partition.
pub fn validate_manual_assignment(
    context: &Context<'_>,
    index: i32,
    broker_ids: &[i32],
    replication_factor: Option<usize>,
) -> Result<PartitionAssignment, ApiError> {
    let replicas = check_replicas(context.image, broker_ids, replication_factor)?;
    cordon::check(context, replicas.iter().copied())?;
    let isr = active(context.image, &replicas);
    if isr.is_empty() {
        let message = format!(
            "All brokers specified in the manual partition assignment for partition {index} are fenced or in \
             controlled shutdown."
        );
        return Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, message));
    }
    Ok(PartitionAssignment { replicas, isr })
}

/// Checks that the brokers exist, and that none is named twice. They may be fenced.
pub fn check_replicas(
    image: &MetadataImage,
    broker_ids: &[i32],
    replication_factor: Option<usize>,
) -> Result<Vec<NodeId>, ApiError> {
    let invalid =
        |message: String| Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, message));
    if broker_ids.is_empty() {
        return invalid("The manual partition assignment includes an empty replica list.".into());
    }
    let replicas: Vec<NodeId> = broker_ids.iter().copied().map(NodeId).collect();
    let mut sorted = broker_ids.to_vec();
    sorted.sort_unstable();
    for (at, &id) in sorted.iter().enumerate() {
        if image.broker(NodeId(id)).is_none() {
            return invalid(format!(
                "The manual partition assignment includes broker {id}, but no such broker is \
                 registered."
            ));
        }
        if at > 0 && sorted[at - 1] == id {
            return invalid(format!(
                "The manual partition assignment includes the broker {id} more than once."
            ));
        }
    }
    if let Some(expected) = replication_factor.filter(|&expected| expected != replicas.len()) {
        return invalid(format!(
            "The manual partition assignment includes a partition with {} replica(s), but this is \
             not consistent with previous partitions, which have {expected} replica(s).",
            replicas.len()
        ));
    }
    Ok(replicas)
}

pub fn new_record(
    context: &Context<'_>,
    topic_id: TopicId,
    partition_id: i32,
    assignment: &PartitionAssignment,
) -> PartitionRecord {
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect::<Vec<i32>>();
    let leader = assignment.isr.first().expect("an assignment has an active broker");
    let image = context.image;
    let directories = assignment.replicas.iter().map(|&replica| default_directory(image, replica));
    PartitionRecord {
        partition_id,
        topic_id,
        replicas: ids(&assignment.replicas),
        isr: ids(&assignment.isr),
        leader: leader.0,
        leader_epoch: context.first_values.leader_epoch,
        partition_epoch: context.first_values.partition_epoch,
        directories: directories.collect(),
        ..PartitionRecord::default()
    }
}

/// The directory of a new replica. A broker with several log directories chooses one itself.
pub fn default_directory(image: &MetadataImage, broker: NodeId) -> DirectoryId {
    let directories = image.broker(broker).map_or(&[][..], |broker| &broker.directories);
    match directories {
        [only] => *only,
        _ => DIRECTORY_UNASSIGNED,
    }
}

fn active(image: &MetadataImage, replicas: &[NodeId]) -> Vec<NodeId> {
    let is_active = |id: &NodeId| image.broker(*id).is_some_and(|broker| broker.is_active());
    replicas.iter().copied().filter(is_active).collect()
}
