//! Chooses the brokers for the replicas of new partitions. Pure.
//!
//! Partitions are distributed over the racks in turn, and within a rack over its brokers. So consecutive
//! partitions have different leaders, and the replicas of a partition are in different racks if there are
//! enough. Fenced brokers come last in their rack, and never lead.
//!
//! Racks and brokers are shuffled before each turn. In a fixed order a broker would always have the same
//! second replica, which would inherit all its partitions when it stops.
//!
//! Each topic begins with a turn of its own, so that its leaders are even. A request may have thousands
//! of small topics, so that shuffle draws only the racks and brokers that the topic uses.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_base::limits::steps;
use ottla_base::types::NodeId;
use ottla_metadata::image::MetadataImage;

use crate::context::{Context, Rng};
use crate::cordon;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlacementError {
    #[error(
        "Unable to replicate the partition {wanted} time(s): The target replication factor of \
         {wanted} cannot be reached because only {registered} broker(s) are registered or some \
         brokers have all their log directories cordoned."
    )]
    NotEnoughBrokers { wanted: usize, registered: usize },
    #[error(
        "Unable to replicate the partition {wanted} time(s): All brokers are currently fenced."
    )]
    AllFenced { wanted: usize },
}

/// The placer that the topics of one request share.
#[derive(Default)]
pub(crate) struct SharedPlacer(Option<ReplicaPlacer>);

pub struct ReplicaPlacer {
    racks: Rotation<Rack>,
    registered: usize,
    rng: Rng,
}

#[derive(Default)]
struct Rack {
    active: Rotation<NodeId>,
    fenced: Rotation<NodeId>,
}

/// A list in which each item comes first once in each turn.
struct Rotation<T> {
    items: Vec<T>,
    start: usize,
    /// The items before this position have their places in this turn. The others are drawn on demand.
    drawn_end: usize,
}

impl SharedPlacer {
    pub fn for_next_topic(&mut self, context: &mut Context<'_>) -> &mut ReplicaPlacer {
        if let Some(placer) = &mut self.0 {
            placer.begin_topic(context.rng);
        }

        self.0.get_or_insert_with(|| {
            let cordoned = cordon::cordoned_brokers(context);
            ReplicaPlacer::without(&cordoned, context.image, context.rng)
        })
    }
}

impl ReplicaPlacer {
    pub fn new(image: &MetadataImage, chance: &mut Rng) -> ReplicaPlacer {
        ReplicaPlacer::without(&BTreeSet::new(), image, chance)
    }

    fn without(
        cordoned: &BTreeSet<NodeId>,
        image: &MetadataImage,
        chance: &mut Rng,
    ) -> ReplicaPlacer {
        let mut racks: BTreeMap<Option<Arc<str>>, Rack> = BTreeMap::new();
        for broker in image.brokers.values().filter(|broker| !cordoned.contains(&broker.id)) {
            steps::count();
            let rack = racks.entry(broker.rack.clone()).or_default();
            let brokers = if broker.fenced { &mut rack.fenced } else { &mut rack.active };
            brokers.items.push(broker.id);
        }
        let mut rng = Rng::new(chance.next_u64());
        let mut racks = Rotation { items: racks.into_values().collect(), ..Rotation::default() };
        racks.shuffle(&mut rng);
        for rack in &mut racks.items {
            rack.active.shuffle(&mut rng);
            rack.fenced.shuffle(&mut rng);
        }
        ReplicaPlacer { racks, registered: image.brokers.len() - cordoned.len(), rng }
    }

    /// Makes the next partitions independent of those that were placed so far.
    fn begin_topic(&mut self, chance: &mut Rng) {
        self.rng = Rng::new(chance.next_u64());

        // The racks that were not drawn are still as the last call has left them.
        for rack in &mut self.racks.items[..self.racks.drawn_end] {
            rack.active.restart();
            rack.fenced.restart();
        }
        self.racks.restart();
    }

