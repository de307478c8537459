use std::sync::Arc;

use ottla_base::types::TopicId;
use ottla_protocol::messages::alter_partition_request::TopicData as Requested;
use ottla_protocol::messages::partition_record::PartitionRecord;
use ottla_protocol::messages::topic_record::TopicRecord;
use ottla_protocol::wire::Text;

use super::*;
use crate::testing::{TestController, broker};

const TOPIC: TopicId = TopicId([7; 16]);

/// Brokers 1 to 4, and a partition on the first three that 1 leads in epoch 5, alone in sync with 2.
fn controller() -> TestController {
    let mut controller = TestController::empty();
    for id in 1..=4 {
        controller.image.brokers.insert(NodeId(id), Arc::new(broker(id)));
    }
    let topic = TopicRecord { name: Text::new("t"), topic_id: TOPIC };
    controller.image.apply(&topic.into(), 0).unwrap();
    let partition = PartitionRecord {
        partition_id: 0,
        topic_id: TOPIC,
        replicas: vec![1, 2, 3],
        isr: vec![1, 2],
        leader: 1,
        leader_epoch: 5,
        partition_epoch: 9,
        ..PartitionRecord::default()
    };
    controller.image.apply(&partition.into(), 0).unwrap();
    controller.hear_all();
    controller
}

/// Of broker 1, with members and their epochs.
fn proposal(isr: &[(i32, i64)]) -> Proposal {
    let member = |&(broker_id, broker_epoch): &(i32, i64)| BrokerState { broker_id, broker_epoch };
    Proposal {
        leader_epoch: 5,
        partition_epoch: 9,
        new_isr_with_epochs: isr.iter().map(member).collect(),
        ..Proposal::default()
    }
}

fn request(broker_id: i32, partitions: Vec<Proposal>) -> AlterPartitionRequest {
    let topics = vec![Requested { topic_id: TOPIC, partitions }];
    AlterPartitionRequest { broker_id, broker_epoch: i64::from(broker_id), topics }
}

fn alter(controller: &mut TestController, proposal: Proposal) -> PartitionData {
    let response = controller.handle(&request(1, vec![proposal]));
    response.topics[0].partitions[0].clone()
}

#[test]
fn a_caught_up_replica_joins_and_the_answer_has_the_new_state() {
    let mut controller = controller();
    let joined = alter(&mut controller, proposal(&[(1, 1), (2, 2), (3, 3)]));
    assert_eq!((joined.error_code, &joined.isr[..]), (0, &[1, 2, 3][..]));
    assert_eq!((joined.leader_id, joined.leader_epoch, joined.partition_epoch), (1, 5, 10));
    let partition = controller.topic("t").partition(0).unwrap();
    assert_eq!((partition.partition_epoch, partition.isr.len()), (10, 3));

    let again = alter(&mut controller, proposal(&[(1, 1), (2, 2)]));
    assert_eq!(
        again.error_code,
        ErrorCode::InvalidUpdateVersion.code(),
        "the state it knew is gone"
    );
}

#[test]
fn what_cannot_be_is_refused_with_kafkas_codes() {
    let good = || proposal(&[(1, 1), (2, 2), (3, 3)]);
    use ErrorCode::*;
    let table = [
        (Proposal { partition_index: 1, ..good() }, UnknownTopicOrPartition),
        (Proposal { leader_epoch: 6, ..good() }, NotController),
        (Proposal { partition_epoch: 10, ..good() }, NotController),
        (Proposal { leader_epoch: 4, ..good() }, FencedLeaderEpoch),
        (Proposal { partition_epoch: 8, ..good() }, InvalidUpdateVersion),
        (proposal(&[(1, 1), (4, 4)]), InvalidRequest),
        (proposal(&[(1, 1), (1, 1)]), InvalidRequest),
        (proposal(&[(2, 2), (3, 3)]), InvalidRequest),
        (proposal(&[]), InvalidRequest),
        (Proposal { leader_recovery_state: 1, ..good() }, InvalidRequest),
        (Proposal { leader_recovery_state: 1, ..proposal(&[(1, 1)]) }, InvalidRequest),
        (Proposal { leader_recovery_state: 2, ..good() }, InvalidRequest),
    ];
    for (proposal, error) in table {
        let mut controller = controller();
        let before = controller.image.clone();
        assert_eq!(
            alter(&mut controller, proposal.clone()).error_code,
            error.code(),
            "{proposal:?}"
        );
        assert_eq!(controller.image, before);
    }
    let answer = controller().handle(&request(2, vec![good()]));
    assert_eq!(answer.topics[0].partitions[0].error_code, InvalidRequest.code(), "2 does not lead");
    let stale = AlterPartitionRequest { broker_epoch: 7, ..request(1, vec![good()]) };
    assert_eq!(controller().handle(&stale).error_code, StaleBrokerEpoch.code());
    let mut unknown = request(1, vec![good()]);
    unknown.topics[0].topic_id = TopicId([8; 16]);
    let answer = controller().handle(&unknown);
    assert_eq!(answer.topics[0].partitions[0].error_code, UnknownTopicId.code());
}

