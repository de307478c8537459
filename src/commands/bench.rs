//! `ottla bench`: writes, reads and times single records on a topic of its own, and deletes it.
//!
//! The load comes from one thread, so with fast brokers it measures this machine.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, value_parser};
use indicatif::ProgressBar;
use ottla_admin::topics::{Creation, NewTopic};
use ottla_client::consumer::Consumer;
use ottla_client::offsets::{PartitionOffsets, Position};
use ottla_client::producer::batch::Outcome;
use ottla_client::producer::{Producer, ProducerOptions};
use ottla_client::{CallError, Client, Topic};
use ottla_os::TokioEnv;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::records::build::NewRecord;
use serde::Serialize;
use tokio::task::{LocalSet, spawn_local};
use tokio::time::Instant;

use super::failure::Failure;
use super::position::now_ms;
use super::progress;
use super::refusal::{OrFail, failed};
use super::session::{Flags, Session};

const EXAMPLES: &str = "\
Examples:
  ottla bench
  ottla bench --records 1000000 --size 100 --replication-factor 3

The topic is named ottla-bench-NUMBER. Records are written with acks=all.";

const BATCH_BYTES: u32 = 256 << 10;
const ROUND_TRIPS: u64 = 200;
const POLL_MAX: Duration = Duration::from_secs(1);

#[derive(Args, Clone, Debug)]
#[command(after_help = EXAMPLES)]
pub struct Arguments {
    #[command(flatten)]
    pub flags: Flags,
    /// The number of records
    #[arg(short = 'n', long, value_name = "N", default_value = "200000")]
    #[arg(value_parser = value_parser!(u64).range(1..=1_000_000_000))]
    records: u64,
    /// The bytes of each record
    #[arg(short, long, value_name = "N", default_value = "1000", value_parser = value_parser!(u32).range(1..=1_000_000))]
    size: u32,
    /// The partitions of the topic
    #[arg(short, long, value_name = "N", default_value = "6", value_parser = value_parser!(i32).range(1..))]
    partitions: i32,
    /// Its replication factor [default: the brokers' default.replication.factor]
    #[arg(short, long, value_name = "N", value_parser = value_parser!(i16).range(1..))]
    replication_factor: Option<i16>,
    /// The producers that write at the same time
    #[arg(long, value_name = "N", default_value = "6", value_parser = value_parser!(u32).range(1..=1000))]
    producers: u32,
}

/// The times are those of a request, of a poll, and of a record from its producer to its consumer.
#[derive(Serialize)]
struct Row {
    test: &'static str,
    records: u64,
    records_per_second: u64,
    per_second_bytes: u64,
    p50_ms: f64,
    p99_ms: f64,
    max_ms: f64,
}

pub async fn run(mut session: Session, arguments: Arguments) -> Result<(), Failure> {
    if let Some(warning) = super::optimization::build_warning() {
        super::output::warn(&format!("these figures mean little: this build is {warning}"));
    }

    let name = format!("ottla-bench-{}", rand::random::<u32>());
    let what = format!("topic '{name}' not created");
    let topic = NewTopic {
        name: name.clone(),
        partitions: Some(arguments.partitions),
        replication_factor: arguments.replication_factor,
        ..NewTopic::default()
    };
    Creation::within_ms(session.timeout_ms())
        .create(&session.admin, &topic)
        .await
        .or_fail(&what)?;

    let tasks = LocalSet::new();
    let measured = tokio::select! {
        biased;
        _ = tokio::signal::ctrl_c() => Err(Failure::Request { code: 130, line: "interrupted".to_owned() }),
        rows = tasks.run_until(arguments.measure(session.client.duplicate(), &name)) => {
            rows.map_err(failed("the benchmark has failed"))
        }
    };
    drop(tasks);
    let deleted = session.client.delete_topic(&name).await;
    let columns =
        ["test", "records", "records_per_second", "per_second_bytes", "p50_ms", "p99_ms", "max_ms"];
    session.output.rows(&columns, &measured?)?;
    deleted.map_err(failed(&format!("topic '{name}' not deleted")))
}

