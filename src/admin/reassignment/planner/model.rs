//! The assignment while it is being planned, and the load that it gives each broker.
//!
//! Brokers and partitions are named by their positions in the planner's input.
//!
//! Most topics of a large cluster lie on few of its brokers. So nothing here has an entry for each
//! pair of a topic and a broker.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::limits::steps;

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
    /// By scope, and then by broker. A broker without a replica in the scope has no entry.
    shares: Vec<BTreeMap<usize, Share>>,
    assignment: Vec<Vec<usize>>,
    is_pinned: Vec<bool>,
}

struct Node {
    id: i32,
    role: Role,
    /// The position of the first broker in its rack. A broker without a rack is a rack of its own.
    rack: usize,
    /// The replicas of the partitions that are not pinned.
    movable_replicas: BTreeSet<Movable>,
    /// The leaderships of such partitions, each once for every follower.
    movable_leaders: BTreeSet<Movable>,
}

/// The load of one broker in one scope, by duty.
type Share = [Load; 2];

/// A duty that a broker may hand over. The order of the fields keeps those of one taker and topic together.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Movable {
    /// The follower that could lead. `None` for a replica, which may go to many brokers.
    taker: Option<usize>,
    topic: Scope,
    partition: usize,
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

        let mut nodes = Vec::new();
        for (&id, broker) in brokers {
            let shares_rack = |other: &Broker| other.rack.is_some() && other.rack == broker.rack;
            let rack = brokers.values().position(shares_rack).unwrap_or(nodes.len());
            nodes.push(Node {
                id,
                role: broker.role,
                rack,
                movable_replicas: BTreeSet::new(),
                movable_leaders: BTreeSet::new(),
            });
        }

        let mut model = Model {
            partitions,
            targets: (0..nodes.len()).filter(|&node| nodes[node].role == Role::Target).collect(),
            nodes,
            shares: vec![BTreeMap::new(); topic_count + 1],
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

    /// The targets that have a replica in `scope`, with their loads.
    pub fn hosts(&self, duty: Duty, scope: Scope) -> impl Iterator<Item = (usize, Load)> {
        let shares = self.shares[scope.0].iter().inspect(|_| steps::count());
        let of_targets = shares.filter(|&(&broker, _)| self.role(broker) == Role::Target);
        of_targets.map(move |(&broker, share)| (broker, share[duty as usize]))
    }

    /// `Scope::ALL`, and then each topic.
    pub fn scopes(&self) -> impl DoubleEndedIterator<Item = Scope> + use<> {
        (0..self.shares.len()).map(Scope)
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
        steps::count();
        self.shares[scope.0].get(&broker).map_or(Load::default(), |share| share[duty as usize])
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
        let (held, taker) = match duty {
            Duty::Replica => (&self.nodes[from].movable_replicas, None),
            Duty::Leader => (&self.nodes[from].movable_leaders, Some(to)),
        };

        let first = Movable { taker, topic: scope, partition: 0 };
        held.range(first..=Movable { taker, topic: last, partition: usize::MAX })
            .map(|movable| movable.partition)
            .filter(move |&partition| self.can_hand_over(duty, partition, from, to))
    }

    /// Whether the broker has a replica in `scope` that may change.
    pub fn has_unpinned(&self, scope: Scope, broker: usize) -> bool {
        let first = Movable { taker: None, topic: scope, partition: 0 };
        let next = self.nodes[broker].movable_replicas.range(first..).next();
        next.is_some_and(|movable| scope == Scope::ALL || movable.topic == scope)
    }

    /// No replica goes to a rack that has more of its partition.
    pub fn can_hand_over(&self, duty: Duty, partition: usize, from: usize, to: usize) -> bool {
        steps::count();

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
        let replicas = self.assignment[partition].clone();
        self.update_movable(partition, &replicas, &[]);
        self.is_pinned[partition] = true;
    }

    pub fn assign(&mut self, partition: usize, replicas: Vec<usize>) {
        let before = std::mem::take(&mut self.assignment[partition]);
        if !self.is_pinned[partition] {
            self.update_movable(partition, &before, &replicas);
        }

        self.update_shares(Scope::ALL, partition, &before, &replicas);
        self.update_shares(self.topic_of(partition), partition, &before, &replicas);
        self.assignment[partition] = replicas;
    }

    fn update_movable(&mut self, partition: usize, before: &[usize], after: &[usize]) {
        let topic = self.topic_of(partition);
        let movable = |taker| Movable { taker, topic, partition };

        for broker in without(before, after) {
            self.nodes[broker].movable_replicas.remove(&movable(None));
        }
        for broker in without(after, before) {
            self.nodes[broker].movable_replicas.insert(movable(None));
        }

        if let Some((&leader, followers)) = before.split_first() {
            for &follower in followers {
                self.nodes[leader].movable_leaders.remove(&movable(Some(follower)));
            }
        }
        if let Some((&leader, followers)) = after.split_first() {
            for &follower in followers {
                self.nodes[leader].movable_leaders.insert(movable(Some(follower)));
            }
        }
    }

    fn update_shares(&mut self, scope: Scope, partition: usize, before: &[usize], after: &[usize]) {
        let bytes = self.bytes(partition);
        let shares = &mut self.shares[scope.0];

        // The leader comes first, because a broker's entry goes with its last replica.
        for duty in [Duty::Leader, Duty::Replica] {
            for broker in without(duty.holders(before), duty.holders(after)) {
                let share = shares.get_mut(&broker).expect("a broker with a replica has a share");
                share[duty as usize].count -= 1;
                share[duty as usize].bytes -= bytes;

                if share[Duty::Replica as usize].count == 0 {
                    shares.remove(&broker);
                }
            }

            for broker in without(duty.holders(after), duty.holders(before)) {
                let load = &mut shares.entry(broker).or_default()[duty as usize];
                load.count += 1;
                load.bytes += bytes;
            }
        }
    }
}

fn without(brokers: &[usize], others: &[usize]) -> impl Iterator<Item = usize> {
    brokers.iter().copied().filter(|broker| !others.contains(broker))
}
