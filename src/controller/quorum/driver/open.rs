//! Opens a replica: reads its snapshots, its last vote and its log.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::counter::Counter;
use ottla_base::env::disk::Disk;
use ottla_base::env::erased::DynEnv;
use ottla_base::types::{LeaderEpoch, Offset, TopicId};
use ottla_client::ClientOptions;
use ottla_client::pool::ConnectionPool;
use ottla_protocol::records::batch::Batch;
use ottla_storage::directory::error::RESTORE_ID_FILE;
use ottla_storage::directory::flusher::{FlushFlags, Flusher};
use ottla_storage::directory::reserve::ReserveUse;
use ottla_storage::log::read::ReadRequest;
use ottla_storage::log::recovery::{CheckpointState, RecoveredLog};
use ottla_storage::log::{Log, atomic_write};
use tokio::sync::{Notify, watch};
use tracing::warn;

use crate::quorum::control::{self, ControlRecord, ControlState, LogId};
use crate::quorum::driver::error::QuorumError;
use crate::quorum::driver::{
    Opened, Options, Quorum, QuorumStatus, Replica, Shared, SlowEffect, disk_full, format_voters,
    path_of, probes, read_fully,
};
use crate::quorum::raft::{LogEnd, Raft};
use crate::quorum::snapshot::{self, SnapshotContents, SnapshotId};
use crate::quorum::state::{self, QuorumState};
use crate::quorum::voters::VoterSet;

impl Quorum {
    /// Opens the replica, or creates it. If it is the only voter, it leads when this returns.
    pub async fn open(
        env: &DynEnv,
        flusher: Flusher,
        options: Options,
    ) -> Result<(Quorum, Opened), QuorumError> {
        let (quorum, opened, state) = Quorum::load(env, flusher, options).await?;
        quorum.check_voters()?;
        quorum.start(state).await?;
        Ok((quorum, opened))
    }

    /// Reads the files of the replica. It takes part in nothing yet.
    pub(super) async fn load(
        env: &DynEnv,
        flusher: Flusher,
        mut options: Options,
    ) -> Result<(Quorum, Opened, QuorumState), QuorumError> {
        let dir = path_of(&options.metadata_dir);
        let disk = env.disk();
        let now_ms = env.clock().wall_ms();
        disk.create_dir_all(&dir).map_err(io_error("create", &dir))?;
        let snapshots = snapshot::list(disk, &dir).map_err(io_error("list", &dir))?;
        if !options.clean || !options.is_alone() {
            // The process may have ended before the name of its latest snapshot was durable, or that of its state.
            // Even a clean stop does not wait for that one, but the only voter writes it anew.
            disk.sync_dir(&dir).await.map_err(io_error("sync", &dir))?;
        }
        let snapshot = match snapshots.last() {
            Some(&id) => Some((id, snapshot::read(disk, &dir, id).await?)),
            None => None,
        };
        let (mut state, state_known) = read_state(disk, &dir, &options).await?;
        if !state_known && !options.is_alone() {
            // The directory must be durable, because a vote in it must survive a power loss.
            let metadata_dir = &options.metadata_dir;
            disk.sync_dir(metadata_dir).await.map_err(io_error("sync", metadata_dir))?;
        }

        let snapshot_id = snapshot.as_ref().map_or(SnapshotId::BOOTSTRAP, |(id, _)| *id);
        let recovery_point = snapshot_id.end;
        // The other disks of the node remember a log that was lost with this one.
        let is_refetched = options.committed_end > Offset(0)
            && options.names_others()
            && (state.is_catching_up
                || (!state_known && recovery_point == Offset(0) && !has_records(disk, &dir)?));
        if is_refetched {
            (options.committed_end, options.clean) = (Offset(0), false);
        }
        let epoch_max = state_known.then_some(state.epoch);
        let opening = OpeningLog { env, dir: &dir, options: &options, epoch_max, now_ms };
        let (log, cut_bytes) = loop {
            match opening.open(snapshot_id).await {
                Ok(opened) => break opened,
                Err(error) => disk_full::make_room(env, &flusher, error).await?,
            }
        };
        let log_end = LogEnd {
            end: log.end(),
            durable_end: log.end(),
            // The last record of an empty log is in the snapshot.
            last_epoch: log.latest_epoch().unwrap_or(snapshot_id.epoch),
        };
        if state_known && state.epoch < log_end.last_epoch {
            let (state, log) = (state.epoch, log_end.last_epoch);
            return Err(QuorumError::StateBehind { dir, state, log });
        }
        state.is_catching_up |= !state_known && log_end.end == Offset(0);
        let control = options.control_before_log(snapshot.as_ref(), state_known);
        let seed = env.random_u64();
        let mut raft = Raft::new(options.me, options.raft, control, log_end, recovery_point, seed);
        raft.first_epoch.0 = env.first_value(Counter::QuorumEpoch) as i32;
        raft.on_committed_before(options.committed_end);
        if snapshot.is_some() && log_end.end == Offset(0) && is_restored(disk, &options)? {
            raft.on_restored(&mut state);
        }
        let (outdated, snapshots) = snapshots.into_iter().partition(|id| id.end < log.start());
        let replica = Replica::new(raft, log, snapshots);
        let shared = Shared { is_refetched, ..Shared::new(env, flusher, options, replica) };
        let quorum = Quorum { shared: Arc::new(shared) };
        quorum.shared.remove_snapshots(&outdated);

        quorum.replay_control(recovery_point, log_end.end).await?;
        if let Some(id) = quorum.read_log_id().await {
            quorum.shared.replica().raft.on_first_batch(id);
        }
        Ok((quorum, Opened { snapshot, cut_bytes }, state))
    }

