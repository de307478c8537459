//! The state of a follower: what it fetches next from its leader, and where it truncates. Pure.
//!
//! There is one fetch at a time. Its offset acknowledges everything before it, unless it is sent during a sync
//! and says what is durable. Only the response to the current fetch is accepted, because an
//! earlier leader may send records that the current one does not have.

use std::hash::{Hash, Hasher};
use std::time::Duration;

use ottla_base::types::{Instant, LeaderEpoch, NodeId, Offset};
use serde::{Deserialize, Serialize};

use crate::log::epochs::{EpochEndOffset, LeaderEpochs};
use crate::partition::replica::Effect;

#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub struct Follower {
    pub leader: NodeId,
    state: FetchState,
    /// The number of fetches in this leader epoch.
    fetches: FetchNumber,
    /// The leader has found that the logs do not diverge.
    is_compared: bool,
    /// The high watermark in the last response of the leader.
    pub leader_high_watermark: Offset,
    /// The start of the leader's log in that response.
    pub leader_log_start: Offset,
    /// Where this log started, as far as the follower knows.
    pub log_start: Offset,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
enum FetchState {
    Ready,
    Fetching(ReplicaFetch),
    /// Until `on_truncated`.
    Truncating,
    /// The leader responded with a temporary error.
    Delayed {
        until: Instant,
    },
    /// The leader is in a newer epoch. This replica waits until it reads of it in the metadata log.
    Fenced,
}

/// The parameters of a follower's fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReplicaFetch {
    pub leader: NodeId,
    pub leader_epoch: LeaderEpoch,
    pub fetch_offset: Offset,
    /// The epoch of the record before `fetch_offset`. With it the leader finds out whether the logs
    /// diverge.
    pub last_fetched_epoch: Option<LeaderEpoch>,
    /// Everything below is synced, or only written if `flush.messages` is above 1.
    pub durable_end: Offset,
    pub log_start: Offset,
    /// The number of this fetch in its leader epoch.
    pub number: FetchNumber,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FetchNumber(u64);

/// It only tells fetches apart. For the exhaustive search, states that differ in nothing else are the same.
impl Hash for FetchNumber {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

/// The response of the leader, without the records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ReplicaFetchResult {
    Records {
        high_watermark: Offset,
        /// An earlier leader may have committed records up to here. 0 if the high watermark covers those.
        epoch_start: Offset,
        log_start: Offset,
        is_empty: bool,
    },
    /// The logs diverge: in the leader's log, which starts at `log_start`, the epoch of our last record ends
    /// here.
    Diverging {
        epoch_end: EpochEndOffset,
        log_start: Offset,
    },
    /// The leader's log does not contain the offset. It has this start and end.
    OutOfRange {
        log_start: Offset,
        log_end: Offset,
    },
    /// The leader's log starts in the middle of a batch (DeleteRecords), and this one at the same offset.
    /// It has to start where the batch does.
    UnalignedStart {
        batch_base: Offset,
    },
    FencedEpoch,
    Failed {
        retry_after: Duration,
    },
}

impl ReplicaFetchResult {
    /// Whether the follower had every record that may be committed when it sent `fetch`.
    pub fn shows_complete_log(&self, fetch: &ReplicaFetch) -> bool {
        let ReplicaFetchResult::Records { high_watermark, epoch_start, is_empty, .. } = *self
        else {
            return false;
        };
        // Kafka's leaders do not say where their epoch starts.
        let has_reached_epoch = is_empty || fetch.last_fetched_epoch == Some(fetch.leader_epoch);
        has_reached_epoch && fetch.fetch_offset >= high_watermark.max(epoch_start)
    }
}

impl Follower {
    pub fn new(leader: NodeId) -> Follower {
        Follower {
            leader,
            state: FetchState::Ready,
            fetches: FetchNumber(0),
            is_compared: false,
            leader_high_watermark: Offset(0),
            leader_log_start: Offset(0),
            log_start: Offset(0),
        }
    }

