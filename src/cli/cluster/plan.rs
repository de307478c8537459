//! Decides where replicas go. Pure: the same cluster gives the same plan.
//!
//! A plan empties the brokers that are drained and sets replication factors. To balance, it then spreads each
//! partition over racks, evens out the bytes of the brokers, and last the numbers of preferred leaders. No
//! step undoes what an earlier one has reached, and a balanced cluster gets an empty plan.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use ottla::types::cold::{ColdCollect, ColdSort};

/// An empty replica weighs this much at least, so that empty partitions are spread, too.
const WEIGHT_MIN: u64 = 1024;
/// Brokers whose loads differ by less than the mean divided by this are even.
const TOLERANCE_DIVISOR: u64 = 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    /// The first is the preferred leader.
    pub replicas: Vec<i32>,
    pub bytes: u64,
    /// A partition that may not change still counts for the load of its brokers.
    pub may_change: bool,
}

#[derive(Clone, Debug, Default)]
pub struct Goal {
    /// The brokers that may get replicas, with their racks.
    pub targets: BTreeMap<i32, Option<String>>,
    /// The racks of the other brokers.
    pub other_racks: BTreeMap<i32, Option<String>>,
    /// The brokers that must end without replicas. None of them is a target.
    pub drained: BTreeSet<i32>,
    pub replication_factor: Option<usize>,
    pub balances_replicas: bool,
    pub balances_leaders: bool,
}

/// The partition at this place needs more brokers than there are.
#[derive(Debug, PartialEq, Eq)]
pub struct TooFewBrokers(pub usize);

/// The replicas of each partition, in the order of `partitions`.
pub fn plan(partitions: &[Placement], goal: &Goal) -> Result<Vec<Vec<i32>>, TooFewBrokers> {
    assert!(goal.drained.iter().all(|id| !goal.targets.contains_key(id)), "drained is no target");
    let mut planner = Planner::new(partitions, goal);
    // The small ones come last, and fill the gaps.
    let mut order: Vec<usize> = (0..partitions.len()).collect();
    order.retain(|&at| partitions[at].may_change);
    order.cold_sort_by_key(|&at| Reverse(partitions[at].bytes));
    for &at in &order {
        planner.replace_and_resize(at)?;
    }
    if goal.balances_replicas {
        order.iter().for_each(|&at| planner.spread_over_racks(at));
        while planner.even_out_once() {}
    }
    if goal.balances_leaders {
        planner.even_out_leaders(&order);
    }
    Ok(planner.replicas)
}

/// A replica by its weight. The second number mixes the topics, so that equal replicas are taken from all.
type Weighed = (u64, u64, usize);

struct Planner<'a> {
    goal: &'a Goal,
    replicas: Vec<Vec<i32>>,
    weights: Vec<u64>,
    loads: BTreeMap<i32, u64>,
    /// The replicas of each broker that may change.
    movable: BTreeMap<i32, BTreeSet<Weighed>>,
}

/// A broker without a rack is a rack of its own.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rack<'a> {
    Named(&'a str),
    OfBroker(i32),
}

