//! Ends the open transactions of a topic that is restored without its cluster.
//!
//! At the instant of a point, a commit may have its marker in only some of its partitions. In a
//! restored cluster the coordinator writes the others, and aborts what was not decided. A single
//! topic has no coordinator, so its restore reads the decisions from the point's
//! `__transaction_state`.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::types::{ProducerId, ProducerIdAndEpoch, TopicId};
use ottla_coordinator::runtime::{Record, ReplayError};
use ottla_coordinator::transaction::state::{EPOCHS_RAISED_SINCE, TransactionState};
use ottla_coordinator::transaction::{self, record};
use ottla_metadata::topic::Topic;
use ottla_protocol::records::batch::Batch;
use ottla_protocol::wire::Text;
use ottla_storage::log::txn_marker::TxnMarker;
use ottla_storage::remote::bucket::RemoteError;
use ottla_storage::remote::format::{ObjectError, folder_of};
use ottla_storage::remote::point::RestorePoint;
use ottla_storage::remote::point_reader::{PointReader, StoredLog};
use ottla_storage::remote::uncommitted::UncommittedBatches;

const DECOMPRESSED_BYTES_MAX: usize = 256 << 20;
/// The coordinator epoch of a marker that no coordinator has sent.
const NO_COORDINATOR: i32 = -1;

/// The transactions of one topic that were committed at a point, and may lack markers in it.
pub struct CommitDecisions {
    commits: Vec<Commit>,
    /// The logs of `__transaction_state` that have holes, which may have had decisions.
    pub damaged: Vec<StoredLog>,
}

struct Commit {
    producer: ProducerId,
    /// Records with a higher epoch are of a later transaction.
    last_epoch: i16,
    partitions: BTreeSet<i32>,
}

/// Follows one partition of `__transaction_state`.
struct StateReplay<'a> {
    topic: &'a str,
    /// By the transactional id.
    commits: BTreeMap<Text, Commit>,
}

/// The id of `__transaction_state`, if the restore of `topic` from this point needs its records.
pub fn needed_coordinator_topic(
    reader: &PointReader,
    point: &RestorePoint,
    topic: TopicId,
) -> Option<TopicId> {
    let mut partitions = point.partitions.range((topic, 0)..=(topic, i32::MAX));
    if !partitions.any(|(_, partition)| partition.cut.has_open_transaction()) {
        return None;
    }

    reader.image.topic(transaction::TOPIC).map(|state| state.id)
}

impl CommitDecisions {
    /// Reads nothing if no transaction is open in `topic`.
    pub async fn read(
        reader: &PointReader,
        topic: &Topic,
        skips_damaged: bool,
    ) -> Result<CommitDecisions, RemoteError> {
        let mut decisions = CommitDecisions { commits: Vec::new(), damaged: Vec::new() };
        let Some(state) = needed_coordinator_topic(reader, &reader.point, topic.id) else {
            return Ok(decisions);
        };

        for log in reader.logs_of_topic(state, skips_damaged).await? {
            let mut replay = StateReplay { topic: &topic.name, commits: BTreeMap::new() };
            let corrupt = || reader.bucket.error(&folder_of(log.id), ObjectError::Corrupt);

            // A decision from before a hole may be that of an earlier transaction.
            let from = log.holes.last().map_or(log.cut.start, |hole| hole.offsets.end);
            let mut batches = reader.batches(&log, from);
            while let Some(some) = batches.next().await? {
                some.iter().try_for_each(|batch| replay.on_batch(batch)).ok_or_else(corrupt)?;
            }

            decisions.commits.extend(replay.commits.into_values());
            if !log.holes.is_empty() {
                decisions.damaged.push(log.clone());
            }
        }
        Ok(decisions)
    }

    /// The markers that end the open transactions of `log`.
    pub async fn markers(
        &self,
        reader: &PointReader,
        log: &StoredLog,
    ) -> Result<Vec<TxnMarker>, RemoteError> {
        let marker = |producer| TxnMarker {
            producer,
            aborts: !self.is_committed(log.id.1, producer),
            coordinator_epoch: NO_COORDINATOR,
            raises_epoch: false,
            decided_ms: None,
        };
        Ok(reader.open_transactions(log).await?.into_iter().map(marker).collect())
    }

