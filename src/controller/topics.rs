//! CreateTopics (key 19), versions 2 to 7: create topics with their options. Pure.
//!
//!    5  the response has the partitions, replicas and options of each topic
//!    7  and its id
//!
//! DeleteTopics (key 20), versions 1 to 6: delete topics by name.
//!
//!    6  also by id
//!
//! Each topic of a request succeeds or fails by itself. All new topics are in one batch of records, whose
//! size is limited.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_base::types::TopicId;
use ottla_base::types::cold::{ColdCollect, ColdSort};
use ottla_config::checks::alter::{self, Changes, ResourceType};
use ottla_config::layers::{Layers, Source};
use ottla_config::option::{Opt, find};
use ottla_config::tables::stored::STORED_BY_TOPICS;
use ottla_config::tables::topic::{TOPIC_OPTIONS, fallbacks};
use ottla_config::values::mirror::OF_MIRRORS;
use ottla_config::values::replicas::{FACTOR, MIN_ISR, is_derived};
use ottla_config::values::schemas::OF_TOPICS;
use ottla_config::values::store::TIERED;
use ottla_metadata::image::ConfigResource;
use ottla_metadata::record::MetadataVersion;
use ottla_metadata::topic::NAME_LEN_MAX;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::MetadataRecord;
use ottla_protocol::messages::config_record::ConfigRecord;
use ottla_protocol::messages::create_topics_request::{CreatableTopic, CreateTopicsRequest};
use ottla_protocol::messages::create_topics_response::{
    CreatableTopicConfigs, CreatableTopicResult, CreateTopicsResponse,
};
use ottla_protocol::messages::delete_topics_request::{DeleteTopicState, DeleteTopicsRequest};
use ottla_protocol::messages::delete_topics_response::{
    DeletableTopicResult, DeleteTopicsResponse,
};
use ottla_protocol::messages::remove_topic_record::RemoveTopicRecord;
use ottla_protocol::messages::topic_record::TopicRecord;
use ottla_protocol::wire::Text;
use ottla_security::acl::Operation;

use crate::api_error::ApiError;
use crate::context::Context;
use crate::min_isr::MinIsrRule;
use crate::partitions::{self, PartitionAssignment};
use crate::placement::SharedPlacer;
use crate::request::{self, ControllerError, ControllerRequest, ControllerResult};
use crate::{bootstrap, replication_factor};

#[cfg(test)]
mod tests;

/// The most records in one atomic batch.
pub const BATCH_RECORDS_MAX: usize = 10_000;
const PARTITIONS_PER_REQUEST_MAX: i64 = 10_000;
const METADATA_TOPIC: &str = "__cluster_metadata";

impl ControllerRequest for CreateTopicsRequest {
    const THROTTLED_SINCE: Option<i16> = Some(6);

    fn timeout(&self) -> Duration {
        request::timeout_for_items(self.timeout_ms, self.topics.is_empty())
    }

    fn decide(&self, context: &mut Context<'_>) -> ControllerResult<CreateTopicsResponse> {
        if let Err(error) = check_size(context, self) {
            return ControllerResult::new(vec![], same_error_for_all(self, &error));
        }
        let mut records = Vec::new();
        let mut response = CreateTopicsResponse::default();
        let mut placer = SharedPlacer::default();
        let rule = MinIsrRule::of(context);
        for (topic, repeated) in distinct_topics(&self.topics) {
            let created = if repeated {
                Err(ApiError::new(ErrorCode::InvalidRequest, "Duplicate topic name."))
            } else {
                create_one(context, topic, &mut placer, rule)
            };
            let result = match created {
                Ok((topic_records, result)) => {
                    records.extend(topic_records);
                    result
                }
                Err(error) => create_error_result(&topic.name, &error),
            };
            response.topics.push(result);
        }
        let Some(mut records) = as_one_change(context, records) else {
            let message = "Unable to perform excessively large batch operation.";
            let error = ApiError::new(ErrorCode::PolicyViolation, message);
            return ControllerResult::new(vec![], same_error_for_all(self, &error));
        };
        if self.validate_only {
            records.clear();
        }
        response.throttle_time_ms = context.mutations.throttle_time_ms();
        ControllerResult::new(records, response)
    }

