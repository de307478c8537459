//! Requests with very many entries: the time that one takes grows with its size and no faster, and
//! others are served meanwhile.

use std::time::Duration;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::create_partitions_request::{
    CreatePartitionsRequest, CreatePartitionsTopic,
};
use ottla_protocol::messages::create_topics_request::{CreatableTopic, CreateTopicsRequest};
use ottla_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use ottla_protocol::messages::delete_topics_request::{DeleteTopicState, DeleteTopicsRequest};
use ottla_protocol::messages::describe_configs_request::{
    DescribeConfigsRequest, DescribeConfigsResource,
};
use ottla_protocol::messages::describe_topic_partitions_request::{
    DescribeTopicPartitionsRequest, TopicRequest,
};
use ottla_protocol::messages::fetch_request::FetchRequest;
use ottla_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, IncrementalAlterConfigsRequest,
};
use ottla_protocol::messages::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use ottla_protocol::messages::metadata_request::{MetadataRequest, MetadataRequestTopic};
use ottla_protocol::messages::produce_request::ProduceRequest;
use ottla_protocol::wire::{Request, Text};

use super::harness::calls::{
    FETCH, METADATA, PRODUCE, batch, expect_service, fetch_request, produce_request,
};
use super::harness::faults::{Faults, faulty_env};
use super::harness::node::{Node, configured};
use super::harness::wire::Wire;
use super::harness::{TIMEOUT_MS, eventually};
use super::process::Process;

const MANY: usize = 20_000;
/// Many times what it takes, and a fraction of what it would take if every entry were compared
/// with every other.
const CPU_TIME_MAX: Duration = Duration::from_secs(10);

fn name(n: usize) -> Text {
    Text::from(format!("topic-{n}"))
}

fn entries<T>(of: impl Fn(usize) -> T) -> Vec<T> {
    (0..MANY).map(of).collect()
}

fn answers<R: Request>(node: &Process, request: &R, version: i16) {
    let before = node.cpu_time();
    Wire::connect(node.address()).call(request, version);
    let taken = node.cpu_time() - before;
    assert!(taken < CPU_TIME_MAX, "{}: {taken:?}", R::API);
}

#[test]
fn many_unknown_topics_are_answered() {
    let dir = tempfile::tempdir().unwrap();
    let node = Process::start(dir.path(), &[]);

    let produced = produce_request("", 0, Default::default(), 1);
    let topic_data = entries(|n| {
        let mut topic = produced.topic_data[0].clone();
        topic.name = name(n);
        topic
    });
    answers(&node, &ProduceRequest { topic_data, ..produced.clone() }, PRODUCE);

    let fetched = fetch_request("", 0);
    let topics = entries(|n| {
        let mut topic = fetched.topics[0].clone();
        topic.topic = name(n);
        topic
    });
    answers(&node, &FetchRequest { session_epoch: 0, topics, ..fetched.clone() }, FETCH);

    let topics = entries(|n| ListOffsetsTopic {
        name: name(n),
        partitions: vec![ListOffsetsPartition::default()],
    });
    answers(&node, &ListOffsetsRequest { replica_id: -1, topics, ..Default::default() }, 10);

    let named = |n| MetadataRequestTopic { name: Some(name(n)), ..Default::default() };
    let topics = Some(entries(named));
    let request =
        MetadataRequest { topics, allow_auto_topic_creation: false, ..Default::default() };
    answers(&node, &request, METADATA);

    let topics = entries(|n| TopicRequest { name: name(n) });
    answers(&node, &DescribeTopicPartitionsRequest { topics, ..Default::default() }, 0);

    let partitions = vec![DeleteRecordsPartition::default()];
    let topics = entries(|n| DeleteRecordsTopic { name: name(n), partitions: partitions.clone() });
    answers(&node, &DeleteRecordsRequest { topics, timeout_ms: TIMEOUT_MS }, 2);
    expect_service(node.address());
}

#[test]
fn records_of_many_partitions_are_deleted_with_a_few_syncs() {
    const PARTITIONS: i32 = 300;
    let dir = tempfile::tempdir().unwrap();
    let (faults, start) = (Faults::default(), configured(dir.path(), &[]));
    let node = Node::start_in(|runtime| faulty_env(runtime, &faults), start).unwrap();
    let wire = &mut node.connect();
    wire.create("t", PARTITIONS, &[]);
    for index in 0..PARTITIONS {
        wire.send(&produce_request("t", index, batch(&["a", "b"]), -1), PRODUCE);
    }
    (0..PARTITIONS).for_each(|_| drop(wire.receive::<ProduceRequest>(PRODUCE)));
    let delete = |partition_index| DeleteRecordsPartition { partition_index, offset: 1 };
    let partitions = (0..PARTITIONS + 1).map(delete).collect();
    let topics = vec![DeleteRecordsTopic { name: Text::from("t"), partitions }];
    let before = faults.syncs();
    let answer = wire.call(&DeleteRecordsRequest { topics, timeout_ms: TIMEOUT_MS }, 2);
    let syncs = faults.syncs() - before;
    let (last, others) = answer.topics[0].partitions.split_last().unwrap();
    assert_eq!(last.error_code, ErrorCode::UnknownTopicOrPartition.code());
    assert!(others.iter().all(|each| (each.error_code, each.low_watermark) == (0, 1)));
    // One checkpoint, and whatever else may be due.
    assert!(syncs < 30, "{syncs} syncs");
}

