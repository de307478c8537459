//! Guards the option `mirror.source`. Pure.
//!
//! **Invariants.** A topic gets the option when it is created, or never, and its value does not
//! change. While a topic has the option, every registered broker knows it: another broker would take
//! the records of producers, and with them the offsets of the source.

use std::collections::BTreeMap;

use ottla_config::checks::alter::Changes;
use ottla_config::values::mirror::SOURCE;
use ottla_config::values::schemas;
use ottla_metadata::image::MetadataImage;
use ottla_metadata::topic::Topic;
use ottla_protocol::error::ErrorCode;

use crate::api_error::ApiError;
use crate::features::MIRROR;

/// `options` are those of a topic that is being created.
pub(crate) fn check_new_topic(
    image: &MetadataImage,
    topic: &str,
    options: &BTreeMap<String, String>,
) -> Result<(), ApiError> {
    if !options.contains_key(SOURCE) {
        return Ok(());
    }
    if Topic::is_internal(topic) || topic == schemas::TOPIC {
        return refuse(format!("{topic} belongs to this cluster, and cannot have {SOURCE}"));
    }

    match image.brokers.values().find(|broker| !broker.features.contains_key(MIRROR)) {
        Some(old) => refuse(format!("{SOURCE} needs all brokers: upgrade broker {}", old.id.0)),
        None => Ok(()),
    }
}

pub(crate) fn check_changes(
    image: &MetadataImage,
    topic: &str,
    changes: &Changes,
) -> Result<(), ApiError> {
    let Some(Some(wanted)) = changes.get(SOURCE) else { return Ok(()) };
    if image.mirror_source(topic) == Some(wanted.trim()) {
        return Ok(());
    }

    refuse(format!("{SOURCE} can be set only when a topic is created, and never changed"))
}

/// The name of a topic that is a mirror, if there is one.
pub(crate) fn any_mirror(image: &MetadataImage) -> Option<&str> {
    let mut names = image.topics.values().map(|topic| &*topic.name);
    names.find(|name| image.mirror_source(name).is_some())
}

fn refuse(message: String) -> Result<(), ApiError> {
    Err(ApiError::new(ErrorCode::InvalidConfig, message))
}

#[cfg(test)]
mod tests {
    use ottla_protocol::messages::alter_configs_request::{
        AlterConfigsRequest, AlterConfigsResource,
    };
    use ottla_protocol::messages::broker_registration_request::BrokerRegistrationRequest;
    use ottla_protocol::messages::create_topics_request::{
        CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
    };

    use super::*;
    use crate::features;
    use crate::testing::TestController;

    const OLD: &str = "old/AAAAAAAAAAAAAAAAAAAAAg";

    fn registration(id: i32) -> BrokerRegistrationRequest {
        let mut request = TestController::registration_of(id, 1);
        request.features.push(features::mirror());
        request
    }

    fn with_mirroring_broker() -> TestController {
        let mut controller = TestController::empty();
        assert_eq!(controller.handle(&registration(1)).error_code, 0);
        controller.beat(1);
        controller
    }

    fn create(controller: &mut TestController, name: &str) -> i16 {
        let option = CreatableTopicConfig { name: SOURCE.into(), value: Some(OLD.into()) };
        let topic = CreatableTopic {
            name: name.to_owned().into(),
            num_partitions: 1,
            replication_factor: 1,
            configs: vec![option],
            ..CreatableTopic::default()
        };
        let request = CreateTopicsRequest { topics: vec![topic], ..Default::default() };
        controller.handle(&request).topics[0].error_code
    }

    #[test]
    fn the_option_is_set_at_the_creation_and_then_only_unset() {
        let mut controller = with_mirroring_broker();
        assert_eq!(create(&mut controller, "copy"), 0);
        assert_ne!(create(&mut controller, "_schemas"), 0);
        controller.create("plain", &[&[1]]);

        let is_allowed = |topic: &str, value: Option<&str>| {
            let changes = Changes::from([(SOURCE.to_owned(), value.map(str::to_owned))]);
            check_changes(&controller.image, topic, &changes).is_ok()
        };
        assert!(is_allowed("copy", Some(OLD)));
        assert!(is_allowed("copy", None));
        assert!(!is_allowed("copy", Some("other/AAAAAAAAAAAAAAAAAAAAAg")));
        assert!(!is_allowed("plain", Some(OLD)));
    }

    #[test]
    fn a_tool_that_replaces_all_options_does_not_promote_a_mirror() {
        let mut controller = with_mirroring_broker();
        create(&mut controller, "copy");

        let resource = AlterConfigsResource {
            resource_type: 2,
            resource_name: "copy".into(),
            configs: vec![],
        };
        let request = AlterConfigsRequest { resources: vec![resource], validate_only: false };
        assert_eq!(controller.handle(&request).responses[0].error_code, 0);
        assert_eq!(controller.image.mirror_source("copy"), Some(OLD));
    }

    #[test]
    fn a_mirror_and_a_broker_that_does_not_know_mirrors_exclude_each_other() {
        let older = TestController::registration_of(2, 1);

        let mut with_mirror = with_mirroring_broker();
        create(&mut with_mirror, "copy");
        assert_eq!(with_mirror.handle(&older).error_code, ErrorCode::UnsupportedVersion.code());
        assert_eq!(with_mirror.handle(&registration(2)).error_code, 0);

        let mut with_older = with_mirroring_broker();
        assert_eq!(with_older.handle(&older).error_code, 0);
        assert_eq!(create(&mut with_older, "copy"), ErrorCode::InvalidConfig.code());
    }
}
