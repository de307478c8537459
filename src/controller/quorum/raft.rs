//! One replica of the metadata quorum: its role, its vote, and the committed offset.
//!
//! Pure, with its submodules.
//! Events come in through `on_*`, and [`Effect`]s go out. The driver executes these in order.
//! [`Effect::Persist`] and the changes of the log end only when they are durable, so no message tells of an
//! epoch, a vote or a log that a power loss could take back. `ballot` decides votes, `fetch` replicates the
//! log.
//!
//! Invariants, checked after every event:
//!   the epoch never falls; in one epoch at most one candidate gets this replica's vote
//!   durable_end <= log_end; high_watermark <= log_end, and it never falls
//!   only a leader has progress of others, and it voted for nobody else in its epoch

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_base::types::cold::ColdSort;
use ottla_base::types::{Instant, LeaderEpoch, NodeId, Offset};

use crate::quorum::control::{ControlRecord, ControlState, LogId};
use crate::quorum::progress::Progress;
use crate::quorum::raft::catch_up::CatchUp;
use crate::quorum::raft::fetch::FetchState;
use crate::quorum::raft::full_disk::DiskState;
use crate::quorum::raft::messages::{
    BeginEpochRequest, EndEpochRequest, Request, RequestError, Response, ResponseBody,
};
use crate::quorum::snapshot::SnapshotId;
use crate::quorum::state::QuorumState;
use crate::quorum::voters::{ReplicaKey, Voter, VoterEndpoint, VoterSet};

mod ballot;
mod catch_up;
pub mod fetch;
mod full_disk;
pub mod messages;
mod restart;
mod restored;
#[cfg(test)]
mod tests;
pub mod voter_changes;

#[derive(Clone)]
pub struct Raft {
    me: ReplicaKey,
    options: Options,
    control: ControlState,
    epoch: LeaderEpoch,
    /// The lowest epoch that this replica begins. Only a simulation has another than 0.
    pub(super) first_epoch: LeaderEpoch,
    leader: Option<NodeId>,
    /// The endpoints that the leader has announced. If there are none, those in the voter set are used.
    leader_endpoints: Vec<VoterEndpoint>,
    voted: Option<ReplicaKey>,
    role: Role,
    log: LogEnd,
    high_watermark: Offset,
    /// What an earlier process knew to be committed. The high watermark starts lower, at the latest snapshot.
    committed_before: Offset,
    /// Set from a start with an empty log until this replica has all committed records.
    catch_up: Option<CatchUp>,
    restart: Option<restart::RestartWait>,
    /// Whether the bootstrap snapshot has the metadata of a restored cluster.
    is_restored: bool,
    /// The latest epoch that this replica has led while two processes had the id of that voter.
    doubled_in: BTreeMap<NodeId, LeaderEpoch>,
    disk: DiskState,
    /// The id of the latest fetch.
    last_fetch_id: u64,
    /// How often this replica has asked for the leader as an observer.
    leader_searches: usize,
    /// State of the generator that spreads election timeouts.
    rng_state: u64,
}

/// `controller.quorum.*`
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// An election starts after a random time between one and two of these.
    pub election_timeout: Duration,
    pub fetch_timeout: Duration,
    pub election_backoff_max: Duration,
    pub retry_backoff: Duration,
    /// The number of bootstrap servers, which can name the leader. They have the ids -2, -3 and so on.
    pub bootstrap_servers: i32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogEnd {
    pub end: Offset,
    pub durable_end: Offset,
    /// The epoch of the last record, which may be in a snapshot; 0 before the first record.
    pub last_epoch: LeaderEpoch,
}

#[derive(Clone, Debug)]
pub enum Role {
    /// The replica knows no leader.
    Unattached {
        elect_at: Instant,
    },
    /// The replica asks the others whether it would win an election (pre-vote).
    Prospective {
        tally: VoteTally,
        elect_at: Instant,
        retries: u32,
    },
    Candidate {
        tally: VoteTally,
        elect_at: Instant,
        retries: u32,
        lost: bool,
    },
    Leader {
        progress: Progress,
        /// When the leader announces itself again to voters that do not fetch.
        announce_at: Instant,
        /// What other voters told about themselves, while kraft.version is 0.
        described: BTreeMap<NodeId, Voter>,
    },
    /// The replica led this epoch and has resigned. It cannot lead the same epoch again, because it may
    /// have lost unsynced records.
    Resigned {
        elect_at: Instant,
    },
    Follower {
        leader: NodeId,
        elect_at: Instant,
        has_fetched: bool,
        fetch: FetchState,
    },
}

