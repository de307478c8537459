//! Which drills end a run. `drills.rs` beside the plan carries them out.

use serde::{Deserialize, Serialize};

use crate::plan::Plan;
use crate::prng::Prng;

/// After the faults of an ordinary run.
pub const DRILLS_PER_RUN: usize = 2;
/// In a run of drills alone. A single node has all that fit: each takes a fraction of the time there.
const DRILLS_OF_CLUSTER: usize = 12;
/// How long the clients work before these.
const WARM_UP_MS: u64 = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Drill {
    StalledSync,
    FailedSyncs,
    TornTails,
    Sequences,
    CutAfterRetention,
    DamagedLog,
    RelaxedSyncs,
    CrashLoop,
    Options,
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
    PowerCutOfLeader,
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
    DivergedReplica,
    VoterRemoval,
    CommitLatency,
    LaggingFollower,
    MetadataUpgrade,
    Restarts,
    LargeLog,
    IndexesWithoutSpace,
    FailureAfterMove,
    InternalTopicsDeleted,
    WrongAdmins,
    GroupLimits,
    CoordinatorMemory,
    WrongTransactions,
    ConnectionLimits,
    MemoryLimits,
    SessionLimits,
    TopicPolicy,
    FailingTruncation,
    FailingDeletion,
    FailingMove,
    FailingRemovals,
    CrashAfterRoll,
    WithoutElr,
    MetadataSegments,
    BusyController,
    SlowDeletion,
    LostMarker,
    TornTopicId,
    DistantFollower,
    MixedGroup,
    CompactionLimits,
    DamagedSegments,
    StartWithinBatch,
    UncleanCancellation,
    ReturningReplica,
    UnreadableLog,
    FailureDuringRemoval,
    DiskReplacedWithoutLeader,
    LeaderChangeInTruncation,
    InterruptedFullTruncation,
    IndexAfterTruncation,
    FailedTruncationSync,
    FailingMetadataRoll,
    AbsentFollower,
    ClosedConnection,
    FailingMarkers,
    AbandonedMove,
    MoveOntoOldLog,
    FailingCreation,
    RetriesAfterRestart,
    CutOffCoordinator,
    CutOffTransactionCoordinator,
    LogLostAfterMove,
    LateSyncGroup,
    FailingDiscard,
    FailedIndexSync,
    InterruptedDeletion,
    InterruptedCleaning,
    /// After the others, which count on all voters.
    KraftUpgrade,
    /// It ends a run: the checkers do not watch its leader afterwards.
    DamagedLeader,
    /// It ends a run: the cluster does not recover.
    RestoredBroker,
}