    fn error_response(&self, error: &ControllerError) -> CreateTopicsResponse {
        same_error_for_all(self, &ApiError::from_controller(error))
    }
}

/// `None` if the request has too many records. The options that the controller has derived do not
/// count against it, where a transaction can hold them.
fn as_one_change(
    context: &Context<'_>,
    records: Vec<MetadataRecord>,
) -> Option<Vec<MetadataRecord>> {
    if records.len() <= BATCH_RECORDS_MAX {
        return Some(records);
    }

    let is_requested = |record: &&MetadataRecord| match record {
        MetadataRecord::Config(ConfigRecord { name, value: Some(value), .. }) => {
            !is_derived(name, value)
        }
        _ => true,
    };
    let fits = records.iter().filter(is_requested).count() <= BATCH_RECORDS_MAX
        && MetadataVersion::of(context.image).has_transactions();
    fits.then(|| bootstrap::in_transaction("Created topics", records))
}

fn same_error_for_all(request: &CreateTopicsRequest, error: &ApiError) -> CreateTopicsResponse {
    let topics = distinct_topics(&request.topics).into_iter();
    let topics = topics.map(|(topic, _)| create_error_result(&topic.name, error)).collect();
    CreateTopicsResponse { throttle_time_ms: 0, topics }
}

fn create_error_result(name: &Text, error: &ApiError) -> CreatableTopicResult {
    CreatableTopicResult {
        name: name.clone(),
        error_code: error.code.code(),
        error_message: error.wire_message(),
        configs: Some(vec![]),
        ..CreatableTopicResult::default()
    }
}

/// The topics by name. `true` if the request names the topic several times.
fn distinct_topics(topics: &[CreatableTopic]) -> Vec<(&CreatableTopic, bool)> {
    let mut times: BTreeMap<&str, u32> = BTreeMap::new();
    for topic in topics {
        *times.entry(&topic.name).or_default() += 1;
    }
    let mut seen = BTreeSet::new();
    let first = topics.iter().filter(|topic| seen.insert(topic.name.as_str()));
    first.map(|topic| (topic, times[topic.name.as_str()] > 1)).collect()
}

fn check_size(context: &Context<'_>, request: &CreateTopicsRequest) -> Result<(), ApiError> {
    let partitions = request.topics.iter().map(|topic| match topic.num_partitions {
        _ if !topic.assignments.is_empty() => topic.assignments.len() as i64,
        -1 => i64::from(context.settings.num_partitions),
        count => i64::from(count.max(0)),
    });
    if partitions.sum::<i64>() > PARTITIONS_PER_REQUEST_MAX {
        let message = "Excessively large number of partitions per request.";
        return Err(ApiError::new(ErrorCode::PolicyViolation, message));
    }
    Ok(())
}

/// Kafka's rules for topic names, with its messages.
pub fn check_name(name: &str) -> Result<(), ApiError> {
    let legal = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    let problem = match name {
        "" => "the empty string is not allowed".to_owned(),
        "." | ".." => format!("'{name}' is not allowed"),
        _ if name.encode_utf16().count() > NAME_LEN_MAX => {
            format!("the length of '{name}' is longer than the max allowed length {NAME_LEN_MAX}")
        }
        _ if !name.chars().all(legal) => format!(
            "'{name}' contains one or more characters other than ASCII alphanumerics, '.', '_' \
             and '-'"
        ),
        _ => return Ok(()),
    };
    let message = format!("Topic name is invalid: {problem}");
    Err(ApiError::new(ErrorCode::InvalidTopicException, message))
}

type Created = (Vec<MetadataRecord>, CreatableTopicResult);

