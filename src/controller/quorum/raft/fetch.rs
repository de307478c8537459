//! Replicates the log: a follower fetches and truncates, the leader counts how far each replica is.
//!
//! A fetch offset acknowledges everything below it. So a follower sends the next fetch only when its log is
//! durable up to its end. While its disk is slow it also fetches without its id, which acknowledges nothing: its
//! broker must learn that others have taken over.

use ottla_base::types::{Instant, LeaderEpoch, NodeId, Offset};

use crate::quorum::control::ControlState;
use crate::quorum::raft::messages::{
    FetchCheck, FetchRequest, Request, RequestError, Response, ResponseBody,
};
use crate::quorum::raft::{Effect, LogEnd, Raft, Role};
use crate::quorum::snapshot::SnapshotId;
use crate::quorum::voters::ReplicaKey;

/// The sender of a fetch that no leader counts.
pub(crate) const ANONYMOUS: ReplicaKey = ReplicaKey { id: NodeId(-1), directory: None };

/// What a follower waits for, with a deadline after which it fetches again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FetchState {
    /// The log is not durable up to its end yet.
    Syncing,
    Sent {
        id: u64,
        retry_at: Instant,
    },
    Snapshot {
        snapshot: SnapshotId,
        retry_at: Instant,
    },
    /// A pause after an error.
    Failed {
        retry_at: Instant,
    },
}

impl FetchState {
    pub fn retry_at(self) -> Option<Instant> {
        match self {
            FetchState::Syncing => None,
            FetchState::Sent { retry_at, .. }
            | FetchState::Snapshot { retry_at, .. }
            | FetchState::Failed { retry_at } => Some(retry_at),
        }
    }
}

/// The leader does not have records that this replica knows to be committed, so one of them has lost data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the leader has a different log from offset {end} on, and everything below {committed} is committed"
)]
pub struct CommittedDiverges {
    pub end: Offset,
    pub committed: Offset,
}

impl Raft {
    /// Handles a fetch of another replica. `check` is the comparison of its log with ours.
    pub fn on_fetch(
        &mut self,
        request: u64,
        fetch: FetchRequest,
        check: FetchCheck,
        (now, wall_ms): (Instant, i64),
        effects: &mut Vec<Effect>,
    ) {
        let result = self.check_fetch_epoch(fetch.epoch).map(|()| {
            let (log_end, voters) = (self.log.end, self.control.voters());
            let Role::Leader { progress, .. } = &mut self.role else {
                unreachable!("only a leader passes the check of the epoch")
            };
            let fetched = (check == FetchCheck::Agrees).then_some(fetch.offset);
            progress.on_fetch(fetch.replica, fetched, log_end, voters, (now, wall_ms));
            if progress.doubled_voters().contains(&fetch.replica.id) {
                self.doubled_in.insert(fetch.replica.id, self.epoch);
            }
            self.advance(now, effects);
            ResponseBody::Fetch { high_watermark: self.advertised_high_watermark(), check }
        });
        self.respond(request, result, effects);
        self.check();
    }

    fn check_fetch_epoch(&self, theirs: LeaderEpoch) -> Result<(), RequestError> {
        let ours = self.epoch;
        match theirs {
            _ if !self.is_leader() => Err(RequestError::NotLeader { epoch: ours }),
            theirs if theirs < ours => Err(RequestError::FencedEpoch { theirs, ours }),
            theirs if theirs > ours => Err(RequestError::UnknownEpoch { theirs, ours }),
            _ => Ok(()),
        }
    }

    /// The current response to a waiting fetch of `epoch`.
    pub fn fetch_response(&self, epoch: LeaderEpoch, check: FetchCheck) -> Response {
        let high_watermark = self.advertised_high_watermark();
        let result = self.check_fetch_epoch(epoch);
        let result = result.map(|()| ResponseBody::Fetch { high_watermark, check });
        Response { epoch: self.epoch, leader: self.leader, result }
    }

    /// Whether this replica still waits for the response to this fetch. Only then are the records appended.
    pub fn awaits_fetch(&self, id: u64) -> bool {
        match self.role {
            Role::Follower { fetch: FetchState::Sent { id: sent, .. }, .. } => sent == id,
            _ => false,
        }
    }

    /// Handles the response to a fetch. If it had records, `on_appended` was called before.
    pub fn on_fetched(
        &mut self,
        id: u64,
        high_watermark: Option<Offset>,
        now: Instant,
        effects: &mut Vec<Effect>,
    ) {
        if !self.awaits_fetch(id) {
            return;
        }
        self.on_leader_heard(now);
        self.on_catch_up_target(high_watermark, effects);
        let committed = high_watermark.unwrap_or_default().min(self.log.end);
        if committed > self.high_watermark {
            self.high_watermark = committed;
            effects.push(Effect::Commit { end: committed });
        }
        self.fetch(now, effects);
        self.check();
    }

