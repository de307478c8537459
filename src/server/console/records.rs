//! Positions in partitions, records as JSON, and the form that produces one.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use ottla_admin::schemas::Encoder;
use ottla_base::types::Offset;
use ottla_base::types::cold::ColdCollect;
use ottla_broker::api::console::scan::decoding::DecodedField;
use ottla_broker::api::console::scan::transactions::TransactionState;
use ottla_broker::api::console::scan::{Field, Found};
use ottla_client::fetch::{EARLIEST, LATEST};
use ottla_client::offsets::Position;
use ottla_client::partitioner::partition_of;
use ottla_protocol::messages::produce_request::{
    PartitionProduceData, ProduceRequest, TopicProduceData,
};
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord};
use ottla_protocol::records::record::Header;
use ottla_protocol::wire::{Records, Text};
use ottla_schema::frame::Part;
use serde::{Deserialize, Serialize};

use super::cluster::{CHANGE_MS, Cluster, Leaders, Place};
use super::problem::{Outcome, Problem, check, only};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Produce {
    topic: String,
    partition: Option<i32>,
    key: Option<Content>,
    value: Option<Content>,
    #[serde(default)]
    headers: Vec<(Content, Option<Content>)>,
    /// A subject or an id. Then the key is JSON, or the text of a string.
    key_schema: Option<String>,
    value_schema: Option<String>,
    /// Of a Protobuf file, for the value.
    message: Option<String>,
}

/// As a download writes it.
#[derive(Deserialize)]
#[serde(untagged, expecting = "a key, a value or a header is a string, or an object with base64")]
enum Content {
    Text(String),
    Binary { base64: String },
}

#[derive(Serialize)]
pub(super) struct Produced {
    partition: i32,
    offset: i64,
}

#[derive(Serialize)]
pub(super) struct Record {
    partition: i32,
    offset: i64,
    timestamp_ms: i64,
    key: Option<ShownField>,
    value: Option<ShownField>,
    headers: Vec<ShownHeader>,
    header_count: usize,
    /// `None` if it is committed, or of no transaction.
    transaction: Option<TransactionState>,
    #[serde(skip_serializing_if = "Option::is_none")]
    decoded_key: Option<ShownJson>,
    #[serde(skip_serializing_if = "Option::is_none")]
    decoded_value: Option<ShownJson>,
}

/// As text, so that a browser keeps all digits of a number.
#[derive(Serialize)]
struct ShownJson {
    origin: String,
    size: usize,
    text: String,
}

#[derive(Serialize)]
#[serde(untagged)]
enum ShownField {
    Text { size: usize, text: String },
    Binary { size: usize, base64: String },
}

#[derive(Serialize)]
struct ShownHeader {
    name: ShownField,
    value: Option<ShownField>,
}

pub(super) fn position(text: &str) -> Outcome<Position> {
    // A plus sign means a skip to the commands, so it must not pass for an offset here.
    let number =
        |digits: &str| digits.parse::<i64>().ok().filter(|_| !digits.starts_with(['+', '-']));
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

impl Record {
    pub fn new(found: &Found, transaction: Option<TransactionState>) -> Record {
        let show = |field: &Field| match text_of(field) {
            Some(text) => ShownField::Text { size: field.size, text: text.to_owned() },
            None => ShownField::Binary { size: field.size, base64: STANDARD.encode(&field.bytes) },
        };
        let headers = found
            .headers
            .iter()
            .map(|(name, value)| ShownHeader { name: show(name), value: value.as_ref().map(show) });
        let show_json = |DecodedField { origin, json }: &DecodedField| ShownJson {
            origin: origin.clone(),
            size: json.size,
            text: text_of(json).unwrap_or_default().to_owned(),
        };

        Record {
            partition: found.partition,
            offset: found.offset,
            timestamp_ms: found.timestamp_ms,
            key: found.key.as_ref().map(show),
            value: found.value.as_ref().map(show),
            headers: headers.collect(),
            header_count: found.header_count,
            transaction,
            decoded_key: found.decoded.key.as_ref().map(show_json),
            decoded_value: found.decoded.value.as_ref().map(show_json),
        }
    }
}

impl Content {
    fn into_bytes(self) -> Outcome<Bytes> {
        match self {
            Content::Text(text) => Ok(text.into()),
            Content::Binary { base64 } => STANDARD
                .decode(base64)
                .map(Bytes::from)
                .map_err(|error| Problem::invalid(format!("the base64 is invalid: {error}"))),
        }
    }
}

async fn encoded(
    cluster: &Cluster,
    bytes: Option<Bytes>,
    part: Part,
    schema: Option<&str>,
    message: Option<&str>,
) -> Outcome<Option<Bytes>> {
    match (bytes, schema) {
        (_, None) if message.is_some() => Err(Problem::invalid("message needs value_schema")),
        (Some(json), Some(schema)) => {
            let encoder = Encoder::open(cluster, part, schema, message).await?;
            encoder.encode(&json).map(Some).map_err(|error| Problem::invalid(error.0))
        }
        (bytes, _) => Ok(bytes),
    }
}

pub(super) async fn produce(cluster: &Cluster, form: Produce) -> Outcome<Produced> {
    let key = form.key.map(Content::into_bytes).transpose()?;
    let value = form.value.map(Content::into_bytes).transpose()?;
    let key = encoded(cluster, key, Part::Key, form.key_schema.as_deref(), None).await?;
    let value =
        encoded(cluster, value, Part::Value, form.value_schema.as_deref(), form.message.as_deref())
            .await?;
    let mut headers = Vec::new();
    for (name, value) in form.headers {
        headers.push(Header {
            key: name.into_bytes()?,
            value: value.map(Content::into_bytes).transpose()?,
        });
    }

    let (partitions, now_ms) =
        (cluster.topic(&form.topic).await?.partitions, cluster.backend.now_ms());
    let count = partitions.len().max(1) as u32;
    let chosen = key.as_deref().map_or(now_ms as u32 % count, |key| partition_of(key, count));
    let index = form.partition.unwrap_or(chosen as i32);
    let partition = partitions.iter().find(|it| it.partition_index == index);
    let leader = partition
        .ok_or_else(|| Problem::not_found(format!("the topic has no partition {index}")))?
        .leader_id;
    if leader < 0 {
        return Err(Problem::unavailable(format!("partition {index} has no leader")));
    }

    let mut batch = BatchBuilder::new(BatchOptions::default());
    batch.push(NewRecord { timestamp_ms: now_ms, key, value, headers });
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
    Ok(Produced { partition: index, offset: result.base_offset })
}