    /// Applies the control records of the log.
    async fn replay_control(&self, from: Offset, end: Offset) -> Result<(), QuorumError> {
        for batch in self.read(from, end).await? {
            let at = batch.base_offset();
            let found = batch.leader_epoch();
            let replica = &mut *self.shared.replica();
            // The checksum does not cover the epoch, so it is checked here.
            if replica.log.epochs().epoch_for_offset(at) != Some(found) {
                let (segment, _) = replica.log.segment_of(at);
                return Err(QuorumError::Epoch { at, segment, found });
            }
            replica.bytes_since_snapshot += u64::from(batch.size_bytes());
            if batch.is_control() {
                let records = control::records(&batch);
                let records = records.map_err(|error| QuorumError::Control { at, error })?;
                replica.on_control_records(records);
            }
        }
        Ok(())
    }

    /// Reads the id from the first batch, if no snapshot had it. Without an id the replica still works.
    async fn read_log_id(&self) -> Option<LogId> {
        let plan = {
            let replica = self.shared.replica();
            let (from, limit) = (Offset(0), replica.log.end());
            if replica.raft.control().log_id().is_some() || limit == from {
                return None;
            }
            let (at_least_one, include_aborted_txns) = (true, false);
            let first =
                ReadRequest { from, limit, bytes_max: 1, at_least_one, include_aborted_txns };
            replica.log.read(&first).ok()?
        };
        let slice = plan.resolve().await.ok()?;
        let bytes = read_fully(&slice.file?, slice.at, slice.len).await.ok()?;
        let batch = Batch::split_all(bytes).ok()?.into_iter().next()?;
        let is_intact = batch.base_offset() == Offset(0) && batch.verify_crc().is_ok();
        is_intact.then(|| LogId::of_first_batch(&batch))
    }

    fn check_voters(&self) -> Result<(), QuorumError> {
        let (me, replica) = (self.shared.options.me, self.shared.replica());
        let voters = replica.raft.voters();
        // A node that others can reach may have started alone, and got company later.
        let options = &self.shared.options;
        let is_unnamed = replica.snapshots == [SnapshotId::BOOTSTRAP]
            && replica.raft.control().kraft_version() > 0
            && replica.raft.control().voters_before(Offset(0)).is_none();
        if is_unnamed
            && replica.log.end() == Offset(0)
            && options.is_alone()
            && options.is_reachable
        {
            return Err(QuorumError::NoQuorumToJoin);
        }
        if voters.is_only(me) || !options.is_alone() || options.is_reachable {
            return Ok(());
        }
        Err(QuorumError::NotSoleVoter { me, voters: format_voters(voters) })
    }

    /// Starts the replica with its last vote and epoch.
    async fn start(&self, state: QuorumState) -> Result<(), QuorumError> {
        let waits_for_room = self.shared.replica().log.has_unwritten_indexes();
        if waits_for_room {
            self.checkpoint(Log::begin_checkpoint, Some(ReserveUse::Essential)).await?;
        }
        self.shared.with_replica(|replica, now| {
            probes::voters(&self.shared.env, &replica.raft);
            replica.raft.wait_after_restart(self.shared.options.restart_wait);
            replica.raft.on_start(state, now, &mut replica.effects);
        });
        self.shared.execute_slow_effects().await?;
        self.shared.env.spawn_urgent("quorum", self.shared.clone().run());
        if self.shared.options.is_reachable {
            self.shared.env.spawn("own-voter", self.clone().keep_own_voter());
        }
        Ok(())
    }
}

