//! Creates the copies of new topics and partitions, with the options of their source.

use ottla_config::values::mirror::{MirrorSource, SOURCE};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::create_partitions_request::{
    CreatePartitionsRequest, CreatePartitionsTopic,
};
use ottla_protocol::wire::Text;

use super::layout::{Layout, Options};
use super::trouble::{Failed, Step};
use crate::topics::{Creation, NewTopic};
use crate::{Admin, Error, check, only};

/// With these options a copy deletes nothing, whatever its source does.
const WITHOUT_OPTIONS: [(&str, &str); 4] = [
    ("cleanup.policy", "delete"),
    ("delete.retention.ms", "86400000"),
    ("retention.bytes", "-1"),
    ("retention.ms", "-1"),
];

/// Creates the copy of one of the layout's incomplete topics, or its missing partitions. Returns
/// whether this call has changed something.
pub(super) async fn complete(
    copy: &Admin,
    layout: &Layout,
    name: &str,
    options: Option<&Options>,
) -> Result<bool, Failed> {
    let count = layout.source.by_name[name].places.len();
    let existing = layout.copy.by_name.get(name).map(|topic| topic.places.len());
    // The broker that has described the source may not know of its newest partitions yet.
    if count <= existing.unwrap_or(0) {
        return Ok(false);
    }

    let creation = Creation::within_ms(copy.timeout_ms());
    let done = match existing {
        Some(_) => grow(copy, name, count as i32).await,
        None => match creation.create(copy, &new_copy(layout, name, options)).await {
            // Valid values may be refused together. Those that fit then follow one by one.
            Err(error) if error.is(ErrorCode::InvalidConfig) && options.is_some() => {
                creation.create(copy, &new_copy(layout, name, None)).await
            }
            created => created,
        },
    };

    match done {
        Ok(()) => Ok(true),
        // Another mirror was quicker, or an earlier request whose response was lost.
        Err(error) if error.is(ErrorCode::TopicAlreadyExists) => Ok(false),
        Err(error) if existing.is_some() && error.is(ErrorCode::InvalidPartitions) => Ok(false),
        Err(error) => Err(Step::Create.failed(error)),
    }
}

/// Fails as the creation of the copy would, and creates nothing.
pub(super) async fn validate(copy: &Admin, layout: &Layout, name: &str) -> Result<(), Failed> {
    let creation = Creation { timeout_ms: copy.timeout_ms(), validate_only: true };
    let created = creation.create(copy, &new_copy(layout, name, None)).await;
    created.map_err(|error| Step::Create.failed(error).of(name))
}

fn new_copy(layout: &Layout, name: &str, at_source: Option<&Options>) -> NewTopic {
    let original = &layout.source.by_name[name];
    let cluster_id = layout.source.cluster_id.clone();
    let origin = MirrorSource { cluster_id, topic_id: original.id };

    let mut options = at_source.cloned().unwrap_or_else(|| {
        WITHOUT_OPTIONS.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
    });
    options.insert(SOURCE.to_owned(), origin.to_string());

    NewTopic {
        name: name.to_owned(),
        partitions: Some(original.places.len() as i32),
        options: options.into_iter().map(|(name, value)| (name, Some(value))).collect(),
        ..NewTopic::default()
    }
}

async fn grow(copy: &Admin, name: &str, count: i32) -> Result<(), Error> {
    let topics = vec![CreatePartitionsTopic { name: Text::new(name), count, assignments: None }];
    let request =
        CreatePartitionsRequest { topics, timeout_ms: copy.timeout_ms(), validate_only: false };

    let result = only(copy.change(None, &request).await?.results)?;
    check(result.error_code, result.error_message.as_ref())
}
