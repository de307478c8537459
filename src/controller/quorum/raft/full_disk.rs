//! A replica with a full disk leaves the leadership to the others.
//!
//! It still votes, and it stands for election after a delay: the disks of the others may be full too, and
//! deleting a topic needs a leader.

use ottla_base::types::Instant;

use crate::quorum::raft::{Raft, Role};

/// How long a leader stays that was short of space at its election already, in fetch timeouts.
const FULL_LEADER_TERM: u32 = 30;
/// The head start of the other voters, in election timeouts.
const ELECTION_DELAY: u32 = 2;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DiskState {
    /// Since when there is no space but the reserve. The controller creates no partitions then.
    low_since: Option<Instant>,
    /// The first failed append since the last one that succeeded.
    failing_since: Option<Instant>,
    /// The end of the delay before this replica's next pre-vote.
    pub(super) deferred_until: Option<Instant>,
}

impl DiskState {
    pub(super) fn on_appended(&mut self) {
        self.failing_since = None;
    }
}

impl Raft {
    pub(crate) fn on_free_space(&mut self, has_free_space: bool, now: Instant) {
        self.disk.low_since = (!has_free_space).then(|| self.disk.low_since.unwrap_or(now));
    }

    /// To be called when an append has found no space, not even in the reserve.
    pub(crate) fn on_append_failed(&mut self, now: Instant) {
        self.disk.failing_since.get_or_insert(now);
    }

    /// Whether this leader has to resign because of its disk.
    pub(crate) fn is_full_for_too_long(&self, now: Instant) -> bool {
        self.full_disk_deadline().is_some_and(|at| now >= at)
    }

    pub(super) fn full_disk_deadline(&self) -> Option<Instant> {
        let Role::Leader { progress, .. } = &self.role else { return None };
        self.others().next()?;
        let (elected_at, timeout) = (progress.elected_at(), self.options.fetch_timeout);
        let failing = self.disk.failing_since.map(|since| since.max(elected_at).after(timeout));
        let low = self.disk.low_since.map(|since| match since <= elected_at {
            true => elected_at.after(timeout * FULL_LEADER_TERM),
            false => since.after(timeout),
        });
        failing.into_iter().chain(low).min()
    }

    /// Delays a pre-vote that is due, once. Returns whether it did.
    pub(super) fn defer_election(&mut self, now: Instant) -> bool {
        let is_full = self.disk.low_since.or(self.disk.failing_since).is_some();
        if !is_full || !self.may_stand() || self.others().next().is_none() {
            return false;
        }
        let (Role::Unattached { elect_at } | Role::Follower { elect_at, .. }) = &mut self.role
        else {
            return false;
        };
        if now < *elect_at || self.disk.deferred_until == Some(*elect_at) {
            return false;
        }
        *elect_at = now.after(self.options.election_timeout * ELECTION_DELAY);
        self.disk.deferred_until = Some(*elect_at);
        if let Role::Follower { has_fetched, .. } = &mut self.role {
            // The leader is silent, so the pre-votes of others are granted.
            *has_fetched = false;
        }
        true
    }
}
