//! Creates the copies of new topics and partitions, with the options of their source.

use std::collections::BTreeMap;

use super::layout::{COPIED_OPTIONS, Layout, Options};
use super::trouble::{Failed, Step};
use crate::config::mirror::{MirrorSource, SOURCE};
use crate::options::Resource;
use crate::protocol::error::ErrorCode;
use crate::protocol::messages::create_partitions_request::{
    CreatePartitionsRequest, CreatePartitionsTopic,
};
use crate::protocol::messages::describe_configs_request::DescribeConfigsRequest;
use crate::protocol::messages::describe_configs_response::DescribeConfigsResult;
use crate::protocol::wire::Text;
use crate::topics::{Creation, NewTopic};
use crate::{Admin, Error, check, only};

const TOPICS_PER_REQUEST: usize = 500;

/// Kafka before 3.6 has one limit for timestamps in the past and in the future.
const OLD_TIMESTAMP_LIMIT: &str = "message.timestamp.difference.max.ms";
const TIMESTAMP_LIMITS: [&str; 2] =
    ["message.timestamp.before.max.ms", "message.timestamp.after.max.ms"];

/// With these options a copy deletes nothing, whatever its source does.
const WITHOUT_OPTIONS: [(&str, &str); 4] = [
    ("cleanup.policy", "delete"),
    ("delete.retention.ms", "86400000"),
    ("retention.bytes", "-1"),
    ("retention.ms", "-1"),
];

/// The effective options of the source's topics. `None` if the user may not read those of a topic.
/// A topic that does not exist is left out.
pub(super) type SourceOptions = BTreeMap<String, Option<Options>>;

pub(super) async fn read_options(source: &Admin, names: &[&str]) -> Result<SourceOptions, Failed> {
    let keys = [&COPIED_OPTIONS[..], &[OLD_TIMESTAMP_LIMIT]].concat();
    let resource = |name: &&str| Resource::Topic((*name).to_owned()).to_describe(Some(&keys));

    let mut found = SourceOptions::new();
    for names in names.chunks(TOPICS_PER_REQUEST) {
        let resources = names.iter().map(resource).collect();
        let request = DescribeConfigsRequest { resources, ..Default::default() };
        let response = source.ask(None, &request).await;

        for topic in response.map_err(|error| Step::ReadSource.failed(error))?.results {
            let name = topic.resource_name.to_string();
            let options = match check(topic.error_code, topic.error_message.as_ref()) {
                Ok(()) => Some(options_of(&topic)),
                Err(error) if error.is(ErrorCode::TopicAuthorizationFailed) => None,
                Err(error) if error.is(ErrorCode::UnknownTopicOrPartition) => continue,
                Err(error) => return Err(Step::ReadSource.failed(error).of(name)),
            };
            found.insert(name, options);
        }
    }
    Ok(found)
}

fn options_of(topic: &DescribeConfigsResult) -> Options {
    let mut options = Options::new();
    for config in &topic.configs {
        options.extend(
            config.value.as_ref().map(|value| (config.name.to_string(), value.to_string())),
        );
    }

    if let Some(limit) = options.remove(OLD_TIMESTAMP_LIMIT) {
        for name in TIMESTAMP_LIMITS {
            options.entry(name.to_owned()).or_insert_with(|| limit.clone());
        }
    }
    // Some services send more than was requested. Kafka takes each negative time for "for ever".
    options.retain(|name, _| COPIED_OPTIONS.contains(&name.as_str()));
    if let Some(time) = options.get_mut("retention.ms").filter(|time| time.starts_with('-')) {
        "-1".clone_into(time);
    }
    options
}

/// Creates the copy of one of the layout's incomplete topics, or its missing partitions. Returns
/// whether this call has changed something.
pub(super) async fn complete(
    copy: &Admin,
    layout: &Layout,
    name: &str,
    options: Option<&Options>,
) -> Result<bool, Failed> {
    let original = &layout.source.by_name[name];
    let count = original.places.len();
    let existing = layout.copy.by_name.get(name).map(|topic| topic.places.len());
    // The broker that has described the source may not know of its newest partitions yet.
    if count <= existing.unwrap_or(0) {
        return Ok(false);
    }

    let done = match existing {
        Some(_) => grow(copy, name, count as i32).await,
        None => {
            let cluster_id = layout.source.cluster_id.clone();
            let origin = MirrorSource { cluster_id, topic_id: original.id };
            let topic = NewTopic {
                name: name.to_owned(),
                partitions: Some(count as i32),
                options: options_of_copy(&origin, options),
                ..NewTopic::default()
            };
            Creation::within_ms(copy.timeout_ms()).create(copy, &topic).await
        }
    };

    match done {
        Ok(()) => Ok(true),
        // Another mirror was quicker, or an earlier request whose response was lost.
        Err(error) if error.is(ErrorCode::TopicAlreadyExists) => Ok(false),
        Err(error) if existing.is_some() && error.is(ErrorCode::InvalidPartitions) => Ok(false),
        Err(error) => Err(Step::Create.failed(error)),
    }
}

fn options_of_copy(
    origin: &MirrorSource,
    at_source: Option<&Options>,
) -> BTreeMap<String, Option<String>> {
    let mut options = at_source.cloned().unwrap_or_else(|| {
        WITHOUT_OPTIONS.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
    });
    options.insert(SOURCE.to_owned(), origin.to_string());
    options.into_iter().map(|(name, value)| (name, Some(value))).collect()
}

async fn grow(copy: &Admin, name: &str, count: i32) -> Result<(), Error> {
    let topics = vec![CreatePartitionsTopic { name: Text::new(name), count, assignments: None }];
    let request =
        CreatePartitionsRequest { topics, timeout_ms: copy.timeout_ms(), validate_only: false };

    let result = only(copy.change(None, &request).await?.results)?;
    check(result.error_code, result.error_message.as_ref())
}

/// A sentence for each copy whose options are not those of its source.
pub(super) fn differences(layout: &Layout, at_source: &SourceOptions) -> Vec<String> {
    let mut lines = Vec::new();
    for (name, options) in at_source {
        let Some(copy) = layout.copy.by_name.get(name) else { continue };
        let Some(options) = options else {
            lines.push(unreadable_options(name));
            continue;
        };

        for (key, value) in options {
            // Kafka prints a list as it was written.
            let items = |list: &str| {
                let mut items = Vec::from_iter(list.split(',').map(|item| item.trim().to_owned()));
                items.sort_unstable();
                items
            };
            if let Some(own) = copy.options.get(key).filter(|own| items(own) != items(value)) {
                lines.push(format!("{name} has {key}={value} at the source, and {own} here"));
            }
        }
    }
    lines
}

pub(super) fn unreadable_options(topic: &str) -> String {
    format!(
        "the user lacks DescribeConfigs on {topic} at the source, so its copy is created with \
         retention.ms=-1 and without compaction. Set its options with `ottla config set`"
    )
}
