//! When a voter of the quorum stands, votes, leads, commits and resigns.
//!
//! Election timers are random. So the specification knows the earliest and the latest time of each,
//! and lets the core decide in between.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_base::types::{Instant, LeaderEpoch, NodeId, Offset};
use ottla_controller::quorum::control::{ControlRecord, ControlState};
use ottla_controller::quorum::raft::fetch::FetchState;
use ottla_controller::quorum::raft::messages::{
    BeginEpochRequest, EndEpochRequest, FetchCheck, FetchRequest, Request, Response, ResponseBody,
    VoteRequest,
};
use ottla_controller::quorum::raft::{Effect, LogEnd, Options, Raft, Role};
use ottla_controller::quorum::state::QuorumState;
use ottla_controller::quorum::voters::{ReplicaKey, Voter, VoterSet};
use ottla_sim_world::prng::Prng;

use super::{Specified, Verdict, expect, require};

const ME: NodeId = NodeId(0);
const NODES: i32 = 4;

const OPTIONS: Options = Options {
    election_timeout: Duration::from_millis(200),
    fetch_timeout: Duration::from_millis(1000),
    election_backoff_max: Duration::from_millis(200),
    retry_backoff: Duration::ZERO,
    bootstrap_servers: 0,
};
/// A timer lasts up to twice the election timeout, and eight times that after failed elections.
const ELECTION_WAIT_MAX: Duration = Duration::from_millis(2 * 8 * 200);
const RESTART_WAIT: Duration = Duration::from_secs(1);

/// The role of the core, without its timers.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Standing {
    Unattached,
    Prospective,
    Candidate,
    Leader,
    Resigned,
    Follower(NodeId),
}

pub struct Quorum {
    core: Raft,
    now: Instant,
    /// The voters from each offset of the log on. The first ones are configured.
    voters: Vec<(Offset, BTreeSet<NodeId>)>,
    /// The file `quorum-state`.
    stored: QuorumState,
    /// Who has granted the requests of the current round.
    granted: BTreeSet<NodeId>,
    rejected: BTreeSet<NodeId>,
    /// A follower: when it last heard its leader. Any other role: when it began to wait.
    quiet_since: Instant,
    /// A follower has fetched from its leader, and has not learned that the leader is gone.
    has_leader: bool,
    /// A follower knows that its leader is gone, and so may stand before its timeout.
    is_deserted: bool,
    /// After a start, until all voters have answered: when a majority first did.
    restart_wait: Option<Option<Instant>>,
    /// The leader's own: where its epoch begins, and the last fetch of each node.
    epoch_start: Offset,
    fetches: BTreeMap<NodeId, (Instant, Offset)>,
}

#[derive(Debug)]
pub enum Step {
    Pass {
        ms: u64,
    },
    Asked(VoteRequest),
    /// The answer to the current round, or to an earlier one.
    Answered {
        from: NodeId,
        is_granted: bool,
        is_current: bool,
    },
    Announced {
        leader: NodeId,
        epoch: LeaderEpoch,
    },
    LeaderResigns {
        is_successor: bool,
    },
    /// The leader sends a record, perhaps one that adds or removes this voter.
    Copied {
        changed_voter: Option<NodeId>,
        is_committed: bool,
    },
    Fetched {
        by: NodeId,
        lacks: i64,
    },
    Write {
        changed_voter: Option<NodeId>,
    },
    Sync,
    Restart {
        waits: bool,
    },
}

fn key(id: NodeId) -> ReplicaKey {
    ReplicaKey { id, directory: None }
}

fn voter_set(ids: &BTreeSet<NodeId>) -> VoterSet {
    ids.iter().map(|id| Voter { key: key(*id), endpoints: vec![], kraft_versions: 0..=1 }).collect()
}

impl Specified for Quorum {
    type Step = Step;

    fn draw(prng: &mut Prng) -> Quorum {
        let voters = BTreeSet::from_iter((0..*prng.pick(&[3, 3, NODES])).map(NodeId));
        let control = ControlState::new(voter_set(&voters));
        let now = Instant::default();

        let mut quorum = Quorum {
            core: Raft::new(key(ME), OPTIONS, control, LogEnd::default(), Offset(0), 0),
            now,
            voters: vec![(Offset(-1), voters)],
            stored: QuorumState::default(),
            granted: BTreeSet::new(),
            rejected: BTreeSet::new(),
            quiet_since: now,
            has_leader: false,
            is_deserted: false,
            restart_wait: None,
            epoch_start: Offset(0),
            fetches: BTreeMap::new(),
        };
        quorum.restart(false, &mut Vec::new());
        quorum
    }

