//! Which drills end a run. `sim/run/drills.rs` carries them out.

use ottla_sim_world::prng::{Prng, Subsystem};
use serde::{Deserialize, Serialize};

use crate::Plan;

pub mod table;

/// After the faults of an ordinary run.
pub const DRILLS_PER_RUN: usize = 2;
/// In a run of drills alone. A single node has all that fit: each takes a fraction of the time there.
const DRILLS_OF_CLUSTER: usize = 12;
/// The share of such runs that have the drills of the store.
const DRILLS_WITH_STORE: f64 = 0.2;
/// Each ends a run, so a plan has only one of them.
const LAST_DRILLS: [Drill; 2] = [Drill::DamagedLeader, Drill::RestoredBroker];
/// How long the clients work before these.
const WARM_UP_MS: u64 = 1000;

/// Seeds that `Plan::draw_for_drills` tries. The rarest requirements are met by one plan in a few dozen.
const SEEDS_TRIED_MAX: u64 = 2000;
/// The sizes of cluster that it tries, the cheapest first.
const SIZES_TRIED: [usize; 3] = [1, 3, 5];

macro_rules! define_drills {
    ($($name:ident [$($requirement:ident),*] $method:ident,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        pub enum Drill {
            $($name,)*
        }

        impl Drill {
            /// In the order of a run.
            pub const ALL: &[Drill] = &[$(Drill::$name,)*];

            pub fn requirements(self) -> &'static [Requirement] {
                match self {
                    $(Drill::$name => &[$(Requirement::$requirement),*],)*
                }
            }
        }
    };
}

table::drill_table!(define_drills);

impl Drill {
    /// As plans and the command line spell it.
    pub fn name(self) -> String {
        let name = serde_json::to_value(self).expect("a drill is plain data");
        name.as_str().expect("a drill has no fields").to_string()
    }

    /// The first of its requirements that the plan does not meet.
    pub fn unmet_requirement(self, plan: &Plan) -> Option<Requirement> {
        self.requirements().iter().copied().find(|requirement| !requirement.is_met(plan))
    }

    pub fn fits(self, plan: &Plan) -> bool {
        self.unmet_requirement(plan).is_none()
    }

    fn requires(self, requirement: Requirement) -> bool {
        self.requirements().contains(&requirement)
    }

    /// Whether it may be drawn. Beside a store or a queue only their own drills are: the others count on an idle cluster.
    fn suits(self, plan: &Plan) -> bool {
        let is_own = |part: &Requirement| self.requires(*part) == part.is_met(plan);
        self.fits(plan) && [Requirement::Store, Requirement::Queue].iter().all(is_own)
    }
}

/// What a drill requires of a plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requirement {
    /// For a drill that restarts the only node with other options, or changes its disk.
    OneNode,
    TwoBrokers,
    ThreeBrokers,
    TwoSpares,
    TwoPureBrokers,
    ThreeControllers,
    StaticVoters,
    OneDir,
    TwoDirs,
    Groups,
    Transactions,
    Queue,
    Store,
    /// For a drill that fails a sync or the power: the records of relaxed topics must be kept.
    SyncedTopics,
    LastingProducers,
    /// A shorter session may end while the quorum elects its leader.
    DefaultSession,
}

impl Requirement {
    fn is_met(self, plan: &Plan) -> bool {
        match self {
            Requirement::OneNode => plan.nodes.len() == 1,
            Requirement::TwoBrokers => plan.brokers().count() >= 2,
            Requirement::ThreeBrokers => plan.brokers().count() >= 3,
            Requirement::TwoSpares => plan.spare_brokers().len() >= 2,
            Requirement::TwoPureBrokers => plan.pure_brokers().len() >= 2,
            Requirement::ThreeControllers => plan.controllers().count() >= 3,
            Requirement::StaticVoters => plan.nodes.len() > 1 && !plan.has_dynamic_voters(),
            Requirement::OneDir => !plan.has_second_dir(),
            Requirement::TwoDirs => plan.has_second_dir(),
            Requirement::Groups => !plan.members.is_empty(),
            Requirement::Transactions => !plan.transactors.is_empty(),
            Requirement::Store => plan.store.is_some(),
            Requirement::Queue => plan.queue.is_some(),
            Requirement::SyncedTopics => {
                !plan.topics.iter().any(|topic| topic.configs.contains_key("flush.messages"))
            }
            Requirement::LastingProducers => {
                !plan.options.contains_key("producer.id.expiration.ms")
            }
            Requirement::DefaultSession => {
                plan.options.get("broker.session.timeout.ms").is_none_or(|ms| ms == "9000")
            }
        }
    }

    pub fn describe(self) -> &'static str {
        match self {
            Requirement::OneNode => "a single node",
            Requirement::TwoBrokers => "two brokers",
            Requirement::ThreeBrokers => "three brokers",
            Requirement::TwoSpares => "two brokers that the quorum can do without",
            Requirement::TwoPureBrokers => "two brokers that are not controllers",
            Requirement::ThreeControllers => "three controllers",
            Requirement::StaticVoters => "a cluster with static voters",
            Requirement::OneDir => "one log directory",
            Requirement::TwoDirs => "two log directories",
            Requirement::Groups => "a consumer group",
            Requirement::Transactions => "a transactional producer",
            Requirement::Store => "an object store",
            Requirement::Queue => "a share group",
            Requirement::SyncedTopics => "no topic with flush.messages",
            Requirement::LastingProducers => "the default producer.id.expiration.ms",
            Requirement::DefaultSession => "the default broker.session.timeout.ms",
        }
    }
}