#[test]
fn who_is_away_does_not_join_but_may_stay() {
    for (fenced, in_controlled_shutdown) in [(true, false), (false, true)] {
        for (away, error) in [(2, ErrorCode::None), (3, ErrorCode::IneligibleReplica)] {
            let mut controller = controller();
            let registration = ottla_metadata::image::BrokerRegistration {
                fenced,
                in_controlled_shutdown,
                ..broker(away)
            };
            controller.image.brokers.insert(NodeId(away), Arc::new(registration));
            let altered = alter(&mut controller, proposal(&[(1, 1), (2, 2), (3, 3)]));
            assert_eq!(altered.error_code, error.code(), "{away} is away");
        }
    }
}

#[test]
fn partitions_of_one_request_stand_for_themselves() {
    let mut controller = controller();
    let good = || proposal(&[(1, 1)]);
    let proposals = vec![Proposal { partition_index: 3, ..good() }, good(), good()];
    let answer = controller.handle(&request(1, proposals));
    let codes: Vec<i16> = answer.topics[0].partitions.iter().map(|it| it.error_code).collect();
    let twice = ErrorCode::InvalidRequest.code();
    assert_eq!(codes, [ErrorCode::UnknownTopicOrPartition.code(), 0, twice]);
    assert_eq!(controller.topic("t").partition(0).unwrap().isr, [NodeId(1)]);
}

#[test]
fn version_2_has_no_epochs() {
    let proposal = Proposal { new_isr: vec![1, 2, 3], ..proposal(&[]) };
    assert_eq!(alter(&mut controller(), proposal).error_code, 0);
}

#[test]
fn a_leader_that_completes_its_own_removal_hears_of_the_next_one() {
    let mut controller = controller();
    let topic = Arc::make_mut(controller.image.topics.get_mut(&TOPIC).unwrap());
    let partition = Arc::make_mut(topic.partitions.get_mut(&0).unwrap());
    (partition.adding_replicas, partition.removing_replicas) = (vec![NodeId(3)], vec![NodeId(1)]);
    let done = alter(&mut controller, proposal(&[(1, 1), (2, 2), (3, 3)]));
    assert_eq!(done.error_code, ErrorCode::NewLeaderElected.code());
    let partition = controller.topic("t").partition(0).unwrap();
    assert_eq!((partition.leader, partition.replicas.len()), (Some(NodeId(2)), 2));
    assert!(!partition.is_reassigning());
}

#[test]
fn a_proposal_that_was_refused_is_not_accepted_later() {
    let mut controller = controller();
    let refused = alter(&mut controller, proposal(&[(1, 1), (2, 2), (3, 2)]));
    assert_eq!(refused.error_code, ErrorCode::IneligibleReplica.code());
    let late = alter(&mut controller, proposal(&[(1, 1), (2, 2), (3, 3)]));
    assert_eq!(late.error_code, ErrorCode::InvalidUpdateVersion.code());
    let partition = controller.topic("t").partition(0).unwrap();
    assert_eq!((partition.leader_epoch.0, partition.isr.len()), (5, 2));
}

#[test]
fn a_leader_that_recovers_is_alone_in_sync() {
    use ottla_protocol::messages::partition_change_record::PartitionChangeRecord;
    let mut controller = controller();
    let (isr, leader_recovery_state) = (Some(vec![1]), 1);
    let unclean = PartitionChangeRecord {
        topic_id: TOPIC,
        partition_id: 0,
        isr,
        leader_recovery_state,
        ..Default::default()
    };
    controller.image.apply(&unclean.into(), 0).unwrap();
    let recovering = |isr| Proposal { partition_epoch: 10, leader_recovery_state, ..proposal(isr) };
    let refused = alter(&mut controller, recovering(&[(1, 1), (2, 2)]));
    assert_eq!(refused.error_code, ErrorCode::InvalidRequest.code());
    assert_eq!(alter(&mut controller, recovering(&[(1, 1)])).error_code, 0);
}

#[test]
fn a_leader_hands_over_to_a_complete_replica_and_to_no_other() {
    let mut controller = controller();
    let to = |successor_id| Proposal { successor_id, ..proposal(&[(1, 1), (2, 2)]) };
    for wrong in [1, 3, 4] {
        assert_eq!(alter(&mut controller, to(wrong)).error_code, ErrorCode::InvalidRequest.code());
    }
    controller.begin_term();
    let unheard = alter(&mut controller, to(2)).error_code;
    assert_eq!(unheard, ErrorCode::OperationNotAttempted.code());
    controller.hear_all();
    assert_eq!(alter(&mut controller, to(2)).error_code, ErrorCode::NewLeaderElected.code());
    let partition = controller.partition("t", 0);
    assert_eq!((partition.leader, partition.isr.len()), (Some(NodeId(2)), 2));
}

#[test]
fn a_leader_that_hands_over_to_an_eligible_replica_becomes_eligible() {
    let mut controller = controller();
    controller.configure("t", "min.insync.replicas", "2");
    assert_eq!(alter(&mut controller, proposal(&[(1, 1)])).error_code, 0);
    let to_eligible = Proposal { successor_id: 2, partition_epoch: 10, ..proposal(&[(1, 1)]) };
    assert_eq!(alter(&mut controller, to_eligible).error_code, ErrorCode::NewLeaderElected.code());
    let PartitionRegistration { leader, isr, elr, .. } = controller.partition("t", 0);
    assert_eq!((leader, isr, elr), (Some(NodeId(2)), vec![NodeId(2)], vec![NodeId(1)]));
}
