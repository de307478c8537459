//! Elections: when to start one, whom to vote for, and when it is won or lost.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{Instant, LeaderEpoch, NodeId};

use crate::quorum::progress::Progress;
use crate::quorum::raft::messages::{Request, RequestError, ResponseBody, VoteRequest};
use crate::quorum::raft::{Effect, Raft, Role, VoteTally};
use crate::quorum::voters::ReplicaKey;

const BACKOFF_BASE_MS: u64 = 100;
/// So many elections in a row may fail by chance.
const QUICK_ROUNDS: i32 = 2;
const DOUBLINGS_MAX: i32 = 3;

impl Raft {
    /// Handles a vote request. `voter` is the intended receiver, if the request has it.
    pub fn on_vote_request(
        &mut self,
        request: u64,
        vote: VoteRequest,
        voter: Option<ReplicaKey>,
        now: Instant,
        effects: &mut Vec<Effect>,
    ) {
        let granted = self.vote(vote, voter, now, effects);
        self.respond(request, granted.map(|granted| ResponseBody::Vote { granted }), effects);
        self.stand_if_ahead(&vote, now, effects);
        self.check();
    }

    fn vote(
        &mut self,
        vote: VoteRequest,
        voter: Option<ReplicaKey>,
        now: Instant,
        effects: &mut Vec<Effect>,
    ) -> Result<bool, RequestError> {
        let VoteRequest { candidate, epoch, log_end, last_epoch, pre_vote } = vote;
        // In a pre-vote the sender has not raised its epoch yet, so its last record may be of this epoch.
        let too_new = if pre_vote { last_epoch > epoch } else { last_epoch >= epoch };
        if candidate.id.0 < 0 || log_end.0 < 0 || last_epoch.0 < 0 || too_new {
            return Err(RequestError::InvalidVote { candidate, last_epoch, log_end });
        }
        self.on_candidate_seen(&vote, now);
        if epoch < self.epoch {
            return Err(RequestError::FencedEpoch { theirs: epoch, ours: self.epoch });
        }
        if epoch > self.epoch {
            self.enter_epoch(epoch, None, now, effects);
        }
        self.check_addressee(epoch, voter)?;
        // The other process may be part of another majority. A later record shows that the election is over.
        if self.doubled_in(candidate.id).is_some_and(|doubled| last_epoch <= doubled) {
            return Ok(false);
        }
        if pre_vote {
            return Ok(self.would_grant(&vote) && self.may_support(&vote));
        }
        let granted = self.grants(&vote) && self.may_support(&vote);
        // A founder of the log has not forgotten anything of it.
        self.catch_up.take_if(|_| granted && log_end.0 == 0);
        if granted {
            if self.voted.is_none() {
                self.voted = Some(candidate);
                effects.push(Effect::Persist(self.state()));
            }
            let next = self.election_time(now);
            match &mut self.role {
                Role::Unattached { elect_at } | Role::Prospective { elect_at, .. } => {
                    *elect_at = next;
                }
                role => unreachable!("no vote is granted as {role:?}"),
            }
        }
        Ok(granted)
    }

    pub fn doubled_in(&self, voter: NodeId) -> Option<LeaderEpoch> {
        self.doubled_in.get(&voter).copied()
    }

    /// Handles the response of a voter.
    pub fn on_vote_response(
        &mut self,
        from: NodeId,
        vote: &VoteRequest,
        granted: bool,
        now: Instant,
        effects: &mut Vec<Effect>,
    ) {
        if vote.epoch != self.epoch || self.voters().get(from).is_none() {
            return;
        }
        let tally = match &mut self.role {
            Role::Prospective { tally, .. } if vote.pre_vote => tally,
            Role::Candidate { tally, .. } if !vote.pre_vote => tally,
            _ => return,
        };
        if granted {
            tally.granted.insert(from)
        } else {
            tally.rejected.insert(from)
        };
        self.count_votes(now, effects);
        self.check();
    }

    /// Handles a voter that is reachable and knows no pre-vote, as in Kafka 3. It counts as granting,
    /// and its real vote decides. But a replica that may have forgotten records takes a grant as
    /// proof that the voter has no longer log, so there it counts as rejecting.
    pub fn on_pre_vote_unsupported(
        &mut self,
        from: NodeId,
        vote: &VoteRequest,
        now: Instant,
        effects: &mut Vec<Effect>,
    ) {
        assert!(vote.pre_vote, "a real vote is never assumed");
        let trusts_own_log = self.catch_up.is_none() && self.restart.is_none();
        self.on_vote_response(from, vote, trusts_own_log, now, effects);
    }

    /// Whether this replica would vote for the sender in a real election. This is not binding.
    fn would_grant(&self, vote: &VoteRequest) -> bool {
        let has_leader = match self.role {
            Role::Leader { .. } => true,
            // A follower that has reached its leader does not support another election. One that has not
            // may do so. Otherwise replicas would keep referring each other to a dead leader.
            Role::Follower { has_fetched, .. } => has_fetched,
            _ => false,
        };
        !has_leader && self.is_up_to_date(vote)
    }

    /// Whether this replica votes for the candidate. A vote is repeated only if the candidate's log is
    /// still complete, because the candidate may have lost unsynced records since its first request.
    fn grants(&self, vote: &VoteRequest) -> bool {
        let is_free = match self.role {
            Role::Unattached { .. } | Role::Prospective { .. } => match self.voted {
                Some(voted) => voted.matches(vote.candidate),
                None => self.leader.is_none(),
            },
            Role::Leader { .. }
            | Role::Candidate { .. }
            | Role::Resigned { .. }
            | Role::Follower { .. } => false,
        };
        is_free && self.is_up_to_date(vote)
    }

