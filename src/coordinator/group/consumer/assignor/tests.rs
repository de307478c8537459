use ottla_base::types::TopicId;
use proptest::collection::{btree_set, vec};
use proptest::prelude::*;

use super::*;

fn topic(n: usize) -> TopicId {
    TopicId((n as u128).to_be_bytes())
}

fn topics(sizes: &[i32]) -> TopicSizes {
    sizes.iter().enumerate().map(|(n, &size)| (topic(n), size)).collect()
}

fn indexes(assigned: &PartitionSet, of: TopicId) -> Vec<i32> {
    assigned.iter().filter(|it| it.0 == of).map(|it| it.1).collect()
}

/// Assigns, and makes the result the previous assignment. Returns how many partitions were revoked.
fn reassign(assignor: Assignor, classes: &[TopicSizes], members: &mut [Subscriber]) -> usize {
    let assigned = assignor.assign(classes, members);
    let revoked = members.iter_mut().zip(assigned).map(|(member, assigned)| {
        let before = std::mem::replace(&mut member.previous, assigned.iter().copied().collect());
        before.iter().filter(|it| !assigned.contains(it)).count()
    });
    revoked.sum()
}

#[test]
fn range_gives_the_same_partitions_of_each_topic_to_one_member() {
    let assigned = Assignor::Range.assign(&[topics(&[5, 5])], &vec![Subscriber::default(); 2]);
    for of in [topic(0), topic(1)] {
        assert_eq!(indexes(&assigned[0], of), [0, 1, 2]);
        assert_eq!(indexes(&assigned[1], of), [3, 4]);
    }
}

#[test]
fn uniform_spreads_each_topic() {
    let assigned = Assignor::Uniform.assign(&[topics(&[4, 4])], &vec![Subscriber::default(); 2]);
    assert_eq!(indexes(&assigned[0], topic(0)), [0, 2]);
    assert_eq!(indexes(&assigned[1], topic(1)), [1, 3]);
}

#[test]
fn uniform_revokes_what_a_new_member_gets_also_among_other_subscriptions() {
    let classes = [topics(&[440, 300]), topics(&[440]), [(topic(2), 7)].into()];
    let mut members: Vec<Subscriber> =
        (0..12).map(|n| Subscriber { class: n % 3, previous: Vec::new() }).collect();
    reassign(Assignor::Uniform, &classes, &mut members);
    for class in [0, 1, 2, 0] {
        members.push(Subscriber { class, previous: Vec::new() });
        let revoked = reassign(Assignor::Uniform, &classes, &mut members);
        assert_eq!(revoked, members.last().unwrap().previous.len(), "class {class}");
    }
}

#[test]
fn ten_times_the_members_and_topics_take_ten_times_the_steps() {
    for assignor in Assignor::ALL {
        let [small, large] = [1, 10].map(|scale| {
            let classes = [topics(&vec![2; 250 * scale]), topics(&vec![2; 5 * scale])];
            let member = |n| Subscriber { class: n % 2, previous: Vec::new() };
            let mut members = vec![member(0)];
            steps::measure(|| {
                for count in [200 * scale, 200 * scale + 1] {
                    reassign(assignor, &classes, &mut members);
                    members.extend((members.len()..count).map(member));
                }
            })
        });
        assert!(small > 500 && large <= 11 * small, "{assignor:?}: {small} and {large} steps");
    }
}

proptest! {
    /// The previous assignment is arbitrary, and some of its owners have left.
    #[test]
    fn with_equal_subscriptions_uniform_revokes_the_least_that_gives_even_loads(
        sizes in vec(0..40i32, 1..4),
        count in 1..12usize,
        owners in vec(0..14usize, 120),
        owner_count in 1..14usize,
    ) {
        let classes = [topics(&sizes)];
        let all = classes[0].iter().flat_map(|(&topic, &size)| (0..size).map(move |i| (topic, i)));
        let mut members = vec![Subscriber::default(); count];
        for (partition, owner) in all.zip(owners) {
            if let Some(member) = members.get_mut(owner % owner_count) {
                member.previous.push(partition);
            }
        }
        let total = sizes.iter().sum::<i32>() as usize;
        let share = |rank: usize| total / count + usize::from(rank < total % count);
        let loads = |members: &[Subscriber]| {
            let mut loads: Vec<usize> = members.iter().map(|it| it.previous.len()).collect();
            loads.sort_unstable_by(|a, b| b.cmp(a));
            loads
        };
        let above = loads(&members).into_iter().zip(0..).map(|(had, rank)| had.saturating_sub(share(rank)));
        let least: usize = above.sum();
        prop_assert_eq!(reassign(Assignor::Uniform, &classes, &mut members), least);
        prop_assert_eq!(loads(&members), (0..count).map(share).collect::<Vec<_>>());
    }

    /// The members join one after the other.
    #[test]
    fn every_subscribed_partition_has_one_owner_and_stays_there(
        wanted in vec(btree_set(0..4usize, 0..4), 1..8),
        sizes in vec(0..20i32, 4),
        is_range in any::<bool>(),
    ) {
        let assignor = if is_range { Assignor::Range } else { Assignor::Uniform };
        let classes: Vec<TopicSizes> =
            wanted.iter().map(|it| it.iter().map(|&n| (topic(n), sizes[n])).collect()).collect();
        let mut members = Vec::new();
        for class in 0..classes.len() {
            members.push(Subscriber { class, previous: Vec::new() });
            reassign(assignor, &classes, &mut members);
            prop_assert_eq!(reassign(assignor, &classes, &mut members), 0);
        }
        let mut owned = PartitionSet::new();
        for owner in &members {
            for partition in &owner.previous {
                let wants = |member: &&Subscriber| classes[member.class].contains_key(&partition.0);
                prop_assert!(wants(&owner) && owned.insert(*partition));
                let least = members.iter().filter(wants).map(|it| it.previous.len()).min().unwrap();
                prop_assert!(is_range || owner.previous.len() <= least + 1, "a move would help");
            }
        }
        let subscribed: TopicSizes = classes.into_iter().flatten().collect();
        prop_assert_eq!(owned.len() as i32, subscribed.values().sum::<i32>());
    }
}
