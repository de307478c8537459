//! Replication of a partition. On the leader, fetches of followers acknowledge records. On a follower,
//! records of the leader are appended.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::disk::File;
use ottla_base::limits::bound::{Bound, Branch};
use ottla_base::types::{BrokerEpoch, Instant, LeaderEpoch, NodeId, Offset};
use ottla_protocol::records::batch::Batch;

use crate::directory::reserve::ReserveUse;
use crate::log::append::AppendError;
use crate::log::read::OffsetOutOfRange;
use crate::log::truncate::{TruncateError, Truncation};
use crate::partition::fetch::{FetchError, FetchParams};
use crate::partition::follower::{ReplicaFetch, ReplicaFetchResult};
use crate::partition::leader::{FollowerAck, FollowerState};
use crate::partition::replica::confirmation::{FollowerLog, LastStop, LogTip};
use crate::partition::replica::{Effect, IsrProposal, IsrProposalResult};
use crate::partition::waiters::WaiterId;
use crate::partition::{Partition, State};

/// The follower that sends a fetch.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct FollowerId {
    pub replica: NodeId,
    /// `None` in old versions, which do not send it.
    pub broker_epoch: Option<BrokerEpoch>,
}

/// What a follower says of its own log in a fetch.
#[derive(Clone, Copy, Debug)]
pub struct FollowerDisk {
    pub log_start: Offset,
    /// Set if it fetches ahead of its sync. Otherwise all earlier records are as durable as the topic requires.
    pub durable_end: Option<Offset>,
    pub is_impaired: bool,
}

/// The truncation that a follower must do before its next fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaTruncation {
    To(Offset),
    FullyAndStartAt(Offset),
}

/// What the checkpoints must say while a log is truncated.
pub(super) struct PendingTruncation {
    /// The fetcher of an earlier leader may still be at work, and must not end the truncation of a later one.
    pub leader_epoch: LeaderEpoch,
    /// Where the log may end after a crash. One that ends before its recovery point looks damaged.
    pub end_min: Offset,
    /// Set if all segments are removed. After a crash only the checkpoint may tell which offsets were used.
    pub log_start: Option<Offset>,
}

/// The leader's side.
impl Partition {
    /// Handles the fetch of a follower. It acknowledges everything before its offset, if the logs do not
    /// diverge. To be called once for each fetch, before the partition is read.
    pub fn on_follower_fetch(
        self: &Arc<Self>,
        id: FollowerId,
        params: &FetchParams,
        FollowerDisk { log_start, durable_end, is_impaired }: FollowerDisk,
        lag_max: Duration,
    ) -> Result<(), FetchError> {
        let now = self.env.clock().now();
        let mut state = self.lock();
        state.check_available()?;
        let FollowerId { replica, broker_epoch } = id;
        let tip = LogTip { last_epoch: params.last_fetched_epoch, end: params.fetch_offset };
        let follower =
            FollowerLog { replica, broker_epoch, leader_epoch: params.current_epoch, tip };
        self.on_follower_log(&mut state, &follower, now);
        state.replica.check_follower(replica, broker_epoch, params.current_epoch)?;
        state.check_copied(replica, params.fetch_offset, log_start == params.fetch_offset)?;
        if state.diverging_epoch(params)?.is_some() {
            return Ok(());
        }
        let (requested, start, end) = (params.fetch_offset, state.log.start(), state.log.end());
        if !(start..=end).contains(&requested) {
            return Err(OffsetOutOfRange { requested, start, end }.into());
        }
        // All its records are deleted here, so they may have diverged unseen. It joins when it has deleted them, too.
        let is_incomparable = requested == start && (Offset(0)..start).contains(&log_start);
        if is_incomparable && !state.replica.is_in_sync(replica) {
            return Ok(());
        }
        state.replica.on_follower_health(replica, is_impaired);
        let fetched = FollowerState {
            replica,
            broker_epoch,
            fetch_offset: requested,
            durable_end: durable_end.map_or(requested, |end| end.clamp(Offset(0), requested)),
            log_start,
        };
        self.apply(&mut state, |replica, effects| {
            replica.on_follower_fetch(&fetched, lag_max, now, effects);
        });
        Ok(())
    }