impl Drill {
    /// In the order of a run. Those come first that look for lost records.
    const ALL: [Drill; 94] = [
        Drill::StalledSync,
        Drill::FailedSyncs,
        Drill::TornTails,
        Drill::Sequences,
        Drill::CutAfterRetention,
        Drill::DamagedLog,
        Drill::RelaxedSyncs,
        Drill::CrashLoop,
        Drill::Options,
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
        Drill::PowerCutOfLeader,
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
        Drill::DivergedReplica,
        Drill::VoterRemoval,
        Drill::CommitLatency,
        Drill::LaggingFollower,
        Drill::MetadataUpgrade,
        Drill::Restarts,
        Drill::LargeLog,
        Drill::IndexesWithoutSpace,
        Drill::FailureAfterMove,
        Drill::InternalTopicsDeleted,
        Drill::WrongAdmins,
        Drill::GroupLimits,
        Drill::CoordinatorMemory,
        Drill::WrongTransactions,
        Drill::ConnectionLimits,
        Drill::MemoryLimits,
        Drill::SessionLimits,
        Drill::TopicPolicy,
        Drill::FailingTruncation,
        Drill::FailingDeletion,
        Drill::FailingMove,
        Drill::FailingRemovals,
        Drill::CrashAfterRoll,
        Drill::WithoutElr,
        Drill::MetadataSegments,
        Drill::BusyController,
        Drill::SlowDeletion,
        Drill::LostMarker,
        Drill::TornTopicId,
        Drill::DistantFollower,
        Drill::MixedGroup,
        Drill::CompactionLimits,
        Drill::DamagedSegments,
        Drill::StartWithinBatch,
        Drill::UncleanCancellation,
        Drill::ReturningReplica,
        Drill::UnreadableLog,
        Drill::FailureDuringRemoval,
        Drill::DiskReplacedWithoutLeader,
        Drill::LeaderChangeInTruncation,
        Drill::InterruptedFullTruncation,
        Drill::IndexAfterTruncation,
        Drill::FailedTruncationSync,
        Drill::FailingMetadataRoll,
        Drill::AbsentFollower,
        Drill::ClosedConnection,
        Drill::FailingMarkers,
        Drill::AbandonedMove,
        Drill::MoveOntoOldLog,
        Drill::FailingCreation,
        Drill::RetriesAfterRestart,
        Drill::CutOffCoordinator,
        Drill::CutOffTransactionCoordinator,
        Drill::LogLostAfterMove,
        Drill::LateSyncGroup,
        Drill::FailingDiscard,
        Drill::FailedIndexSync,
        Drill::InterruptedDeletion,
        Drill::InterruptedCleaning,
        Drill::KraftUpgrade,
        Drill::DamagedLeader,
        Drill::RestoredBroker,
    ];

    /// These restart the only node with other options, or change its disk.
    const OF_ONE_NODE: &[Drill] = &[
        Drill::StalledSenders,
        Drill::WrongDirectory,
        Drill::FailingRolls,
        Drill::Restarts,
        Drill::LargeLog,
        Drill::DamagedLog,
        Drill::StalledSync,
        Drill::CutAfterRetention,
        Drill::CrashLoop,
        Drill::GroupLimits,
        Drill::CoordinatorMemory,
        Drill::WrongTransactions,
        Drill::ConnectionLimits,
        Drill::MemoryLimits,
        Drill::SessionLimits,
        Drill::TopicPolicy,
        Drill::FailedSyncs,
        Drill::TornTails,
        Drill::MetadataSegments,
        Drill::BusyController,
        Drill::SlowDeletion,
        Drill::LostMarker,
        Drill::MixedGroup,
        Drill::CompactionLimits,
        Drill::DamagedSegments,
        Drill::FailingDeletion,
        Drill::FailingRemovals,
        Drill::CrashAfterRoll,
        Drill::ManyPartitions,
        Drill::FailingMarkers,
        Drill::FailedIndexSync,
        Drill::InterruptedCleaning,
        Drill::FailingDiscard,
        Drill::LateSyncGroup,
    ];