/// The responses to one round of vote requests.
#[derive(Clone, Debug, Default)]
pub struct VoteTally {
    pub granted: BTreeSet<NodeId>,
    pub rejected: BTreeSet<NodeId>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Replace the quorum-state file, durably.
    Persist(QuorumState),
    Send {
        to: NodeId,
        request: Request,
    },
    /// Respond to the request with this id.
    Respond {
        request: u64,
        response: Response,
    },
    /// Append the leader-change record in this epoch, then call `on_appended`.
    BecomeLeader {
        epoch: LeaderEpoch,
        granting: Vec<NodeId>,
    },
    /// Let requests fail that wait for a commit. Their records may still be committed later.
    StopLeading,
    /// Everything below is committed.
    Commit {
        end: Offset,
    },
    /// Truncate the log to `end`, durably, then call `on_durable`.
    Truncate {
        end: Offset,
    },
    /// Download this snapshot, then call `on_snapshot_fetched`.
    FetchSnapshot {
        from: NodeId,
        snapshot: SnapshotId,
    },
    /// Restart the log at the end of this snapshot, durably, then call `on_durable`.
    RestartLog {
        snapshot: SnapshotId,
    },
}

impl Raft {
    /// A replica with the state of its disk. [`Raft::on_start`] must be called next.
    pub fn new(
        me: ReplicaKey,
        options: Options,
        control: ControlState,
        log: LogEnd,
        committed: Offset,
        seed: u64,
    ) -> Raft {
        assert_eq!(log.durable_end, log.end, "what recovery kept is synced before it counts");
        assert!(committed <= log.end, "committed {committed} beyond the log's end {}", log.end);
        Raft {
            me,
            options,
            control,
            epoch: LeaderEpoch(0),
            first_epoch: LeaderEpoch(0),
            leader: None,
            leader_endpoints: vec![],
            voted: None,
            role: Role::Unattached { elect_at: Instant::default() },
            log,
            high_watermark: committed,
            committed_before: committed,
            catch_up: None,
            restart: None,
            is_restored: false,
            doubled_in: BTreeMap::new(),
            disk: DiskState::default(),
            last_fetch_id: 0,
            leader_searches: 0,
            rng_state: seed,
        }
    }

    /// To be called before the start: everything below `end` was committed, and is never truncated.
    pub(crate) fn on_committed_before(&mut self, end: Offset) {
        self.committed_before = self.committed_before.max(end);
    }

    /// Starts with `state`, but never as a leader, even if it was one before.
    pub fn on_start(&mut self, state: QuorumState, now: Instant, effects: &mut Vec<Effect>) {
        self.catch_up = state.is_catching_up.then(CatchUp::default);
        if self.log.last_epoch > state.epoch {
            self.epoch = self.log.last_epoch;
        } else {
            self.epoch = state.epoch;
            self.voted = state.voted;
            self.leader = state.leader.filter(|&leader| leader != self.me.id);
        }
        let led = state.leader == Some(self.me.id) && self.epoch == state.epoch;
        let voted_for_me = self.voted.is_some_and(|voted| voted.matches(self.me));
        let elect_at = self.election_time(now);
        // A pre-vote right after the start does not disturb a leader, and finds it quickly.
        let spread = self.options.election_timeout.mul_f64(0.1 * self.random_fraction());
        let ask_at = now.after(self.options.retry_backoff + spread);
        self.role = Role::Unattached { elect_at: ask_at };
        match self.leader {
            _ if led => self.role = Role::Resigned { elect_at },
            // The vote is kept when a leader is found, also a vote for this replica itself.
            Some(leader) if self.voters().get(leader).is_some() => {
                self.follow(leader, now, effects);
            }
            None if voted_for_me && self.may_stand() && self.restart.is_none() => {
                self.role = self.candidate(now, 0)
            }
            _ => {}
        }
        if self.voters().is_only(self.me) {
            if !matches!(self.role, Role::Candidate { .. }) {
                self.start_election(now, 0, effects);
            }
            self.count_votes(now, effects);
        } else if let Role::Candidate { .. } = self.role {
            self.request_votes(false, effects);
        } else if matches!(self.role, Role::Unattached { .. }) && !self.may_stand() {
            self.look_for_leader(now, effects);
        }
        self.check();
    }

