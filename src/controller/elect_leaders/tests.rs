//! Codes and words as Kafka gives them.

use ottla_base::types::{DirectoryId, NodeId};

use super::*;
use crate::testing::TestController;

/// Three brokers, of which 3 has failed. Broker 2 leads `t` instead, and the first partition of `lone` has
/// no leader.
fn controller() -> TestController {
    let mut controller = TestController::with_brokers(3);
    controller.create("t", &[&[3, 2]]);
    controller.create("lone", &[&[3], &[1]]);
    controller.pass(5);
    controller.beat_all(&[1, 2]);
    controller.pass(4);
    controller
}

fn elect(
    controller: &mut TestController,
    election_type: i8,
    topic: &str,
    index: i32,
) -> (i16, String) {
    let topic_partitions =
        Some(vec![TopicPartitions { topic: Text::new(topic), partitions: vec![index] }]);
    let request = ElectLeadersRequest { election_type, topic_partitions, timeout_ms: 1 };
    let response = controller.handle(&request);
    let result = &response.replica_election_results[0].partition_result[0];
    (result.error_code, result.error_message.as_deref().unwrap_or_default().to_owned())
}

#[test]
fn the_preferred_leader_comes_back_when_it_is_in_sync() {
    let mut controller = controller();
    assert_eq!(
        elect(&mut controller, 0, "t", 0),
        (80, "The preferred leader was not available.".into())
    );
    controller.start(3, 2);
    assert_eq!(elect(&mut controller, 0, "t", 0).0, 80, "it is not in sync yet");
    let topic = std::sync::Arc::make_mut(
        controller.image.topics.get_mut(&controller.topic("t").id.clone()).unwrap(),
    );
    let partition = std::sync::Arc::make_mut(topic.partitions.get_mut(&0).unwrap());
    partition.isr = vec![NodeId(2), NodeId(3)];
    let balanced = controller.with_context(|context| balance(context, |_| true));
    assert_eq!(balanced.len(), 1, "the controller would do it unasked");
    assert_eq!(elect(&mut controller, 0, "t", 0), (0, String::new()));
    assert_eq!(controller.partition("t", 0).leader, Some(NodeId(3)));
    let message = "Leader election not needed for topic partition.";
    assert_eq!(elect(&mut controller, 0, "t", 0), (84, message.into()));
    assert_eq!(controller.with_context(|context| balance(context, |_| true)), []);
}

#[test]
fn a_preferred_leader_with_stale_metadata_is_passed_over_until_it_catches_up() {
    let mut controller = TestController::with_brokers(2);
    controller.create("t", &[&[2, 1]]);
    let stuck = controller.heartbeat_of(2);
    controller.handle(&stuck);
    let topic_id = controller.topic("t").id;
    let moved =
        PartitionChangeRecord { topic_id, partition_id: 0, leader: 1, ..Default::default() };
    controller.apply(&[moved.into()]);

    let balanced = [2, 2, 2].map(|seconds| {
        controller.pass(seconds);
        controller.beat(1);
        controller.handle(&stuck);
        controller.with_context(|context| balance(context, |_| true)).len()
    });
    assert_eq!(balanced, [1, 1, 0], "a short lag is normal");
    let message = "The preferred leader is behind in the metadata log.";
    assert_eq!(elect(&mut controller, 0, "t", 0), (80, message.into()));

    controller.beat(2);
    assert_eq!(elect(&mut controller, 0, "t", 0), (0, String::new()));
}

#[test]
fn a_leader_that_waits_for_its_successor_keeps_its_partition() {
    let mut controller = TestController::with_brokers(2);
    controller.create("t", &[&[2, 1]]);
    let topic_id = controller.topic("t").id;
    let moved =
        PartitionChangeRecord { topic_id, partition_id: 0, leader: 1, ..Default::default() };
    controller.apply(&[moved.into()]);

    // Broker 2 is silent for over half a session, so it is only expected.
    controller.pass(5);
    let mut stop = controller.heartbeat_of(1);
    stop.want_shut_down = true;
    controller.handle(&stop);
    assert_eq!(controller.partition("t", 0).leader, Some(NodeId(1)));

    assert_eq!(controller.with_context(|context| balance(context, |_| true)), []);
    assert_eq!(elect(&mut controller, 0, "t", 0).0, 80);
}

#[test]
fn an_unclean_election_is_for_partitions_without_a_leader() {
    let mut controller = controller();
    assert_eq!(elect(&mut controller, 1, "t", 0).0, 84);
    let message = "Eligible topic partition leaders are not available.";
    assert_eq!(elect(&mut controller, 1, "lone", 0), (83, message.into()));
    assert_eq!(elect(&mut controller, 1, "t", 9), (3, "No such partition as t-9".into()));
    assert_eq!(elect(&mut controller, 7, "t", 0), (42, "Unknown election type 7".into()));
}

#[test]
fn all_partitions_means_those_that_need_it() {
    let mut controller = controller();
    let request = ElectLeadersRequest { topic_partitions: None, ..ElectLeadersRequest::default() };
    let response = controller.handle(&request);
    let results = response.replica_election_results.iter();
    let results =
        results.flat_map(|topic| topic.partition_result.iter().map(|it| (&*topic.topic, it)));
    let codes: Vec<_> =
        results.map(|(topic, it)| (topic, it.partition_id, it.error_code)).collect();
    assert_eq!(codes, [("lone", 0, 80), ("t", 0, 80)], "1 leads the other one as it should");
}

#[test]
fn a_partition_gets_a_leader_once_its_topic_allows_an_unclean_one() {
    let mut controller = TestController::with_brokers(3);
    controller.create("t", &[&[2, 3]]);
    for id in [3, 2] {
        let mut heartbeat = controller.heartbeat_of(id);
        heartbeat.want_fence = true;
        controller.handle(&heartbeat);
    }
    controller.beat(3);
    for (is_allowed, leader) in [("false", None), ("true", Some(3))] {
        controller.configure("t", "unclean.leader.election.enable", is_allowed);
        let records = controller.with_context(|context| elect_missing(context));
        controller.apply(&records);
        assert_eq!(controller.partition("t", 0).leader.map(|id| id.0), leader);
    }
}

#[test]
fn a_replica_on_a_new_disk_leads_only_by_an_unclean_election() {
    let mut controller = controller();
    let mut registration = TestController::registration_of(3, 2);
    registration.log_dirs = vec![DirectoryId([77; 16])];
    controller.handle(&registration);
    controller.beat(3);
    assert_eq!(elect(&mut controller, 0, "lone", 0).0, 80);
    assert_eq!(controller.with_context(|context| elect_missing(context)), []);

    let mut asked_for_all = controller.clone();
    asked_for_all.handle(&ElectLeadersRequest {
        election_type: 1,
        topic_partitions: None,
        timeout_ms: 1,
    });
    assert_eq!(asked_for_all.partition("lone", 0).leader, Some(NodeId(3)));

    assert_eq!(elect(&mut controller, 1, "lone", 0).0, 0);
    assert_eq!(controller.partition("lone", 0).leader, Some(NodeId(3)));
}

#[test]
fn a_replica_on_a_failed_disk_is_not_elected() {
    let mut controller = controller();
    let mut registration = TestController::registration_of(3, 2);
    let failed = registration.log_dirs.clone();
    registration.log_dirs.push(DirectoryId([77; 16]));
    controller.handle(&registration);
    controller.beat(3);

    let mut heartbeat = controller.heartbeat_of(3);
    heartbeat.offline_log_dirs = failed;
    controller.handle(&heartbeat);
    assert_eq!(elect(&mut controller, 1, "lone", 0).0, 83);
}
