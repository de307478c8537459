//! Tests with a whole node in memory: how many reads and writes a connection needs, and how slow peers are
//! disconnected.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use ottla_base::env::Env;
use ottla_base::env::erased::DynEnv;
use ottla_base::env::net::{Conn, Net};
use ottla_broker::Broker;
use ottla_config::layers::Origin;
use ottla_config::sources::builder::ConfigBuilder;
use ottla_os::TokioEnv;
use ottla_protocol::frame::{decode_response, encode_request};
use ottla_protocol::messages::api_versions_request::ApiVersionsRequest;
use ottla_protocol::messages::create_topics_request::{CreatableTopic, CreateTopicsRequest};
use ottla_protocol::messages::describe_configs_request::{
    DescribeConfigsRequest, DescribeConfigsResource,
};
use ottla_protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use ottla_protocol::messages::produce_request::{
    PartitionProduceData, ProduceRequest, TopicProduceData,
};
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord};
use ottla_protocol::records::compression::Codec;
use ottla_protocol::wire::writer::Writer;
use ottla_protocol::wire::{Records, Request, Text};
use ottla_testkit::memory::clock::ManualClock;
use ottla_testkit::memory::net::{MemoryReader, MemoryWriter, PIPE_BYTES};
use ottla_testkit::memory::{MemoryDisk, MemoryEnv, settle};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super as node;

const PRODUCE: i16 = 9;
const STALL_MAX: Duration = Duration::from_secs(60);
const SECOND: Duration = Duration::from_secs(1);

struct World {
    env: MemoryEnv,
    held: ManualClock,
    address: SocketAddr,
    broker: Arc<Broker>,
}

struct Peer {
    reader: MemoryReader,
    writer: MemoryWriter,
    received: BytesMut,
    sent: i32,
}

impl World {
    async fn start(options: &[(&str, &str)]) -> World {
        World::start_on(MemoryDisk::default(), options).await
    }

    async fn start_on(disk: MemoryDisk, options: &[(&str, &str)]) -> World {
        let (env, held) =
            MemoryEnv::with_manual_clock(TokioEnv::new(tokio::runtime::Handle::current()));
        let env = env.with_disk(disk);
        env.disk().put(Path::new("/disk/other"), Vec::new());
        let mut settings = ConfigBuilder::default();
        let own = [("listeners", "PLAINTEXT://127.0.0.1:9092"), ("log.dirs", "/disk/data")];
        for (name, value) in own.iter().chain(options) {
            settings.set(name, value, Origin::CommandLine);
        }
        let start = settings.build("localhost", true).unwrap();
        let erased = DynEnv::new(env.clone());
        let monitor = crate::monitor::Monitor::new(&erased, Default::default());
        let node = node::start_up(&erased, start, &monitor).await.unwrap();
        let (address, broker) = (node.ready.bound[0].1, node.broker.clone());
        env.spawn("node", async move {
            let _serving = node;
            std::future::pending().await
        });
        World { env, held, address, broker }
    }

    async fn connect(&self) -> Peer {
        let (reader, writer) = self.env.net().connect(self.address).await.unwrap().split();
        Peer { reader, writer, received: BytesMut::new(), sent: 0 }
    }

    /// Moves the time forward, and runs all tasks until they are idle.
    async fn pass(&self, time: Duration) {
        let (mut left, step) = (time, SECOND);
        while !left.is_zero() {
            self.held.advance(step.min(left));
            left = left.saturating_sub(step);
            settle().await;
        }
    }
}

impl Peer {
    fn frame<R: Request>(&mut self, request: &R, version: i16) -> Bytes {
        let client_id = Some(Text::from("test"));
        let frame = encode_request(&mut Writer::new(), version, self.sent, client_id, request);
        self.sent += 1;
        frame.unwrap().to_bytes()
    }

    async fn send(&mut self, bytes: &[u8]) {
        self.writer.write_all(bytes).await.unwrap();
    }

    async fn receive(&mut self) -> Bytes {
        loop {
            if let Some(size) = self.received.first_chunk::<4>() {
                let size = u32::from_be_bytes(*size) as usize;
                if self.received.len() >= 4 + size {
                    self.received.advance(4);
                    return self.received.split_to(size).freeze();
                }
            }
            let read = self.reader.read_buf(&mut self.received).await.unwrap();
            assert!(read > 0, "the broker closed the connection");
        }
    }

    async fn call<R: Request>(&mut self, request: &R, version: i16) -> R::Response {
        let frame = self.frame(request, version);
        self.send(&frame).await;
        decode_response::<R>(self.receive().await, version).unwrap().1
    }

