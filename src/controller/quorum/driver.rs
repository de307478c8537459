//! Executes the effects of [`Raft`] for one replica, on its log and files.
//!
//! Records are written at once, and committed when they are durable on a majority. The flusher of the log
//! directory syncs them together with all other logs. `effects` executes effects in order, `peers` sends
//! requests to other replicas, and `service` serves theirs.
//!
//! 1. `quorum-state` is written durably before any effect that depends on it.
//! 2. The committed end never falls, and records below it are never truncated.
//! 3. After a failed sync nothing more counts as durable here, and nothing more is applied: the node must stop.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use ottla_base::env::clock::Clock;
use ottla_base::env::disk::File;
use ottla_base::env::erased::DynEnv;
use ottla_base::env::erased::disk::DynFile;
use ottla_base::env::nonblocking::NodeMutex;
use ottla_base::env::{Branches, Env};
use ottla_base::limits::bound::Bound;
use ottla_base::limits::retry_warning::RetryWarning;
use ottla_base::types::{Instant, LeaderEpoch, NodeId, Offset};
use ottla_client::pool::{Address, ConnectionPool};
use ottla_client::security::ClientSecurity;
use ottla_protocol::records::batch::Batch;
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord};
use ottla_protocol::records::control::ControlType;
use ottla_storage::directory::flusher::{DirectoryOffline, FlushFlags, Flushable, Flusher};
use ottla_storage::directory::name::METADATA_LOG;
use ottla_storage::directory::reserve::ReserveUse;
use ottla_storage::log::append::AppendError;
use ottla_storage::log::flush_batch::FlushBatch;
use ottla_storage::log::producer_state::AppendOrigin;
use ottla_storage::log::read::{OffsetOutOfRange, ReadError, ReadRequest};
use ottla_storage::log::{Log, LogConfig};
use tokio::sync::{Notify, oneshot, watch};

use crate::quorum::control::{self, ControlRecord, LogId};
use crate::quorum::driver::error::QuorumError;
use crate::quorum::driver::fallback::Fallbacks;
use crate::quorum::driver::mismatch::{Mismatch, Refusals};
use crate::quorum::raft::messages::Response;
use crate::quorum::raft::{self, Effect, Raft};
use crate::quorum::snapshot::{self, FetchedSnapshot, SnapshotContents, SnapshotError, SnapshotId};
use crate::quorum::voters::{ReplicaKey, Voter, VoterEndpoint, VoterSet};

mod disk_full;
mod effects;
pub mod error;
mod fallback;
mod metrics;
pub mod mismatch;
pub mod open;
mod own_voter;
mod peers;
mod probes;
pub mod recover;
mod restart_wait;
mod retention;
pub mod service;
mod snapshot_fetch;
mod twin;
mod view;
mod voter_changes;
mod withheld_vote;

const PARTITION: i32 = 0;

pub struct Options {
    /// How this node connects to controllers.
    pub security: ClientSecurity,
    /// The listener of the controllers that `security` is for.
    pub listener: String,
    /// The log directory that holds the metadata log.
    pub metadata_dir: PathBuf,
    pub me: ReplicaKey,
    pub cluster_id: String,
    /// The addresses of this replica for other voters.
    pub endpoints: Vec<VoterEndpoint>,
    /// The first of them is only this machine's name. An address in the voters is used instead.
    pub is_address_guessed: bool,
    /// Whether other controllers can reach this replica. Then it keeps the addresses in the voters up to date.
    pub is_reachable: bool,
    /// `controller.quorum.auto.join.enable`, on a controller.
    pub auto_join: bool,
    /// `controller.quorum.voters`. They are used while the log has no voters.
    pub voters: VoterSet,
    /// `controller.quorum.bootstrap.servers`: nodes that can name the leader.
    pub bootstrap_servers: Vec<Address>,
    /// `controller.quorum.request.timeout.ms`
    pub request_timeout: Duration,
    /// `controller.quorum.fetch.max.bytes`, also for reads of the own log, and
    /// `controller.quorum.fetch.snapshot.max.bytes`
    pub fetch_bytes_max: i32,
    pub snapshot_bytes_max: i32,
    pub raft: raft::Options,
    /// `controller.quorum.restart.wait.ms`
    pub restart_wait: Duration,
    pub log: LogConfig,
    /// The node's last stop was clean.
    pub clean: bool,
    /// Everything below this offset was committed. A log that ends earlier is damaged, or an old copy.
    pub committed_end: Offset,
    /// `metadata.max.retention.bytes`; `None` means no limit.
    pub retention_bytes: Option<u64>,
    /// `metadata.max.retention.ms`; `None`: for ever.
    pub retention_ms: Option<u64>,
}

