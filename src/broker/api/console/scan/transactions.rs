//! Tells which records of a read with `read_uncommitted` are not committed. Only a fetch of committed records
//! comes with the list of aborted transactions. Pure.

use std::collections::BTreeMap;

use ottla_client::aborted::AbortedTransactions;
use ottla_protocol::messages::fetch_response::PartitionData;
use ottla_protocol::records::batch::Batch;
use serde::{Deserialize, Serialize};

use super::{Range, records_of};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TransactionState {
    Aborted,
    /// Its transaction is open, or behind one that is.
    Pending,
}

/// By partition and offset.
pub type Uncommitted = BTreeMap<(i32, i64), TransactionState>;

/// From the first of these records in each partition.
pub(super) fn ranges_of(records: &Uncommitted) -> Vec<Range> {
    let mut ranges = Vec::from_iter(records.keys().map(|&(partition, offset)| Range {
        partition,
        offset,
        end: None,
    }));
    ranges.dedup_by_key(|range| range.partition);
    ranges
}

/// `data` is of a fetch with `read_committed`.
pub(super) fn settle(records: &mut Uncommitted, data: &PartitionData) {
    let partition = data.partition_index;
    let mut aborted = AbortedTransactions::new(data.aborted_transactions.as_deref().unwrap_or(&[]));

    for batch in Batch::split_all(records_of(data)).unwrap_or_default() {
        if batch.verify_crc().is_err() {
            break;
        }

        let header = batch.header();
        let is_committed = aborted.is_committed(header);
        let within = (partition, header.base_offset().0)..(partition, header.next_offset().0);

        let places = Vec::from_iter(records.range(within).map(|(place, _)| *place));
        for place in places {
            if is_committed {
                records.remove(&place);
            } else {
                records.insert(place, TransactionState::Aborted);
            }
        }
    }
}