    fn draw_step(&self, prng: &mut Prng) -> Step {
        let other = NodeId(1 + prng.index(NODES as usize - 1) as i32);
        let epoch = LeaderEpoch((self.core.epoch().0 + *prng.pick(&[-1, 0, 0, 1])).max(1));
        let voter = *prng.pick(&[ME, other]);
        let changed_voter = prng.happens(0.3).then_some(voter);

        match (prng.index(24), self.standing()) {
            (0..=5, _) => Step::Pass { ms: *prng.pick(&[100, 100, 500, 500, 1000]) },
            (6..=8, _) => {
                let own = self.core.log();
                let pre_vote = prng.happens(0.7);
                let last_epoch = own.last_epoch.0 + *prng.pick(&[-1, 0, 0, 0, 1]);
                Step::Asked(VoteRequest {
                    candidate: key(other),
                    epoch: if pre_vote && prng.happens(0.8) { self.core.epoch() } else { epoch },
                    log_end: Offset((own.end.0 + *prng.pick(&[-1, 0, 0, 1])).max(0)),
                    last_epoch: LeaderEpoch(last_epoch.max(0)),
                    pre_vote,
                })
            }
            (9, _) if prng.happens(0.3) => Step::Restart { waits: prng.happens(0.7) },
            (10, _) | (11..=14, Standing::Unattached) if self.may_be_led_by(other, epoch) => {
                Step::Announced { leader: other, epoch }
            }
            (_, Standing::Prospective | Standing::Candidate) => Step::Answered {
                from: other,
                is_granted: prng.happens(0.75),
                is_current: prng.happens(0.9),
            },
            (11, Standing::Follower(_)) => Step::LeaderResigns { is_successor: prng.happens(0.7) },
            (12..=16, Standing::Follower(_)) => {
                Step::Copied { changed_voter, is_committed: prng.happens(0.5) }
            }
            (11..=13, Standing::Leader) => Step::Write { changed_voter },
            (17..=23, Standing::Leader) => Step::Fetched { by: other, lacks: prng.index(2) as i64 },
            _ => Step::Sync,
        }
    }

    fn take(&mut self, step: Step) -> Verdict {
        let effects = &mut Vec::new();
        let before = self.standing();
        let epoch_before = self.core.epoch();
        let stored_before = self.stored.clone();

        let specified = match step {
            Step::Pass { ms } => self.pass(Duration::from_millis(ms), effects)?,
            Step::Asked(vote) => self.ask(vote, effects)?,
            Step::Answered { from, is_granted, is_current } => {
                self.answer(from, is_granted, is_current, effects)
            }
            Step::Announced { leader, epoch } => self.announce(leader, epoch, effects),
            Step::LeaderResigns { is_successor } => self.on_leader_resigned(is_successor, effects),
            Step::Copied { changed_voter, is_committed } => {
                self.copy(changed_voter, is_committed, effects)?
            }
            Step::Fetched { by, lacks } => self.fetch(by, lacks, effects)?,
            Step::Write { changed_voter } => self.write(changed_voter, effects)?,
            Step::Sync => self.as_leader(effects, |core, now, effects| {
                core.on_durable(core.log().end, now, effects);
            })?,
            Step::Restart { waits } => self.restart(waits, effects),
        };
        expect("the role", self.standing(), specified)?;

        let stands = matches!(specified, Standing::Prospective | Standing::Candidate);
        require(!stands || self.may_stand(), "only a voter stands")?;
        self.carry_out(effects, &stored_before)?;

        if specified != before || self.core.epoch() != epoch_before {
            self.on_new_role(before, effects)?;
        }
        Ok(())
    }

    fn describe(&self) -> String {
        let voters = Vec::from_iter(self.voters().iter().map(|id| id.0));
        let LogEnd { end, last_epoch, .. } = self.core.log();
        format!(
            "{:?}, {:?} in epoch {} among {voters:?}, log {end} of epoch {}, committed {}",
            self.now.0,
            self.standing(),
            self.core.epoch().0,
            last_epoch.0,
            self.core.high_watermark()
        )
    }

