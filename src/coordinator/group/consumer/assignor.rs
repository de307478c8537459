//! Who gets which partitions: the assignors that the coordinator offers. Pure, and the same members with
//! the same subscriptions get the same.
//!
//! Members with the same subscription form a class, and topics with the same subscribers form a pool. So the
//! cost follows the members plus the partitions, and not their product.

use std::collections::BTreeMap;

use crate::coordinator::group::consumer::reconcile::PartitionSet;
use crate::types::{TopicId, TopicIdPartition, steps};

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

/// The topics of a subscription, each with its number of partitions.
pub(super) type TopicSizes = BTreeMap<TopicId, i32>;

/// A member, as an assignor sees it.
#[derive(Clone, Debug, Default)]
pub(super) struct Subscriber {
    /// The index of its subscription.
    pub class: usize,
    /// What the last assignment gave it.
    pub previous: Vec<TopicIdPartition>,
}

/// Topics with the same subscribers.
struct Pool {
    topics: Vec<(TopicId, i32)>,
    /// The indexes of the subscribers, in ascending order.
    members: Vec<usize>,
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

fn pools(classes: &[TopicSizes], members: &[Subscriber]) -> Vec<Pool> {
    let mut class_members = vec![Vec::new(); classes.len()];
    for (index, member) in members.iter().enumerate() {
        class_members[member.class].push(index);
    }
    let mut topic_classes: BTreeMap<(TopicId, i32), Vec<usize>> = BTreeMap::new();
    for (class, topics) in classes.iter().enumerate() {
        for (&topic, &size) in topics.iter().filter(|_| !class_members[class].is_empty()) {
            steps::count();
            topic_classes.entry((topic, size)).or_default().push(class);
        }
    }
    let mut pools: BTreeMap<Vec<usize>, Vec<(TopicId, i32)>> = BTreeMap::new();
    for (topic, classes) in topic_classes {
        pools.entry(classes).or_default().push(topic);
    }
    let pool = |(classes, topics): (Vec<usize>, _)| {
        let members = classes.iter().flat_map(|&class| &class_members[class]);
        let mut members: Vec<usize> = members.copied().inspect(|_| steps::count()).collect();
        members.sort_unstable();
        Pool { topics, members }
    };
    pools.into_iter().map(pool).collect()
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
