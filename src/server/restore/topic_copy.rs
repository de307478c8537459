//! Produces the committed records of one topic of a restore point into a new topic. They keep their partitions,
//! order, times and headers. Their offsets begin at 0, without gaps.

use std::collections::BTreeMap;
use std::slice;
use std::time::Duration;

use ottla_admin::queues::letters;
use ottla_admin::topics::{Creation, NewTopic};
use ottla_base::env::Env;
use ottla_base::types::cold::ColdCollect;
use ottla_client::producer::batch::Outcome;
use ottla_client::producer::{Producer, ProducerOptions};
use ottla_client::{CallError, Client, Topic, check_error_code};
use ottla_config::layers::Layers;
use ottla_config::values::replicas::{FULL_FACTOR, is_derived};
use ottla_config::values::schemas::OF_TOPICS;
use ottla_config::values::store::TIERED;
use ottla_controller::replication_factor::{FewReplicas, few_replicas};
use ottla_metadata::image::ConfigResource;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::records::batch::Batch;
use ottla_protocol::records::build::NewRecord;
use ottla_protocol::wire::Text;
use ottla_storage::remote::bucket::RemoteError;
use ottla_storage::remote::point_reader::{PointReader, StoredLog};

use super::transactions::CommitDecisions;

const DECOMPRESSED_BYTES_MAX: usize = 1 << 30;
/// Before compression.
const BATCH_BYTES_MAX: usize = 256 << 10;
/// What a record may grow by in another batch.
const RECORD_OVERHEAD_BYTES: usize = 80;

/// What `letters::name_first_topic` adds at most: a header with the name of a topic.
const LETTER_HEADER_BYTES_MAX: i32 = 320;

/// With these the old records are neither refused, stamped again, nor deleted at once.
const OPTIONS: [(&str, &str); 4] = [
    ("retention.ms", "-1"),
    ("retention.bytes", "-1"),
    ("message.timestamp.type", "CreateTime"),
    ("message.timestamp.before.max.ms", "9223372036854775807"),
];

/// What a point has of one topic, and where it goes.
pub struct TopicCopy<'a> {
    pub reader: &'a PointReader,
    stored_name: &'a str,
    pub new_name: &'a str,
    pub logs: Vec<StoredLog>,
    pub decisions: CommitDecisions,
}

/// Why the new topic is incomplete.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    #[error(transparent)]
    Store(#[from] RemoteError),
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("{0}")]
    Undecodable(String),
    #[error("{code}")]
    Refused { code: ErrorCode, message: Option<Text> },
}

impl<'a> TopicCopy<'a> {
    /// Finds all damage that shows without the topic's records, before anything is created.
    pub async fn find(
        reader: &'a PointReader,
        stored_name: &'a str,
        new_name: &'a str,
        skips_damaged: bool,
    ) -> Result<TopicCopy<'a>, RemoteError> {
        let topic = reader.image.topic(stored_name).expect("the point was chosen for it");
        let decisions = CommitDecisions::read(reader, topic, skips_damaged).await?;
        let logs = reader.logs_of_topic(topic.id, skips_damaged).await?;

