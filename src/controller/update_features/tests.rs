//! Codes and words as Kafka gives them.

use ottla_base::types::NodeId;

use super::*;
use crate::quorum::raft::voter_changes::{KRaftVersion, UpgradeError};
use crate::testing::TestController;

fn update(controller: &mut TestController, updates: &[(&str, i16, i8)]) -> (i16, String) {
    let key = |&(name, max_version_level, upgrade_type): &(&str, i16, i8)| FeatureUpdateKey {
        feature: Text::new(name),
        max_version_level,
        allow_downgrade: false,
        upgrade_type,
    };
    let feature_updates = updates.iter().map(key).collect();
    let request = UpdateFeaturesRequest { feature_updates, ..UpdateFeaturesRequest::default() };
    let response = controller.handle(&request);
    (response.error_code, response.error_message.as_deref().unwrap_or_default().to_owned())
}

#[test]
fn levels_that_cannot_be_are_refused_with_the_whole_request() {
    let table = [
        (
            ("group.version", 2, 1),
            "Invalid update version 2 for feature group.version. Local controller 1 only supports versions 0-1",
        ),
        (
            ("no.such", 1, 1),
            "Invalid update version 1 for feature no.such. Local controller 1 does not support this feature.",
        ),
        (
            ("no.such", 0, 1),
            "Invalid update version 0 for feature no.such. Feature no.such not found.",
        ),
        (
            ("group.version", 1, 0),
            "Invalid update version 1 for feature group.version. The controller does not support the given upgrade type.",
        ),
        (
            ("metadata.version", 28, 2),
            "Invalid update version 28 for feature metadata.version. Can't downgrade to a newer version.",
        ),
        (
            ("metadata.version", 20, 1),
            "Invalid update version 20 for feature metadata.version. Can't downgrade the version of this feature without setting the upgrade type to either safe or unsafe downgrade.",
        ),
        (
            ("metadata.version", 20, 2),
            "Unsupported metadata.version downgrade from 27 to 20. Refusing to perform the requested downgrade because it might delete metadata information.",
        ),
        (
            ("metadata.version", 20, 3),
            "Unsupported metadata.version downgrade from 27 to 20. Unsafe metadata downgrade is not supported in this version.",
        ),
        (
            ("kraft.version", 0, 2),
            "Invalid update version 0 for feature kraft.version. Can't downgrade the version of this feature.",
        ),
    ];
    for (refused, why) in table {
        let mut controller = TestController::with_broker();
        controller.image.features.insert(METADATA_VERSION.into(), 27);
        let before = controller.image.clone();
        let message = format!(
            "The update failed for all features since the following feature had an error: {why}"
        );
        let requested = [("transaction.version", 2, 1), refused];
        assert_eq!(update(&mut controller, &requested), (95, message));
        assert_eq!(controller.image, before);
    }
}

#[test]
fn levels_rise_and_fall_where_every_node_supports_them() {
    let mut controller = TestController::with_brokers(2);
    controller.image.features.insert(METADATA_VERSION.into(), 27);
    assert_eq!(
        update(&mut controller, &[("metadata.version", 29, 1), ("group.version", 1, 1)]).0,
        0
    );
    assert_eq!(controller.image.feature("metadata.version"), 29);
    assert_eq!(update(&mut controller, &[("metadata.version", 25, 2)]).0, 0, "29 says no more");
    assert_eq!(update(&mut controller, &[("kraft.version", 1, 1)]).0, 0, "as it is");
    assert_eq!(update(&mut controller, &[("group.version", 0, 2)]).0, 0);
    assert_eq!(controller.image.feature("group.version"), 0);

    let mut old = TestController::registration_of(3, 1);
    old.features.retain(|feature| &*feature.name != "group.version");
    assert_eq!(controller.handle(&old).error_code, 0);
    let (code, message) = update(&mut controller, &[("group.version", 1, 1)]);
    assert!(
        code == 95 && message.ends_with("Broker 3 does not support this feature."),
        "{message}"
    );
}

#[test]
fn kraft_version_rises_when_all_voters_are_ready() {
    let request = |validate_only| UpdateFeaturesRequest {
        feature_updates: vec![FeatureUpdateKey {
            feature: Text::new(KRAFT_VERSION),
            max_version_level: 1,
            upgrade_type: UPGRADE,
            ..FeatureUpdateKey::default()
        }],
        validate_only,
        ..UpdateFeaturesRequest::default()
    };
    let mut controller = TestController::with_broker();
    let decide = |controller: &mut TestController, validate_only| {
        controller.with_context(|context| request(validate_only).decide(context))
    };
    assert_eq!(decide(&mut controller, false).kraft_version, None, "it is 1 already");
    controller.kraft_version = KRaftVersion { level: 0, obstacle: None };
    let raised = decide(&mut controller, false);
    assert_eq!((raised.kraft_version, raised.response.error_code), (Some(1), 0));
    assert!(raised.records.is_empty(), "the quorum has records of its own");
    assert_eq!(decide(&mut controller, true).kraft_version, None);
    let obstacle = Some(UpgradeError::UnknownDirectory { id: NodeId(3) });
    controller.kraft_version.obstacle = obstacle;
    let refused = decide(&mut controller, false);
    assert_eq!((refused.kraft_version, refused.response.error_code), (None, 95));
}

#[test]
fn eligible_leader_replicas_need_one_min_insync_replicas() {
    let mut controller = TestController::with_broker();
    assert_eq!(update(&mut controller, &[(ELR_VERSION, 0, 2)]).0, 0);
    let own = ConfigRecord {
        resource_type: ConfigResource::BROKER,
        resource_name: Text::new("1"),
        name: Text::new(MIN_ISR),
        value: Some(Text::new("2")),
    };
    controller.apply(&[own.into()]);
    assert_eq!(update(&mut controller, &[(ELR_VERSION, 1, 1)]).0, 0);
    assert!(controller.image.config(&ConfigResource::broker(controller.settings.node)).is_empty());
    let all = controller.image.config(&ConfigResource::all_brokers());
    assert_eq!(all.get(MIN_ISR).map(|value| &**value), Some("1"));
    controller.image.features.insert(METADATA_VERSION.into(), 22);
    let (_, message) = update(&mut controller, &[(ELR_VERSION, 1, 1)]);
    assert!(message.ends_with("because it depends on metadata.version level 23"), "{message}");
}

#[test]
fn an_upgrade_is_advised_while_every_node_supports_it() {
    let advice = |controller: &TestController| {
        crate::features::upgrade_advice(&controller.image, "a:1").unwrap_or_default()
    };
    let mut controller = TestController::with_brokers(2);
    assert_eq!(advice(&controller), "");
    let lowered = [("group.version", 0, 2), ("transaction.version", 1, 2)];
    assert_eq!(update(&mut controller, &lowered).0, 0);
    let command = "ottla cluster upgrade -b a:1 group.version=1";
    assert!(advice(&controller).ends_with(&format!("{command} transaction.version=2")));

    let older = std::sync::Arc::make_mut(controller.image.brokers.values_mut().next().unwrap());
    older.features.insert("transaction.version".into(), FeatureRange { min: 0, max: 1 });
    assert!(advice(&controller).ends_with(command), "{}", advice(&controller));
}
