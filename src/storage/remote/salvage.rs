//! Finds the records of a restore point that cannot be read, so that a restore can leave exactly those out.
//!
//! A hole may have had the marker of a transaction. So it begins where none is open: otherwise aborted records would
//! count as committed, or hold up consumers for ever.

use std::collections::BTreeSet;

use ottla_base::types::{Offset, TopicId};

use super::bucket::{RemoteError, split_damage};
use super::point_reader::{Hole, PointReader, StoredLog};

impl PointReader {
    /// The logs of one topic. Only with `skips_damaged` do they have holes. Without it, a missing
    /// segment is an error here, and a corrupt one when it is read.
    pub async fn logs_of_topic(
        &self,
        topic: TopicId,
        skips_damaged: bool,
    ) -> Result<Vec<StoredLog>, RemoteError> {
        let mut logs = self.logs_with_holes(&|id| id.0 == topic).await?;
        for log in &mut logs {
            if skips_damaged {
                *log = self.salvage(log, log.cut.start).await?;
            } else {
                self.require_whole(log).await?;
            }
        }
        Ok(logs)
    }

    /// Fails if the log has a hole, or lacks a segment. No records are read.
    pub async fn require_whole(&self, log: &StoredLog) -> Result<(), RemoteError> {
        let missing = self.bucket.missing_objects(log.id, &log.segments).await?;
        let error = log.holes.first().map(|hole| &hole.error).or(missing.values().next());
        error.map_or(Ok(()), |error| Err(error.clone()))
    }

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
