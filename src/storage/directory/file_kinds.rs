//! The table of all kinds of files in a log directory. Pure.
//!
//! `docs/files.md` is written from it, and the simulator and the system tests damage each usual
//! kind. Plans of the simulator name the variants, so a retired kind keeps its row.

use std::fmt::Write as _;
use std::path::Path;

use serde::{Deserialize, Serialize};
use wildmatch::WildMatch;

use super::name::METADATA_LOG;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    /// A node in ordinary use has such a file.
    Usual,
    /// The file exists during one operation, or after a rare one.
    Occasional,
    /// Nothing reads or writes the file, and a start removes it.
    Retired,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    Root,
    Partition,
    Metadata,
}

/// Whether an operator may remove the file while the node is stopped.
enum Removal {
    Safe,
    WithIndexes,
    Never,
}

struct Row {
    /// A `*` stands for any text.
    pattern: &'static str,
    place: Place,
    presence: Presence,
    removal: Removal,
    decides: &'static str,
    if_damaged: &'static str,
}

macro_rules! file_kinds {
    ($($kind:ident $pattern:literal $place:ident $presence:ident $removal:ident
        $decides:literal $if_damaged:literal;)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        pub enum FileKind {
            $($kind,)*
        }

        const KINDS: &[FileKind] = &[$(FileKind::$kind,)*];

        const ROWS: &[Row] = &[$(Row {
            pattern: $pattern,
            place: Place::$place,
            presence: Presence::$presence,
            removal: Removal::$removal,
            decides: $decides,
            if_damaged: $if_damaged,
        },)*];
    };
}

file_kinds! {
    Segment "*.log" Partition Usual Never
        "The records."
        "The batches are [repaired](cluster-failures.md#corrupt-replicas) from another replica \
         or the object store. Readers stop there meanwhile.";
    OffsetIndex "*.index" Partition Usual Safe
        "Where a read begins in its segment."
        "A read passes over a wrong entry, and has the file derived again. So does the scrubber, \
         and a start that misses it.";
    TimeIndex "*.timeindex" Partition Usual Safe
        "Searches by time, and the age of its segment."
        "An entry counts only if its batch agrees. The file is derived like the offset index.";
    TxnIndex "*.txnindex" Partition Usual WithIndexes
        "Which transactions are aborted."
        "It is derived again at the start, or before the read that needs it.";
    ProducerSnapshot "*.snapshot" Partition Usual Never
        "The sequences and open transactions of producers."
        "It is derived from the batches that are left, so a retry of a removed batch may be \
         appended again. If a start needs the oldest snapshot and cannot read it, the log \
         directory goes offline.";
    LeaderEpochs "leader-epoch-checkpoint" Partition Usual Safe
        "Where replicas diverge."
        "The start derives it again.";
    PartitionMetadata "partition.metadata" Partition Usual Never
        "The id of the topic that owns the log."
        "The start writes the id of the topic that has this name now. A read error takes the \
         log directory offline.";
    LogChecksums "partition.checksums" Partition Usual Safe
        "Whether the leader epochs and the indexes are believed."
        "The start derives it again.";
    RecoveryPoints "recovery-point-offset-checkpoint" Root Usual Never
        "Where recovery begins, how long each log must be, and which logs a crashed Kafka has left."
        "The start takes longer, and may not notice a lost end.";
    LogStarts "log-start-offset-checkpoint" Root Usual Never
        "Where trimmed logs start."
        "A corrupt file refuses the start. If it is missing or empty, trimmed records of the \
         first segments are served again.";
    CheckpointCopy "*-offset-checkpoint.copy" Root Retired Safe
        "Nothing any more."
        "A start removes it.";
    HighWatermarks "replication-offset-checkpoint" Root Usual Never
        "What is committed, and which damage is no torn write."
        "The replicas find their high watermarks again.";
    CleanerOffsets "cleaner-offset-checkpoint" Root Usual Never
        "How far each log is compacted."
        "Compaction begins again, and old gaps are recognized by their batches.";
    MetadataOffset "metadata-offset-checkpoint" Root Usual Never
        "How long the metadata log must be, and where the scrubber goes on."
        "The start may not notice an outdated metadata log.";
    MetaProperties "meta.properties" Root Usual Never
        "The cluster, the node and the id of the directory."
        "The node does not start.";
    CleanShutdown ".kafka_cleanshutdown" Root Usual Safe
        "Whether the last stop was clean."
        "The node starts as after a crash.";
    Lock ".lock" Root Usual Safe
        "Which process uses the directory."
        "The start creates it.";
    Reserve ".ottla-reserve-*" Root Usual Safe
        "Room for deletions and for a stop on a full disk."
        "The node creates it.";
    MetadataSegment "*.log" Metadata Usual Never
        "The changes of the metadata."
        "The node does not start if it needs those records.";
    MetadataSnapshot "*.checkpoint" Metadata Usual Never
        "The metadata up to an offset."
        "The node does not start if it needs that snapshot.";
    QuorumState "quorum-state" Metadata Usual Never
        "The epoch and the vote of a controller."
        "A corrupt file refuses the start. Without it, the controller forgets its vote.";
    ProducerCopy "partition.producers" Partition Retired Safe
        "Nothing any more."
        "A start removes it.";
    GapEnds "gap-end-offset-checkpoint" Root Retired Safe
        "Nothing any more."
        "A start removes it.";
    Journal "journal-*" Root Usual Never
        "Acknowledged records that their segments may lack after a crash."
        "The start reports it, and only other replicas may have those records.";
    JournalMarker "unsynced-segments" Root Usual Never
        "Whether a start must find the journal."
        "The start may not notice a missing journal.";
    MetadataDiverged "metadata-diverged" Root Occasional Never
        "That the logs belong to metadata which the quorum lacks."
        "The node may join with records of another history.";
    RestoreId "restore.id" Root Occasional Never
        "The restore that has written the directory."
        "The first start is refused, or counts as one with a new disk.";
    RestoreCount "restore.directories" Root Occasional Never
        "How many directories that restore has written."
        "The first start may count as one with a new disk.";
    Deleted "log-deleted" Partition Occasional Never
        "That a deletion on a full disk has begun to empty the log."
        "The remains may pass for a log.";
    Moved "moved-to-another-log-directory" Partition Occasional Never
        "Which of two logs is the old one after a move between disks."
        "A node that finds both logs does not start.";
    Swap "*.swap" Partition Occasional Never
        "The result of a compaction or a repair, which a start puts in place."
        "Its records may be lost on this replica.";
    Cleaned "*.cleaned" Partition Occasional Never
        "That a compaction or a repair is unfinished."
        "A start may put an incomplete result in place.";
    SnapshotRestart "*.checkpoint.restart" Metadata Occasional Never
        "That a fetched snapshot replaces the metadata log."
        "The start cannot finish that replacement.";
}