/// A handle; clones share the replica.
pub struct Quorum {
    shared: Arc<Shared>,
}

impl Clone for Quorum {
    fn clone(&self) -> Quorum {
        Quorum { shared: self.shared.clone() }
    }
}

/// The state of the disk before this start.
#[derive(Debug)]
pub struct Opened {
    pub snapshot: Option<(SnapshotId, SnapshotContents)>,
    /// Bytes of an interrupted write, which were removed.
    pub cut_bytes: u64,
}

struct Shared {
    env: DynEnv,
    dir: PathBuf,
    options: Options,
    flusher: Flusher,
    mark: FlushFlags,
    /// The node has had a metadata log before this one, which began empty.
    is_refetched: bool,
    pool: ConnectionPool<DynEnv>,
    replica: Mutex<Replica>,
    view: NodeMutex<view::View>,
    status: watch::Sender<QuorumStatus>,
    /// Wakes the task that executes effects.
    work: Notify,
    /// Wakes fetches that wait for records, commits or another leader.
    changed: Notify,
    /// Wakes tasks that wait for a flush of the log.
    flushed: Notify,
    /// Held by whoever appends to the log as its leader; see [`Quorum::hold_appends`].
    appending: Arc<tokio::sync::Mutex<()>>,
    /// One checkpoint of the log at a time.
    checkpointing: tokio::sync::Mutex<()>,
    /// Held while a snapshot is written or deleted, and while the log restarts from one. `true` after
    /// `close`: then no more snapshots are written.
    closed: tokio::sync::Mutex<bool>,
}

struct Replica {
    raft: Raft,
    log: Log,
    /// The complete snapshots, oldest first.
    snapshots: Vec<SnapshotId>,
    /// The one from which the log is about to restart.
    fetched_snapshot: Option<FetchedSnapshot>,
    bytes_since_snapshot: u64,
    /// Effects that are not executed yet, in order.
    effects: Vec<Effect>,
    /// An effect that takes time. All others wait for it.
    slow_effect: SlowEffect,
    /// Voters that did not answer the last request to them, and why.
    unreachable: BTreeMap<NodeId, String>,
    unreachable_warnings: BTreeMap<NodeId, RetryWarning>,
    refusals: Refusals,
    meters: metrics::Meters,
    fallbacks: Fallbacks,
    /// Whether this process has ever known what is committed.
    has_been_current: bool,
    vote_warning: RetryWarning,
    twin_warning: RetryWarning,
    restart_warning: RetryWarning,
    /// For records and snapshots of the leader that this replica cannot store.
    fetch_warning: RetryWarning,
    /// Requests of other replicas that wait for their response.
    requests: BTreeMap<u64, oneshot::Sender<Response>>,
    last_request: u64,
    /// The next time when the task calls `on_tick`.
    wakes_at: Option<Instant>,
    /// Set by `close`. Then nothing is appended any more.
    is_closed: bool,
}

#[derive(Debug)]
enum SlowEffect {
    None,
    Waiting(Effect),
    Executing,
}

/// The state of the quorum, as this replica knows it. A slow reader skips some states.
#[derive(Clone, Debug)]
pub struct QuorumStatus {
    /// Everything below is committed.
    pub committed_end: Offset,
    /// Set when `committed_end` is up to date: a leader has sent it since this start, or this replica leads
    /// itself.
    pub is_current: bool,
    pub led: Option<LedEpoch>,
    /// The leader, if this replica knows it.
    pub leader: Option<NodeId>,
    /// Set when nothing more will be committed.
    pub failed: Option<Arc<DirectoryOffline>>,
    /// Set when this replica has stopped, because it does not belong to the others.
    pub mismatch: Option<Mismatch>,
}

impl QuorumStatus {
    fn at_start(committed_end: Offset) -> QuorumStatus {
        QuorumStatus {
            committed_end,
            is_current: false,
            led: None,
            leader: None,
            failed: None,
            mismatch: None,
        }
    }

    fn on_leadership_lost(&mut self) {
        // A leader learns what is committed only with the first record of its own epoch.
        if self.led.take().is_some_and(|led| self.committed_end <= led.start) {
            self.is_current = false;
        }
    }
}