    /// Handles timers. To be called at [`Raft::wake_at`] or later.
    pub fn on_tick(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        if self.wake_at().is_none_or(|at| now < at) {
            return;
        }
        if self.defer_election(now) {
            return;
        }
        let may_stand = self.may_stand();
        let may_found = self.may_found_with_majority();
        let awaits_voters = !self.awaited_after_restart().is_empty();
        match &mut self.role {
            Role::Leader { .. } => self.on_leader_tick(now, effects),
            Role::Resigned { .. } => {
                let epoch = self.next_epoch();
                self.enter_epoch(epoch, None, now, effects);
            }
            Role::Follower { elect_at, .. } if now < *elect_at => self.fetch(now, effects),
            Role::Follower { .. } if !may_stand => {
                self.enter_epoch(self.epoch, None, now, effects);
                self.look_for_leader(now, effects);
            }
            Role::Unattached { .. } if !may_stand => self.look_for_leader(now, effects),
            Role::Unattached { .. } | Role::Follower { .. } => {
                self.start_pre_vote(now, 0, effects);
            }
            Role::Prospective { retries, .. } if may_found => {
                let retries = *retries;
                self.start_election(now, retries, effects);
            }
            Role::Prospective { .. } if awaits_voters => self.start_pre_vote(now, 0, effects),
            Role::Prospective { .. } => self.on_pre_vote_lost(now, effects),
            Role::Candidate { retries, .. } => {
                let retries = *retries + 1;
                self.start_pre_vote(now, retries, effects);
            }
        }
        self.check();
    }

    fn on_leader_tick(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        if self.quorum_lost_at().is_some_and(|at| now >= at) {
            self.resign(now, effects);
            return;
        }
        if self.is_full_for_too_long(now) {
            self.resign(now, effects);
            return;
        }
        let silence = self.options.fetch_timeout / 2;
        let voters: Vec<ReplicaKey> = self.others().collect();
        let Role::Leader { progress, announce_at, .. } = &mut self.role else { return };
        *announce_at = now.after(silence);
        let is_silent = |voter: &ReplicaKey| {
            progress.find(*voter).is_none_or(|replica| now.since(replica.fetched_at) >= silence)
        };
        let silent: Vec<NodeId> =
            voters.iter().filter(|it| is_silent(it)).map(|it| it.id).collect();
        self.announce(&silent, effects);
    }

    /// To be called when the log was written up to `end`, as the leader or with fetched records.
    pub fn on_appended(&mut self, end: Offset, last_epoch: LeaderEpoch) {
        assert!(end >= self.log.end, "appended to {end}, the log had {}", self.log.end);
        assert!(last_epoch >= self.log.last_epoch && last_epoch <= self.epoch);
        self.log.end = end;
        self.log.last_epoch = last_epoch;
        self.disk.on_appended();
        self.check();
    }

    /// To be called when everything below `end` is durable. `end` may be above the end of the log, if the
    /// log was truncated after the sync had begun.
    pub fn on_durable(&mut self, end: Offset, now: Instant, effects: &mut Vec<Effect>) {
        self.log.durable_end = self.log.durable_end.max(end.min(self.log.end));
        self.finish_catch_up(effects);
        match self.role {
            Role::Leader { .. } => self.advance(now, effects),
            Role::Follower { fetch: FetchState::Syncing, .. } => self.fetch(now, effects),
            _ => {}
        }
        self.check();
    }

    /// To be called when the log has this control record at `at`. It is valid before it is committed.
    pub fn on_control_record(
        &mut self,
        at: Offset,
        record: ControlRecord,
        now: Instant,
        effects: &mut Vec<Effect>,
    ) {
        assert!(at < self.log.end, "a control record at {at}, the log ends at {}", self.log.end);
        let leader_endpoints = self.leader.map_or(vec![], |it| self.endpoints_of(it).to_vec());
        self.control.add(at, record);
        if self.leader.is_some_and(|leader| self.voters().get(leader).is_none()) {
            // A leader that is removed goes on until that is committed, so it must be reached until then.
            self.leader_endpoints = leader_endpoints;
        }
        self.on_voters_changed(now, effects);
        self.check();
    }

    /// To be called when the log has its first batch.
    pub(crate) fn on_first_batch(&mut self, id: LogId) {
        self.control.add(Offset(0), ControlRecord::LogId(id));
    }

    /// To be called when the start of the log has moved.
    pub fn on_log_start(&mut self, start: Offset) {
        assert!(start <= self.high_watermark, "only what is committed is deleted");
        self.control.forget_before(start);
    }