    /// Handles an acknowledgement that comes between two fetches.
    pub fn on_follower_durable(self: &Arc<Self>, ack: &FollowerAck) {
        let mut state = self.lock();
        if state.unavailable.is_none() {
            self.apply(&mut state, |replica, effects| replica.on_follower_durable(ack, effects));
        }
    }

    fn on_follower_log(self: &Arc<Self>, state: &mut State, follower: &FollowerLog, now: Instant) {
        self.pass_gate(state);
        let State { replica, log, effects, .. } = state;
        let own = || LogTip::of(log.start(), log.end(), log.epochs());
        replica.on_follower_log(follower, own, now, effects);
        if !state.effects.is_empty() {
            self.execute_effects(state);
        }
    }

    /// To be called before the first registration, if an earlier process had this replica.
    pub(crate) fn on_restarted(&self, last_stop: LastStop) {
        self.lock().replica.on_restarted(last_stop);
    }

    /// `None` if this replica is known to lack no committed record.
    pub(crate) fn unconfirmed(&self) -> Option<LastStop> {
        // Only confirmed replicas are packed.
        self.lock_if_unpacked()?.replica.unconfirmed()
    }

    /// The replicas of which one must fetch before this leader serves.
    pub fn awaited_peers(&self) -> Vec<NodeId> {
        let state = self.lock_if_unpacked().filter(|state| state.unavailable.is_none());
        state.map_or_else(Vec::new, |state| state.replica.awaited_peers().to_vec())
    }

    /// Whether the records that followers get from `leader` count for its throttle.
    pub fn is_throttled_at(&self, leader: NodeId) -> bool {
        let state = self.lock();
        state.config.leader_replication_throttled_replicas.contains(self.index, leader.0)
    }

    /// Whether this replica leads, and only an impaired follower could take over.
    pub fn keeps_out_successor(&self) -> bool {
        // Such a partition is not packed.
        self.lock_if_unpacked().is_some_and(|state| state.replica.keeps_out_successor())
    }

    pub fn is_in_sync(&self, replica: NodeId) -> bool {
        self.lock().replica.is_in_sync(replica)
    }

    /// Whether the last fetch of this follower, if it is repeated, could add it to the ISR.
    pub fn may_admit(&self, replica: NodeId, is_impaired: bool) -> bool {
        self.lock().replica.may_admit(replica, is_impaired)
    }

    /// Waits until the logs of all live replicas start at `start` or later. Returns the lowest start.
    pub async fn wait_for_low_watermark(&self, start: Offset) -> Result<Offset, FetchError> {
        let mut waiter = WaiterId::default();
        let poll = |cx: &mut Context<'_>| {
            let mut state = self.lock();
            if let Err(error) = state.check_readable(LeaderEpoch(-1)) {
                return Poll::Ready(Err(error));
            }
            let low_watermark = state.replica.low_watermark(state.log.start());
            if low_watermark >= start {
                return Poll::Ready(Ok(low_watermark));
            }
            state.waiters.register(&mut waiter, cx.waker());
            Poll::Pending
        };
        poll_fn(poll).await
    }

    /// Brokers were registered, fenced or unfenced.
    pub fn on_brokers(self: &Arc<Self>, active: impl Fn(NodeId) -> Option<BrokerEpoch>) {
        self.apply(&mut self.lock(), |replica, effects| replica.on_brokers(active, effects));
    }

    /// To be called every half `replica.lag.time.max.ms`. Returns whether an unconfirmed leader has stopped
    /// waiting for its peers.
    pub fn on_tick(self: &Arc<Self>, lag_max: Duration) -> bool {
        let now = self.env.clock().now();
        let Some(mut state) = self.lock_if_unpacked() else { return false };
        let state = &mut *state;
        self.pass_gate(state);
        let was_leader = state.replica.is_leader();
        state.replica.on_tick(lag_max, now, &mut state.effects);
        // An idle partition is no work for the next checkpoint.
        if !state.effects.is_empty() {
            self.execute_effects(state);
        }
        !was_leader && state.replica.is_leader()
    }

    /// Queues the pending proposal for the controller, if there is one.
    pub(super) fn queue_isr_proposal(self: &Arc<Self>, state: &State) {
        if let (Some(changes), Some(_)) = (&state.isr_changes, state.replica.isr_proposal()) {
            changes.add(self);
        }
    }

    /// The pending proposal for the controller, if there still is one.
    pub fn isr_proposal(&self) -> Option<IsrProposal> {
        let state = self.lock();
        state.unavailable.is_none().then(|| state.replica.isr_proposal()).flatten()
    }

    pub fn on_isr_proposal_result(
        self: &Arc<Self>,
        proposal: &IsrProposal,
        result: &IsrProposalResult,
    ) {
        self.apply(&mut self.lock(), |replica, effects| {
            replica.on_isr_proposal_result(proposal, result, effects);
        });
    }
}