#[test]
fn a_start_after_a_crash_syncs_many_logs_together() {
    const PARTITIONS: i32 = 200;
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), &[]);
    let wire = &mut node.connect();
    wire.create("t", PARTITIONS, &[]);
    for index in 0..PARTITIONS {
        wire.send(&produce_request("t", index, batch(&["a", "b"]), -1), PRODUCE);
    }
    (0..PARTITIONS).for_each(|_| drop(wire.receive::<ProduceRequest>(PRODUCE)));
    node.kill();
    let (faults, start) = (Faults::default(), configured(dir.path(), &[]));
    let node = Node::start_in(|runtime| faulty_env(runtime, &faults), start).unwrap();
    assert!(faults.syncs() < 100, "{} syncs", faults.syncs());
    let wire = &mut node.connect();
    for index in [0, PARTITIONS - 1] {
        let mut fetch = fetch_request("t", 0);
        fetch.topics[0].partitions[0].partition = index;
        let answer = wire.call(&fetch, FETCH);
        assert_eq!(answer.responses[0].partitions[0].high_watermark, 2);
    }
}

#[test]
fn topics_on_demand_come_a_thousand_at_a_time() {
    const WANTED: usize = 1300;
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), &[]);
    let wire = &mut node.connect();
    let named = |n| MetadataRequestTopic { name: Some(name(n)), ..Default::default() };
    let mut topics: Vec<_> = (0..WANTED).map(named).collect();
    let bad = MetadataRequestTopic { name: Some(Text::from("no/topic")), ..Default::default() };
    topics.insert(0, bad);
    let wanted = MetadataRequest {
        topics: Some(topics),
        allow_auto_topic_creation: true,
        ..Default::default()
    };
    let unknown = ErrorCode::UnknownTopicOrPartition.code();
    let answer = wire.call(&wanted, METADATA);
    assert_eq!(answer.topics[0].error_code, ErrorCode::InvalidTopicException.code());
    assert!(answer.topics[1..].iter().all(|topic| topic.error_code == unknown));
    let all = MetadataRequest { topics: None, ..Default::default() };
    eventually("a thousand are there", || wire.call(&all, METADATA).topics.len() >= 1000);
    assert_eq!(wire.call(&all, METADATA).topics.len(), 1000, "and no more");
    eventually("the client asks again, and gets the others", || {
        let answer = wire.call(&wanted, METADATA);
        answer.topics[1..].iter().all(|topic| topic.error_code == ErrorCode::None.code())
    });
    assert_eq!(wire.call(&all, METADATA).topics.len(), WANTED);
}

#[test]
fn many_changes_are_answered() {
    let dir = tempfile::tempdir().unwrap();
    let node = Process::start(dir.path(), &[]);

    let created = |n| CreatableTopic {
        name: name(n),
        num_partitions: 1,
        replication_factor: 1,
        ..CreatableTopic::default()
    };
    let request = CreateTopicsRequest {
        topics: entries(created),
        timeout_ms: TIMEOUT_MS,
        validate_only: true,
    };
    answers(&node, &request, 7);

    let deleted = |n| DeleteTopicState { name: Some(name(n)), ..Default::default() };
    let topics = entries(deleted);
    answers(
        &node,
        &DeleteTopicsRequest { topics, timeout_ms: TIMEOUT_MS, ..Default::default() },
        6,
    );

    let grown = |n| CreatePartitionsTopic { name: name(n), count: 2, assignments: None };
    let topics = entries(grown);
    answers(
        &node,
        &CreatePartitionsRequest { topics, timeout_ms: TIMEOUT_MS, ..Default::default() },
        3,
    );

    let described = |n| DescribeConfigsResource {
        resource_type: 2,
        resource_name: name(n),
        configuration_keys: None,
    };
    let resources = entries(described);
    answers(&node, &DescribeConfigsRequest { resources, ..Default::default() }, 4);

    let altered =
        |n| AlterConfigsResource { resource_type: 2, resource_name: name(n), configs: vec![] };
    let resources = entries(altered);
    answers(&node, &IncrementalAlterConfigsRequest { resources, ..Default::default() }, 1);
    expect_service(node.address());
}
