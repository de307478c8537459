//! Produces the committed records of one topic of a restore point into a new topic. They keep their partitions,
//! order, times and headers. Their offsets begin at 0, without gaps.

use std::collections::BTreeMap;
use std::slice;

use ottla_admin::queues::letters;
use ottla_admin::topics::{Creation, NewTopic};
use ottla_admin::words::plural;
use ottla_base::types::cold::ColdCollect;
use ottla_client::client::producer::batch::Outcome;
use ottla_client::client::producer::{Producer, ProducerOptions};
use ottla_client::client::{CallError, Topic, check_error_code};
use ottla_config::config::schemas::OF_TOPICS;
use ottla_config::config::store::TIERED;
use ottla_config::metadata::image::ConfigResource;
use ottla_os::TokioEnv;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::records::batch::Batch;
use ottla_protocol::records::build::NewRecord;
use ottla_server::server::restore::transactions::CommitDecisions;
use ottla_storage::remote::bucket::RemoteError;
use ottla_storage::remote::point_reader::{PointReader, StoredLog};
use serde_json::json;

use crate::backup::name_of;
use crate::backup::store_failure;
use crate::failure::Failure;
use crate::refusal::{CONFLICT, NOT_FOUND, PARTLY_DONE, failed, refused};
use crate::restore::missing::{damaged_records, fail_if_any, with_remedy};
use crate::session::Session;
use crate::{output, progress};

const DECOMPRESSED_BYTES_MAX: usize = 1 << 30;
/// Before compression.
const BATCH_BYTES_MAX: usize = 256 << 10;
/// What a record may grow by in another batch.
const RECORD_OVERHEAD_BYTES: usize = 80;

/// What `letters::name_first_topic` adds at most: a header with the name of a topic.
const LETTER_HEADER_BYTES_MAX: i32 = 320;

/// With these the old records are neither refused, stamped again, nor deleted at once.
const OPTIONS: [(&str, &str); 3] = [
    ("retention.ms", "-1"),
    ("message.timestamp.type", "CreateTime"),
    ("message.timestamp.before.max.ms", "9223372036854775807"),
];

/// What a point has of one topic.
pub struct StoredTopic {
    logs: Vec<StoredLog>,
    decisions: CommitDecisions,
}

/// Finds all damage that shows without the topic's records, before anything is created.
pub async fn find(
    reader: &PointReader,
    name: &str,
    skips_damaged: bool,
) -> Result<StoredTopic, Failure> {
    if reader.image.is_excluded_from_backup(name) {
        let line = format!(
            "{} has no records of topic {name}: backup.exclude.topics names it",
            name_of(reader.point.id)
        );
        return Err(Failure::Request { code: NOT_FOUND, line });
    }

    let topic = reader.image.topic(name).expect("the point was chosen for it");
    let failure = |error: RemoteError| with_remedy(store_failure(error));
    let decisions = CommitDecisions::read(reader, topic, skips_damaged).await.map_err(failure)?;
    let logs = reader.logs_of_topic(topic.id, skips_damaged).await.map_err(failure)?;
    Ok(StoredTopic { logs, decisions })
}

pub async fn restore(
    mut session: Session,
    reader: &PointReader,
    StoredTopic { logs, decisions }: &StoredTopic,
    (old, new): (&str, &str),
) -> Result<(), Failure> {
    let what = &format!("topic {new} cannot be restored");
    let stored = reader.image.topic(old).expect("the point was chosen for it");
    let mut options = stored_options(reader, old, new);
    let raised_limit = limit_for_renamed_letters(&options).filter(|_| old != new);
    options.extend(raised_limit.as_deref().map(|limit| ("max.message.bytes", limit)));
    create(&mut session, new, stored, &options).await.map_err(|error| not_created(what, error))?;
    let Session { mut client, mut output, timeout, .. } = session;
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
            stored_name: old,
            bytes_max,
            what,
            records: 0,
        };
        writer.producer.init_producer_id().await.map_err(failed(what))?;
        for log in logs {
            let (hidden, mut batches) = (
                decisions.uncommitted(reader, log).await.map_err(store_failure)?,
                reader.batches(log, log.cut.start),
            );
            while let Some(mut some) = batches.next().await.map_err(store_failure)? {
                bar.inc(some.iter().map(|it| u64::from(it.size_bytes())).sum());
                some.retain(|it| !hidden.contains(it));
                writer.write(log.id.1 as u32, &some, log.cut.start.0).await?;
            }
        }
        Ok(writer.records)
    };
    let partly = |failure: Failure| Failure::Request {
        code: PARTLY_DONE,
        line: format!("{}; delete the incomplete topic first", with_remedy(failure)),
    };
    let (records, id) = (copying.await.map_err(partly)?, reader.point.id);
    drop(bar);
    let mut missing = damaged_records(reader, logs);
    missing.extend(damaged_records(reader, &decisions.damaged));
    if output.json {
        output.object(&json!({"point": id.number, "time_ms": id.time_ms, "topic": new, "records": records, "missing": missing}))?;
    }
    let restored = format!("{} of {}", plural(records, "record"), name_of(id));
    output.text(&format!("Restored {restored} into topic {new}, with retention.ms=-1."))?;
    fail_if_any(&missing)
}

