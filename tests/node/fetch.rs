//! Fetches that wait, fetches with a session, fetches with limits.

use std::thread;
use std::time::{Duration, Instant};

use ottla_base::types::TopicId;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::fetch_request::{
    FetchPartition, FetchRequest, FetchTopic, ForgottenTopic,
};
use ottla_protocol::messages::fetch_response::{FetchResponse, FetchableTopicResponse};
use ottla_protocol::wire::Text;

use super::harness::LONG_MS;
use super::harness::calls::{
    FETCH, PRODUCE, batch, batches, code, fetch_request, only_partition, produce_request, values,
};
use super::harness::node::Node;
use super::harness::wire::Wire;

/// Sends a fetch that finds nothing, and gives the broker time to see that.
fn send_waiting(wire: &mut Wire, request: &FetchRequest) {
    wire.send(request, FETCH);
    thread::sleep(Duration::from_millis(30));
}

#[test]
fn a_waiting_fetch_wakes_when_records_come() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), &[]);
    let (mut reader, mut writer) = (node.connect(), node.connect());
    writer.create("t", 1, &[]);
    for n in 0..20 {
        let waits = FetchRequest { max_wait_ms: LONG_MS, ..fetch_request("t", n) };
        // With and without a pause: before the first read, between read and wait, after.
        reader.send(&waits, FETCH);
        if n % 2 == 0 {
            thread::sleep(Duration::from_millis(5));
        }
        writer.append("t", &["x"]);
        let read = only_partition(reader.receive::<FetchRequest>(FETCH));
        assert_eq!(values(&read.records), ["x"]);
    }
}

#[test]
fn a_fetch_waits_for_its_minimum_and_no_longer() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), &[]);
    let (mut reader, mut writer) = (node.connect(), node.connect());
    writer.create("t", 1, &[]);
    let waits = FetchRequest { max_wait_ms: LONG_MS, min_bytes: 200, ..fetch_request("t", 0) };
    send_waiting(&mut reader, &waits);
    writer.append("t", &["first"]);
    writer.append("t", &["second"]);
    let long = "v".repeat(200);
    writer.append("t", &[&long]);
    let read = only_partition(reader.receive::<FetchRequest>(FETCH));
    assert_eq!(values(&read.records), ["first", "second", &long]);
    // More than there is: what there is, when the time is up.
    let waits = FetchRequest { max_wait_ms: 100, min_bytes: 1 << 20, ..fetch_request("t", 0) };
    let begun = Instant::now();
    let read = only_partition(reader.call(&waits, FETCH));
    assert_eq!(batches(&read.records).len(), 3);
    assert!(begun.elapsed() >= Duration::from_millis(100));
}

#[test]
fn a_fetch_does_not_wait_for_more_in_a_segment_that_is_complete() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), &[]);
    let mut wire = node.connect();
    wire.create("t", 1, &[("segment.ms", "1")]);
    for value in ["first", "second", "third"] {
        wire.append("t", &[value]);
        thread::sleep(Duration::from_millis(5));
    }
    let waits = FetchRequest { max_wait_ms: LONG_MS, min_bytes: 1000, ..fetch_request("t", 0) };
    let read = only_partition(wire.call(&waits, FETCH));
    assert_eq!(values(&read.records), ["first"]);
}

#[test]
fn a_fetch_does_not_wait_for_what_its_answer_has_no_room_for() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), &[]);
    let mut wire = node.connect();
    for (topic, bytes) in [("small", 100), ("large", 2000)] {
        wire.create(topic, 1, &[]);
        wire.append(topic, &[&"v".repeat(bytes)]);
    }
    let of = |topic| fetch_request(topic, 0).topics;
    let topics = [of("small"), of("large")].concat();
    let waits = FetchRequest {
        max_wait_ms: LONG_MS,
        min_bytes: 1000,
        max_bytes: 1000,
        topics,
        ..fetch_request("small", 0)
    };
    let read = only_partition(wire.call(&waits, FETCH));
    assert_eq!(batches(&read.records).len(), 1);
}

#[test]
fn waiting_fetches_end_when_their_topic_does() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), &[]);
    let (mut reader, mut writer) = (node.connect(), node.connect());
    writer.create("t", 1, &[]);
    let waits = FetchRequest { max_wait_ms: LONG_MS, ..fetch_request("t", 0) };
    send_waiting(&mut reader, &waits);
    writer.delete("t");
    let read = only_partition(reader.receive::<FetchRequest>(FETCH));
    assert_eq!(code(read.error_code), ErrorCode::UnknownTopicOrPartition);
}