    async fn create(&mut self, name: &str) {
        let topic = CreatableTopic {
            name: Text::new(name),
            num_partitions: 1,
            replication_factor: 1,
            ..CreatableTopic::default()
        };
        let request = CreateTopicsRequest { topics: vec![topic], ..CreateTopicsRequest::default() };
        assert_eq!(self.call(&request, 5).await.topics[0].error_code, 0);
    }

    async fn expect_service(&mut self) {
        assert_eq!(self.call(&ApiVersionsRequest::default(), 0).await.error_code, 0);
    }

    /// Reads what is left and says whether the connection then ends.
    async fn is_closed(&mut self) -> bool {
        loop {
            let reading = self.reader.read_buf(&mut self.received);
            tokio::select! {
                biased;
                read = reading => if read.unwrap_or(0) == 0 { return true },
                () = settle() => return false,
            }
        }
    }
}

fn produce(record_count: usize, acks: i16) -> ProduceRequest {
    let mut batch = BatchBuilder::new(BatchOptions::default());
    for _ in 0..record_count {
        let value = Some(Bytes::from_static(&[7; 100]));
        batch.push(NewRecord { timestamp_ms: -1, value, ..NewRecord::default() });
    }
    let partition = PartitionProduceData { index: 0, records: Some(Records::Bytes(batch.build())) };
    let topic = TopicProduceData {
        name: Text::new("t"),
        partition_data: vec![partition],
        ..TopicProduceData::default()
    };
    ProduceRequest { acks, timeout_ms: 1000, topic_data: vec![topic], ..ProduceRequest::default() }
}

fn fetch() -> FetchRequest {
    let partition = FetchPartition { partition_max_bytes: i32::MAX, ..FetchPartition::default() };
    let topic =
        FetchTopic { topic: Text::new("t"), partitions: vec![partition], ..FetchTopic::default() };
    FetchRequest {
        max_bytes: i32::MAX,
        session_epoch: -1,
        topics: vec![topic],
        ..FetchRequest::default()
    }
}

#[tokio::test]
async fn a_wakeup_reads_once_writes_once_for_each_request_and_answers_once() {
    let world = World::start(&[]).await;
    let mut peer = world.connect().await;
    peer.create("t").await;
    for (record_count, acks, requests) in [(1, -1, 20), (100, -1, 2), (10, 1, 10), (1, -1, 1)] {
        let request = produce(record_count, acks);
        let mut writes_min = u64::MAX;
        for round in 0..8 {
            let frames: Vec<Bytes> = (0..requests).map(|_| peer.frame(&request, PRODUCE)).collect();
            settle().await;
            let counts = |peer: &Peer| {
                let socket = (peer.writer.reads(), peer.reader.writes());
                (socket, world.env.disk().writes())
            };
            let ((reads, answers), writes) = counts(&peer);
            peer.send(&frames.concat()).await;
            for _ in 0..requests {
                let answer = decode_response::<ProduceRequest>(peer.receive().await, PRODUCE);
                let answer = answer.unwrap().1;
                assert_eq!(answer.responses[0].partition_responses[0].error_code, 0);
            }
            let ((reads_now, answers_now), writes_now) = counts(&peer);
            let what = format!("{requests} requests of {record_count} records, round {round}");
            writes_min = writes_min.min(writes_now - writes);
            assert_eq!(answers_now - answers, 1, "{what}");
            // The first rounds find out how much there is to read.
            if round >= 3 {
                assert_eq!(reads_now - reads, 1, "{what}");
            }
        }
        // All requests share one write to the journal. In some rounds its file grows, too.
        assert_eq!(writes_min, requests + 1, "{requests} requests of {record_count} records");
    }
}

#[tokio::test]
async fn records_that_take_long_to_check_keep_their_place() {
    let world = World::start(&[]).await;
    let mut peer = world.connect().await;
    peer.create("t").await;
    let mut zeros = BatchBuilder::new(BatchOptions {
        compression: Codec::Zstd.into(),
        ..BatchOptions::default()
    });
    for _ in 0..30 {
        let value = Some(vec![0; 200_000].into());
        zeros.push(NewRecord { timestamp_ms: -1, value, ..NewRecord::default() });
    }
    let mut long = produce(1, -1);
    let mut second = long.topic_data[0].partition_data[0].clone();
    second.index = 7;
    long.topic_data[0].partition_data[0].records = Some(Records::Bytes(zeros.build()));
    long.topic_data[0].partition_data.push(second);
    let short = produce(3, -1);
    let order = [&short, &long, &short, &long, &long, &short];
    let frames: Vec<Bytes> = order.iter().map(|request| peer.frame(*request, PRODUCE)).collect();
    peer.send(&frames.concat()).await;
    let mut base = 0;
    for request in order {
        let answer = decode_response::<ProduceRequest>(peer.receive().await, PRODUCE).unwrap().1;
        let partitions = &answer.responses[0].partition_responses;
        assert_eq!((partitions[0].error_code, partitions[0].base_offset), (0, base));
        base += if std::ptr::eq(request, &long) { 30 } else { 3 };
        if let Some(unknown) = partitions.get(1) {
            assert_eq!(unknown.error_code, 3, "the others are answered for themselves");
        }
    }
}