impl<'a> Planner<'a> {
    fn new(partitions: &[Placement], goal: &'a Goal) -> Planner<'a> {
        let total: u64 = partitions.iter().map(|partition| partition.bytes).sum();
        let base = (total / partitions.len().max(1) as u64 / 10).max(WEIGHT_MIN);
        let mut planner = Planner {
            goal,
            replicas: partitions.iter().map(|partition| partition.replicas.clone()).collect(),
            weights: partitions.iter().map(|partition| partition.bytes + base).collect(),
            loads: goal.targets.keys().map(|&id| (id, 0)).cold_collect(),
            movable: BTreeMap::new(),
        };
        for (at, partition) in partitions.iter().enumerate() {
            for &broker in &partition.replicas {
                match partition.may_change {
                    true => planner.load(at, broker),
                    false => *planner.loads.entry(broker).or_default() += planner.weights[at],
                }
            }
        }
        planner
    }

    fn weighed(&self, at: usize) -> Weighed {
        (self.weights[at], (at as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15), at)
    }

    fn load(&mut self, at: usize, broker: i32) {
        let weighed = self.weighed(at);
        *self.loads.entry(broker).or_default() += weighed.0;
        self.movable.entry(broker).or_default().insert(weighed);
    }

    fn unload(&mut self, at: usize, broker: i32) {
        let weighed = self.weighed(at);
        *self.loads.entry(broker).or_default() -= weighed.0;
        self.movable.entry(broker).or_default().remove(&weighed);
    }

    fn replace(&mut self, at: usize, from: i32, to: i32) {
        self.unload(at, from);
        self.load(at, to);
        self.replicas[at].iter_mut().filter(|id| **id == from).for_each(|id| *id = to);
    }

    fn rack(&self, broker: i32) -> Rack<'a> {
        let rack = self.goal.targets.get(&broker).or_else(|| self.goal.other_racks.get(&broker));
        rack.and_then(Option::as_deref).map_or(Rack::OfBroker(broker), Rack::Named)
    }

    /// The replicas that stay in the rack of `broker`, if the one on `without` is taken away.
    fn in_rack_of(&self, at: usize, broker: i32, without: Option<i32>) -> usize {
        let stays = |id: &&i32| Some(**id) != without && !self.goal.drained.contains(id);
        self.replicas[at]
            .iter()
            .filter(stays)
            .filter(|&&id| self.rack(id) == self.rack(broker))
            .count()
    }

    /// The broker for one more replica, or for the one on `from`: in the emptiest rack, with the least load.
    fn best_target(&self, at: usize, from: Option<i32>) -> Option<i32> {
        let free = self.goal.targets.keys().copied().filter(|id| !self.replicas[at].contains(id));
        free.min_by_key(|&id| (self.in_rack_of(at, id, from), self.loads[&id]))
    }

    fn replace_and_resize(&mut self, at: usize) -> Result<(), TooFewBrokers> {
        let count = self.goal.replication_factor.unwrap_or(self.replicas[at].len());
        while self.replicas[at].len() > count {
            let places = self.replicas[at].iter().copied().enumerate();
            let worst = places.max_by_key(|&(place, id)| {
                let is_target = self.goal.targets.contains_key(&id);
                let crowd = self.in_rack_of(at, id, None);
                (self.goal.drained.contains(&id), !is_target, crowd, place > 0, self.loads[&id])
            });
            let (place, broker) = worst.expect("there are more replicas than wanted");
            self.replicas[at].remove(place);
            self.unload(at, broker);
        }
        for from in self.replicas[at].clone() {
            if self.goal.drained.contains(&from) {
                let to = self.best_target(at, Some(from)).ok_or(TooFewBrokers(at))?;
                self.replace(at, from, to);
            }
        }
        while self.replicas[at].len() < count {
            let to = self.best_target(at, None).ok_or(TooFewBrokers(at))?;
            self.replicas[at].push(to);
            self.load(at, to);
        }
        Ok(())
    }

    fn spread_over_racks(&mut self, at: usize) {
        // From the back, so that the preferred leader stays.
        for from in self.replicas[at].clone().into_iter().rev() {
            let crowd = self.in_rack_of(at, from, Some(from));
            let to = self.best_target(at, Some(from));
            if let Some(to) = to.filter(|&to| self.in_rack_of(at, to, Some(from)) < crowd) {
                self.replace(at, from, to);
            }
        }
    }

    /// Each move lowers the sum of the squares of the loads, so the moves come to an end.
    fn even_out_once(&mut self) -> bool {
        let mut brokers: Vec<(u64, i32)> =
            self.goal.targets.keys().map(|&id| (self.loads[&id], id)).collect();
        brokers.sort_unstable();
        let total: u64 = brokers.iter().map(|(load, _)| load).sum();
        let tolerance = total / brokers.len().max(1) as u64 / TOLERANCE_DIVISOR;
        for &(high, from) in brokers.iter().rev() {
            for &(low, to) in brokers.iter().take_while(|(low, _)| low + tolerance < high) {
                if let Some(at) = self.replica_to_move(from, to, high - low) {
                    self.replace(at, from, to);
                    return true;
                }
            }
        }
        false
    }

