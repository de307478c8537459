//! Logs the records that a group will never process.
//!
//! A line is written before the state that forgets its records. Only in a flood are they summed up until the next
//! check, or until a session ends.

use ottla_coordinator::delivery::window::{Counts, Loss};
use ottla_coordinator::share::ShareKey;
use tracing::{info, warn};

/// Between two checks of a share partition.
const PROMPT_REPORTS_MAX: u32 = 10;

pub(super) struct LossLog {
    key: ShareKey,
    topic: String,
    unreported: Counts,
    prompt_reports: u32,
}

impl LossLog {
    pub fn new(key: ShareKey, topic: String) -> LossLog {
        LossLog { key, topic, unreported: Counts::default(), prompt_reports: 0 }
    }

    pub fn add(&mut self, counts: &Counts) {
        self.unreported.dropped.add(counts.dropped);
        self.unreported.deleted.add(counts.deleted);
        self.unreported.compacted.add(counts.compacted);

        // Compaction is the topic's purpose, so it is never urgent.
        let is_urgent = counts.dropped.records > 0 || counts.deleted.records > 0;
        if is_urgent && self.prompt_reports < PROMPT_REPORTS_MAX {
            self.prompt_reports += 1;
            self.flush();
        }
    }

    pub fn on_check(&mut self) {
        self.prompt_reports = 0;
        self.flush();
    }

    pub fn flush(&mut self) {
        let Counts { dropped, deleted, compacted, .. } = std::mem::take(&mut self.unreported);
        let LossLog { key: ShareKey { group, partition, .. }, topic, .. } = &*self;

        if let Loss { records: records @ 1.., first, last } = dropped {
            warn!(
                %group, topic, partition, records, first, last,
                "records were given up without a dead letter; set errors.deadletterqueue.topic.name \
                for the group to keep such records"
            );
        }
        if let Loss { records: records @ 1.., first, last } = deleted {
            warn!(
                %group, topic, partition, records, first, last,
                "records were deleted before a share group had finished them; give the topic a \
                retention that outlasts the backlog"
            );
        }
        if let Loss { records: records @ 1.., first, last } = compacted {
            info!(
                %group, topic, partition, records, first, last,
                "a share group has skipped records that compaction had removed"
            );
        }
    }
}
