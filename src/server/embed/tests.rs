//! A node that uses none of Linux's own calls.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use ottla_base::types::Offset;
use ottla_client::consumer::Consumer;
use ottla_client::producer::{Producer, ProducerOptions};
use ottla_client::{Client, ClientOptions};
use ottla_os::TokioEnv;
use ottla_protocol::records::build::NewRecord;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::settings::Settings;
use crate::node::Ready;

/// Starts the node, appends `value`, reads `count` records, and stops the node.
async fn append_and_read(dir: &Path, value: Bytes, count: usize) -> Vec<Bytes> {
    let env = TokioEnv::portable(Handle::current());
    let options = [
        ("log.dirs", dir.display().to_string()),
        ("listeners", "PLAINTEXT://127.0.0.1:0".to_owned()),
    ];
    let start = Settings::default().configure(&options).unwrap();
    let (ready, is_ready) = oneshot::channel::<Ready>();
    let (stop, stopped) = oneshot::channel::<()>();
    let on_ready = Box::new(|addresses| drop(ready.send(addresses)));
    let on_stop = Box::pin(async { stopped.await.unwrap() });
    let node =
        tokio::spawn(crate::node::run(env.clone(), start, Default::default(), on_ready, on_stop));

    let port = is_ready.await.unwrap().bound[0].1.port();
    let bootstrap = vec![("127.0.0.1".to_owned(), port)];
    let mut client = Client::new(env, ClientOptions { bootstrap, ..ClientOptions::default() });
    if count == 1 {
        client.create_topic("t", 1, &[]).await.unwrap();
    }
    let topic = client.topic("t").await.unwrap();

    let mut producer = Producer::new(client.duplicate(), ProducerOptions::default());
    producer.init_producer_id().await.unwrap();
    let record = NewRecord { timestamp_ms: -1, value: Some(value), ..NewRecord::default() };
    let batch = producer.build_batch(&topic, 0, vec![record]);
    producer.deliver(&mut [vec![batch]]).await;

    let mut consumer = Consumer::new(client);
    consumer.assign(vec![(topic, [(0, Offset(0))].into())]);
    let mut values = Vec::new();
    while values.len() < count {
        let records = consumer.poll(Duration::from_secs(60), count).await.unwrap();
        assert!(!records.is_empty(), "only {} records", values.len());
        values.extend(records.into_iter().map(|consumed| consumed.record.value.unwrap()));
    }

    stop.send(()).unwrap();
    node.await.unwrap().unwrap();
    values
}

#[tokio::test(flavor = "multi_thread")]
async fn with_portable_calls_a_node_keeps_and_serves_its_records() {
    let dir = tempfile::tempdir().unwrap();
    // Large enough to be sent from its file, in several parts.
    let large = Bytes::from_iter((0..900_000_u32).map(|at| (at % 251) as u8));
    let small = Bytes::from("after the restart");

    assert!(append_and_read(dir.path(), large.clone(), 1).await == [large.clone()]);
    assert!(append_and_read(dir.path(), small.clone(), 2).await == [large, small]);
}