fn is_restored(disk: &impl Disk, options: &Options) -> Result<bool, QuorumError> {
    let mark = options.metadata_dir.join(RESTORE_ID_FILE);
    disk.exists(&mark).map_err(io_error("look for", &mark))
}

/// Of the connections to the other voters.
fn client_options(options: &Options) -> ClientOptions {
    ClientOptions {
        client_id: format!("node-{}", options.me.id.0),
        request_timeout_ms: options.request_timeout.as_millis() as u64,
        ..ClientOptions::default()
    }
}

impl Shared {
    fn new(env: &DynEnv, flusher: Flusher, options: Options, replica: Replica) -> Shared {
        let committed_end = replica.raft.high_watermark();
        Shared {
            env: env.clone(),
            dir: path_of(&options.metadata_dir),
            is_refetched: false,
            pool: ConnectionPool::of_node(env, client_options(&options), &options.cluster_id)
                .with_security(options.security.clone()),
            options,
            flusher,
            mark: FlushFlags::default(),
            replica: Mutex::new(replica),
            view: Default::default(),
            status: watch::channel(QuorumStatus::at_start(committed_end)).0,
            work: Notify::new(),
            changed: Notify::new(),
            flushed: Notify::new(),
            appending: Default::default(),
            checkpointing: Default::default(),
            closed: Default::default(),
        }
    }
}

impl Replica {
    fn new(raft: Raft, log: Log, snapshots: Vec<SnapshotId>) -> Replica {
        Replica {
            raft,
            log,
            snapshots,
            fetched_snapshot: None,
            bytes_since_snapshot: 0,
            effects: Vec::new(),
            slow_effect: SlowEffect::None,
            unreachable: BTreeMap::new(),
            unreachable_warnings: BTreeMap::new(),
            refusals: Default::default(),
            meters: super::metrics::Meters::default(),
            fallbacks: Default::default(),
            has_been_current: false,
            vote_warning: Default::default(),
            twin_warning: Default::default(),
            restart_warning: Default::default(),
            fetch_warning: Default::default(),
            requests: BTreeMap::new(),
            last_request: 0,
            wakes_at: None,
            is_closed: false,
        }
    }
}

struct OpeningLog<'a> {
    env: &'a DynEnv,
    dir: &'a Path,
    options: &'a Options,
    /// From quorum-state, which is written before the log.
    epoch_max: Option<LeaderEpoch>,
    now_ms: i64,
}

impl OpeningLog<'_> {
    /// Opens the log that continues from `snapshot`. Also returns the number of removed bytes of an interrupted
    /// write.
    async fn open(&self, snapshot: SnapshotId) -> Result<(Log, u64), QuorumError> {
        let &OpeningLog { env, dir, options, epoch_max, now_ms } = self;
        let &Options { clean, committed_end: committed, .. } = options;
        let is_restart_pending = snapshot::is_restart_pending(env.disk(), dir, snapshot);
        if is_restart_pending.map_err(io_error("look at", dir))? {
            let log = self.restart(snapshot).await?;
            probes::opened(&log, dir, now_ms);
            return Ok((log, 0));
        }
        let known = CheckpointState {
            clean_shutdown: clean,
            recovery_point: snapshot.end,
            durable_end: committed,
            epoch_max,
            ..CheckpointState::default()
        };
        let (config, id) = (Arc::new(options.log.clone()), TopicId::METADATA);
        let RecoveredLog { log, report, .. } =
            Log::open(env.clone(), dir, id, config, known, now_ms).await?;
        probes::opened(&log, dir, now_ms);
        if log.start() > snapshot.end {
            return Err(QuorumError::NoSnapshot { start: log.start() });
        }
        if !is_inconsistent_with(&log, snapshot) {
            return Ok((log, report.truncated_bytes));
        }
        if committed > snapshot.end {
            return Err(QuorumError::Diverged { snapshot, committed });
        }
        warn!(end = %log.end(), %snapshot,
            "the metadata log ends before its latest snapshot, and continues from there");
        let begun = snapshot::begin_restart(env.disk(), dir, snapshot).await;
        begun.map_err(io_error("restart", dir))?;
        Ok((self.restart(snapshot).await?, report.truncated_bytes))
    }

    /// Replaces the log with an empty one, which continues from `snapshot`.
    async fn restart(&self, snapshot: SnapshotId) -> Result<Log, QuorumError> {
        let &OpeningLog { env, dir, options, now_ms, .. } = self;
        let failed = |error| io_error("restart", dir)(error);
        let (config, id) = (Arc::new(options.log.clone()), TopicId::METADATA);
        let mut log = Log::create_anew(env.clone(), dir, id, config, snapshot.end, now_ms).await?;
        // This must be durable before anything is appended. The log has no flusher yet.
        log.flush().await.map_err(failed)?;
        probes::truncated(&log);
        snapshot::finish_restart(env.disk(), dir, snapshot).await.map_err(failed)?;
        Ok(log)
    }
}

