//! What members of a group may be told, whoever of them is asked.
//!
//! One group, whose members commit numbers that only grow, on partitions that the leader shares out.

use std::collections::BTreeMap;

use super::{Invariant, Violation};

type Verdict = Result<(), Violation>;

#[derive(Default)]
pub struct GroupChecker {
    /// The newest generation whose assignment anybody received. One that was only joined may be lost with its
    /// coordinator, and the one before it goes on.
    generation: i32,
    owners: BTreeMap<(i32, u32), String>,
    offsets: BTreeMap<u32, CommittedOffset>,
}

#[derive(Default)]
struct CommittedOffset {
    /// The largest that anybody sent.
    sent: i64,
    /// The largest that was acknowledged.
    acked: i64,
    /// When the commit of `acked` was sent.
    acked_sent_at: u64,
    /// Sent, and nobody knows what became of them: one may still replace a larger number.
    in_doubt: Vec<i64>,
}

/// What was known when a request was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Known {
    generation: i32,
    acked: i64,
    /// When the acknowledged commit was sent. An expiry since then may have taken it.
    pub acked_sent_at: u64,
}

impl GroupChecker {
    pub fn on_assigned(&mut self, generation: i32, member: &str, partitions: &[u32]) -> Verdict {
        self.generation = self.generation.max(generation);
        for &partition in partitions {
            let owner = self.owners.entry((generation, partition)).or_insert(member.to_string());
            if owner != member {
                let evidence = format!(
                    "partition {partition} is {owner}'s and {member}'s in generation {generation}"
                );
                return Err(Violation::new(Invariant::SingleOwner, evidence));
            }
        }
        Ok(())
    }

    /// An empty group without offsets expires, and its successor begins with generation 1 again.
    pub fn has_offsets(&self) -> bool {
        self.offsets.values().any(|offset| offset.acked > 0)
    }

    pub fn known(&self, partition: u32) -> Known {
        let offset = self.offsets.get(&partition);
        let acked = offset.map_or(0, |offset| offset.acked);
        let acked_sent_at = offset.map_or(0, |offset| offset.acked_sent_at);
        Known { generation: self.generation, acked, acked_sent_at }
    }

    /// A commit that was sent `at` that time of the run is acknowledged.
    pub fn on_commit_sent_at(&mut self, partition: u32, at: u64) {
        let committed = self.offsets.entry(partition).or_default();
        committed.acked_sent_at = committed.acked_sent_at.max(at);
    }

    /// The group has expired, so its generations begin again.
    pub fn forget_generations(&mut self) {
        self.generation = 0;
        self.owners.clear();
    }

    /// The number to commit next.
    pub fn next_offset(&mut self, partition: u32) -> i64 {
        let offset = self.offsets.entry(partition).or_default();
        offset.sent += 1;
        offset.sent
    }

    pub fn on_commit_in_doubt(&mut self, partition: u32, offset: i64) {
        self.offsets.entry(partition).or_default().in_doubt.push(offset);
    }

    /// A commit by a member of `generation` was acknowledged.
    pub fn on_committed(
        &mut self,
        known: Known,
        generation: i32,
        partition: u32,
        offset: i64,
    ) -> Verdict {
        if generation < known.generation {
            let evidence = format!(
                "a commit by generation {generation} was taken after {} had begun",
                known.generation
            );
            return Err(Violation::new(Invariant::OldGenerationFenced, evidence));
        }
        let committed = self.offsets.entry(partition).or_default();
        committed.acked = committed.acked.max(offset);
        Ok(())
    }

    /// `offset` -1: there is none.
    pub fn on_fetched(&mut self, known: Known, partition: u32, offset: i64) -> Verdict {
        let committed = self.offsets.entry(partition).or_default();
        let is_old = offset.max(0) < known.acked && !committed.in_doubt.contains(&offset);
        if is_old || offset > committed.sent {
            let evidence = format!(
                "partition {partition} is at {offset}: {} was acknowledged before, {} sent at most",
                known.acked, committed.sent
            );
            return Err(Violation::new(Invariant::CommittedOffsetKept, evidence));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn broken(verdict: Verdict) -> Option<Invariant> {
        verdict.err().map(|violation| violation.invariant)
    }

    #[test]
    fn a_partition_has_one_owner_in_a_generation() {
        let mut group = GroupChecker::default();
        assert_eq!(broken(group.on_assigned(1, "a", &[0, 1])), None);
        assert_eq!(broken(group.on_assigned(1, "a", &[0])), None);
        assert_eq!(broken(group.on_assigned(2, "b", &[0])), None);
        assert_eq!(broken(group.on_assigned(1, "b", &[1])), Some(Invariant::SingleOwner));
    }

    #[test]
    fn who_was_replaced_commits_no_more() {
        let mut group = GroupChecker::default();
        assert_eq!(broken(group.on_assigned(3, "a", &[0])), None);
        let known = group.known(0);
        assert_eq!(broken(group.on_assigned(4, "b", &[0])), None);
        let offset = group.next_offset(0);
        assert_eq!(broken(group.on_committed(known, 3, 0, offset)), None, "it was on its way");
        let known = group.known(0);
        assert_eq!(
            broken(group.on_committed(known, 3, 0, offset)),
            Some(Invariant::OldGenerationFenced)
        );
    }

    #[test]
    fn a_committed_offset_stays() {
        let mut group = GroupChecker::default();
        assert_eq!(broken(group.on_fetched(group.known(0), 0, -1)), None);
        let before = group.known(0);
        let (first, second) = (group.next_offset(0), group.next_offset(0));
        assert_eq!(broken(group.on_committed(before, 1, 0, first)), None);
        group.on_commit_in_doubt(0, second);
        assert_eq!(broken(group.on_fetched(before, 0, -1)), None, "asked before the commit");
        let known = group.known(0);
        assert_eq!(broken(group.on_fetched(known, 0, second)), None, "it may have been taken");
        assert_eq!(broken(group.on_fetched(known, 0, -1)), Some(Invariant::CommittedOffsetKept));
        assert_eq!(broken(group.on_fetched(known, 0, 3)), Some(Invariant::CommittedOffsetKept));
    }
}
