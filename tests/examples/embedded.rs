//! Starts three nodes, writes a record, kills the leader of its partition, and reads the record from the others.
//!
//! Run it with `cargo run --example embedded`. Any Kafka client can take the place of `ottla::client`.

use std::error::Error;
use std::time::Duration;

use ottla::client::consumer::Consumer;
use ottla::client::producer::{Producer, ProducerOptions};
use ottla::client::{Client, ClientOptions};
use ottla::config::listener::parse_address;
use ottla::env::tokio::TokioEnv;
use ottla::protocol::records::build::NewRecord;
use ottla::types::Offset;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let cluster = ottla::Cluster::start(3)?;
    let servers = cluster.bootstrap_servers();
    println!("bootstrap.servers={servers}");

    let addresses = servers.split(',').filter_map(parse_address);
    let bootstrap = addresses.map(|(host, port)| (host.to_owned(), port)).collect();
    let options = ClientOptions { bootstrap, ..ClientOptions::default() };
    let env = TokioEnv::new(tokio::runtime::Handle::current());

    let mut client = Client::new(env.clone(), options.clone());
    client.create_topic("greetings", 1, &[]).await?;
    let topic = client.topic("greetings").await?;
    let mut producer = Producer::new(client, ProducerOptions::default());
    producer.init_producer_id().await?;
    let record = NewRecord { timestamp_ms: -1, value: Some("hello".into()), ..Default::default() };
    let batch = producer.build_batch(&topic, 0, vec![record]);
    producer.deliver(&mut [vec![batch]]).await;

    let leader = topic.leaders[0].ok_or("the partition has no leader")?;
    cluster.node(leader.0).kill();
    println!("killed node {}, the leader", leader.0);

    let mut consumer = Consumer::new(Client::new(env, options));
    consumer.assign(vec![(topic, [(0, Offset(0))].into())]);
    let records = consumer.poll(Duration::from_secs(30), 1).await?;
    let value = records.first().and_then(|it| it.record.value.as_ref()).ok_or("no record")?;
    println!("read: {}", String::from_utf8_lossy(value));
    Ok(())
}
