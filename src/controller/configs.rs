//! IncrementalAlterConfigs (key 44), versions 0 to 1: set or delete single options of topics, brokers and
//! other resources, and append to or subtract from lists. Pure.
//!
//! AlterConfigs (key 33), versions 0 to 2: replace all overrides of a resource.
//!
//! A resource gets all its changes or none. Only the overrides in the request are checked: an
//! invalid value that is already in the metadata stays as it is.

use std::cell::OnceCell;
use std::collections::BTreeSet;

use ottla_base::types::NodeId;
use ottla_base::types::cold::{ColdCollect, ColdSort};
use ottla_config::checks::alter::{self, Changes, ListEdit, ResourceType, edit_list};
use ottla_config::layers::Layers;
use ottla_config::per_listener;
use ottla_config::values::cordon::CORDONED_LOG_DIRS;
use ottla_config::values::mirror;
use ottla_config::values::replicas::MIN_ISR;
use ottla_config::values::store::{CLUSTER_FACTS, TIERED};
use ottla_metadata::apply::NO_LEADER_CHANGE;
use ottla_metadata::image::{ConfigResource, MetadataImage};
use ottla_metadata::record::MetadataVersion;
use ottla_metadata::topic::Topic;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::MetadataRecord;
use ottla_protocol::messages::alter_configs_request::AlterConfigsRequest;
use ottla_protocol::messages::alter_configs_response::AlterConfigsResponse;
use ottla_protocol::messages::clear_elr_record::ClearElrRecord;
use ottla_protocol::messages::config_record::ConfigRecord;
use ottla_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use ottla_protocol::messages::incremental_alter_configs_response::{
    AlterConfigsResourceResponse, IncrementalAlterConfigsResponse,
};
use ottla_protocol::messages::partition_change_record::PartitionChangeRecord;
use ottla_protocol::wire::{STRING_BYTES_MAX, Text};
use ottla_security::acl::Operation;

use crate::api_error::ApiError;
use crate::context::{Context, owned_overrides};
use crate::features::OBJECT_STORE;
use crate::request::{ControllerError, ControllerRequest, ControllerResult};
use crate::topics::{BATCH_RECORDS_MAX, check_name};
use crate::{bootstrap, min_isr};

#[cfg(test)]
mod tests;

const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

/// Of one request. Each record repeats the name of its resource, and other nodes must be able to fetch the batch.
const TEXT_BYTES_MAX: usize = 4 << 20;

const FLUSH_MESSAGES: &str = "flush.messages";

impl ControllerRequest for IncrementalAlterConfigsRequest {
    fn decide(
        &self,
        context: &mut Context<'_>,
    ) -> ControllerResult<IncrementalAlterConfigsResponse> {
        let keys = self.resources.iter().map(|r| (r.resource_type, r.resource_name.as_str()));
        let repeated = repeated(keys);
        let (mut records, mut responses) = (Vec::new(), Vec::new());
        let elr_search = ElrSearch { image: context.image, of_cluster: OnceCell::new() };
        for resource in &self.resources {
            let is_repeated =
                repeated.contains(&(resource.resource_type, resource.resource_name.as_str()));
            let altered = alter_one(context, resource, is_repeated, &elr_search);
            responses.push(result(resource, altered.as_ref().err()));
            records.extend(altered.unwrap_or_default());
        }
        if records.len() > BATCH_RECORDS_MAX || text_bytes(&records) > TEXT_BYTES_MAX {
            // The records must be in one batch. Otherwise a smaller min.insync.replicas could be active
            // while the ELR still has replicas that it makes incomplete.
            let message = "Unable to perform excessively large batch operation.";
            let error = ApiError::new(ErrorCode::PolicyViolation, message);
            return ControllerResult::new(vec![], same_error_for_all(self, &error));
        }
        let mut records = with_partition_changes(context.image, records);
        if self.validate_only {
            records.clear();
        }
        let response = IncrementalAlterConfigsResponse { throttle_time_ms: 0, responses };
        ControllerResult::new(records, response)
    }

    fn error_response(&self, error: &ControllerError) -> IncrementalAlterConfigsResponse {
        same_error_for_all(self, &ApiError::from_controller(error))
    }
}