    fn reached(&self) -> Vec<(&'static str, bool)> {
        let has_committed = self.core.high_watermark() > self.epoch_start;
        vec![
            ("commits as the leader", self.core.is_leader() && has_committed),
            ("resignations", self.standing() == Standing::Resigned),
            ("removed voters", !self.may_stand()),
        ]
    }
}

/// What the specification knows.
impl Quorum {
    fn standing(&self) -> Standing {
        match self.core.role() {
            Role::Unattached { .. } => Standing::Unattached,
            Role::Prospective { .. } => Standing::Prospective,
            Role::Candidate { .. } => Standing::Candidate,
            Role::Leader { .. } => Standing::Leader,
            Role::Resigned { .. } => Standing::Resigned,
            Role::Follower { leader, .. } => Standing::Follower(*leader),
        }
    }

    fn voters(&self) -> &BTreeSet<NodeId> {
        &self.voters.last().expect("the configured ones stay").1
    }

    fn majority(&self) -> usize {
        self.voters().len() / 2 + 1
    }

    fn has_uncommitted_voters(&self) -> bool {
        self.voters.last().is_some_and(|(at, _)| *at >= self.core.high_watermark())
    }

    /// A removed voter stands until its removal is committed, because it may have the longest log.
    fn may_stand(&self) -> bool {
        let was_voter = self.voters.iter().nth_back(1).is_some_and(|(_, ids)| ids.contains(&ME));
        self.voters().contains(&ME) || (was_voter && self.has_uncommitted_voters())
    }

    /// An epoch has one leader, so the walk announces no second one.
    fn may_be_led_by(&self, leader: NodeId, epoch: LeaderEpoch) -> bool {
        epoch != self.stored.epoch || self.stored.leader.is_none_or(|known| known == leader)
    }

    /// The role in which a voter waits for a leader.
    fn waiting(&self) -> Standing {
        self.stored.leader.map_or(Standing::Unattached, Standing::Follower)
    }

    /// Checks the effects of a step, and does what the driver does.
    fn carry_out(&mut self, effects: &[Effect], before: &QuorumState) -> Verdict {
        for effect in effects {
            match effect {
                Effect::Persist(state) => self.stored = state.clone(),
                Effect::Send { request: Request::Vote(VoteRequest { epoch, .. }), .. }
                | Effect::Respond { response: Response { epoch, .. }, .. } => {
                    require(*epoch <= self.stored.epoch, "an epoch is stored before it is told")?;
                }
                Effect::BecomeLeader { epoch, .. } => {
                    self.core.on_appended(self.core.log().end.plus(1), *epoch);
                }
                _ => {}
            }
        }

        let QuorumState { epoch, voted, .. } = self.core.state();
        expect(
            "the stored epoch and vote",
            (self.stored.epoch, self.stored.voted),
            (epoch, voted),
        )?;
        let keeps_vote = epoch > before.epoch || before.voted.is_none() || voted == before.voted;
        require(keeps_vote || self.stored.leader == Some(ME), "a vote stays for its epoch")
    }

    fn on_new_role(&mut self, before: Standing, effects: &[Effect]) -> Verdict {
        let standing = self.standing();
        let is_told = |id: &NodeId| {
            effects.iter().any(|effect| matches!(effect, Effect::Send { to, .. } if to == id))
        };
        let tells_all = self.voters().iter().all(|id| *id == ME || is_told(id));

        match standing {
            Standing::Prospective | Standing::Candidate | Standing::Leader => {
                require(tells_all, "each voter hears of an election, and of its winner")?;
            }
            Standing::Resigned if before == Standing::Leader && !effects.is_empty() => {
                require(tells_all, "each voter hears of a resignation")?;
            }
            _ => {}
        }
        if before == Standing::Leader && !effects.is_empty() && self.core.leader() != Some(ME) {
            require(effects.contains(&Effect::StopLeading), "a former leader fails its requests")?;
        }

        if standing == Standing::Leader {
            self.epoch_start = Offset(self.core.log().end.0 - 1);
            self.restart_wait = None;
            self.fetches.clear();
        }
        self.begin_round();
        self.has_leader = false;
        self.is_deserted = false;
        Ok(())
    }

