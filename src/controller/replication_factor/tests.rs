//! The replicas of new topics, and which topics lack some after a cluster has grown.

use std::collections::BTreeMap;

use ottla_config::layers::{Origin, Setting};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::controller_registration_request::ControllerRegistrationRequest;
use ottla_protocol::messages::create_topics_request::{CreatableTopic, CreateTopicsRequest};
use ottla_protocol::wire::Text;

use super::*;
use crate::features;
use crate::testing::TestController;

fn cluster(brokers: i32) -> TestController {
    let mut controller = TestController::with_brokers(brokers);
    controller.settings.default_replication_factor = None;
    controller
}

fn file(name: &str, value: &str) -> Layers {
    let setting = Setting { value: value.to_owned(), origin: Origin::CommandLine };
    Layers::new(BTreeMap::from([(name.to_owned(), setting)]))
}

/// The replication factor of a topic that names none, or the refusal.
fn create(controller: &mut TestController, name: &str) -> Result<i16, String> {
    let topic = CreatableTopic {
        name: Text::new(name),
        num_partitions: 1,
        replication_factor: -1,
        ..CreatableTopic::default()
    };
    let request = CreateTopicsRequest { topics: vec![topic], timeout_ms: 1, validate_only: false };

    let result = controller.handle(&request).topics.remove(0);
    if result.error_code == 0 {
        return Ok(result.replication_factor);
    }
    assert_eq!(result.error_code, ErrorCode::InvalidReplicationFactor.code());
    Err(result.error_message.unwrap().to_string())
}

fn register_controller(controller: &mut TestController, id: i32, is_also_broker: bool) {
    let mut features = features::of_controller();
    features.extend(is_also_broker.then(features::also_broker));
    let request =
        ControllerRegistrationRequest { controller_id: id, features, ..Default::default() };
    assert_eq!(controller.handle(&request).error_code, 0);
}

fn few(controller: &TestController, name: &str, layers: &Layers) -> Option<FewReplicas> {
    let image = &controller.image;
    few_replicas(image, controller.topic(name), image.brokers.len(), layers)
}

#[test]
fn a_topic_gets_a_replica_for_each_broker_up_to_three() {
    let factors = [1, 2, 3, 5].map(|brokers| create(&mut cluster(brokers), "t"));
    assert_eq!(factors, [Ok(1), Ok(2), Ok(3), Ok(3)]);
}

#[test]
fn brokers_that_are_down_get_their_replicas() {
    let mut controller = cluster(3);
    controller.pass(6);
    controller.beat(1);
    controller.pass(6);

    assert_eq!(controller.image.brokers_alive().count(), 1);
    assert_eq!(create(&mut controller, "t"), Ok(3));
}

#[test]
fn a_topic_waits_for_a_voter_until_that_is_known_to_be_no_broker() {
    let mut controller = cluster(2);
    controller.other_voters = vec![NodeId(2), NodeId(3)];
    let refusal = create(&mut controller, "t").unwrap_err();
    assert!(
        refusal.contains("gets 3 replica(s), and only 2") && refusal.contains(FACTOR),
        "{refusal}"
    );

    register_controller(&mut controller, 3, true);
    assert!(create(&mut controller, "t").is_err());

    register_controller(&mut controller, 3, false);
    assert_eq!(create(&mut controller, "t"), Ok(2));
}

#[test]
fn the_first_node_of_a_dynamic_quorum_waits_for_its_bootstrap_servers() {
    let mut controller = cluster(1);
    register_controller(&mut controller, 1, true);

    controller.settings.layers = file("controller.quorum.bootstrap.servers", "a:1,b:1,c:1");
    assert!(create(&mut controller, "t").is_err());

    controller.settings.layers = file("controller.quorum.bootstrap.servers", "a:1");
    assert_eq!(create(&mut controller, "t"), Ok(1));
}

#[test]
fn a_chosen_factor_is_taken_as_it_is() {
    let mut controller = cluster(3);
    controller.settings.default_replication_factor = Some(1);
    assert_eq!(create(&mut controller, "t"), Ok(1));
}

#[test]
fn topics_lack_replicas_at_each_step_of_a_growth() {
    let none = Layers::default();
    let mut controller = cluster(1);
    controller.create("of-one", &[&[1]]);
    assert_eq!(few(&controller, "of-one", &none), None);

    controller.start(2, 1);
    create(&mut controller, "of-two").unwrap();
    assert_eq!(few(&controller, "of-one", &none), Some(FewReplicas::Unintended { wanted: 2 }));
    assert_eq!(few(&controller, "of-two", &none), None);

    controller.start(3, 1);
    for name in ["of-one", "of-two"] {
        assert_eq!(few(&controller, name, &none), Some(FewReplicas::Unintended { wanted: 3 }));
    }
}

#[test]
fn few_replicas_that_somebody_has_chosen_are_not_lacking() {
    let none = Layers::default();
    let mut controller = cluster(1);
    controller.create("old", &[&[1]]);
    controller.create("__consumer_offsets", &[&[1]]);
    controller.start(2, 1);
    controller.start(3, 1);
    controller.create("once", &[&[1]]);
    controller.create("twice", &[&[1, 2]]);

    assert_eq!(few(&controller, "once", &none), Some(FewReplicas::KeptOnce));
    assert_eq!(few(&controller, "twice", &none), None);
    assert_eq!(few(&controller, "old", &file(FACTOR, "1")), Some(FewReplicas::KeptOnce));
    assert_eq!(
        few(&controller, "old", &file(FACTOR, "2")),
        Some(FewReplicas::Unintended { wanted: 2 })
    );

    for name in ["old", "__consumer_offsets"] {
        controller.configure(name, MIN_ISR, "1");
    }
    assert_eq!(few(&controller, "old", &none), Some(FewReplicas::KeptOnce));
    let of_groups = |layers| few(&controller, "__consumer_offsets", &layers);
    assert_eq!(of_groups(file(FACTOR, "1")), Some(FewReplicas::Unintended { wanted: 3 }));
    assert_eq!(
        of_groups(file("offsets.topic.replication.factor", "1")),
        Some(FewReplicas::KeptOnce)
    );
}
