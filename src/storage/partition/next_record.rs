//! Finds the first record that waits for a consumer. It reads only the headers of batches.
//!
//! A consumer that has read all of a transactional topic stands before the last marker, and nothing waits for it.

use ottla_base::types::Offset;
use ottla_protocol::records::batch::{BatchHeader, HEADER_BYTES};
use serde::{Deserialize, Serialize};

use super::Partition;
use super::fetch::{FetchError, FetchParams, read_bytes};

/// The batches that one search passes over.
const SKIPPED_MAX: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NextRecord {
    At {
        offset: Offset,
        /// Of its batch. Unknown if that is in the object store.
        timestamp_ms: Option<i64>,
        /// If not, it may still be aborted.
        is_stable: bool,
    },
    /// There is none below this high watermark.
    NoneBelow(Offset),
    /// The search has stopped here, and may go on.
    NotBefore(Offset),
}

impl Partition {
    /// Markers and aborted records do not count. `None` if this replica does not lead, or cannot be read.
    pub async fn next_record(&self, from: Offset) -> Option<NextRecord> {
        // A write to a slow disk may hold the lock.
        if self.flusher.condition().is_slow() {
            return None;
        }

        let gauges = self.gauges(true)?;
        let stable_end = gauges.unstable.map_or(gauges.high_watermark, |unstable| unstable.from);
        let current_epoch = gauges.listed_in?;

        let mut offset = from.max(gauges.start);
        for _ in 0..SKIPPED_MAX {
            if offset >= gauges.high_watermark {
                return Some(NextRecord::NoneBelow(gauges.high_watermark));
            }

            let params = FetchParams {
                fetch_offset: offset,
                bytes_max: 1,
                at_least_one: true,
                read_committed: offset < stable_end,
                from_follower: false,
                leader_only: true,
                current_epoch,
                last_fetched_epoch: None,
            };
            let mut slice = match self.find_records(&params).await {
                Err(FetchError::Tiered(_)) => {
                    return Some(NextRecord::At { offset, timestamp_ms: None, is_stable: true });
                }
                found => found.ok()?.slice,
            };
            slice.len = slice.len.min(HEADER_BYTES as u32);
            let batch = BatchHeader::parse(&read_bytes(&slice).await.ok()?).ok()?;

            let is_aborted = slice.aborted_txns.iter().any(|aborted| {
                Some(aborted.producer) == batch.producer_id()
                    && (aborted.first..aborted.last).contains(&batch.base_offset())
            });
            if !batch.is_control() && !is_aborted && batch.record_count() > 0 {
                let timestamp_ms = Some(batch.max_timestamp_ms()).filter(|ms| *ms >= 0);
                let offset = offset.max(batch.base_offset());
                return Some(NextRecord::At {
                    offset,
                    timestamp_ms,
                    is_stable: offset < stable_end,
                });
            }
            offset = batch.next_offset();
        }
        Some(NextRecord::NotBefore(offset))
    }
}
