//! What a coordinator says of its state, against a replay of its log (`CoordinatorMatchesLog`). A difference is
//! what the next coordinator would lose or invent.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;

use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{Offset, TopicId, TopicIdPartition};
use ottla_coordinator::group::Group;
use ottla_coordinator::runtime::{Record, StateMachine};
use ottla_coordinator::share::ShareKey;
use ottla_metadata::image::MetadataImage;
use ottla_protocol::messages::share_snapshot_key::ShareSnapshotKey;
use ottla_protocol::records::batch::Batch;
use ottla_protocol::wire::reader::Reader;
use ottla_protocol::wire::{Message, Text};
use ottla_storage::log::txn_index;

use super::{Invariant, Violation};

const DECOMPRESSED_BYTES_MAX: usize = 16 << 20;

/// A log as one node has it at one moment, as compaction has left it.
pub struct ReplicaLog {
    pub batches: Vec<Batch>,
    pub end: Offset,
    pub high_watermark: Offset,
    /// What that node serves.
    pub image: Arc<MetadataImage>,
}

/// The offset, its leader epoch and its metadata.
pub type CommittedOffsets = BTreeMap<TopicIdPartition, (i64, i32, Text)>;

impl ReplicaLog {
    pub fn replay<S: StateMachine + Default>(&self) -> Result<S, Violation> {
        let mut state = S::default();
        self.batches.iter().try_for_each(|batch| replay_batch(&mut state, batch))?;
        Ok(state)
    }

    /// The groups or transactional ids that it has records of, also deleted ones.
    pub fn names(&self) -> BTreeSet<Text> {
        let records = self.batches.iter().flat_map(records);
        records.filter_map(|(_, record)| name_of(&record)).cold_collect()
    }

    pub fn share_keys(&self) -> BTreeSet<ShareKey> {
        let keys = self.keys().filter_map(|mut key| ShareSnapshotKey::decode(&mut key, 0).ok());
        keys.map(|key| ShareKey {
            group: key.group_id,
            topic: key.topic_id,
            partition: key.partition,
        })
        .cold_collect()
    }

    /// Without those of deleted topics.
    pub fn offsets_of(&self, group: Option<&Group>) -> CommittedOffsets {
        let all = group.into_iter().flat_map(|group| group.offsets.iter());
        let visible = all.filter_map(|(name, partition, committed)| {
            let topic = self.image.topic(name)?.id;
            let value = (committed.offset, committed.leader_epoch, committed.metadata.clone());
            [topic, TopicId::ZERO]
                .contains(&committed.topic_id)
                .then_some(((topic, partition), value))
        });
        visible.cold_collect()
    }

    /// Each from behind the type of its record.
    fn keys(&self) -> impl Iterator<Item = Reader> {
        self.batches.iter().flat_map(records).map(|(_, record)| Reader::new(record.key.slice(2..)))
    }
}

pub fn compare<T: Debug + PartialEq>(name: &str, told: &T, stored: &T) -> Result<(), Violation> {
    if told == stored {
        return Ok(());
    }
    Err(broken(format!("of {name} the coordinator says\n{told:?}\nand its log\n{stored:?}")))
}

pub(crate) fn replay_batch<S: StateMachine>(state: &mut S, batch: &Batch) -> Result<(), Violation> {
    let producer = batch.producer_id().filter(|_| batch.is_transactional());
    if let (Some(producer), Some(marker)) = (producer, txn_index::marker(batch)) {
        state.on_transaction_end(producer, marker.aborts);
    }
    for (at, record) in records(batch) {
        let replayed = match producer {
            Some(producer) => state.replay_in_transaction(producer, at, record),
            None => state.replay(at, record),
        };
        replayed.map_err(|error| broken(format!("the record at {at}: {error}")))?;
    }
    Ok(())
}

/// The group or transactional id that a record is about. It follows the type of the record.
pub(crate) fn name_of(record: &Record) -> Option<Text> {
    let name = Reader::new(record.key.slice(2..)).get::<Text>("name").ok();
    name.filter(|name| !name.is_empty())
}

pub(crate) fn records(batch: &Batch) -> impl Iterator<Item = (Offset, Record)> + '_ {
    let all = batch.records(DECOMPRESSED_BYTES_MAX).filter(|_| !batch.is_control());
    all.filter_map(|record| {
        let record = record.expect("the batch is as it was appended");
        Some((batch.offset_of(&record), Record { key: record.key?, value: record.value }))
    })
}

fn broken(evidence: String) -> Violation {
    Violation::new(Invariant::CoordinatorMatchesLog, evidence)
}

#[cfg(test)]
mod tests {
    use ottla_coordinator::group::{Groups, record};
    use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord};

    use super::*;

    fn log_of(records: Vec<Record>) -> ReplicaLog {
        let end = Offset(records.len() as i64);
        let mut batch = BatchBuilder::new(BatchOptions::default());
        for Record { key, value } in records {
            batch.push(NewRecord { key: Some(key), value, ..NewRecord::default() });
        }
        ReplicaLog {
            batches: vec![batch.build_batch()],
            end,
            high_watermark: end,
            image: Arc::default(),
        }
    }

    #[test]
    fn a_change_that_only_the_coordinator_has_is_found() {
        let commit = record::offset(&"g".into(), &"t".into(), 0, &Default::default()).unwrap();
        let deletion = Record { value: None, ..commit.clone() };
        let verdict = |records, offsets_told: usize| {
            let log = log_of(records);
            assert_eq!(log.names(), ["g".into()].into());
            let groups: Groups = log.replay()?;
            compare("g", &offsets_told, &groups.get("g").unwrap().offsets.iter().count())
        };
        assert_eq!(verdict(vec![commit.clone(), deletion], 0), Ok(()));
        assert!(verdict(vec![commit.clone()], 0).is_err());
        let cut = Record { value: commit.value.map(|value| value.slice(..3)), ..commit };
        assert!(verdict(vec![cut], 1).is_err());
    }
}
