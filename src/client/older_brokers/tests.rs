//! The client against two brokers in memory that answer as a Kafka with ZooKeeper does.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::env::net::{Conn, Listener, Net};
use ottla_base::types::Offset;
use ottla_os::TokioEnv;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::frame::{RequestFrame, encode_response};
use ottla_protocol::messages::api_versions_response::{ApiVersion, ApiVersionsResponse};
use ottla_protocol::messages::delete_topics_response::{
    DeletableTopicResult, DeleteTopicsResponse,
};
use ottla_protocol::messages::fetch_request::FetchTopic;
use ottla_protocol::messages::fetch_response::{
    FetchResponse, FetchableTopicResponse, PartitionData,
};
use ottla_protocol::messages::metadata_request::MetadataRequest;
use ottla_protocol::messages::metadata_response::{
    MetadataResponse, MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use ottla_protocol::messages::response_header::ResponseHeader;
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord};
use ottla_protocol::wire::writer::Writer;
use ottla_protocol::wire::{Message, Records};
use ottla_testkit::memory::MemoryEnv;
use ottla_testkit::memory::net::MemoryConn;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;
use crate::consumer::Consumer;
use crate::{Client, ClientOptions};

const HOST: &str = "127.0.0.1";
/// The id of a broker is also its port.
const BOOTSTRAP: i32 = 9001;
/// This broker also coordinates each group.
const CONTROLLER: i32 = 9002;

const VERSIONS: [(ApiKey, i16); 6] = [
    (ApiKey::ApiVersions, 3),
    (ApiKey::Metadata, 11),
    (ApiKey::Fetch, 15),
    (ApiKey::FindCoordinator, 3),
    (ApiKey::OffsetFetch, 7),
    (ApiKey::DeleteTopics, 5),
];

async fn client() -> Client<MemoryEnv> {
    let env = MemoryEnv::new(TokioEnv::new(tokio::runtime::Handle::current()));
    for id in [BOOTSTRAP, CONTROLLER] {
        let address = SocketAddr::from(([127, 0, 0, 1], id as u16));
        let listener = env.net().listen(address).await.unwrap();
        let tasks = env.clone();
        env.spawn("old-broker", async move {
            while let Ok(conn) = listener.accept().await {
                tasks.spawn("old-connection", serve(conn, id));
            }
        });
    }

    let bootstrap = vec![(HOST.to_owned(), BOOTSTRAP as u16)];
    Client::new(env, ClientOptions { bootstrap, ..ClientOptions::default() })
}

async fn serve(conn: MemoryConn, id: i32) {
    let (mut reader, mut writer) = conn.split();
    while let Ok(len) = reader.read_u32().await {
        let mut frame = vec![0; len as usize];
        reader.read_exact(&mut frame).await.unwrap();

        let response = answer(RequestFrame::decode(Bytes::from(frame)).unwrap(), id);
        writer.write_all(&response).await.unwrap();
    }
}

fn answer(frame: RequestFrame, id: i32) -> Bytes {
    fn encode(to: (ApiKey, i16, i32), response: &impl Message) -> Bytes {
        let header = ResponseHeader { correlation_id: to.2, ..ResponseHeader::default() };
        encode_response(&mut Writer::new(), to.0, to.1, header, response).unwrap().to_bytes()
    }

    let to = (frame.api, frame.version, frame.correlation_id);
    match frame.api {
        ApiKey::ApiVersions => encode(to, &api_versions()),
        ApiKey::Metadata => encode(to, &metadata(frame.body().unwrap())),
        ApiKey::Fetch => encode(to, &fetch(frame.body().unwrap())),
        ApiKey::FindCoordinator => encode(to, &find_coordinator(&frame.body().unwrap())),
        ApiKey::OffsetFetch => encode(to, &offset_fetch(&frame.body().unwrap(), id)),
        ApiKey::DeleteTopics => encode(to, &delete_topics(frame.body().unwrap(), id)),
        api => panic!("{api} is not advertised"),
    }
}

fn api_versions() -> ApiVersionsResponse {
    let row = |(api, max_version): (ApiKey, i16)| ApiVersion {
        api_key: api.code(),
        min_version: 0,
        max_version,
    };
    ApiVersionsResponse { api_keys: VERSIONS.map(row).to_vec(), ..Default::default() }
}

