//! Who gets which partitions: the assignors that the coordinator offers. Pure, and the same members with
//! the same subscriptions get the same.

use ottla_base::limits::steps;

use crate::group::assigned::pools::{Pool, Subscriber, TopicSizes, pools};
use crate::group::assigned::reconcile::PartitionSet;

#[cfg(test)]
mod tests;
mod uniform;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Assignor {
    /// As many partitions for each member as possible, and as few moves.
    Uniform,
    /// The same partitions of all topics for one member, so that it can join them.
    Range,
}

impl Assignor {
    pub const ALL: [Assignor; 2] = [Assignor::Uniform, Assignor::Range];

    pub fn name(self) -> &'static str {
        match self {
            Assignor::Uniform => "uniform",
            Assignor::Range => "range",
        }
    }

    pub fn find(name: &str) -> Option<Assignor> {
        Assignor::ALL.into_iter().find(|assignor| assignor.name() == name)
    }

    /// The partitions of each member, in the order of `members`.
    pub(super) fn assign(
        self,
        classes: &[TopicSizes],
        members: &[Subscriber],
    ) -> Vec<PartitionSet> {
        let pools = pools(classes, members);
        match self {
            Assignor::Uniform => uniform::assign(&pools, members),
            Assignor::Range => range(&pools, members.len()),
        }
    }
}

/// Of each topic, its subscribers get consecutive partitions, in their order.
fn range(pools: &[Pool], member_count: usize) -> Vec<PartitionSet> {
    let mut assigned = vec![PartitionSet::new(); member_count];
    for Pool { topics, members } in pools {
        let count = members.len() as i32;
        for &(topic, size) in topics {
            let mut next = 0;
            for (rank, &member) in (0..size).zip(members) {
                steps::count();
                let share = size / count + i32::from(rank < size % count);
                assigned[member].extend((next..next + share).map(|index| (topic, index)));
                next += share;
            }
        }
    }
    assigned
}
