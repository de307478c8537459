//! Who has each partition of a group whose coordinator assigns them, by what the members were told
//! (`SingleOwner`).
//!
//! A member has a partition from the response that gives it until the request that says it gave it up. While
//! its session cannot be over, nobody else may get it. The next coordinator begins all sessions again, so only a
//! former one has an excuse: what it says extends no session, and may be old.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_base::types::TopicIdPartition;
use ottla_base::types::cold::ColdCollect;

use super::{Invariant, Violation};

#[derive(Default)]
pub struct AssignmentChecker {
    holders: BTreeMap<String, Holder>,
    /// The node that answered last.
    coordinator: i32,
    /// All partitions of a topic had owners at some moment after the faults.
    is_complete: bool,
}

#[derive(Default)]
struct Holder {
    partitions: BTreeSet<TopicIdPartition>,
    /// Its session lasts so long at least.
    until: Duration,
}

impl AssignmentChecker {
    /// For real processes, where nobody knows which node is a former coordinator.
    pub fn on_coordinator(&mut self, node: i32) {
        if std::mem::replace(&mut self.coordinator, node) != node {
            self.holders.values_mut().for_each(|holder| holder.until = Duration::ZERO);
        }
    }

    /// A response came to what `member` has sent at `sent`. `assigned`: all that it has from now on, or
    /// `None` when nothing changed. A former coordinator gives no `session`.
    pub fn on_response(
        &mut self,
        member: &str,
        assigned: Option<&BTreeSet<TopicIdPartition>>,
        (sent, now): (Duration, Duration),
        session: Option<Duration>,
    ) -> Result<(), Violation> {
        let holder = self.holders.entry(member.to_string()).or_default();
        holder.until = session.map_or(holder.until, |session| sent + session * 9 / 10);
        let Some(assigned) = assigned else { return Ok(()) };
        let new: BTreeSet<TopicIdPartition> =
            assigned.difference(&holder.partitions).copied().cold_collect();
        // It has what it is to give up until it says that it did.
        holder.partitions.extend(&new);

        // A response that took a whole session may be older than the end of that session, and than
        // what the others have got since.
        if holder.until <= now {
            return Ok(());
        }

        for (other, holder) in &self.holders {
            let taken = holder.partitions.intersection(&new).next();
            if let Some((topic, partition)) = taken
                && session.is_some()
                && other != member
                && holder.until > now
            {
                let evidence = format!(
                    "partition {partition} of {topic} is given to {member} at {now:?}; {other} has \
                     it, and its session lasts until {:?} at least",
                    holder.until
                );
                return Err(Violation::new(Invariant::SingleOwner, evidence));
            }
        }
        Ok(())
    }

    /// It is about to say that it has these and no others.
    pub fn on_owned(&mut self, member: &str, owned: &BTreeSet<TopicIdPartition>) {
        if let Some(holder) = self.holders.get_mut(member) {
            holder.partitions.retain(|partition| owned.contains(partition));
        }
    }

    /// It leaves, or learned that it is no member any more.
    pub fn on_gone(&mut self, member: &str) {
        self.holders.remove(member);
    }

    /// Whether somebody has each of the partitions, or had them before.
    pub fn is_complete(&mut self, mut partitions: impl Iterator<Item = TopicIdPartition>) -> bool {
        let is_held = |partition: TopicIdPartition| {
            self.holders.values().any(|holder| holder.partitions.contains(&partition))
        };
        self.is_complete = self.is_complete || partitions.all(is_held);
        self.is_complete
    }
}

#[cfg(test)]
mod tests {
    use ottla_base::types::TopicId;

    use super::*;

    const SESSION: Duration = Duration::from_secs(10);

    fn set(partitions: &[i32]) -> BTreeSet<TopicIdPartition> {
        partitions.iter().map(|&partition| (TopicId([7; 16]), partition)).collect()
    }

    fn gives(checker: &mut AssignmentChecker, to: &str, partitions: &[i32], at: u64) -> bool {
        let at = Duration::from_secs(at);
        checker.on_response(to, Some(&set(partitions)), (at, at), Some(SESSION)).is_ok()
    }

    #[test]
    fn a_partition_goes_on_when_it_was_given_up() {
        let mut checker = AssignmentChecker::default();
        assert!(gives(&mut checker, "a", &[0, 1], 0));
        assert!(gives(&mut checker, "a", &[0], 1), "it is to give one up");
        assert!(!gives(&mut checker, "b", &[1], 2), "it has not said so");
        let mut checker = AssignmentChecker::default();
        assert!(gives(&mut checker, "a", &[0, 1], 0));
        checker.on_owned("a", &set(&[0]));
        assert!(gives(&mut checker, "b", &[1], 2));
        assert!(!checker.is_complete(set(&[0, 1, 2]).into_iter()));
        assert!(checker.is_complete(set(&[0, 1]).into_iter()));
    }

    #[test]
    fn a_former_coordinator_extends_no_session_and_ends_none() {
        let mut checker = AssignmentChecker::default();
        assert!(gives(&mut checker, "a", &[0, 1], 0));
        let at = Duration::from_secs(5);
        for member in ["a", "b"] {
            assert!(checker.on_response(member, Some(&set(&[0])), (at, at), None).is_ok());
        }
        assert!(!gives(&mut checker, "c", &[1], 6));
        assert!(gives(&mut checker, "d", &[0], 10));
    }

    #[test]
    fn a_response_that_took_a_whole_session_is_judged_alike_before_and_after_the_next_one() {
        let late = |checker: &mut AssignmentChecker, at| {
            let times = (Duration::ZERO, Duration::from_secs(at));
            checker.on_response("late", Some(&set(&[0])), times, Some(SESSION)).is_ok()
        };

        let mut checker = AssignmentChecker::default();
        assert!(late(&mut checker, 11) && gives(&mut checker, "next", &[0], 11));
        let mut checker = AssignmentChecker::default();
        assert!(gives(&mut checker, "next", &[0], 11) && late(&mut checker, 11));

        let mut checker = AssignmentChecker::default();
        assert!(gives(&mut checker, "next", &[0], 8));
        assert!(!late(&mut checker, 8), "its session cannot be over");
    }

    #[test]
    fn who_is_silent_for_a_session_loses_what_it_had() {
        let mut checker = AssignmentChecker::default();
        assert!(gives(&mut checker, "a", &[0], 0));
        assert!(gives(&mut checker, "b", &[0], 10));
        checker.on_gone("b");
        assert!(gives(&mut checker, "c", &[0], 11));
    }
}