impl FileKind {
    /// `None` for a file that a start removes unread, and for one that is not ours.
    pub fn of(path: &Path) -> Option<FileKind> {
        let name = path.file_name()?.to_str()?;
        let kind = KINDS.iter().copied().find(|kind| kind.row().matches(name))?;

        let is_metadata = path.parent()?.ends_with(METADATA_LOG);
        match kind {
            FileKind::Segment if is_metadata => Some(FileKind::MetadataSegment),
            kind => Some(kind),
        }
    }

    pub fn usual() -> Vec<FileKind> {
        KINDS.iter().copied().filter(|kind| kind.presence() == Presence::Usual).collect()
    }

    pub fn presence(self) -> Presence {
        self.row().presence
    }

    fn row(self) -> &'static Row {
        &ROWS[self as usize]
    }
}

impl Row {
    fn matches(&self, name: &str) -> bool {
        WildMatch::new(self.pattern).matches(name)
    }
}

/// Whether the file is of a retired kind, or an interrupted write of one.
pub(super) fn is_retired(name: &str) -> bool {
    let name = name.strip_suffix(".tmp").unwrap_or(name);
    ROWS.iter().any(|row| row.presence == Presence::Retired && row.matches(name))
}

const PAGE_HEAD: &str = "\
# Files

Generated from `src/storage/directory/file_kinds.rs`; `OTTLA_WRITE_DOCS=1 cargo test docs` writes it.

This page lists what a node keeps in its log directories. [Durability](durability.md) says which
faults it survives. Change files only while the node is stopped. If you edit an offset checkpoint,
remove its line `#crc32c`, and lower the count in its second line. A read error in an offset
checkpoint refuses the start.

Files that end in `.tmp`, `.part` or `.deleted` are left over from a write or a deletion. The node
removes or overwrites them.

## Directories

| Name | What it has |
|---|---|
| `TOPIC-N` | The log of a partition. |
| `__cluster_metadata-0` | The metadata log, with the same small files as a partition. |
| `*-future` | A copy that is on its way from another disk of this node. |
| `*-delete` | A deleted log, which the node removes. |
| `*-stray` | Records that the node neither serves nor deletes: a corrupt replica, a truncated \
end, or a log that does not belong here. `ottla cluster disks` and `ottla_disk_stray_directories` count \
them. Remove one when its partition is healthy, and you do not need its records. |
| `restore.unfinished` | The work of a restore. The node does not start beside it. |
";

const TABLE_HEAD: &str = "\
| File | What it decides | If it is corrupt or missing | May you remove it? |
|---|---|---|---|";

/// The text of `docs/files.md`.
pub fn page() -> String {
    let mut page = PAGE_HEAD.to_owned();
    for (place, heading) in [
        (Place::Root, "In a log directory"),
        (Place::Partition, "In the directory of a partition"),
        (Place::Metadata, "In the directory of the metadata log"),
    ] {
        writeln!(page, "\n## {heading}\n\n{TABLE_HEAD}").expect("a string takes all");

        for row in ROWS.iter().filter(|row| row.place == place) {
            let Row { pattern, decides, if_damaged, .. } = row;
            let removal = match row.removal {
                Removal::Safe => "yes",
                Removal::WithIndexes => "with both other indexes",
                Removal::Never => "no",
            };
            writeln!(page, "| `{pattern}` | {decides} | {if_damaged} | {removal} |")
                .expect("a string takes all");
        }
    }
    page
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::offset_checkpoint::OffsetCheckpoint;

    #[test]
    fn a_file_is_known_by_its_name_and_a_segment_also_by_its_directory() {
        let kind = |path| FileKind::of(Path::new(path));

        assert_eq!(kind("/data/orders-0/00.log"), Some(FileKind::Segment));
        assert_eq!(kind("/data/__cluster_metadata-0/00.log"), Some(FileKind::MetadataSegment));
        assert_eq!(kind("/data/orders-0/00.timeindex"), Some(FileKind::TimeIndex));
        assert_eq!(kind("/data/.ottla-reserve-3"), Some(FileKind::Reserve));
        assert_eq!(kind("/data/orders-0/00.log.deleted"), None);
    }

    #[test]
    fn no_checkpoint_in_use_is_retired() {
        assert!(is_retired("cleaner-offset-checkpoint.copy.tmp"));
        assert!(!OffsetCheckpoint::ALL.iter().any(|which| is_retired(which.file_name())));
    }
}