/// An epoch that this replica leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LedEpoch {
    pub epoch: LeaderEpoch,
    /// Records below are of earlier epochs. They are committed together with the first record of
    /// this epoch.
    pub start: Offset,
}

/// The information for DescribeQuorum.
#[derive(Clone, Debug, PartialEq)]
pub struct Description {
    pub leader: Option<NodeId>,
    pub epoch: LeaderEpoch,
    pub high_watermark: Option<Offset>,
    pub voters: Vec<ReplicaState>,
    pub observers: Vec<ReplicaState>,
    pub endpoints: Vec<Voter>,
}

/// The state of one replica. Unknown values are -1.
#[derive(Clone, Debug, PartialEq)]
pub struct ReplicaState {
    pub key: ReplicaKey,
    pub log_end: i64,
    pub fetched_ms: i64,
    pub caught_up_ms: i64,
}

impl Quorum {
    /// Appends records in one batch, as the leader of `epoch`. Returns the end offset of the batch.
    pub fn append(&self, epoch: LeaderEpoch, values: Vec<Bytes>) -> Result<Offset, QuorumError> {
        let now_ms = self.shared.env.clock().wall_ms();
        let mut batch = BatchBuilder::new(BatchOptions::default());
        for value in values {
            let value = Some(value);
            batch.push(NewRecord { timestamp_ms: now_ms, key: None, value, headers: vec![] });
        }
        let mut replica = self.shared.replica();
        let current = replica.raft.epoch();
        if !replica.raft.accepts_records() || current != epoch || replica.is_closed {
            return Err(QuorumError::NotLeader { epoch, current });
        }
        let end = self.shared.append(&mut replica, &batch.build_batch(), now_ms)?;
        drop(replica);
        self.shared.flusher.request_flush(&self.shared)?;
        self.shared.changed.notify_waiters();
        Ok(end)
    }

    /// Whoever appends as the leader holds this, from its decision on. So it knows the offset of its first
    /// record.
    pub async fn hold_appends(&self) -> tokio::sync::OwnedMutexGuard<()> {
        self.shared.appending.clone().lock_owned().await
    }

    /// The end of the log while this replica leads `epoch`: everything up to there is in order.
    pub fn led_end(&self, epoch: LeaderEpoch) -> Option<Offset> {
        let replica = self.shared.replica();
        let leads = replica.raft.accepts_records() && replica.raft.epoch() == epoch;
        leads.then(|| replica.log.end())
    }

    /// Whether the metadata's log directory has space for new partitions.
    pub fn has_free_space(&self) -> bool {
        self.shared.flusher.reserve().has_free_space()
    }

    /// Takes the metadata's log directory offline. All tasks that wait for a sync there get the error.
    pub fn take_offline(&self, why: &str) {
        self.shared.flusher.take_offline(io::Error::other(why));
    }

    /// The first offset that retention has left.
    pub fn log_start(&self) -> Offset {
        self.shared.replica().log.start()
    }

    /// The next offset to be written.
    pub fn end(&self) -> Offset {
        self.shared.replica().log.end()
    }

    /// The current status, and its changes.
    pub fn status(&self) -> watch::Receiver<QuorumStatus> {
        self.shared.status.subscribe()
    }

    /// Whether the cluster can have other nodes than this one.
    pub fn can_be_joined(&self) -> bool {
        self.shared.options.is_reachable || !self.shared.options.is_alone()
    }

    /// Returns when this replica learns that `leader` does not lead any more.
    pub async fn wait_for_other_leader(&self, leader: NodeId) {
        let mut status = self.shared.status.subscribe();
        // The sender lives as long as `self`.
        let _ = status.wait_for(|status| status.leader != Some(leader)).await;
    }

    /// The log directory, if its metadata log replaces one that was lost.
    pub fn refetched_in(&self) -> Option<&Path> {
        self.shared.is_refetched.then_some(&*self.shared.options.metadata_dir)
    }

    /// The connections to other nodes.
    pub fn pool(&self) -> &ConnectionPool<DynEnv> {
        &self.shared.pool
    }

    pub async fn read_snapshot(&self, id: SnapshotId) -> Result<SnapshotContents, QuorumError> {
        Ok(snapshot::read(self.shared.env.disk(), &self.shared.dir, id).await?)
    }