    fn begin_round(&mut self) {
        self.granted = BTreeSet::from_iter(self.voters().get(&ME).copied());
        self.rejected.clear();
        self.quiet_since = self.now;
    }
}

/// The steps. Each returns the role that the core must have afterwards.
impl Quorum {
    fn pass(&mut self, time: Duration, effects: &mut Vec<Effect>) -> Result<Standing, String> {
        let before = self.standing();
        self.now = self.now.after(time);
        let is_due = self.core.wake_at().is_some_and(|at| at <= self.now);
        if is_due {
            self.core.on_tick(self.now, effects);
        }

        let quiet_for = self.now.since(self.quiet_since);
        let stands = if self.may_stand() { Standing::Prospective } else { Standing::Unattached };
        Ok(match before {
            Standing::Leader if self.has_lost_majority() => Standing::Resigned,
            Standing::Leader => before,
            Standing::Follower(_) if quiet_for >= OPTIONS.fetch_timeout => stands,
            Standing::Follower(_) if self.is_deserted => {
                let is_late = quiet_for >= OPTIONS.election_backoff_max;
                require(!is_late || self.standing() == stands, "a successor stands soon")?;
                if self.standing() == before { before } else { stands }
            }
            Standing::Follower(_) => before,
            _ if !is_due => {
                require(quiet_for < ELECTION_WAIT_MAX, "no voter waits for a leader for ever")?;
                before
            }
            Standing::Resigned => Standing::Unattached,
            // A voter that waits for the others after its start asks them again.
            Standing::Prospective if self.granted.len() >= self.majority() => {
                self.begin_round();
                before
            }
            Standing::Prospective => self.waiting(),
            Standing::Unattached | Standing::Candidate => {
                self.quiet_since = self.now;
                stands
            }
        })
    }

    /// A leader resigns when no majority has fetched for one and a half timeouts.
    fn has_lost_majority(&self) -> bool {
        let is_heard = |id: &&NodeId| {
            let heard_at = self.fetches.get(id).map_or(self.quiet_since, |(at, _)| *at);
            **id == ME || self.now.since(heard_at) < OPTIONS.fetch_timeout * 3 / 2
        };
        self.voters().iter().filter(is_heard).count() < self.majority()
    }

    fn ask(&mut self, vote: VoteRequest, effects: &mut Vec<Effect>) -> Result<Standing, String> {
        let before = self.standing();
        let own = self.core.log();
        self.core.on_vote_request(0, vote, Some(key(ME)), self.now, effects);

        let is_valid = vote.last_epoch.0 < vote.epoch.0 + i32::from(vote.pre_vote);
        let is_current = is_valid && vote.epoch >= self.stored.epoch;
        let is_new_epoch = is_current && vote.epoch > self.stored.epoch;
        let standing = if is_new_epoch { Standing::Unattached } else { before };

        // A pre-vote binds nobody, and is refused only for a leader that is known to work.
        let has_leader = !is_new_epoch && (before == Standing::Leader || self.has_leader);
        let is_free = is_new_epoch
            || (matches!(before, Standing::Unattached | Standing::Prospective)
                && self
                    .stored
                    .voted
                    .map_or(self.stored.leader.is_none(), |to| to == vote.candidate));
        let is_complete = (vote.last_epoch, vote.log_end) >= (own.last_epoch, own.end);
        let grants = is_current && is_complete && if vote.pre_vote { !has_leader } else { is_free };

        let is_grant = |effect: &Effect| match effect {
            Effect::Respond { response, .. } => {
                response.result == Ok(ResponseBody::Vote { granted: true })
            }
            _ => false,
        };
        expect("whether the vote is granted", effects.iter().any(is_grant), grants)?;
        if grants && !vote.pre_vote {
            expect("the vote", self.core.state().voted, Some(vote.candidate))?;
            require(effects.last().is_some_and(is_grant), "a vote is stored before it is told")?;

            // The candidate gets a whole timeout for its election.
            let rests_until = self.now.after(OPTIONS.election_timeout);
            require(self.core.wake_at() >= Some(rests_until), "a voter waits for its candidate")?;
            self.quiet_since = self.now;
        }

        // After a start only the longest log can win, so its voter does not wait for its timer.
        let is_ahead = self.restart_wait.is_some() && vote.pre_vote && !is_complete;
        if is_ahead && self.may_stand() && !has_leader && standing != Standing::Candidate {
            self.begin_round();
            return Ok(Standing::Prospective);
        }
        Ok(standing)
    }

