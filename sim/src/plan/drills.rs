//! Which drills end a run. `drills.rs` beside the plan carries them out.

use serde::{Deserialize, Serialize};

use crate::plan::Plan;
use crate::prng::Prng;

const DRILLS_PER_RUN: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Drill {
    Options,
    RelaxedSyncs,
    StalledSenders,
    FullDisk,
    Placement,
    IdlePartition,
    Throttle,
    ControlledShutdown,
    DirectoryFailure,
    UncleanElection,
    ControllerFailover,
    PowerCutOfAll,
    Unregistration,
    WrongPeers,
    StaleClient,
    AppendTimes,
    RetryAfterRetention,
    FailingRolls,
    ManyPartitions,
    DerivedFilesLost,
    WrongDirectory,
    RareRequests,
    CoordinatorMoves,
    QuickElections,
    VoterRemoval,
    CommitLatency,
    LaggingFollower,
    MetadataUpgrade,
    Restarts,
    LargeLog,
    DamagedLog,
    IndexesWithoutSpace,
    FailureAfterMove,
    InternalTopicsDeleted,
    /// After the others, which count on all voters.
    KraftUpgrade,
    /// It ends a run: the checkers do not watch its leader afterwards.
    DamagedLeader,
    /// It ends a run: the cluster does not recover.
    RestoredBroker,
}

impl Drill {
    const ALL: [Drill; 37] = [
        Drill::Options,
        Drill::RelaxedSyncs,
        Drill::StalledSenders,
        Drill::FullDisk,
        Drill::Placement,
        Drill::IdlePartition,
        Drill::Throttle,
        Drill::ControlledShutdown,
        Drill::DirectoryFailure,
        Drill::UncleanElection,
        Drill::ControllerFailover,
        Drill::PowerCutOfAll,
        Drill::Unregistration,
        Drill::WrongPeers,
        Drill::StaleClient,
        Drill::AppendTimes,
        Drill::RetryAfterRetention,
        Drill::FailingRolls,
        Drill::ManyPartitions,
        Drill::DerivedFilesLost,
        Drill::WrongDirectory,
        Drill::RareRequests,
        Drill::CoordinatorMoves,
        Drill::QuickElections,
        Drill::VoterRemoval,
        Drill::CommitLatency,
        Drill::LaggingFollower,
        Drill::MetadataUpgrade,
        Drill::Restarts,
        Drill::LargeLog,
        Drill::DamagedLog,
        Drill::IndexesWithoutSpace,
        Drill::FailureAfterMove,
        Drill::InternalTopicsDeleted,
        Drill::KraftUpgrade,
        Drill::DamagedLeader,
        Drill::RestoredBroker,
    ];

    /// Whether the plan has the nodes for it.
    pub fn fits(self, plan: &Plan) -> bool {
        let has_spares = plan.spare_brokers().len() >= 2;
        match self {
            Drill::Options | Drill::RelaxedSyncs | Drill::AppendTimes | Drill::RareRequests => true,
            Drill::MetadataUpgrade => true,
            Drill::CoordinatorMoves => plan.has_second_dir() && !plan.members.is_empty(),
            Drill::FailureAfterMove => plan.has_second_dir(),
            Drill::InternalTopicsDeleted => {
                !plan.members.is_empty() && !plan.transactors.is_empty()
            }
            Drill::KraftUpgrade => plan.nodes.len() > 1 && !plan.has_dynamic_voters(),
            Drill::VoterRemoval => plan.has_dynamic_voters(),
            Drill::StalledSenders
            | Drill::WrongDirectory
            | Drill::FailingRolls
            | Drill::Restarts
            | Drill::LargeLog
            | Drill::DamagedLog
            | Drill::ManyPartitions => plan.nodes.len() == 1,
            Drill::RetryAfterRetention | Drill::DerivedFilesLost => {
                plan.nodes.len() == 1 && !plan.options.contains_key("producer.id.expiration.ms")
            }
            Drill::DamagedLeader | Drill::RestoredBroker => plan.pure_brokers().len() >= 2,
            Drill::FullDisk | Drill::IndexesWithoutSpace => {
                plan.nodes.len() == 1 && !plan.has_second_dir()
            }
            Drill::DirectoryFailure => has_spares && plan.has_second_dir(),
            Drill::ControllerFailover | Drill::QuickElections => plan.controllers().count() >= 3,
            // A shorter session may end while the quorum elects its leader.
            Drill::PowerCutOfAll => {
                // And the records of relaxed topics must be kept.
                has_spares
                    && plan.topics.iter().all(|it| !it.configs.contains_key("flush.messages"))
                    && plan.options.get("broker.session.timeout.ms").is_none_or(|ms| ms == "9000")
            }
            _ => has_spares,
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

    pub(super) fn draw_drills(&mut self, prng: &mut Prng) {
        let fitting: Vec<Drill> = Drill::ALL.into_iter().filter(|drill| drill.fits(self)).collect();
        self.drills = (0..DRILLS_PER_RUN).map(|_| *prng.pick(&fitting)).collect();
        self.drills.sort_unstable();
        self.drills.dedup();
        if self.drills.contains(&Drill::DamagedLeader) {
            self.drills.retain(|drill| *drill != Drill::RestoredBroker);
        }
    }
}
