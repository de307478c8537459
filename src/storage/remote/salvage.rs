//! Finds the records of a restore point that cannot be read, so that a restore can leave exactly those out.
//!
//! A hole may have had the marker of a transaction. So it begins where none is open: otherwise aborted records would
//! count as committed, or hold up consumers for ever.

use std::collections::BTreeSet;

use super::bucket::{RemoteError, split_damage};
use super::point_reader::{Hole, PointReader, StoredLog};
use crate::types::Offset;

impl PointReader {
    /// Returns the log with all its holes. If it is intact, the segments below `from` are only looked up, and not read.
    pub async fn salvage(&self, log: &StoredLog, from: Offset) -> Result<StoredLog, RemoteError> {
        let is_intact = from > log.cut.start
            && self.bucket.missing_objects(log.id, &log.segments).await?.is_empty()
            && self.find_holes(log, from, &|_| ()).await?.is_empty();
        if is_intact {
            return Ok(log.clone());
        }

        let holes = self.find_holes(log, log.cut.start, &|_| ()).await?;
        Ok(StoredLog { holes, ..log.clone() })
    }

    pub(super) async fn find_holes(
        &self,
        log: &StoredLog,
        from: Offset,
        on_read: &(dyn Fn(u64) + Sync),
    ) -> Result<Vec<Hole>, RemoteError> {
        let mut batches = self.batches(log, from);
        let mut holes = Vec::new();
        let mut open = BTreeSet::new();
        let mut settled_end = from;

        while let Some(read) = split_damage(batches.next().await)?.transpose() {
            let last = Offset(batches.next.0 - 1);
            let known = log.holes.iter().find(|hole| hole.offsets.contains(&last));
            match known.map_or(read, |hole| Err(hole.error.clone())) {
                Ok(some) => {
                    for batch in &some {
                        if batch.is_control() {
                            open.remove(&batch.producer_id());
                        } else if batch.is_transactional() {
                            open.insert(batch.producer_id());
                        }
                        if open.is_empty() {
                            settled_end = batch.next_offset();
                        }
                    }
                    on_read(some.iter().map(|batch| u64::from(batch.size_bytes())).sum());
                }
                Err(error) => {
                    holes.push(Hole { offsets: settled_end..batches.next, error });
                    settled_end = batches.next;
                    open.clear();
                }
            }
        }
        Ok(holes)
    }
}
