//! Says whether another broker may delete its copy of a partition because of the replica here.
//!
//! Reports of corruption end with the process, and a full disk could not store them. So a replica
//! vouches only for batches that this process has written or scrubbed.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::env::Env;
use crate::env::clock::Clock;
use crate::env::erased::DynEnv;
use crate::partition::Partition;
use crate::partition::corruption::{FirstScrub, ScrubCursor};
use crate::storage::Storage;
use crate::storage::replicas::HostedPartition;
use crate::types::TopicIdPartition;

/// What a broker knows of its replica of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Integrity {
    /// This process has written or scrubbed each batch, and knows of no damage.
    Whole,
    /// The log has batches of an earlier process, which may have known of damage.
    Unscrubbed,
    /// The replica is damaged, or not served.
    Doubtful,
}

impl Storage {
    pub fn integrity(&self, id: TopicIdPartition) -> Integrity {
        let Some(HostedPartition { partition, directory }) = self.partitions.hosted(id) else {
            return Integrity::Doubtful;
        };

        // A scrub reports its holes before it ends, so its end is read before the reports.
        let is_scrubbed = *partition.first_scrub() == FirstScrub::Done;
        if directory.flusher.offline().is_some()
            || directory.condition().is_blocked()
            || partition.has_reported_segment()
        {
            return Integrity::Doubtful;
        }

        if is_scrubbed { Integrity::Whole } else { Integrity::Unscrubbed }
    }

    /// Scrubs an unscrubbed replica in the background. The periodic scrubber may take days to reach
    /// it, or be turned off.
    pub fn scrub_soon(&self, id: TopicIdPartition) {
        let Some(partition) = self.partitions.get(id) else { return };
        match &mut *partition.first_scrub() {
            state @ FirstScrub::Due => *state = FirstScrub::Queued,
            FirstScrub::Queued | FirstScrub::Done => return,
        }

        let env = self.env.clone();
        let turn = Arc::clone(&self.scrub_turn);
        self.env.spawn("scrub-for-move", async move {
            let _turn = turn.lock().await;
            let outcome = scrub_whole(&env, &partition).await;
            *partition.first_scrub() = outcome;
        });
    }
}

/// Returns `Due` if a part of the log cannot be read now.
async fn scrub_whole(env: &DynEnv, partition: &Partition) -> FirstScrub {
    let clock = env.clock();
    let Some(log) = partition.gauges(true) else { return FirstScrub::Due };

    let mut cursor = ScrubCursor::at(log.start);
    while cursor.offset < log.end {
        let began = clock.now();
        if partition.scrub(&mut cursor).await.is_none() {
            // The report keeps the replica doubtful, so nobody waits for a scrub that cannot end.
            partition.report_corruption(cursor.offset);
            return FirstScrub::Due;
        }

        // The pause leaves half of the disk's time to clients.
        clock.sleep(clock.now().since(began)).await;
    }
    FirstScrub::Done
}
