//! Prints the commits in `__consumer_offsets` as JSON, as Kafka's `OffsetsMessageFormatter` does.

use bytes::Bytes;
use ottla_client::consumer::ConsumedRecord;
use ottla_protocol::messages::legacy_offset_commit_key::LegacyOffsetCommitKey;
use ottla_protocol::messages::offset_commit_key::OffsetCommitKey;
use ottla_protocol::messages::offset_commit_value::OffsetCommitValue;
use ottla_protocol::wire::reader::Reader;
use ottla_protocol::wire::{DecodeError, Message};
use serde::Serialize;

use crate::kafka::error::{Error, fail};

const EXPIRY_VERSION: i16 = 1;
const LEADER_EPOCH_SINCE: i16 = 3;

#[derive(Serialize)]
struct Commit {
    key: Key,
    /// `None` if the offset is deleted.
    value: Option<Value>,
}

#[derive(Serialize)]
struct Key {
    #[serde(rename = "type")]
    kind: i16,
    data: KeyData,
}

#[derive(Serialize)]
struct KeyData {
    group: String,
    topic: String,
    partition: i32,
}

#[derive(Serialize)]
struct Value {
    version: i16,
    data: ValueData,
}

/// A field is left out if its version lacks it.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ValueData {
    offset: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    leader_epoch: Option<i32>,
    metadata: String,
    commit_timestamp: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    expire_timestamp: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    topic_id: Option<String>,
}

/// Appends nothing for a record of another type, such as the members of a group.
pub(super) fn write(consumed: &ConsumedRecord, out: &mut Vec<u8>) -> Result<(), Error> {
    let Some(key) = consumed.record.key.clone() else { return Ok(()) };
    match decode(key, consumed.record.value.clone()) {
        Ok(None) => {}
        Ok(Some(commit)) => {
            serde_json::to_writer(&mut *out, &commit).expect("a Vec takes it");
            out.push(b'\n');
        }
        Err(error) => {
            let ConsumedRecord { topic, partition, offset, .. } = consumed;
            return fail(format!("offset {offset} of {topic}-{partition} is no commit: {error}"));
        }
    }
    Ok(())
}

fn decode(key: Bytes, value: Option<Bytes>) -> Result<Option<Commit>, DecodeError> {
    let mut key = Reader::new(key);
    let kind = key.get::<i16>("record type")?;
    if ![LegacyOffsetCommitKey::KEY, OffsetCommitKey::KEY].contains(&kind) {
        return Ok(None);
    }

    // The legacy type has the layout of version 0.
    let OffsetCommitKey { group, topic, partition } = OffsetCommitKey::decode(&mut key, 0)?;
    let data = KeyData { group: group.to_string(), topic: topic.to_string(), partition };
    Ok(Some(Commit { key: Key { kind, data }, value: value.map(decode_value).transpose()? }))
}

fn decode_value(bytes: Bytes) -> Result<Value, DecodeError> {
    let mut reader = Reader::new(bytes);
    let version = reader.get::<i16>("record version")?;
    let value = OffsetCommitValue::decode(&mut reader, version)?;

    let has_topic_id = value.topic_id != OffsetCommitValue::default().topic_id;
    let data = ValueData {
        offset: value.offset,
        leader_epoch: (version >= LEADER_EPOCH_SINCE).then_some(value.leader_epoch),
        metadata: value.metadata.to_string(),
        commit_timestamp: value.commit_timestamp,
        expire_timestamp: (version == EXPIRY_VERSION).then_some(value.expire_timestamp),
        topic_id: has_topic_id.then(|| value.topic_id.to_string()),
    };
    Ok(Value { version, data })
}
