use ottla_base::types::{IncarnationId, LeaderEpoch};
use ottla_metadata::record::MetadataVersion;
use ottla_metadata::topic::{DIRECTORY_UNASSIGNED, LeaderRecoveryState, PartitionRegistration};
use ottla_protocol::messages::allocate_producer_ids_request::AllocateProducerIdsRequest;
use ottla_protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use ottla_protocol::messages::create_topics_request::{CreatableTopic, CreateTopicsRequest};
use ottla_protocol::messages::feature_level_record::FeatureLevelRecord;
use ottla_protocol::messages::partition_change_record::PartitionChangeRecord;
use ottla_protocol::wire::Text;

use super::*;
use crate::testing::TestController;

const ME: NodeId = NodeId(1);

fn controller() -> TestController {
    let mut controller = TestController::with_broker();
    let topics = ["durable", "relaxed"].map(|name| CreatableTopic {
        name: Text::new(name),
        num_partitions: 1,
        replication_factor: 1,
        ..CreatableTopic::default()
    });
    let request =
        CreateTopicsRequest { topics: topics.to_vec(), timeout_ms: 1, validate_only: false };
    controller.handle(&request);
    let record = ottla_protocol::messages::config_record::ConfigRecord {
        resource_type: ottla_metadata::image::ConfigResource::TOPIC,
        resource_name: Text::new("relaxed"),
        name: Text::new("flush.messages"),
        value: Some(Text::new("1000")),
    };
    controller.image.apply(&record.into(), 0).unwrap();
    controller
}

fn partition(controller: &TestController, topic: &str) -> PartitionRegistration {
    (**controller.topic(topic).partition(0).unwrap()).clone()
}

/// Says the epoch of the new incarnation.
fn restart(controller: &mut TestController, incarnation: u8, stopped_in: i64) -> i64 {
    let registration = TestController::registration(incarnation);
    let previous_broker_epoch = stopped_in;
    let registration = BrokerRegistrationRequest { previous_broker_epoch, ..registration };
    let epoch = controller.handle(&registration).broker_epoch;
    let too_early = BrokerHeartbeatRequest {
        current_metadata_offset: epoch - 1,
        ..TestController::heartbeat(epoch)
    };
    assert!(controller.handle(&too_early).is_fenced);
    assert!(controller.image.broker(ME).unwrap().fenced, "fenced until its logs are open");
    assert_eq!(partition(controller, "durable").leader, None);
    assert!(!controller.handle(&TestController::heartbeat(epoch)).is_fenced);
    epoch
}

fn epoch_of(controller: &TestController) -> i64 {
    controller.image.broker(ME).unwrap().epoch.0
}

#[test]
fn a_restart_after_a_crash_keeps_what_was_durable_and_bumps_the_epoch() {
    let mut controller = controller();
    let first = epoch_of(&controller);
    let epoch = restart(&mut controller, 2, -1);
    assert!(epoch > first, "the epoch is the offset of the registration");
    let durable = partition(&controller, "durable");
    assert_eq!((durable.leader, durable.isr.clone()), (Some(ME), vec![ME]));
    assert!(durable.leader_epoch > LeaderEpoch(0));
    assert_eq!(durable.leader_recovery_state, LeaderRecoveryState::Recovered);
    assert!(durable.elr.is_empty() && durable.last_known_elr.is_empty());
    // The broker may have lost acknowledged records, but there is no other replica.
    let relaxed = partition(&controller, "relaxed");
    assert_eq!(
        (relaxed.leader, relaxed.leader_recovery_state),
        (Some(ME), LeaderRecoveryState::Recovering)
    );
}

#[test]
fn a_clean_stop_hands_over_and_a_clean_start_takes_back() {
    let mut controller = controller();
    let epoch = epoch_of(&controller);
    let stop = BrokerHeartbeatRequest { want_shut_down: true, ..TestController::heartbeat(epoch) };
    assert!(controller.handle(&stop).should_shut_down);
    assert!(controller.image.broker(ME).unwrap().fenced);
    let stopped = partition(&controller, "relaxed");
    assert_eq!((stopped.leader, stopped.isr, stopped.elr), (None, vec![ME], vec![]));
    restart(&mut controller, 2, epoch);
    let back = partition(&controller, "relaxed");
    assert_eq!(
        (back.leader, back.leader_recovery_state),
        (Some(ME), LeaderRecoveryState::Recovered)
    );
    assert_eq!(back.leader_epoch, LeaderEpoch(2), "gone and back");
}

