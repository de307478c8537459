//! What must hold, and how a run says that it did not.
//!
//! [`Invariant`] lists every promise. Kept plans and planted bugs refer to their names,
//! so these never change. A [`Violation`] names one, and shows the least evidence that convinces.
//!
//! The modules are the models that workloads and `explore` consult while they run, such as
//! `groups`, `queues` and `subjects`. They are told what happened, and do no I/O. `causes` says
//! which fault excuses a response, and `cases` counts the excuses.
//!
//! A change here compiles the workloads again. A checker that no client calls belongs in
//! `sim/check`.

#![cfg(madsim)]

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

pub mod access;
pub mod assignments;
pub mod cases;
pub mod causes;
pub mod coordinators;
pub mod expiry;
pub mod fatal_errors;
pub mod fetch_sessions;
pub mod groups;
pub mod partition_changes;
pub mod queues;
pub mod quotas;
pub mod streams;
pub mod subjects;
pub mod tables;

/// Each invariant has a name that says what holds, the number that older plans know it by, and a
/// sentence.
macro_rules! invariants {
    ($($name:ident $sentence:literal,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum Invariant {
            $($name,)*
        }

        impl Invariant {
            pub const ALL: &[Invariant] = &[$(Invariant::$name,)*];

            pub fn describe(self) -> &'static str {
                match self {
                    $(Invariant::$name => $sentence,)*
                }
            }
        }
    };
}

