//! How one member gets from the partitions or tasks that it has to those that it should have.
//!
//! It gives up first. Only when its client no longer reports a partition, another member may have it,
//! and only then it gets new ones itself. So no partition has two owners.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{TopicId, TopicIdPartition};

pub type PartitionSet = BTreeSet<TopicIdPartition>;

/// Partitions of a member, each with the epoch in which it got it.
pub type Assigned<U = TopicIdPartition> = BTreeMap<U, i32>;

/// The epoch of a static member that will be back soon.
pub const LEFT_FOR_A_WHILE: i32 = -2;

/// With the numbers that the log has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MemberState {
    #[default]
    Stable = 0,
    /// Its client has partitions that it is to give up.
    UnrevokedPartitions = 1,
    /// Other members have partitions that it is to get.
    UnreleasedPartitions = 2,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CurrentAssignment<U = TopicIdPartition> {
    /// That of the target which it has reached, as far as others let it.
    pub epoch: i32,
    /// A client whose last response was lost still sends this one.
    pub previous_epoch: i32,
    pub state: MemberState,
    /// What the client is told to have.
    pub assigned: Assigned<U>,
    /// What it is to give up, and may still have.
    pub revoking: Assigned<U>,
}

impl MemberState {
    pub fn from_number(number: i8) -> MemberState {
        match number {
            1 => MemberState::UnrevokedPartitions,
            2 => MemberState::UnreleasedPartitions,
            _ => MemberState::Stable,
        }
    }
}

impl<U> Default for CurrentAssignment<U> {
    fn default() -> Self {
        let (assigned, revoking) = (Assigned::new(), Assigned::new());
        CurrentAssignment {
            epoch: 0,
            previous_epoch: 0,
            state: MemberState::Stable,
            assigned,
            revoking,
        }
    }
}

impl<U: Clone + Ord> CurrentAssignment<U> {
    /// The next step towards `target`. `owned`: what the client says it has; `None` when it does not say.
    #[must_use]
    pub fn next(
        &self,
        epoch: i32,
        target: &BTreeSet<U>,
        owned: Option<&BTreeSet<U>>,
        is_free: impl Fn(&U) -> bool,
    ) -> Self {
        let may_own = |revoked: &Assigned<U>| {
            owned.is_none_or(|owned| revoked.keys().any(|partition| owned.contains(partition)))
        };
        let is_there = self.epoch == epoch && self.assigned.keys().all(|it| target.contains(it));
        match self.state {
            MemberState::Stable if is_there => return self.clone(),
            MemberState::UnrevokedPartitions if may_own(&self.revoking) => return self.clone(),
            _ => {}
        }
        let (mut assigned, revoking): (Assigned<U>, Assigned<U>) = self
            .assigned
            .iter()
            .map(|(it, &since)| (it.clone(), since))
            .partition(|(it, _)| target.contains(it));
        let previous_epoch = self.epoch;
        if !revoking.is_empty() && may_own(&revoking) {
            let state = MemberState::UnrevokedPartitions;
            return CurrentAssignment {
                epoch: self.epoch,
                previous_epoch,
                state,
                assigned,
                revoking,
            };
        }
        let missing = target.iter().filter(|it| !assigned.contains_key(it));
        let (free, taken): (Vec<_>, Vec<_>) = missing.partition(|it| is_free(it));
        let state = match taken.is_empty() {
            true => MemberState::Stable,
            false => MemberState::UnreleasedPartitions,
        };
        assigned.extend(free.into_iter().map(|it| (it.clone(), epoch)));
        let next =
            CurrentAssignment { epoch, previous_epoch, state, assigned, revoking: Assigned::new() };
        // That alone is not worth a record.
        let is_same =
            CurrentAssignment { previous_epoch: self.previous_epoch, ..next.clone() } == *self;
        if is_same { self.clone() } else { next }
    }

    /// Whether it has all that the target of `epoch` gives it.
    pub fn has_reached(&self, epoch: i32) -> bool {
        self.state == MemberState::Stable && self.epoch == epoch
    }

    /// All that no other member may have.
    pub fn held(&self) -> impl Iterator<Item = &U> {
        self.assigned.keys().chain(self.revoking.keys())
    }

    /// The epoch in which it got something that it still holds.
    pub fn held_since(&self, unit: &U) -> Option<i32> {
        self.assigned.get(unit).or(self.revoking.get(unit)).copied()
    }

    /// A static member goes, or another one takes its place: what it commits from now on counts as of the
    /// beginning.
    #[must_use]
    pub fn at_epoch(&self, epoch: i32) -> Self {
        CurrentAssignment {
            epoch,
            previous_epoch: 0,
            state: MemberState::Stable,
            assigned: self.assigned.keys().map(|it| (it.clone(), 0)).cold_collect(),
            revoking: Assigned::new(),
        }
    }
}

/// Each topic with its partitions, as messages name them.
pub fn by_topic<'a>(
    partitions: impl IntoIterator<Item = &'a TopicIdPartition>,
) -> BTreeMap<TopicId, Vec<i32>> {
    let mut topics: BTreeMap<TopicId, Vec<i32>> = BTreeMap::new();
    for &(topic, index) in partitions {
        topics.entry(topic).or_default().push(index);
    }
    topics
}

/// The partitions that a request names.
pub fn partition_set<'a>(
    topics: impl IntoIterator<Item = (TopicId, &'a Vec<i32>)>,
) -> BTreeSet<TopicIdPartition> {
    let topics = topics.into_iter();
    topics
        .flat_map(|(topic, partitions)| partitions.iter().map(move |&i| (topic, i)))
        .cold_collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOPIC: TopicId = TopicId([7; 16]);

    fn set(partitions: &[i32]) -> PartitionSet {
        partitions.iter().map(|&index| (TOPIC, index)).collect()
    }

    fn at(epoch: i32, assigned: &[i32]) -> CurrentAssignment {
        let assigned = assigned.iter().map(|&index| ((TOPIC, index), epoch)).collect();
        CurrentAssignment { epoch, previous_epoch: epoch, assigned, ..CurrentAssignment::default() }
    }

    #[test]
    fn a_member_gives_up_before_it_gets_more() {
        let begun = at(2, &[0, 1]).next(3, &set(&[1, 2]), None, |_| true);
        assert_eq!((begun.epoch, begun.state), (2, MemberState::UnrevokedPartitions));
        assert_eq!((begun.assigned.len(), begun.revoking.len()), (1, 1));
        let still = begun.next(3, &set(&[1, 2]), Some(&set(&[0, 1])), |_| true);
        assert_eq!(still, begun, "its client has it still");
        let done = begun.next(3, &set(&[1, 2]), Some(&set(&[1])), |_| true);
        assert_eq!((done.epoch, done.state), (3, MemberState::Stable));
        assert_eq!(done.assigned, Assigned::from([((TOPIC, 1), 2), ((TOPIC, 2), 3)]));
    }

    #[test]
    fn a_member_waits_for_what_others_have() {
        let waiting = at(2, &[]).next(3, &set(&[0, 1]), None, |it| it.1 == 0);
        assert_eq!((waiting.epoch, waiting.state), (3, MemberState::UnreleasedPartitions));
        assert_eq!(waiting.next(3, &set(&[0, 1]), None, |it| it.1 == 0), waiting);
        let done = waiting.next(3, &set(&[0, 1]), None, |_| true);
        assert!(done.has_reached(3) && done.assigned.len() == 2);
    }
}
