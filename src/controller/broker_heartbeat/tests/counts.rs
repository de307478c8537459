//! What heartbeats, failovers and restarts cost the controller of a large cluster.

use ottla_base::limits::work_count::WorkCount;
use ottla_base::types::TopicId;
use ottla_metadata::topic::{PartitionRegistration, Topic};

use super::*;

const TOPIC_PARTITIONS: i32 = 1000;

/// Each partition has three replicas. They are put into the image, because records would take long.
fn cluster(brokers: i32, partitions: i32) -> TestController {
    let mut controller = TestController::with_brokers(brokers);
    let registration = |index: i32| {
        let replicas: Vec<_> = (0..3).map(|rank| NodeId((index + rank) % brokers + 1)).collect();
        let leader = Some(replicas[0]);
        Arc::new(PartitionRegistration {
            isr: replicas.clone(),
            replicas,
            leader,
            ..Default::default()
        })
    };
    let all = (0..TOPIC_PARTITIONS).map(|index| (index, registration(index))).collect();
    let template = Topic { name: "".into(), id: TopicId::ZERO, partitions: all };
    for number in 1..=partitions / TOPIC_PARTITIONS {
        let topic = Topic {
            name: format!("t{number}").into(),
            id: TopicId([number as u8; 16]),
            ..template.clone()
        };
        controller.image.topic_ids.insert(topic.name.clone(), topic.id);
        controller.image.topics.insert(topic.id, Arc::new(topic));
    }
    controller.image.partition_count = partitions as u64;
    controller
}

fn scanned_by(work: impl FnOnce()) -> usize {
    WorkCount::ScannedPartitions.take();
    work();
    WorkCount::ScannedPartitions.take()
}

fn impaired(controller: &TestController, id: i32) -> BrokerHeartbeatRequest {
    let all = controller.image.broker(NodeId(id)).unwrap().directories.to_vec();
    BrokerHeartbeatRequest {
        suspect_log_dirs: Some(all.clone()),
        impaired_log_dirs: all,
        ..controller.heartbeat_of(id)
    }
}

/// Of ten more heartbeats, after the first ones have had their effect.
fn scanned_by_repeats(controller: &mut TestController, request: &BrokerHeartbeatRequest) -> usize {
    (0..3).for_each(|_| _ = controller.handle(request));
    scanned_by(|| (0..10).for_each(|_| _ = controller.handle(request)))
}

#[test]
fn a_repeated_heartbeat_looks_at_no_partition() {
    let healthy = cluster(30, 2000);
    let stopping = BrokerHeartbeatRequest { want_shut_down: true, ..healthy.heartbeat_of(2) };
    for request in [healthy.heartbeat_of(2), impaired(&healthy, 2), stopping.clone()] {
        assert_eq!(scanned_by_repeats(&mut healthy.clone(), &request), 0, "{request:?}");
    }

    let mut without_successors = healthy.clone();
    without_successors.begin_term();
    assert_eq!(scanned_by_repeats(&mut without_successors, &stopping), 0);
}

#[test]
fn a_scan_is_repeated_when_another_broker_recovers() {
    let mut controller = TestController::with_brokers(2);
    controller.create("t", &[&[1, 2]]);
    for id in [2, 1, 1] {
        controller.handle(&impaired(&controller, id));
    }
    assert_eq!(controller.partition("t", 0).leader, Some(NodeId(1)));

    controller.beat(2);
    controller.handle(&impaired(&controller, 1));
    assert_eq!(controller.partition("t", 0).leader, Some(NodeId(2)));
}

#[test]
fn a_failover_and_a_restart_look_only_at_that_brokers_partitions() {
    for (brokers, partitions) in [(3, 2000), (30, 2000), (3, 20_000), (30, 20_000)] {
        let mut controller = cluster(brokers, partitions);
        let heartbeat = scanned_by(|| _ = controller.beat(2));

        let mut changed = 0;
        let failover = scanned_by(|| {
            changed = controller.with_context(|context| fence(context, &[NodeId(2)])).len() - 1
        });
        let restart = scanned_by(|| controller.start(2, 2));

        let partitions = partitions as usize;
        assert_eq!((heartbeat, failover, restart), (0, changed, 2 * changed));
        assert!(changed.abs_diff(3 * partitions / brokers as usize) <= partitions / 100);
    }
}

#[test]
fn the_first_heartbeats_of_a_term_look_at_each_replica_once() {
    for brokers in [10, 100] {
        let mut controller = cluster(brokers, 2000);
        controller.begin_term();

        let scanned = scanned_by(|| (1..=brokers).for_each(|id| _ = controller.beat(id)));
        assert_eq!(scanned, 3 * 2000, "{brokers} brokers");
    }
}