/// The follower's side.
impl Partition {
    /// The leader that this replica follows.
    pub fn followed_leader(&self) -> Option<NodeId> {
        let state = self.lock();
        state.unavailable.is_none().then(|| state.replica.followed_leader()).flatten()
    }

    /// Whether the records that `follower` gets count for its throttle.
    pub fn is_throttled_on(&self, follower: NodeId) -> bool {
        let state = self.lock();
        state.config.follower_replication_throttled_replicas.contains(self.index, follower.0)
    }

    /// Whether this follower knows that it lacks records that are committed.
    pub fn is_behind(&self) -> bool {
        self.lock().replica.is_behind()
    }

    /// The end of this follower's log, and how many committed offsets it is known to lack.
    pub fn follower_progress(&self) -> (Offset, i64) {
        let replica = &self.lock().replica;
        (replica.log_end(), replica.lag())
    }

    /// Begins a fetch from the leader. Returns it with the current high watermark of this replica.
    /// With `is_ahead` the earlier records need not be durable, and the caller must send `durable_end`.
    pub fn begin_replica_fetch(&self, is_ahead: bool) -> Option<(ReplicaFetch, Offset)> {
        let now = self.env.clock().now();
        let state = &mut *self.lock();
        if state.unavailable.is_some() || state.log.is_truncation_pending() {
            return None;
        }
        let (start, epochs) = (state.log.start(), state.log.epochs());
        let fetch = state.replica.begin_fetch_with(is_ahead, start, epochs, now)?;
        Some((fetch, state.replica.high_watermark()))
    }

