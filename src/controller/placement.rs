//! Chooses the brokers for the replicas of new partitions.
//!
//! Partitions are distributed over the racks in turn, and within a rack over its brokers, from a random
//! start. So consecutive partitions have different leaders, and the replicas of a partition are in
//! different racks if there are enough. Fenced brokers come last in their rack, and never lead.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::controller::context::Rng;
use crate::metadata::image::MetadataImage;
use crate::types::NodeId;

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

pub struct ReplicaPlacer {
    racks: Vec<Rack>,
    /// Where the next partition starts.
    start: usize,
    registered: usize,
}

#[derive(Default)]
struct Rack {
    active: Vec<NodeId>,
    fenced: Vec<NodeId>,
    active_start: usize,
    fenced_start: usize,
}

impl ReplicaPlacer {
    pub fn new(image: &MetadataImage, chance: &mut Rng) -> ReplicaPlacer {
        let mut racks: BTreeMap<Option<Arc<str>>, Rack> = BTreeMap::new();
        for broker in image.brokers.values() {
            let rack = racks.entry(broker.rack.clone()).or_default();
            if broker.fenced { rack.fenced.push(broker.id) } else { rack.active.push(broker.id) }
        }
        let start = if racks.is_empty() { 0 } else { chance.below(racks.len()) };
        let mut begin = |brokers: &[NodeId]| match brokers.len() {
            0 => 0,
            len => chance.below(len),
        };
        let racks = racks.into_values().map(|rack| Rack {
            active_start: begin(&rack.active),
            fenced_start: begin(&rack.fenced),
            ..rack
        });
        ReplicaPlacer { racks: racks.collect(), start, registered: image.brokers.len() }
    }

    /// The replicas of the next partition, the leader first.
    pub fn place(&mut self, wanted: usize) -> Result<Vec<NodeId>, PlacementError> {
        if wanted > self.registered {
            return Err(PlacementError::NotEnoughBrokers { wanted, registered: self.registered });
        }
        let rack_count = self.racks.len();
        let order: Vec<usize> = (0..rack_count).map(|n| (self.start + n) % rack_count).collect();
        self.start += 1;
        let can_lead = |rack: &&usize| !self.racks[**rack].active.is_empty();
        let first = order.iter().find(can_lead).and_then(|&rack| self.racks[rack].nth(0));
        let leader = first.ok_or(PlacementError::AllFenced { wanted })?;
        let mut replicas = vec![leader];
        // Each round takes one broker from each rack.
        for depth in 0.. {
            if replicas.len() >= wanted {
                break;
            }
            let turn = order.iter().filter_map(|&rack| self.racks[rack].nth(depth));
            replicas.extend(turn.filter(|id| *id != leader));
        }
        replicas.truncate(wanted);
        if self.start.is_multiple_of(rack_count) {
            for rack in &mut self.racks {
                rack.active_start += 1;
                rack.fenced_start += 1;
            }
        }
        assert_eq!(replicas.len(), wanted, "enough brokers are registered");
        Ok(replicas)
    }
}

impl Rack {
    /// The broker with this number: the active ones come first.
    fn nth(&self, depth: usize) -> Option<NodeId> {
        let turn = |brokers: &[NodeId], start: usize, nth: usize| {
            (nth < brokers.len()).then(|| brokers[(start + nth) % brokers.len()])
        };
        turn(&self.active, self.active_start, depth).or_else(|| {
            turn(&self.fenced, self.fenced_start, depth.checked_sub(self.active.len())?)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::controller::testing::broker;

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
}