/// The records for changes that the controller has decided itself.
pub(crate) fn own_changes(
    context: &Context<'_>,
    changes: Vec<(ConfigResource, Changes)>,
) -> Vec<MetadataRecord> {
    let elr_search = ElrSearch { image: context.image, of_cluster: OnceCell::new() };
    let mut records = Vec::new();
    for (resource, changes) in changes {
        records.extend(apply(context, &resource, changes, &elr_search));
    }
    with_partition_changes(context.image, records)
}

/// The `records` of changed options, and the changes of partitions that must come with them.
fn with_partition_changes(
    image: &MetadataImage,
    mut records: Vec<MetadataRecord>,
) -> Vec<MetadataRecord> {
    records.extend(restored_candidates(image, &records));
    records.extend(new_epochs(image, &records));
    if records.len() > BATCH_RECORDS_MAX && MetadataVersion::of(image).has_transactions() {
        // Otherwise the next controller could have the new option without all new epochs.
        return bootstrap::in_transaction("Altered configuration", records);
    }
    records
}

fn text_bytes(records: &[MetadataRecord]) -> usize {
    let bytes = records.iter().map(|record| match record {
        MetadataRecord::Config(it) => {
            it.resource_name.len() + it.name.len() + it.value.as_ref().map_or(0, |it| it.len())
        }
        _ => 0,
    });
    bytes.sum()
}

/// Elections rely on two options from now on, so a replica that has not heard of their change must not act
/// (docs/decisions/0027). After `flush.messages` a new leader epoch keeps it from acknowledging records. After
/// `min.insync.replicas` a new partition epoch keeps a leader from shrinking its in-sync set.
fn new_epochs(image: &MetadataImage, records: &[MetadataRecord]) -> Vec<MetadataRecord> {
    let flush = OptionChange::of(records, FLUSH_MESSAGES, "log.flush.interval.messages");
    let isr_min = OptionChange::of(records, MIN_ISR, MIN_ISR);
    let named = flush.named.union(&isr_min.named).copied();

    let mut epochs = Vec::new();
    for topic in select_topics(image, named, flush.is_default || isr_min.is_default) {
        let is_new_leader = flush.concerns(image, &topic.name);
        let is_new_minimum = image.elr_enabled() && isr_min.concerns(image, &topic.name);
        if !is_new_leader && !is_new_minimum {
            continue;
        }
        for (&partition_id, partition) in topic.partitions.iter() {
            if let Some(NodeId(leader)) = partition.leader
                && partition.replicas.len() > 1
            {
                let leader = if is_new_leader { leader } else { NO_LEADER_CHANGE };
                let (topic_id, unchanged) = (topic.id, PartitionChangeRecord::default());
                epochs.push(
                    PartitionChangeRecord { topic_id, partition_id, leader, ..unchanged }.into(),
                );
            }
        }
    }
    epochs
}

/// A partition without a leader commits nothing, so its eligible replicas stay complete. If `records` cleared
/// them for good, and its last leader, only an unclean election could give it a leader again.
fn restored_candidates(image: &MetadataImage, records: &[MetadataRecord]) -> Vec<MetadataRecord> {
    let cleared: BTreeSet<&str> = (records.iter())
        .filter_map(|record| match record {
            MetadataRecord::ClearElr(clear) => Some(clear.topic_name.as_str()),
            _ => None,
        })
        .cold_collect();
    let ids = |nodes: &[NodeId]| Some(nodes.iter().map(|node| node.0).collect());
    let mut restored = Vec::new();
    for topic in select_topics(image, cleared.iter().copied(), cleared.contains("")) {
        for (&partition_id, partition) in
            topic.partitions.iter().filter(|(_, it)| it.leader.is_none())
        {
            let change = PartitionChangeRecord {
                topic_id: topic.id,
                partition_id,
                eligible_leader_replicas: ids(&partition.elr),
                last_known_elr: ids(&partition.last_known_elr),
                ..PartitionChangeRecord::default()
            };
            restored.push(change.into());
        }
    }
    restored
}

/// The topics with these distinct `names`, or all topics, in the order of their ids.
fn select_topics<'a, 'n>(
    image: &'a MetadataImage,
    names: impl Iterator<Item = &'n str>,
    selects_all: bool,
) -> Vec<&'a Topic> {
    if selects_all {
        return image.topics.values().map(|topic| &**topic).collect();
    }

    let mut topics: Vec<&Topic> = names.filter_map(|name| Some(&**image.topic(name)?)).collect();
    topics.cold_sort_by_key(|topic| topic.id);
    topics
}

