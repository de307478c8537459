//! The bounds on one step of long work, on pools, retries and times, and the work that another event
//! can interrupt.
//!
//! Simulated records are few and small, and a simulated life is short. So each bound comes through
//! `Env`, where a simulation makes it small. Each branch that the size of a step or an interruption
//! causes is a `Branch`, which a large batch of runs must reach.
//!
//! `tests/repository/tidy/constants.txt` says why each other constant duration or limit of a node is not here.

use std::time::Duration;

use serde::{Deserialize, Serialize};

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;
/// In milliseconds.
const SECOND: usize = 1000;

macro_rules! bounds {
    (
        steps { $($(#[$step_doc:meta])* $step:ident = $size:expr,)* }
        counts { $($(#[$count_doc:meta])* $count:ident = $number:expr, from $fewest:expr;)* }
        times { $($(#[$time_doc:meta])* $time:ident = $ms:expr, from $shortest:expr;)* }
    ) => {
        /// The broker is correct with any value from `least` on.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        pub enum Bound {
            $($(#[$step_doc])* $step,)*
            $($(#[$count_doc])* $count,)*
            $($(#[$time_doc])* $time,)*
        }

        impl Bound {
            /// All sizes of steps. Each reports `Branch::Reached`.
            pub const ALL: &[Bound] = &[$(Bound::$step,)*];
            /// Pools, queues, numbers of attempts, and thresholds between two ways to do one thing.
            pub const COUNTS: &[Bound] = &[$(Bound::$count,)*];
            /// Lifetimes, intervals and timeouts, in milliseconds.
            pub const TIMES: &[Bound] = &[$(Bound::$time,)*];
            /// The three lists, in the order of the variants.
            pub const VARIANTS: &[Bound] =
                &[$(Bound::$step,)* $(Bound::$count,)* $(Bound::$time,)*];

            pub const fn in_production(self) -> usize {
                match self {
                    $(Bound::$step => $size,)*
                    $(Bound::$count => $number,)*
                    $(Bound::$time => $ms,)*
                }
            }

            /// The least value with which a broker makes progress, on a healthy network and disk.
            pub const fn least(self) -> usize {
                match self {
                    $(Bound::$step => 1,)*
                    $(Bound::$count => $fewest,)*
                    $(Bound::$time => $shortest,)*
                }
            }

            /// The value in production of one of the `TIMES`.
            pub const fn production_duration(self) -> Duration {
                Duration::from_millis(self.in_production() as u64)
            }
        }
    };
}

bounds! {
    steps {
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

    counts {
        /// After so many failed removals, the pauses are so many times longer.
        RemovalRetries = 30, from 1;
        /// The flushes of a directory that run side by side. The metadata log does not wait for one
        /// of them to end.
        FlushTasks = 16, from 1;
        /// So many files are synced by one syncfs. That also waits for whatever else was written to
        /// the file system, so fewer files are synced side by side.
        FilesSyncedTogether = 64, from 2;
        /// A checkpoint syncs up to this many logs file by file, and side by side. More logs take a
        /// syncfs.
        LogsSyncedSingly = 8, from 1;
        /// A truncation unlinks a segment of up to this size itself, which is about as quick as a
        /// rename.
        UnlinkedBytes = MIB, from 1;
        /// After a trim of all records, the next one begins a new segment if the active one has so
        /// many bytes.
        TrimmedSegmentBytes = 16 * MIB, from 1;
        /// A stop waits for the writeback of so many logs.
        WrittenBackLogs = 512, from 1;
        /// A directory with at least this many logs is synced as a whole after a crash. Each log by
        /// itself would need up to seven syncs.
        CrashedLogsSyncedTogether = 8, from 1;
        /// The objects that one writer sends to the store at the same time.
        ObjectsPerWriter = 4, from 1;
        /// The attempts of one call to the store, while its outcome is unknown.
        StoreAttempts = 3, from 1;
        /// The requests that wait for a decision of the controller.
        ControllerQueue = 1024, from 1;
        /// The loads of share partitions that have not found a state yet. Any client can name a
        /// group that has none.
        SharePartitionLoads = 10_000, from 1;
        /// When so many partitions had records and delivered none, a ShareFetch response with
        /// others counts as full. Each further attempt would search an index, and thousands of
        /// partitions may be behind.
        ShareFetchMisfits = 8, from 1;
        /// The objects that all uploads of a broker send at the same time.
        UploadedObjects = 8, from 1;
        /// The claims and searches in the store for clients, which must not wait for uploads.
        StoreLookups = 32, from 1;
        /// The packs of a restore point that a broker sends at the same time.
        PackedObjects = 4, from 1;
        /// The topics that are being created on demand. One request may name any number of them.
        TopicsBeingCreated = 1000, from 1;
    }

    times {
        /// How long a generation of the journal lasts at most. Linux writes a page back after 30
        /// seconds, with those of all other files at once, and a flush then waits behind them. Our
        /// own writeback comes first.
        JournalGeneration = 20 * SECOND, from 20;
        /// The pause after a removal of files that failed.
        RemovalRetry = 10 * SECOND, from 50;
        /// The shortest delay before the files that a compaction replaced are removed, even if
        /// `file.delete.delay.ms` is lower. Reads that began in an earlier segment may still come to them.
        CleanedFilesDelay = 5 * SECOND, from 100;
        /// A follower keeps all its pages for this long after a consumer has read it.
        ExpectedReader = 60 * SECOND, from 1;
        /// How long the repair of a segment waits for a checkpoint: their default interval, and a
        /// margin. The cleaner usually asks for one at once.
        RecopyCheckpointWait = 70 * SECOND, from 500;
        /// How long an unclean leader waits to learn where the store ends. It prefers availability
        /// to records, also while the store is away. An empty log would cut off all that the store
        /// has, so it waits without a limit.
        StoreEndWait = 10 * SECOND, from 500;
        /// The pause in the compaction of a log after an error of the disk, which may pass.
        CompactionRetry = 60 * SECOND, from 100;
        /// How long the metadata waits for the deletion of logs. On a full disk a deletion first
        /// frees whole logs.
        DeletionWait = 5 * SECOND, from 500;
        /// The pause after the deletion of a log has failed.
        DeletionRetry = 60 * SECOND, from 100;
        /// The first run of retention waits until the start is over.
        FirstRetentionDelay = 30 * SECOND, from 1;
        /// How often retention runs while a disk is full.
        FullDiskRetentionInterval = 5 * SECOND, from 100;
        /// How often partitions look for producers that have expired.
        ProducerExpirationInterval = 600 * SECOND, from 100;
        /// How often the controller looks for leaders of partitions without one. This is
        /// `unclean.leader.election.interval.ms`, which Kafka does not document.
        ElectionInterval = 300 * SECOND, from 100;
        /// The delay of that search after elections that may not have been written.
        ElectionRetry = 5 * SECOND, from 50;
        /// A broker gets its partitions back only when it has served for so long. Clients that have
        /// just failed to reach it back off for several seconds, and would pause for as long.
        PreferredLeaderDelay = 30 * SECOND, from 1;
        /// A snapshot of the metadata that failed is tried again with the next commit, or after
        /// this time on an idle node.
        SnapshotRetry = 30 * SECOND, from 100;
        /// How long a broker waits for the leader of the quorum. The leader itself waits for a new
        /// voter and for the commit.
        QuorumLeaderCall = 10 * SECOND, from 1000;
        /// How long a broker looks for the leader of the quorum: a fetch timeout and an election,
        /// with the default options.
        QuorumLeaderSearch = 5 * SECOND, from 200;
        /// How often a coordinator that is short of memory measures it. Deletions cause no
        /// measurement.
        MemoryShortageCheck = 10 * SECOND, from 100;
        /// How long a node uses a connection whose peer has not confirmed its identity.
        UnverifiedConnection = 10 * SECOND, from 100;
        /// How long one batch waits for all its schemas. The later requests of its connection wait
        /// meanwhile.
        SchemaLookups = 5 * SECOND, from 500;
        /// How long a response waits for the share coordinator. The write goes on after it.
        ShareWriteWait = 10 * SECOND, from 200;
        /// A new fetch session may replace one that was idle for this long.
        IdleFetchSession = 120 * SECOND, from 10;
        /// For so long an isolated broker serves no Metadata, so that clients turn to other
        /// brokers. Those that stay have found none.
        IsolationRedirects = 10 * SECOND, from 100;
        /// How long the records of the schema registry may wait for the in-sync replicas.
        SchemaCommit = 5 * SECOND, from 300;
        /// How long a call to the schema registry waits for a leader and its answer.
        SchemaCall = 10 * SECOND, from 500;
        /// How long a call looks for its share coordinator, and waits for another broker.
        ShareStateCall = 5 * SECOND, from 300;
        /// How long the records of a transaction coordinator's decision may wait for the in-sync
        /// replicas.
        TransactionCommit = 30 * SECOND, from 200;
        /// How long a transaction's marker may wait for the in-sync replicas of its partition.
        MarkerCommit = 30 * SECOND, from 200;
        /// How long a request to a coordinator on another broker waits for its response.
        BatchedCall = 30 * SECOND, from 300;
        /// How long dead letters wait for the in-sync replicas.
        DeadLetterWrite = 10 * SECOND, from 300;
        /// How long a dead letter waits for a record that cannot be read. An error of a disk or of
        /// the store does not say whether it will pass.
        UnreadableLetterWait = 60 * SECOND, from 500;
        /// How often a share partition asks whether its state was reset, and logs what was dropped.
        SharePartitionCheck = 10 * SECOND, from 100;
        /// How long the repair of corrupt batches waits for another replica.
        RepairPeerWait = 5 * SECOND, from 300;
        /// How long the repair of corrupt batches waits for the store.
        RepairStoreWait = 15 * SECOND, from 1000;
        /// How often a broker with several directories tells the controller which it chose for new
        /// partitions.
        DirectoryReportInterval = 10 * SECOND, from 200;
        /// The scrubber waits after a start, because the disks are needed for catching up.
        FirstScrubDelay = 600 * SECOND, from 1;
        /// How often the scrubber looks whether a slow disk has recovered.
        UnhealthyScrubPause = 10 * SECOND, from 100;
        /// How long a block from the store stays in the cache without a reader.
        IdleDownload = 60 * SECOND, from 1000;
        /// How often a broker probes whether the store has room, after its writes have failed.
        StoreProbeInterval = 5 * SECOND, from 200;
        /// After this time a long backlog of restore points waits for the next sweep.
        ThinningPass = 600 * SECOND, from 1;
        /// A connection is closed when only a few bytes of a frame arrive in this time.
        ReadStall = 60 * SECOND, from 500;
        /// A peer that reads nothing for this long is disconnected.
        WriteStall = 60 * SECOND, from 500;
        /// The buffer of a connection is freed when nothing arrives for this long.
        IdleBuffer = 5 * SECOND, from 50;
        /// How long a connection may take for its handshake and its login.
        Login = 10 * SECOND, from 1000;
    }
}

/// Work that does not hold its log's lock, and so may find that the log or its leader has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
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
    /// Of a segment that was deleted or replaced since the view was taken.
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
pub enum Branch {
    /// The rest of the work did not fit.
    Reached(Bound),
    Interrupted(Work),
}