fn create_one(
    context: &mut Context<'_>,
    topic: &CreatableTopic,
    placer: &mut SharedPlacer,
    rule: MinIsrRule,
) -> Result<Created, ApiError> {
    if &*topic.name == METADATA_TOPIC {
        let message = format!("Creation of internal topic {METADATA_TOPIC} is prohibited.");
        return Err(ApiError::new(ErrorCode::InvalidRequest, message));
    }
    if !context.access.allows_cluster(Operation::Create) {
        let allowed = context.access.check_topic(Operation::Create, &topic.name);
        allowed.map_err(|code| ApiError::new(code, "Authorization failed."))?;
    }
    check_name(&topic.name)?;
    if context.image.topic(&topic.name).is_some() {
        let message = format!("Topic '{}' already exists.", topic.name);
        return Err(ApiError::new(ErrorCode::TopicAlreadyExists, message));
    }
    // The metrics of two topics that differ only in `.` and `_` would have the same name.
    if let Some(existing) = context.index.find_alike(&topic.name) {
        let message = format!("Topic '{}' collides with existing topic: {existing}", topic.name);
        return Err(ApiError::new(ErrorCode::InvalidTopicException, message));
    }
    let mut overrides = check_configs(topic, context.layers)?;
    super::configs::check_may_tier(context.image, &topic.name, overrides.get(TIERED))?;
    let assignments = assign(context, topic, placer)?;
    super::schemas::check_options(context.image, &topic.name, assignments.len(), &overrides)?;
    super::mirrors::check_new_topic(context.image, &topic.name, &overrides)?;
    context.admit_mutations(assignments.len())?;

    let replication_factor = assignments.first().map_or(0, |first| first.replicas.len());
    if let Some(derived) = rule.derive(replication_factor) {
        overrides.entry(MIN_ISR.to_owned()).or_insert(derived);
    }

    let id = TopicId::random(|| context.rng.next_u64());
    let mut records: Vec<MetadataRecord> = Vec::with_capacity(1 + assignments.len());
    records.push(TopicRecord { name: topic.name.clone(), topic_id: id }.into());
    for (name, value) in &overrides {
        let record = ConfigRecord {
            resource_type: ConfigResource::TOPIC,
            resource_name: topic.name.clone(),
            name: Text::new(name),
            value: Some(Text::new(value)),
        };
        records.push(record.into());
    }
    for (index, assignment) in (0..).zip(&assignments) {
        records.push(partitions::new_record(context, id, index, assignment).into());
    }
    if !context.access.allows_topic(Operation::DescribeConfigs, &topic.name) {
        let hidden = create_error_result(&topic.name, &ApiError::refused(ErrorCode::None));
        let topic_config_error_code = ErrorCode::TopicAuthorizationFailed.code();
        return Ok((
            records,
            CreatableTopicResult { topic_id: id, topic_config_error_code, ..hidden },
        ));
    }
    let result = CreatableTopicResult {
        name: topic.name.clone(),
        topic_id: id,
        num_partitions: assignments.len() as i32,
        replication_factor: replication_factor as i16,
        configs: Some(effective_configs(&overrides, context.layers)),
        error_message: None,
        ..CreatableTopicResult::default()
    };
    Ok((records, result))
}

fn check_configs(
    topic: &CreatableTopic,
    layers: &Layers,
) -> Result<BTreeMap<String, String>, ApiError> {
    let invalid = |message: String| ApiError::new(ErrorCode::InvalidConfig, message);
    let mut overrides = BTreeMap::new();
    let mut missing = Vec::new();
    for config in &topic.configs {
        match &config.value {
            Some(value) => drop(overrides.insert(config.name.to_string(), value.to_string())),
            None => missing.push(config.name.to_string()),
        }
    }
    if !missing.is_empty() {
        let message = format!("Null value not supported for topic configs: {}", missing.join(","));
        return Err(invalid(message));
    }
    let changes: Changes =
        overrides.iter().map(|(name, value)| (name.clone(), Some(value.clone()))).cold_collect();
    alter::check(ResourceType::Topic, &changes, &BTreeMap::new(), layers)?;
    Ok(overrides)
}