#[test]
fn a_fetch_that_asks_for_nothing_does_not_wait() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), &[]);
    let mut wire = node.connect();
    wire.create("t", 1, &[]);
    let mut ask = |request: FetchRequest| {
        let answer = wire.call(&FetchRequest { max_wait_ms: LONG_MS, ..request }, FETCH);
        assert_eq!(code(answer.error_code), ErrorCode::None);
        (answer.session_id, answered(&answer))
    };
    assert_eq!(ask(in_session(0, -1, vec![])), (0, vec![]));
    assert_eq!(ask(fetch_request("unknown", 0)), (0, vec![(0, 0)]));
    let (empty, _) = ask(in_session(0, 0, vec![]));
    assert_ne!(empty, 0);
    assert_eq!(ask(in_session(empty, 1, vec![])), (0, vec![]), "an empty session is closed");
    let mut open = || {
        let first = in_session(0, 0, vec![partition(0, 0)]);
        ask(FetchRequest { min_bytes: 0, ..first }).0
    };
    let (left, closed) = (open(), open());
    let forgets = FetchRequest {
        forgotten_topics_data: vec![ForgottenTopic {
            topic: Text::from("t"),
            topic_id: TopicId::ZERO,
            partitions: vec![0],
        }],
        ..in_session(left, 1, vec![])
    };
    assert_eq!(ask(forgets), (0, vec![]), "nothing is left of it");
    assert_eq!(ask(in_session(closed, -1, vec![])), (0, vec![]));
}

#[test]
fn an_unknown_topic_beside_an_idle_one_does_not_end_the_wait() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), &[]);
    let mut wire = node.connect();
    for topic in ["t", "deleted"] {
        wire.create(topic, 1, &[]);
    }
    wire.delete("deleted");
    let both = ["t", "deleted"].map(|topic| fetch_request(topic, 0).topics).concat();
    let waits = |epoch, id, topics| FetchRequest {
        max_wait_ms: 200,
        session_epoch: epoch,
        session_id: id,
        topics,
        ..fetch_request("t", 0)
    };
    let mut ask = |request: FetchRequest| {
        let begun = Instant::now();
        let answer = wire.call(&request, FETCH);
        assert!(begun.elapsed() >= Duration::from_millis(200), "it did not wait");
        let of = |topic: &FetchableTopicResponse| {
            (topic.topic.to_string(), code(topic.partitions[0].error_code))
        };
        (answer.session_id, answer.responses.iter().map(of).collect::<Vec<_>>())
    };
    let (idle, deleted) = (
        ("t".to_owned(), ErrorCode::None),
        ("deleted".to_owned(), ErrorCode::UnknownTopicOrPartition),
    );
    assert_eq!(ask(waits(-1, 0, both.clone())).1, [idle.clone(), deleted.clone()]);
    let (session, first) = ask(waits(0, 0, both));
    assert_eq!(first, [idle, deleted.clone()]);
    for epoch in 1..3 {
        assert_eq!(ask(waits(epoch, session, vec![])), (session, vec![deleted.clone()]));
    }
}

#[test]
fn a_fetch_of_many_partitions_gathers_what_comes_to_each() {
    const PARTITIONS: i32 = 50;
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), &[]);
    let (mut reader, mut writer) = (node.connect(), node.connect());
    writer.create("t", PARTITIONS, &[]);
    let asked = (0..PARTITIONS).map(|index| partition(index, 0)).collect();
    let waits = in_session(0, -1, asked);
    send_waiting(&mut reader, &FetchRequest { max_wait_ms: LONG_MS, min_bytes: 2500, ..waits });
    let long = "v".repeat(100);
    for index in [7, 30, 7, 49, 0] {
        for _ in 0..3 {
            let request = produce_request("t", index, batch(&[&long]), -1);
            writer.call(&request, PRODUCE);
        }
    }
    let counts = answered(&reader.receive::<FetchRequest>(FETCH));
    let with_records: Vec<_> = counts.into_iter().filter(|(_, count)| *count > 0).collect();
    // Enough is there before the last one has all of its records.
    assert_eq!(with_records[1..], [(7, 6), (30, 3), (49, 3)]);
    assert_eq!(with_records[0].0, 0);
}

#[test]
fn the_batch_that_is_larger_than_its_limit_stays_when_the_fetch_reads_again() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), &[]);
    let (mut reader, mut writer) = (node.connect(), node.connect());
    writer.create("t", 2, &[]);
    let mut append = |index, value: &str| {
        writer.call(&produce_request("t", index, batch(&[value]), -1), PRODUCE);
    };
    append(0, "first");
    let asked = vec![FetchPartition { partition_max_bytes: 1, ..partition(0, 0) }, partition(1, 0)];
    let waits = in_session(0, -1, asked);
    send_waiting(&mut reader, &FetchRequest { max_wait_ms: LONG_MS, min_bytes: 1000, ..waits });
    append(1, "small");
    append(0, "second");
    append(1, &"v".repeat(1000));
    assert_eq!(answered(&reader.receive::<FetchRequest>(FETCH)), [(0, 1), (1, 2)]);
}