impl Plan {
    /// The brokers of which any one may be down while the quorum goes on.
    pub fn spare_brokers(&self) -> Vec<usize> {
        let voters: Vec<usize> = self.controllers().collect();
        self.brokers().filter(|node| voters.len() >= 3 || !voters.contains(node)).collect()
    }

    /// The brokers that are not controllers.
    pub fn pure_brokers(&self) -> Vec<usize> {
        self.brokers().filter(|node| self.controllers().all(|voter| voter != *node)).collect()
    }

    pub fn has_drills_alone(&self) -> bool {
        self.lasts_ms == WARM_UP_MS && self.faults.is_empty() && !self.drills.is_empty()
    }

    /// Many drills on nodes that have hardly a past. Their starts are cheap, and so is each drill.
    pub(super) fn draw_drills_alone(seed: u64, nodes: usize, prng: &mut Prng) -> Plan {
        let mut plan = Plan::draw_without_faults(seed, nodes);
        if prng.happens(DRILLS_WITH_STORE) {
            plan.add_store(prng);
        }
        plan.draw_drills(prng, plan.drills_max());
        plan
    }

    /// A plan for the first of these drills, of the first seed from `first_seed` on that meets its requirements. It has
    /// as many of the others as can follow.
    pub fn draw_for_drills(
        drills: &[Drill],
        first_seed: u64,
        nodes: Option<usize>,
    ) -> Option<Plan> {
        let first = *drills.first()?;
        let sizes = nodes.map_or(SIZES_TRIED.to_vec(), |nodes| vec![nodes]);
        let seeds = (0..SEEDS_TRIED_MAX).map(|step| first_seed.wrapping_add(step));
        let draw = move |seed, nodes| {
            let mut plan = Plan::draw_without_faults(seed, nodes);
            if first.requires(Requirement::Queue) {
                plan.add_queue(&mut Prng::stream(seed, Subsystem::Plan, 160, 0));
            }
            if first.requires(Requirement::Store) {
                plan.add_store(&mut Prng::stream(seed, Subsystem::Plan, 190, 0));
            }
            plan
        };
        let plans = |seed| sizes.iter().map(move |nodes| draw(seed, *nodes));
        let plan = seeds.flat_map(plans).find(|plan| first.fits(plan))?;

        let suited = drills.iter().copied().filter(|drill| drill.suits(&plan));
        let mut drills: Vec<Drill> = suited.take(plan.drills_max()).collect();
        if drills.ends_with(&LAST_DRILLS) {
            drills.pop();
        }
        Some(Plan { drills, ..plan })
    }

    fn drills_max(&self) -> usize {
        if self.nodes.len() == 1 { Drill::ALL.len() } else { DRILLS_OF_CLUSTER }
    }

    fn draw_without_faults(seed: u64, nodes: usize) -> Plan {
        let mut plan = Plan::draw_without_story(seed, WARM_UP_MS, nodes);
        (plan.faults, plan.models, plan.peers, plan.admins) = (vec![], vec![], vec![], vec![]);
        plan.idles = false;
        // Each log makes each start slower.
        for topic in ["offsets.topic", "transaction.state.log"] {
            plan.options.entry(format!("{topic}.num.partitions")).or_insert("1".to_string());
        }
        plan
    }

    pub(super) fn draw_drills(&mut self, prng: &mut Prng, count: usize) {
        self.drills = Drill::ALL.iter().copied().filter(|drill| drill.suits(self)).collect();
        while self.drills.len() > count {
            self.drills.remove(prng.index(self.drills.len()));
        }
        if self.drills.ends_with(&LAST_DRILLS) {
            let other = *prng.pick(&LAST_DRILLS);
            self.drills.retain(|drill| *drill != other);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_drill_can_be_run_by_its_name() {
        for &drill in Drill::ALL {
            let plan =
                Plan::draw_for_drills(&[drill], 1, None).unwrap_or_else(|| panic!("{drill:?}"));
            assert!(plan.has_drills_alone() && plan.drills == [drill] && drill.fits(&plan));
        }
        assert_eq!(Drill::CutOffCoordinator.name(), "cut_off_coordinator");
    }

    #[test]
    fn a_drill_names_the_requirement_that_a_plan_does_not_meet() {
        let unmet =
            |drill: Drill, nodes| drill.unmet_requirement(&Plan::draw_without_faults(1, nodes));
        assert_eq!(unmet(Drill::Restarts, 1), None);
        assert_eq!(unmet(Drill::Restarts, 3), Some(Requirement::OneNode));
        assert_eq!(unmet(Drill::Placement, 1), Some(Requirement::TwoSpares));
    }
}
