//! The features that only some plans have. `--with` asks for them, and a batch counts which met which.

use clap::ValueEnum;
use ottla_config::values::store::TIERED;
use ottla_sim_world::prng::Prng;
use serde::{Deserialize, Serialize};

use super::Plan;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum Feature {
    Tiers,
    Backup,
    Logins,
    Queues,
    Streams,
    Transactions,
    Groups,
    Compaction,
    Monitoring,
    Schemas,
}

/// The one subsystem that a tiny world tests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Focus {
    /// Appends, reads, retention and recovery on one node.
    Log,
    /// A model knows each correct response of one node.
    Protocol,
    Replication,
    /// Topics come and go, replicas move, and voters change.
    Metadata,
    /// An operator runs the code of the commands.
    Commands,
    Compaction,
    ClassicGroups,
    ConsumerGroups,
    Transactions,
    Queues,
    Streams,
    Tiers,
    Backup,
    Logins,
    Monitoring,
    Schemas,
}

impl Feature {
    pub fn all() -> &'static [Feature] {
        Feature::value_variants()
    }

    /// As `--with` spells it.
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

impl Plan {
    pub fn has(&self, feature: Feature) -> bool {
        match feature {
            Feature::Tiers => self.topics.iter().any(|topic| topic.configs.contains_key(TIERED)),
            Feature::Backup => self.has_backup(),
            Feature::Logins => self.has_users(),
            Feature::Queues => self.queue.is_some(),
            Feature::Streams => self.streams.is_some(),
            Feature::Transactions => !self.transactors.is_empty(),
            Feature::Groups => !self.members.is_empty() || !self.consumer_members.is_empty(),
            Feature::Compaction => !self.tables.is_empty(),
            Feature::Monitoring => self.monitor.is_some(),
            Feature::Schemas => self.schemas.is_some(),
        }
    }

    /// Whether both features meet each other in a cluster with faults.
    pub fn meet(&self, one: Feature, other: Feature) -> bool {
        self.nodes.len() > 1 && !self.faults.is_empty() && self.has(one) && self.has(other)
    }

    /// Decides whether the plan gets a feature that this share of all plans has.
    pub(super) fn draws(&self, feature: Feature, share: f64, prng: &mut Prng) -> bool {
        (prng.happens(share) && !self.is_small) || self.wanted.contains(&feature)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_feature_meets_faults_in_a_fifth_of_the_large_plans_and_each_pair_in_a_twentieth() {
        let plans: Vec<Plan> =
            (0..1500).map(|seed| Plan::draw_large(seed, 20_000, None, &[])).collect();
        for &one in Feature::all() {
            for &other in Feature::all() {
                let met = plans.iter().filter(|plan| plan.meet(one, other)).count();
                let wanted = plans.len() / if one == other { 5 } else { 20 };
                assert!(met >= wanted, "{one:?} meets {other:?} in {met} plans");
            }
        }
    }

    #[test]
    fn a_plan_has_the_features_that_are_asked_for() {
        let choices = Feature::all().windows(2).chain(Feature::all().windows(1));
        for (seed, with) in (0..600).zip(choices.cycle()) {
            let plan = Plan::draw_with(seed, 20_000, None, with);
            assert!(with.iter().all(|feature| plan.has(*feature)), "{with:?} in seed {seed}");
        }
    }
}
