//! Codes and words as Kafka gives them.

use ottla_base::types::DirectoryId;
use ottla_protocol::messages::alter_partition_reassignments_request::ReassignableTopic;
use ottla_protocol::messages::alter_partition_request::{
    AlterPartitionRequest, BrokerState, PartitionData, TopicData,
};

use super::*;
use crate::testing::TestController;

fn nodes(ids: &[i32]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

/// The controller has a node of its own, since it never fences the broker in its process.
fn four_brokers() -> TestController {
    let mut controller = TestController::with_brokers(4);
    controller.settings.node = NodeId(100);
    controller.begin_term();
    controller.hear_all();
    controller
}

fn controller() -> TestController {
    let mut controller = four_brokers();
    controller.create("t", &[&[1, 2]]);
    controller
}

fn move_to(controller: &mut TestController, index: i32, replicas: Option<&[i32]>) -> (i16, String) {
    let replicas = replicas.map(<[i32]>::to_vec);
    let partitions = vec![ReassignablePartition { partition_index: index, replicas }];
    let request = AlterPartitionReassignmentsRequest {
        topics: vec![ReassignableTopic { name: Text::new("t"), partitions }],
        ..AlterPartitionReassignmentsRequest::default()
    };
    let response = controller.handle(&request);
    let result = &response.responses[0].partitions[0];
    (result.error_code, result.error_message.as_deref().unwrap_or_default().to_owned())
}

/// The leader says who is in sync.
fn sync(controller: &mut TestController, isr: &[i32]) -> i16 {
    propose(controller, isr, LeaderRecoveryState::Recovered)
}

fn propose(controller: &mut TestController, isr: &[i32], recovery: LeaderRecoveryState) -> i16 {
    let partition = controller.partition("t", 0);
    let member = |&id: &i32| BrokerState { broker_id: id, broker_epoch: controller.epoch(id) };
    let proposal = PartitionData {
        leader_epoch: partition.leader_epoch.0,
        partition_epoch: partition.partition_epoch,
        new_isr_with_epochs: isr.iter().map(member).collect(),
        leader_recovery_state: recovery.to_wire(),
        ..PartitionData::default()
    };
    let broker_id = partition.leader.unwrap().0;
    let request = AlterPartitionRequest {
        broker_id,
        broker_epoch: controller.epoch(broker_id),
        topics: vec![TopicData { topic_id: controller.topic("t").id, partitions: vec![proposal] }],
    };
    controller.handle(&request).topics[0].partitions[0].error_code
}

fn moving(controller: &mut TestController) -> Vec<(Vec<i32>, Vec<i32>, Vec<i32>)> {
    let response = controller.handle(&ListPartitionReassignmentsRequest::default());
    let partitions = response.topics.into_iter().flat_map(|topic| topic.partitions);
    partitions.map(|it| (it.replicas, it.adding_replicas, it.removing_replicas)).collect()
}

#[test]
fn a_partition_moves_when_its_new_replicas_are_in_sync() {
    let mut controller = controller();
    assert_eq!(move_to(&mut controller, 0, Some(&[3, 4])), (0, String::new()));
    assert_eq!(moving(&mut controller), [(vec![3, 4, 1, 2], vec![3, 4], vec![1, 2])]);
    assert_eq!(controller.partition("t", 0).leader, Some(NodeId(1)));
    assert_eq!(sync(&mut controller, &[1, 2, 3]), 0);
    assert_eq!(sync(&mut controller, &[1, 2, 3, 4]), ErrorCode::NewLeaderElected.code());
    let moved = controller.partition("t", 0);
    assert_eq!((&moved.replicas, &moved.isr), (&nodes(&[3, 4]), &nodes(&[3, 4])));
    assert_eq!((moved.leader, moved.is_reassigning()), (Some(NodeId(3)), false));
    assert_eq!(moved.directories, [103, 104].map(|id| DirectoryId([id; 16])));
    assert_eq!(moving(&mut controller), []);
}

#[test]
fn another_order_takes_effect_at_once() {
    let mut controller = controller();
    let before = controller.partition("t", 0).leader_epoch;
    assert_eq!(move_to(&mut controller, 0, Some(&[2, 1])).0, 0);
    let partition = controller.partition("t", 0);
    assert_eq!((partition.replicas, partition.leader), (nodes(&[2, 1]), Some(NodeId(1))));
    assert_eq!((partition.leader_epoch, partition.adding_replicas), (before, vec![]));
    assert_eq!(move_to(&mut controller, 0, Some(&[2])).0, 0);
    let partition = controller.partition("t", 0);
    assert_eq!((partition.replicas, partition.leader), (nodes(&[2]), Some(NodeId(2))));
}

#[test]
fn a_move_that_is_cancelled_leaves_the_old_replicas() {
    let mut controller = controller();
    assert_eq!(move_to(&mut controller, 0, None), (85, String::new()));
    move_to(&mut controller, 0, Some(&[3, 4]));
    sync(&mut controller, &[1, 2, 3]);
    assert_eq!(move_to(&mut controller, 0, None), (0, String::new()));
    let partition = controller.partition("t", 0);
    assert_eq!((&partition.replicas, &partition.isr), (&nodes(&[1, 2]), &nodes(&[1, 2])));
    assert!(!partition.is_reassigning());
    assert_eq!(partition.directories, [101, 102].map(|id| DirectoryId([id; 16])));
}

#[test]
fn a_move_can_change_its_mind() {
    let mut controller = controller();
    move_to(&mut controller, 0, Some(&[3, 4]));
    assert_eq!(move_to(&mut controller, 0, Some(&[1, 3])).0, 0);
    assert_eq!(moving(&mut controller), [(vec![1, 3, 2], vec![3], vec![2])]);
    assert_eq!(move_to(&mut controller, 0, None).0, 0);
    assert_eq!(controller.partition("t", 0).replicas, nodes(&[1, 2]));
}

#[test]
fn a_move_is_not_cancelled_when_only_the_new_replicas_are_complete() {
    let mut controller = controller();
    move_to(&mut controller, 0, Some(&[3, 4]));
    sync(&mut controller, &[1, 3]);
    let topic = std::sync::Arc::make_mut(
        controller.image.topics.get_mut(&controller.topic("t").id.clone()).unwrap(),
    );
    let partition = std::sync::Arc::make_mut(topic.partitions.get_mut(&0).unwrap());
    (partition.isr, partition.leader) = (nodes(&[3]), Some(NodeId(3)));
    let (code, message) = move_to(&mut controller, 0, None);
    assert_eq!(code, 39, "{message}");
    controller.configure("t", "unclean.leader.election.enable", "true");
    assert_eq!(move_to(&mut controller, 0, None).0, 0);
    let partition = controller.partition("t", 0);
    assert_eq!((partition.leader, partition.isr), (Some(NodeId(1)), nodes(&[1])));
    assert_eq!(partition.leader_recovery_state, LeaderRecoveryState::Recovering);
}

#[test]
fn moves_that_cannot_be_are_refused() {
    let mut controller = controller();
    let no_broker =
        "The manual partition assignment includes broker 9, but no such broker is registered.";
    assert_eq!(move_to(&mut controller, 0, Some(&[9])), (39, no_broker.into()));
    assert_eq!(move_to(&mut controller, 0, Some(&[])).0, 39);
    assert_eq!(move_to(&mut controller, 0, Some(&[3, 3])).0, 39);
    assert_eq!(
        move_to(&mut controller, 7, Some(&[3])),
        (3, "Unable to find partition t:7.".into())
    );
    let partitions =
        vec![ReassignablePartition { partition_index: 0, replicas: Some(vec![1, 2, 3]) }];
    let request = AlterPartitionReassignmentsRequest {
        allow_replication_factor_change: false,
        topics: vec![ReassignableTopic { name: Text::new("t"), partitions }],
        ..AlterPartitionReassignmentsRequest::default()
    };
    let refused = controller.handle(&request).responses[0].partitions[0].clone();
    assert_eq!(refused.error_code, ErrorCode::InvalidReplicationFactor.code());
    assert_eq!(
        refused.error_message.as_deref(),
        Some("The replication factor is changed from 2 to 3")
    );
}

/// A partition that grows from broker 1 to brokers 1, 2 and 3, of which 3 is not in sync yet.
fn half_grown() -> TestController {
    let mut controller = four_brokers();
    controller.create("t", &[&[1]]);
    controller.configure("t", "min.insync.replicas", "2");
    assert_eq!(move_to(&mut controller, 0, Some(&[1, 2, 3])).0, 0);
    assert_eq!(sync(&mut controller, &[1, 2]), 0);
    controller
}

/// Lets the sessions of all other brokers end.
fn keep_alive(controller: &mut TestController, ids: &[i32]) {
    for _ in 0..10 {
        controller.beat_all(ids);
        controller.pass(1);
    }
}

fn assert_cancellation_refused(controller: &mut TestController) {
    let before = controller.partition("t", 0);
    assert_eq!(move_to(controller, 0, None).0, ErrorCode::InvalidReplicaAssignment.code());
    assert_eq!(controller.partition("t", 0), before);
}

#[test]
fn a_move_is_not_cancelled_in_favour_of_a_dead_replica() {
    // Broker 1 stays eligible if broker 2 takes over, and in the ISR if nobody does.
    for alive in [&[2, 3, 4][..], &[3, 4]] {
        let mut controller = half_grown();
        keep_alive(&mut controller, alive);
        assert!(controller.partition("t", 0).complete_replicas().any(|id| id == NodeId(1)));
        assert_cancellation_refused(&mut controller);

        controller.beat(1);
        assert_eq!(move_to(&mut controller, 0, None).0, 0);
        let partition = controller.partition("t", 0);
        assert_eq!((partition.replicas, partition.leader), (nodes(&[1]), Some(NodeId(1))));
    }
}

#[test]
fn a_move_is_not_cancelled_before_a_new_controller_has_heard_the_leader() {
    let mut controller = half_grown();
    controller.begin_term();
    assert_cancellation_refused(&mut controller);

    controller.beat(1);
    assert_eq!(move_to(&mut controller, 0, None).0, 0);
}

#[test]
fn a_move_is_not_cancelled_while_a_restarted_leader_waits_for_the_new_replica() {
    let mut controller = half_grown();
    assert_eq!(propose(&mut controller, &[1, 2], LeaderRecoveryState::Recovering), 0);
    assert_cancellation_refused(&mut controller);

    assert_eq!(sync(&mut controller, &[1, 2]), 0);
    assert_eq!(move_to(&mut controller, 0, None).0, 0);
}

#[test]
fn a_new_replica_that_lags_is_not_removed_without_a_leader() {
    let mut controller = controller();
    move_to(&mut controller, 0, Some(&[3, 4]));
    keep_alive(&mut controller, &[3, 4]);

    assert_cancellation_refused(&mut controller);
}

#[test]
fn a_move_that_replaces_another_keeps_its_complete_replicas_without_a_live_leader() {
    for wanted in [&[1][..], &[1, 4], &[4]] {
        let mut controller = half_grown();
        keep_alive(&mut controller, &[3, 4]);
        assert_eq!(move_to(&mut controller, 0, Some(wanted)).0, 0);
        assert!(controller.partition("t", 0).removing_replicas.contains(&NodeId(2)));

        controller.beat(2);
        assert_eq!(controller.partition("t", 0).leader, Some(NodeId(2)));
    }
}

#[test]
fn a_move_to_a_fenced_member_of_the_isr_waits_for_it() {
    for allows_unclean in ["false", "true"] {
        let mut controller = controller();
        controller.configure("t", "unclean.leader.election.enable", allows_unclean);
        keep_alive(&mut controller, &[3, 4]);
        assert_eq!(move_to(&mut controller, 0, Some(&[2])).0, 0);
        assert_eq!(moving(&mut controller), [(vec![2, 1], vec![], vec![1])]);

        controller.beat(2);
        let partition = controller.partition("t", 0);
        assert_eq!((partition.replicas, partition.leader), (nodes(&[2]), Some(NodeId(2))));
    }
}

#[test]
fn a_move_ends_with_the_first_heartbeat_of_its_new_leader() {
    let mut controller = controller();
    move_to(&mut controller, 0, Some(&[3]));
    controller.begin_term();
    controller.beat(1);
    assert_eq!(sync(&mut controller, &[1, 2, 3]), 0);
    assert_eq!(controller.partition("t", 0).leader, Some(NodeId(1)));

    controller.beat(3);
    let partition = controller.partition("t", 0);
    assert_eq!((partition.replicas, partition.leader), (nodes(&[3]), Some(NodeId(3))));
}

#[test]
fn a_leader_that_an_unclean_cancellation_removes_is_not_the_last_resort() {
    let mut controller = half_grown();
    controller.configure("t", "unclean.leader.election.enable", "true");
    keep_alive(&mut controller, &[2, 3, 4]);

    assert_eq!(move_to(&mut controller, 0, None).0, 0);
    let partition = controller.partition("t", 0);
    assert_eq!((partition.leader, partition.last_known_elr), (None, nodes(&[1])));
}

#[test]
fn a_move_that_is_taken_back_uncleanly_has_its_first_replica_alone_in_sync() {
    let controller = controller();
    let partition = PartitionRegistration {
        replicas: nodes(&[3, 1, 2]),
        directories: vec![DirectoryId([7; 16]); 3],
        isr: nodes(&[3]),
        adding_replicas: nodes(&[3]),
        removing_replicas: nodes(&[2]),
        ..controller.partition("t", 0)
    };
    let target = reverted((controller.topic("t"), 0), &partition, true).unwrap();
    let state = (target.isr, target.leader_recovery_state);
    assert_eq!(state, (nodes(&[1]), LeaderRecoveryState::Recovering));
}

#[test]
fn an_unclean_election_prefers_a_replica_that_lags_to_one_that_is_being_added() {
    let mut controller = controller();
    controller.configure("t", "unclean.leader.election.enable", "true");
    assert_eq!(sync(&mut controller, &[1]), 0);
    assert_eq!(move_to(&mut controller, 0, Some(&[3, 2])).0, 0);

    controller.pass(5);
    controller.beat_all(&[2, 3, 4]);
    controller.pass(4);
    assert_eq!(controller.partition("t", 0).leader, Some(NodeId(2)));
}
