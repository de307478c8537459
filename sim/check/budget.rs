//! The budget of copies: what may be destroyed and still must not be lost.
//!
//! A destructive act needs a permit. As long as another node has a whole copy it costs nothing but a
//! copy. Beyond that, in runs that are meant for it, what it hits counts as damaged: it may be gone,
//! and what must hold instead is a clean refusal (`NoFailureWithoutCause`) and an honest report
//! (`DamageReported`). A single node has the only copy of everything, so there each such act is
//! beyond the budget.
//!
//! A copy that was destroyed counts as gone for the rest of the run.
//!
//! A plan without a budget gets every permit, and its whole cluster counts as damaged from the start.
//!
//! A fault that destroys a copy needs a permit. It is allowed if another node has a complete copy
//! of the partition, and if most controllers keep their metadata. A single node has only one copy
//! of everything, so there such faults (changed bits, lost writes, deleted files) happen only in a
//! tenth of the runs. The affected logs count as damaged, and the usual checks do not apply to
//! them. But damage below the recovery point must be reported and not truncated (`DamageReported`),
//! no record may be served that was never sent (`NoFailureWithoutCause`), the rest of the broker
//! must work, and nothing may panic. A damaged metadata log does not excuse anything else: the
//! broker may refuse to start, but if it starts, it must not serve older metadata than before
//! (`SnapshotMatchesLog`), and all other checks apply.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use ottla_sim_plan::{NodeRole, Plan};

/// The name of a topic and the number of a partition.
pub type Partition = (String, u32);

/// A partition and the nodes that have whole copies of it.
pub type Copies = (Partition, BTreeSet<usize>);

#[derive(Clone, Default)]
pub struct Budget {
    /// The plan wants more destroyed than there are copies.
    may_exceed: bool,
    /// So many controllers may lose their metadata: the others are a majority.
    spare_controllers: usize,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// Where copies of partitions, and metadata logs, were destroyed.
    partitions: BTreeSet<(Partition, usize)>,
    metadata: BTreeSet<usize>,
    damaged: BTreeSet<Damaged>,
}

/// What no whole copy is left of.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Damaged {
    Partition(Partition),
    /// A part of one: the rest must be as it was.
    Segment(Partition),
    /// The metadata of a majority. This node may refuse to start; if it starts, nothing may be
    /// missing.
    Metadata(usize),
    /// Everything that the cluster knew.
    Cluster,
}

impl Budget {
    pub fn of(plan: &Plan) -> Budget {
        let may_exceed = plan.may_destroy_last_copy();
        let controllers = plan.nodes.iter().filter(|n| n.roles.contains(&NodeRole::Controller));
        let spare_controllers = controllers.count().saturating_sub(1) / 2;

        let mut state = State::default();
        state.damaged.extend(plan.has_no_budget.then_some(Damaged::Cluster));
        Budget { may_exceed, spare_controllers, state: Arc::new(Mutex::new(state)) }
    }

    /// May a node lose its copy of a partition? A yes is written down.
    pub fn permit_partition(&self, node: usize, copies: &Copies) -> bool {
        self.permit(node, copies, Damaged::Partition)
    }

    /// May it lose a part of its copy?
    pub fn permit_segment(&self, node: usize, copies: &Copies) -> bool {
        self.permit(node, copies, Damaged::Segment)
    }

    fn permit(&self, node: usize, copies: &Copies, damaged: fn(Partition) -> Damaged) -> bool {
        let mut state = self.state.lock().unwrap();
        let has_spare = state.has_spare(node, copies);
        let (partition, _) = copies;
        if has_spare || self.may_exceed {
            state.partitions.insert((partition.clone(), node));
        }
        if !has_spare && self.may_exceed {
            state.damaged.insert(damaged(partition.clone()));
        }
        has_spare || self.may_exceed
    }

    /// May a node lose its metadata log?
    pub fn permit_metadata(&self, node: usize) -> bool {
        let mut state = self.state.lock().unwrap();
        let has_spare = state.has_spare_metadata(node, self.spare_controllers);
        if has_spare || self.may_exceed {
            state.metadata.insert(node);
        }
        if !has_spare && self.may_exceed {
            state.damaged.insert(Damaged::Metadata(node));
        }
        has_spare || self.may_exceed
    }

    /// May a node lose everything? `held` are the partitions that it has copies of.
    pub fn permit_node(&self, node: usize, held: &[Copies]) -> bool {
        let mut state = self.state.lock().unwrap();
        let has_metadata = state.has_spare_metadata(node, self.spare_controllers);
        let is_last = |copies: &&Copies| !state.has_spare(node, copies);
        let lost: Vec<_> = held.iter().filter(is_last).map(|(lost, _)| lost.clone()).collect();
        if (!has_metadata || !lost.is_empty()) && !self.may_exceed {
            return false;
        }
        state.metadata.insert(node);
        state.partitions.extend(held.iter().map(|(partition, _)| (partition.clone(), node)));
        state.damaged.extend(lost.into_iter().map(Damaged::Partition));
        state.damaged.extend((!has_metadata).then_some(Damaged::Cluster));
        true
    }