    /// Reads all batches from `from` up to `limit`. The first one may begin before `from`.
    pub async fn read(&self, from: Offset, limit: Offset) -> Result<Vec<Batch>, QuorumError> {
        let read = self.read_batches(from, limit, usize::MAX).await;
        let (start, end) = {
            let log = &self.shared.replica().log;
            (log.start(), log.end())
        };
        match read {
            // Meanwhile the log has restarted from a snapshot, and its files are gone.
            Err(_) if from < start => Err(OffsetOutOfRange { requested: from, start, end }.into()),
            read => read,
        }
    }

    /// As `read`, but only the first batches: as many as one fetch gets.
    pub async fn read_some(&self, from: Offset, limit: Offset) -> Result<Vec<Batch>, QuorumError> {
        self.read_batches(from, limit, 1).await
    }

    /// Begins no further read of the disk once it has `enough` batches.
    async fn read_batches(
        &self,
        from: Offset,
        limit: Offset,
        enough: usize,
    ) -> Result<Vec<Batch>, QuorumError> {
        let plan = |at| {
            let wanted = ReadRequest {
                from: at,
                limit,
                bytes_max: self.shared.options.fetch_bytes_max as u32,
                at_least_one: true,
                include_aborted_txns: false,
            };
            self.shared.replica().log.read(&wanted)
        };
        let mut batches = Vec::new();
        let mut at = from;
        while at < limit && batches.len() < enough {
            let planned = plan(at)?;
            let (segment, _) = self.shared.replica().log.segment_of(at);
            let failed = |error: ReadError| QuorumError::of_read(segment, error);

            let slice = planned.resolve().await.map_err(failed)?;
            let Some(file) = slice.file else { break };
            let bytes = read_fully(&file, slice.at, slice.len).await;
            let bytes = bytes.map_err(|error| failed(ReadError::Io(error)))?;

            let before = at;
            let damaged = |error| QuorumError::Batch { at: before, segment, error };
            for batch in Batch::split_all(bytes).map_err(damaged)? {
                batch.verify_crc().map_err(|error| QuorumError::Batch { at, segment, error })?;
                let found = batch.base_offset();
                // The checksum does not cover offsets, so they are checked here.
                let follows = if batches.is_empty() { found <= at } else { found == at };
                if !follows || batch.next_offset() <= at {
                    return Err(QuorumError::Gap { at, segment, found });
                }
                at = batch.next_offset();
                batches.push(batch);
            }
            if at == before {
                return Err(QuorumError::Read(ReadError::SegmentMissing));
            }
        }
        Ok(batches)
    }

    /// Writes the snapshot `id`, which must be committed, and deletes old snapshots and log
    /// segments.
    pub async fn write_snapshot(
        &self,
        id: SnapshotId,
        last_contained_ms: i64,
        values: Vec<Bytes>,
    ) -> Result<(), QuorumError> {
        let Shared { env, dir, .. } = &*self.shared;
        let closed = self.shared.closed.lock().await;
        let now_ms = env.clock().wall_ms();
        let (voters, log_id, covered_bytes) = {
            let replica = self.shared.replica();
            assert!(id.end <= replica.raft.high_watermark(), "only what is committed is kept");
            // The voters before a fetched snapshot are forgotten, also while it is not installed yet.
            let fetched = replica.fetched_snapshot.as_ref().map(|fetched| fetched.id);
            if *closed || replica.snapshots.last().copied().max(fetched) >= Some(id) {
                return Ok(());
            }
            let voters = replica.raft.control().voters_before(id.end).cloned();
            (voters, replica.raft.log_id(), replica.bytes_since_snapshot)
        };
        let batch_bytes = env.bound(Bound::SnapshotBatchBytes);
        let encode = move || {
            snapshot::encode_in_batches(
                id,
                last_contained_ms,
                (voters.as_ref(), log_id),
                values.into_iter(),
                now_ms,
                batch_bytes,
            )
        };
        let bytes = env.offload(encode).await;
        env.note_amount(Bound::SnapshotBatchBytes, bytes.len());
        self.checkpoint_up_to(id.end).await?;
        let unique = env.random_u64() >> 1;
        if let Err(error) = snapshot::write(env.disk(), dir, id, bytes, unique).await {
            self.shared.on_snapshot_write_failed(&error);
            self.shared.remove_part(id, unique);
            return Err(error.into());
        }
        probes::snapshot_written(env, id);
        {
            let mut replica = self.shared.replica();
            replica.snapshots.push(id);
            replica.bytes_since_snapshot -= covered_bytes;
        }
        self.delete_expired_snapshots().await
    }