    /// For a `fetch` that was sent during a sync: ready when more of its records are durable than
    /// `acked_end`. `None` if that will not happen, as after a change of the leader.
    pub fn poll_durable_beyond(
        &self,
        fetch: &ReplicaFetch,
        acked_end: Offset,
        waiter: &mut WaiterId,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Offset>> {
        let mut state = self.lock();
        if state.unavailable.is_some() || state.replica.check_epoch(fetch.leader_epoch).is_err() {
            return Poll::Ready(None);
        }

        let durable_end = state.replica.acked_end().min(fetch.fetch_offset);
        if durable_end > acked_end {
            return Poll::Ready(Some(durable_end));
        }
        state.waiters.register(waiter, cx.waker());
        Poll::Pending
    }

    /// Handles the response of the leader, and appends its records. Returns the truncation that is
    /// necessary before the next fetch. After an error, the batches before the invalid one are in the log.
    pub fn on_replica_fetched(
        self: &Arc<Self>,
        fetch: &ReplicaFetch,
        result: &ReplicaFetchResult,
        batches: &[Batch],
    ) -> Result<Option<ReplicaTruncation>, AppendError> {
        let (now, now_ms) = (self.env.clock().now(), self.env.clock().wall_ms());
        let mut state = self.lock();
        // The fetch must end all the same: after a move that fails, the partition is served again.
        let failed = ReplicaFetchResult::Failed { retry_after: Duration::ZERO };
        let result = if state.unavailable.is_some() { &failed } else { result };
        {
            let State { replica, log, effects, .. } = &mut *state;
            replica.on_fetch_response(fetch, result, log.epochs(), now, effects);
        }
        let truncation = state.effects.iter().find_map(|effect| match effect {
            Effect::Truncate(to) => Some(ReplicaTruncation::To(*to)),
            Effect::TruncateFullyAndStartAt(at) => Some(ReplicaTruncation::FullyAndStartAt(*at)),
            _ => None,
        });
        let appends = state.effects.contains(&Effect::Append);
        self.execute_effects(&mut state);
        if !appends {
            return Ok(truncation);
        }
        let base = state.log.end();
        let appended = self.flusher.append_if_space(&mut state.log, |log| {
            log.append_as_follower(batches, fetch.leader_epoch, now_ms)
        });
        let end = state.log.end();
        if end > base {
            let written = batches.iter().take_while(|batch| batch.next_offset() <= end);
            written.for_each(|batch| self.report_replicated(batch));
            let wants_flush = state.log.wants_flush();
            self.apply(&mut state, |replica, effects| {
                replica.on_appended(end, wants_flush, now, effects);
            });
        }
        appended.inspect_err(|error| self.take_offline_if_failed(&state, error)).map(|_| None)
    }

    /// To be called after each flush. The cleaner reads a compacted log again, and so does its next coordinator.
    pub(super) fn evict_copied_pages(&self, state: &mut State) {
        let Some((file, durable_bytes)) = state.log.durable_bytes() else { return };
        let kept_bytes = self.env.bound(Bound::CachedFollowerBytes) as u64;
        if let Some(bytes) = state.eviction.on_flushed(durable_bytes, kept_bytes)
            && state.replica.followed_leader().is_some()
            && !state.config.cleanup_policy.compact
            && !state
                .eviction
                .expects_reader(self.env.duration(Bound::ExpectedReader), self.env.clock().now())
        {
            self.env.on_branch(Branch::Reached(Bound::CachedFollowerBytes));
            file.evict(bytes);
        }
    }

    /// Ends a fetch that has no response.
    pub fn on_replica_fetch_failed(self: &Arc<Self>, fetch: &ReplicaFetch, retry_after: Duration) {
        // There are no records, so the append cannot fail.
        let _ = self.on_replica_fetched(fetch, &ReplicaFetchResult::Failed { retry_after }, &[]);
    }

    /// Prepares a truncation. The checkpoints must be written before `truncate`.
    pub fn begin_truncation(self: &Arc<Self>, fetch: &ReplicaFetch, truncation: ReplicaTruncation) {
        let mut state = self.lock();
        if !state.replica.is_truncating(fetch) {
            return;
        }
        let (end_min, log_start) = match truncation {
            ReplicaTruncation::To(end) if end > state.log.first_offset() => (end, None),
            // All segments are removed, one after another, so the log may end anywhere after a crash.
            ReplicaTruncation::To(start) | ReplicaTruncation::FullyAndStartAt(start) => {
                (Offset(0), Some(start.min(state.log.end())))
            }
        };
        let leader_epoch = fetch.leader_epoch;
        state.truncation = Some(Box::new(PendingTruncation { leader_epoch, end_min, log_start }));
        self.mark_changed(&mut state);
    }

    /// Whether a change of the log failed halfway. Otherwise the log is as it was before.
    pub fn is_log_failed(&self) -> bool {
        self.lock().log.is_failed()
    }

    /// Truncates the log. Returns when this is durable. Does nothing if there is another leader since
    /// `fetch`.
    pub async fn truncate(
        self: &Arc<Self>,
        fetch: &ReplicaFetch,
        truncation: ReplicaTruncation,
    ) -> Result<(), TruncateError> {
        let done = self.try_truncate(fetch, truncation).await;
        let mut state = self.lock();
        state.truncation.take_if(|pending| pending.leader_epoch == fetch.leader_epoch);
        self.mark_changed(&mut state);
        done
    }

    async fn try_truncate(
        self: &Arc<Self>,
        fetch: &ReplicaFetch,
        truncation: ReplicaTruncation,
    ) -> Result<(), TruncateError> {
        let Some(_stays) = self.hold_directory() else { return Ok(()) };
        let _alone = self.hold_segments().await;
        self.leave_journal().await?;

        loop {
            let now_ms = self.env.clock().wall_ms();
            let begun = {
                let mut state = self.lock();
                if state.unavailable.is_some() || !state.replica.is_truncating(fetch) {
                    return Ok(());
                }
                let Some(begun) = self.prepare_or_restart(&mut state, truncation, now_ms)? else {
                    self.on_truncated(&mut state);
                    break;
                };
                begun
            };
            let cut = match begun.resolve().await {
                Err(TruncateError::LogChanged) => continue,
                cut => cut?,
            };
            let mut state = self.lock();
            if state.unavailable.is_some() || !state.replica.is_truncating(fetch) {
                return Ok(());
            }
            if state.truncation.as_ref().is_some_and(|it| cut.end() < it.end_min) {
                return Err(TruncateError::EndsEarlier(cut.end()));
            }
            match state.log.truncate(cut, now_ms) {
                Err(TruncateError::LogChanged) => {}
                cut => {
                    if cut.is_err() && state.log.is_failed() {
                        // The records may be gone, although the log does not go on.
                        self.report_truncated((state.log.start(), state.log.end()));
                    }
                    cut?;
                    self.on_truncated(&mut state);
                    break;
                }
            }
        }
        self.wait_until_truncation_flushed().await;
        Ok(())
    }

    /// `None` if the truncation is made already. A log with segments after its new start only loses those. The next
    /// fetch then asks for the rest.
    fn prepare_or_restart(
        &self,
        state: &mut State,
        truncation: ReplicaTruncation,
        now_ms: i64,
    ) -> Result<Option<Truncation>, TruncateError> {
        let start = match truncation {
            ReplicaTruncation::To(to) if to > state.log.first_offset() || to >= state.log.end() => {
                return Ok(state.log.begin_truncate(to)?);
            }
            ReplicaTruncation::To(start) | ReplicaTruncation::FullyAndStartAt(start) => start,
        };
        // Retention has moved the start here since `begin_truncation`.
        if state.truncation.as_ref().is_none_or(|pending| pending.log_start.is_none()) {
            return Err(TruncateError::LogChanged);
        }
        let later = state.log.begin_truncate_segments_after(start)?;
        if later.is_none() {
            self.restart_log(state, start, now_ms)?;
        }
        Ok(later)
    }

    /// The old segments are gone, so the new one must not wait for space.
    pub(super) fn restart_log(
        &self,
        state: &mut State,
        start: Offset,
        now_ms: i64,
    ) -> io::Result<()> {
        loop {
            match state.log.truncate_fully_and_start_at(start, now_ms) {
                Err(error)
                    if self.flusher.reserve().release_if_full(&error, ReserveUse::Essential) => {}
                done => {
                    if done.is_err() && state.log.is_failed() {
                        // The records may be gone, although the log does not go on.
                        self.report_truncated((start, start));
                    }
                    return done;
                }
            }
        }
    }

    pub(super) fn on_truncated(self: &Arc<Self>, state: &mut State) {
        let (start, end) = (state.log.start(), state.log.end());
        self.report_truncated((start, end));
        state.reported.forget_holes(end..Offset(i64::MAX));
        self.apply(state, |replica, effects| replica.on_truncated(start, end, effects));
        if let Err(offline) = self.flusher.request_flush(self) {
            state.set_offline(offline);
        }
    }

    /// Waits until the truncation is durable. Before that, removed records could appear again after a
    /// crash.
    pub(super) async fn wait_until_truncation_flushed(&self) {
        let mut waiter = WaiterId::default();
        let poll = |cx: &mut Context<'_>| {
            let mut state = self.lock();
            if !state.log.is_truncation_pending() || state.unavailable.is_some() {
                return Poll::Ready(());
            }
            state.waiters.register(&mut waiter, cx.waker());
            Poll::Pending
        };
        poll_fn(poll).await;
    }
}

#[cfg(test)]
mod tests;