    /// The replicas of the next partition, the leader first.
    pub fn place(&mut self, wanted: usize) -> Result<Vec<NodeId>, PlacementError> {
        if wanted > self.registered {
            return Err(PlacementError::NotEnoughBrokers { wanted, registered: self.registered });
        }

        let rack_count = self.racks.items.len();
        let first = (0..rack_count).find_map(|rack| {
            let rack = self.racks.nth(rack, &mut self.rng)?;
            rack.active.nth(0, &mut self.rng).copied()
        });
        let leader = first.ok_or(PlacementError::AllFenced { wanted })?;

        // Each round takes one broker from each rack.
        let rounds = (0..).flat_map(|depth| (0..rack_count).map(move |rack| (rack, depth)));
        let brokers = rounds.filter_map(|(rack, depth)| {
            self.racks.nth(rack, &mut self.rng)?.nth(depth, &mut self.rng)
        });
        let followers = brokers.filter(|&id| id != leader);
        let replicas = Vec::from_iter(std::iter::once(leader).chain(followers).take(wanted));

        if self.racks.advance(&mut self.rng) {
            for rack in &mut self.racks.items {
                rack.active.advance(&mut self.rng);
                rack.fenced.advance(&mut self.rng);
            }
        }
        assert_eq!(replicas.len(), wanted, "enough brokers are registered");
        Ok(replicas)
    }
}

impl Rack {
    /// The broker with this number: the active ones come first.
    fn nth(&mut self, depth: usize, rng: &mut Rng) -> Option<NodeId> {
        match depth.checked_sub(self.active.items.len()) {
            None => self.active.nth(depth, rng).copied(),
            Some(depth) => self.fenced.nth(depth, rng).copied(),
        }
    }
}

impl<T> Default for Rotation<T> {
    fn default() -> Rotation<T> {
        Rotation { items: Vec::new(), start: 0, drawn_end: 0 }
    }
}

impl<T> Rotation<T> {
    /// The item that comes so many places after the first one.
    fn nth(&mut self, number: usize, rng: &mut Rng) -> Option<&mut T> {
        let len = self.items.len();
        if number >= len {
            return None;
        }

        let position = (self.start + number) % len;
        while self.drawn_end <= position {
            steps::count();
            self.items.swap(self.drawn_end, self.drawn_end + rng.below(len - self.drawn_end));
            self.drawn_end += 1;
        }
        Some(&mut self.items[position])
    }

    /// Begins a turn whose order is not drawn yet.
    fn restart(&mut self) {
        self.start = 0;
        self.drawn_end = 0;
    }

    /// Lets the next item come first. Returns whether that begins a turn.
    fn advance(&mut self, rng: &mut Rng) -> bool {
        self.start += 1;
        if self.start >= self.items.len() {
            self.start = 0;
            self.shuffle(rng);
        }
        self.start == 0
    }