    /// Handles a diverging log: it agrees with the leader's log at most below `end`, and `last_epoch` is
    /// the epoch of the record before that. The later records were never committed, and are ignored from
    /// now on.
    pub fn on_diverging(
        &mut self,
        id: u64,
        end: Offset,
        last_epoch: LeaderEpoch,
        now: Instant,
        effects: &mut Vec<Effect>,
    ) -> Result<(), CommittedDiverges> {
        if !self.awaits_fetch(id) {
            return Ok(());
        }
        let committed = self.truncation_floor();
        // Only a leader with another history names a point that is not behind this log's end.
        let goes_back = end < self.log.end && last_epoch <= self.log.last_epoch;
        if end < committed || !goes_back {
            return Err(CommittedDiverges { end, committed });
        }
        self.on_leader_heard(now);
        self.log = LogEnd { end, durable_end: self.log.durable_end.min(end), last_epoch };
        self.control.truncate(end);
        effects.push(Effect::Truncate { end });
        self.fetch(now, effects);
        self.check();
        Ok(())
    }

    /// Handles a leader whose log begins after the end of ours: a snapshot is needed.
    pub fn on_snapshot_needed(
        &mut self,
        id: u64,
        snapshot: SnapshotId,
        now: Instant,
        effects: &mut Vec<Effect>,
    ) -> Result<(), CommittedDiverges> {
        if !self.awaits_fetch(id) {
            return Ok(());
        }
        let (end, committed) = (snapshot.end, self.truncation_floor());
        if end < committed {
            return Err(CommittedDiverges { end, committed });
        }
        self.on_leader_heard(now);
        let retry_at = now.after(self.options.fetch_timeout);
        if let Role::Follower { leader, fetch, .. } = &mut self.role {
            *fetch = FetchState::Snapshot { snapshot, retry_at };
            effects.push(Effect::FetchSnapshot { from: *leader, snapshot });
        }
        self.check();
        Ok(())
    }

    /// To be called when another part of the snapshot has arrived.
    pub fn on_snapshot_part(&mut self, snapshot: SnapshotId, now: Instant) {
        let next = now.after(self.options.fetch_timeout);
        if self.awaits_snapshot(snapshot)
            && let Role::Follower { fetch: FetchState::Snapshot { retry_at, .. }, .. } =
                &mut self.role
        {
            *retry_at = next;
            self.on_leader_heard(now);
        }
    }

    fn awaits_snapshot(&self, snapshot: SnapshotId) -> bool {
        match self.role {
            Role::Follower { fetch: FetchState::Snapshot { snapshot: awaited, .. }, .. } => {
                awaited == snapshot
            }
            _ => false,
        }
    }

    fn on_leader_heard(&mut self, now: Instant) {
        let timeout = self.options.fetch_timeout;
        if let Role::Follower { elect_at, has_fetched, .. } = &mut self.role {
            *elect_at = now.after(timeout);
            *has_fetched = true;
        }
    }

    /// To be called when the snapshot is complete. `control` has its control records. Returns true if the
    /// log will continue from it, and false if it is not needed any more.
    pub fn on_snapshot_fetched(
        &mut self,
        snapshot: SnapshotId,
        control: ControlState,
        now: Instant,
        effects: &mut Vec<Effect>,
    ) -> bool {
        if !self.awaits_snapshot(snapshot) {
            return false;
        }
        let SnapshotId { end, epoch } = snapshot;
        assert!(end >= self.high_watermark, "a snapshot goes on from what is committed");
        self.on_leader_heard(now);
        self.log = LogEnd { end, durable_end: end, last_epoch: epoch };
        self.high_watermark = end;
        self.control = control;
        effects.push(Effect::RestartLog { snapshot });
        effects.push(Effect::Commit { end });
        self.fetch(now, effects);
        self.check();
        true
    }

    /// To be called when a fetch has failed. The follower retries after a pause.
    pub fn on_fetch_failed(&mut self, id: u64, now: Instant) {
        if self.awaits_fetch(id) {
            self.retry_fetch(now);
        }
    }