    /// The voters have changed. Only voters take part in elections, and the high watermark may change, too.
    fn on_voters_changed(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        match self.role {
            // The votes were counted among other voters.
            Role::Prospective { .. } | Role::Candidate { .. } => {
                self.on_pre_vote_lost(now, effects);
            }
            Role::Leader { .. } => self.advance(now, effects),
            _ => {}
        }
    }

    /// Handles the epoch of any message, and its leader if the message has one.
    pub fn on_epoch(
        &mut self,
        epoch: LeaderEpoch,
        leader: Option<NodeId>,
        now: Instant,
        effects: &mut Vec<Effect>,
    ) {
        // If a peer names this replica as the leader, this adds no information.
        let leader = leader.filter(|&leader| leader != self.me.id);
        let names_leader = epoch == self.epoch
            && leader.is_some()
            && match self.role {
                Role::Leader { .. } | Role::Follower { .. } => false,
                // Before this, the replica may have known the leader without its address.
                Role::Unattached { .. } => true,
                _ => self.leader.is_none(),
            };
        if epoch > self.epoch || names_leader {
            self.enter_epoch(epoch, leader, now, effects);
        }
        self.check();
    }

    /// Stores the leader's address of a response. It is used if the voter set does not have one.
    pub fn on_leader_endpoint(&mut self, leader: NodeId, endpoint: &VoterEndpoint) {
        if self.leader == Some(leader) && self.endpoints_of(leader).is_empty() {
            self.leader_endpoints = vec![endpoint.clone()];
        }
    }

    /// Handles the announcement of a leader, which also shows that it is alive.
    pub fn on_begin_epoch(
        &mut self,
        request: u64,
        begin: BeginEpochRequest,
        voter: Option<ReplicaKey>,
        now: Instant,
        effects: &mut Vec<Effect>,
    ) {
        let result = self.check_addressee(begin.epoch, voter).map(|()| {
            self.on_epoch(begin.epoch, Some(begin.leader), now, effects);
            let timeout = self.options.fetch_timeout;
            if self.leader == Some(begin.leader) {
                self.leader_endpoints = begin.endpoints;
                match &mut self.role {
                    Role::Follower { elect_at, .. } => *elect_at = now.after(timeout),
                    Role::Prospective { .. } => self.follow(begin.leader, now, effects),
                    _ => {}
                }
            }
            ResponseBody::BeginEpoch
        });
        self.respond(request, result, effects);
        self.check();
    }

    /// Handles the resignation of a leader. Its successors start elections one after another.
    pub fn on_end_epoch(
        &mut self,
        request: u64,
        end: EndEpochRequest,
        now: Instant,
        effects: &mut Vec<Effect>,
    ) {
        let result = self.check_addressee(end.epoch, None).map(|()| {
            self.on_epoch(end.epoch, Some(end.leader), now, effects);
            let position = end.successors.iter().position(|successor| successor.matches(self.me));
            let backoff_max = self.options.election_backoff_max;
            if let Role::Follower { leader, elect_at, has_fetched, .. } = &mut self.role
                && *leader == end.leader
            {
                // There is no leader now, so an election disturbs nobody.
                *has_fetched = false;
                if let Some(position) = position {
                    let wait = successor_backoff(position, end.successors.len(), backoff_max);
                    *elect_at = now.after(wait).min(*elect_at);
                }
            }
            ResponseBody::EndEpoch
        });
        self.respond(request, result, effects);
        self.check();
    }

    fn check_addressee(
        &self,
        theirs: LeaderEpoch,
        voter: Option<ReplicaKey>,
    ) -> Result<(), RequestError> {
        if theirs < self.epoch {
            return Err(RequestError::FencedEpoch { theirs, ours: self.epoch });
        }
        match voter {
            Some(voter) if !voter.matches(self.me) => {
                Err(RequestError::InvalidVoterKey { voter, me: self.me })
            }
            _ => Ok(()),
        }
    }

    /// Gives up the leadership: at a clean stop, when no majority responds, when the disk is full, or when
    /// this replica is not a voter any more.
    pub fn resign(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let elect_at = match self.is_voter() {
            true => self.election_time(now),
            // It does not stand, and should soon know who leads now.
            false => now.after(self.options.election_timeout / 4),
        };
        let Role::Leader { progress, .. } = &self.role else { return };
        let mut successors: Vec<ReplicaKey> = self.others().collect();
        let log_end = |voter: &ReplicaKey| progress.find(*voter).map(|replica| replica.end);
        successors.cold_sort_by_key(|voter| std::cmp::Reverse(log_end(voter)));
        self.role = Role::Resigned { elect_at };
        self.leader = None;
        effects.push(Effect::StopLeading);
        for successor in &successors {
            let (epoch, leader) = (self.epoch, self.me.id);
            let end = EndEpochRequest { epoch, leader, successors: successors.clone() };
            effects.push(Effect::Send { to: successor.id, request: Request::EndEpoch(end) });
        }
    }

