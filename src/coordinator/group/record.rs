//! The records of `__consumer_offsets`, as Kafka 4.4 writes them.
//!
//! A key begins with the type of the record, a value with the version of its format. Unknown types are
//! ignored, because a newer coordinator may have written them.

use bytes::Bytes;
use ottla_protocol::messages::group_metadata_key::GroupMetadataKey;
use ottla_protocol::messages::group_metadata_value::GroupMetadataValue;
use ottla_protocol::messages::legacy_offset_commit_key::LegacyOffsetCommitKey;
use ottla_protocol::messages::legacy_offset_commit_value::LegacyOffsetCommitValue;
use ottla_protocol::messages::offset_commit_key::OffsetCommitKey;
use ottla_protocol::messages::offset_commit_value::OffsetCommitValue;
use ottla_protocol::wire::reader::Reader;
use ottla_protocol::wire::writer::Writer;
use ottla_protocol::wire::{DecodeError, EncodeError, Message, Text};

use crate::group::assigned::change::Change;
use crate::group::consumer::record::ConsumerRecord;
use crate::group::{consumer, share, streams};
use crate::runtime::{Record, ReplayError};

const KEY_VERSION: i16 = 0;
const GROUP_VERSION: i16 = 3;
const OFFSET_VERSION: i16 = 4;
/// The only version in which an offset has its own expiry time.
const EXPIRING_OFFSET_VERSION: i16 = 1;

/// A record of a known type. Without a value the entry is deleted.
#[derive(Clone, Debug)]
pub enum GroupRecord {
    Offset(OffsetCommitKey, Option<OffsetCommitValue>),
    Group(GroupMetadataKey, Option<GroupMetadataValue>),
    /// Of a consumer group.
    Consumer(Text, ConsumerRecord),
    Share(Text, Change<share::Share>),
    Streams(Text, Change<streams::Streams>),
}

pub fn decode(record: Record) -> Result<GroupRecord, ReplayError> {
    let mut key = Reader::new(record.key);
    let value = record.value;
    match key.get::<i16>("record type")? {
        LegacyOffsetCommitKey::KEY => {
            let LegacyOffsetCommitKey { group, topic, partition } = decode_key(key)?;
            let value = decode_value::<LegacyOffsetCommitValue>(value)?;
            let value = value.map(|value| OffsetCommitValue {
                offset: value.offset,
                metadata: value.metadata,
                commit_timestamp: value.commit_timestamp,
                ..OffsetCommitValue::default()
            });
            Ok(GroupRecord::Offset(OffsetCommitKey { group, topic, partition }, value))
        }
        OffsetCommitKey::KEY => Ok(GroupRecord::Offset(decode_key(key)?, decode_value(value)?)),
        GroupMetadataKey::KEY => Ok(GroupRecord::Group(decode_key(key)?, decode_value(value)?)),
        kind if share::record::TYPES.contains(&kind) => {
            share::record::decode(kind, key, value).map(|(id, it)| GroupRecord::Share(id, it))
        }
        kind if streams::record::TYPES.contains(&kind) => {
            streams::record::decode(kind, key, value).map(|(id, it)| GroupRecord::Streams(id, it))
        }
        kind => match consumer::record::decode(kind, key, value)? {
            Some((group, record)) => Ok(GroupRecord::Consumer(group, record)),
            None => Err(ReplayError::UnknownType(kind)),
        },
    }
}

pub fn decode_key<M: Message>(mut key: Reader) -> Result<M, DecodeError> {
    M::decode(&mut key, KEY_VERSION)
}

pub fn decode_value<M: Message>(value: Option<Bytes>) -> Result<Option<M>, DecodeError> {
    let Some(value) = value else { return Ok(None) };
    let mut value = Reader::new(value);
    let version = value.get::<i16>("record version")?;
    M::decode(&mut value, version).map(Some)
}

pub fn group(id: &Text, value: &GroupMetadataValue) -> Result<Record, EncodeError> {
    let key = GroupMetadataKey { group: id.clone() };
    Ok(Record { key: encode_key(&key)?, value: Some(encode(GROUP_VERSION, GROUP_VERSION, value)?) })
}

pub fn group_deletion(id: &Text) -> Result<Record, EncodeError> {
    Ok(Record { key: encode_key(&GroupMetadataKey { group: id.clone() })?, value: None })
}

pub fn offset(
    group: &Text,
    topic: &Text,
    partition: i32,
    value: &OffsetCommitValue,
) -> Result<Record, EncodeError> {
    let version = match value.expire_timestamp {
        -1 => OFFSET_VERSION,
        _ => EXPIRING_OFFSET_VERSION,
    };
    let value = Some(encode(version, version, value)?);
    Ok(Record { value, ..offset_deletion(group, topic, partition)? })
}

pub fn offset_deletion(group: &Text, topic: &Text, partition: i32) -> Result<Record, EncodeError> {
    let key = OffsetCommitKey { group: group.clone(), topic: topic.clone(), partition };
    Ok(Record { key: encode_key(&key)?, value: None })
}

/// Deletes an offset that cannot exist. Its key is always the same, so compaction keeps one at most.
pub fn no_change() -> Record {
    offset_deletion(&Text::default(), &Text::default(), -1).expect("empty names are not too long")
}

/// A record of a consumer, share or streams group. These have one version.
pub(super) fn record<K: Message, V: Message>(
    key: &K,
    value: Option<&V>,
) -> Result<Record, EncodeError> {
    Ok(Record { key: encode_key(key)?, value: value.map(|it| encode(0, 0, it)).transpose()? })
}

fn encode_key<M: Message>(key: &M) -> Result<Bytes, EncodeError> {
    encode(M::KEY, KEY_VERSION, key)
}

pub fn encode<M: Message>(prefix: i16, version: i16, message: &M) -> Result<Bytes, EncodeError> {
    let mut writer = Writer::new();
    writer.put("prefix", &prefix)?;
    message.encode(&mut writer, version)?;
    Ok(writer.finish().to_bytes())
}
