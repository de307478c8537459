//! The records of `__share_group_state`, as Kafka 4.4 writes them. A key begins with its type, a value with its
//! version.

use std::ops::Range;

use bytes::Bytes;
use ottla_base::types::cold::ColdSort;
use ottla_protocol::messages as m;
use ottla_protocol::messages::share_snapshot_key::ShareSnapshotKey;
use ottla_protocol::messages::share_snapshot_value::ShareSnapshotValue;
use ottla_protocol::messages::share_update_value::ShareUpdateValue;
use ottla_protocol::wire::reader::Reader;
use ottla_protocol::wire::writer::Writer;
use ottla_protocol::wire::{EncodeError, Message};

use crate::delivery::stored::{Outcome, StoredState};
use crate::runtime::{Record, ReplayError};
use crate::share::ShareKey;
use crate::share::state::{Epochs, ShareState};

const SNAPSHOT: i16 = 0;
const UPDATE: i16 = 1;
const VERSION: i16 = 0;

pub(super) enum ShareRecord {
    Snapshot(ShareState),
    Update { snapshot_epoch: i32, leader_epoch: i32, changes: StoredState },
    Deletion,
}

/// A range with its outcome. Four messages have a struct of their own for it.
pub trait StateBatch: Sized {
    fn new(range: (Range<i64>, Outcome)) -> Self;
    fn range(&self) -> (Range<i64>, Outcome);
}

macro_rules! state_batches {
    ($($message:ident),+) => {$(
        impl StateBatch for m::$message::StateBatch {
            fn new((offsets, Outcome { delivery_count, state }): (Range<i64>, Outcome)) -> Self {
                let (first_offset, last_offset) = (offsets.start, offsets.end - 1);
                Self { first_offset, last_offset, delivery_state: state, delivery_count }
            }

            fn range(&self) -> (Range<i64>, Outcome) {
                let (delivery_count, state) = (self.delivery_count, self.delivery_state);
                let offsets = self.first_offset..self.last_offset.saturating_add(1);
                (offsets, Outcome { delivery_count, state })
            }
        }
    )+};
}

state_batches!(
    share_snapshot_value,
    share_update_value,
    read_share_group_state_response,
    write_share_group_state_request
);

pub fn to_batches<B: StateBatch>(state: &StoredState) -> Vec<B> {
    state.outcomes().map(B::new).collect()
}

pub fn from_batches(start: i64, complete: i32, batches: &[impl StateBatch]) -> StoredState {
    let mut ranges = Vec::from_iter(batches.iter().map(StateBatch::range));
    // In this order each range replaces all that it covers, so ranges that overlap cost no quadratic time.
    ranges.cold_sort_by_key(|(_, outcome)| *outcome);
    let mut state = StoredState::new(start, complete);
    ranges.into_iter().for_each(|(offsets, outcome)| state.add(offsets, outcome));
    state
}

pub(super) fn decode(record: Record) -> Result<(ShareKey, ShareRecord), ReplayError> {
    let mut key = Reader::new(record.key);
    let kind = key.get::<i16>("record type")?;
    if kind != SNAPSHOT && (kind != UPDATE || record.value.is_none()) {
        return Err(ReplayError::UnknownType(kind));
    }
    // Both types of keys have the same fields.
    let key = ShareSnapshotKey::decode(&mut key, VERSION)?;
    let key = ShareKey { group: key.group_id, topic: key.topic_id, partition: key.partition };
    let Some(value) = record.value else { return Ok((key, ShareRecord::Deletion)) };
    let mut value = Reader::new(value);
    let version = value.get::<i16>("record version")?;
    if kind == UPDATE {
        let it = ShareUpdateValue::decode(&mut value, version)?;
        let changes = from_batches(it.start_offset, it.delivery_complete_count, &it.state_batches);
        let ShareUpdateValue { snapshot_epoch, leader_epoch, .. } = it;
        return Ok((key, ShareRecord::Update { snapshot_epoch, leader_epoch, changes }));
    }
    let it = ShareSnapshotValue::decode(&mut value, version)?;
    let stored = from_batches(it.start_offset, it.delivery_complete_count, &it.state_batches);
    let epochs = Epochs { state: it.state_epoch, leader: it.leader_epoch };
    Ok((key, ShareRecord::Snapshot(ShareState::from_snapshot(it.snapshot_epoch, epochs, stored))))
}

pub(super) fn encode(
    key: &ShareKey,
    record: &ShareRecord,
    now_ms: i64,
) -> Result<Record, EncodeError> {
    let (kind, value) = match record {
        ShareRecord::Snapshot(state) => {
            let value = ShareSnapshotValue {
                snapshot_epoch: state.snapshot_epoch,
                state_epoch: state.epochs.state,
                leader_epoch: state.epochs.leader,
                start_offset: state.stored.start(),
                delivery_complete_count: state.stored.complete_count(),
                create_timestamp: now_ms,
                write_timestamp: now_ms,
                state_batches: to_batches(&state.stored),
            };
            (SNAPSHOT, Some(with_prefix(VERSION, &value)?))
        }
        ShareRecord::Update { snapshot_epoch, leader_epoch, changes } => {
            let value = ShareUpdateValue {
                snapshot_epoch: *snapshot_epoch,
                leader_epoch: *leader_epoch,
                start_offset: changes.start(),
                delivery_complete_count: changes.complete_count(),
                state_batches: to_batches(changes),
            };
            (UPDATE, Some(with_prefix(VERSION, &value)?))
        }
        ShareRecord::Deletion => (SNAPSHOT, None),
    };
    let ShareKey { group: group_id, topic: topic_id, partition } = key.clone();
    let key = with_prefix(kind, &ShareSnapshotKey { group_id, topic_id, partition })?;
    Ok(Record { key, value })
}

fn with_prefix(prefix: i16, message: &impl Message) -> Result<Bytes, EncodeError> {
    let mut writer = Writer::new();
    writer.put("prefix", &prefix)?;
    message.encode(&mut writer, VERSION)?;
    Ok(writer.finish().to_bytes())
}