    pub fn me(&self) -> ReplicaKey {
        self.me
    }

    /// The current voters: those in the log, or else the configured ones.
    pub fn voters(&self) -> &VoterSet {
        self.control.voters()
    }

    pub fn control(&self) -> &ControlState {
        &self.control
    }

    pub fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    pub fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    pub fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader { .. })
    }

    /// Whether records may be appended. The leader-change record of the epoch must be first.
    pub fn accepts_records(&self) -> bool {
        self.is_leader() && self.log.last_epoch == self.epoch
    }

    pub fn role(&self) -> &Role {
        &self.role
    }

    pub fn log(&self) -> LogEnd {
        self.log
    }

    /// Everything below is committed, as far as this replica knows.
    pub fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// No record below may be truncated.
    fn truncation_floor(&self) -> Offset {
        self.high_watermark.max(self.committed_before)
    }

    /// Known when the first batch is committed. Before that another leader may replace it.
    pub(crate) fn log_id(&self) -> Option<LogId> {
        self.control.log_id().filter(|_| self.truncation_floor() > Offset(0))
    }

    /// The high watermark for other replicas. `None` until a record of this leader's epoch is committed.
    pub fn advertised_high_watermark(&self) -> Option<Offset> {
        match &self.role {
            Role::Leader { progress, .. } if self.high_watermark <= progress.epoch_start() => None,
            _ => Some(self.high_watermark),
        }
    }

    /// The addresses of a replica.
    pub fn endpoints_of(&self, id: NodeId) -> &[VoterEndpoint] {
        if self.leader == Some(id) && !self.leader_endpoints.is_empty() {
            return &self.leader_endpoints;
        }

        // This replica may lead while its removal is not committed, and must say where it is.
        let removed = self.control.previous_voters().get(id).filter(|_| id == self.me.id);
        self.voters().get(id).or(removed).map_or(&[], |voter| &voter.endpoints)
    }

    /// When `on_tick` has something to do.
    pub fn wake_at(&self) -> Option<Instant> {
        match &self.role {
            Role::Leader { announce_at, .. } => {
                let lost_at = self.quorum_lost_at();
                let announce_at = self.others().next().map(|_| *announce_at);
                lost_at.into_iter().chain(announce_at).chain(self.full_disk_deadline()).min()
            }
            Role::Follower { elect_at, fetch, .. } => {
                Some(fetch.retry_at().map_or(*elect_at, |retry_at| retry_at.min(*elect_at)))
            }
            Role::Resigned { elect_at }
            | Role::Unattached { elect_at }
            | Role::Prospective { elect_at, .. }
            | Role::Candidate { elect_at, .. } => Some(*elect_at),
        }
    }

    fn is_voter(&self) -> bool {
        self.voters().contains(self.me)
    }

    /// Whether this replica may stand for election. One whose removal may not be committed yet stands, too:
    /// maybe nobody else has the record of the removal, and then nobody else can win. It has no vote itself.
    fn may_stand(&self) -> bool {
        let was_voter = || self.control.previous_voters().contains(self.me);
        self.is_voter() || (self.control.voters_offset() >= self.high_watermark && was_voter())
    }

    /// The other voters.
    fn others(&self) -> impl Iterator<Item = ReplicaKey> {
        self.voters().keys().filter(|voter| !voter.matches(self.me))
    }

    /// The time when this leader resigns, if no majority responds before. `None` if it is a majority by
    /// itself.
    fn quorum_lost_at(&self) -> Option<Instant> {
        let Role::Leader { progress, .. } = &self.role else { return None };
        let window = self.options.fetch_timeout.mul_f64(1.5);
        progress.quorum_lost_at(self.voters(), self.me, window)
    }

    /// Moves the high watermark. It never decreases, even if it would be lower with a new set of voters.
    fn advance(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let Role::Leader { progress, .. } = &self.role else { return };
        let committed = progress.committed(self.voters(), self.me, self.log.durable_end);
        let Some(end) = committed.filter(|&end| end > self.high_watermark) else { return };
        self.high_watermark = end;
        effects.push(Effect::Commit { end });
        if !self.is_voter() && self.control.voters_offset() < end {
            // This leader was removed from the voters. It led until the removal was committed.
            self.resign(now, effects);
        }
    }

    /// Enters a higher epoch, or learns of the leader of the current one. Within an epoch the vote is kept.
    fn enter_epoch(
        &mut self,
        epoch: LeaderEpoch,
        leader: Option<NodeId>,
        now: Instant,
        effects: &mut Vec<Effect>,
    ) {
        assert!(epoch >= self.epoch, "epoch {epoch:?} after {:?}", self.epoch);
        if self.is_leader() {
            effects.push(Effect::StopLeading);
        }
        // Frequent new epochs must not delay this replica's own election for ever.
        let elect_at = match self.role {
            Role::Unattached { elect_at } | Role::Candidate { elect_at, lost: false, .. } => {
                elect_at
            }
            _ if !self.may_stand() => self.search_time(now),
            _ => self.election_time(now),
        };
        if epoch > self.epoch {
            self.epoch = epoch;
            self.voted = None;
        }
        self.leader = leader;
        self.leader_endpoints.clear();
        self.role = Role::Unattached { elect_at };
        effects.push(Effect::Persist(self.state()));
        if let Some(leader) = leader {
            self.follow(leader, now, effects);
        }
    }

    fn next_epoch(&self) -> LeaderEpoch {
        LeaderEpoch(self.epoch.0.checked_add(1).expect("2^31 elections")).max(self.first_epoch)
    }

    /// What is durable of this replica, apart from its log.
    pub fn state(&self) -> QuorumState {
        QuorumState {
            epoch: self.epoch,
            leader: self.leader,
            voted: self.voted,
            is_catching_up: self.catch_up.is_some(),
        }
    }

    /// Announces this leader to voters.
    fn announce(&self, voters: &[NodeId], effects: &mut Vec<Effect>) {
        assert!(self.is_leader(), "only a leader announces itself");
        let me = self.me.id;
        let endpoints = self.endpoints_of(me).to_vec();
        let begin = BeginEpochRequest { epoch: self.epoch, leader: me, endpoints };
        for &to in voters {
            let request = Request::BeginEpoch(begin.clone());
            effects.push(Effect::Send { to, request });
        }
    }

    fn respond(
        &self,
        request: u64,
        result: Result<ResponseBody, RequestError>,
        effects: &mut Vec<Effect>,
    ) {
        let response = Response { epoch: self.epoch, leader: self.leader, result };
        effects.push(Effect::Respond { request, response });
    }

    /// When an observer asks for the leader next. That disturbs nobody, and its broker sends no heartbeats
    /// until it knows.
    fn search_time(&self, now: Instant) -> Instant {
        now.after(self.options.election_timeout / 2)
    }

    /// A random time between one and two election timeouts from now. The voters are as patient as
    /// the candidate, or one of them would stand before the winner's slow writes are done.
    fn election_time(&mut self, now: Instant) -> Instant {
        let timeout = self.options.election_timeout * self.patience();
        now.after(timeout + timeout.mul_f64(self.random_fraction()))
    }

    /// A random number in [0, 1).
    fn random_fraction(&mut self) -> f64 {
        self.rng_state = self.rng_state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut bits = self.rng_state;
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((bits ^ (bits >> 31)) >> 11) as f64 / (1u64 << 53) as f64
    }

    fn check(&self) {
        assert!(self.log.durable_end <= self.log.end);
        assert!(self.high_watermark <= self.log.end, "committed beyond the end of the log");
        match &self.role {
            Role::Leader { .. } => {
                assert_eq!(self.leader, Some(self.me.id));
                assert!(self.voted.is_none(), "a leader's vote was used up by its election");
            }
            Role::Prospective { .. } => assert!(self.may_stand(), "only voters stand for election"),
            Role::Candidate { .. } => {
                assert!(self.may_stand(), "only voters stand for election");
                assert!(self.voted.is_some_and(|voted| voted.matches(self.me)));
            }
            Role::Follower { leader, .. } => assert_eq!(self.leader, Some(*leader)),
            Role::Unattached { .. } | Role::Resigned { .. } => {}
        }
    }
}

/// The first successor starts its election at once. Each other one waits longer than the one before it.
fn successor_backoff(position: usize, len: usize, backoff_max: Duration) -> Duration {
    assert!(position < len, "successor {position} of {len}");
    match position {
        0 => Duration::ZERO,
        position => {
            let step = backoff_max / (1 << (len - 1).min(31));
            (step * (1 << (position - 1).min(30))).min(backoff_max)
        }
    }
}