fn assign(
    context: &mut Context<'_>,
    topic: &CreatableTopic,
    placer: &mut SharedPlacer,
) -> Result<Vec<PartitionAssignment>, ApiError> {
    if !topic.assignments.is_empty() {
        return validate_manual_assignments(context, topic);
    }
    if topic.replication_factor < -1 || topic.replication_factor == 0 {
        let message = "Replication factor must be larger than 0, or -1 to use the default value.";
        return Err(ApiError::new(ErrorCode::InvalidReplicationFactor, message));
    }
    if topic.num_partitions < -1 || topic.num_partitions == 0 {
        let message = "Number of partitions was set to an invalid non-positive value.";
        return Err(ApiError::new(ErrorCode::InvalidPartitions, message));
    }
    let settings = context.settings;
    let count = match topic.num_partitions {
        -1 => settings.num_partitions,
        count => count,
    };
    let replication_factor = match topic.replication_factor {
        -1 => default_factor(context)?,
        factor => factor,
    };
    let placer = placer.for_next_topic(context);
    let place = |_| partitions::place_replicas(placer, context.image, replication_factor);
    (0..count).map(place).collect()
}

/// A topic waits for the brokers that have never started, because it would keep too few replicas.
fn default_factor(context: &Context<'_>) -> Result<i16, ApiError> {
    if let Some(chosen) = context.settings.default_replication_factor {
        return Ok(chosen);
    }

    let wanted =
        replication_factor::by_default(context.image, context.other_voters, context.layers);
    let registered = context.image.brokers.len();
    if registered < wanted {
        let message = format!(
            "A new topic gets {wanted} replica(s), and only {registered} broker(s) have registered. \
             Start the other nodes of the cluster, or set {FACTOR} on the controllers."
        );
        return Err(ApiError::new(ErrorCode::InvalidReplicationFactor, message));
    }
    Ok(wanted as i16)
}

fn validate_manual_assignments(
    context: &Context<'_>,
    topic: &CreatableTopic,
) -> Result<Vec<PartitionAssignment>, ApiError> {
    let both = |what: &str| {
        let message =
            format!("A manual partition assignment was specified, but {what} was not set to -1.");
        ApiError::new(ErrorCode::InvalidRequest, message)
    };
    if topic.replication_factor != -1 {
        return Err(both("replication factor"));
    }
    if topic.num_partitions != -1 {
        return Err(both("numPartitions"));
    }
    let invalid = |message: String| ApiError::new(ErrorCode::InvalidReplicaAssignment, message);
    let mut assigned = BTreeMap::new();
    let mut replication_factor = None;
    for by_hand in &topic.assignments {
        let index = by_hand.partition_index;
        if assigned.contains_key(&index) {
            let message =
                format!("Found multiple manual partition assignments for partition {index}");
            return Err(invalid(message));
        }
        let assignment = partitions::validate_manual_assignment(
            context,
            index,
            &by_hand.broker_ids,
            replication_factor,
        )?;
        replication_factor.get_or_insert(assignment.replicas.len());
        assigned.insert(index, assignment);
    }
    if !assigned.keys().copied().eq(0..assigned.len() as i32) {
        return Err(invalid("partitions should be a consecutive 0-based integer sequence".into()));
    }
    Ok(assigned.into_values().collect())
}

