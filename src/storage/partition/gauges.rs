//! The numbers of a partition that metrics show. A packed partition has them at the front of its bytes, so reading
//! them unpacks nothing.

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::{Instant, LeaderEpoch, Offset};
use serde::{Deserialize, Serialize};

use super::State;
use super::list_offsets::ListOffsetsParams;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gauges {
    pub start: Offset,
    pub high_watermark: Offset,
    pub end: Offset,
    /// `None` while the size of a segment is unknown.
    pub size_bytes: Option<u64>,
    pub segments: usize,
    /// The idempotent and transactional producers whose state the log keeps.
    pub producers: usize,
    pub min_isr: i32,
    /// Set if this replica leads in this epoch, and may tell consumers its high watermark.
    pub listed_in: Option<LeaderEpoch>,
    pub unstable: Option<Unstable>,
    pub(super) last_stable: Offset,
    /// Whether `start` is known to be on this disk, so that the object store need not be asked.
    pub(super) is_start_local: bool,
    /// That of the local start.
    pub(super) start_epoch: Option<LeaderEpoch>,
    /// When the active segment must be closed for `max.compaction.lag.ms`.
    pub(super) roll_due_ms: Option<i64>,
}

/// A transaction holds the last stable offset below the high watermark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unstable {
    pub from: Offset,
    /// When the last stable offset stopped there, or this replica was opened.
    pub since: Instant,
}

impl State {
    /// To be called when the high watermark has moved.
    pub(super) fn track_unstable(&mut self, high_watermark: Offset) {
        let from = self.log.last_stable_offset(high_watermark);
        if from >= high_watermark {
            self.unstable = None;
        } else if self.unstable.is_none_or(|known| known.from != from) {
            self.unstable = Some(Unstable { from, since: self.log.env().clock().now() });
        }
    }

    pub(super) fn gauges(&self) -> Gauges {
        let consumer = ListOffsetsParams {
            current_epoch: LeaderEpoch(-1),
            leader_only: true,
            from_consumer: true,
            read_committed: false,
        };
        let is_listable = self.last_fetchable_offset(consumer).is_ok();
        // A truncation, or a deletion of records, may have changed it since the high watermark moved.
        let from = self.log.last_stable_offset(self.replica.high_watermark());
        let unstable = self.unstable.filter(|_| from < self.replica.high_watermark());
        Gauges {
            unstable: unstable.map(|known| Unstable { from, ..known }),
            last_stable: from,
            roll_due_ms: self.roll_due_ms(),
            is_start_local: self.known_start() == Some(self.log.start()),
            start_epoch: self.log.epochs().epoch_for_offset(self.log.start()),
            start: self.known_start().unwrap_or(self.log.start()),
            high_watermark: self.replica.high_watermark(),
            end: self.log.end(),
            size_bytes: self.log.known_size_bytes(),
            segments: self.log.segment_count(),
            producers: self.log.producers().iter().len(),
            min_isr: self.config.min_insync_replicas,
            listed_in: is_listable.then(|| self.replica.leader_epoch()),
        }
    }
}
