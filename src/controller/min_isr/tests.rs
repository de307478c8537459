//! The value that a topic gets, and that each value of an operator replaces it.

use ottla_protocol::messages::alter_configs_request::{self, AlterConfigsRequest};
use ottla_protocol::messages::alter_partition_reassignments_request::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use ottla_protocol::messages::alter_partition_request::{
    AlterPartitionRequest, BrokerState, PartitionData, TopicData,
};
use ottla_protocol::messages::config_record::ConfigRecord;
use ottla_protocol::messages::create_topics_request::{CreatableTopic, CreateTopicsRequest};
use ottla_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use ottla_protocol::wire::Text;

use super::*;
use crate::features;
use crate::replication_factor::{FewReplicas, few_replicas};
use crate::testing::TestController;

/// As its first controller, of any release, has left a cluster whose files say `stored`.
fn cluster(brokers: i32, stored: &str) -> TestController {
    let mut controller = TestController::with_brokers(brokers);
    store_for_all(&mut controller, stored);
    controller
}

/// As a controller does that knows nothing of the origin of values.
fn store_for_all(controller: &mut TestController, value: &str) {
    let record = ConfigRecord {
        resource_type: ConfigResource::BROKER,
        resource_name: Text::default(),
        name: Text::new(MIN_ISR),
        value: Some(Text::new(value)),
    };
    controller.apply(&[record.into()]);
}

fn in_force(controller: &TestController, topic: &str) -> i32 {
    let layers = controller.settings.layers_at(&controller.image);
    controller.image.topic_options(topic, &layers).min_insync_replicas
}

/// `None` removes the option.
fn set(controller: &mut TestController, resource: ConfigResource, value: Option<&str>) {
    let config = AlterableConfig {
        name: Text::new(MIN_ISR),
        config_operation: value.is_none().into(),
        value: value.map(Text::new),
    };
    let resources = vec![AlterConfigsResource {
        resource_type: resource.kind,
        resource_name: Text::new(&resource.name),
        configs: vec![config],
    }];
    let request = IncrementalAlterConfigsRequest { resources, validate_only: false };
    assert_eq!(controller.handle(&request).responses[0].error_code, 0);
}

/// The broker registers with this value in its file.
fn restart(controller: &mut TestController, id: i32, in_file: Option<usize>) {
    let mut registration = TestController::registration_of(id, 1);
    registration.features.extend(in_file.map(features::min_isr_in_file));
    assert_eq!(controller.handle(&registration).error_code, 0);
}

fn restart_all(controller: &mut TestController, in_file: Option<usize>) {
    (1..=3).for_each(|id| restart(controller, id, in_file));
}

fn reassign(controller: &mut TestController, topic: &str, index: i32, replicas: &[i32]) {
    let partitions =
        vec![ReassignablePartition { partition_index: index, replicas: Some(replicas.to_vec()) }];
    let request = AlterPartitionReassignmentsRequest {
        topics: vec![ReassignableTopic { name: Text::new(topic), partitions }],
        ..AlterPartitionReassignmentsRequest::default()
    };
    assert_eq!(controller.handle(&request).responses[0].partitions[0].error_code, 0);
}

/// All replicas of the partition have caught up, which ends its reassignment.
fn catch_up(controller: &mut TestController, topic: &str, index: i32) {
    let partition = controller.partition(topic, index);
    let member = |id: i32| BrokerState { broker_id: id, broker_epoch: controller.epoch(id) };
    let proposal = PartitionData {
        partition_index: index,
        leader_epoch: partition.leader_epoch.0,
        partition_epoch: partition.partition_epoch,
        new_isr_with_epochs: partition.replicas.iter().map(|id| member(id.0)).collect(),
        ..PartitionData::default()
    };
    let broker_id = partition.leader.unwrap().0;
    let request = AlterPartitionRequest {
        broker_id,
        broker_epoch: controller.epoch(broker_id),
        topics: vec![TopicData {
            topic_id: controller.topic(topic).id,
            partitions: vec![proposal],
        }],
    };
    controller.handle(&request);
    assert!(!controller.partition(topic, index).is_reassigning());
}

