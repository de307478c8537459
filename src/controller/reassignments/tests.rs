//! Codes and words as Kafka gives them.

use super::*;
use crate::controller::testing::TestController;
use crate::protocol::messages::alter_partition_reassignments_request::ReassignableTopic;
use crate::protocol::messages::alter_partition_request::{
    AlterPartitionRequest, BrokerState, PartitionData, TopicData,
};
use crate::types::DirectoryId;

fn nodes(ids: &[i32]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

fn controller() -> TestController {
    let mut controller = TestController::with_brokers(4);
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
    let partition = controller.partition("t", 0);
    let member = |&id: &i32| BrokerState { broker_id: id, broker_epoch: controller.epoch(id) };
    let proposal = PartitionData {
        leader_epoch: partition.leader_epoch.0,
        partition_epoch: partition.partition_epoch,
        new_isr_with_epochs: isr.iter().map(member).collect(),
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

#[test]
fn a_leader_that_was_moved_away_is_not_the_last_resort() {
    let mut controller = TestController::with_brokers(3);
    controller.create("t", &[&[2]]);
    controller.configure("t", "flush.messages", "100");
    move_to(&mut controller, 0, Some(&[3]));
    // A new controller has not heard broker 3 yet, so the move ends without a leader.
    controller.begin_term();
    controller.beat(2);
    sync(&mut controller, &[2, 3]);
    assert_eq!(controller.partition("t", 0).leader, None);
    // After a crash broker 3 may lack records, but broker 2 has none any more.
    controller.start(3, 2);
    assert_eq!(controller.partition("t", 0).leader, Some(NodeId(3)));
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