    /// Completes the files of the log up to `end`. The next start recovers the log from the end of the latest
    /// snapshot on, and does not check records, epochs and indexes below.
    async fn checkpoint_up_to(&self, end: Offset) -> Result<(), QuorumError> {
        while self.shared.replica().log.recovery_point() < end {
            // A majority may have synced records that this replica has not.
            self.shared.wait_until_flushed(|log| log.durable_end() >= end).await?;
            self.checkpoint(Log::begin_checkpoint, None).await?;
        }
        Ok(())
    }

    /// Syncs and closes the files of closed segments. Snapshots do that, too, but may be many segments apart.
    pub async fn release_closed_segments(&self) -> Result<(), QuorumError> {
        if !self.shared.replica().log.holds_files_for_checkpoint() {
            return Ok(());
        }
        let closed = self.shared.closed.lock().await;
        if *closed { Ok(()) } else { self.checkpoint(Log::begin_checkpoint, None).await }
    }

    pub fn latest_snapshot(&self) -> Option<SnapshotId> {
        self.shared.replica().snapshots.last().copied()
    }

    /// Completes the files of the log when everything in it is durable. Nothing may be appended
    /// afterwards. Without it no record is lost, but the next start takes longer.
    pub async fn close(&self) -> Result<(), QuorumError> {
        *self.shared.closed.lock().await = true;
        self.shared.with_replica(|replica, now| {
            if !replica.raft.voters().is_only(replica.raft.me()) {
                replica.raft.resign(now, &mut replica.effects);
            }
            replica.is_closed = true;
        });
        self.shared.work.notify_one();
        // A recovered log may need a flush although nothing was appended.
        if self.shared.replica().log.is_dirty() {
            self.shared.flusher.request_flush(&self.shared)?;
        }
        self.shared.wait_until_flushed(Log::is_flushed).await?;
        let reserve = self.shared.flusher.reserve();
        self.checkpoint(
            |log| log.begin_close(!reserve.has_free_space()),
            Some(ReserveUse::Essential),
        )
        .await
    }

    /// The size of the log after the latest snapshot.
    pub fn bytes_since_snapshot(&self) -> u64 {
        self.shared.replica().bytes_since_snapshot
    }

    pub fn describe(&self) -> Description {
        let clock = self.shared.env.clock();
        let (now, now_ms) = (clock.now(), clock.wall_ms());
        let replica = self.shared.replica();
        let raft = &replica.raft;
        let me = raft.me();
        let progress = match raft.role() {
            raft::Role::Leader { progress, .. } => Some(progress),
            _ => None,
        };
        let state = |key: ReplicaKey| match progress.and_then(|progress| progress.find(key)) {
            _ if key.matches(me) => {
                let (fetched_ms, caught_up_ms) = (now_ms, now_ms);
                ReplicaState { key, log_end: raft.log().end.0, fetched_ms, caught_up_ms }
            }
            Some(heard) => ReplicaState {
                key,
                log_end: heard.end.0,
                fetched_ms: heard.fetched_wall_ms,
                caught_up_ms: heard.caught_up_wall_ms.unwrap_or(-1),
            },
            None => ReplicaState { key, log_end: -1, fetched_ms: -1, caught_up_ms: -1 },
        };
        let observers = progress
            .map_or(vec![], |progress| progress.observers(raft.voters(), now).map(state).collect());
        Description {
            leader: raft.leader(),
            epoch: raft.epoch(),
            high_watermark: raft.advertised_high_watermark(),
            voters: raft.voters().keys().map(state).collect(),
            observers,
            endpoints: raft.voters().iter().cloned().collect(),
        }
    }
}

impl Shared {
    fn replica(&self) -> MutexGuard<'_, Replica> {
        self.flusher.lock_of_writers(&self.replica)
    }

    /// A full disk is logged, because it is temporary. After a failed sync the directory goes
    /// offline.
    fn on_snapshot_write_failed(&self, error: &SnapshotError) {
        match error {
            SnapshotError::DiskFull { error, .. } => self.flusher.warn_disk_full(error),
            SnapshotError::Io { what: "sync", error, .. } => {
                self.flusher.take_offline(io::Error::new(error.kind(), error.to_string()));
            }
            SnapshotError::Io { .. } | SnapshotError::Damaged { .. } => {}
        }
    }
}

