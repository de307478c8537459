//! The `uniform` assignor. It first decides how many partitions of each pool a member gets, and then which
//! ones. So a member loses only what is above its share.

use std::cmp::Reverse;
use std::collections::binary_heap::PeekMut;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};

use ottla_base::limits::steps;
use ottla_base::types::{TopicId, TopicIdPartition};

use crate::group::assigned::pools::{Pool, Subscriber};
use crate::group::assigned::reconcile::PartitionSet;

/// Equal subscriptions need one pass. Only a long chain of overlapping ones needs more than this, and the next
/// assignment goes on from there.
const PASSES_MAX: usize = 64;

/// What a member has of one pool.
#[derive(Default)]
struct Share {
    /// From the last assignment, in ascending order.
    previous: Vec<TopicIdPartition>,
    count: usize,
}

struct Shares {
    /// For each member, by the index of the pool.
    shares: Vec<BTreeMap<usize, Share>>,
    /// For each member, the sum of its shares.
    loads: Vec<usize>,
    /// For each pool, its members by their loads. An entry is corrected when it comes to the top.
    lightest: Vec<BinaryHeap<Reverse<(usize, usize)>>>,
}

pub(super) fn assign(pools: &[Pool], members: &[Subscriber]) -> Vec<PartitionSet> {
    let (mut shares, free) = Shares::from_previous(pools, members);
    // Partitions that few members can take go first, so that the others can even out the loads.
    let mut order: Vec<usize> = (0..pools.len()).collect();
    order.sort_by_key(|&pool| pools[pool].members.len());
    shares.rank(pools);
    for pool in order {
        for _ in 0..free[pool].len() {
            let (_, member) = shares.lightest_of(pool);
            shares.add(member, pool);
        }
    }
    for _ in 0..PASSES_MAX {
        shares.rank(pools);
        if !shares.balance() {
            break;
        }
    }
    shares.into_partitions(free)
}

impl Shares {
    /// Each member keeps what it had and still subscribes to. Returns the other partitions of each pool, too.
    fn from_previous(pools: &[Pool], members: &[Subscriber]) -> (Shares, Vec<PartitionSet>) {
        let mut pool_of: BTreeMap<TopicId, usize> = BTreeMap::new();
        let mut free: Vec<PartitionSet> = Vec::with_capacity(pools.len());
        for (pool, Pool { topics, .. }) in pools.iter().enumerate() {
            pool_of.extend(topics.iter().map(|&(topic, _)| (topic, pool)));
            let all = topics.iter().flat_map(|&(topic, size)| (0..size).map(move |i| (topic, i)));
            free.push(all.collect());
        }
        let mut shares = Shares {
            shares: members.iter().map(|_| BTreeMap::new()).collect(),
            loads: vec![0; members.len()],
            lightest: Vec::new(),
        };
        for (member, Subscriber { previous, .. }) in members.iter().enumerate() {
            for partition in previous {
                let Some(&pool) = pool_of.get(&partition.0) else { continue };
                let is_subscribed = pools[pool].members.binary_search(&member).is_ok();
                if is_subscribed && free[pool].remove(partition) {
                    shares.add(member, pool).previous.push(*partition);
                }
            }
        }
        (shares, free)
    }

    fn add(&mut self, member: usize, pool: usize) -> &mut Share {
        steps::count();
        self.loads[member] += 1;
        let share = self.shares[member].entry(pool).or_default();
        share.count += 1;
        share
    }

    fn rank(&mut self, pools: &[Pool]) {
        let entry = |&member: &usize| {
            steps::count();
            Reverse((self.loads[member], member))
        };
        self.lightest = pools.iter().map(|pool| pool.members.iter().map(entry).collect()).collect();
    }

    /// The load and the index of the subscriber with the fewest partitions. It may miss one that has given some
    /// away since `rank`, which the next pass finds.
    fn lightest_of(&mut self, pool: usize) -> (usize, usize) {
        loop {
            steps::count();
            let top = self.lightest[pool].peek_mut().expect("a pool has a subscriber");
            let Reverse((load, member)) = *top;
            if load == self.loads[member] {
                return (load, member);
            }
            PeekMut::pop(top);
            self.lightest[pool].push(Reverse((self.loads[member], member)));
        }
    }

    /// Moves one partition at a time from the member with the most, while that makes the loads more even. Returns
    /// whether it moved any.
    fn balance(&mut self) -> bool {
        let mut heaviest: BinaryHeap<(usize, usize)> =
            self.loads.iter().copied().zip(0..).collect();
        let mut has_moved = false;
        while let Some((_, from)) = heaviest.pop() {
            let Some((pool, to)) = self.best_move(from) else { continue };
            self.shares[from].get_mut(&pool).expect("it has what it gives").count -= 1;
            self.loads[from] -= 1;
            self.add(to, pool);
            heaviest.push((self.loads[from], from));
            has_moved = true;
        }
        has_moved
    }

    /// The pool of which `from` should give a partition away, and who gets it.
    fn best_move(&mut self, from: usize) -> Option<(usize, usize)> {
        let held = self.shares[from].iter().filter(|(_, share)| share.count > 0);
        // A partition that it has only just got costs no revocation.
        let held: Vec<(usize, bool)> =
            held.map(|(&pool, share)| (pool, share.count <= share.previous.len())).collect();
        let own_load = self.loads[from];
        let candidates = held.into_iter().filter_map(|(pool, revokes)| {
            let (load, to) = self.lightest_of(pool);
            (load + 1 < own_load).then_some((revokes, load, pool, to))
        });
        candidates.min().map(|(.., pool, to)| (pool, to))
    }

    fn into_partitions(self, mut free: Vec<PartitionSet>) -> Vec<PartitionSet> {
        let mut assigned = vec![PartitionSet::new(); self.shares.len()];
        let mut missing = vec![VecDeque::new(); free.len()];
        for (member, shares) in self.shares.into_iter().enumerate() {
            for (pool, Share { previous, count }) in shares {
                let (kept, revoked) = previous.split_at(count.min(previous.len()));
                assigned[member].extend(kept);
                free[pool].extend(revoked);
                if count > kept.len() {
                    missing[pool].push_back((member, count - kept.len()));
                }
            }
        }
        // In turns, so that the partitions of each topic are spread.
        for (free, mut missing) in free.into_iter().zip(missing) {
            for partition in free {
                let (member, count) = missing.pop_front().expect("the shares add up to the pool");
                assigned[member].insert(partition);
                if count > 1 {
                    missing.push_back((member, count - 1));
                }
            }
            assert!(missing.is_empty(), "each member has its share");
        }
        assigned
    }
}