#[test]
fn a_disk_from_before_the_last_start_may_lack_records() {
    let mut controller = controller();
    let backed_up = epoch_of(&controller);
    restart(&mut controller, 2, backed_up);
    restart(&mut controller, 3, backed_up);
    let state = partition(&controller, "durable").leader_recovery_state;
    assert_eq!(state, LeaderRecoveryState::Recovering);
}

#[test]
fn a_replica_whose_directory_is_not_known_may_have_been_on_a_replaced_disk() {
    let [first, second, third] = [101, 102, 103].map(|id| DirectoryId([id; 16]));
    for (log_dirs, state) in [
        (vec![first, second], LeaderRecoveryState::Recovered),
        (vec![first], LeaderRecoveryState::Recovering),
        // The third may replace one that has failed, and so has left the registration.
        (vec![first, second, third], LeaderRecoveryState::Recovering),
    ] {
        let mut controller = TestController::with_broker();
        let start = |controller: &mut TestController, incarnation, log_dirs| {
            let registration = TestController::registration(incarnation);
            let registered =
                controller.handle(&BrokerRegistrationRequest { log_dirs, ..registration });
            controller.handle(&TestController::heartbeat(registered.broker_epoch));
        };
        start(&mut controller, 2, vec![first, second]);
        let (name, num_partitions, replication_factor) = (Text::new("new"), 1, 1);
        let topic =
            CreatableTopic { name, num_partitions, replication_factor, ..Default::default() };
        let topics = vec![topic];
        controller.handle(&CreateTopicsRequest { topics, timeout_ms: 1, validate_only: false });
        assert_eq!(partition(&controller, "new").directories, [DIRECTORY_UNASSIGNED]);
        start(&mut controller, 3, log_dirs);
        assert_eq!(partition(&controller, "new").leader_recovery_state, state);
    }
}

#[test]
fn the_same_incarnation_again_keeps_its_epoch() {
    let mut controller = controller();
    let (before, epoch) = (partition(&controller, "durable"), epoch_of(&controller));
    assert_eq!(controller.handle(&TestController::registration(1)).broker_epoch, epoch);
    assert_eq!(partition(&controller, "durable"), before);
    assert!(!controller.image.broker(ME).unwrap().fenced);
}

#[test]
fn registrations_that_cannot_be_are_refused() {
    let good = TestController::registration(2);
    let other_broker = BrokerRegistrationRequest { broker_id: 2, ..good.clone() };
    let reserved = BrokerRegistrationRequest { log_dirs: vec![DirectoryId::ZERO], ..good.clone() };
    let cluster_id = Text::new("another");
    let other_cluster = BrokerRegistrationRequest { cluster_id, ..good.clone() };
    let no_features = BrokerRegistrationRequest { features: vec![], ..good };
    let table = [
        (other_broker, ErrorCode::InvalidRegistration),
        (reserved, ErrorCode::InvalidRegistration),
        (other_cluster, ErrorCode::InconsistentClusterId),
        (no_features, ErrorCode::UnsupportedVersion),
    ];
    for (registration, error) in table {
        let mut controller = controller();
        let before = controller.image.clone();
        let refused = controller.handle(&registration);
        assert_eq!((refused.error_code, refused.broker_epoch), (error.code(), -1));
        assert_eq!(controller.image, before);
    }
    let stale = controller().handle(&TestController::heartbeat(-5));
    assert_eq!(stale.error_code, ErrorCode::StaleBrokerEpoch.code());
}

#[test]
fn producer_ids_come_in_blocks_that_never_overlap() {
    let mut controller = controller();
    let (broker_id, broker_epoch) = (ME.0, epoch_of(&controller));
    for first in [0, 1000, 2000] {
        let block = controller.handle(&AllocateProducerIdsRequest { broker_id, broker_epoch });
        assert_eq!((block.producer_id_start, block.producer_id_len), (first, 1000));
    }
    let stale = controller.handle(&AllocateProducerIdsRequest { broker_id, broker_epoch: -5 });
    assert_eq!(stale.error_code, ErrorCode::StaleBrokerEpoch.code());
    assert_eq!(controller.image.next_producer_id, 3000);
}

