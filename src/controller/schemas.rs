//! Guards the topic of the schema registry, and the options that every broker must know. Pure.

use std::collections::BTreeMap;

use ottla_config::checks::alter::Changes;
use ottla_config::values::schemas::{OF_TOPICS, OWNER, PINNED, SchemaRules, TOPIC};
use ottla_metadata::image::MetadataImage;
use ottla_protocol::error::ErrorCode;

use crate::api_error::ApiError;
use crate::features::SCHEMAS;

/// `options` are those that the topic has now.
pub(crate) fn check_changes(
    image: &MetadataImage,
    topic: &str,
    changes: &Changes,
    mut options: BTreeMap<String, String>,
) -> Result<(), ApiError> {
    for (name, value) in changes {
        match value {
            Some(value) => options.insert(name.clone(), value.clone()),
            None => options.remove(name),
        };
    }

    let partitions = image.topic(topic).map_or(0, |topic| topic.partitions.len());
    check_options(image, topic, partitions, &options)
}

/// `options` are all that the topic will have.
pub(crate) fn check_options(
    image: &MetadataImage,
    topic: &str,
    partitions: usize,
    options: &BTreeMap<String, String>,
) -> Result<(), ApiError> {
    let refuse = |message: String| Err(ApiError::new(ErrorCode::InvalidConfig, message));
    let own = |name: &str| options.get(name).map(|value| value.trim());

    let is_new = |name: &&str| {
        own(name).is_some() && own(name) != image.topic_config(topic, name).map(str::trim)
    };
    if let Some(name) = OF_TOPICS.iter().map(|option| option.name).find(is_new)
        && let Some(old) =
            image.brokers.values().find(|broker| !broker.features.contains_key(SCHEMAS))
    {
        return refuse(format!(
            "{name} needs the schema registry on all brokers: upgrade broker {}",
            old.id.0
        ));
    }
    if own(OWNER).is_none() {
        return Ok(());
    }

    if topic != TOPIC || partitions != 1 {
        return refuse(format!("{OWNER} is only for the topic {TOPIC}, with one partition"));
    }
    if SchemaRules::of(&own).is_some() {
        return refuse(format!("{TOPIC} cannot validate its records"));
    }
    let differs = |(name, value): &(&str, &str)| {
        !own(name).is_some_and(|own| own.eq_ignore_ascii_case(value))
    };
    match PINNED.into_iter().find(differs) {
        Some((name, value)) => refuse(format!("{TOPIC} needs {name}={value} while it has {OWNER}")),
        None => Ok(()),
    }
}

/// `what` would lose ids, or hide them from the registry.
pub(crate) fn check_not_owned(
    image: &MetadataImage,
    topic: &str,
    what: &str,
) -> Result<(), ApiError> {
    if image.registry_owner(topic).is_none() {
        return Ok(());
    }

    let message = format!(
        "The schema registry owns {TOPIC}, so {what} is refused: ids could come to mean other schemas. To go ahead, unset its option {OWNER}."
    );
    Err(ApiError::new(ErrorCode::PolicyViolation, message))
}