/// Every option of the new topic, with its value and source.
fn effective_configs(
    overrides: &BTreeMap<String, String>,
    layers: &Layers,
) -> Vec<CreatableTopicConfigs> {
    let stored = STORED_BY_TOPICS.iter().map(|stored| &stored.option);
    let only_if_set = OF_TOPICS.iter().chain(OF_MIRRORS);
    let only_if_set = only_if_set.filter(|option| overrides.contains_key(option.name));
    let mut options: Vec<&'static Opt> =
        TOPIC_OPTIONS.iter().chain(stored).chain(only_if_set).collect();
    options.cold_sort_by_key(|option| option.name);
    let entry = |option: &'static Opt| {
        let (source, value) = match overrides.get(option.name) {
            Some(value) if is_derived(option.name, value) => {
                let derived = option.check(value).ok();
                let (source, of_brokers) = inherited(option, layers);
                (if of_brokers == derived { source } else { Source::Default }, derived)
            }
            Some(value) => (Source::Topic, Some(value.clone())),
            None => inherited(option, layers),
        };
        CreatableTopicConfigs {
            name: Text::new(option.name),
            value: value.as_deref().map(Text::new),
            read_only: false,
            config_source: source as i8,
            is_sensitive: option.is_sensitive(),
        }
    };
    options.into_iter().map(entry).collect()
}

fn inherited(option: &'static Opt, layers: &Layers) -> (Source, Option<String>) {
    use ottla_config::tables::broker::BROKER_OPTIONS;

    let names = option.broker_name.map(fallbacks).unwrap_or_default();
    let broker_options = names.iter().filter_map(|(name, _)| find(BROKER_OPTIONS, name));
    let set = broker_options.flat_map(|broker_option| layers.values(broker_option)).next();
    let source = set.map_or(Source::Default, |(source, _)| source);
    let value = ottla_config::tables::topic::inherited(option, layers);
    (source, value.ok().flatten())
}

impl ControllerRequest for DeleteTopicsRequest {
    const THROTTLED_SINCE: Option<i16> = Some(5);

    fn timeout(&self) -> Duration {
        request::timeout_for_items(
            self.timeout_ms,
            self.topics.is_empty() && self.topic_names.is_empty(),
        )
    }

    /// Before version 6 the topics have names only.
    fn upgraded(mut self) -> DeleteTopicsRequest {
        let names = std::mem::take(&mut self.topic_names).into_iter();
        let named = |name| DeleteTopicState { name: Some(name), ..DeleteTopicState::default() };
        self.topics.extend(names.map(named));
        self
    }

    fn downgraded(&self) -> Option<DeleteTopicsRequest> {
        let topic_names = self.topics.iter().filter_map(|topic| topic.name.clone()).collect();
        Some(DeleteTopicsRequest { topics: Vec::new(), topic_names, timeout_ms: self.timeout_ms })
    }

    fn decide(&self, context: &mut Context<'_>) -> ControllerResult<DeleteTopicsResponse> {
        let mut records = Vec::new();
        let mut response = DeleteTopicsResponse::default();
        let (mut named, mut identified): (BTreeMap<&str, u32>, BTreeMap<TopicId, u32>) =
            Default::default();
        for topic in &self.topics {
            match &topic.name {
                None => *identified.entry(topic.topic_id).or_default() += 1,
                Some(name) if topic.topic_id == TopicId::ZERO => {
                    *named.entry(name).or_default() += 1
                }
                Some(_) => {}
            }
        }
        let names = named.keys().filter_map(|name| context.image.topic(name));
        let named_ids: BTreeSet<TopicId> = names.map(|topic| topic.id).cold_collect();
        let mut answered = BTreeSet::new();
        for topic in &self.topics {
            let key = (topic.name.clone().map(|name| name.to_string()), topic.topic_id);
            if (key.0.is_some() || key.1 != TopicId::ZERO) && !answered.insert(key) {
                continue;
            }
            if let Err(refused) = check_may_delete(context, topic) {
                response.responses.push(refused);
                continue;
            }
            // If the request names a topic both by name and by id, only the name gets a result.
            if topic.name.is_none() && named_ids.contains(&topic.topic_id) {
                continue;
            }
            let is_repeated = match &topic.name {
                None => identified[&topic.topic_id] > 1,
                Some(name) => named.get(name.as_str()).is_some_and(|&times| times > 1),
            };
            let result = match delete_one(context, topic, is_repeated) {
                Ok((name, topic_id))
                    if identified.contains_key(&topic_id) && topic.name.is_some() =>
                {
                    let message =
                        "The provided topic name maps to an ID that was already supplied.";
                    let error = ApiError::new(ErrorCode::InvalidRequest, message);
                    delete_error_result(
                        &DeleteTopicState { name: Some(Text::new(&name)), topic_id },
                        &error,
                    )
                }
                Ok((name, id)) => {
                    records.push(RemoveTopicRecord { topic_id: id }.into());
                    let name = Some(Text::new(&name));
                    DeletableTopicResult { name, topic_id: id, ..DeletableTopicResult::default() }
                }
                Err(error) => delete_error_result(topic, &error),
            };
            response.responses.push(result);
        }
        response.throttle_time_ms = context.mutations.throttle_time_ms();
        ControllerResult::new(records, response)
    }