#[test]
fn a_later_restore_of_the_same_point_hands_out_other_producer_ids() {
    let first_blocks = |delay_secs| {
        let mut controller = controller();
        let restored = [("restore.producer.id.min".into(), "5000".into())];
        let cluster = ottla_metadata::image::ConfigResource::all_brokers();
        controller.image.configs.insert(cluster, std::sync::Arc::new(restored.into()));
        controller.image.next_producer_id = 5000;
        controller.pass(delay_secs);

        let request =
            AllocateProducerIdsRequest { broker_id: ME.0, broker_epoch: epoch_of(&controller) };
        [(); 2].map(|()| controller.handle(&request).producer_id_start)
    };

    let [first, second] = first_blocks(1);
    assert!(first >= 5000 && second == first + 1000);
    assert!(first_blocks(2)[0] >= second + 1000);
}

#[test]
fn every_level_of_metadata_writes_records_that_it_reads() {
    for level in 7..=33 {
        let mut controller = controller();
        controller.image.features.insert("metadata.version".into(), level);
        if MetadataVersion(level) < MetadataVersion(23) {
            controller.image.features.remove("eligible.leader.replicas.version");
        }
        restart(&mut controller, 2, -1);
        assert_eq!(partition(&controller, "durable").leader, Some(ME), "at level {level}");
    }
}

#[test]
fn an_id_belongs_to_the_process_that_serves_under_it() {
    let mut controller = TestController::with_brokers(2);
    let mut other = TestController::registration_of(2, 9);
    other.listeners[0].port = 7000;
    let taken = controller.handle(&other);
    assert_eq!(taken.error_code, ErrorCode::DuplicateBrokerRegistration.code());
    let again = controller.handle(&TestController::registration_of(2, 8));
    assert_eq!(again.error_code, 0, "who has its address has taken its place");
    assert!(!controller.beat(2).is_fenced);

    controller.pass(9);
    assert!(controller.image.broker(NodeId(2)).unwrap().fenced);
    assert_eq!(controller.handle(&other).error_code, 0, "the other one is gone");
    other.log_dirs.clear();
    assert_eq!(controller.handle(&other).error_code, ErrorCode::InvalidRegistration.code());
}

#[test]
fn an_unregistered_broker_leaves_its_partitions_to_others() {
    let mut controller = TestController::with_brokers(2);
    controller.create("t", &[&[2, 1]]);
    controller.create("lone", &[&[2]]);
    assert_eq!(controller.handle(&UnregisterBrokerRequest { broker_id: 2 }).error_code, 0);
    assert!(controller.image.broker(NodeId(2)).is_none());
    let shared = controller.partition("t", 0);
    assert_eq!((shared.leader, shared.isr), (Some(ME), vec![ME]));
    let lonely = controller.partition("lone", 0);
    assert_eq!((lonely.leader, lonely.isr), (None, vec![NodeId(2)]), "its disk has all there is");
    let unknown = controller.handle(&UnregisterBrokerRequest { broker_id: 2 });
    assert_eq!(unknown.error_code, ErrorCode::BrokerIdNotRegistered.code());
}

#[test]
fn a_controller_that_will_not_come_back_is_removed_at_the_newest_level_alone() {
    let mut controller = controller();
    let node = ControllerRegistrationRequest {
        controller_id: 5,
        incarnation_id: IncarnationId([5; 16]),
        ..ControllerRegistrationRequest::default()
    };
    controller.handle(&node);
    let remove = |controller: &mut TestController, controller_id| {
        controller.handle(&UnregisterControllerRequest { controller_id }).error_code
    };
    controller.image.features.insert("metadata.version".into(), 32);
    assert_eq!(remove(&mut controller, 5), ErrorCode::UnsupportedVersion.code());
    let newest = FeatureLevelRecord { name: Text::new("metadata.version"), feature_level: 33 };
    controller.image.apply(&newest.into(), 0).unwrap();
    assert_eq!(remove(&mut controller, 6), ErrorCode::ControllerIdNotRegistered.code());
    assert!(controller.image.controllers.contains_key(&NodeId(5)));
    assert_eq!(remove(&mut controller, 5), 0);
    assert!(!controller.image.controllers.contains_key(&NodeId(5)));
}

