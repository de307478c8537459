//! Tasks of a broker in states that its clients cannot bring about at will.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ottla_base::limits::bound::Bound;
use ottla_broker::membership::registration::{self, RegisterError};
use ottla_controller::testing::TestController;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use ottla_protocol::messages::broker_registration_request::BrokerRegistrationRequest;
use ottla_storage::directory::removal_delay::RemovalDelay;

use super::*;

/// Has the controller take another process for this broker. Returns the registration of that process.
async fn replace_registration(world: &World) -> BrokerRegistrationRequest {
    let broker = &world.broker;
    let known = broker.image().broker(broker.node()).unwrap().clone();
    // The controller gives away only the id of a broker that does not serve.
    let fence =
        BrokerHeartbeatRequest { want_fence: true, ..TestController::heartbeat(known.epoch.0) };
    assert!(broker.controller().handle(fence).await.is_fenced);
    let other = BrokerRegistrationRequest {
        cluster_id: Text::new(broker.cluster_id()),
        log_dirs: known.directories.clone(),
        listeners: known.endpoints.iter().map(registration::listener).collect(),
        ..TestController::registration(9)
    };
    assert_eq!(broker.controller().handle(other.clone()).await.error_code, 0);
    other
}

#[tokio::test]
async fn a_broker_serves_only_when_it_has_applied_all_before_its_unfencing() {
    let broker = World::start(&[]).await.broker;
    let (name, replication_factor) = (Text::new("t"), 1);
    let topic =
        CreatableTopic { name, num_partitions: 100, replication_factor, ..Default::default() };
    let request = CreateTopicsRequest { topics: vec![topic], ..CreateTopicsRequest::default() };
    // Both are committed at once, and this task runs while the broker opens the logs.
    let serves_topic = tokio::spawn(async move {
        let own = TestController::registration(1);
        let (created, unfenced) =
            tokio::join!(broker.controller().commit(request), registration::unfence(&broker, &own));
        assert!(created.is_ok() && unfenced.is_ok());
        broker.image().topic("t").is_some()
    });
    assert!(serves_topic.await.unwrap());
}

#[tokio::test]
async fn a_broker_whose_id_another_process_serves_under_stops_and_applies_nothing() {
    let world = World::start(&[]).await;
    replace_registration(&world).await;
    let broker = &world.broker;
    let epoch = broker.image().broker(broker.node()).unwrap().epoch;
    let (response, _) =
        broker.controller().commit(TestController::heartbeat(epoch.0)).await.unwrap();
    assert!(!response.is_fenced);
    let expected = "stopped, another process has taken over node.id=1 and serves at 127.0.0.1:9092: \
                    run only one of the two";
    assert_eq!(registration::replaced(broker).await.to_string(), expected);
    assert!(broker.image().broker(broker.node()).unwrap().fenced, "it leads nothing");
}

#[tokio::test]
async fn a_shutdown_that_the_controller_refuses_is_not_asked_for_again() {
    let world = World::start(&[]).await;
    replace_registration(&world).await;
    let refused = tokio::select! {
        biased;
        refused = registration::controlled_shutdown(&world.broker) => refused,
        () = world.pass(SECOND) => panic!("it still asks"),
    };
    assert!(matches!(refused, Err(RegisterError::Refused(ErrorCode::StaleBrokerEpoch))));
}

#[tokio::test]
async fn a_broker_whose_metadata_does_not_explain_a_refusal_pauses() {
    let world = World::start(&[]).await;
    // With this one as its own, the broker finds its incarnation in the metadata, and its epoch is stale.
    let own = replace_registration(&world).await;
    let (polls, broker) = (Arc::new(AtomicUsize::new(0)), world.broker.clone());
    let counter = polls.clone();
    world.env.spawn("unfence", async move {
        let mut unfence = pin!(registration::unfence(&broker, &own));
        let counted = poll_fn(|cx| {
            counter.fetch_add(1, Ordering::Relaxed);
            unfence.as_mut().poll(cx)
        });
        counted.await.unwrap();
    });
    settle().await;
    let before = polls.load(Ordering::Relaxed);
    settle().await;
    assert_eq!(polls.load(Ordering::Relaxed), before);
    world.pass(SECOND).await;
    assert!(polls.load(Ordering::Relaxed) > before, "it asks again");
}

#[tokio::test]
async fn the_cleaner_leaves_the_space_of_the_reserve_alone() {
    let world = compaction::world_with_dirty_log().await;
    let (disk, full) = (world.env.disk(), io::ErrorKind::StorageFull);
    let is_reserve = |path: &Path| path.to_string_lossy().contains(".ottla-reserve");
    disk.set_fault(move |path| is_reserve(path).then_some(full));
    world.broker.directories()[0].flusher.reserve().refill().unwrap_err();
    let before = compaction::log_bytes(&world);
    world.pass(30 * SECOND).await;
    assert_eq!(compaction::log_bytes(&world), before);
    disk.set_fault(|_| None);
    world.pass(30 * SECOND).await;
    assert!(compaction::log_bytes(&world) < before);
}

#[tokio::test]
async fn a_deleted_log_whose_removal_fails_is_removed_later() {
    let world = World::start(&[]).await;
    let (disk, log) = (world.env.disk(), Path::new("/disk/data/t-0.1-delete"));
    disk.put(&log.join("records"), vec![1]);
    let is_there = || disk.paths().iter().any(|path| path.starts_with(log));
    disk.set_fault(move |path| path.starts_with(log).then_some(io::ErrorKind::Other));
    world.broker.directories()[0].files.remove_log_later(log.into(), RemovalDelay::NONE);
    world.pass(SECOND).await;
    assert!(is_there());
    disk.set_fault(|_| None);
    world.pass(Bound::RemovalRetry.production_duration()).await;
    assert!(!is_there());
}
