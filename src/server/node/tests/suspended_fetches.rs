//! Many waiting consumers. The clock stands still unless a test moves it, so a request that is
//! answered has waited for no other one to expire.

use ottla_base::limits::work_count::WorkCount;
use ottla_protocol::messages::fetch_response::FetchResponse;

use super::*;

const FETCH: i16 = 12;
/// A hundredth of the default, so that 100 consumers stand for 10,000.
const BUDGET_BYTES: usize = (256 << 20) / 100;
const WAIT_MS: i32 = 20_000;

/// Consumers that wait for the topic `idle`. Records go to the topic `t`.
struct Crowd {
    world: World,
    consumers: Vec<Peer>,
    producer: Peer,
}

impl Crowd {
    async fn start(consumers: usize, partitions: i32) -> Crowd {
        let world = World::start(&[("queued.max.request.bytes", &BUDGET_BYTES.to_string())]).await;
        let mut producer = world.connect().await;
        let topics = ["idle", "t"].map(|name| CreatableTopic {
            name: Text::new(name),
            num_partitions: partitions,
            replication_factor: 1,
            ..CreatableTopic::default()
        });
        producer
            .call(&CreateTopicsRequest { topics: topics.into(), ..Default::default() }, 5)
            .await;

        let mut crowd = Crowd { world, consumers: Vec::new(), producer };
        for _ in 0..consumers {
            let consumer = crowd.join(&wide_fetch("idle", partitions)).await;
            crowd.consumers.push(consumer);
        }
        crowd
    }

    async fn join(&self, request: &FetchRequest) -> Peer {
        let mut consumer = self.world.connect().await;
        consumer.begin_fetch(request).await;
        consumer
    }

    async fn write(&mut self, record_count: usize) {
        let frame = self.producer.frame(&produce(record_count, -1), PRODUCE);
        self.producer.send(&frame).await;
        self.producer.try_receive().await.expect("the write is acknowledged");
        settle().await;
    }
}

impl Peer {
    async fn begin_fetch(&mut self, request: &FetchRequest) {
        let frame = self.frame(request, FETCH);
        self.send(&frame).await;
        assert!(self.fetched().await.is_none(), "the fetch waits");
    }

    async fn fetched(&mut self) -> Option<FetchResponse> {
        let frame = self.try_receive().await?;
        Some(decode_response::<FetchRequest>(frame, FETCH).unwrap().1)
    }

    /// The high watermark of the first partition, which must have records.
    async fn fetched_end(&mut self) -> i64 {
        let response = self.fetched().await.expect("the fetch is answered");
        let partition = &response.responses[0].partitions[0];
        assert!(matches!(&partition.records, Some(Records::Bytes(bytes)) if !bytes.is_empty()));
        partition.high_watermark
    }
}

fn wide_fetch(topic: &str, count: i32) -> FetchRequest {
    let wanted = |partition| FetchPartition {
        partition,
        partition_max_bytes: 1 << 20,
        ..Default::default()
    };
    let partitions = (0..count).map(wanted).collect();
    let topic = FetchTopic { topic: Text::new(topic), partitions, ..FetchTopic::default() };
    FetchRequest { max_wait_ms: WAIT_MS, min_bytes: 1, topics: vec![topic], ..fetch() }
}

#[tokio::test]
async fn waiting_consumers_delay_nobody_and_cost_nothing_until_their_time_is_over() {
    // A fetch of 150 partitions shares its pool with large writes.
    for partitions in [100, 150] {
        let mut crowd = Crowd::start(100, partitions).await;
        let mut reader = crowd.join(&wide_fetch("t", partitions)).await;
        crowd.write(700).await;
        assert_eq!(reader.fetched_end().await, 700);

        WorkCount::FetchedPartitions.take();
        crowd.world.pass(19 * SECOND).await;
        assert_eq!(WorkCount::FetchedPartitions.take(), 0);
        for consumer in &mut crowd.consumers {
            assert!(consumer.fetched().await.is_none());
        }

        crowd.world.pass(SECOND).await;
        crowd.world.pass(SECOND).await;
        for consumer in &mut crowd.consumers {
            let response = decode_response::<FetchRequest>(consumer.receive().await, FETCH);
            assert_eq!(response.unwrap().1.responses[0].partitions.len(), partitions as usize);
        }
    }
}

