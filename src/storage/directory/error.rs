//! What can be wrong with a log directory. Each message names the file, what was found, and what to do.

use std::io;
use std::path::{Path, PathBuf};

use ottla_base::types::{DirectoryId, NodeId};

use crate::directory::name::TopicPartition;
use crate::log::checkpoint_file::FormatError;
use crate::log::write_error::WriteError;

/// The folder that a log directory has while `ottla restore` writes it.
pub const UNFINISHED_RESTORE: &str = "restore.unfinished";
/// The file with which `ottla restore` marks a log directory. It has the id of the restore.
pub const RESTORE_ID_FILE: &str = "restore.id";

fn not_a_log_advice(path: &Path) -> &'static str {
    match path.ends_with(UNFINISHED_RESTORE) {
        true => "A restore did not finish: empty all log directories of this node, and repeat it",
        false => "Log directories hold nothing else: move it away",
    }
}

#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    #[error("cannot {doing} {}: {error}{}", path.display(), advice(error))]
    Io { path: PathBuf, doing: &'static str, error: io::Error },
    /// Nothing has changed; the caller may try again.
    #[error("cannot write {}: {error}{}", path.display(), advice(error))]
    DiskFull { path: PathBuf, error: io::Error },
    #[error("{}: {error}", path.display())]
    Malformed { path: PathBuf, error: FormatError },
    #[error(
        "{}: {error}. Restore the file, or remove it: records that were trimmed may then be served \
         again, until this node learns the start from a leader or you trim them again",
        path.display()
    )]
    CorruptLogStarts { path: PathBuf, error: FormatError },
    #[error(
        "{} is in use: another broker holds its lock. Stop that one, or choose another directory",
        path.display()
    )]
    Locked { path: PathBuf },
    #[error(
        "{} was restored from another point or with other flags than its cluster. Empty the \
         directories of all nodes, and restore them with the same --point",
        path.display()
    )]
    OtherRestore { path: PathBuf },
    #[error(
        "{} was restored, and its cluster was not: other nodes have begun it with empty disks. \
         Empty the directories of all nodes, and restore each of them before one starts",
        path.display()
    )]
    ClusterNotRestored { path: PathBuf },
    #[error(
        "{} belongs to cluster {found}, {expected} expected. Start the node with the cluster it \
         belongs to, or choose another directory",
        path.display()
    )]
    ClusterMismatch { path: PathBuf, found: String, expected: String },
    #[error(
        "{} belongs to node.id {}, {} expected. Start with node.id={}, or choose another directory",
        path.display(), found.0, expected.0, found.0
    )]
    NodeMismatch { path: PathBuf, found: NodeId, expected: NodeId },
    #[error(
        "{} and {} have one directory.id, {id}: one is a copy of the other. Leave out the copy",
        first.display(), second.display()
    )]
    DuplicateDirectoryId { first: PathBuf, second: PathBuf, id: DirectoryId },
    #[error(
        "{} has directory.id={found}, and the list of controllers says {expected}. Correct the list, \
         the same on every node",
        path.display()
    )]
    OtherId { path: PathBuf, found: DirectoryId, expected: DirectoryId },
    #[error(
        "{} is not empty and has no meta.properties, so it is no log directory: it holds {entry}. \
         Choose an empty or a new directory; if it was a log directory, put its meta.properties \
         back (version=1, cluster.id, node.id, directory.id)",
        path.display()
    )]
    NotFormatted { path: PathBuf, entry: String },
    #[error(
        "{} has no data, and this node does not begin a cluster unasked. If it should have data, \
         mount its volume, or correct log.dirs. If the node is new, start it once with --cluster-id, \
         the same on every node; `ottla storage random-uuid` makes an id for a new cluster. \
         For a single node, `ottla storage format` does as well",
        path.display()
    )]
    ClusterUnknown { path: PathBuf },
    #[error(
        "there is no metadata log in {}, and {setting} says that this node is one of several, so it \
         does not begin a cluster by itself. For a new cluster run `ottla storage format \
         --standalone` once. To join one, list its controllers in \
         controller.quorum.bootstrap.servers. If the disk should have data, check that it is mounted",
        path.display()
    )]
    NotFounded { path: PathBuf, setting: String },
    #[error(
        "{} is no name of a log (topic-partition, or one marked -delete, -future or -stray). {}", path.display(), not_a_log_advice(path)
    )]
    NotALog { path: PathBuf },
    #[error(
        "{} is on another file system than its log directory, and would not be synced with it. \
         Move it into the directory, or make a log directory of that file system in log.dirs",
        path.display()
    )]
    OtherFileSystem { path: PathBuf },
    #[error(
        "{} and {} are one log. A node has each log once: find out which is current, and move the \
         other one away",
        first.display(), second.display()
    )]
    DuplicateLog { first: PathBuf, second: PathBuf },
    #[error(
        "the metadata log is {}, not {}. Set metadata.log.dir to where it is, or move it",
        found.display(), expected.display()
    )]
    MetadataElsewhere { found: PathBuf, expected: PathBuf },
    #[error(
        "there is no metadata log at {}, and {} says that this node has had one. Put it back, or \
         set metadata.log.dir to where it is; without it nothing here can be served",
        path.display(), sign.display()
    )]
    MetadataMissing { path: PathBuf, sign: PathBuf },
    #[error(
        "the log directory with directory.id={id} is missing, and {logs} logs with it, {log} among \
         them. Put it back into log.dirs; if it is lost for good, add a new one whose \
         meta.properties has that directory.id, and the logs begin anew"
    )]
    DirectoryMissing { id: DirectoryId, logs: usize, log: TopicPartition },
    #[error(
        "{} is from a Kafka with ZooKeeper, and the node has no metadata log. Migrate the cluster \
         to KRaft with Kafka 3.9 first. If it was migrated, set metadata.log.dir to where that log \
         is; if the log is lost, write version=1 and node.id in place of version=0 and broker.id",
        path.display()
    )]
    NotMigrated { path: PathBuf },
    #[error(
        "the cluster has not finished its migration from ZooKeeper, and Ottla cannot keep \
         ZooKeeper current. Finish it with Kafka: restart the controllers without \
         zookeeper.metadata.migration.enable"
    )]
    UnfinishedMigration,
    #[error(
        "{} has records of format 0 or 1, which Ottla does not read. While the node runs Kafka, let \
         retention or compaction remove this segment and those before it, or copy topic {topic} to \
         a new one and delete it",
        path.display()
    )]
    OldFormat { path: PathBuf, topic: String },
}

pub fn io_error(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DirectoryError {
    move |error| DirectoryError::Io { path: path.to_owned(), doing, error }
}

pub fn write_error(path: &Path) -> impl FnOnce(WriteError) -> DirectoryError {
    move |error| match error {
        WriteError::DiskFull(error) => DirectoryError::DiskFull { path: path.to_owned(), error },
        WriteError::Failed(error) => io_error("write", path)(error),
    }
}

pub fn malformed(path: &Path) -> impl FnOnce(FormatError) -> DirectoryError {
    move |error| DirectoryError::Malformed { path: path.to_owned(), error }
}

fn advice(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::PermissionDenied => {
            ". The user that runs the broker needs to read and write there"
        }
        io::ErrorKind::ReadOnlyFilesystem => {
            ". A log directory must be writable: under systemd, name it in ReadWritePaths"
        }
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            ". Make room, then start again: nothing that was acknowledged is lost"
        }
        io::ErrorKind::NotADirectory | io::ErrorKind::AlreadyExists => {
            ". A log directory must be a directory"
        }
        _ => "",
    }
}