        Ok(TopicCopy { reader, stored_name, new_name, logs, decisions })
    }

    /// Creates the new topic with the stored replicas and tiers, as far as this cluster can have them.
    /// If nobody has chosen the few replicas that the topic had, it gets those of any new topic.
    pub async fn create<E: Env>(
        &self,
        client: &mut Client<E>,
        timeout_ms: i32,
        on_warning: &dyn Fn(&str),
    ) -> Result<(), CallError> {
        // The registry may have lost the schemas, too, and has no subject of the new name.
        let mut options = self.options();
        // The records get new offsets, so the new topic is no mirror.
        options.remove(ottla_config::values::mirror::SOURCE);
        for name in OF_TOPICS.iter().map(|option| option.name) {
            if options.remove(name).is_some() {
                on_warning(&format!(
                    "topic {} is restored without its option {name}",
                    self.new_name
                ));
            }
        }

        let stored = self.reader.image.topic(self.stored_name).expect("`find` has found it");
        let replicas = stored
            .partition(0)
            .map_or(1, |first| first.replicas.len() - first.removing_replicas.len())
            as i16;
        let options = options.into_iter().map(|(key, value)| (key.to_owned(), Some(value)));
        let mut topic = NewTopic {
            name: self.new_name.to_owned(),
            partitions: Some(stored.partition_count()),
            options: options.cold_collect(),
            ..NewTopic::default()
        };

        let few = few_replicas(&self.reader.image, stored, FULL_FACTOR, &Layers::default());
        let keeps_replicas = !matches!(few, Some(FewReplicas::Unintended { .. }));
        let mut possible = replicas;
        loop {
            topic.replication_factor = keeps_replicas.then_some(possible);
            let request = Creation::within_ms(timeout_ms).request(slice::from_ref(&topic));

            // The client that will write asks, because only its broker is sure to know the topic then.
            let response = client.call(None, &request).await?;
            let code = response.topics.first().ok_or(CallError::IncompleteResponse)?.error_code;
            match ErrorCode::from_code(code) {
                Some(ErrorCode::InvalidConfig) if topic.options.contains_key(TIERED) => {
                    topic.options.remove(TIERED);
                }
                Some(ErrorCode::InvalidReplicationFactor) if keeps_replicas && possible > 1 => {
                    possible -= 1
                }
                _ => break check_error_code(code)?,
            }
        }

        if possible < replicas {
            on_warning(&format!(
                "the topic had {replicas} replicas, and gets {possible}: there are too few brokers"
            ));
        }
        Ok(())
    }

    /// Fills the new topic, and returns the number of its records. `on_read` gets the bytes of each download.
    pub async fn fill<E: Env>(
        &self,
        mut client: Client<E>,
        timeout: Duration,
        on_read: &dyn Fn(u64),
    ) -> Result<usize, CopyError> {
        let topic = client.retry(async |client| client.topic(self.new_name).await).await?;
        let limit = self.options().get("max.message.bytes").and_then(|limit| limit.parse().ok());
        let options = ProducerOptions {
            delivery_timeout_ms: timeout.as_millis() as u64,
            ..ProducerOptions::default()
        };
        let mut writer = TopicWriter {
            producer: Producer::new(client, options),
            topic,
            stored_name: self.stored_name,
            bytes_max: limit.unwrap_or(usize::MAX).min(BATCH_BYTES_MAX),
            records: 0,
        };
        writer.producer.init_producer_id().await?;

        for log in &self.logs {
            let hidden = self.decisions.uncommitted(self.reader, log).await?;
            let mut batches = self.reader.batches(log, log.cut.start);
            while let Some(mut some) = batches.next().await? {
                on_read(some.iter().map(|batch| u64::from(batch.size_bytes())).sum());
                some.retain(|batch| !hidden.contains(batch));
                writer.write(log.id.1 as u32, &some, log.cut.start.0).await?;
            }
        }
        Ok(writer.records)
    }

    /// The options of the stored topic, as far as they suit its copy.
    fn options(&self) -> BTreeMap<&'a str, String> {
        let overrides = self.reader.image.config(&ConfigResource::topic(self.stored_name)).iter();
        let mut options: BTreeMap<_, _> = overrides
            .map(|(name, value)| (&**name, &**value))
            .filter(|(name, value)| {
                !name.ends_with(".throttled.replicas") && !is_derived(name, value)
            })
            .chain(OPTIONS)
            .map(|(name, value)| (name, value.to_owned()))
            .cold_collect();

        if self.stored_name != self.new_name
            && let Some(limit) = limit_for_renamed_letters(&options)
        {
            options.insert("max.message.bytes", limit);
        }
        options
    }
}

/// A topic of dead letters with a `max.message.bytes` of its own needs room for one more header.
fn limit_for_renamed_letters(options: &BTreeMap<&str, String>) -> Option<String> {
    options.get("errors.deadletterqueue.group.enable")?;
    let limit: i32 = options.get("max.message.bytes")?.trim().parse().ok()?;

    Some(limit.saturating_add(LETTER_HEADER_BYTES_MAX).to_string())
}

struct TopicWriter<'a, E: Env> {
    producer: Producer<E>,
    topic: Topic,
    stored_name: &'a str,
    bytes_max: usize,
    records: usize,
}

impl<E: Env> TopicWriter<'_, E> {
    async fn write(
        &mut self,
        partition: u32,
        batches: &[Batch],
        start: i64,
    ) -> Result<(), CopyError> {
        let (mut requests, mut records, mut bytes) = (Vec::new(), Vec::new(), 0);
        for batch in batches {
            let unreadable = |error: &dyn std::fmt::Display| {
                CopyError::Undecodable(format!(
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
                Outcome::Failed { code } | Outcome::Unknown { code } => Err(CopyError::Refused {
                    code: code.unwrap_or(ErrorCode::RequestTimedOut),
                    message: batch.error_message().cloned(),
                }),
            }
        })
    }
}
