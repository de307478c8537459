//! Positions in partitions, records as JSON, and the form that produces one.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};

use super::cluster::{CHANGE_MS, Cluster, Leaders, Place};
use super::problem::{Outcome, Problem, check, only};
use crate::api::console::scan::{Field, Found};
use crate::client::fetch::{EARLIEST, LATEST};
use crate::client::offsets::Position;
use crate::client::partitioner::partition_of;
use crate::protocol::messages::produce_request::{
    PartitionProduceData, ProduceRequest, TopicProduceData,
};
use crate::protocol::records::build::{BatchBuilder, BatchOptions, NewRecord};
use crate::protocol::records::record::Header;
use crate::protocol::wire::{Records, Text};
use crate::types::Offset;
use crate::types::cold::ColdCollect;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Produce {
    topic: String,
    partition: Option<i32>,
    key: Option<String>,
    value: Option<String>,
    #[serde(default)]
    headers: Vec<(String, String)>,
}

pub(super) fn position(text: &str) -> Outcome<Position> {
    let number = |digits: &str| digits.parse::<i64>().ok().filter(|it| *it >= 0);
    let position = match (text, text.split_at_checked(1)) {
        ("start", _) => Some(Position::Start),
        ("end", _) => Some(Position::End),
        (_, Some(("@", ms))) => number(ms).map(|timestamp_ms| Position::Time { timestamp_ms }),
        (_, Some(("-", count))) => number(count).map(|count| Position::BeforeEnd(count as u64)),
        _ => number(text).map(|offset| Position::At(Offset(offset))),
    };
    position.ok_or_else(|| {
        Problem::invalid("a position is start, end, 42, -10, or @ and milliseconds since 1970")
    })
}

/// The offset at `position` and the end of each place whose leader answers.
pub(super) async fn resolve(
    cluster: &Cluster,
    leaders: &Leaders,
    position: Position,
    read_committed: bool,
) -> BTreeMap<Place, (i64, i64)> {
    let time = if let Position::Time { timestamp_ms } = position { timestamp_ms } else { EARLIEST };
    let (firsts, ends) = tokio::join!(
        cluster.offsets(leaders, time, read_committed),
        cluster.offsets(leaders, LATEST, read_committed)
    );
    let resolved = firsts.into_iter().filter_map(|(place, first)| {
        let end = *ends.get(&place)?;
        let first = if first < 0 { end } else { first.min(end) };
        let offset = match position {
            Position::Start | Position::Time { .. } => first,
            Position::End => end,
            Position::At(offset) => offset.0,
            Position::BeforeEnd(count) => end.saturating_sub_unsigned(count),
        };
        Some((place, (offset.clamp(first, end), end)))
    });
    resolved.cold_collect()
}

/// The text of a field, if it is UTF-8. A character that was cut is left out.
pub(super) fn text_of(field: &Field) -> Option<&str> {
    match std::str::from_utf8(&field.bytes) {
        Ok(text) => Some(text),
        Err(error) if error.error_len().is_none() && field.bytes.len() < field.size => {
            std::str::from_utf8(&field.bytes[..error.valid_up_to()]).ok()
        }
        Err(_) => None,
    }
}

pub(super) fn to_json(found: &Found) -> Value {
    let field = |field: &Field| match text_of(field) {
        Some(text) => json!({ "size": field.size, "text": text }),
        None => json!({ "size": field.size, "base64": STANDARD.encode(&field.bytes) }),
    };
    let header = |(name, value): &(Field, Option<Field>)| json!({ "name": field(name), "value": value.as_ref().map(field) });
    json!({
        "partition": found.partition,
        "offset": found.offset,
        "timestamp_ms": found.timestamp_ms,
        "key": found.key.as_ref().map(field),
        "value": found.value.as_ref().map(field),
        "headers": Vec::from_iter(found.headers.iter().map(header)),
        "header_count": found.header_count,
    })
}

pub(super) async fn produce(cluster: &Cluster, form: Produce) -> Outcome<Value> {
    let (partitions, now_ms) =
        (cluster.topic(&form.topic).await?.partitions, cluster.backend.now_ms());
    let count = partitions.len().max(1) as u32;
    let chosen =
        form.key.as_ref().map_or(now_ms as u32 % count, |key| partition_of(key.as_bytes(), count));
    let index = form.partition.unwrap_or(chosen as i32);
    let partition = partitions.iter().find(|it| it.partition_index == index);
    let leader = partition
        .ok_or_else(|| Problem::not_found(format!("the topic has no partition {index}")))?
        .leader_id;
    if leader < 0 {
        return Err(Problem::unavailable(format!("partition {index} has no leader")));
    }
    let header =
        |(key, value): (String, String)| Header { key: key.into(), value: Some(value.into()) };
    let mut batch = BatchBuilder::new(BatchOptions::default());
    batch.push(NewRecord {
        timestamp_ms: now_ms,
        key: form.key.map(Bytes::from),
        value: form.value.map(Bytes::from),
        headers: form.headers.into_iter().map(header).collect(),
    });
    let partition_data =
        vec![PartitionProduceData { index, records: Some(Records::Bytes(batch.build())) }];
    let topic_data = vec![TopicProduceData {
        name: Text::new(&form.topic),
        partition_data,
        ..Default::default()
    }];
    let request =
        ProduceRequest { transactional_id: None, acks: -1, timeout_ms: CHANGE_MS, topic_data };
    let responses = cluster.change(Some(leader), &request).await?.responses;
    let result = only(responses.into_iter().flat_map(|it| it.partition_responses))?;
    check(result.error_code, result.error_message.as_ref())?;
    Ok(json!({ "partition": index, "offset": result.base_offset }))
}
