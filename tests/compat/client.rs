//! Administers, produces and consumes with `client`. The options are spelled out, and the matches are complete.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla::client::consumer::{ConsumedRecord, Consumer};
use ottla::client::group::Committer;
use ottla::client::offsets::Position;
use ottla::client::pool::{Address, ConnectionPool};
use ottla::client::producer::batch::Outcome;
use ottla::client::producer::{Producer, ProducerOptions};
use ottla::client::{CallError, Client, ClientOptions, Topic, check_error_code};
use ottla::env::Env;
use ottla::protocol::messages::metadata_request::MetadataRequest;
use ottla::protocol::records::build::NewRecord;
use ottla::types::{NodeId, Offset, TopicId};

fn options() -> ClientOptions {
    ClientOptions {
        client_id: "old".to_owned(),
        bootstrap: vec![("localhost".to_owned(), 9092)],
        request_timeout_ms: 1000,
        frame_bytes_max: 1 << 20,
        versions_max: BTreeMap::new(),
    }
}

async fn administer<E: Env>(env: E) -> Result<(), CallError> {
    let mut client = Client::new(env.clone(), options());
    let id: TopicId = client.create_topic("t", 1, &[("retention.ms", "1")]).await?;
    client.create_partitions("t", 2).await?;
    for Topic { name, id: _, leaders: _, leader_epochs: _ } in client.topics().await? {
        client.retry(async |client| client.delete_topic(&name).await).await?;
    }
    client.delete_topic_by_id(id).await?;
    let response = client.call(Some(NodeId(1)), &MetadataRequest::default()).await?;
    check_error_code(response.topics[0].error_code)?;
    let address: &Address = &client.brokers()[&NodeId(1)];
    let pool = ConnectionPool::new(&env, options());
    pool.call(address, "old", &MetadataRequest::default(), Duration::from_secs(1)).await?;
    pool.abort_calls(address);
    Ok(())
}

async fn produce<E: Env>(mut client: Client<E>) -> Result<Option<Offset>, CallError> {
    let topic = client.topic_or_create("t").await?;
    let options = ProducerOptions {
        acks: -1,
        idempotent: true,
        compression: ProducerOptions::default().compression,
        in_flight_max: 5,
        attempts_max: 3,
        retry_backoff_ms: 100,
        delivery_timeout_ms: 1000,
        first_sequence: 0,
    };
    let mut producer = Producer::new(client, options);
    producer.init_producer_id().await?;
    let mut requests = [vec![producer.build_batch(&topic, 0, vec![NewRecord::default()])]];
    producer.deliver(&mut requests).await;
    Ok(match requests[0][0].outcome() {
        Some(Outcome::Acknowledged { base, append_ms: _ }) => base,
        Some(Outcome::Failed { code: _ } | Outcome::Unknown { code: _ }) | None => None,
    })
}

async fn consume<E: Env>(mut client: Client<E>) -> Result<(), CallError> {
    let topic = client.topic("t").await?;
    let offsets = client.resolve(&topic, None, Position::BeforeEnd(10)).await?;
    let mut consumer = Consumer::new(client);
    consumer.read_uncommitted();
    consumer.assign(vec![(topic.clone(), offsets)]);
    for read in consumer.poll(Duration::from_secs(1), 100).await? {
        let ConsumedRecord { topic: _, topic_id: _, partition, offset, timestamp_ms: _, record: _ } =
            read;
        let committer = Committer { member_id: "".into(), generation: -1 };
        let next = [(topic.clone(), [(partition, offset.plus(1))].into())];
        consumer.client().commit_offsets("g", &committer, &next).await?;
    }
    consumer.client().committed_offsets("g", Some(&topic)).await.map(drop)
}

fn may_retry(error: &CallError) -> bool {
    match error {
        CallError::Unreachable { tried: _, source: _ } => !error.is_refused_connection(),
        CallError::TimedOut { api: _, limit: _ } => error.is_definite(),
        CallError::ErrorResponse { code: _ } => error.is_transient(),
        _ => false,
    }
}