    /// Was the last copy of a partition destroyed, or of a part of it?
    pub fn is_damaged(&self, topic: &str, index: u32) -> bool {
        let state = self.state.lock().unwrap();
        state.damaged.iter().any(|damaged| match damaged {
            Damaged::Partition((name, at)) | Damaged::Segment((name, at)) => {
                name == topic && *at == index
            }
            Damaged::Cluster => true,
            Damaged::Metadata(_) => false,
        })
    }

    /// Whether a fault has hit this node's copy of a partition.
    pub fn is_copy_damaged(&self, node: usize, topic: &str, index: u32) -> bool {
        self.state.lock().unwrap().partitions.contains(&((topic.to_owned(), index), node))
    }

    /// Was nothing of it destroyed but whole segments, or their ends?
    pub fn lacks_only_segments(&self, topic: &str, index: u32) -> bool {
        let damaged = &self.state.lock().unwrap().damaged;
        let partition = (topic.to_string(), index);
        damaged.contains(&Damaged::Segment(partition.clone()))
            && !damaged.contains(&Damaged::Partition(partition))
            && !damaged.contains(&Damaged::Cluster)
    }

    pub fn is_cluster_damaged(&self) -> bool {
        self.state.lock().unwrap().damaged.contains(&Damaged::Cluster)
    }

    pub fn is_metadata_damaged(&self, node: usize) -> bool {
        self.state.lock().unwrap().damaged.contains(&Damaged::Metadata(node))
    }

    pub fn is_intact(&self) -> bool {
        self.state.lock().unwrap().damaged.is_empty()
    }
}

impl State {
    /// Does another node have a whole copy?
    fn has_spare(&self, node: usize, (partition, holders): &Copies) -> bool {
        let is_gone = |other: usize| self.partitions.contains(&(partition.clone(), other));
        holders.iter().any(|other| *other != node && !is_gone(*other))
    }

    fn has_spare_metadata(&self, node: usize, spare: usize) -> bool {
        self.metadata.iter().filter(|other| **other != node).count() < spare
    }
}

#[cfg(test)]
mod tests {
    use ottla_sim_plan::fault::{Damage, Fault, PlannedFault, Repair};

    use super::*;

    fn orders<const N: usize>(index: u32, holders: [usize; N]) -> Copies {
        (("orders".to_string(), index), holders.into())
    }

    fn budget(nodes: usize, may_exceed: bool) -> Budget {
        let repair = Repair { after_ms: 1, power: None };
        let fault = Fault::Damage { node: 0, damage: Damage::Rot, repair };
        let fault = PlannedFault { id: 1, at_ms: 0, trigger: None, roles: None, fault };
        let faults = if may_exceed { vec![fault] } else { vec![] };
        Budget::of(&Plan { faults, ..Plan::draw_without_story(1, 1000, nodes) })
    }

    #[test]
    fn the_only_copy_is_not_destroyed_by_a_plan_that_does_not_mean_to() {
        let budget = budget(1, false);
        assert!(!budget.permit_partition(0, &orders(0, [0])) && !budget.permit_metadata(0));
        assert!(!budget.permit_node(0, &[orders(0, [0])]) && budget.is_intact());
    }

    #[test]
    fn beyond_the_budget_what_was_hit_is_damaged_and_nothing_else() {
        let budget = budget(1, true);
        assert!(budget.permit_partition(0, &orders(1, [0])));
        assert!(budget.is_damaged("orders", 1) && !budget.is_cluster_damaged());
        assert!(!budget.is_damaged("orders", 0) && !budget.is_damaged("order", 1));
        assert!(budget.permit_metadata(0) && budget.is_metadata_damaged(0));
        assert!(!budget.is_damaged("orders", 0), "its records are all there");
        assert!(budget.permit_node(0, &[]));
        assert!(budget.is_damaged("orders", 0) && budget.is_cluster_damaged());
    }

    #[test]
    fn each_partition_has_copies_of_its_own_and_the_last_one_stays() {
        let budget = budget(3, false);
        assert!(budget.permit_partition(0, &orders(0, [0, 1])));
        assert!(!budget.permit_partition(1, &orders(0, [0, 1])), "node 0 has lost its own");
        assert!(budget.permit_segment(1, &orders(1, [0, 1])));
        assert!(!budget.permit_node(2, &[orders(2, [2])]));
        assert!(budget.permit_node(2, &[orders(2, [1, 2])]) && budget.is_intact());
        assert!(!budget.permit_metadata(0), "one of three controllers may forget, not two");
        assert!(budget.permit_metadata(2), "it has forgotten already");
    }
}
