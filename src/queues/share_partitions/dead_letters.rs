//! Writes dead letters (KIP-1191): one record for each offset that a group has given up.
//!
//! A letter goes to the partition with the number of its source, modulo the count. It has no producer id, so a
//! failure may repeat it.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::task::Task;
use crate::client::CallError;
use crate::config::share::DeliveryConfig;
use crate::config::topic::TopicConfig;
use crate::delivery::window::{Cause, DueLetters};
use crate::env::Env;
use crate::env::clock::Clock;
use crate::metadata::image::ConfigResource;
use crate::metadata::topic::Topic;
use crate::partition::fetch::{FetchError, FetchParams, read_bytes};
use crate::partition::led_partition::LedPartition;
use crate::partition::produce::ProduceError;
use crate::protocol::error::ErrorCode;
use crate::protocol::messages::create_topics_request::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use crate::protocol::messages::produce_request::{
    PartitionProduceData, ProduceRequest, TopicProduceData,
};
use crate::protocol::records::batch::{Batch, HEADER_BYTES};
use crate::protocol::records::build::{BatchBuilder, BatchOptions, NewRecord};
use crate::protocol::records::record::{Header, Record};
use crate::protocol::wire::{Records, Text};
use crate::queues::Queues;
use crate::tiers::tiering::read::Wanted;
use crate::types::Offset;
use crate::types::cold::ColdCollect;

const TIME_LIMIT: Duration = Duration::from_secs(10);
/// Of one batch of letters, and of the records that are read for it.
const LETTERS_MAX: usize = 1000;
const BYTES_MAX: usize = 1 << 20;
const DECOMPRESSED_BYTES_MAX: usize = 256 << 20;
/// The most that the lengths of a record, or of a header, take.
const OVERHEAD_BYTES: usize = 36;
/// Connections to one broker. A topic that does not commit holds up only those that share its lane.
const LANES: u8 = 8;