#[test]
fn three_replicas_need_two_and_fewer_need_one() {
    let mut controller = cluster(3, "1");
    controller.create("one", &[&[1]]);
    controller.create("two", &[&[1, 2]]);
    controller.create("three", &[&[1, 2, 3]]);

    assert_eq!(["one", "two", "three"].map(|topic| in_force(&controller, topic)), [1, 1, 2]);
}

#[test]
fn the_largest_request_still_fits_with_its_derived_values() {
    let mut controller = cluster(3, "1");
    let topic = |number| CreatableTopic {
        name: Text::from(format!("t{number}")),
        num_partitions: 1,
        replication_factor: 3,
        ..CreatableTopic::default()
    };
    let topics = (0..5000).map(topic).collect();
    let request = CreateTopicsRequest { topics, timeout_ms: 1, validate_only: true };

    assert!(controller.handle(&request).topics.iter().all(|result| result.error_code == 0));
}

#[test]
fn a_value_for_all_brokers_replaces_the_derived_one_also_if_it_equals_the_stored_one() {
    for (value, wanted) in [("1", 1), ("3", 3)] {
        let mut controller = cluster(3, "1");
        controller.create("before", &[&[1, 2, 3]]);

        set(&mut controller, ConfigResource::all_brokers(), Some(value));
        controller.create("after", &[&[1, 2, 3]]);

        assert_eq!(["before", "after"].map(|topic| in_force(&controller, topic)), [wanted; 2]);
    }
}

#[test]
fn the_files_raise_the_value_with_their_first_node_and_lower_it_with_their_last() {
    let mut controller = cluster(3, "1");
    controller.create("t", &[&[1, 2, 3]]);

    restart(&mut controller, 1, Some(3));
    assert_eq!(in_force(&controller, "t"), 3);

    restart_all(&mut controller, Some(3));
    let lowered = [1, 2, 3].map(|id| {
        restart(&mut controller, id, Some(1));
        in_force(&controller, "t")
    });
    assert_eq!(lowered, [3, 3, 1]);
}

#[test]
fn files_that_agree_with_the_stored_value_add_no_option_and_can_still_lower_it() {
    let mut controller = cluster(3, "2");
    controller.create("t", &[&[1, 2, 3]]);

    restart_all(&mut controller, Some(2));
    assert_eq!(controller.image.config(&ConfigResource::all_brokers()).len(), 1);

    restart_all(&mut controller, Some(1));
    assert_eq!(in_force(&controller, "t"), 1);
}

#[test]
fn a_value_stays_when_the_files_lose_it() {
    let mut controller = cluster(3, "2");
    restart_all(&mut controller, Some(2));
    controller.create("t", &[&[1, 2, 3]]);

    restart_all(&mut controller, None);
    assert_eq!(in_force(&controller, "t"), 2);
}

#[test]
fn a_topic_needs_two_again_when_the_files_lose_their_1() {
    let mut controller = cluster(3, "1");
    controller.create("before", &[&[1, 2, 3]]);
    restart(&mut controller, 1, Some(1));
    controller.create("meanwhile", &[&[1, 2, 3]]);
    assert_eq!(["before", "meanwhile"].map(|topic| in_force(&controller, topic)), [1, 1]);

    restart(&mut controller, 1, None);
    assert_eq!(["before", "meanwhile"].map(|topic| in_force(&controller, topic)), [2, 2]);
}

#[test]
fn a_topic_of_two_brokers_follows_the_operator_and_still_lacks_its_third_replica() {
    let mut controller = cluster(2, "1");
    controller.create("before", &[&[1, 2]]);
    restart(&mut controller, 1, Some(2));
    controller.create("after", &[&[1, 2]]);
    controller.start(3, 1);

    for name in ["before", "after"] {
        let few = few_replicas(&controller.image, controller.topic(name), 3, &Default::default());
        assert_eq!(
            (in_force(&controller, name), few),
            (2, Some(FewReplicas::Unintended { wanted: 3 }))
        );
    }

    set(&mut controller, ConfigResource::all_brokers(), Some("1"));
    assert_eq!(["before", "after"].map(|topic| in_force(&controller, topic)), [1, 1]);
}