    /// To be called when the leader has answered, and there is no room for what it sent. The leader is well, so
    /// this causes no election, and the same records are not fetched again at once.
    pub(crate) fn on_no_room_for_fetched(&mut self, now: Instant) {
        self.on_append_failed(now);
        self.on_leader_heard(now);
        let retry_at = now.after(self.options.fetch_timeout / 4);
        if let Role::Follower { fetch, .. } = &mut self.role {
            *fetch = FetchState::Failed { retry_at };
        }
    }

    /// To be called when the leader's address refuses connections, because its process has ended. The
    /// election then starts without waiting for the fetch timeout. If only this replica cannot reach the
    /// leader, the others reject its pre-vote.
    pub fn on_leader_lost(&mut self, id: u64, now: Instant) {
        if !self.awaits_fetch(id) {
            return;
        }
        let spread = self.options.election_timeout.mul_f64(0.2 * self.random_fraction());
        let soon = now.after(self.options.retry_backoff + spread);
        let soon = soon.max(self.disk.deferred_until.unwrap_or(soon));
        if let Role::Follower { elect_at, has_fetched, .. } = &mut self.role {
            *has_fetched = false;
            *elect_at = soon.min(*elect_at);
        }
        self.retry_fetch(now);
    }

    pub fn on_snapshot_failed(&mut self, snapshot: SnapshotId, now: Instant) {
        if self.awaits_snapshot(snapshot) {
            self.retry_fetch(now);
        }
    }

    fn retry_fetch(&mut self, now: Instant) {
        let retry_at = now.after(self.options.retry_backoff);
        if let Role::Follower { fetch, .. } = &mut self.role {
            *fetch = FetchState::Failed { retry_at };
        }
    }

    pub(super) fn follow(&mut self, leader: NodeId, now: Instant, effects: &mut Vec<Effect>) {
        assert!(self.leader == Some(leader) && leader != self.me.id);
        let elect_at = now.after(self.options.fetch_timeout);
        let fetch = FetchState::Syncing;
        self.role = Role::Follower { leader, elect_at, has_fetched: false, fetch };
        self.fetch(now, effects);
    }

    /// Fetches the next records from the leader.
    pub(super) fn fetch(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let Role::Follower { leader, .. } = self.role else { return };
        let retry_at = now.after(self.options.fetch_timeout);
        let sent = self.send_fetch(leader, effects);
        if let Role::Follower { fetch, .. } = &mut self.role {
            *fetch = sent.map_or(FetchState::Syncing, |id| FetchState::Sent { id, retry_at });
        }
    }

    /// Lets an observer ask any voter. If that voter is not the leader, its response names the leader.
    pub(super) fn look_for_leader(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        assert!(!self.may_stand(), "voters hear of a leader, or stand for election");
        self.role = Role::Unattached { elect_at: self.search_time(now) };
        let servers = (0..self.options.bootstrap_servers).map(|nth| NodeId(-2 - nth));
        // With a new disk this replica is none of the voters, but its id may be among them.
        let voters = self.others().map(|voter| voter.id).filter(|id| *id != self.me.id);
        let others: Vec<NodeId> = voters.chain(servers).collect();
        // In turn, because one may be down, and a bootstrap server may be this node itself.
        if let Some(turn) = self.leader_searches.checked_rem(others.len()) {
            self.leader_searches += 1;
            self.send_fetch(others[turn], effects);
        }
    }

    fn send_fetch(&mut self, to: NodeId, effects: &mut Vec<Effect>) -> Option<u64> {
        if self.log.durable_end < self.log.end {
            return None;
        }
        Some(self.send_fetch_as(self.me, to, effects))
    }

    /// To be called from time to time while syncs are slow. Only the committed records of the response may be
    /// appended. So if the leader needs this replica, the log stops growing, and is acknowledged.
    pub(crate) fn on_slow_sync(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let Role::Follower { leader, fetch: FetchState::Syncing, .. } = self.role else { return };
        let (id, retry_at) =
            (self.send_fetch_as(ANONYMOUS, leader, effects), now.after(self.options.fetch_timeout));
        if let Role::Follower { fetch, .. } = &mut self.role {
            *fetch = FetchState::Sent { id, retry_at };
        }
    }

    fn send_fetch_as(&mut self, replica: ReplicaKey, to: NodeId, effects: &mut Vec<Effect>) -> u64 {
        self.last_fetch_id += 1;
        let fetch = FetchRequest {
            id: self.last_fetch_id,
            replica,
            epoch: self.epoch,
            offset: self.log.end,
            last_epoch: self.log.last_epoch,
            high_watermark: self.high_watermark,
        };
        effects.push(Effect::Send { to, request: Request::Fetch(fetch) });
        fetch.id
    }
}
