//! Which signs make the controller of node 1 report broker 2 as lost.

use std::sync::Arc;

use ottla_client::ClientOptions;
use ottla_metadata::image::Endpoint;
use ottla_os::TokioEnv;
use ottla_testkit::fake_node::{self, CLUSTER, Kind};
use ottla_testkit::memory::clock::ManualClock;
use ottla_testkit::memory::{MemoryEnv, settle};

use super::*;
use crate::testing::broker;

const PROCESS: BrokerProcess = (NodeId(2), BrokerEpoch(2));
const OUTSIDE: u16 = 1;
const INSIDE: u16 = 2;
const AS_CONTROLLER: u16 = 3;

struct World {
    env: MemoryEnv,
    clock: ManualClock,
    connections: HeartbeatConnections,
    watch: BrokerWatch,
}

impl World {
    fn new() -> World {
        let real = TokioEnv::new(tokio::runtime::Handle::current());
        let (env, clock) = MemoryEnv::with_manual_clock(real);
        let pool = ConnectionPool::of_node(&env.erased(), ClientOptions::default(), CLUSTER);
        let connections = HeartbeatConnections::default();
        let watch =
            BrokerWatch::new(&env.erased(), NodeId(1), &pool, &connections, Duration::from_secs(9));
        World { env, clock, connections, watch }
    }

    async fn listen(&self, port: u16, kind: Kind) -> <MemoryEnv as Env>::Task {
        fake_node::start(&self.env, port, 2, kind).await
    }

    fn begin_term(&mut self) {
        let endpoint =
            |port| Endpoint { name: "A".into(), host: "two".into(), port, security_protocol: 0 };
        let (mut image, mut two) = (MetadataImage::default(), broker(2));
        two.endpoints = vec![endpoint(OUTSIDE), endpoint(INSIDE)];
        image.brokers.insert(two.id, Arc::new(two));
        self.watch.follow(&image);
    }

    /// Whether the broker is reported within so many tenths of a second.
    async fn reports_within(&mut self, tenths: u32) -> bool {
        for _ in 0..tenths {
            settle().await;
            self.clock.advance(Duration::from_millis(100));
        }
        settle().await;
        self.watch.lost.try_recv().is_ok()
    }
}

#[tokio::test]
async fn a_broker_is_lost_when_its_connection_closes_and_all_its_addresses_refuse() {
    let mut world = World::new();
    let outside = world.listen(OUTSIDE, Kind::Broker).await;
    let inside = world.listen(INSIDE, Kind::Broker).await;
    let connection = world.connections.on_heartbeat(PROCESS);
    world.begin_term();
    assert!(!world.reports_within(1).await);
    outside.abort();
    drop(connection);
    assert!(!world.reports_within(60).await, "it answers at another address");
    let connection = world.connections.on_heartbeat(PROCESS);
    inside.abort();
    assert!(!world.reports_within(60).await, "it is connected");
    drop(connection);
    assert!(world.reports_within(0).await);
}

#[tokio::test]
async fn an_address_that_never_answered_counts_only_after_half_a_session() {
    let mut world = World::new();
    world.begin_term();
    assert!(!world.reports_within(44).await);
    assert!(world.reports_within(7).await);
}

#[tokio::test]
async fn the_former_leader_of_the_quorum_is_lost_at_once_unless_it_answers() {
    for answers in [false, true] {
        let mut world = World::new();
        if answers {
            world.listen(INSIDE, Kind::Broker).await;
        }
        world.watch.on_leader(Some((NodeId(2), Some(("two".to_owned(), AS_CONTROLLER)))));
        world.watch.on_leader(Some((NodeId(3), Some(("three".to_owned(), AS_CONTROLLER)))));
        world.watch.on_leader(None);
        world.begin_term();
        assert_eq!(world.reports_within(0).await, !answers);
    }
}

#[tokio::test]
async fn a_proxy_that_accepts_and_closes_is_not_hammered_and_hides_no_death() {
    let mut world = World::new();
    world.listen(OUTSIDE, Kind::EmptyProxy).await;
    world.begin_term();
    assert!(!world.reports_within(30).await);
    let attempts = world.env.net().ports_drawn();
    assert!((8..30).contains(&attempts), "{attempts} in three seconds");
    let inside = world.listen(INSIDE, Kind::Broker).await;
    let connection = world.connections.on_heartbeat(PROCESS);
    assert!(!world.reports_within(1).await);
    inside.abort();
    drop(connection);
    assert!(world.reports_within(1).await);
}