invariants! {
    OffsetNeverChanges
        "an offset shows the same record to everybody, for ever",
    CommittedNeverChanges
        "what is committed never changes",
    OffsetsContiguous
        "offsets are contiguous, and an answer names the right ones",
    RecordsIntact
        "records come back as they were sent, batches whole",
    EpochsNeverFall
        "epochs never fall along a log, and their boundaries are those of its batches",
    HighWatermarkNeverFalls
        "the high watermark never falls and never passes what is durable",
    DurableBeforeAck
        "what is acknowledged is on the disk at that moment",
    AcknowledgedNeverLost
        "what was acknowledged is never lost",
    LastCopyKept
        "under any faults, no broker destroys the last intact copy of a committed record unless that was requested",
    OnlySentIsRead
        "nothing is read that was not sent, or was refused",
    NoDuplicates
        "no record of an idempotent producer is there twice",
    SequencesContiguous
        "a producer's sequences follow each other, and a retry gets the first answer",
    ProducerOrderKept
        "a producer's records stand in the order of sending",
    ProducerIdsUnique
        "no producer id is given out twice",
    InSyncReplicasComplete
        "every replica that may lead holds all that is committed",
    TruncationKeepsCommitted
        "a replica cuts off only what was never committed",
    ProducerStateMatchesLog
        "what is remembered of producers is what the log says",
    SingleOwner
        "a partition has one owner in each generation of a group",
    OldGenerationFenced
        "who belongs to an older generation commits nothing",
    CommittedOffsetKept
        "a committed offset stays until a later one replaces it",
    CoordinatorMatchesLog
        "the next coordinator finds the same state in the log",
    ExpiresOnlyWhenDue
        "no offset, group, member or transactional id expires before its time, or while it is in use",
    DueStateExpires
        "sessions, transactions, offsets, groups and transactional ids end when their time is over",
    ReusedNameStartsFresh
        "a topic or group keeps what it has got, and has nothing of an earlier one with its name",
    MembersSurvive
        "a member that follows the protocol gets no error that ends a real client",
    GroupTypeFollowsMembers
        "a consumer group with members has one of the consumer protocol, unless the policy forbids the downgrade",
    OnlyCommittedIsRead
        "who reads committed records sees nothing of a transaction that is open or aborted",
    EndDecidesOwnTransaction
        "since transaction version 2, an EndTxn decides no other transaction than its own",
    TransactionsAtomic
        "a committed transaction is there in all its partitions, each record once, and no other is in any",
    TransactionsEnd
        "a transaction ends, at the latest after its timeout",
    FencedProducerSilent
        "a producer whose transactional id was taken over writes and commits nothing more",
    CopiedOnce
        "who commits offsets with the results handles each record once",
    OneVotePerEpoch
        "a voter votes for one candidate in each epoch, whatever happens to it meanwhile",
    OneLeaderPerEpoch
        "an epoch of the quorum has one leader",
    QuorumEpochNeverFalls
        "no node goes back to an earlier epoch of the quorum",
    VotersChangeOneByOne
        "every majority of the voters has a member of every majority before the last change",
    CommittedMetadataKept
        "what the metadata log committed stays, and is what everybody applies",
    AdminLinearizable
        "one order of administrators' requests explains every answer",
    MetadataChangesValid
        "a cluster takes only allowed steps, and uses no id again",
    SnapshotMatchesLog
        "a snapshot is whole and says what the log says",
    RecoveryKeepsDurable
        "recovery keeps everything that was durable",
    DamageReported
        "damage below the recovery point is reported, never cut away",
    FailedSyncNeverDurable
        "what a failed sync was to cover never counts as durable",
    NoFailureWithoutCause
        "what is within a limit is taken, what is beyond it refused; a broker gives up only over its \
         disk, and invents nothing",
    RetentionFollowsRules
        "a log lets go of what its rules name below the high watermark, and of no more",
    IndexMatchesLog
        "a search through an index finds what a walk would find",
    ErrorCodesKnown
        "a response has only error codes that the clients of its version know",
    FatalErrorsHaveCause
        "a producer gets an error that ends a real client only when it was fenced or took too long",
    ServesOnceHealed
        "once healed, the broker takes and serves records within a minute",
    EveryPartyAdvances
        "while the load goes on after the faults, each client, node and replica keeps up, and none is set back",
    ProgressDuringFault
        "while one node of three stays full, dead or cut off, the others change metadata and take records",
    DeposedLeaderStops
        "seconds after it was replaced, a leader acknowledges nothing, and names itself only if it is cut off",
    NothingLeaked
        "when the clients are gone, each gauge of a node returns to its idle value",
    NoErrorsWithoutFaults
        "where nothing is broken nothing goes wrong",
    ErrorLinesHaveCause
        "without damage, a node logs an ERROR only if a fault explains that kind of line",
    FetchWaitsOnlyForNews
        "a fetch waits only for what is not there, and goes on when it comes",
    DescriptionsMatchCluster
        "every description of the cluster says what is there",
    SegmentsSyncedInTime
        "each segment is closed and synced in time, whoever waits for that",
    BulkWorkInOrder
        "bulk work gets the disk in the order of its requests, so none starves",
    FetchSessionComplete
        "an answer in a fetch session speaks of what is asked for and has news, and of all that",
    AnswersMatchModel
        "a client that is alone with a topic is told exactly what it knows to be there",
    AnsweredDecisionKept
        "a decision that somebody was told of is committed",
    CompactionKeepsLatest
        "compaction removes only what a later record of the key replaces, and tombstones after their time",
    CompactedLogKeepsMeaning
        "on every replica a reader of committed records finds the latest value of each key, and nothing \
         that was aborted or deleted",
    BackgroundWorkDone
        "an idle cluster finishes its checkpoints, snapshots and compactions, and removes what is deleted",
    CommitsWithoutDelay
        "where nothing is broken a commit waits for no timer",
    DeadBrokerFenced
        "a broker whose process has ended is fenced before its session ends",
    HealthyBrokerKept
        "a broker that runs and reaches its controller is neither fenced nor replaced by a twin",
    AccessFollowsAcls
        "a request is served or denied as one image between it and its response has it",
    LoginFollowsCredentials
        "a login follows one image between its start and its end, and a deleted user is served no more",
    QuotaLimitsRate
        "a client above its quota is given the pause that it owes, and is not served during it",
    QuotaTakesNoMore
        "a client pauses no longer than it owes, and not at all within its quota",
    TaskHasOneOwner
        "a task has one active owner at most, and a process one copy of it",
    NoTasksUnlessReady
        "no target has tasks while the topics of a streams group do not fit",
    StableGroupRunsAllTasks
        "in a stable streams group each task is active, with as many standbys as can be",
    InternalTopicsFitTopology
        "internal topics have the partitions that a model of the topology gives them",
    TaskCommitsFenced
        "no commit for a task is taken from an epoch before it was assigned",
    CompactedGroupIsSame
        "every compaction of its log gives the same streams group",
    ShutdownReachesAll
        "a request to shut down reaches every member while the coordinator stays",
    RecordLockedOnce
        "a record has one lock in a leader epoch, and a deposed leader stores nothing after its successor has read",
    CompletedNeverDelivered
        "a record that was accepted or rejected is not delivered again, until a reset",
    NoRecordSkipped
        "a share group passes only records that were accepted, have failed, or are not there for it",
    DeliveryCountsRise
        "a delivery count rises by one, stays within the limit, and never falls below the stored one",
    OnlyReadableIsAcquired
        "a member gets only committed offsets that it has asked for, and all their records",
    ShareStateKept
        "a leader loads all that was stored, and the count of complete records is right",
    AcknowledgementsAtomic
        "an acknowledgement applies whole if the member holds its records, and else not at all",
    DeadLettersComplete
        "every record that was given up has a dead letter, and no accepted one has",
    QueueDrains
        "once healed, the lag of a share group reaches 0",
    RetriesWait
        "a record that has failed is not delivered before its backoff has passed",
    HealthyWorkDone
        "while members accept at once no record is given up, and without faults none is delivered twice or loses an attempt",
    LibraryReadsAll
        "the library's consumers return every record as the log has it, and a plain one in order",
    RedrivenOnce
        "each dead letter is sent back once, however often the redrive is interrupted",
    RecordsInSomeTier
        "a committed record of a tiered topic leaves the disks only when the store has it, or it is deleted",
    StoredObjectsComplete
        "segments are contiguous, committed and stable, and all objects that they and the restore points need exist",
    ManifestFenced
        "each swap follows the last one, and none is of an earlier leader",
    TiersUnnoticed
        "a replica that begins from the store knows the producers of the earlier records",
    TiersKeepRetention
        "retention removes nothing from the store that the options keep, counting each byte once",
    StoreCatchesUp
        "once healed, uploads and restore points catch up, and no garbage stays",
    RestoreIsConsistent
        "a restore point is the committed state of one instant, and its cluster keeps all promises made by then",
    StoreOutlivesOldDisks
        "old or cloned disks, or an older store, cost the store no record, and the health check says what is not served",
    ReadyNodeServes
        "a broker that is ready accepts connections, and is among the brokers that it names",
    HealthyClusterTakesWrites
        "while health names no trouble, no partition keeps refusing writes",
    ResultsWhole
        "a search finds each record once or says what it left out, and scrapes and pages are well-formed",
    SchemaIdsUnique
        "an id that anybody has seen never means another schema, also after a restore",
    SchemasStay
        "every broker finds an acknowledged schema by its id, until it is deleted permanently",
    SubjectsLinearizable
        "the changes and reads of a subject are linearizable, and a retry adds no version",
    SchemaRulesHold
        "each version fits the level that was in force, and no live schema refers to a deleted one",
    RegistryMatchesLog
        "the registry serves what a replay of its log gives, before and after compaction",
    ValidationExact
        "a topic that validates takes no record without its schema, and refuses no valid one for good",
    MirrorMatchesSource
        "a record of a copy was committed at that offset of the source, and is aborted only as there, or as listed",
    MirrorSkipsNothing
        "a copy has each record that the source has below its end, and never goes on behind one that differs",
    OnlyMirrorAppends
        "only the mirror appends to a copy before its promotion, and never afterwards",
    MirrorDestroysNothing
        "the mirror changes nothing at the source, shortens no copy, and says why it stops",
    MirroredIdsApart
        "no producer of a copy's cluster has the id of a mirrored one",
    OffsetsFollowRecords
        "a group's offset is copied only after all that was written before its commit is stable in the copy",
    PromotionIsWhole
        "a promotion or failover leaves no mirrored transaction open, and a promotion no record behind",
    MirrorCatchesUp
        "once healed, a copy reaches the source's end, rounds end, and an idle source is promoted",
    FailoverTearsNothing
        "after a failover, each transaction is committed in all partitions or in none, unless the command has doubts with a cause",
    DrillsSucceed
        "one event in a healthy cluster has the documented outcome, in time",
    FilesReplacedAtomically
        "a small file is written under another name, synced, and only then renamed",
}

