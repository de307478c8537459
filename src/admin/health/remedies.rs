//! The steps of a remedy that only some clusters can take. Pure.
//!
//! Three nodes with three replicas have no broker to move a replica to, and static voters cannot be
//! removed. A command that would be refused there is not advised.

use std::collections::BTreeSet;

use ottla_base::types::DirectoryId;

use super::trouble::{Kind, Trouble};
use crate::cluster::Partition;
use crate::survey::Survey;

/// What a cluster can do without a new node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Means {
    /// Some brokers are down, and those that are up can take all their replicas.
    replaces_down_brokers: bool,
    /// A partition has no leader that its replicas could be copied from.
    has_offline_partitions: bool,
    /// The healthy brokers can take all replicas of those with a slow disk.
    replaces_slow_brokers: bool,
    /// The most replicas that a partition can get.
    replicas_max: usize,
    /// The fewest replicas that a partition has.
    replicas_min: usize,
    has_dynamic_voters: bool,
    has_one_voter: bool,
}

impl Means {
    pub fn of(survey: &Survey, partitions: &[Partition], troubles: &[Trouble]) -> Means {
        // Without a quorum, the cluster carries out no command.
        if survey.is_stale() {
            return Means::default();
        }

        let up = BTreeSet::from_iter(survey.up());
        let mut healthy = up.clone();
        for slow in troubles.iter().filter(|trouble| trouble.kind == Kind::DiskSlow) {
            healthy.retain(|broker| Some(*broker) != slow.broker);
        }

        let voters = survey.voters();
        let hosts = partitions.iter().flat_map(|each| each.replicas.iter().copied());
        let mut known = hosts.chain(survey.brokers.iter().map(|broker| broker.id));
        let has_down_broker = known.any(|broker| !up.contains(&broker));

        Means {
            replaces_down_brokers: has_down_broker && can_host(&up, partitions),
            has_offline_partitions: troubles.iter().any(|trouble| trouble.kind == Kind::Offline),
            replaces_slow_brokers: can_host(&healthy, partitions),
            replicas_max: up.len(),
            replicas_min: partitions.iter().map(|each| each.replicas.len()).min().unwrap_or(0),
            has_dynamic_voters: voters
                .iter()
                .any(|voter| voter.replica_directory_id != DirectoryId::ZERO),
            has_one_voter: voters.len() == 1,
        }
    }

    /// For the verdict on a stop, which is no reason to give a broker up.
    pub fn of_stop(self) -> Means {
        Means { replaces_down_brokers: false, ..self }
    }

    /// Gives `trouble` the remedy for this cluster.
    pub fn complete(self, trouble: &mut Trouble) {
        let kind = trouble.kind;
        match kind {
            Kind::VoterDown if self.has_dynamic_voters => {
                trouble.remedy = "Start the controller. If it will not return, or has a new disk, \
                    run `ottla cluster voters remove NODE`, and for its successor `ottla cluster \
                    voters add NODE`."
                    .to_owned();
            }
            // The voter is up, so this is the verdict on its stop.
            Kind::Quorum if self.has_one_voter => {
                trouble.remedy = "The cluster has one controller, and serves no changes without \
                    it. Accept that with --ignore-unreplicated."
                    .to_owned();
            }
            _ => {}
        }

        if let Some(step) = self.further_step(kind) {
            trouble.remedy = format!("{} {step}", trouble.remedy);
        }
    }

    fn further_step(self, kind: Kind) -> Option<&'static str> {
        let adds_replicas = self.replicas_min < self.replicas_max;
        Some(match kind {
            Kind::BrokerDown if self.replaces_down_brokers && !self.has_offline_partitions => {
                "To go on without it, run `ottla cluster decommission NODE`."
            }
            Kind::Offline if self.replaces_down_brokers => {
                "To go on without a successor, run `ottla cluster unregister NODE` and `ottla \
                 cluster drain NODE --no-wait` before that election."
            }
            Kind::UnderReplicated if self.replaces_down_brokers => {
                "If their broker will not return, run `ottla cluster drain NODE`."
            }
            Kind::DiskSlow if self.replaces_slow_brokers => {
                "`ottla cluster drain NODE` moves the replicas away."
            }
            Kind::UnderMinIsr | Kind::Unreplicated if adds_replicas => {
                "Or add replicas with `ottla cluster reassign TOPIC --replication-factor N`."
            }
            _ => return None,
        })
    }
}

/// Whether `brokers` are enough for all replicas of each partition.
fn can_host(brokers: &BTreeSet<i32>, partitions: &[Partition]) -> bool {
    !brokers.is_empty() && partitions.iter().all(|each| each.replicas.len() <= brokers.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn remedy(kind: Kind, means: Means) -> String {
        let mut trouble = Trouble::new(kind, String::new());
        means.complete(&mut trouble);
        trouble.remedy
    }

    #[test]
    fn a_cluster_without_a_spare_broker_is_advised_to_move_nothing() {
        let full = Means { replicas_min: 3, replicas_max: 3, ..Means::default() };
        let roomy = Means {
            replaces_down_brokers: true,
            replaces_slow_brokers: true,
            has_dynamic_voters: true,
            replicas_max: 4,
            ..full
        };

        for (kind, command) in [
            (Kind::BrokerDown, "decommission"),
            (Kind::VoterDown, "voters remove"),
            (Kind::Offline, "drain"),
            (Kind::UnderReplicated, "drain"),
            (Kind::DiskSlow, "drain"),
            (Kind::UnderMinIsr, "reassign"),
            (Kind::Unreplicated, "reassign"),
        ] {
            assert!(!remedy(kind, full).contains(command), "{kind:?}");
            assert!(remedy(kind, roomy).contains(command), "{kind:?}");
        }

        let without_leader = Means { has_offline_partitions: true, ..roomy };
        assert!(!remedy(Kind::BrokerDown, without_leader).contains("decommission"));
        assert!(!remedy(Kind::Offline, roomy.of_stop()).contains("unregister"));
    }
}
