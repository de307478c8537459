//! The assignment while it is being planned, and the load that it gives each broker.
//!
//! Brokers and partitions are named by their positions in the planner's input.

use std::collections::{BTreeMap, BTreeSet};

use super::{Broker, Placement, Role};

/// What a broker does for a partition. Both are balanced by the same rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Duty {
    Replica,
    Leader,
}

/// One topic, or all together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Scope(pub usize);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Load {
    pub count: u64,
    pub bytes: u64,
}

pub(super) struct Model<'a> {
    partitions: &'a [Placement],
    nodes: Vec<Node>,
    targets: Vec<usize>,
    scope_count: usize,
    assignment: Vec<Vec<usize>>,
    is_pinned: Vec<bool>,
}

struct Node {
    id: i32,
    role: Role,
    /// The position of the first broker in its rack. A broker without a rack is a rack of its own.
    rack: usize,
    /// By duty.
    ledgers: [Ledger; 2],
}

#[derive(Clone)]
struct Ledger {
    /// By scope.
    loads: Vec<Load>,
    /// Each partition behind its topic.
    partitions: BTreeSet<(Scope, usize)>,
}

impl Duty {
    pub const BOTH: [Duty; 2] = [Duty::Replica, Duty::Leader];

    fn holders(self, replicas: &[usize]) -> &[usize] {
        match self {
            Duty::Replica => replicas,
            Duty::Leader => &replicas[..replicas.len().min(1)],
        }
    }
}

impl Scope {
    pub const ALL: Scope = Scope(0);
}

impl<'a> Model<'a> {
    pub fn new(partitions: &'a [Placement], brokers: &BTreeMap<i32, Broker>) -> Model<'a> {
        let topic_count = partitions.iter().map(|partition| partition.topic + 1).max().unwrap_or(0);
        let scope_count = topic_count + 1;
        let empty =
            Ledger { loads: vec![Load::default(); scope_count], partitions: BTreeSet::new() };

        let mut nodes = Vec::new();
        for (&id, broker) in brokers {
            let shares_rack = |other: &Broker| other.rack.is_some() && other.rack == broker.rack;
            let rack = brokers.values().position(shares_rack).unwrap_or(nodes.len());
            nodes.push(Node {
                id,
                role: broker.role,
                rack,
                ledgers: [empty.clone(), empty.clone()],
            });
        }

        let mut model = Model {
            partitions,
            targets: (0..nodes.len()).filter(|&node| nodes[node].role == Role::Target).collect(),
            nodes,
            scope_count,
            assignment: vec![Vec::new(); partitions.len()],
            is_pinned: partitions.iter().map(|partition| !partition.may_change).collect(),
        };
        for (partition, placement) in partitions.iter().enumerate() {
            let positions = placement.replicas.iter().map(|id| {
                let found = model.nodes.binary_search_by_key(id, |node| node.id);
                found.expect("the planner is given the broker of each replica")
            });
            model.assign(partition, positions.collect());
        }
        model
    }

    pub fn targets(&self) -> &[usize] {
        &self.targets
    }

    pub fn role(&self, broker: usize) -> Role {
        self.nodes[broker].role
    }

    pub fn broker_count(&self) -> usize {
        self.nodes.len()
    }

    /// `Scope::ALL`, and then each topic.
    pub fn scopes(&self) -> impl DoubleEndedIterator<Item = Scope> + use<> {
        (0..self.scope_count).map(Scope)
    }

    pub fn topic_of(&self, partition: usize) -> Scope {
        Scope(self.partitions[partition].topic + 1)
    }

    pub fn bytes(&self, partition: usize) -> u64 {
        self.partitions[partition].bytes
    }

    pub fn assignment(&self) -> &[Vec<usize>] {
        &self.assignment
    }

    pub fn replicas(&self, partition: usize) -> &[usize] {
        &self.assignment[partition]
    }

    pub fn ids(&self, partition: usize) -> Vec<i32> {
        self.replicas(partition).iter().map(|&broker| self.nodes[broker].id).collect()
    }

    pub fn load(&self, duty: Duty, scope: Scope, broker: usize) -> Load {
        self.nodes[broker].ledgers[duty as usize].loads[scope.0]
    }

    /// The replicas that stay in the rack of `broker`, if the one on `without` is taken away.
    pub fn in_rack_of(&self, partition: usize, broker: usize, without: Option<usize>) -> usize {
        let is_neighbour = |other: &&usize| {
            let node = &self.nodes[**other];
            node.rack == self.nodes[broker].rack
                && node.role != Role::Drained
                && Some(**other) != without
        };
        self.replicas(partition).iter().filter(is_neighbour).count()
    }

    /// The partitions of `scope` whose duty can go from one broker to the other.
    pub fn movable(
        &self,
        duty: Duty,
        scope: Scope,
        from: usize,
        to: usize,
    ) -> impl Iterator<Item = usize> {
        let last = if scope == Scope::ALL { Scope(usize::MAX) } else { scope };
        let held = &self.nodes[from].ledgers[duty as usize].partitions;

        held.range((scope, 0)..=(last, usize::MAX))
            .map(|&(_, partition)| partition)
            .filter(move |&partition| self.can_hand_over(duty, partition, from, to))
    }

    /// No replica goes to a rack that has more of its partition.
    pub fn can_hand_over(&self, duty: Duty, partition: usize, from: usize, to: usize) -> bool {
        let has_replica = self.replicas(partition).contains(&to);
        let crowd = |broker| self.in_rack_of(partition, broker, Some(from));

        match duty {
            _ if self.is_pinned[partition] => false,
            Duty::Leader => has_replica,
            Duty::Replica => !has_replica && crowd(to) <= crowd(from),
        }
    }

    /// The leader's replica takes the leadership along. Swapping `from` and `to` undoes the call.
    pub fn hand_over(&mut self, duty: Duty, partition: usize, from: usize, to: usize) {
        let replicas = self.replicas(partition);
        assert!(duty.holders(replicas).contains(&from), "a broker hands over what it has");

        let swapped = replicas.iter().map(|&broker| match broker {
            _ if broker == from => to,
            _ if broker == to => from,
            _ => broker,
        });
        self.assign(partition, swapped.collect());
    }

    pub fn pin(&mut self, partition: usize) {
        self.is_pinned[partition] = true;
    }

    pub fn assign(&mut self, partition: usize, replicas: Vec<usize>) {
        let topic = self.topic_of(partition);
        let bytes = self.bytes(partition);

        for duty in Duty::BOTH {
            let before = duty.holders(&self.assignment[partition]);
            let after = duty.holders(&replicas);

            for &broker in before.iter().filter(|broker| !after.contains(broker)) {
                self.nodes[broker].ledgers[duty as usize].remove(topic, partition, bytes);
            }
            for &broker in after.iter().filter(|broker| !before.contains(broker)) {
                self.nodes[broker].ledgers[duty as usize].add(topic, partition, bytes);
            }
        }
        self.assignment[partition] = replicas;
    }
}

impl Ledger {
    fn add(&mut self, topic: Scope, partition: usize, bytes: u64) {
        self.partitions.insert((topic, partition));
        for scope in [Scope::ALL, topic] {
            self.loads[scope.0].count += 1;
            self.loads[scope.0].bytes += bytes;
        }
    }

    fn remove(&mut self, topic: Scope, partition: usize, bytes: u64) {
        self.partitions.remove(&(topic, partition));
        for scope in [Scope::ALL, topic] {
            self.loads[scope.0].count -= 1;
            self.loads[scope.0].bytes -= bytes;
        }
    }
}