/// Whether the log ends before the snapshot, or diverges from it. This happens if the replica crashed after
/// it had received the snapshot from the leader, before it restarted its log.
fn is_inconsistent_with(log: &Log, snapshot: SnapshotId) -> bool {
    let diverged = log.latest_epoch().is_some_and(|latest| latest < snapshot.epoch);
    log.end() < snapshot.end || diverged
}

impl Options {
    /// No other controllers are configured.
    pub(super) fn is_alone(&self) -> bool {
        self.voters.is_empty() && self.bootstrap_servers.is_empty()
    }

    /// Whether the options name a controller that cannot be this node.
    fn names_others(&self) -> bool {
        self.voters.len().max(self.bootstrap_servers.len()) > usize::from(self.is_reachable)
    }

    /// The state of the quorum where the log begins.
    fn control_before_log(
        &self,
        snapshot: Option<&(SnapshotId, SnapshotContents)>,
        state_known: bool,
    ) -> ControlState {
        let mut control = ControlState::new(self.configured_voters());
        match snapshot {
            Some((id, contents)) => control.restart(id.end, contents.control.clone()),
            None if !state_known && self.is_alone() => {
                control.restart(Offset(0), vec![ControlRecord::KRaftVersion(1)])
            }
            None => {}
        }
        control
    }

    /// The voters that are used while the log has none.
    fn configured_voters(&self) -> VoterSet {
        if !self.is_alone() {
            return self.voters.clone();
        }
        [self.own_voter(&ControlState::default())].into_iter().collect()
    }
}

fn has_records<D: Disk>(disk: &D, dir: &Path) -> Result<bool, QuorumError> {
    for entry in disk.list(dir).map_err(io_error("list", dir))? {
        let path = dir.join(&entry.name);
        if entry.name.ends_with(".log") && disk.len(&path).map_err(io_error("look at", &path))? > 0
        {
            return Ok(true);
        }
    }
    Ok(false)
}

async fn read_state<D: Disk>(
    disk: &D,
    dir: &Path,
    options: &Options,
) -> Result<(QuorumState, bool), QuorumError> {
    let path = dir.join(state::FILE_NAME);
    let bytes = atomic_write::read(disk, &path).await.map_err(io_error("read", &path))?;
    let Some(bytes) = bytes else { return Ok((QuorumState::default(), false)) };
    let malformed = |error| QuorumError::State { path: path.clone(), error };
    let (state, voters) = QuorumState::decode(&bytes).map_err(malformed)?;
    let me = options.me;
    if options.is_alone() && voters.iter().any(|voter| *voter != me.id) {
        let voters = voters.iter().map(|id| id.0.to_string()).collect::<Vec<_>>().join(", ");
        return Err(QuorumError::NotSoleVoter { me, voters });
    }
    Ok((state, true))
}

pub(super) fn io_error(
    what: &'static str,
    path: &Path,
) -> impl FnOnce(io::Error) -> QuorumError + use<> {
    let path = path.to_owned();
    move |error| QuorumError::Io { what, path, error }
}

/// Makes the bootstrap snapshot of a new cluster, as Kafka's format tool does: kraft.version 1, the first
/// voters, and the first records. With static voters it has only the records. Does nothing if there is a metadata log already.
pub async fn format(
    env: &DynEnv,
    metadata_dir: &Path,
    voters: Option<&VoterSet>,
    values: Vec<Bytes>,
) -> Result<bool, QuorumError> {
    let dir = path_of(metadata_dir);
    let disk = env.disk();
    disk.create_dir_all(&dir).map_err(io_error("create", &dir))?;
    let entries = disk.list(&dir).map_err(io_error("list", &dir))?;
    let used = |name: &str| !name.ends_with(".checkpoint.part");
    if entries.iter().any(|entry| used(&entry.name)) {
        return Ok(false);
    }
    let now_ms = env.clock().wall_ms();
    let id = SnapshotId::BOOTSTRAP;
    let bytes = snapshot::encode(id, now_ms, (voters, None), values.into_iter(), now_ms);
    snapshot::write(disk, &dir, id, bytes, env.random_u64() >> 1).await?;
    disk.sync_dir(metadata_dir).await.map_err(io_error("sync", metadata_dir))?;
    Ok(true)
}