impl Invariant {
    /// Something good did not happen, rather than something bad.
    pub fn is_liveness(self) -> bool {
        matches!(
            self,
            Invariant::ServesOnceHealed
                | Invariant::EveryPartyAdvances
                | Invariant::ProgressDuringFault
                | Invariant::TransactionsEnd
                | Invariant::BackgroundWorkDone
                | Invariant::DeadBrokerFenced
                | Invariant::DueStateExpires
                | Invariant::QueueDrains
                | Invariant::StoreCatchesUp
                | Invariant::MirrorCatchesUp
                | Invariant::DrillsSucceed
        )
    }
}

impl FromStr for Invariant {
    type Err = String;

    fn from_str(text: &str) -> Result<Invariant, String> {
        let is_it = |known: &&Invariant| format!("{known:?}") == text;
        Invariant::ALL.iter().find(is_it).copied().ok_or(format!("no invariant is called {text}"))
    }
}

impl fmt::Display for Invariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?} ({})", self.describe())
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Violation {
    pub invariant: Invariant,
    pub evidence: String,
}

impl Violation {
    pub fn new(invariant: Invariant, evidence: String) -> Violation {
        Violation { invariant, evidence }
    }

    /// Ends the run, from wherever in it.
    pub fn raise(self) -> ! {
        std::panic::panic_any(self)
    }
}

/// Why a run failed; the numbers are exit codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    Safety = 20,
    Liveness = 21,
    /// A panic or a failed assertion of the broker, or it stopped by itself.
    Panic = 22,
    NonDeterminism = 23,
    /// The simulator itself.
    Harness = 24,
}
