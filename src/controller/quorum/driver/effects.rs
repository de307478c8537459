//! Executes the effects of the replica, in order.
//!
//! Most effects take no time. The task that brings an event executes them at once, under the lock. The
//! driver's task executes effects that need the disk, and all later effects wait for them. So no message
//! tells of a vote, an epoch or a log end that a power loss could take back.

use std::sync::Arc;

use ottla_base::cause;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::{Instant, LeaderEpoch, NodeId, Offset};
use ottla_storage::log::truncate::TruncateError;
use ottla_storage::log::{Log, atomic_write};
use tracing::{error, info};

use crate::quorum::driver::error::QuorumError;
use crate::quorum::driver::open::io_error;
use crate::quorum::driver::{
    LedEpoch, QuorumStatus, Replica, Shared, SlowEffect, disk_full, probes,
};
use crate::quorum::raft::Effect;
use crate::quorum::snapshot::{self, SnapshotId};
use crate::quorum::state::{self, QuorumState};

impl Shared {
    /// Passes an event to the replica, and executes the effects up to the first one that takes time.
    pub(super) fn with_replica<T>(
        self: &Arc<Self>,
        event: impl FnOnce(&mut Replica, Instant) -> T,
    ) -> T {
        let now = self.env.clock().now();
        let mut replica = self.replica();
        let outcome = event(&mut replica, now);
        self.execute_effects(&mut replica);
        outcome
    }

    fn execute_effects(self: &Arc<Self>, replica: &mut Replica) {
        while matches!(replica.slow_effect, SlowEffect::None) && !replica.effects.is_empty() {
            match replica.effects.remove(0) {
                Effect::Commit { end } => {
                    probes::committed(&self.env, end, replica.raft.epoch());
                    replica.log.on_high_watermark(end);
                    replica.meters.on_committed(end, self.env.clock().now());
                    self.status.send_modify(|status| status.committed_end = end);
                    self.changed.notify_waiters();
                }
                Effect::StopLeading => {
                    self.status.send_modify(QuorumStatus::on_leadership_lost);
                    self.changed.notify_waiters();
                }
                Effect::Respond { request, response } => {
                    if let Some(reply) = replica.requests.remove(&request) {
                        // The sender of the request may have given up.
                        let _ = reply.send(response);
                    }
                }
                Effect::Send { to, request } => self.send(replica, to, request),
                Effect::FetchSnapshot { from, snapshot } => {
                    let fetching = self.clone().fetch_snapshot(from, snapshot);
                    self.env.spawn("fetch-snapshot", fetching);
                }
                slow @ (Effect::Persist(_)
                | Effect::BecomeLeader { .. }
                | Effect::Truncate { .. }
                | Effect::RestartLog { .. }) => {
                    replica.slow_effect = SlowEffect::Waiting(slow);
                    self.work.notify_one();
                }
            }
        }
        self.publish_view(replica);
        let leader = replica.raft.leader();
        self.status.send_if_modified(|status| {
            std::mem::replace(&mut status.leader, leader) != status.leader
        });
        if let Some(at) = replica.raft.wake_at()
            && replica.wakes_at.is_none_or(|planned| at < planned)
        {
            replica.wakes_at = Some(at);
            self.work.notify_one();
        }
    }

