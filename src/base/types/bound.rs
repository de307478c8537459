//! The bounds on one step of long work, and the work that another event can interrupt.
//!
//! Simulated records are few and small. So each bound comes through `Env`, where a simulation makes it small, and each
//! branch that a bound or an interruption causes is a `Branch`, which a large batch of runs must reach.

use serde::{Deserialize, Serialize};

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;

macro_rules! bounds {
    ($($(#[$doc:meta])* $name:ident = $value:expr,)*) => {
        /// The broker is correct with any value from 1 on.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        #[non_exhaustive]
        pub enum Bound {
            $($(#[$doc])* $name,)*
        }

        impl Bound {
            pub const ALL: &[Bound] = &[$(Bound::$name,)*];

            pub const fn in_production(self) -> usize {
                match self {
                    $(Bound::$name => $value,)*
                }
            }
        }
    };
}

bounds! {
    /// Index entries stay in memory up to this number, so that most appends write to one file only.
    PendingIndexEntries = 256,
    /// Of records after the last producer snapshot, before a checkpoint writes a new one. Recovery may have to read as
    /// much in each busy log.
    BytesPerProducerSnapshot = 4 * MIB,
    /// In one directory, before a checkpoint is written early. Recovery reads them in a fraction of a second.
    UncheckpointedBytes = 256 * MIB,
    /// Each log has a few open files until they are synced.
    LogsPerCheckpoint = 500,
    /// Logs that are opened and not taken over yet.
    OpenedLogs = 64,
    /// The sync of a whole compacted segment would delay other syncs.
    UnsyncedCleanedBytes = 32 * MIB,
    /// Of one read for a copy of a log in another directory.
    CopyStepBytes = MIB,
    /// A moved log is synced from time to time, so that the last sync is short.
    UnsyncedCopyBytes = 64 * MIB,
    /// Retention and truncations of the log wait for one step.
    ScrubStepBytes = MIB,
    /// Partitions of one AlterPartition request.
    PartitionChanges = 1000,
    /// Replicas of one AssignReplicasToDirs request.
    DirectoryAssignments = 2000,
    /// Items of one request to a coordinator on another broker.
    BatchedItems = 1000,
    /// Requests that are decided before the controller looks at what was committed.
    ControllerOperations = 256,
    /// Records of one batch of a decision that changes partitions.
    ElectionRecords = 10_000,
    /// Of one batch in a snapshot of the metadata.
    SnapshotBatchBytes = MIB,
    /// Of one batch of a coordinator's records that need not be atomic. It is far below the default of `max.message.bytes`.
    CoordinatorBatchBytes = 256 * KIB,
    /// Of one batch.
    DeadLetters = 1000,
    /// Requests of one connection that wait for their responses at the same time.
    RequestsInFlight = 128,
    /// Records up to this size are copied from their file, to leave in one write with the bytes around them.
    CopiedResponseBytes = 32 * KIB,
    /// A larger frame is read and copied in pieces. Producers' requests are smaller by default.
    WholeFrameBytes = 2 * MIB,
    /// Of a block in the store, which is the unit of a read.
    BlockBytes = MIB,
    /// An object in the store ends with the block that reaches this size.
    ObjectBytes = 8 * MIB,
    /// A larger range becomes several segments in the store, so that a failure repeats little.
    UploadBytes = 256 * MIB,
    /// Thinning gathers so many bytes of packs, so that a partition gets few blocks.
    GatheredBytes = 32 * MIB,
    /// Many partitions have a few bytes in one pack. A restore reads such packs once, as far as they fit into this.
    SharedPackBytes = 512 * MIB,
    /// Of the end of a busy follower's log, in the page cache. If it is elected, consumers near the end need no disk.
    CachedFollowerBytes = 4 * MIB,
    /// Of one partition in a response to a follower. If several have so many, each is appended by a task of its own.
    InlineCopyBytes = 256 * KIB,
    /// A log with so much to flush syncs its own file. On a cloud's volume that costs no more than
    /// a second write of these bytes.
    JournaledLogBytes = 64 * KIB,
    /// A write to the journal ends with the log that reaches this size.
    JournalFrameBytes = 2 * MIB,
    /// Of each of the journal's two files.
    JournalFileBytes = 128 * MIB,
}

/// Work that does not hold its log's lock, and so may find that the log or its leader has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Work {
    Flush,
    Checkpoint,
    Read,
    Compaction,
    DirectoryMove,
    Upload,
    CoordinatorLoad,
    GroupAssignment,
    ShareRead,
    /// Of an offset or a time, in the indexes of a compacted log.
    Lookup,
}

impl Work {
    pub const ALL: &[Work] = &[
        Work::Flush,
        Work::Checkpoint,
        Work::Read,
        Work::Compaction,
        Work::DirectoryMove,
        Work::Upload,
        Work::CoordinatorLoad,
        Work::GroupAssignment,
        Work::ShareRead,
        Work::Lookup,
    ];
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Branch {
    /// The rest of the work did not fit.
    Reached(Bound),
    Interrupted(Work),
}