    fn answer(
        &mut self,
        from: NodeId,
        is_granted: bool,
        is_current: bool,
        effects: &mut Vec<Effect>,
    ) -> Standing {
        let before = self.standing();
        let pre_vote = before == Standing::Prospective;
        let LogEnd { end: log_end, last_epoch, .. } = self.core.log();

        // An old answer is one of the last epoch, or of the pre-vote before this election.
        let mut vote = VoteRequest {
            candidate: key(ME),
            epoch: self.core.epoch(),
            log_end,
            last_epoch,
            pre_vote,
        };
        match (is_current, from.0 % 2) {
            (true, _) => {}
            (false, 0) => vote.epoch.0 -= 1,
            (false, _) => vote.pre_vote = !pre_vote,
        }
        self.core.on_vote_response(from, &vote, is_granted, self.now, effects);
        if !is_current || !self.voters().contains(&from) {
            return before;
        }

        if is_granted { &mut self.granted } else { &mut self.rejected }.insert(from);
        if !pre_vote {
            return if self.granted.len() >= self.majority() { Standing::Leader } else { before };
        }

        // The disk of a restarted voter may be an old copy, so it needs all voters for a while.
        if self.granted.union(&self.rejected).count() >= self.majority() {
            let now = self.now;
            self.restart_wait.take_if(|since| now.since(*since.get_or_insert(now)) >= RESTART_WAIT);
        }
        let needed =
            if self.restart_wait.is_some() { self.voters().len() } else { self.majority() };
        if self.granted.len() >= needed {
            Standing::Candidate
        } else if self.voters().len() - self.rejected.len() < self.majority() {
            self.waiting()
        } else {
            before
        }
    }

    fn announce(
        &mut self,
        leader: NodeId,
        epoch: LeaderEpoch,
        effects: &mut Vec<Effect>,
    ) -> Standing {
        let before = self.standing();
        let begin = BeginEpochRequest { epoch, leader, endpoints: vec![] };
        self.core.on_begin_epoch(0, begin, Some(key(ME)), self.now, effects);
        if epoch < self.stored.epoch {
            return before;
        }

        self.quiet_since = self.now;
        self.is_deserted = false;
        Standing::Follower(leader)
    }

    fn on_leader_resigned(&mut self, is_successor: bool, effects: &mut Vec<Effect>) -> Standing {
        let leader = self.core.leader().expect("it follows");
        let successors = Vec::from_iter(is_successor.then_some(key(ME)));
        let end = EndEpochRequest { epoch: self.core.epoch(), leader, successors };
        self.core.on_end_epoch(0, end, self.now, effects);

        self.has_leader = false;
        self.is_deserted |= is_successor;
        Standing::Follower(leader)
    }

    /// Appends a record. It changes a voter, if the last change is committed and two voters stay.
    fn append(&mut self, changed_voter: Option<NodeId>, effects: &mut Vec<Effect>) {
        let at = self.core.log().end;
        self.core.on_appended(at.plus(1), self.core.epoch());

        let voters = self.voters() ^ &BTreeSet::from_iter(changed_voter);
        if changed_voter.is_some() && voters.len() > 1 && !self.has_uncommitted_voters() {
            let record = ControlRecord::Voters(voter_set(&voters));
            self.voters.push((at, voters));
            self.core.on_control_record(at, record, self.now, effects);
        }
    }

    fn copy(
        &mut self,
        changed_voter: Option<NodeId>,
        is_committed: bool,
        effects: &mut Vec<Effect>,
    ) -> Result<Standing, String> {
        let before = self.standing();
        let LogEnd { end, durable_end, .. } = self.core.log();
        let Role::Follower { fetch: FetchState::Sent { id, .. }, .. } = *self.core.role() else {
            require(durable_end < end, "a follower fetches when its log is synced")?;
            return Ok(before);
        };

        self.append(changed_voter, effects);
        let committed = self.core.high_watermark().max(Offset(end.0 * i64::from(is_committed)));
        self.core.on_fetched(id, is_committed.then_some(end), self.now, effects);
        expect("the high watermark of a follower", self.core.high_watermark(), committed)?;

        let fetches = effects.iter().any(|effect| matches!(effect, Effect::Send { .. }));
        require(!fetches, "a fetch acknowledges only what is synced")?;
        self.quiet_since = self.now;
        self.has_leader = true;
        self.is_deserted = false;
        Ok(before)
    }

