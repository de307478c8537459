//! What clients may have lost to expiry. In a plan with `lifetimes`, that is only what
//! `invariants/expiry` has found to be due.

use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use ottla_sim_invariants::Violation;
use ottla_sim_invariants::expiry::{Expiries, Written};
use ottla_sim_invariants::groups::Known;

use super::{Workload, committer, inspect, member, operator, reuse};

impl Workload {
    pub fn expiries(&self) -> MutexGuard<'_, Expiries> {
        // A run that has failed still reports its coverage.
        self.expiries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A group coordinator has written a batch that deletes something.
    pub fn on_group_deletions(&self, written: &Written) -> Result<(), Violation> {
        let mut expiries = self.expiries();
        expiries.on_group_batch(written, is_administered)?;

        if expiries.has_group_ended(member::GROUP, written.at) {
            self.group().forget_generations();
        }
        Ok(())
    }

    pub fn on_unjudged_deletion(&self, at: u64) {
        self.expiries().on_unjudged_deletion(at);
        self.group().forget_generations();
    }

    /// The time of the run with its leaps, by which sessions and transactions end.
    pub(super) fn elapsed(&self) -> Duration {
        Duration::from_nanos(self.now()) + self.harness.leaped()
    }

    /// Whether expiry explains that a member has `found` no offset for the first topic.
    pub(super) fn has_expired(
        &self,
        group: &str,
        partition: u32,
        found: i64,
        known: Known,
    ) -> bool {
        let topic = &self.plan.topics[0].name;
        found < 0
            && self.expiries().has_offset_expired(group, topic, partition, known.acked_sent_at)
    }

    /// Whether a group may have been deleted, because it was empty and had no offsets.
    pub(super) fn may_have_lost_group(&self, group: &str, has_offsets: bool) -> bool {
        if self.plan.lifetimes.is_some() {
            return self.expiries().has_group_ended(group, 0);
        }

        // A node's clock may be a little fast.
        let interval_ms = self.plan.options.get("offsets.retention.check.interval.ms");
        let interval_ms = interval_ms.and_then(|text| text.parse().ok()).unwrap_or(600_000);
        !has_offsets && self.elapsed() >= Duration::from_millis(interval_ms) * 9 / 10
    }

    /// Whether a classic generation that was joined `since` then is of the present group.
    pub(super) fn knows_generations(&self, since: u64) -> bool {
        if self.plan.lifetimes.is_some() {
            return !self.expiries().has_group_ended(member::GROUP, since);
        }

        let has_offsets = self.group().has_offsets();
        !self.may_have_lost_group(member::GROUP, has_offsets)
    }
}

/// Whether a client deletes offsets of this group.
fn is_administered(group: &str) -> bool {
    group == committer::GROUP
        || reuse::NAMES.contains(&group)
        || group.starts_with(inspect::group::PREFIX)
        || group.starts_with(operator::CASE_PREFIX)
}