#[test]
fn an_answer_keeps_its_limits_but_for_one_batch() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), &[]);
    let mut wire = node.connect();
    wire.create("t", 1, &[]);
    let value = "v".repeat(1000);
    for _ in 0..10 {
        wire.append("t", &[&value]);
    }
    let mut read = |max_bytes, partition_max_bytes| {
        let mut request = FetchRequest { max_bytes, ..fetch_request("t", 0) };
        request.topics[0].partitions[0].partition_max_bytes = partition_max_bytes;
        batches(&only_partition(wire.call(&request, FETCH)).records).len()
    };
    assert_eq!((read(1 << 20, 1 << 20), read(1, 1)), (10, 1));
    assert_eq!((read(3300, 1 << 20), read(1 << 20, 3300)), (3, 3));
}

#[test]
fn offsets_outside_the_log_are_out_of_range() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), &[]);
    let mut wire = node.connect();
    wire.create("t", 1, &[]);
    wire.append("t", &["a"]);
    for (from, expected) in
        [(-1, ErrorCode::OffsetOutOfRange), (1, ErrorCode::None), (2, ErrorCode::OffsetOutOfRange)]
    {
        assert_eq!(code(wire.fetch("t", from).error_code), expected, "{from}");
    }
    assert_eq!(code(wire.fetch("unknown", 0).error_code), ErrorCode::UnknownTopicOrPartition);
}

fn partition(partition: i32, fetch_offset: i64) -> FetchPartition {
    FetchPartition {
        partition,
        fetch_offset,
        partition_max_bytes: 1 << 20,
        ..FetchPartition::default()
    }
}

fn in_session(id: i32, epoch: i32, partitions: Vec<FetchPartition>) -> FetchRequest {
    let topic = FetchTopic { topic: Text::from("t"), partitions, ..FetchTopic::default() };
    let topics = if topic.partitions.is_empty() { vec![] } else { vec![topic] };
    FetchRequest { session_id: id, session_epoch: epoch, topics, ..fetch_request("t", 0) }
}

fn answered(response: &FetchResponse) -> Vec<(i32, usize)> {
    let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
    partitions.map(|data| (data.partition_index, values(&data.records).len())).collect()
}

#[test]
fn a_session_answers_what_changed() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), &[]);
    let mut wire = node.connect();
    wire.create("t", 3, &[]);
    let first = wire
        .call(&in_session(0, 0, vec![partition(0, 0), partition(1, 0), partition(2, 0)]), FETCH);
    assert_eq!(answered(&first), [(0, 0), (1, 0), (2, 0)]);
    let id = first.session_id;
    assert_ne!(id, 0);
    assert_eq!(answered(&wire.call(&in_session(id, 1, vec![]), FETCH)), []);
    wire.append("t", &["a"]);
    let read = wire.call(&in_session(id, 2, vec![]), FETCH);
    assert_eq!(answered(&read), [(0, 1)]);
    let mut request = in_session(id, 3, vec![partition(0, 1)]);
    let forgotten =
        ForgottenTopic { topic: Text::from("t"), topic_id: TopicId::ZERO, partitions: vec![1] };
    request.forgotten_topics_data = vec![forgotten];
    assert_eq!(answered(&wire.call(&request, FETCH)), []);
    // Wrong epoch; unknown session; closed session.
    let error = |response: FetchResponse| code(response.error_code);
    let wrong = wire.call(&in_session(id, 9, vec![]), FETCH);
    assert_eq!(error(wrong), ErrorCode::InvalidFetchSessionEpoch);
    let unknown = wire.call(&in_session(id ^ 1, 1, vec![]), FETCH);
    assert_eq!(error(unknown), ErrorCode::FetchSessionIdNotFound);
    let closing = wire.call(&in_session(id, -1, vec![partition(0, 0)]), FETCH);
    assert_eq!((closing.session_id, answered(&closing)), (0, vec![(0, 1)]));
    let closed = wire.call(&in_session(id, 4, vec![]), FETCH);
    assert_eq!(error(closed), ErrorCode::FetchSessionIdNotFound);
}

#[test]
fn a_session_waits_for_its_partitions_too() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), &[]);
    let (mut reader, mut writer) = (node.connect(), node.connect());
    writer.create("t", 2, &[]);
    let first = reader.call(&in_session(0, 0, vec![partition(0, 0), partition(1, 0)]), FETCH);
    let waits = in_session(first.session_id, 1, vec![]);
    send_waiting(&mut reader, &FetchRequest { max_wait_ms: LONG_MS, ..waits });
    writer.append("t", &["a"]);
    assert_eq!(answered(&reader.receive::<FetchRequest>(FETCH)), [(0, 1)]);
}