    /// Whether the plan has the nodes for it.
    pub fn fits(self, plan: &Plan) -> bool {
        let has_spares = plan.spare_brokers().len() >= 2;
        let is_relaxed = plan.topics.iter().any(|it| it.configs.contains_key("flush.messages"));
        match self {
            Drill::Options | Drill::RelaxedSyncs | Drill::AppendTimes | Drill::RareRequests => true,
            Drill::MetadataUpgrade | Drill::WrongAdmins | Drill::Sequences => true,
            // The records of relaxed topics must be kept, also if a sync or the power fails.
            Drill::CutAfterRetention
            | Drill::CrashLoop
            | Drill::FailedSyncs
            | Drill::FailingTruncation
            | Drill::FailingDeletion
            | Drill::FailingMove
            | Drill::FailureDuringRemoval
            | Drill::DiskReplacedWithoutLeader
            | Drill::InterruptedDeletion
            | Drill::FailedIndexSync
            | Drill::FailingDiscard
            | Drill::InterruptedCleaning
            | Drill::PowerCutOfLeader
                if is_relaxed =>
            {
                false
            }
            Drill::TornTopicId => plan.nodes.len() == 1 && plan.has_second_dir(),
            Drill::FailingMove => plan.has_second_dir(),
            Drill::CoordinatorMoves => plan.has_second_dir() && !plan.members.is_empty(),
            Drill::FailureAfterMove
            | Drill::UnreadableLog
            | Drill::MoveOntoOldLog
            | Drill::FailureDuringRemoval => plan.has_second_dir(),
            Drill::CutOffCoordinator => has_spares && !plan.members.is_empty(),
            Drill::CutOffTransactionCoordinator => has_spares && !plan.transactors.is_empty(),
            Drill::RetriesAfterRestart => !plan.options.contains_key("producer.id.expiration.ms"),
            Drill::ClosedConnection => plan.brokers().count() >= 2,
            Drill::InternalTopicsDeleted => {
                !plan.members.is_empty() && !plan.transactors.is_empty()
            }
            Drill::KraftUpgrade => plan.nodes.len() > 1 && !plan.has_dynamic_voters(),
            Drill::VoterRemoval => plan.has_dynamic_voters(),
            _ if Drill::OF_ONE_NODE.contains(&self) => plan.nodes.len() == 1,
            Drill::RetryAfterRetention | Drill::DerivedFilesLost => {
                plan.nodes.len() == 1 && !plan.options.contains_key("producer.id.expiration.ms")
            }
            Drill::DamagedLeader | Drill::RestoredBroker | Drill::DiskReplacedWithoutLeader => {
                plan.pure_brokers().len() >= 2
            }
            Drill::FullDisk | Drill::IndexesWithoutSpace => {
                plan.nodes.len() == 1 && !plan.has_second_dir()
            }
            Drill::UncleanCancellation
            | Drill::LeaderChangeInTruncation
            | Drill::InterruptedFullTruncation
            | Drill::FailedTruncationSync
            | Drill::IndexAfterTruncation => has_spares && plan.brokers().count() >= 3,
            Drill::DirectoryFailure
            | Drill::ReturningReplica
            | Drill::AbandonedMove
            | Drill::LogLostAfterMove
            | Drill::FailingCreation => has_spares && plan.has_second_dir(),
            Drill::ControllerFailover | Drill::QuickElections | Drill::DivergedReplica => {
                plan.controllers().count() >= 3
            }
            // A shorter session may end while the quorum elects its leader.
            Drill::PowerCutOfAll => {
                // And the records of relaxed topics must be kept.
                has_spares
                    && !is_relaxed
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

    pub fn has_drills_alone(&self) -> bool {
        self.lasts_ms == WARM_UP_MS && self.faults.is_empty() && !self.drills.is_empty()
    }

    /// Many drills on nodes that have hardly a past. Their starts are cheap, and so is each drill.
    pub(super) fn draw_drills_alone(seed: u64, nodes: usize, prng: &mut Prng) -> Plan {
        let mut plan = Plan::draw_without_story(seed, WARM_UP_MS, nodes);
        (plan.faults, plan.models, plan.peers, plan.admins) = (vec![], vec![], vec![], vec![]);
        plan.idles = false;
        // Each log makes each start slower.
        for topic in ["offsets.topic", "transaction.state.log"] {
            plan.options.entry(format!("{topic}.num.partitions")).or_insert("1".to_string());
        }
        plan.draw_drills(prng, if nodes == 1 { Drill::ALL.len() } else { DRILLS_OF_CLUSTER });
        plan
    }

    pub(super) fn draw_drills(&mut self, prng: &mut Prng, count: usize) {
        self.drills = Drill::ALL.into_iter().filter(|drill| drill.fits(self)).collect();
        while self.drills.len() > count {
            self.drills.remove(prng.index(self.drills.len()));
        }
        if self.drills.ends_with(&[Drill::DamagedLeader, Drill::RestoredBroker]) {
            let other = *prng.pick(&[Drill::DamagedLeader, Drill::RestoredBroker]);
            self.drills.retain(|drill| *drill != other);
        }
    }
}
