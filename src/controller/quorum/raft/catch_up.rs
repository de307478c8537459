//! A voter that started with an empty log. It is new, or it has lost its disk, and it cannot tell which.
//!
//! If it has lost its disk, a record that it helped to commit may be on one other voter only. So until it has
//! all committed records again, it supports a candidate only when it has seen the logs of all other voters, and
//! none is ahead of the candidate's. Without a leader each voter asks for pre-votes, which tell of its log.
//! Voters that have seen only empty logs found a new cluster.

use std::collections::BTreeMap;

use ottla_base::types::{Instant, LeaderEpoch, NodeId, Offset};

use crate::quorum::raft::messages::VoteRequest;
use crate::quorum::raft::{Effect, Raft, Role};

#[derive(Clone, Debug, Default)]
pub(super) struct CatchUp {
    /// The last epoch and the end of each other voter's log, from its latest vote request.
    logs: BTreeMap<NodeId, (LeaderEpoch, Offset)>,
    /// When a candidate with records first asked, since this replica last had a leader.
    waiting_since: Option<Instant>,
    /// The voters that were not seen are given up.
    is_wait_over: bool,
    /// The first high watermark that a leader told. All that this replica may have acknowledged is below.
    target: Option<Offset>,
}

impl Raft {
    /// The voters whose logs this replica must see before it votes, and since when it waits for them.
    pub(crate) fn awaited_voters(&self) -> Option<(Vec<NodeId>, Instant)> {
        let catch_up = self.catch_up.as_ref().filter(|catch_up| !catch_up.is_wait_over)?;
        let (unseen, since) = (self.unseen_voters(catch_up), catch_up.waiting_since?);
        (!unseen.is_empty()).then_some((unseen, since))
    }

    /// Gives up the awaited voters. Records that only they have may be lost.
    pub(crate) fn end_wait_for_voters(&mut self) {
        if let Some(catch_up) = &mut self.catch_up {
            catch_up.is_wait_over = true;
        }
    }

    fn unseen_voters(&self, catch_up: &CatchUp) -> Vec<NodeId> {
        self.others().map(|voter| voter.id).filter(|id| !catch_up.logs.contains_key(id)).collect()
    }

    pub(super) fn on_candidate_seen(&mut self, vote: &VoteRequest, now: Instant) {
        let is_voter = self.control.voters().contains(vote.candidate);
        if let Some(catch_up) = self.catch_up.as_mut().filter(|_| is_voter) {
            catch_up.logs.insert(vote.candidate.id, (vote.last_epoch, vote.log_end));
            if vote.log_end > Offset(0) {
                catch_up.waiting_since.get_or_insert(now);
            }
        }
    }

    /// Whether a vote for this candidate is safe, even if this replica has forgotten records.
    pub(super) fn may_support(&self, vote: &VoteRequest) -> bool {
        let Some(catch_up) = &self.catch_up else { return true };
        let is_best = catch_up.logs.values().all(|log| (vote.last_epoch, vote.log_end) >= *log);
        let founds = vote.log_end == Offset(0);
        is_best && (founds || catch_up.is_wait_over || self.unseen_voters(catch_up).is_empty())
    }

    /// Whether a pre-vote that is over has shown a majority of empty logs, and no other log. It is not won
    /// earlier, because the answer of a voter with records may be the slowest.
    pub(super) fn may_found_with_majority(&self) -> bool {
        let (Some(catch_up), Role::Prospective { tally, .. }) = (&self.catch_up, &self.role) else {
            return false;
        };
        let mut ends = catch_up.logs.values().map(|(_, end)| *end).chain([self.log.end]);
        ends.all(|end| end == Offset(0))
            && tally.rejected.is_empty()
            && tally.granted.len() >= self.voters().majority()
    }

    pub(super) fn on_catch_up_target(
        &mut self,
        high_watermark: Option<Offset>,
        effects: &mut Vec<Effect>,
    ) {
        if let Some(catch_up) = &mut self.catch_up {
            (catch_up.target, catch_up.waiting_since) = (catch_up.target.or(high_watermark), None);
        }
        self.finish_catch_up(effects);
    }

    pub(super) fn finish_catch_up(&mut self, effects: &mut Vec<Effect>) {
        let durable_end = self.log.durable_end;
        let is_done = |it: &mut CatchUp| it.target.is_some_and(|target| durable_end >= target);
        if self.catch_up.take_if(is_done).is_some() {
            effects.push(Effect::Persist(self.state()));
        }
    }
}