    /// The batches of `log` that a consumer with read_committed does not get after those markers.
    pub async fn uncommitted(
        &self,
        reader: &PointReader,
        log: &StoredLog,
    ) -> Result<UncommittedBatches, RemoteError> {
        reader.uncommitted(log, &|producer| self.is_committed(log.id.1, producer)).await
    }

    fn is_committed(&self, partition: i32, producer: ProducerIdAndEpoch) -> bool {
        self.commits.iter().any(|commit| {
            commit.producer == producer.id
                && producer.epoch <= commit.last_epoch
                && commit.partitions.contains(&partition)
        })
    }
}

impl StateReplay<'_> {
    /// Returns `None` if a record cannot be decoded.
    fn on_batch(&mut self, batch: &Batch) -> Option<()> {
        if batch.is_control() {
            return Some(());
        }

        for stored in batch.records(DECOMPRESSED_BYTES_MAX) {
            let stored = stored.ok()?;
            let Some(key) = stored.key else { continue };
            match self.on_record(Record { key, value: stored.value }) {
                // The coordinator skips the records of a newer one, too.
                Ok(()) | Err(ReplayError::UnknownType(_)) => {}
                Err(ReplayError::Decode(_)) => return None,
            }
        }
        Some(())
    }

    fn on_record(&mut self, stored: Record) -> Result<(), ReplayError> {
        let (id, known) = record::decode(stored)?;
        self.commits.remove(&id);

        if let Some(known) = known
            && known.state == TransactionState::PrepareCommit
            && let Some(partitions) = known.partitions.get(self.topic)
        {
            let has_raised_epoch = known.version >= EPOCHS_RAISED_SINCE;
            let commit = Commit {
                producer: known.producer.id,
                last_epoch: known.producer.epoch.saturating_sub(has_raised_epoch.into()),
                partitions: partitions.clone(),
            };
            self.commits.insert(id.detach(), commit);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use ottla_coordinator::transaction::TopicPartitions;
    use ottla_coordinator::transaction::state::{EndedBy, Transaction};

    use super::*;

    const PRODUCER: ProducerIdAndEpoch = ProducerIdAndEpoch { id: ProducerId(7), epoch: 0 };

    fn decisions_after(states: &[&Transaction]) -> CommitDecisions {
        let mut replay = StateReplay { topic: "ledger", commits: BTreeMap::new() };
        for state in states {
            replay.on_record(record::transaction(&"pay".into(), state, 2).unwrap()).unwrap();
        }
        CommitDecisions { commits: replay.commits.into_values().collect(), damaged: Vec::new() }
    }

    #[test]
    fn only_a_commit_that_awaits_its_markers_commits_an_open_transaction() {
        for version in [0, 2] {
            let partitions: TopicPartitions =
                [("ledger".into(), [1].into()), ("other".into(), [0].into())].into();
            let open = Transaction::new(PRODUCER.id, 1, 0).with_partitions(&partitions, version, 0);
            let decide = |aborts| open.decided(aborts, EndedBy::Producer { version }, None, 0);
            let commit = decide(false).unwrap();
            let abort = decide(true).unwrap();

            let decided = decisions_after(&[&open, &commit]);
            assert!(decided.is_committed(1, PRODUCER));
            assert!(!decided.is_committed(0, PRODUCER), "that partition is of another topic");
            assert!(!decided.is_committed(1, ProducerIdAndEpoch { epoch: 1, ..PRODUCER }));
            assert!(!decided.is_committed(1, ProducerIdAndEpoch { id: ProducerId(8), epoch: 0 }));

            assert!(!decisions_after(&[&open]).is_committed(1, PRODUCER));
            assert!(!decisions_after(&[&open, &abort]).is_committed(1, PRODUCER));
            let next = decisions_after(&[&open, &commit, &commit.ended(0), &open]);
            assert!(!next.is_committed(1, PRODUCER), "the next transaction is not decided");
        }
    }
}
