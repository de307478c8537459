//! Refuses the changes of an internal topic that would make its coordinators lose their state. Pure.

use ottla_config::checks::alter::Changes;
use ottla_metadata::image::MetadataImage;
use ottla_metadata::topic::Topic;
use ottla_protocol::error::ErrorCode;

use crate::api_error::ApiError;

const QUEUE_STATE: &str = "__share_group_state";
/// The coordinators of queues delete their outdated records themselves.
const PINNED_FOR_QUEUES: &[(&str, &str)] =
    &[("cleanup.policy", "delete"), ("retention.bytes", "-1"), ("retention.ms", "-1")];
const PINNED_FOR_OTHERS: &[(&str, &str)] = &[("cleanup.policy", "compact")];

/// The number of partitions decides which of them has the state of a group or a transaction.
pub(crate) fn check_may_grow(topic: &str) -> Result<(), ApiError> {
    if !Topic::is_internal(topic) {
        return Ok(());
    }
    let message = format!(
        "{topic} keeps its number of partitions: with another, the coordinators would not find their state."
    );
    Err(ApiError::new(ErrorCode::PolicyViolation, message))
}

/// Another value that the topic has already may stay.
pub(crate) fn check_changes(
    image: &MetadataImage,
    topic: &str,
    changes: &Changes,
) -> Result<(), ApiError> {
    if !Topic::is_internal(topic) {
        return Ok(());
    }

    let is_undone = |(name, pinned): &&(&str, &str)| {
        changes.get(*name).is_some_and(|new| {
            let new = new.as_deref().map(str::trim);
            new != Some(pinned) && new != image.topic_config(topic, name).map(str::trim)
        })
    };
    let pinned = if topic == QUEUE_STATE { PINNED_FOR_QUEUES } else { PINNED_FOR_OTHERS };
    let Some((name, value)) = pinned.iter().find(is_undone) else { return Ok(()) };

    let message =
        format!("{topic} needs {name}={value}: otherwise the coordinators would lose their state.");
    Err(ApiError::new(ErrorCode::InvalidConfig, message))
}
