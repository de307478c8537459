//! The pool of a node, against addresses that lead to the wrong one.

use ottla_base::env::Task;
use ottla_os::TokioEnv;
use ottla_protocol::messages::api_versions_request::ApiVersionsRequest;
use ottla_testkit::fake_node::{self, CLUSTER, Kind};
use ottla_testkit::memory::clock::ManualClock;
use ottla_testkit::memory::{MemoryEnv, settle};

use super::*;

const PORT: u16 = 9092;

fn world(cluster_id: &str) -> (MemoryEnv, ManualClock, ConnectionPool<MemoryEnv>) {
    let real = TokioEnv::new(tokio::runtime::Handle::current());
    let (env, clock) = MemoryEnv::with_manual_clock(real);
    let pool = ConnectionPool::of_node(&env, ClientOptions::default(), cluster_id);
    (env, clock, pool)
}

fn node_2(host: &str) -> Peer {
    Peer { id: NodeId(2), address: (host.to_owned(), PORT) }
}

/// The id of the node that answers a call to node 2.
async fn ask(pool: &ConnectionPool<MemoryEnv>, host: &str) -> Result<i32, CallError> {
    let (request, limit) = (ApiVersionsRequest::default(), Duration::from_secs(1));
    Ok(pool.call_node(&node_2(host), "test", &request, limit).await?.1.throttle_time_ms)
}

#[tokio::test]
async fn another_node_at_the_address_gets_no_call() {
    for kind in [Kind::Broker, Kind::Controller] {
        let (env, clock, pool) = world(CLUSTER);
        pool.confirm_cluster();
        let wrong = fake_node::start(&env, PORT, 3, kind).await;
        let error = ask(&pool, "two").await.unwrap_err();
        assert!(error.is_other_node() && error.is_definite());
        let expected = "no broker answers at two:9092: the address leads to another node than node 2 of cluster ours";
        assert_eq!(error.to_string(), expected);
        wrong.abort();
        settle().await;
        fake_node::start(&env, PORT, 2, kind).await;
        assert_eq!(ask(&pool, "two").await.unwrap(), 2);
        let connections = env.net().ports_drawn();
        clock.advance(2 * Bound::UnverifiedConnection.production_duration());
        assert_eq!(ask(&pool, "two").await.unwrap(), 2);
        assert_eq!(env.net().ports_drawn(), connections, "the right connection is kept");
    }
}

#[tokio::test]
async fn a_connection_to_a_node_that_checks_no_identity_is_renewed() {
    for kind in [Kind::OldBroker, Kind::KafkaController] {
        let (env, clock, pool) = world(CLUSTER);
        pool.confirm_cluster();
        let wrong = fake_node::start(&env, PORT, 3, kind).await;
        assert_eq!(ask(&pool, "two").await.unwrap(), 3);
        wrong.abort();
        settle().await;
        clock.advance(Bound::UnverifiedConnection.production_duration());
        assert_eq!(ask(&pool, "two").await.unwrap(), 3, "it stays while no other can be made");
        fake_node::start(&env, PORT, 2, kind).await;
        clock.advance(Bound::UnverifiedConnection.production_duration());
        assert_eq!(ask(&pool, "two").await.unwrap(), 2);
    }
}

#[tokio::test]
async fn only_a_starting_node_calls_another_cluster() {
    let (env, _clock, pool) = world("mistyped");
    fake_node::start(&env, PORT, 2, Kind::Broker).await;
    assert_eq!(ask(&pool, "two").await.unwrap(), 2);
    pool.confirm_cluster();
    assert!(ask(&pool, "two").await.unwrap_err().is_other_node());
}

#[tokio::test]
async fn every_address_of_a_name_is_tried_until_the_node_answers() {
    let (env, _clock, pool) = world(CLUSTER);
    pool.confirm_cluster();
    env.net().set_name("two", &[1, 2, 3, 4]);
    fake_node::start(&env, 2, 3, Kind::Broker).await;
    fake_node::start(&env, 3, 2, Kind::EmptyProxy).await;
    assert!(!ask(&pool, "two").await.unwrap_err().is_refused_connection());
    fake_node::start(&env, 4, 2, Kind::Broker).await;
    assert_eq!(ask(&pool, "two").await.unwrap(), 2);
}

#[tokio::test]
async fn the_connections_to_former_addresses_of_a_node_are_closed() {
    let (env, _clock, pool) = world(CLUSTER);
    fake_node::start(&env, PORT, 2, Kind::Broker).await;
    for host in ["a", "b", "c"] {
        ask(&pool, host).await.unwrap();
    }
    assert_eq!(pool.slots_of(NodeId(2)).len(), 1);
}