/// Where the records of a decision may change one option of topics.
struct OptionChange<'a> {
    option: &'a str,
    /// The topics whose own value changes.
    named: BTreeSet<&'a str>,
    /// Whether the default of any broker changes.
    is_default: bool,
}

impl<'a> OptionChange<'a> {
    /// `default` is the name that brokers have for `option`.
    fn of(records: &'a [MetadataRecord], option: &'a str, default: &str) -> OptionChange<'a> {
        let mut change = OptionChange { option, named: BTreeSet::new(), is_default: false };
        for record in records {
            let MetadataRecord::Config(config) = record else { continue };
            match (config.resource_type, config.name.as_str()) {
                (ConfigResource::TOPIC, name) if name == option => {
                    change.named.insert(config.resource_name.as_str());
                }
                (ConfigResource::BROKER, name) if name == default => change.is_default = true,
                _ => {}
            }
        }
        change
    }

    fn concerns(&self, image: &MetadataImage, topic: &str) -> bool {
        self.named.contains(topic)
            || (self.is_default && image.topic_config(topic, self.option).is_none())
    }
}

fn same_error_for_all(
    request: &IncrementalAlterConfigsRequest,
    error: &ApiError,
) -> IncrementalAlterConfigsResponse {
    let responses = request.resources.iter().map(|resource| result(resource, Some(error)));
    IncrementalAlterConfigsResponse { throttle_time_ms: 0, responses: responses.collect() }
}

/// Sets the overrides in the request, and deletes all others.
impl ControllerRequest for AlterConfigsRequest {
    fn decide(&self, context: &mut Context<'_>) -> ControllerResult<AlterConfigsResponse> {
        let ControllerResult { records, response, .. } =
            as_incremental(self, context.image).decide(context);
        ControllerResult::new(records, AlterConfigsResponse::from(response))
    }

    fn error_response(&self, error: &ControllerError) -> AlterConfigsResponse {
        as_incremental(self, &MetadataImage::default()).error_response(error).into()
    }
}

fn as_incremental(
    request: &AlterConfigsRequest,
    image: &MetadataImage,
) -> IncrementalAlterConfigsRequest {
    let change = |name: &Text, config_operation, value| AlterableConfig {
        name: name.clone(),
        config_operation,
        value,
    };
    let resources = request.resources.iter().map(|resource| {
        let current = ConfigResource::new(resource.resource_type, &resource.resource_name);
        let unnamed = image
            .stored_config(&current)
            .keys()
            .filter(|current| resource.configs.iter().all(|config| *config.name != ***current));
        // A client that replaces all options knows nothing of these.
        let unnamed = unnamed.filter(|name| !CLUSTER_FACTS.contains(&&***name));
        let unnamed = unnamed.filter(|name| &***name != mirror::SOURCE);
        let deleted = unnamed.map(|name| change(&Text::new(name), DELETE, None));
        let set = resource.configs.iter().map(|it| change(&it.name, SET, it.value.clone()));
        AlterConfigsResource {
            resource_type: resource.resource_type,
            resource_name: resource.resource_name.clone(),
            configs: set.chain(deleted).collect(),
        }
    });
    let validate_only = request.validate_only;
    IncrementalAlterConfigsRequest { resources: resources.collect(), validate_only }
}

fn result(
    resource: &AlterConfigsResource,
    error: Option<&ApiError>,
) -> AlterConfigsResourceResponse {
    AlterConfigsResourceResponse {
        error_code: error.map_or(ErrorCode::None, |error| error.code).code(),
        error_message: error.and_then(ApiError::wire_message),
        resource_type: resource.resource_type,
        resource_name: resource.resource_name.clone(),
    }
}

fn alter_one(
    context: &Context<'_>,
    request: &AlterConfigsResource,
    is_repeated: bool,
    elr_search: &ElrSearch<'_>,
) -> Result<Vec<MetadataRecord>, ApiError> {
    let key = (request.resource_type, request.resource_name.as_str());
    context
        .access
        .check_config(Operation::AlterConfigs, key.0, key.1)
        .map_err(ApiError::refused)?;
    let resource = check_resource(context, key, is_repeated)?;
    let layers = match resource.broker_id() {
        Some(broker) => &context.settings.layers_of(broker, context.image),
        None => context.layers,
    };
    let mut changes = changes(context, &resource, &request.configs, layers)?;
    check_changes(context, &resource, &changes, layers)?;
    min_isr::complete_changes(context, &resource, &mut changes);
    Ok(apply(context, &resource, changes, elr_search))
}