impl Arguments {
    async fn measure(
        &self,
        mut client: Client<TokioEnv>,
        name: &str,
    ) -> Result<[Row; 3], CallError> {
        // The broker that answers may not know the new topic yet.
        let found = client.retry(async |client| {
            let waits = |_| CallError::ErrorResponse { code: ErrorCode::LeaderNotAvailable };
            let topic = client.topic(name).await.map_err(waits)?;
            Ok((client.resolve(&topic, None, Position::Start).await.map_err(waits)?, topic))
        });
        let (starts, topic) = found.await?;
        let value: Bytes = (0..self.size).map(|_| rand::random::<u8>()).collect();
        let produced = self.produce(&client, &topic, &value).await?;
        let mut consumer = consumer(&client, &topic, starts);
        let (begun, bar, mut times) = (Instant::now(), bar("consume", self.records), vec![]);
        while bar.position() < self.records {
            let polled = Instant::now();
            bar.inc(consumer.poll(POLL_MAX, usize::MAX).await?.len() as u64);
            times.push(polled.elapsed());
        }
        let consumed = self.row("consume", self.records, begun, times);
        drop(bar);
        let mut producer = Producer::new(client.duplicate(), ProducerOptions::default());
        let (begun, bar, mut times) =
            (Instant::now(), self::bar("end to end", ROUND_TRIPS), vec![]);
        for _ in bar.wrap_iter(0..ROUND_TRIPS) {
            let sent = Instant::now();
            write(&mut producer, (&topic, 0), &value, 1).await?;
            while consumer.poll(POLL_MAX, 1).await?.is_empty() {}
            times.push(sent.elapsed());
        }
        Ok([produced, consumed, self.row("end to end", ROUND_TRIPS, begun, times)])
    }

    async fn produce(
        &self,
        client: &Client<TokioEnv>,
        topic: &Topic,
        value: &Bytes,
    ) -> Result<Row, CallError> {
        let (remaining, bar) = (Rc::new(Cell::new(self.records)), bar("produce", self.records));
        let (begun, per_batch) =
            (Instant::now(), u64::from((BATCH_BYTES / (self.size + 10)).max(1)));
        let tasks = (0..self.producers).map(|first| {
            let mut producer = Producer::new(client.duplicate(), ProducerOptions::default());
            let (remaining, bar, topic, value) =
                (remaining.clone(), bar.clone(), topic.clone(), value.clone());
            spawn_local(async move {
                let mut times = Vec::new();
                while remaining.get() > 0 {
                    let (count, sent) = (remaining.get().min(per_batch), Instant::now());
                    remaining.set(remaining.get() - count);
                    let partition = (first as usize + times.len()) % topic.leaders.len();
                    write(&mut producer, (&topic, partition as u32), &value, count).await?;
                    times.push(sent.elapsed());
                    bar.inc(count);
                }
                Ok::<_, CallError>(times)
            })
        });
        let mut times = Vec::new();
        for task in tasks.collect::<Vec<_>>() {
            times.extend(task.await.expect("a producer does not panic")?);
        }
        Ok(self.row("produce", self.records, begun, times))
    }

    fn row(
        &self,
        test: &'static str,
        records: u64,
        begun: Instant,
        mut times: Vec<Duration>,
    ) -> Row {
        let rate = records as f64 / begun.elapsed().as_secs_f64();
        times.sort_unstable();
        let ms = |percent: usize| {
            (times[(times.len() - 1) * percent / 100].as_secs_f64() * 1e5).round() / 1e2
        };
        let (records_per_second, per_second_bytes) =
            (rate as u64, (rate * f64::from(self.size)) as u64);
        Row {
            test,
            records,
            records_per_second,
            per_second_bytes,
            p50_ms: ms(50),
            p99_ms: ms(99),
            max_ms: ms(100),
        }
    }
}

fn bar(test: &'static str, records: u64) -> ProgressBar {
    progress::items(records).with_message(test)
}

fn consumer(
    client: &Client<TokioEnv>,
    topic: &Topic,
    starts: PartitionOffsets,
) -> Consumer<TokioEnv> {
    let mut consumer = Consumer::new(client.duplicate());
    consumer.assign(vec![(topic.clone(), starts)]);
    consumer
}

async fn write(
    producer: &mut Producer<TokioEnv>,
    (topic, partition): (&Topic, u32),
    value: &Bytes,
    count: u64,
) -> Result<(), CallError> {
    // A new cluster may need a moment for its first producer ids.
    let deadline = Instant::now() + Duration::from_secs(30);
    while let Err(error) = producer.init_producer_id().await {
        if !error.is_transient() || Instant::now() > deadline {
            return Err(error);
        }
        tokio::time::sleep(POLL_MAX / 10).await;
    }
    let record = NewRecord {
        timestamp_ms: now_ms(),
        key: None,
        value: Some(value.clone()),
        headers: vec![],
    };
    let mut requests = [vec![producer.build_batch(topic, partition, vec![record; count as usize])]];
    producer.deliver(&mut requests).await;
    match requests[0][0].outcome() {
        Some(Outcome::Acknowledged { .. }) => Ok(()),
        Some(Outcome::Failed { code: Some(code) } | Outcome::Unknown { code: Some(code) }) => {
            Err(CallError::ErrorResponse { code })
        }
        _ => Err(producer.take_last_error().unwrap_or(CallError::IncompleteResponse)),
    }
}