#[tokio::test]
async fn who_stalls_while_others_wait_for_its_memory_is_let_go() {
    let world = World::start(&[("queued.max.request.bytes", "65536")]).await;
    let mut other = world.connect().await;
    other.create("t").await;
    let large = other.frame(&produce(2000, -1), PRODUCE);
    // One connection takes all the memory, the other one needs more than that.
    let mut hoarders = [world.connect().await, world.connect().await];
    for hoarder in &mut hoarders {
        hoarder.send(&100_000_000i32.to_be_bytes()).await;
        hoarder.send(&[0; 80_000]).await;
        settle().await;
    }
    let mut waiting = world.connect().await;
    let (reader, writer) = (&mut waiting.reader, &mut waiting.writer);
    let answered = async {
        let sent = writer.write_all(&large);
        let (sent, read) = tokio::join!(sent, reader.read_u32());
        sent.and(read).unwrap()
    };
    let mut answered = std::pin::pin!(answered);
    let mut seconds = 0;
    loop {
        tokio::select! {
            biased;
            _ = &mut answered => break,
            () = settle() => {}
        }
        seconds += 1;
        assert!(seconds < 15);
        assert_eq!(other.call(&produce(1, -1), PRODUCE).await.responses.len(), 1);
        world.pass(SECOND).await;
    }
    assert!(seconds >= 5, "it waited for memory for {seconds} s");
    assert!(hoarders[0].is_closed().await || hoarders[1].is_closed().await);
}

#[tokio::test]
async fn who_does_not_read_while_others_wait_for_answers_is_let_go() {
    let world = World::start(&[("queued.max.request.bytes", "65536")]).await;
    let (mut deaf, mut other) = (world.connect().await, world.connect().await);
    let mut producer = world.connect().await;
    producer.create("t").await;
    let resource = |zeros: usize| DescribeConfigsResource {
        resource_type: 4,
        resource_name: Text::new(&format!("{}1", "0".repeat(zeros))),
        configuration_keys: None,
    };
    // All options of the broker, so often that the answer is counted.
    let describe = DescribeConfigsRequest {
        resources: (0..10).map(resource).collect(),
        include_documentation: true,
        ..Default::default()
    };
    let question = deaf.frame(&describe, 4);
    deaf.send(&question.repeat(50)).await;
    // Sends requests until one has to wait, because unread responses have filled their pool. The clock
    // stands still.
    let question = other.frame(&describe, 4);
    for round in 0.. {
        assert!(round < 50, "answers that nobody reads are not counted");
        other.send(&question).await;
        tokio::select! {
            biased;
            _ = other.receive() => {}
            () = settle() => break,
        }
    }
    assert_eq!(producer.call(&produce(1, -1), PRODUCE).await.responses.len(), 1);
    producer.expect_service().await;
    world.pass(3 * SECOND).await;
    other.receive().await;
    assert!(deaf.is_closed().await);
}

#[tokio::test]
async fn who_stops_within_records_while_others_wait_for_answers_is_let_go() {
    let world = World::start(&[("queued.max.request.bytes", "65536")]).await;
    let (mut deaf, mut other) = (world.connect().await, world.connect().await);
    deaf.create("t").await;
    for _ in 0..40 {
        deaf.call(&produce(500, -1), PRODUCE).await;
    }
    // The answer to partitions that are not there is in memory, and large enough to be counted.
    let mut question = fetch();
    let unknown = |partition| FetchPartition { partition, ..FetchPartition::default() };
    question.topics[0].partitions.extend((1..1000).map(unknown));
    let question = deaf.frame(&question, 4);
    deaf.send(&question).await;
    settle().await;
    let describe = DescribeConfigsRequest {
        resources: vec![DescribeConfigsResource {
            resource_type: 4,
            resource_name: Text::new("1"),
            configuration_keys: None,
        }],
        ..Default::default()
    };
    let question = other.frame(&describe, 4);
    other.send(&question).await;
    tokio::select! {
        biased;
        _ = other.receive() => panic!("the memory of answers is not used up"),
        () = settle() => {}
    }
    world.pass(3 * SECOND).await;
    other.receive().await;
    assert!(deaf.is_closed().await);
}

