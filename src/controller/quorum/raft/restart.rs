//! A voter that has restarted may have an old copy of its disk, and cannot tell.
//!
//! With a voter that is behind it would make a majority that lacks committed records. So until it is current, it
//! stands only if all voters have granted its pre-vote, or one that has kept running, or when it has waited long
//! enough for the others to boot.

use std::time::Duration;

use ottla_base::types::{Instant, NodeId, Offset};

use crate::quorum::raft::messages::VoteRequest;
use crate::quorum::raft::{Effect, Raft, Role};

/// Pre-votes per election timeout during the wait, so that it ends soon after the last voter has started.
const POLLS_PER_TIMEOUT: u32 = 4;

#[derive(Clone, Debug)]
pub(super) struct RestartWait {
    limit: Duration,
    /// When a majority first answered.
    since: Option<Instant>,
}

impl Raft {
    /// To be called before the start. An empty log has the rules of `catch_up`.
    pub fn wait_after_restart(&mut self, limit: Duration) {
        let waits = !limit.is_zero() && self.log.end > Offset(0) && !self.voters().is_only(self.me);
        self.restart = waits.then_some(RestartWait { limit, since: None });
    }

    /// To be called when this replica is current, or a voter that has kept running has granted its pre-vote.
    pub fn end_restart_wait(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        if self.restart.take().is_some() {
            self.count_votes(now, effects);
        }
    }

    pub fn waits_after_restart(&self) -> bool {
        self.restart.is_some()
    }

    /// The voters without which a pre-vote that has a majority is not won yet.
    pub(crate) fn awaited_after_restart(&self) -> Vec<NodeId> {
        match &self.role {
            Role::Prospective { tally, .. }
                if self.restart.is_some() && tally.granted.len() >= self.voters().majority() =>
            {
                self.others()
                    .map(|voter| voter.id)
                    .filter(|id| !tally.granted.contains(id))
                    .collect()
            }
            _ => Vec::new(),
        }
    }

    /// To be called before the pre-votes are counted.
    pub(super) fn advance_restart_wait(&mut self, now: Instant) {
        let majority = self.voters().majority();
        let (Some(wait), Role::Prospective { tally, elect_at, .. }) =
            (&mut self.restart, &mut self.role)
        else {
            return;
        };
        if tally.granted.union(&tally.rejected).count() < majority {
            return;
        }

        if now.since(*wait.since.get_or_insert(now)) >= wait.limit {
            self.restart = None;
        } else if tally.granted.len() >= majority {
            *elect_at = now.after(self.options.election_timeout / POLLS_PER_TIMEOUT).min(*elect_at);
        }
    }

    /// Only the longest log can win all pre-votes, so its replica does not wait for its own timer.
    pub(super) fn stand_if_ahead(
        &mut self,
        vote: &VoteRequest,
        now: Instant,
        effects: &mut Vec<Effect>,
    ) {
        if self.restart.is_none() || !vote.pre_vote || self.is_up_to_date(vote) || !self.may_stand()
        {
            return;
        }

        match self.role {
            Role::Leader { .. }
            | Role::Candidate { .. }
            | Role::Follower { has_fetched: true, .. } => return,
            // It must not vote in the epoch that it has led.
            Role::Resigned { .. } => self.enter_epoch(self.next_epoch(), None, now, effects),
            Role::Unattached { .. } | Role::Prospective { .. } | Role::Follower { .. } => {}
        }
        self.start_pre_vote(now, 0, effects);
    }
}
