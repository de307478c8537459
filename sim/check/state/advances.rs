//! Tells `check/progress` how far the nodes and the replicas have come.
//!
//! Each chases a goal: the end that its leader had at its last advance. So it must keep up with the
//! load, and cannot wait for a moment without any.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::types::{LeaderEpoch, Offset, TopicId, TopicIdPartition};
use ottla_metadata::topic::PartitionRegistration;
use ottla_sim_plan::{NodeRole, Plan};
use ottla_sim_world::world::{World, id_of, node_of};

use super::{Log, LogState, State, StateChecker};
use crate::progress::Step;

/// What the last look has found.
#[derive(Default)]
pub struct ClusterWatch {
    goals: BTreeMap<Log, Offset>,
    in_sync: BTreeSet<Log>,
    unfenced: BTreeSet<usize>,
    leader_epochs: BTreeMap<TopicIdPartition, LeaderEpoch>,
    controller_elections: Option<usize>,
}

impl StateChecker {
    /// The end of what is committed in a partition.
    pub fn committed_end(&self, id: TopicIdPartition) -> Offset {
        let state = self.state.lock().unwrap();
        state.committed_logs.get(&id).map_or(Offset(0), |committed| committed.end())
    }

    /// Whether a leader has acknowledged records with `acks=1` that no reader may see yet.
    pub fn has_uncommitted_acknowledgements(&self) -> bool {
        let state = self.state.lock().unwrap();
        state.logs.iter().any(|(log, LogState { replica, .. })| {
            let partition = state.metadata.image().partition(log.topic, log.partition);
            let leads = partition.is_some_and(|it| it.leader == Some(id_of(log.node)));
            leads && replica.acknowledged_end.min(replica.end) > replica.committed_end
        })
    }
}

impl ClusterWatch {
    /// The steps of the `healed` nodes and of their replicas since the last look, by their names.
    pub fn look(
        &mut self,
        world: &World,
        plan: &Plan,
        checker: &StateChecker,
        healed: &BTreeSet<usize>,
    ) -> Vec<(String, Step)> {
        let state = &*checker.state.lock().unwrap();
        let mut steps = vec![("the controller".to_owned(), self.controller_step(state))];
        for &node in healed {
            let step = self.node_step(world, plan, state, node);
            steps.push((world.name(node).to_string(), step));
        }

        for topic in state.metadata.image().topics.values() {
            for (&index, partition) in topic.partitions.iter() {
                let name = format!("{}-{index}", topic.name);
                let replicas = partition.replicas.iter().map(|id| node_of(*id));
                for node in replicas.filter(|node| healed.contains(node)) {
                    let log = Log { node, topic: topic.id, partition: index };
                    let step = self.replica_step(state, log, partition);
                    steps.push((format!("{name} on {}", world.name(node)), step));
                }
                steps.push((name, self.partition_step((topic.id, index), partition, healed)));
            }
        }
        steps
    }

    fn controller_step(&mut self, state: &State) -> Step {
        let elections = state.quorum.elections();
        match self.controller_elections.replace(elections) {
            Some(before) if before != elections => Step::SetBack("another one is elected".into()),
            _ => Step::Advanced,
        }
    }

    /// A node follows the metadata, and a broker also serves it.
    fn node_step(&mut self, world: &World, plan: &Plan, state: &State, node: usize) -> Step {
        let log = Log { node, topic: TopicId::METADATA, partition: 0 };
        let mut reached = state.logs.get(&log).map_or(Offset(0), |known| known.replica.end);

        if plan.nodes[node].roles.contains(&NodeRole::Broker) {
            let broker = state.metadata.image().broker(id_of(node));
            if broker.is_none_or(|broker| broker.fenced) {
                return lacks(self.unfenced.remove(&node), "it is fenced".to_owned());
            }
            self.unfenced.insert(node);

            if !world.intends_to_serve(node) {
                return Step::Waits("it does not serve".to_owned());
            }
            reached = state.metadata.published(node);
        }
        self.chase(log, reached, state.metadata.end())
    }

    /// A partition keeps its leader, and ends its reassignment.
    fn partition_step(
        &mut self,
        id: TopicIdPartition,
        partition: &PartitionRegistration,
        healed: &BTreeSet<usize>,
    ) -> Step {
        let before = self.leader_epochs.insert(id, partition.leader_epoch);
        if before.is_some_and(|before| before != partition.leader_epoch) {
            return Step::SetBack(format!("a new leader epoch begins: {partition:?}"));
        }

        let is_healed = |id: &_| healed.contains(&node_of(*id));
        let may_end_move = partition.is_reassigning() && partition.replicas.iter().all(is_healed);
        match partition.leader.is_some() && partition.isr.iter().all(is_healed) && !may_end_move {
            true => Step::Advanced,
            false => Step::Waits(format!("{partition:?}")),
        }
    }

    /// A replica is in the ISR, and its high watermark follows the end of its leader.
    fn replica_step(&mut self, state: &State, log: Log, partition: &PartitionRegistration) -> Step {
        if !partition.isr.contains(&id_of(log.node)) {
            return lacks(self.in_sync.remove(&log), format!("it is out of sync: {partition:?}"));
        }
        self.in_sync.insert(log);

        let replica_on = |node| state.logs.get(&Log { node, ..log }).map(|known| &known.replica);
        let leader = partition.leader.map(node_of).and_then(replica_on);
        let Some((replica, leader)) = replica_on(log.node).zip(leader) else {
            return Step::Waits("its log or its leader's is not open".to_owned());
        };
        self.chase(log, replica.committed_end.max(replica.start), leader.end)
    }

    fn chase(&mut self, log: Log, reached: Offset, end: Offset) -> Step {
        let goal = self.goals.entry(log).or_insert(end);

        // A new leader may have less than the old one.
        if reached < end.min(*goal) {
            return Step::Waits(format!("it has reached {reached} instead of {goal}"));
        }
        *goal = end;
        Step::Advanced
    }
}

/// To lose a standing is a setback, and to lack it still is a wait.
fn lacks(had_it: bool, why: String) -> Step {
    if had_it { Step::SetBack(why) } else { Step::Waits(why) }
}