fn repeated<'a>(keys: impl Iterator<Item = (i8, &'a str)>) -> BTreeSet<(i8, &'a str)> {
    let mut seen = BTreeSet::new();
    keys.filter(|key| !seen.insert(*key)).cold_collect()
}

fn refuse<T>(code: ErrorCode, message: impl Into<String>) -> Result<T, ApiError> {
    Err(ApiError::new(code, message))
}

fn check_resource(
    context: &Context<'_>,
    (kind, name): (i8, &str),
    repeated: bool,
) -> Result<ConfigResource, ApiError> {
    if repeated {
        return refuse(ErrorCode::InvalidRequest, "Each resource must appear at most once.");
    }
    let invalid = |message: String| refuse(ErrorCode::InvalidRequest, message);
    match kind {
        ConfigResource::TOPIC if name.is_empty() => {
            return invalid("Default topic resources are not allowed.".into());
        }
        ConfigResource::TOPIC => {
            check_name(name)?;
            if context.image.topic(name).is_none() {
                let message = format!("The topic '{name}' does not exist.");
                return refuse(ErrorCode::UnknownTopicOrPartition, message);
            }
        }
        ConfigResource::BROKER if name.is_empty() => {}
        ConfigResource::BROKER | ConfigResource::BROKER_LOGGER => {
            let Ok(id) = name.parse::<i32>() else {
                return invalid(format!("Node id must be an integer, but it is: {name}"));
            };
            if context.image.broker(NodeId(id)).is_none() {
                let here = context.settings.node.0;
                let message = format!("Unexpected broker id, expected {here}, but received {name}");
                return invalid(message);
            }
            if kind == ConfigResource::BROKER_LOGGER {
                return invalid(format!("Only node {name} itself changes the levels of its log."));
            }
        }
        ConfigResource::CLIENT_METRICS if name.is_empty() => {
            return invalid("Subscription name can't be empty".into());
        }
        ConfigResource::GROUP if name.is_empty() => {
            return invalid("Default group resources are not allowed.".into());
        }
        ConfigResource::CLIENT_METRICS | ConfigResource::GROUP => {}
        unknown => return invalid(format!("Unknown resource type {unknown}")),
    }
    Ok(ConfigResource::new(kind, name))
}

fn changes(
    context: &Context<'_>,
    resource: &ConfigResource,
    requested: &[AlterableConfig],
    layers: &Layers,
) -> Result<Changes, ApiError> {
    let mut changes = Changes::new();
    if requested.iter().any(|config| !(SET..=SUBTRACT).contains(&config.config_operation)) {
        return Err(ApiError { code: ErrorCode::UnknownServerError, message: None });
    }
    let names: BTreeSet<&str> = requested.iter().map(|config| config.name.as_str()).cold_collect();
    if names.len() < requested.len() {
        return refuse(ErrorCode::InvalidRequest, "Error due to duplicate config keys");
    }
    let null = requested.iter().filter(|c| c.value.is_none() && c.config_operation != DELETE);
    let null: Vec<&str> = null.map(|config| config.name.as_str()).collect();
    if !null.is_empty() {
        let message = format!("Null value not supported for : {}", null.join(","));
        return refuse(ErrorCode::InvalidRequest, message);
    }
    for config in requested {
        let value = config.value.as_deref().unwrap_or_default();
        let changed = match config.config_operation {
            SET => Some(value.to_owned()),
            DELETE => None,
            operation => {
                let edit = if operation == APPEND { ListEdit::Append } else { ListEdit::Subtract };
                let current =
                    context.image.config(resource).get(&*config.name).map(|current| &**current);
                let key = (owner(resource), &*config.name);
                Some(edit_list(key, current, (edit, value), layers)?)
            }
        };
        // APPEND may make a value that no record can hold.
        if changed.as_ref().is_some_and(|value| value.len() > STRING_BYTES_MAX) {
            let message =
                format!("The value of {} would exceed {STRING_BYTES_MAX} bytes.", config.name);
            return refuse(ErrorCode::InvalidConfig, message);
        }
        changes.insert(config.name.to_string(), changed);
    }
    Ok(changes)
}

fn owner(resource: &ConfigResource) -> ResourceType {
    resource.owner().expect("other kinds are refused before")
}

