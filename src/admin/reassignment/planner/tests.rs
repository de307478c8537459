//! The properties of plans. The loads are depth here again, without the planner's model.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::limits::steps;
use proptest::collection::vec;
use proptest::prelude::{Just, Strategy, any};
use proptest::proptest;
use proptest::sample::subsequence;

use super::{Aim, Broker, Placement, Role, plan};

/// How many replicas of each partition count for a load.
const LEADERS: usize = 1;
const REPLICAS: usize = usize::MAX;
const TOPICS: usize = 4;

#[derive(Clone, Debug)]
struct Cluster {
    partitions: Vec<Placement>,
    brokers: BTreeMap<i32, Broker>,
}

/// Up to seven brokers in up to three racks, and partitions whose sizes differ by orders of magnitude.
fn clusters() -> impl Strategy<Value = Cluster> {
    (vec(0..3u8, 2..8), any::<bool>()).prop_flat_map(|(racks, has_racks)| {
        let ids: Vec<i32> = (0..racks.len() as i32).collect();
        let replicas = subsequence(ids, 1..=racks.len().min(4)).prop_shuffle();
        let partition =
            (0..TOPICS, replicas, 0..40u32, 0..10u8).prop_map(|(topic, replicas, bits, lot)| {
                Placement { topic, replicas, bytes: (1 << bits) - 1, may_change: lot > 0 }
            });

        let broker =
            |rack: &u8| Broker { rack: has_racks.then(|| rack.to_string()), role: Role::Target };
        let brokers: BTreeMap<i32, Broker> = (0..).zip(racks.iter().map(broker)).collect();
        (vec(partition, 0..30), Just(brokers))
            .prop_map(|(partitions, brokers)| Cluster { partitions, brokers })
    })
}

impl Cluster {
    fn of(brokers: i32) -> Cluster {
        let brokers = (0..brokers).map(|id| (id, Broker { rack: None, role: Role::Target }));
        Cluster { partitions: Vec::new(), brokers: brokers.collect() }
    }

    /// Adds a topic that lies on the first `width` brokers in turn.
    fn with_topic(mut self, sizes: &[u64], replicas: i32, width: i32) -> Cluster {
        let topic = self.partitions.last().map_or(0, |last| last.topic + 1);
        for (first, &bytes) in (0..).zip(sizes) {
            let replicas = (first..first + replicas).map(|broker| broker % width).collect();
            self.partitions.push(Placement { topic, replicas, bytes, may_change: true });
        }
        self
    }

    fn with_role(mut self, broker: i32, role: Role) -> Cluster {
        self.brokers.get_mut(&broker).unwrap().role = role;
        self
    }

    fn after(&self, aim: Aim) -> Cluster {
        let mut after = self.clone();
        let planned = plan(&self.partitions, &self.brokers, aim).unwrap();
        for (partition, replicas) in after.partitions.iter_mut().zip(planned) {
            assert_eq!(BTreeSet::from_iter(&replicas).len(), replicas.len());
            assert!(partition.may_change || partition.replicas == replicas);
            partition.replicas = replicas;
        }
        after
    }

    fn loads(&self, depth: usize, weight: &dyn Fn(&Placement) -> u64) -> Vec<u64> {
        let mut loads = vec![0; self.brokers.len()];
        for partition in &self.partitions {
            for &broker in partition.replicas.iter().take(depth) {
                loads[broker as usize] += weight(partition);
            }
        }
        loads
    }

    fn counts(&self, depth: usize, topic: Option<usize>) -> Vec<u64> {
        self.loads(depth, &|partition| topic.is_none_or(|topic| partition.topic == topic).into())
    }

    fn bytes(&self, depth: usize) -> Vec<u64> {
        self.loads(depth, &|partition| partition.bytes)
    }

    fn racks(&self, brokers: &[i32]) -> usize {
        let rack = |id: &i32| self.brokers[id].rack.clone().ok_or(*id);
        BTreeSet::from_iter(brokers.iter().map(rack)).len()
    }

