//! The records of `__transaction_state`, as Kafka 4.4 writes them.
//!
//! A key and a value begin with the version of their format. The version of values follows
//! `transaction.version`.

use bytes::Bytes;
use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{ProducerId, ProducerIdAndEpoch};
use ottla_protocol::messages::transaction_log_key::TransactionLogKey;
use ottla_protocol::messages::transaction_log_value::{PartitionsSchema, TransactionLogValue};
use ottla_protocol::wire::reader::Reader;
use ottla_protocol::wire::writer::Writer;
use ottla_protocol::wire::{EncodeError, Message, Text};

use crate::runtime::{Record, ReplayError};
use crate::transaction::TopicPartitions;
use crate::transaction::state::{EPOCHS_RAISED_SINCE, NO_EPOCH, Transaction, TransactionState};

const KEY_VERSION: i16 = 0;
const NO_PRODUCER: i64 = -1;
/// The state of an id that is being deleted. Kafka writes no records with it.
const DEAD: i8 = 6;

/// Reads the transactional id, and its last transaction. `None` if the id was deleted.
pub fn decode(record: Record) -> Result<(Text, Option<Transaction>), ReplayError> {
    let mut key = Reader::new(record.key);
    let version = key.get::<i16>("record version")?;
    if version != KEY_VERSION {
        return Err(ReplayError::UnknownType(version));
    }
    let TransactionLogKey { transactional_id } = TransactionLogKey::decode(&mut key, version)?;
    let Some(value) = record.value else { return Ok((transactional_id, None)) };
    let mut value = Reader::new(value);
    let version = value.get::<i16>("record version")?;
    let value = TransactionLogValue::decode(&mut value, version)?;
    let state = match TransactionState::from_id(value.transaction_status) {
        Some(state) => state,
        None if value.transaction_status == DEAD => return Ok((transactional_id, None)),
        None => return Err(ReplayError::UnknownType(value.transaction_status.into())),
    };
    let partitions = value.transaction_partitions.into_iter().flatten();
    let partitions = partitions
        .map(|topic| (topic.topic.detach(), topic.partition_ids.into_iter().cold_collect()))
        .cold_collect::<TopicPartitions>();
    let id = |id: i64| (id != NO_PRODUCER).then_some(ProducerId(id));
    let transaction = Transaction {
        state,
        producer: ProducerIdAndEpoch {
            id: ProducerId(value.producer_id),
            epoch: value.producer_epoch,
        },
        previous_producer_id: id(value.previous_producer_id),
        next_producer_id: id(value.next_producer_id),
        last_epoch: NO_EPOCH,
        timeout_ms: value.transaction_timeout_ms,
        partitions,
        started_ms: value.transaction_start_timestamp_ms,
        updated_ms: value.transaction_last_update_timestamp_ms,
        version: value.client_transaction_version,
    };
    Ok((transactional_id, Some(transaction)))
}

/// `cluster_version` is the level of `transaction.version`.
pub fn transaction(
    id: &Text,
    transaction: &Transaction,
    cluster_version: i16,
) -> Result<Record, EncodeError> {
    let partitions = transaction.partitions.iter().map(|(topic, partitions)| PartitionsSchema {
        topic: topic.clone(),
        partition_ids: partitions.iter().copied().collect(),
    });
    let has_partitions = transaction.state != TransactionState::Empty;
    let producer = |id: Option<ProducerId>| id.map_or(NO_PRODUCER, |id| id.0);
    let value = TransactionLogValue {
        producer_id: transaction.producer.id.0,
        previous_producer_id: producer(transaction.previous_producer_id),
        next_producer_id: producer(transaction.next_producer_id),
        producer_epoch: transaction.producer.epoch,
        next_producer_epoch: NO_EPOCH,
        transaction_timeout_ms: transaction.timeout_ms,
        transaction_status: transaction.state.id(),
        transaction_partitions: has_partitions.then(|| partitions.collect()),
        transaction_last_update_timestamp_ms: transaction.updated_ms,
        transaction_start_timestamp_ms: transaction.started_ms,
        client_transaction_version: transaction.version,
    };
    // A client may have a newer transaction version than the cluster. This needs the newer format.
    let is_new = cluster_version > 0 || transaction.version >= EPOCHS_RAISED_SINCE;
    let value = Some(encode(i16::from(is_new), &value)?);
    Ok(Record { value, ..deletion(id)? })
}

pub fn deletion(id: &Text) -> Result<Record, EncodeError> {
    let key = TransactionLogKey { transactional_id: id.clone() };
    Ok(Record { key: encode(KEY_VERSION, &key)?, value: None })
}

/// Deletes a transactional id that cannot exist.
pub fn no_change() -> Record {
    deletion(&Text::default()).expect("an empty id is not too long")
}

fn encode<M: Message>(version: i16, message: &M) -> Result<Bytes, EncodeError> {
    let mut writer = Writer::new();
    writer.put("version", &version)?;
    message.encode(&mut writer, version)?;
    Ok(writer.finish().to_bytes())
}