#[test]
fn the_transactions_of_an_earlier_single_node_need_one_of_two_replicas() {
    let topic = "__transaction_state";
    let mut controller = cluster(1, "1");
    controller.create(topic, &[&[1]]);
    controller.configure(topic, MIN_ISR, "2");
    controller.start(2, 1);

    reassign(&mut controller, topic, 0, &[1, 2]);
    catch_up(&mut controller, topic, 0);
    assert_eq!(in_force(&controller, topic), 1);
}

#[test]
fn a_value_that_was_set_at_run_time_outranks_the_files() {
    let mut controller = cluster(3, "1");
    controller.create("t", &[&[1, 2, 3]]);
    restart_all(&mut controller, Some(2));

    set(&mut controller, ConfigResource::all_brokers(), Some("1"));
    restart_all(&mut controller, Some(2));
    assert_eq!(in_force(&controller, "t"), 1);

    let mut controller = cluster(3, "2");
    controller.create("t", &[&[1, 2, 3]]);
    restart_all(&mut controller, Some(2));

    store_for_all(&mut controller, "3");
    restart_all(&mut controller, Some(2));
    assert_eq!(in_force(&controller, "t"), 3);
}

#[test]
fn an_upgrade_lowers_no_value_and_changes_no_topic() {
    for (stored, in_file, wanted) in [("2", Some(1), 2), ("1", None, 1)] {
        let mut controller = cluster(3, stored);
        controller.create("old", &[&[1, 2, 3]]);
        controller.image.store_config(ConfigResource::topic("old"), Default::default());

        restart_all(&mut controller, in_file);
        reassign(&mut controller, "old", 0, &[3, 2, 1]);
        controller.create("new", &[&[1, 2, 3]]);

        assert_eq!(["old", "new"].map(|topic| in_force(&controller, topic)), [wanted, 2]);
    }
}

#[test]
fn a_topic_returns_to_the_derived_value_when_its_own_is_removed() {
    let mut controller = cluster(3, "1");
    controller.create("t", &[&[1, 2, 3]]);

    let values = [None, Some("1"), None].map(|value| {
        set(&mut controller, ConfigResource::topic("t"), value);
        in_force(&controller, "t")
    });
    assert_eq!(values, [2, 1, 2]);

    let resources = vec![alter_configs_request::AlterConfigsResource {
        resource_type: ConfigResource::TOPIC,
        resource_name: Text::new("t"),
        configs: Vec::new(),
    }];
    controller.handle(&AlterConfigsRequest { resources, validate_only: false });
    assert_eq!(in_force(&controller, "t"), 2);
}

#[test]
fn a_topic_needs_two_replicas_only_when_all_its_partitions_have_three() {
    let mut controller = cluster(1, "1");
    controller.create("t", &[&[1], &[1]]);
    controller.start(2, 1);
    controller.start(3, 1);

    reassign(&mut controller, "t", 0, &[1, 2, 3]);
    reassign(&mut controller, "t", 1, &[1, 2, 3]);
    catch_up(&mut controller, "t", 0);
    assert_eq!(controller.image.topic_config("t", MIN_ISR), None);

    catch_up(&mut controller, "t", 1);
    assert_eq!(in_force(&controller, "t"), 2);

    reassign(&mut controller, "t", 0, &[1, 2]);
    assert_eq!(in_force(&controller, "t"), 1);
}

#[test]
fn only_an_own_topic_of_the_cluster_outgrows_a_stored_1() {
    let mut controller = cluster(3, "1");
    let grown = ["_schemas", "orders"].map(|topic| {
        controller.create(topic, &[&[1]]);
        controller.configure(topic, MIN_ISR, "1");
        reassign(&mut controller, topic, 0, &[1, 2, 3]);
        catch_up(&mut controller, topic, 0);
        in_force(&controller, topic)
    });
    assert_eq!(grown, [2, 1]);
}