    fn copies_since(&self, before: &Cluster) -> usize {
        let pairs = before.partitions.iter().zip(&self.partitions);
        pairs
            .map(|(old, new)| new.replicas.iter().filter(|id| !old.replicas.contains(id)).count())
            .sum()
    }
}

fn spread(loads: &[u64]) -> u64 {
    loads.iter().max().unwrap() - loads.iter().min().unwrap()
}

fn assert_no_worse(after: &[u64], before: &[u64]) {
    let is_no_fuller = after.iter().max() <= before.iter().max();
    assert!(is_no_fuller && spread(after) <= spread(before), "{before:?} became {after:?}");
}

proptest! {
    #[test]
    fn a_balance_makes_nothing_worse(mut before in clusters(), leaders_only in any::<bool>()) {
        // Racks come before all loads, so they are in order here.
        let all = before.clone();
        before.partitions.retain(|partition| all.racks(&partition.replicas) == partition.replicas.len());
        let after = before.after(if leaders_only { Aim::BalanceLeaders } else { Aim::Balance });
        assert!(!leaders_only || after.copies_since(&before) == 0);

        for depth in [LEADERS, REPLICAS] {
            for topic in (0..TOPICS).map(Some).chain([None]) {
                assert_no_worse(&after.counts(depth, topic), &before.counts(depth, topic));
            }

            let mut allowed = before.bytes(depth);
            let mean = allowed.iter().sum::<u64>() / allowed.len() as u64;
            let tolerance = (mean / 20).max(64 << 10);
            allowed.extend([mean.saturating_sub(tolerance), mean + tolerance]);
            assert_no_worse(&after.bytes(depth), &allowed);
        }
    }

    #[test]
    fn a_balance_uses_all_racks_and_leaves_nothing_for_the_next(before in clusters()) {
        let after = before.after(Aim::Balance);
        let racks = before.racks(&Vec::from_iter(before.brokers.keys().copied()));

        for (old, new) in before.partitions.iter().zip(&after.partitions) {
            assert_eq!(new.replicas.len(), old.replicas.len());
            assert!(!old.may_change || after.racks(&new.replicas) == old.replicas.len().min(racks));
        }
        assert_eq!(after.after(Aim::Balance).partitions, after.partitions);
    }

    #[test]
    fn a_drain_moves_the_replicas_of_its_broker_alone(cluster in clusters()) {
        let mut before = cluster.with_role(0, Role::Drained);
        before.partitions.iter_mut().for_each(|partition| partition.may_change = true);
        if before.partitions.iter().any(|partition| partition.replicas.len() == before.brokers.len()) {
            assert!(plan(&before.partitions, &before.brokers, Aim::Drain).is_err());
            return Ok(());
        }

        let after = before.after(Aim::Drain);
        assert_eq!(after.counts(REPLICAS, None)[0], 0);
        assert_eq!(after.copies_since(&before) as u64, before.counts(REPLICAS, None)[0]);
        for (old, new) in before.partitions.iter().zip(&after.partitions) {
            assert_eq!(new.replicas.len(), old.replicas.len());
            assert!(old.replicas[0] == 0 || old.replicas[0] == new.replicas[0]);
        }
    }

    #[test]
    fn a_replication_factor_is_reached(before in clusters(), count in 1..3usize) {
        let after = before.after(Aim::ReplicationFactor(count));

        for (old, new) in before.partitions.iter().zip(&after.partitions).filter(|(old, _)| old.may_change) {
            let kept = new.replicas.iter().filter(|id| old.replicas.contains(id)).count();
            assert_eq!((new.replicas.len(), kept), (count, count.min(old.replicas.len())));
        }
    }
}