#[derive(Debug, thiserror::Error)]
pub(super) enum LetterError {
    #[error("the name must begin with {0} (errors.deadletterqueue.topic.name.prefix)")]
    Prefix(String),
    #[error("the topic does not exist; create it with errors.deadletterqueue.group.enable=true")]
    Missing,
    #[error("the topic needs errors.deadletterqueue.group.enable=true")]
    NotEnabled,
    #[error("the topic cannot be created: {0}")]
    NotCreated(ErrorCode),
    #[error("the record cannot be copied: {0}")]
    Unreadable(Box<dyn std::error::Error + Send + Sync>),
    #[error("a partition answers with {0}")]
    Refused(ErrorCode),
    #[error("the leader of the topic does not respond: {0}")]
    Call(#[from] CallError),
}

/// Writes the first letters of `due` as one batch, and returns these.
pub(super) async fn write<E: Env>(
    task: &Task<E>,
    name: &str,
    config: &DeliveryConfig,
    due: Vec<DueLetters>,
) -> Result<Vec<DueLetters>, LetterError> {
    let Task { queues, share, .. } = task;
    let single =
        |it: DueLetters| it.offsets.clone().map(move |at| DueLetters { offsets: at..at + 1, ..it });
    let mut due = Vec::from_iter(due.into_iter().flat_map(single).take(LETTERS_MAX));
    let bytes_max = prepare_topic(queues, name).await?.min(BYTES_MAX);
    let mut copies = BTreeMap::new();
    if config.copies_records {
        let read = read_records(task, due.iter().map(|it| it.offsets.start).collect()).await?;
        due.retain(|it| it.offsets.start < read.end);
        copies = read.records;
    }
    let (mut batch, mut bytes) = (BatchBuilder::new(BatchOptions::default()), HEADER_BYTES);
    for it in &due {
        let letter = letter(task, it, copies.remove(&it.offsets.start));
        bytes += size_bytes(&letter);
        if bytes > bytes_max && !batch.is_empty() {
            break;
        }
        batch.push(letter);
    }
    due.truncate(batch.record_count() as usize);
    let topic = queues.cluster.image().topic(name).cloned().ok_or(LetterError::Missing)?;
    produce(queues, &topic, share.key.partition % topic.partition_count(), batch.build()).await?;
    share.meters.dead_letters.add(due.len() as u64);
    Ok(due)
}

/// Checks that the topic takes dead letters, and returns its `max.message.bytes`.
async fn prepare_topic<E: Env>(queues: &Queues<E>, name: &str) -> Result<usize, LetterError> {
    let settings = queues.cluster.settings();
    let prefix = &settings.config.errors_deadletterqueue_topic_name_prefix;
    if !name.starts_with(prefix) {
        return Err(LetterError::Prefix(prefix.clone()));
    }
    if queues.cluster.image().topic(name).is_none() {
        if !settings.config.errors_deadletterqueue_auto_create_topics_enable {
            return Err(LetterError::Missing);
        }
        let (option, value) = ("errors.deadletterqueue.group.enable".into(), Some("true".into()));
        let topic = CreatableTopic {
            name: Text::new(name),
            num_partitions: -1,
            replication_factor: -1,
            configs: vec![CreatableTopicConfig { name: option, value }],
            ..CreatableTopic::default()
        };
        let request = CreateTopicsRequest { topics: vec![topic], ..CreateTopicsRequest::default() };
        let created = queues.cluster.controller.handle_for(None, request).await;
        check(created.topics.first().map(|it| it.error_code)).map_err(LetterError::NotCreated)?;
    }
    let image = queues.cluster.image();
    let own = image.config(&ConfigResource::topic(name)).iter();
    let own = own.map(|(key, value)| (key.to_string(), value.to_string())).cold_collect();
    let config = TopicConfig::resolve(&own, &settings.layers);
    let config = config.ok().filter(|it| it.errors_deadletterqueue_group_enable);
    config.map(|it| it.max_message_bytes as usize).ok_or(LetterError::NotEnabled)
}

/// The wanted records below `end`. Those that are missing were deleted or compacted.
struct Copies {
    records: BTreeMap<i64, Record>,
    end: i64,
}

/// `offsets` ascend. The result covers the first one at least.
async fn read_records<E: Env>(task: &Task<E>, offsets: Vec<i64>) -> Result<Copies, LetterError> {
    let none_below = |end: Offset| Ok(Copies { records: BTreeMap::new(), end: end.0 });
    let (partition, from) = (task.partition().map_err(LetterError::Refused)?, Offset(offsets[0]));
    let bytes_max = if offsets.len() == 1 { 0 } else { BYTES_MAX as u32 };
    // The records were committed, but the high watermark of a new leader may be behind them.
    let params = FetchParams { bytes_max, from_follower: true, ..task.share.params(from) };
    let bytes = match partition.read(&params) {
        Err(FetchError::OutOfRange(log)) => return none_below(log.start.max(from.plus(1))),
        Err(FetchError::Tiered(log)) => {
            let wanted = Wanted { end: Offset(offsets[offsets.len() - 1] + 1), is_exact: true };
            task.queues.tiering.read(&partition, &log, &params, wanted).await.map_err(unreadable)?
        }
        read => {
            let slice = read.map_err(unreadable)?.plan.resolve().await.map_err(unreadable)?;
            read_bytes(&slice).await.map_err(unreadable)?
        }
    };
    partition.end_offset_for(task.share.latest_epoch(), task.share.epoch).map_err(unreadable)?;
    task.queues.env().offload(move || decode(bytes, &offsets)).await
}

fn decode(mut bytes: Bytes, offsets: &[i64]) -> Result<Copies, LetterError> {
    let (mut records, mut end, mut size) = (BTreeMap::new(), offsets[0] + 1, 0);
    while let Some(batch) = Batch::split_complete(&mut bytes).map_err(unreadable)? {
        let header = *batch.header();
        end = end.max(header.next_offset().0);
        let next = offsets.get(offsets.partition_point(|it| *it < header.base_offset().0));
        if header.is_control() || next.is_none_or(|it| *it >= end) {
            continue;
        }
        batch.verify_crc().map_err(unreadable)?;
        for record in batch.records(DECOMPRESSED_BYTES_MAX) {
            let record = record.map_err(unreadable)?;
            let offset = header.offset_of(&record).0;
            if size > BYTES_MAX {
                return Ok(Copies { records, end: offset });
            }
            if offsets.binary_search(&offset).is_ok() {
                size += length(&record.key) + length(&record.value);
                size += record.headers.iter().map(|it| header_bytes(&it)).sum::<usize>();
                records.insert(offset, record);
            }
        }
    }
    Ok(Copies { records, end })
}

fn letter<E: Env>(task: &Task<E>, due: &DueLetters, copy: Option<Record>) -> NewRecord {
    let message = match due.cause {
        Cause::Rejected => "Offset rejected by client.",
        Cause::DeliveryLimit => "Offset delivery count exceeded the threshold.",
    };
    let context = [
        ("__dlq.errors.topic", task.topic.clone()),
        ("__dlq.errors.partition", task.share.key.partition.to_string()),
        ("__dlq.errors.offset", due.offsets.start.to_string()),
        ("__dlq.errors.group", task.share.key.group.to_string()),
        ("__dlq.errors.delivery.count", due.delivery_count.to_string()),
        ("__dlq.errors.message", message.to_owned()),
    ];
    let context = context.map(|(key, value)| Header { key: key.into(), value: Some(value.into()) });
    // Clients take the last header of a name, so the record's own cannot pass for these.
    let headers = copy.iter().flat_map(|it| it.headers.iter()).chain(context).collect();
    let (key, value) = copy.map_or((None, None), |it| (it.key, it.value));
    NewRecord { timestamp_ms: task.queues.env().clock().wall_ms(), key, value, headers }
}

/// Returns when all in-sync replicas have the batch.
async fn produce<E: Env>(
    queues: &Queues<E>,
    topic: &Topic,
    index: i32,
    batch: Bytes,
) -> Result<(), LetterError> {
    if let Some(log) = queues.storage.partition(topic, index).ok().and_then(LedPartition::new) {
        let refused = |error: ProduceError| LetterError::Refused(ErrorCode::from(&error));
        let end = log.append(&batch, None).map_err(refused)?;
        let committed = queues.env().clock().timeout(TIME_LIMIT, log.committed(end)).await;
        return committed
            .or(Err(LetterError::Refused(ErrorCode::RequestTimedOut)))?
            .map_err(refused);
    }
    let peer = topic.partition(index).and_then(|it| queues.cluster.address_of(it.leader?));
    let peer = peer.ok_or(LetterError::Refused(ErrorCode::LeaderNotAvailable))?;
    let partition_data = vec![PartitionProduceData { index, records: Some(Records::Bytes(batch)) }];
    let data =
        TopicProduceData { name: Text::new(&topic.name), topic_id: topic.id, partition_data };
    let request = ProduceRequest {
        acks: -1,
        timeout_ms: TIME_LIMIT.as_millis() as i32,
        topic_data: vec![data],
        ..ProduceRequest::default()
    };
    let lane = topic.id.0[0].wrapping_add(index as u8) % LANES;
    let call = queues.cluster.peers.call_in_lane(
        &peer,
        "dead-letters",
        lane.into(),
        &request,
        2 * TIME_LIMIT,
    );
    let (_, response) = call.await?;
    let result = response.responses.first().and_then(|it| it.partition_responses.first());
    check(result.map(|it| it.error_code)).map_err(LetterError::Refused)
}

fn check(code: Option<i16>) -> Result<(), ErrorCode> {
    match code.and_then(ErrorCode::from_code) {
        Some(ErrorCode::None) => Ok(()),
        code => Err(code.unwrap_or(ErrorCode::UnknownServerError)),
    }
}

fn unreadable(error: impl std::error::Error + Send + Sync + 'static) -> LetterError {
    LetterError::Unreadable(Box::new(error))
}

/// An upper bound.
fn size_bytes(record: &NewRecord) -> usize {
    let headers: usize = record.headers.iter().map(header_bytes).sum();
    OVERHEAD_BYTES + length(&record.key) + length(&record.value) + headers
}

fn header_bytes(header: &Header) -> usize {
    OVERHEAD_BYTES + header.key.len() + length(&header.value)
}

fn length(bytes: &Option<Bytes>) -> usize {
    bytes.as_ref().map_or(0, Bytes::len)
}