#[tokio::test]
async fn a_write_overtakes_the_empty_responses_of_fetches_that_expire_together() {
    let mut crowd = Crowd::start(100, 100).await;

    // In one step, so that the idle timers of the connections are not due with the fetches.
    crowd.world.held.advance(19 * SECOND);
    crowd.write(1).await;

    // The runtime polls a task more often than the test itself.
    let writing = tokio::spawn(async move {
        WorkCount::FetchedPartitions.take();
        crowd.world.held.advance(SECOND);
        crowd.producer.call(&produce(1, -1), PRODUCE).await;
        WorkCount::FetchedPartitions.take() / 100
    });
    let resumed = writing.await.unwrap();
    assert!(resumed < 20, "{resumed}");
}

#[tokio::test]
async fn empty_responses_take_turns_and_records_wait_for_none() {
    // Three fetches keep their memory, and most of a hundred are suspended.
    for consumers in [3, 100] {
        let mut crowd = Crowd::start(consumers - 1, 100).await;
        crowd.world.held.advance(Duration::from_micros(1));
        let mut reader = crowd.join(&wide_fetch("t", 100)).await;
        crowd.world.pass(19 * SECOND).await;
        crowd.world.pass(SECOND).await;

        let mut answered = 0;
        for consumer in &mut crowd.consumers {
            answered += usize::from(consumer.fetched().await.is_some());
        }
        assert!(answered <= 1, "{answered} of {consumers}");

        crowd.write(1).await;
        assert_eq!(reader.fetched_end().await, 1);
    }
}

#[tokio::test]
async fn a_suspended_fetch_keeps_its_session() {
    // The written partition is named by the request, or idle in the session.
    for unnamed in [0, 1] {
        let mut crowd = Crowd::start(10, 100).await;
        let mut reader = crowd
            .join(&FetchRequest { session_epoch: 0, max_wait_ms: 1000, ..wide_fetch("t", 100) })
            .await;
        crowd.world.pass(SECOND).await;
        let session_id = reader.fetched().await.unwrap().session_id;

        let mut next = FetchRequest { session_id, session_epoch: 1, ..wide_fetch("t", 100) };
        next.topics[0].partitions.drain(..unnamed);
        reader.begin_fetch(&next).await;
        WorkCount::FetchedPartitions.take();
        crowd.write(1).await;
        assert_eq!(reader.fetched_end().await, 1);
        assert!(WorkCount::FetchedPartitions.take() >= 100, "the fetch has run again");
    }
}

#[tokio::test]
async fn a_suspended_fetch_that_wants_more_bytes_does_not_run_for_each_append() {
    let mut crowd = Crowd::start(10, 100).await;
    let mut reader = crowd.join(&FetchRequest { min_bytes: 10_000, ..wide_fetch("t", 100) }).await;

    WorkCount::FetchedPartitions.take();
    for _ in 0..20 {
        crowd.write(1).await;
    }
    assert_eq!(WorkCount::FetchedPartitions.take(), 3 * 100);

    crowd.write(100).await;
    crowd.world.pass(Duration::from_millis(50)).await;
    assert_eq!(reader.fetched_end().await, 120);
}

#[tokio::test]
async fn a_consumer_beyond_the_memory_for_suspended_fetches_gets_its_records_late() {
    let mut crowd = Crowd::start(210, 100).await;
    let mut reader = crowd.join(&wide_fetch("t", 100)).await;
    crowd.write(1).await;
    assert!(reader.fetched().await.is_none());

    // It reads again after half a second, and takes its turn behind the others that do.
    crowd.world.pass(SECOND / 2).await;
    crowd.world.pass(SECOND / 10).await;
    assert_eq!(reader.fetched_end().await, 1);
}