#[test]
fn added_brokers_get_their_share_of_each_topic() {
    for brokers in 4..8 {
        for partitions in 1..14 {
            let mut before = Cluster::of(brokers);
            for replicas in 1..=3 {
                before = before.with_topic(&vec![1 << 30; partitions], replicas, 3);
            }

            let after = before.after(Aim::Balance);
            for topic in 0..3 {
                let counts = [LEADERS, REPLICAS].map(|depth| after.counts(depth, Some(topic)));
                assert!(counts.iter().all(|counts| spread(counts) <= 1), "{counts:?}");
            }
        }
    }
}

#[test]
fn a_busy_topic_is_spread_beside_many_empty_partitions_with_the_fewest_copies() {
    let before = Cluster::of(4).with_topic(&[1 << 30; 12], 3, 3).with_topic(&[0; 50], 3, 3);
    let after = before.after(Aim::Balance);

    assert_eq!(after.counts(LEADERS, Some(0)), [3; 4]);
    assert_eq!(after.counts(REPLICAS, Some(0)), [9; 4]);
    assert_eq!(after.copies_since(&before), 9 + 37);
}

#[test]
fn large_partitions_are_exchanged_for_small_ones() {
    let before = Cluster::of(2).with_topic(&[9 << 30, 1 << 30, 9 << 30, 1 << 30], 1, 2);
    assert_eq!(before.after(Aim::Balance).bytes(REPLICAS), [10 << 30; 2]);
}

#[test]
fn a_broker_that_is_left_out_gets_nothing() {
    let before = Cluster::of(3).with_topic(&[0; 6], 1, 1).with_role(2, Role::LeftOut);
    assert_eq!(before.after(Aim::Balance).counts(REPLICAS, None), [3, 3, 0]);
}

#[test]
fn a_drain_spreads_the_leaders_that_it_moves() {
    let before = Cluster::of(4).with_topic(&[1 << 30; 12], 3, 4).with_role(0, Role::Drained);
    assert_eq!(before.after(Aim::Drain).counts(LEADERS, None), [0, 4, 4, 4]);
}

/// Each topic has four partitions on neighbouring brokers, so its replicas are uneven.
fn many_small_topics(scale: i32) -> Cluster {
    let brokers = 20 * scale;
    let mut cluster = Cluster::of(brokers);

    for topic in 0..10 * brokers {
        let stride = 1 + topic / brokers % 3;
        for partition in 0..4 {
            let places = (partition..partition + 3).map(|place| (topic + place * stride) % brokers);
            let replicas = places.collect();
            let topic = topic as usize;
            cluster.partitions.push(Placement { topic, replicas, bytes: 0, may_change: true });
        }
    }
    cluster
}

#[test]
fn ten_times_the_brokers_and_topics_do_not_take_a_hundred_times_the_steps() {
    const LINEAR_FACTOR: u64 = 20;

    type Variant = fn(Cluster) -> Cluster;
    let of_first_topic: Variant = |mut cluster| {
        cluster.partitions.iter_mut().skip(4).for_each(|partition| partition.may_change = false);
        cluster
    };
    let with_new_broker: Variant = |mut cluster| {
        cluster.brokers.insert(i32::MAX, Broker { rack: None, role: Role::Target });
        cluster
    };
    let cases: [(&str, Aim, Variant); 5] = [
        ("a drain", Aim::Drain, |cluster| cluster.with_role(0, Role::Drained)),
        ("a balance", Aim::Balance, |cluster| cluster),
        ("a balance of one topic", Aim::Balance, of_first_topic),
        ("a balance with a new broker", Aim::Balance, with_new_broker),
        ("a balance of the leaders", Aim::BalanceLeaders, with_new_broker),
    ];

    let costs = cases.map(|(name, aim, variant)| {
        let clusters = [1, 10].map(|scale| variant(many_small_topics(scale)));
        (name, clusters.map(|cluster| steps::measure(|| drop(cluster.after(aim)))))
    });
    let is_linear = |[once, tenfold]: [u64; 2]| once > 0 && tenfold <= LINEAR_FACTOR * once;
    assert!(costs.iter().all(|&(_, cost)| is_linear(cost)), "{costs:?}");
}