impl Replica {
    fn append(&mut self, batch: &Batch, now_ms: i64) -> Result<Offset, AppendError> {
        let epoch = self.raft.epoch();
        let appended =
            self.log.append_as_leader(batch, epoch, AppendOrigin::Coordinator, now_ms)?;
        let (base, end) = (appended.base, appended.end);
        probes::appended(self.log.env(), (base, end), epoch);
        self.meters.on_appended((base, end), self.log.env().clock().now());
        self.raft.on_appended(end, epoch);
        if base == Offset(0) {
            self.raft.on_first_batch(LogId::of_first_batch(batch));
        }
        self.bytes_since_snapshot += u64::from(batch.size_bytes());
        if batch.is_control() {
            let records = control::records(batch).expect("what was just built reads back");
            let at = |offset: Offset| base.plus((offset.0 - batch.base_offset().0) as u64);
            let records = records.into_iter().map(|(offset, record)| (at(offset), record));
            self.on_control_records(records.collect());
        }
        Ok(end)
    }

    fn on_control_records(&mut self, records: Vec<(Offset, ControlRecord)>) {
        let now = self.log.env().clock().now();
        for (at, record) in records {
            self.raft.on_control_record(at, record, now, &mut self.effects);
            probes::voters(self.log.env(), &self.raft);
        }
    }

    /// Builds the first batch of an epoch, with the leader-change record. `own_voter` describes this replica, if
    /// the voters should say so.
    fn first_batch(&self, granting: &[NodeId], own_voter: Option<Voter>, now_ms: i64) -> Batch {
        let (me, current) = (self.raft.me(), self.raft.voters().clone());
        let mut batch =
            BatchBuilder::new(BatchOptions { control: true, ..BatchOptions::default() });
        let change = control::leader_change(me.id, &current, granting);
        batch.push_control(ControlType::LeaderChange, now_ms, change);
        let voters = match own_voter.filter(|_| current.contains(me)) {
            Some(own_voter) => current.with(own_voter),
            None => current.clone(),
        };
        // The log must name the voters too, because the bootstrap snapshot is deleted some day.
        let level = self.raft.control().kraft_version();
        let is_unnamed = self.raft.control().voters_offset() < Offset(0);
        if level > 0 && (is_unnamed || voters != current) {
            batch.push_control(ControlType::KRaftVersion, now_ms, control::kraft_version(level));
            batch.push_control(ControlType::KRaftVoters, now_ms, control::voters(&voters));
        }
        batch.build_batch()
    }
}

impl Flushable for Shared {
    fn flush_flags(&self) -> &FlushFlags {
        &self.mark
    }

    fn begin_flush(&self, round: &mut FlushBatch<DynFile>) -> Option<Offset> {
        self.replica().log.begin_flush(round)
    }

    fn on_flushed(self: Arc<Self>, end: Offset) {
        self.with_replica(|replica, now| {
            let durable_end = replica.log.on_flushed(end);
            probes::durable(&self.env, durable_end);
            replica.raft.on_durable(durable_end, now, &mut replica.effects);
        });
        self.flushed.notify_waiters();
    }

    fn on_flush_failed(&self, offline: &Arc<DirectoryOffline>) {
        self.status.send_modify(|status| status.failed = Some(offline.clone()));
        self.flushed.notify_waiters();
    }
}

async fn read_fully<F: File>(file: &F, at: u64, len: u32) -> io::Result<Bytes> {
    let mut bytes = BytesMut::with_capacity(len as usize);
    while bytes.len() < len as usize {
        let have = bytes.len();
        let piece = file.read_at(at + have as u64, len - have as u32).await?;
        if piece.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        bytes.extend_from_slice(&piece);
    }
    Ok(bytes.freeze())
}

fn format_voters(voters: &VoterSet) -> String {
    voters.keys().map(|key| key.to_string()).collect::<Vec<_>>().join(", ")
}

fn path_of(metadata_dir: &Path) -> PathBuf {
    metadata_dir.join(METADATA_LOG)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_that_has_committed_nothing_does_not_know_what_is_committed() {
        for (committed_end, is_current) in [(7, false), (8, true)] {
            let led = Some(LedEpoch { epoch: LeaderEpoch(3), start: Offset(7) });
            let mut status = QuorumStatus {
                led,
                is_current: true,
                ..QuorumStatus::at_start(Offset(committed_end))
            };
            status.on_leadership_lost();
            assert_eq!((status.led, status.is_current), (None, is_current));
        }
    }
}