fn apply(
    context: &Context<'_>,
    resource: &ConfigResource,
    changes: Changes,
    elr_search: &ElrSearch<'_>,
) -> Vec<MetadataRecord> {
    let current = context.image.stored_config(resource);
    let mut records: Vec<MetadataRecord> = Vec::new();
    let mut elr_unsound = false;
    for (name, value) in changes {
        if current.get(&*name).map(|current| &**current) == value.as_deref() {
            continue;
        }
        elr_unsound |= name == MIN_ISR;
        let record = ConfigRecord {
            resource_type: resource.kind,
            resource_name: Text::new(&resource.name),
            name: Text::new(&name),
            value: value.as_deref().map(Text::new),
        };
        records.push(record.into());
    }
    if elr_unsound && elr_search.has_elr(resource) {
        let of_topic = resource.kind == ConfigResource::TOPIC;
        let topic = if of_topic { &*resource.name } else { "" };
        records.push(ClearElrRecord { topic_name: Text::new(topic) }.into());
    }
    records
}

/// Searches the resources of one request for eligible leader replicas. With a smaller
/// `min.insync.replicas` the high watermark may pass the end of such a replica, which is then
/// incomplete.
struct ElrSearch<'a> {
    image: &'a MetadataImage,
    /// Whether any topic has some. A request may name all brokers, and each gets this answer.
    of_cluster: OnceCell<bool>,
}

impl ElrSearch<'_> {
    fn has_elr(&self, resource: &ConfigResource) -> bool {
        let has_any = |topic: &Topic| {
            let mut partitions = topic.partitions.values();
            partitions.any(|known| !known.elr.is_empty() || !known.last_known_elr.is_empty())
        };

        if resource.kind == ConfigResource::TOPIC {
            return self.image.topic(&resource.name).is_some_and(|topic| has_any(topic));
        }
        *self.of_cluster.get_or_init(|| self.image.topics.values().any(|topic| has_any(topic)))
    }
}

/// `enable` is a new value of `remote.storage.enable`.
pub(crate) fn check_may_tier(
    image: &MetadataImage,
    topic: &str,
    enable: Option<&String>,
) -> Result<(), ApiError> {
    if !enable.is_some_and(|it| it.trim().eq_ignore_ascii_case("true")) {
        return Ok(());
    }
    let message = match image.brokers.values().find(|it| !it.features.contains_key(OBJECT_STORE)) {
        Some(broker) => format!(
            "{TIERED}=true needs object.store.url on all brokers, and broker {} has none",
            broker.id.0
        ),
        None if Topic::is_internal(topic) => format!("an internal topic cannot have {TIERED}=true"),
        None => return Ok(()),
    };
    refuse(ErrorCode::InvalidConfig, message)
}

fn check_changes(
    context: &Context<'_>,
    resource: &ConfigResource,
    changes: &Changes,
    layers: &Layers,
) -> Result<(), ApiError> {
    let current = owned_overrides(context.image.config(resource));
    alter::check(owner(resource), changes, &current, layers)?;
    if resource.kind == ConfigResource::TOPIC {
        check_may_tier(
            context.image,
            &resource.name,
            changes.get(TIERED).and_then(Option::as_ref),
        )?;
        super::internal_topics::check_changes(context.image, &resource.name, changes)?;
        super::mirrors::check_changes(context.image, &resource.name, changes)?;
        super::schemas::check_changes(context.image, &resource.name, changes, current)?;
    }
    let mut set = changes.iter().filter(|(_, value)| value.is_some()).map(|(name, _)| name);
    let of_one_broker = set.find(|name| {
        *name == CORDONED_LOG_DIRS
            || name.starts_with("listener.name.") && per_listener::option(name).is_some()
    });
    if let Some(name) = of_one_broker.filter(|_| *resource == ConfigResource::all_brokers()) {
        let message = format!(
            "Cannot update these configs at default cluster level, broker id must be specified: \
             [{name}]"
        );
        return refuse(ErrorCode::InvalidRequest, message);
    }
    let Some(min_isr) = changes
        .get(MIN_ISR)
        .filter(|_| resource.kind == ConfigResource::BROKER && context.image.elr_enabled())
    else {
        return Ok(());
    };
    if !resource.name.is_empty() {
        let message = "Broker-level min.insync.replicas cannot be altered while ELR is enabled.";
        return refuse(ErrorCode::InvalidConfig, message);
    }
    if min_isr.is_none() {
        let message = "Cluster-level min.insync.replicas cannot be removed while ELR is enabled.";
        return refuse(ErrorCode::InvalidConfig, message);
    }
    Ok(())
}
