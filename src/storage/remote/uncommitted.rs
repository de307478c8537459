//! The batches of a restore point that a consumer with read_committed does not get, found without a broker.

use std::collections::BTreeMap;

use crate::log::producer_state::ProducerStates;
use crate::log::txn_index;
use crate::protocol::records::batch::BatchHeader;
use crate::remote::bucket::RemoteError;
use crate::remote::format::folder_of;
use crate::remote::point_reader::{PointReader, StoredLog};
use crate::types::{Offset, ProducerId};

/// The first offset of each aborted or open transaction, by its producer and its last offset.
pub struct UncommittedBatches(BTreeMap<(ProducerId, Offset), Offset>);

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
    /// Below the last stable offset the indexes have the answer. Only the later batches are read.
    pub async fn uncommitted(&self, log: &StoredLog) -> Result<UncommittedBatches, RemoteError> {
        let (mut found, mut producers) =
            (UncommittedBatches(BTreeMap::new()), ProducerStates::default());
        let has_indexes = log.decided_end() > log.cut.start;
        for segment in if has_indexes { &log.segments[..] } else { &[] } {
            let index = self
                .bucket
                .of_source(segment.source.as_deref())?
                .index(&folder_of(log.id), segment.index)
                .await?;
            index.aborted.iter().for_each(|it| found.add(it.producer, it.first, it.last));
        }
        let mut batches = self.batches(log, log.decided_end());
        while let Some(some) = batches.next().await? {
            for batch in some {
                match txn_index::marker(&batch)
                    .and_then(|marker| producers.on_marker(&batch, marker))
                {
                    Some(ended) if ended.aborted => {
                        found.add(ended.producer, ended.first, ended.last)
                    }
                    _ if batch.is_control() => {}
                    _ => producers.on_data_batch(&batch),
                }
            }
        }
        for (id, producer) in producers.iter() {
            producer
                .current_txn_first_offset()
                .into_iter()
                .for_each(|first| found.add(id, first, log.cut.end));
        }
        Ok(found)
    }
}