    fn error_response(&self, error: &ControllerError) -> DeleteTopicsResponse {
        let error = ApiError::from_controller(error);
        let responses =
            self.topics.iter().map(|topic| delete_error_result(topic, &error)).collect();
        DeleteTopicsResponse { throttle_time_ms: 0, responses }
    }
}

/// Who may describe a topic learns that it does not exist, or the name of its id.
fn check_may_delete(
    context: &Context<'_>,
    topic: &DeleteTopicState,
) -> Result<(), DeletableTopicResult> {
    let Context { access, image, .. } = context;
    let name = match (&topic.name, image.topic_by_id(topic.topic_id)) {
        (Some(name), _) if topic.topic_id == TopicId::ZERO => name.as_str(),
        (None, Some(found)) => &*found.name,
        // Nothing is deleted.
        _ => return Ok(()),
    };
    let is_visible = access.allows_topic(Operation::Describe, name);
    if access.allows_cluster(Operation::Delete) || (is_visible && image.topic(name).is_none()) {
        return Ok(());
    }
    let by_name = topic.name.is_some();
    let allowed = access.check_topic(Operation::Delete, name).and_then(|()| match by_name {
        true => access.check_topic(Operation::Describe, name),
        false => Ok(()),
    });
    allowed.map_err(|code| {
        let name = (by_name || is_visible).then(|| Text::new(name));
        delete_error_result(&DeleteTopicState { name, ..topic.clone() }, &ApiError::refused(code))
    })
}

fn delete_one(
    context: &mut Context<'_>,
    topic: &DeleteTopicState,
    is_repeated: bool,
) -> Result<(String, TopicId), ApiError> {
    let invalid = |message| Err(ApiError::new(ErrorCode::InvalidRequest, message));
    let by_id = topic.topic_id != TopicId::ZERO;
    let found = match &topic.name {
        Some(_) if by_id => return invalid("You may not specify both topic name and topic id."),
        None if !by_id => return invalid("Neither topic name nor id were specified."),
        Some(_) if is_repeated => return invalid("Duplicate topic name."),
        None if is_repeated => return invalid("Duplicate topic id."),
        Some(name) => context.image.topic(name),
        None => context.image.topic_by_id(topic.topic_id),
    };
    let Some(found) = found else {
        return Err(if by_id {
            let message = "This server does not host this topic ID.";
            ApiError::new(ErrorCode::UnknownTopicId, message)
        } else {
            let message = "This server does not host this topic-partition.";
            ApiError::new(ErrorCode::UnknownTopicOrPartition, message)
        });
    };
    if !context.settings.delete_topics {
        let code = ErrorCode::TopicDeletionDisabled;
        return Err(ApiError::new(code, "Topic deletion is disabled."));
    }
    super::schemas::check_not_owned(context.image, &found.name, "its deletion")?;
    context.admit_mutations(found.partitions.len())?;
    Ok((found.name.to_string(), found.id))
}

fn delete_error_result(topic: &DeleteTopicState, error: &ApiError) -> DeletableTopicResult {
    DeletableTopicResult {
        name: topic.name.clone(),
        topic_id: topic.topic_id,
        error_code: error.code.code(),
        error_message: error.wire_message(),
    }
}
