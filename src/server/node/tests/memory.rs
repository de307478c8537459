//! Clients that hold the memory for requests must not keep others waiting for long.

use ottla_protocol::messages::fetch_request::ForgottenTopic;

use super::*;

const FETCH: i16 = 11;
const BUDGET: (&str, &str) = ("queued.max.request.bytes", "65536");

/// It needs more memory than a small request may have.
fn large_fetch(max_wait_ms: i32) -> FetchRequest {
    FetchRequest { max_wait_ms, min_bytes: 1, rack_id: Text::new(&"r".repeat(5000)), ..fetch() }
}

/// Its frame takes memory while it arrives.
fn huge_fetch() -> FetchRequest {
    let forgotten = ForgottenTopic { partitions: vec![0; 20_000], ..ForgottenTopic::default() };
    FetchRequest { forgotten_topics_data: vec![forgotten], ..fetch() }
}

impl Peer {
    /// The next response, if it comes while the clock stands still.
    pub(super) async fn try_receive(&mut self) -> Option<Bytes> {
        tokio::select! {
            biased;
            response = self.receive() => Some(response),
            () = settle() => None,
        }
    }

    async fn send_all(&mut self, requests: &[FetchRequest]) {
        let frames = requests.iter().map(|request| self.frame(request, FETCH)).collect::<Vec<_>>();
        self.send(&frames.concat()).await;
        settle().await;
    }

    /// The seconds until a large request is answered.
    async fn seconds_to_fetch(&mut self, world: &World) -> u32 {
        self.send_all(&[FetchRequest { topics: vec![], ..large_fetch(0) }]).await;
        for seconds in 0..30 {
            tokio::select! {
                biased;
                _ = self.receive() => return seconds,
                () = settle() => world.pass(SECOND).await,
            }
        }
        panic!("it still waits for memory");
    }
}

#[tokio::test]
async fn a_long_poll_gives_way_also_if_the_next_request_waits_behind_it() {
    let world = World::start(&[BUDGET]).await;
    let mut other = world.connect().await;
    other.create("t").await;
    let mut hoarders = [world.connect().await, world.connect().await];
    for request in [large_fetch(i32::MAX), huge_fetch()] {
        for hoarder in &mut hoarders {
            hoarder.send_all(std::slice::from_ref(&request)).await;
        }
    }
    assert!(other.seconds_to_fetch(&world).await >= 5);
}

#[tokio::test]
async fn a_request_behind_records_that_are_not_read_gives_way() {
    let world = World::start(&[BUDGET]).await;
    let mut other = world.connect().await;
    other.create("t").await;
    for _ in 0..10 {
        other.call(&produce(500, -1), PRODUCE).await;
    }
    let mut hoarders = [world.connect().await, world.connect().await];
    for hoarder in &mut hoarders {
        let waiting = FetchRequest { max_wait_ms: 1000, min_bytes: i32::MAX, ..fetch() };
        hoarder.send_all(&[waiting, huge_fetch()]).await;
    }
    assert!((1..5).contains(&other.seconds_to_fetch(&world).await));
}

/// Otherwise followers could not fetch the records for which the producers wait.
#[tokio::test]
async fn a_large_fetch_does_not_wait_for_producers() {
    let world = World::start(&[BUDGET]).await;
    let mut other = world.connect().await;
    let mut producers = [world.connect().await, world.connect().await];
    for producer in &mut producers {
        let frame = producer.frame(&produce(2000, -1), PRODUCE);
        producer.send(&frame[..80_000]).await;
        settle().await;
    }
    assert_eq!(other.seconds_to_fetch(&world).await, 0);
}

#[tokio::test]
async fn a_long_poll_does_not_keep_the_connection_of_a_client_that_has_left() {
    let world = World::start(&[("connections.max.idle.ms", "20000")]).await;
    let (mut gone, mut waiting) = (world.connect().await, world.connect().await);
    gone.create("t").await;
    gone.send_all(&[large_fetch(i32::MAX)]).await;
    waiting.send_all(&[large_fetch(i32::MAX)]).await;
    gone.writer.shutdown().await.unwrap();
    world.pass(30 * SECOND).await;
    assert!(gone.is_closed().await && !waiting.is_closed().await);
}

/// Whether a follower's fetch is answered while clients hold all memory for large requests.
async fn passes_clients(client_id: &str, options: &[(&str, &str)]) -> bool {
    let world = World::start(&[&[BUDGET], options].concat()).await;
    let mut hoarders = [world.connect().await, world.connect().await];
    for hoarder in &mut hoarders {
        let frame = hoarder.frame(&huge_fetch(), FETCH);
        hoarder.send(&frame[..70_000]).await;
        settle().await;
    }

    let request = FetchRequest { replica_id: 2, ..large_fetch(0) };
    let frame = encode_request(&mut Writer::new(), FETCH, 0, Some(Text::new(client_id)), &request);
    let mut follower = world.connect().await;
    follower.send(&frame.unwrap().to_bytes()).await;
    follower.try_receive().await.is_some()
}

#[tokio::test]
async fn only_a_broker_that_may_replicate_gets_past_the_memory_of_clients() {
    let acls = ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer");
    assert!(passes_clients("node-2", &[]).await);
    assert!(passes_clients("broker-2-fetcher-0", &[acls, ("super.users", "User:ANONYMOUS")]).await);
    assert!(!passes_clients("node-2", &[acls, ("super.users", "User:node")]).await);
    assert!(!passes_clients("consumer", &[]).await);
}
