//! The records of a batch with the hashes of their keys. Pure.
//!
//! The offset map is much larger than the caches of the processor, so each lookup waits for the memory.
//! This reads some records ahead and loads their entries together: then the waits overlap.

use std::collections::VecDeque;

use ottla_protocol::records::record::Record;

use crate::log::cleaner::offset_map::{KeyHash, OffsetMap};

/// About twice the loads that a core can have under way.
const READ_AHEAD_RECORDS: usize = 32;

/// A record without a key has no hash.
type HashedRecord = (Record, Option<KeyHash>);

pub struct HashedRecords<I> {
    records: I,
    ahead: VecDeque<HashedRecord>,
}

impl<Error, I: Iterator<Item = Result<Record, Error>>> HashedRecords<I> {
    pub fn new(records: I) -> HashedRecords<I> {
        HashedRecords { records, ahead: VecDeque::with_capacity(READ_AHEAD_RECORDS) }
    }

    /// The next record. An error may come before the last readable records.
    pub fn next(&mut self, map: &OffsetMap) -> Result<Option<HashedRecord>, Error> {
        if self.ahead.is_empty() {
            for record in self.records.by_ref().take(READ_AHEAD_RECORDS) {
                let record = record?;
                let hash = record.key.as_ref().map(|key| map.hash(key));
                self.ahead.push_back((record, hash));
            }
            map.prefetch(self.ahead.iter().filter_map(|(_, hash)| *hash));
        }
        Ok(self.ahead.pop_front())
    }
}
