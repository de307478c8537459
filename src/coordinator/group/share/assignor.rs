//! The `simple` assignor. With M subscribers and P partitions, each partition gets up to ceil(M / P) members, and
//! the members' counts differ by one at most. Within that a member keeps what it had.

use std::collections::{BTreeMap, VecDeque};

use ottla_base::types::TopicIdPartition;

use crate::group::assigned::pools::{Pool, Subscriber, TopicSizes, pools};
use crate::group::assigned::reconcile::PartitionSet;

pub const NAME: &str = "simple";

/// The partitions of each member, in the order of `members`.
pub fn assign(
    classes: &[TopicSizes],
    members: &[Subscriber],
    has_state: impl Fn(&TopicIdPartition) -> bool,
) -> Vec<PartitionSet> {
    let mut assigned = vec![PartitionSet::new(); members.len()];
    for Pool { topics, members: mut order } in pools(classes, members) {
        let all = topics.iter().flat_map(|&(topic, size)| (0..size).map(move |i| (topic, i)));
        let partitions: Vec<TopicIdPartition> = all.filter(&has_state).collect();
        // What does not divide evenly goes to those that have the least of other pools.
        order.sort_by_key(|&member| assigned[member].len());
        let previous: Vec<&[_]> = order.iter().map(|&it| &members[it].previous[..]).collect();
        for (member, share) in order.into_iter().zip(divide(&partitions, &previous)) {
            assigned[member].extend(share);
        }
    }
    assigned
}

fn divide(partitions: &[TopicIdPartition], previous: &[&[TopicIdPartition]]) -> Vec<PartitionSet> {
    let mut shares = vec![PartitionSet::new(); previous.len()];
    if partitions.is_empty() {
        return shares;
    }
    let readers_max = previous.len().div_ceil(partitions.len());
    let seats = readers_max * partitions.len();
    let (quota, mut extras) = (seats / previous.len(), seats % previous.len());
    let mut readers: BTreeMap<_, usize> = partitions.iter().map(|&it| (it, 0)).collect();
    for (share, previous) in shares.iter_mut().zip(previous) {
        for partition in *previous {
            if let Some(count) = readers.get_mut(partition)
                && *count < readers_max
                && share.len() < quota + extras.min(1)
            {
                extras -= usize::from(share.len() == quota);
                share.insert(*partition);
                *count += 1;
            }
        }
    }
    // Both in rounds: a partition without a reader goes first, and the partitions of a topic are spread.
    let free = (0..readers_max).flat_map(|round| readers.iter().filter(move |it| *it.1 <= round));
    let mut takers = VecDeque::new();
    for round in 0..=quota {
        takers.extend((0..shares.len()).filter(|&member| shares[member].len() <= round));
    }
    for (partition, _) in free {
        let place = takers.iter().position(|&member| !shares[member].contains(partition));
        if let Some(member) = place.and_then(|place| takers.remove(place)) {
            shares[member].insert(*partition);
        }
    }
    shares
}

#[cfg(test)]
mod tests {
    use ottla_base::types::TopicId;
    use proptest::prelude::*;

    use super::*;

    fn again(partitions: &[TopicIdPartition], shares: &[PartitionSet]) -> Vec<PartitionSet> {
        let previous: Vec<Vec<_>> = shares.iter().map(|it| it.iter().copied().collect()).collect();
        divide(partitions, &previous.iter().map(Vec::as_slice).collect::<Vec<_>>())
    }

    proptest! {
        #[test]
        fn all_partitions_and_members_are_busy_and_nothing_moves_without_a_reason(
            sizes in prop::collection::vec((1..12usize, 1..12i32), 1..5),
        ) {
            let mut shares = Vec::new();
            for (members, count) in sizes {
                let partitions: Vec<_> = (0..count).map(|i| (TopicId([1; 16]), i)).collect();
                shares.resize(members, PartitionSet::new());
                shares = again(&partitions, &shares);
                let least = shares.iter().map(PartitionSet::len).min().unwrap();
                prop_assert!(least > 0 && shares.iter().all(|it| it.len() <= least + 1));
                for partition in &partitions {
                    let readers = shares.iter().filter(|it| it.contains(partition)).count();
                    prop_assert!((1..=members.div_ceil(partitions.len())).contains(&readers));
                }
                prop_assert_eq!(&again(&partitions, &shares), &shares);
            }
        }
    }
}