    fn shuffle(&mut self, rng: &mut Rng) {
        for last in (1..self.items.len()).rev() {
            self.items.swap(last, rng.below(last + 1));
        }
        self.drawn_end = self.items.len();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::testing::broker;

    fn placer(brokers: &[(i32, Option<&str>, bool)], seed: u64) -> ReplicaPlacer {
        let mut image = MetadataImage::default();
        for &(id, rack, fenced) in brokers {
            let mut broker = broker(id);
            broker.rack = rack.map(Arc::from);
            broker.fenced = fenced;
            image.brokers.insert(broker.id, Arc::new(broker));
        }
        ReplicaPlacer::new(&image, &mut Rng::new(seed))
    }

    #[test]
    fn leaders_are_spread_and_replicas_lie_in_different_racks() {
        let brokers = [
            (1, Some("a"), false),
            (2, Some("a"), false),
            (3, Some("b"), false),
            (4, Some("b"), false),
        ];
        for seed in 0..20 {
            let mut placer = placer(&brokers, seed);
            let mut leaders = BTreeSet::new();
            for _ in 0..4 {
                let replicas = placer.place(2).unwrap();
                let racks: BTreeSet<bool> = replicas.iter().map(|id| id.0 <= 2).collect();
                assert_eq!(racks.len(), 2, "{replicas:?} in one rack");
                leaders.insert(replicas[0]);
            }
            assert_eq!(leaders.len(), 4, "four partitions, four leaders");
        }
    }

    #[test]
    fn fenced_brokers_come_last() {
        let mut placer = placer(&[(1, None, true), (2, None, false), (3, None, false)], 3);
        for _ in 0..6 {
            assert!(!placer.place(2).unwrap().contains(&NodeId(1)));
            let replicas = placer.place(3).unwrap();
            assert_eq!(replicas[2], NodeId(1));
            assert_eq!(replicas.iter().collect::<BTreeSet<_>>().len(), 3);
        }
    }

    #[test]
    fn another_rack_is_better_than_another_active_broker() {
        let brokers = [(1, Some("a"), true), (2, Some("b"), false), (3, Some("b"), false)];
        for seed in 0..10 {
            let replicas = placer(&brokers, seed).place(2).unwrap();
            assert!(replicas[0] != NodeId(1) && replicas[1] == NodeId(1), "{replicas:?}");
        }
    }

    #[test]
    fn says_why_there_is_no_place() {
        let error = placer(&[(1, None, false)], 0).place(2).unwrap_err();
        assert_eq!(error, PlacementError::NotEnoughBrokers { wanted: 2, registered: 1 });
        let error = placer(&[(1, None, true)], 0).place(1).unwrap_err();
        assert_eq!(error, PlacementError::AllFenced { wanted: 1 });
    }

    #[test]
    fn fenced_brokers_take_turns() {
        let mut placer = placer(&[(1, None, false), (2, None, true), (3, None, true)], 1);
        assert_ne!(placer.place(2).unwrap(), placer.place(2).unwrap());
    }

    #[test]
    fn each_topic_of_a_request_has_even_leaders_whatever_came_before_it() {
        for racks in [[None; 3], [Some("a"), Some("b"), Some("c")]] {
            let brokers = Vec::from_iter((0..6).map(|id| (id as i32, racks[id % 3], false)));
            let mut placer = placer(&brokers, 1);
            let mut chance = Rng::new(2);

            for partitions in (1..=6).cycle().take(60) {
                placer.begin_topic(&mut chance);
                let leaders = (0..partitions).map(|_| placer.place(3).unwrap()[0]);
                assert_eq!(BTreeSet::from_iter(leaders).len(), partitions);
            }
        }
    }

    /// How often each pair of brokers is the first and the second replica.
    fn pairs(placed: impl Iterator<Item = Vec<NodeId>>) -> BTreeMap<(NodeId, NodeId), usize> {
        let mut counts = BTreeMap::new();
        placed.for_each(|replicas| *counts.entry((replicas[0], replicas[1])).or_default() += 1);
        counts
    }

    #[test]
    fn the_partitions_of_a_broker_have_their_second_replicas_on_all_others() {
        const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
        // Brokers, racks, and the brokers that may follow each one.
        for (count, racks, heirs) in
            [(3, 1, 2), (6, 1, 5), (3, 3, 2), (6, 2, 3), (6, 3, 4), (6, 6, 5)]
        {
            let brokers: Vec<_> =
                (0..count).map(|id| (id as i32, Some(NAMES[id % racks]), false)).collect();
            let partitions = 200 * count * heirs;
            let mut one = placer(&brokers, 1);
            let one_topic = pairs((0..partitions).map(|_| one.place(3).unwrap()));
            let of_first = one_topic.iter().filter(|((leader, _), _)| leader.0 == 0);
            assert_eq!(
                of_first.map(|(_, n)| n).sum::<usize>(),
                partitions / count,
                "leaders are even"
            );
            let seeds = 0..partitions as u64;
            let many_topics = pairs(seeds.map(|seed| placer(&brokers, seed).place(3).unwrap()));
            let mut chance = Rng::new(2);
            let one_request = pairs((0..partitions).map(|_| {
                one.begin_topic(&mut chance);
                one.place(3).unwrap()
            }));
            for pairs in [one_topic, many_topics, one_request] {
                assert_eq!(pairs.len(), count * heirs, "{count} brokers in {racks} racks");
                assert!(pairs.values().all(|n| (140..260).contains(n)), "{pairs:?}");
            }
        }
    }
}
