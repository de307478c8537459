//! Takes logs out of the journal, so that no replay undoes a truncation, a swap or a rename.
//!
//! | Durable step | A start after it |
//! |---|---|
//! | 1. The log is synced in place, and gets no more entries | replays bytes that the segments have |
//! | 2. A void is in the journal, or the files with the log's entries are recycled | replays nothing |

use std::sync::Arc;

use ottla_base::types::TopicIdPartition;

use super::{DirectoryOffline, FLUSHING, Flushable, Flusher, Shared};

/// While this exists, the log syncs in place.
struct Leaving<'a> {
    shared: &'a Shared,
    id: TopicIdPartition,
}

impl Flusher {
    /// Returns when no replay would write what `logs` have flushed so far, and each flush that began
    /// before this call has ended.
    pub async fn leave_journal(
        &self,
        logs: &[Arc<dyn Flushable>],
    ) -> Result<(), Arc<DirectoryOffline>> {
        let shared = &*self.shared;
        let mut busy = Vec::new();
        let mut leaving = Vec::new();
        for log in logs {
            let id = log.journal_id().expect("only a partition is in the journal");
            // A flush notes its entries before it clears its flag, so the flag is read first.
            if log.flush_flags().has(FLUSHING) || shared.queue().journaled.contains(id) {
                busy.push(log.clone());
                leaving.push(Leaving::begin(shared, id));
            }
        }
        self.write_back(&busy).await?;

        // This fails for an offline directory, whose entries are not known any more.
        shared.enqueue(|queue| {
            let ids = leaving.iter().map(|log| log.id);
            queue.voids.extend(ids.filter(|id| queue.journaled.contains(*id)));
        })?;
        for log in &leaving {
            shared.until(|queue| !queue.journaled.contains(log.id)).await?;
        }
        Ok(())
    }
}

impl Leaving<'_> {
    fn begin(shared: &Shared, id: TopicIdPartition) -> Leaving<'_> {
        *shared.queue().leaving.entry(id).or_default() += 1;
        Leaving { shared, id }
    }
}

impl Drop for Leaving<'_> {
    fn drop(&mut self) {
        let mut queue = self.shared.queue();
        let callers = queue.leaving.get_mut(&self.id).expect("each caller is counted");
        *callers -= 1;

        if *callers == 0 {
            queue.leaving.remove(&self.id);
            // A void that is still unwritten would hit the entries that come next.
            queue.voids.remove(&self.id);
        }
    }
}