    pub(super) fn is_up_to_date(&self, vote: &VoteRequest) -> bool {
        (vote.last_epoch, vote.log_end) >= (self.last_epoch_in_votes(), self.log.end)
    }

    /// Starts a pre-vote, to find out whether an election would be won.
    pub(super) fn start_pre_vote(&mut self, now: Instant, retries: u32, effects: &mut Vec<Effect>) {
        assert!(self.may_stand(), "an observer never stands");
        let (tally, elect_at) = (self.new_tally(), self.election_time(now));
        self.role = Role::Prospective { tally, elect_at, retries };
        self.request_votes(true, effects);
        self.count_votes(now, effects);
    }

    /// Starts an election: raises the epoch by one, and votes for itself.
    pub(super) fn start_election(&mut self, now: Instant, retries: u32, effects: &mut Vec<Effect>) {
        assert!(self.may_stand(), "an observer never stands");
        self.epoch = self.next_epoch();
        self.leader = None;
        self.leader_endpoints.clear();
        self.voted = Some(self.me);
        self.role = self.candidate(now, retries);
        effects.push(Effect::Persist(self.state()));
        self.request_votes(false, effects);
    }

    pub(super) fn candidate(&mut self, now: Instant, retries: u32) -> Role {
        let tally = self.new_tally();
        let elect_at = self.election_time(now);
        Role::Candidate { tally, elect_at, retries, lost: false }
    }

    /// The factor for the timeouts of an election. A vote takes three durable writes in a row, so on slow disks each
    /// round would end too early. It grows with the epochs that have passed without a record.
    pub fn patience(&self) -> u32 {
        let rounds = self.epoch.0.saturating_sub(self.log.last_epoch.0);
        1 << (rounds - QUICK_ROUNDS).clamp(0, DOUBLINGS_MAX)
    }

    /// Every voter votes for itself.
    fn new_tally(&self) -> VoteTally {
        let granted = self.is_voter().then_some(self.me.id).into_iter().cold_collect();
        VoteTally { granted, ..VoteTally::default() }
    }

    pub(super) fn count_votes(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let majority = self.voters().majority();
        let rejections_max = self.voters().len() - majority;
        self.advance_restart_wait(now);
        // The own vote of a replica that may have forgotten records proves nothing.
        let needs_all = self.catch_up.is_some() || self.restart.is_some();
        let pre_votes_min = if needs_all { self.voters().len() } else { majority };
        // On slow disks, the loser's early retry would depose each winner before that can announce itself.
        let retries_early = self.patience() == 1;
        match &mut self.role {
            Role::Prospective { tally, retries, .. } => {
                let (won, retries) = (tally.granted.len() >= pre_votes_min, *retries);
                if won {
                    self.start_election(now, retries, effects);
                    self.count_votes(now, effects);
                } else if tally.rejected.len() > rejections_max {
                    self.on_pre_vote_lost(now, effects);
                }
            }
            Role::Candidate { tally, elect_at, retries, lost } => {
                if tally.granted.len() >= majority {
                    let granting = tally.granted.iter().copied().collect();
                    self.become_leader(granting, now, effects);
                } else if tally.rejected.len() > rejections_max && !*lost && retries_early {
                    *lost = true;
                    let (retries, latest) = (*retries, *elect_at);
                    let again = now.after(self.backoff(retries)).min(latest);
                    if let Role::Candidate { elect_at, .. } = &mut self.role {
                        *elect_at = again;
                    }
                }
            }
            _ => {}
        }
    }

    /// Handles a lost pre-vote: returns to the leader that others still reach, or waits for one.
    pub(super) fn on_pre_vote_lost(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        match self.leader {
            Some(leader) => self.follow(leader, now, effects),
            None => self.role = Role::Unattached { elect_at: self.election_time(now) },
        }
    }

    fn become_leader(&mut self, granting: Vec<NodeId>, now: Instant, effects: &mut Vec<Effect>) {
        assert!(self.log.last_epoch < self.epoch, "an epoch is led once");
        self.leader = Some(self.me.id);
        self.catch_up = None;
        self.restart = None;
        self.voted = None;
        self.role = Role::Leader {
            progress: Progress::new(self.log.end, now),
            announce_at: now.after(self.options.fetch_timeout / 2),
            described: BTreeMap::new(),
        };
        // A sole voter has told nobody of its vote, so one write of the file is enough.
        effects.pop_if(|last| matches!(last, Effect::Persist(_)));
        effects.push(Effect::Persist(self.state()));
        effects.push(Effect::BecomeLeader { epoch: self.epoch, granting });
        let others: Vec<NodeId> = self.others().map(|voter| voter.id).collect();
        self.announce(&others, effects);
    }

    pub(super) fn request_votes(&self, pre_vote: bool, effects: &mut Vec<Effect>) {
        let vote = VoteRequest {
            candidate: self.me,
            epoch: self.epoch,
            log_end: self.log.end,
            last_epoch: self.last_epoch_in_votes(),
            pre_vote,
        };
        for voter in self.others() {
            effects.push(Effect::Send { to: voter.id, request: Request::Vote(vote) });
        }
    }

    fn backoff(&mut self, retries: u32) -> Duration {
        let spread = (1u64 << retries.min(16)) as f64 * self.random_fraction();
        let wait = Duration::from_millis(BACKOFF_BASE_MS * (spread as u64 + 1));
        wait.min(self.options.election_backoff_max)
    }
}