    /// Half of the gap closes it. More than three quarters would copy much and gain little.
    fn replica_to_move(&self, from: i32, to: i32, gap: u64) -> Option<usize> {
        let (replicas, half) = (self.movable.get(&from)?, (gap / 2 + 1, 0, 0));
        let larger = replicas.range(half..).take_while(|(weight, ..)| *weight <= gap / 4 * 3);
        replicas.range(..half).rev().chain(larger).map(|&(_, _, at)| at).find(|&at| {
            !self.replicas[at].contains(&to)
                && self.in_rack_of(at, to, Some(from)) <= self.in_rack_of(at, from, Some(from))
        })
    }

    /// By number, and among brokers with the same number by the bytes that they lead.
    fn even_out_leaders(&mut self, order: &[usize]) {
        let mut led: BTreeMap<i32, (usize, u64)> =
            self.loads.keys().map(|&id| (id, (0, 0))).cold_collect();
        for (replicas, weight) in self.replicas.iter().zip(&self.weights) {
            let Some(leader) = replicas.first() else { continue };
            led.entry(*leader).and_modify(|led| *led = (led.0 + 1, led.1 + weight));
        }
        let mut has_changed = true;
        while std::mem::take(&mut has_changed) {
            for &at in order {
                let (replicas, weight) = (&mut self.replicas[at], self.weights[at]);
                let places =
                    (1..replicas.len()).filter(|&it| self.goal.targets.contains_key(&replicas[it]));
                let Some(best) = places.min_by_key(|&it| led[&replicas[it]]) else { continue };
                let (from, to) = (replicas[0], replicas[best]);
                if led[&from].0 > led[&to].0 + 1 {
                    led.entry(from).and_modify(|led| *led = (led.0 - 1, led.1 - weight));
                    led.entry(to).and_modify(|led| *led = (led.0 + 1, led.1 + weight));
                    replicas[..=best].rotate_right(1);
                    has_changed = true;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::{Just, Strategy, any};
    use proptest::sample::subsequence;
    use proptest::{prop_assert, prop_assert_eq, proptest};

    use super::*;

    /// Up to seven brokers in up to three racks, and partitions whose sizes differ by orders of magnitude.
    fn clusters() -> impl Strategy<Value = (Vec<Placement>, Goal)> {
        (vec(0..3u8, 2..8), any::<bool>()).prop_flat_map(|(racks, has_racks)| {
            let ids: Vec<i32> = (0..racks.len() as i32).collect();
            let replicas = subsequence(ids, 1..=racks.len().min(4)).prop_shuffle();
            let partition = (replicas, 0..40u32, 0..10u8).prop_map(|(replicas, bits, pinned)| {
                Placement { replicas, bytes: (1 << bits) - 1, may_change: pinned > 0 }
            });
            let racks = racks.iter().map(|rack| has_racks.then(|| rack.to_string()));
            let goal = Goal { targets: (0..).zip(racks).collect(), ..balance(&[]) };
            (vec(partition, 0..40), Just(goal))
        })
    }

    fn balance(brokers: &[i32]) -> Goal {
        let targets = brokers.iter().map(|&id| (id, None)).collect();
        Goal { targets, balances_replicas: true, balances_leaders: true, ..Goal::default() }
    }

    fn racks(goal: &Goal, brokers: &[i32]) -> usize {
        let planner = Planner::new(&[], goal);
        brokers.iter().map(|&id| planner.rack(id)).collect::<BTreeSet<_>>().len()
    }

    fn applied(partitions: &[Placement], goal: &Goal) -> Vec<Placement> {
        let planned = partitions.iter().zip(plan(partitions, goal).unwrap());
        planned.map(|(before, replicas)| Placement { replicas, ..before.clone() }).collect()
    }

    fn distinct(replicas: &[i32]) -> usize {
        replicas.iter().collect::<BTreeSet<_>>().len()
    }

    proptest! {
        #[test]
        fn a_balance_keeps_the_copies_and_uses_all_racks((partitions, goal) in clusters()) {
            let all = racks(&goal, &goal.targets.keys().copied().collect::<Vec<_>>());
            for (before, after) in partitions.iter().zip(applied(&partitions, &goal)) {
                let count = before.replicas.len();
                prop_assert_eq!((after.replicas.len(), distinct(&after.replicas)), (count, count));
                match before.may_change {
                    true => prop_assert_eq!(racks(&goal, &after.replicas), count.min(all)),
                    false => prop_assert_eq!(before, &after),
                }
            }
        }

        #[test]
        fn a_balanced_cluster_is_not_changed((partitions, goal) in clusters()) {
            let balanced = applied(&partitions, &goal);
            prop_assert_eq!(applied(&balanced, &goal), balanced);
        }

        #[test]
        fn without_racks_the_fullest_broker_gets_no_fuller((partitions, goal) in clusters()) {
            let goal = balance(&goal.targets.into_keys().collect::<Vec<_>>());
            let fullest = |it: &[Placement]| Planner::new(it, &goal).loads.into_values().max();
            prop_assert!(fullest(&applied(&partitions, &goal)) <= fullest(&partitions));
        }

        #[test]
        fn a_drain_moves_the_replicas_of_its_broker_alone((mut partitions, mut goal) in clusters()) {
            partitions.iter_mut().for_each(|partition| partition.may_change = true);
            goal.other_racks.extend(goal.targets.remove_entry(&0));
            goal = Goal { drained: [0].into(), balances_replicas: false, balances_leaders: false, ..goal };
            if partitions.iter().any(|it| it.replicas.len() > goal.targets.len()) {
                prop_assert!(plan(&partitions, &goal).is_err());
                return Ok(());
            }
            for (before, after) in partitions.iter().zip(applied(&partitions, &goal)) {
                prop_assert!(!after.replicas.contains(&0));
                prop_assert_eq!(distinct(&after.replicas), before.replicas.len());
                let mut pairs = before.replicas.iter().zip(&after.replicas);
                prop_assert!(pairs.all(|(before, after)| *before == 0 || before == after));
            }
        }

        #[test]
        fn a_replication_factor_is_reached((partitions, goal) in clusters(), count in 1..3usize) {
            let goal = Goal { replication_factor: Some(count), balances_replicas: false, ..goal };
            let planned = partitions.iter().zip(applied(&partitions, &goal));
            for (before, after) in planned.filter(|(before, _)| before.may_change) {
                prop_assert_eq!((after.replicas.len(), distinct(&after.replicas)), (count, count));
                let kept = after.replicas.iter().filter(|id| before.replicas.contains(id)).count();
                prop_assert_eq!(kept, count.min(before.replicas.len()));
            }
        }
    }

    #[test]
    fn a_new_broker_gets_its_share_with_the_fewest_copies() {
        let partition = Placement { replicas: vec![1, 2, 3], bytes: 1 << 30, may_change: true };
        let planned = plan(&vec![partition; 12], &balance(&[1, 2, 3, 4])).unwrap();
        for broker in 1..=4 {
            assert_eq!(planned.iter().filter(|replicas| replicas.contains(&broker)).count(), 9);
            assert_eq!(planned.iter().filter(|replicas| replicas[0] == broker).count(), 3);
        }
    }

    #[test]
    fn one_large_partition_outweighs_many_small_ones() {
        let on_one = |bytes| Placement { replicas: vec![1], bytes, may_change: true };
        let partitions = [10, 1, 1, 1, 1].map(|gib: u64| on_one(gib << 30));
        let planned = plan(&partitions, &balance(&[1, 2])).unwrap();
        assert!(planned[1..].iter().all(|replicas| *replicas != planned[0]), "{planned:?}");
    }
}
