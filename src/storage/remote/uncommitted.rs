//! The batches of a restore point that a consumer with read_committed does not get, found without a broker.

use std::collections::BTreeMap;

use ottla_base::types::{Offset, ProducerId, ProducerIdAndEpoch};
use ottla_protocol::records::batch::BatchHeader;

use crate::log::producer_state::ProducerStates;
use crate::log::txn_index;
use crate::remote::bucket::RemoteError;
use crate::remote::format::folder_of;
use crate::remote::point_reader::{PointReader, StoredLog};

/// The first offset of each transaction that is not committed, by its producer and its last offset.
pub struct UncommittedBatches(BTreeMap<(ProducerId, Offset), Offset>);

/// The transactions of the batches that no index covers.
struct LogTail {
    aborted: UncommittedBatches,
    /// The transactions without a marker, by their first offsets.
    open: BTreeMap<Offset, ProducerIdAndEpoch>,
}

impl UncommittedBatches {
    pub fn contains(&self, batch: &BatchHeader) -> bool {
        let Some(producer) = batch.producer_id().filter(|_| batch.is_transactional()) else {
            return batch.is_control();
        };
        let ending =
            self.0.range((producer, batch.base_offset())..=(producer, Offset(i64::MAX))).next();
        batch.is_control() || ending.is_some_and(|(_, first)| *first <= batch.base_offset())
    }

    fn add(&mut self, producer: ProducerId, first: Offset, last: Offset) {
        let known = self.0.entry((producer, last)).or_insert(first);
        *known = first.min(*known);
    }
}

impl PointReader {
    /// A transaction without a marker may be committed all the same. `is_committed` tells what its
    /// coordinator had decided.
    pub async fn uncommitted(
        &self,
        log: &StoredLog,
        is_committed: &(dyn Fn(ProducerIdAndEpoch) -> bool + Sync),
    ) -> Result<UncommittedBatches, RemoteError> {
        let LogTail { aborted: mut found, open } = self.read_tail(log).await?;
        for (first, producer) in open {
            if !is_committed(producer) {
                found.add(producer.id, first, log.cut.end);
            }
        }

        // Below the last stable offset the indexes have the answer.
        let has_indexes = log.decided_end() > log.cut.start;
        for segment in if has_indexes { &log.segments[..] } else { &[] } {
            let index = self
                .bucket
                .of_source(segment.source.as_deref())?
                .index(&folder_of(log.id), segment.index)
                .await?;
            index.aborted.iter().for_each(|it| found.add(it.producer, it.first, it.last));
        }
        Ok(found)
    }

    /// The producers whose transactions have no marker in `log`, in the order of their first records.
    pub async fn open_transactions(
        &self,
        log: &StoredLog,
    ) -> Result<Vec<ProducerIdAndEpoch>, RemoteError> {
        if !log.cut.has_open_transaction() {
            return Ok(Vec::new());
        }

        Ok(self.read_tail(log).await?.open.into_values().collect())
    }

    async fn read_tail(&self, log: &StoredLog) -> Result<LogTail, RemoteError> {
        let mut aborted = UncommittedBatches(BTreeMap::new());
        let mut producers = ProducerStates::default();
        let mut batches = self.batches(log, log.decided_end());
        while let Some(some) = batches.next().await? {
            for batch in some {
                match txn_index::marker(&batch)
                    .and_then(|marker| producers.on_marker(&batch, marker))
                {
                    Some(ended) if ended.aborted => {
                        aborted.add(ended.producer, ended.first, ended.last)
                    }
                    _ if batch.is_control() => {}
                    _ => producers.on_data_batch(&batch),
                }
            }
        }

        let mut open = BTreeMap::new();
        for (id, producer) in producers.iter() {
            if let Some(first) = producer.current_txn_first_offset() {
                open.insert(first, ProducerIdAndEpoch { id, epoch: producer.epoch() });
            }
        }
        Ok(LogTail { aborted, open })
    }
}