    /// Begins a fetch. `None` while the response to another one is being handled.
    pub fn begin_fetch(
        &mut self,
        now: Instant,
        fetch: impl FnOnce(NodeId, FetchNumber) -> ReplicaFetch,
    ) -> Option<ReplicaFetch> {
        match self.state {
            FetchState::Ready => {}
            FetchState::Delayed { until } if now >= until => {}
            _ => return None,
        }
        self.fetches.0 += 1;
        let fetch = fetch(self.leader, self.fetches);
        self.state = FetchState::Fetching(fetch);
        Some(fetch)
    }

    /// A leader whose log starts where this one ends finds no divergence, whatever is here. So records that may
    /// not be committed count as diverging, unless they are from this leader.
    pub fn unless_incomparable(
        &self,
        fetch: &ReplicaFetch,
        result: ReplicaFetchResult,
        high_watermark: Offset,
    ) -> ReplicaFetchResult {
        let end = fetch.fetch_offset;
        match (result, fetch.last_fetched_epoch) {
            (ReplicaFetchResult::Records { log_start, .. }, Some(epoch))
                if !self.is_compared
                    && epoch < fetch.leader_epoch
                    && high_watermark < end
                    && end <= log_start =>
            {
                ReplicaFetchResult::Diverging {
                    epoch_end: EpochEndOffset { epoch, end },
                    log_start,
                }
            }
            _ => result,
        }
    }

    /// Handles a response. Returns whether it belongs to the current fetch.
    pub fn on_response(
        &mut self,
        fetch: &ReplicaFetch,
        result: &ReplicaFetchResult,
        epochs: &LeaderEpochs,
        now: Instant,
        effects: &mut Vec<Effect>,
    ) -> bool {
        if self.state != FetchState::Fetching(*fetch) {
            return false;
        }
        let log_end = fetch.fetch_offset;
        let (state, effect) = match *result {
            ReplicaFetchResult::Records { high_watermark, log_start, is_empty, .. } => {
                (self.is_compared, self.leader_high_watermark) = (true, high_watermark);
                (self.leader_log_start, self.log_start) = (log_start, fetch.log_start);
                (FetchState::Ready, (!is_empty).then_some(Effect::Append))
            }
            ReplicaFetchResult::Diverging { epoch_end, log_start } => {
                let to = truncation_offset(epoch_end, epochs, log_end);
                // The leader has deleted its records before `log_start`, so nobody can say whether ours are
                // the same.
                let truncation = match fetch.log_start < log_start && to <= log_start {
                    true => Effect::TruncateFullyAndStartAt(log_start),
                    false => Effect::Truncate(to),
                };
                (FetchState::Truncating, Some(truncation))
            }
            ReplicaFetchResult::OutOfRange { log_end: end, .. } if end < log_end => {
                (FetchState::Truncating, Some(Effect::Truncate(end)))
            }
            ReplicaFetchResult::OutOfRange { log_start, .. } if log_start > log_end => {
                (FetchState::Truncating, Some(Effect::TruncateFullyAndStartAt(log_start)))
            }
            ReplicaFetchResult::UnalignedStart { batch_base } => {
                (FetchState::Truncating, Some(Effect::TruncateFullyAndStartAt(batch_base)))
            }
            // The leader's log has changed since it sent the error.
            ReplicaFetchResult::OutOfRange { .. } => (FetchState::Ready, None),
            ReplicaFetchResult::FencedEpoch => (FetchState::Fenced, None),
            ReplicaFetchResult::Failed { retry_after } => {
                (FetchState::Delayed { until: now.after(retry_after) }, None)
            }
        };
        self.state = state;
        effects.extend(effect);
        true
    }

    /// To be called when the truncation of `Effect::Truncate` is done.
    pub fn on_truncated(&mut self) {
        assert_eq!(self.state, FetchState::Truncating, "only what a response asked for is cut");
        self.state = FetchState::Ready;
    }

    pub fn is_truncating(&self) -> bool {
        self.state == FetchState::Truncating
    }
}

/// The offset at which the follower truncates its log. If the follower does not have the epoch that the
/// leader named, it truncates to an older epoch, and the next fetch continues the search.
fn truncation_offset(leader: EpochEndOffset, epochs: &LeaderEpochs, log_end: Offset) -> Offset {
    match epochs.end_offset_for(leader.epoch, log_end) {
        Some(own) if own.epoch == leader.epoch => own.end.min(leader.end).min(log_end),
        Some(own) => own.end.min(log_end),
        None => leader.end.min(log_end),
    }
}