/// The options that the topic `old` had, as far as they suit its copy `new`.
fn stored_options<'a>(reader: &'a PointReader, old: &str, new: &str) -> BTreeMap<&'a str, &'a str> {
    let overrides = reader.image.config(&ConfigResource::topic(old)).iter();
    let mut options: BTreeMap<_, _> = overrides
        .map(|(name, value)| (&**name, &**value))
        .filter(|(name, _)| !name.ends_with(".throttled.replicas"))
        .chain(OPTIONS)
        .cold_collect();

    // The registry may have lost the schemas, too, and has no subject of the new name.
    for name in OF_TOPICS.iter().map(|option| option.name) {
        if options.remove(name).is_some() {
            output::warn(&format!("topic {new} is restored without its option {name}"));
        }
    }
    options
}

/// A topic of dead letters with a `max.message.bytes` of its own needs room for one more header.
fn limit_for_renamed_letters(options: &BTreeMap<&str, &str>) -> Option<String> {
    options.get("errors.deadletterqueue.group.enable")?;
    let limit: i32 = options.get("max.message.bytes")?.trim().parse().ok()?;

    Some(limit.saturating_add(LETTER_HEADER_BYTES_MAX).to_string())
}

/// A topic that exists must not pass for the result of an earlier run.
fn not_created(what: &str, error: CallError) -> Failure {
    match error {
        CallError::ErrorResponse { code: code @ ErrorCode::TopicAlreadyExists } => {
            let advice = "If a restore of it was interrupted, it is incomplete. Delete it, or choose another name with --as";
            Failure::Request { code: CONFLICT, line: format!("{what}: {code}. {advice}") }
        }
        other => failed(what)(other),
    }
}

/// With the replicas and the tiers of `stored`, as far as this cluster can have them.
async fn create(
    session: &mut Session,
    name: &str,
    stored: &ottla_config::metadata::topic::Topic,
    options: &BTreeMap<&str, &str>,
) -> Result<(), CallError> {
    let replicas =
        stored.partition(0).map_or(1, |first| first.replicas.len() - first.removing_replicas.len())
            as i16;
    let options = options.iter().map(|(&key, &value)| (key.to_owned(), Some(value.to_owned())));
    let mut topic = NewTopic {
        name: name.to_owned(),
        partitions: Some(stored.partition_count()),
        options: options.cold_collect(),
        ..NewTopic::default()
    };

    let mut possible = replicas;
    loop {
        topic.replication_factor = Some(possible);
        let request = Creation::within_ms(session.timeout_ms()).request(slice::from_ref(&topic));

        // The client that will write asks, because only its broker is sure to know the topic then.
        let response = session.client.call(None, &request).await?;
        let code = response.topics.first().ok_or(CallError::IncompleteResponse)?.error_code;
        match ErrorCode::from_code(code) {
            Some(ErrorCode::InvalidConfig) if topic.options.contains_key(TIERED) => {
                topic.options.remove(TIERED);
            }
            Some(ErrorCode::InvalidReplicationFactor) if possible > 1 => possible -= 1,
            _ => break check_error_code(code)?,
        }
    }

    if possible < replicas {
        output::warn(&format!(
            "the topic had {replicas} replicas, and gets {possible}: there are too few brokers"
        ));
    }
    Ok(())
}

struct TopicWriter<'a> {
    producer: Producer<TokioEnv>,
    topic: Topic,
    stored_name: &'a str,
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
                let mut record = record.map_err(|it| unreadable(&it))?;
                if self.stored_name != self.topic.name {
                    letters::name_first_topic(&mut record, self.stored_name);
                }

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