#[tokio::test]
async fn a_peer_that_sends_a_byte_now_and_then_is_as_good_as_gone() {
    let world = World::start(&[]).await;
    let (mut slow, mut trickling) = (world.connect().await, world.connect().await);
    for peer in [&mut slow, &mut trickling] {
        peer.send(&1_000_000i32.to_be_bytes()).await;
    }
    let mut seconds = 0;
    while !trickling.is_closed().await {
        let _ = trickling.writer.write_all(&[0]).await;
        slow.send(&[0; 200]).await;
        world.pass(SECOND).await;
        seconds += 1;
        assert!(seconds < 90);
    }
    assert!(seconds >= 60, "{seconds}");
    for _ in 0..120 {
        slow.send(&[0; 200]).await;
        world.pass(SECOND).await;
    }
    assert!(!slow.is_closed().await, "slow, and yet it comes on");
}

#[tokio::test]
async fn half_a_request_is_idling_and_waiting_for_a_response_is_not() {
    let world = World::start(&[("connections.max.idle.ms", "1000")]).await;
    let mut half = world.connect().await;
    let frame = half.frame(&ApiVersionsRequest::default(), 0);
    half.send(&frame[..6]).await;

    let mut waiting = world.connect().await;
    waiting.create("t").await;
    let frame = waiting.frame(&FetchRequest { max_wait_ms: 7000, min_bytes: 1, ..fetch() }, 4);
    waiting.send(&frame).await;
    assert!(!half.is_closed().await);

    world.pass(6 * SECOND).await;
    assert!(half.is_closed().await);
    assert!(!waiting.is_closed().await);

    world.pass(SECOND).await;
    waiting.receive().await;
}

#[tokio::test]
async fn a_peer_that_reads_no_answers_is_let_go() {
    let world = World::start(&[]).await;
    let mut deaf = world.connect().await;
    let frame = deaf.frame(&ApiVersionsRequest::default(), 0);
    let frames = frame.repeat(PIPE_BYTES / 100);
    let mut reader = world.connect().await;
    let frames_of_reader = frames.clone();
    tokio::join!(async { assert!(deaf.writer.write_all(&frames).await.is_ok()) }, async {
        assert!(reader.writer.write_all(&frames_of_reader).await.is_ok())
    },);
    settle().await;
    for _ in 0..5 {
        world.pass(STALL_MAX - 10 * SECOND).await;
        for _ in 0..50 {
            reader.receive().await;
        }
    }
    assert!(!reader.is_closed().await);
    assert!(deaf.is_closed().await);
    world.connect().await.expect_service().await;
}

#[tokio::test]
async fn a_consumer_that_stops_within_its_records_is_let_go_and_a_slow_one_is_not() {
    let world = World::start(&[]).await;
    let mut producer = world.connect().await;
    producer.create("t").await;
    for _ in 0..40 {
        producer.call(&produce(500, -1), PRODUCE).await;
    }
    let (mut deaf, mut slow) = (world.connect().await, world.connect().await);
    for peer in [&mut deaf, &mut slow] {
        let frame = peer.frame(&fetch(), 4);
        peer.send(&frame).await;
    }
    let mut piece = vec![0; PIPE_BYTES];
    let mut read = 0;
    for _ in 0..5 {
        world.pass(STALL_MAX - 10 * SECOND).await;
        read += slow.reader.read_exact(&mut piece).await.unwrap();
    }
    assert!(read < 40 * 500 * 100, "there is more to read");
    assert!(!slow.is_closed().await);
    assert!(deaf.is_closed().await);
}

mod broker_tasks;
mod clients;
mod cluster;
mod compaction;
mod large_responses;
mod log_dirs;
mod memory;
mod private_protocols;
mod suspended_fetches;

#[test]
fn a_stop_waits_longer_for_the_hand_over_of_many_partitions_by_at_most_the_time_for_clients() {
    let seconds =
        |grace, partitions| node::leave_max(Duration::from_secs(grace), partitions).as_secs();
    assert_eq!([0, 20_000, 200_000].map(|partitions| seconds(30, partitions)), [5, 7, 15]);
    assert_eq!(seconds(6, 200_000), 4);
}