    /// The driver's task. It executes slow effects, and calls `on_tick`.
    pub(super) async fn run(self: Arc<Self>) {
        loop {
            if let Err(error) = self.execute_slow_effects().await {
                return self.fail(&error.to_string());
            }
            let wakes_at = {
                let mut replica = self.replica();
                if replica.is_closed {
                    return;
                }
                replica.wakes_at = replica.raft.wake_at();
                replica.wakes_at
            };
            let timer = async {
                match wakes_at {
                    Some(at) => self.env.clock().sleep_until(at).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                () = self.work.notified() => {}
                () = self.slow_sync() => self.with_replica(|replica, now| {
                    replica.raft.on_slow_sync(now, &mut replica.effects);
                }),
                () = timer => self.with_replica(|replica, now| {
                    self.check_free_space(replica, now);
                    replica.report_doubled_voters(now);
                    replica.raft.on_tick(now, &mut replica.effects);
                }),
            }
        }
    }

    async fn slow_sync(&self) {
        self.flusher.condition().wait_until_slow().await;
        self.env.clock().sleep(self.options.raft.fetch_timeout / 20).await;
    }

    /// Stops this replica after an error. Tasks that wait for a commit get the error.
    pub(super) fn fail(&self, why: &str) {
        error!(name: cause::FAILED_OR_REFUSED_CALL, %why, "the metadata log has failed");
        self.flusher.take_offline(std::io::Error::other(why.to_owned()));
        let offline = self.flusher.offline().cloned();
        self.status.send_modify(|status| status.failed = offline);
        self.flushed.notify_waiters();
    }

    /// Executes effects that need the disk, until there are none. While the disk is full it tries again.
    pub(super) async fn execute_slow_effects(self: &Arc<Self>) -> Result<(), QuorumError> {
        loop {
            let effect = {
                let mut replica = self.replica();
                match std::mem::replace(&mut replica.slow_effect, SlowEffect::Executing) {
                    SlowEffect::Waiting(effect) => effect,
                    other => {
                        replica.slow_effect = other;
                        return Ok(());
                    }
                }
            };
            while let Err(error) = self.execute_slow(&effect).await {
                disk_full::make_room(&self.env, &self.flusher, error).await?;
            }
            self.with_replica(|replica, _| replica.slow_effect = SlowEffect::None);
        }
    }

    async fn execute_slow(self: &Arc<Self>, effect: &Effect) -> Result<(), QuorumError> {
        // Snapshots that were begun belong to the log as it is, and a close waits for what changes the log.
        let removes = matches!(effect, Effect::Truncate { .. } | Effect::RestartLog { .. });
        let closed = if removes { Some(self.closed.lock().await) } else { None };
        if closed.as_deref() == Some(&true) {
            // The later effects count on this one. The next start hears of it again from the leader.
            self.replica().effects.clear();
            return Ok(());
        }
        match effect {
            Effect::Persist(state) => self.persist(state).await,
            Effect::BecomeLeader { epoch, granting } => self.become_leader(*epoch, granting),
            Effect::Truncate { end } => self.truncate_or_restart(*end).await,
            Effect::RestartLog { snapshot } => self.restart_log(*snapshot).await,
            other => unreachable!("{other:?} takes no time"),
        }
    }

    pub(super) async fn persist(&self, state: &QuorumState) -> Result<(), QuorumError> {
        let bytes = {
            let replica = self.replica();
            let voters = replica.raft.voters().keys().map(|key| key.id);
            state.encode(replica.raft.control().kraft_version(), voters)
        };
        let path = self.dir.join(state::FILE_NAME);
        let replaced = atomic_write::write_atomically(self.env.disk(), &path, &bytes).await;
        replaced.map_err(|error| io_error("write", &path)(error.into_io()))
    }

    /// Appends the first records of the epoch. When they are committed, all earlier records are, too.
    fn become_leader(
        self: &Arc<Self>,
        epoch: LeaderEpoch,
        granting: &[NodeId],
    ) -> Result<(), QuorumError> {
        let now_ms = self.env.clock().wall_ms();
        let mut replica = self.replica();
        if !replica.raft.is_leader() || replica.raft.epoch() != epoch || replica.is_closed {
            // This effect is outdated: the replica has seen a newer epoch while it waited for the disk.
            return Ok(());
        }
        let start = replica.log.end();
        let own_voter =
            self.options.is_reachable.then(|| self.options.own_voter(replica.raft.control()));
        let batch = replica.first_batch(granting, own_voter, now_ms);
        self.append(&mut replica, &batch, now_ms)?;
        replica.has_been_current = true;
        drop(replica);
        probes::led(&self.env, epoch, start);
        self.flusher.request_flush(self)?;
        info!(epoch = epoch.0, "leads the metadata quorum");
        let led = Some(LedEpoch { epoch, start });
        self.status.send_modify(|status| (status.led, status.is_current) = (led, true));
        Ok(())
    }

    /// A truncation to the start removes all segments. After a crash only a mark tells that none are missing.
    async fn truncate_or_restart(self: &Arc<Self>, to: Offset) -> Result<(), QuorumError> {
        if to == Offset(0) {
            // There is no snapshot to mark. If a power loss left only a later segment, the log could not be opened.
            let (_, first_segment_end) = self.replica().log.segment_of(to);
            self.truncate(first_segment_end).await?;
        }
        let snapshot = {
            let replica = self.replica();
            let removes_all = Offset(0) < to && to <= replica.log.start();
            replica.snapshots.last().copied().filter(|_| removes_all)
        };
        let Some(snapshot) = snapshot else { return self.truncate(to).await };
        assert_eq!(snapshot.end, to, "a snapshot has only committed records, and reaches the log");
        let (disk, failed) = (self.env.disk(), |error| io_error("restart", &self.dir)(error));
        snapshot::begin_restart(disk, &self.dir, snapshot).await.map_err(failed)?;
        self.truncate(to).await?;
        snapshot::finish_restart(disk, &self.dir, snapshot).await.map_err(failed)
    }

    async fn truncate(self: &Arc<Self>, to: Offset) -> Result<(), QuorumError> {
        let failed = |error| io_error("truncate", &self.dir)(error);
        loop {
            let now_ms = self.env.clock().wall_ms();
            let truncation = self.replica().log.begin_truncate(to).map_err(failed)?;
            let Some(truncation) = truncation else {
                let log = &mut self.replica().log;
                if to < log.end() {
                    log.truncate_fully_and_start_at(to, now_ms).map_err(failed)?;
                }
                break;
            };
            let cut = match truncation.resolve().await {
                Ok(cut) => cut,
                Err(TruncateError::LogChanged) => continue,
                // Nothing has changed yet.
                Err(error) => return Err(failed(error.into_io())),
            };
            let log = &mut self.replica().log;
            match log.truncate(cut, now_ms) {
                Ok(()) => break,
                Err(TruncateError::LogChanged) => {}
                // Some records may be gone. Only a start can go on from there, also if the disk was just full.
                Err(error) if log.is_failed() => {
                    probes::truncated(log);
                    return Err(failed(std::io::Error::other(error.to_string())));
                }
                Err(error) => return Err(failed(error.into_io())),
            }
        }
        let end = self.replica().log.end();
        assert_eq!(end, to, "leader epochs begin and end with whole batches");
        probes::truncated(&self.replica().log);
        info!(end = to.0, "uncommitted records removed from the metadata log");
        self.flush_truncation().await
    }

    /// Replaces the log with a snapshot of the leader. After a crash the next start completes this.
    async fn restart_log(self: &Arc<Self>, snapshot: SnapshotId) -> Result<(), QuorumError> {
        let (disk, now_ms) = (self.env.disk(), self.env.clock().wall_ms());
        let failed = |error| io_error("restart", &self.dir)(error);
        // A checkpoint that was begun belongs to the old log.
        let _checkpointing = self.checkpointing.lock().await;
        let fetched = self.replica().fetched_snapshot.clone();
        let fetched = fetched.filter(|fetched| fetched.id == snapshot);
        let fetched = fetched.expect("the log restarts from what was fetched");
        snapshot::begin_restart(disk, &self.dir, snapshot).await.map_err(failed)?;
        fetched.install(disk).await.map_err(failed)?;
        let replaced = {
            let mut replica = self.replica();
            let restarted = replica.log.truncate_fully_and_start_at(snapshot.end, now_ms);
            restarted.map_err(failed)?;
            probes::truncated(&replica.log);
            replica.bytes_since_snapshot = 0;
            std::mem::replace(&mut replica.snapshots, vec![snapshot])
        };
        self.flush_truncation().await?;
        snapshot::finish_restart(disk, &self.dir, snapshot).await.map_err(failed)?;
        probes::snapshot_written(&self.env, snapshot);
        info!(%snapshot, "the metadata log continues from a snapshot of the leader");
        let replaced: Vec<_> = replaced.into_iter().filter(|id| *id != snapshot).collect();
        self.remove_snapshots(&replaced);
        Ok(())
    }

    /// Waits until a truncation is durable. Before that, removed records could appear again after a crash.
    async fn flush_truncation(self: &Arc<Self>) -> Result<(), QuorumError> {
        self.flusher.request_flush(self)?;
        self.wait_until_flushed(|log| !log.is_truncation_pending()).await
    }

    pub(super) async fn wait_until_flushed(
        &self,
        is_done: impl Fn(&Log) -> bool,
    ) -> Result<(), QuorumError> {
        loop {
            let mut flushed = std::pin::pin!(self.flushed.notified());
            flushed.as_mut().enable();
            // After a failure there are no more flushes.
            if let Some(offline) = self.flusher.offline() {
                return Err(offline.clone().into());
            }
            if is_done(&self.replica().log) {
                return Ok(());
            }
            flushed.await;
        }
    }
}