    fn write(
        &mut self,
        changed_voter: Option<NodeId>,
        effects: &mut Vec<Effect>,
    ) -> Result<Standing, String> {
        // A leader changes the voters only when it has committed a record of its own epoch.
        let committed = self.core.high_watermark();
        self.append(changed_voter.filter(|_| committed > self.epoch_start), effects);
        self.check_commit(committed, effects)
    }

    fn fetch(
        &mut self,
        by: NodeId,
        lacks: i64,
        effects: &mut Vec<Effect>,
    ) -> Result<Standing, String> {
        let offset = Offset(self.core.log().end.0 - lacks);
        self.fetches.insert(by, (self.now, offset));

        let epoch = self.core.epoch();
        let fetch = FetchRequest {
            id: 0,
            replica: key(by),
            epoch,
            offset,
            last_epoch: epoch,
            high_watermark: Offset(0),
        };
        self.as_leader(effects, |core, now, effects| {
            core.on_fetch(0, fetch, FetchCheck::Agrees, (now, 0), effects);
        })
    }

    /// Lets the core act. If it leads, it must commit what is due after that.
    fn as_leader(
        &mut self,
        effects: &mut Vec<Effect>,
        act: impl FnOnce(&mut Raft, Instant, &mut Vec<Effect>),
    ) -> Result<Standing, String> {
        let before = self.standing();
        let committed = self.core.high_watermark();
        act(&mut self.core, self.now, effects);

        if before == Standing::Leader { self.check_commit(committed, effects) } else { Ok(before) }
    }

    /// A leader commits what a majority has synced, from the first record of its epoch on.
    fn check_commit(&self, before: Offset, effects: &[Effect]) -> Result<Standing, String> {
        let acked = |id: &NodeId| match self.fetches.get(id) {
            _ if *id == ME => self.core.log().durable_end,
            fetched => fetched.map_or(Offset(0), |(_, end)| *end),
        };
        let mut ends = Vec::from_iter(self.voters().iter().map(acked));
        ends.sort();

        let on_majority = ends[ends.len() - self.majority()];
        let end = if on_majority > self.epoch_start { on_majority.max(before) } else { before };
        expect("the high watermark", self.core.high_watermark(), end)?;
        expect(
            "whether a commit is told",
            effects.contains(&Effect::Commit { end }),
            end > before,
        )?;

        // A removed leader leads until its removal is committed.
        let is_removed = !self.voters().contains(&ME) && !self.has_uncommitted_voters();
        Ok(if is_removed && end > before { Standing::Resigned } else { Standing::Leader })
    }

    fn restart(&mut self, waits: bool, effects: &mut Vec<Effect>) -> Standing {
        let mut control = ControlState::new(voter_set(&self.voters[0].1));
        for (at, voters) in &self.voters[1..] {
            control.add(*at, ControlRecord::Voters(voter_set(voters)));
        }

        let log = LogEnd { durable_end: self.core.log().end, ..self.core.log() };
        let committed = self.core.high_watermark();
        let seed = self.now.0.as_millis() as u64;
        self.core = Raft::new(key(ME), OPTIONS, control, log, committed, seed);
        self.core.wait_after_restart(if waits { RESTART_WAIT } else { Duration::ZERO });
        self.core.on_start(self.stored.clone(), self.now, effects);

        self.restart_wait = (waits && log.end > Offset(0)).then_some(None);
        self.begin_round();
        self.has_leader = false;
        self.is_deserted = false;

        // A former leader may have lost unsynced records, so it never leads that epoch again.
        let was_candidate = self.stored.voted == Some(key(ME)) && self.may_stand();
        match self.stored.leader {
            Some(ME) => Standing::Resigned,
            Some(leader) if self.voters().contains(&leader) => Standing::Follower(leader),
            None if was_candidate && self.restart_wait.is_none() => Standing::Candidate,
            _ => Standing::Unattached,
        }
    }
}