fn metadata(request: MetadataRequest) -> MetadataResponse {
    let broker =
        |id| MetadataResponseBroker { node_id: id, host: HOST.into(), port: id, rack: None };
    let partition = MetadataResponsePartition { leader_id: BOOTSTRAP, ..Default::default() };
    let topics = request.topics.unwrap().into_iter().map(|topic| MetadataResponseTopic {
        name: topic.name,
        partitions: vec![partition.clone()],
        ..Default::default()
    });

    MetadataResponse {
        brokers: [BOOTSTRAP, CONTROLLER].map(broker).to_vec(),
        controller_id: CONTROLLER,
        topics: topics.collect(),
        ..Default::default()
    }
}

/// Each topic has one record, whose value is the topic's name.
fn fetch(request: FetchRequest) -> FetchResponse {
    let topic = |topic: FetchTopic| {
        assert_eq!(topic.topic_id, TopicId::ZERO, "the broker knows no id");
        let mut batch = BatchBuilder::new(BatchOptions::default());
        batch.push(NewRecord { value: Some(topic.topic.to_string().into()), ..Default::default() });

        let records = Some(Records::Bytes(batch.build()));
        let partitions = vec![PartitionData { high_watermark: 1, records, ..Default::default() }];
        FetchableTopicResponse { topic: topic.topic, partitions, ..Default::default() }
    };
    let responses = request.topics.into_iter().map(topic).collect();
    FetchResponse { responses, ..Default::default() }
}

fn find_coordinator(request: &FindCoordinatorRequest) -> FindCoordinatorResponse {
    assert_eq!(request.key, "g");
    FindCoordinatorResponse {
        node_id: CONTROLLER,
        host: HOST.into(),
        port: CONTROLLER,
        ..Default::default()
    }
}

fn offset_fetch(request: &OffsetFetchRequest, id: i32) -> OffsetFetchResponse {
    assert_eq!((request.group_id.as_str(), id), ("g", CONTROLLER));
    let name = request.topics.as_ref().map_or("all".into(), |topics| topics[0].name.clone());

    let partitions =
        vec![OffsetFetchResponsePartition { committed_offset: 30, ..Default::default() }];
    let topics = vec![OffsetFetchResponseTopic { name, partitions }];
    OffsetFetchResponse { topics, ..Default::default() }
}

fn delete_topics(request: DeleteTopicsRequest, id: i32) -> DeleteTopicsResponse {
    let code = if id == CONTROLLER { ErrorCode::None } else { ErrorCode::NotController };
    let results = request.topic_names.into_iter().map(|name| DeletableTopicResult {
        name: Some(name),
        error_code: code.code(),
        ..Default::default()
    });
    DeleteTopicsResponse { responses: results.collect(), ..Default::default() }
}

#[tokio::test]
async fn topics_without_ids_are_told_apart_and_fetched_by_name() {
    let mut client = client().await;
    let mut assigned = Vec::new();
    for name in ["a", "b"] {
        assigned.push((client.topic(name).await.unwrap(), BTreeMap::from([(0, Offset(0))])));
    }

    let mut consumer = Consumer::new(client);
    consumer.assign(assigned);
    let records = consumer.poll(Duration::from_secs(60), 10).await.unwrap();

    let mut read = Vec::from_iter(records.iter().map(|read| (&*read.topic, &read.record.value)));
    read.sort();
    assert_eq!(read, [("a", &Some("a".into())), ("b", &Some("b".into()))]);
}

#[tokio::test]
async fn the_offsets_of_a_group_are_read_in_the_older_forms() {
    let mut client = client().await;
    let topic = client.topic("a").await.unwrap();

    for (wanted, name) in [(Some(&topic), "a"), (None, "all")] {
        let committed = client.committed_offsets("g", wanted).await.unwrap();
        let [(found, offsets)] = &committed[..] else { panic!("{committed:?}") };
        assert_eq!((found.name.as_str(), offsets[&0]), (name, Offset(30)));
    }
}

#[tokio::test]
async fn a_topic_is_deleted_by_name_at_the_controller() {
    client().await.delete_topic("a").await.unwrap();
}
