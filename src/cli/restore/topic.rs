//! Produces the committed records of one topic of a restore point into a new topic. They keep their partitions,
//! order, times and headers. Their offsets begin at 0, without gaps.

use std::collections::BTreeMap;

use ottla::client::producer::batch::Outcome;
use ottla::client::producer::{Producer, ProducerOptions};
use ottla::client::{CallError, Client, Topic};
use ottla::config::store::TIERED;
use ottla::env::erased::DynEnv;
use ottla::env::tokio::TokioEnv;
use ottla::metadata::image::ConfigResource;
use ottla::protocol::error::ErrorCode;
use ottla::protocol::records::batch::Batch;
use ottla::protocol::records::build::NewRecord;
use ottla::remote::point_reader::PointReader;
use ottla::types::cold::ColdCollect;
use serde_json::json;

use crate::cli::backup::name_of;
use crate::cli::failure::Failure;
use crate::cli::partitions::plural;
use crate::cli::progress;
use crate::cli::refusal::{PARTLY_DONE, failed, refused};
use crate::cli::session::Session;

const DECOMPRESSED_BYTES_MAX: usize = 1 << 30;
/// Before compression.
const BATCH_BYTES_MAX: usize = 256 << 10;
/// What a record may grow by in another batch.
const RECORD_OVERHEAD_BYTES: usize = 80;

/// With these the old records are neither refused, stamped again, nor deleted at once.
const OPTIONS: [(&str, &str); 3] = [
    ("retention.ms", "-1"),
    ("message.timestamp.type", "CreateTime"),
    ("message.timestamp.before.max.ms", "9223372036854775807"),
];

pub async fn restore(
    session: Session,
    reader: &PointReader<DynEnv>,
    (old, new): (&str, &str),
) -> Result<(), Failure> {
    let (Session { mut client, mut output, timeout, .. }, what) =
        (session, &format!("topic {new} cannot be restored"));
    let stored = reader.image.topic(old).expect("the point was chosen for it");
    let logs = reader.logs(&|id| id.0 == stored.id).await?;
    let overrides = reader
        .image
        .config(&ConfigResource::topic(old))
        .iter()
        .map(|(name, value)| (&**name, &**value));
    let options: BTreeMap<_, _> =
        overrides.filter(|it| !it.0.ends_with(".throttled.replicas")).chain(OPTIONS).cold_collect();
    create(&mut client, (new, stored.partition_count()), options.clone())
        .await
        .map_err(failed(what))?;
    let bytes_max = options
        .get("max.message.bytes")
        .and_then(|it| it.parse().ok())
        .unwrap_or(usize::MAX)
        .min(BATCH_BYTES_MAX);
    let bar = progress::bytes(logs.iter().map(|it| it.bytes_from(it.cut.start)).sum())
        .with_message("restoring");
    let copying = async {
        let topic =
            client.retry(async |client| client.topic(new).await).await.map_err(failed(what))?;
        let options = ProducerOptions {
            delivery_timeout_ms: timeout.as_millis() as u64,
            ..ProducerOptions::default()
        };
        let mut writer = TopicWriter {
            producer: Producer::new(client, options),
            topic,
            bytes_max,
            what,
            records: 0,
        };
        writer.producer.init_producer_id().await.map_err(failed(what))?;
        for log in &logs {
            let (hidden, mut batches) =
                (reader.uncommitted(log).await?, reader.batches(log, log.cut.start));
            while let Some(mut some) = batches.next().await? {
                bar.inc(some.iter().map(|it| u64::from(it.size_bytes())).sum());
                some.retain(|it| !hidden.contains(it));
                writer.write(log.id.1 as u32, &some, log.cut.start.0).await?;
            }
        }
        Ok(writer.records)
    };
    let partly = |failure: Failure| Failure::Request {
        code: PARTLY_DONE,
        line: format!("{failure}; delete the incomplete topic before the next attempt"),
    };
    let (records, id) = (copying.await.map_err(partly)?, reader.point.id);
    drop(bar);
    match output.json {
        true => output.object(
            &json!({"point": id.number, "time_ms": id.time_ms, "topic": new, "records": records}),
        ),
        false => output.text(&format!(
            "Restored {} of {} into topic {new}, with retention.ms=-1.",
            plural(records, "record"),
            name_of(id)
        )),
    }
}

async fn create(
    client: &mut Client<TokioEnv>,
    (name, partitions): (&str, i32),
    mut options: BTreeMap<&str, &str>,
) -> Result<(), CallError> {
    loop {
        match client.create_topic(name, partitions, &Vec::from_iter(options.clone())).await {
            // This cluster may have no store.
            Err(CallError::ErrorResponse { code: ErrorCode::InvalidConfig })
                if options.remove(TIERED).is_some() => {}
            created => return created.map(drop),
        }
    }
}

struct TopicWriter<'a> {
    producer: Producer<TokioEnv>,
    topic: Topic,
    bytes_max: usize,
    what: &'a str,
    records: usize,
}

impl TopicWriter<'_> {
    async fn write(
        &mut self,
        partition: u32,
        batches: &[Batch],
        start: i64,
    ) -> Result<(), Failure> {
        let (mut requests, mut records, mut bytes) = (Vec::new(), Vec::new(), 0);
        for batch in batches {
            let unreadable = |error: &dyn std::fmt::Display| {
                Failure::Data(format!(
                    "partition {partition}, offset {}: {error}",
                    batch.base_offset()
                ))
            };
            let codec = batch.codec().map_err(|it| unreadable(&it))?;
            for record in batch.records(DECOMPRESSED_BYTES_MAX) {
                let record = record.map_err(|it| unreadable(&it))?;
                let (size, timestamp_ms) =
                    (record.size_bytes() + RECORD_OVERHEAD_BYTES, batch.timestamp_ms_of(&record));
                if !records.is_empty() && bytes + size > self.bytes_max {
                    requests.push(vec![self.producer.build_batch(
                        &self.topic,
                        partition,
                        std::mem::take(&mut records),
                    )]);
                    bytes = 0;
                }
                if batch.offset_of(&record).0 >= start {
                    self.producer.options().compression.codec = codec;
                    records.push(NewRecord {
                        timestamp_ms,
                        headers: record.headers.to_vec(),
                        key: record.key,
                        value: record.value,
                    });
                    (bytes, self.records) = (bytes + size, self.records + 1);
                }
            }
        }
        if !records.is_empty() {
            requests.push(vec![self.producer.build_batch(&self.topic, partition, records)]);
        }
        self.producer.deliver(&mut requests).await;
        requests.iter().flatten().try_for_each(|batch| {
            match batch.outcome().expect("a delivery decides each batch") {
                Outcome::Acknowledged { .. } => Ok(()),
                Outcome::Failed { code } | Outcome::Unknown { code } => Err(refused(
                    self.what,
                    code.unwrap_or(ErrorCode::RequestTimedOut),
                    batch.error_message(),
                )),
            }
        })
    }
}