#[test]
fn a_clean_start_without_a_directory_that_had_failed_takes_its_replicas_out_of_sync() {
    let mut controller = TestController::with_brokers(2);
    controller.create("t", &[&[1, 2]]);
    // The failure has taken the directory out of the registration, while no other replica could lead.
    let failed = PartitionChangeRecord {
        topic_id: controller.topic("t").id,
        partition_id: 0,
        leader: -1,
        directories: Some(vec![DirectoryId([99; 16]), DirectoryId([102; 16])]),
        ..PartitionChangeRecord::default()
    };
    controller.apply(&[failed.into()]);
    // With a heartbeat of the other broker it would leave anyway.
    controller.begin_term();
    let previous_broker_epoch = controller.epoch(1);
    controller.handle(&BrokerRegistrationRequest {
        previous_broker_epoch,
        ..TestController::registration(9)
    });
    assert_eq!(controller.partition("t", 0).complete_replicas().collect::<Vec<_>>(), [NodeId(2)]);
}

#[test]
fn a_broker_that_was_unregistered_comes_back_without_records_and_is_registered_last() {
    let mut controller = TestController::with_brokers(2);
    controller.create("lone", &[&[2]]);
    controller.handle(&UnregisterBrokerRequest { broker_id: 2 });
    let epoch = controller.handle(&TestController::registration_of(2, 9)).broker_epoch;
    assert_eq!(controller.partition("lone", 0).complete_replicas().count(), 0);
    assert_eq!(epoch + 1, controller.image.provenance.end.0);
}

/// Whether broker 2 may still be elected after a crash.
fn is_trusted_after_crash(replicas: &[i32], option: Option<&str>, flush_messages: i64) -> bool {
    let mut controller = TestController::with_brokers(3);
    controller.create("t", &[replicas]);
    controller.configure("t", "min.insync.replicas", "2");
    if let Some(value) = option {
        controller.configure("t", "flush.messages", value);
    }
    let restart = TestController::registration_of(2, 2);
    let records = controller.with_context(|context| {
        restart_changes(context, &BrokerRegistrationRequest { flush_messages, ..restart })
    });
    controller.apply(&records);
    controller.partition("t", 0).complete_replicas().any(|id| id == NodeId(2))
}

#[test]
fn a_crashed_broker_is_judged_by_its_own_syncs() {
    assert!(is_trusted_after_crash(&[1, 2, 3], None, 1));
    assert!(!is_trusted_after_crash(&[1, 2, 3], None, 1000), "its own file relaxes them");
    assert!(is_trusted_after_crash(&[1, 2, 3], Some("1"), 1000));
    assert!(!is_trusted_after_crash(&[1, 2, 3], Some("1000"), 1));
    assert!(is_trusted_after_crash(&[1, 2], None, 1000), "the last two compare their logs");
}

#[test]
fn a_crashed_broker_of_kafka_is_never_trusted() {
    assert!(!is_trusted_after_crash(&[1, 2, 3], Some("1"), -1));
    assert!(!is_trusted_after_crash(&[1, 2], None, -1));
}

/// The code that another process of broker 2 gets, with the same addresses.
fn register_twin(controller: &TestController, directory: u8) -> i16 {
    let log_dirs = vec![DirectoryId([directory; 16])];
    let twin = BrokerRegistrationRequest { log_dirs, ..TestController::registration_of(2, 7) };
    controller.clone().handle(&twin).error_code
}

#[test]
fn a_connected_broker_keeps_its_id_until_it_misses_heartbeats() {
    let duplicate = ErrorCode::DuplicateBrokerRegistration.code();
    let mut controller = TestController::with_brokers(2);
    controller.sessions.follow_connections(|_| true);
    controller.pass(4);
    assert_eq!([102, 200].map(|disk| register_twin(&controller, disk)), [duplicate; 2]);
    controller.pass(1);
    assert_eq!(register_twin(&controller, 102), 0, "its machine may have lost its power");
    let local = controller.handle(&TestController::registration(7));
    assert_eq!(local.error_code, duplicate, "the controller's own process lives");
}

#[test]
fn a_restart_after_a_kill_does_not_wait_for_the_session() {
    let mut controller = TestController::with_brokers(2);
    controller.sessions.follow_connections(|_| false);
    assert_eq!(register_twin(&controller, 102), 0);
    controller.begin_term();
    assert_eq!(register_twin(&controller, 102), 0);
    let on_other_disk = register_twin(&controller, 200);
    assert_eq!(on_other_disk, ErrorCode::DuplicateBrokerRegistration.code(), "it may be a twin");
}
