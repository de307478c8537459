//! Recognizes the logs that Kafka has written last, and refuses what Kafka runs with and Ottla does
//! not. `ottla storage info` reports the same beforehand.
//!
//! The lock and the first checkpoint of a start remove the signs of Kafka from a directory. So each
//! log of a crashed Kafka first gets a mark among the recovery points, which stays until a
//! checkpoint covers all of Kafka's records. Kafka and earlier releases take a mark for the entry
//! of an unknown topic, and drop it.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use ottla_base::env::Env;
use ottla_base::env::disk::Disk;
use ottla_base::env::erased::DynEnv;
use ottla_metadata::image::MetadataImage;

use super::LogDirectory;
use super::error::{DirectoryError, io_error};
use super::files::{DirectoryFiles, FoundLog};
use super::meta_properties::{self, Access, MetaProperties};
use super::name::{LogState, METADATA_LOG, TopicPartition};
use super::offset_checkpoint::OffsetCheckpoint;
use super::startup::has_entries;
use crate::log::old_format;
use crate::log::segment::{FileKind, parse_name};
use crate::log::verify::UNKNOWN_END;

/// These files have an entry for each log. Kafka writes them without our checksum, so they show who
/// has used an unlocked directory last.
pub const CHECKPOINTS: [OffsetCheckpoint; 2] =
    [OffsetCheckpoint::RecoveryPoint, OffsetCheckpoint::Replication];

/// A mark has this before the name of its topic. No topic can begin so.
const MARK_PREFIX: &str = "#kafka:";

/// The states of KIP-866 in which ZooKeeper still counts: MIGRATION and PRE_MIGRATION.
const UNFINISHED_STATES: [i8; 2] = [1, 2];

/// Whether Kafka has used the directory last. `is_foreign` says whether a checkpoint has entries
/// without our checksum. Kafka creates its checkpoints without any bytes, and Ottla never does.
pub(super) fn is_last_user(
    files: &DirectoryFiles,
    is_foreign: impl Fn(OffsetCheckpoint) -> bool,
) -> Result<bool, DirectoryError> {
    if files.access() == Access::Locked {
        return Ok(false);
    }

    for which in CHECKPOINTS {
        let path = files.path().join(which.file_name());
        let is_empty = match files.disk().len(&path) {
            Ok(bytes) => bytes == 0,
            Err(error) if error.kind() == io::ErrorKind::NotFound => false,
            Err(error) => return Err(io_error("look at", &path)(error)),
        };
        if is_empty || is_foreign(which) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The name under which the recovery points have the mark of `log`. The offset of a mark is the end
/// of Kafka's records, or `UNKNOWN_END` before the log is opened.
pub(super) fn mark_of(log: &TopicPartition) -> TopicPartition {
    TopicPartition::new(format!("{MARK_PREFIX}{}", log.topic), log.partition)
}

/// The log that a checkpoint entry belongs to, which may be a mark.
pub(super) fn log_of(entry: &TopicPartition) -> TopicPartition {
    let topic = entry.topic.strip_prefix(MARK_PREFIX).unwrap_or(&entry.topic);
    TopicPartition::new(topic, entry.partition)
}

/// Marks the logs of a directory that was not closed cleanly, if Kafka has used it last.
/// `lockout` makes the marks durable.
pub(super) fn mark_logs(directory: &LogDirectory, logs: &[FoundLog]) {
    if directory.is_left_by_kafka {
        for log in logs.iter().filter(|log| is_partition(log)) {
            directory.mark_kafka_end(&log.name, UNKNOWN_END);
        }
        deleted_logs(logs).into_iter().for_each(|name| directory.remove_entries(name));
    }
}

/// The names that only deleted logs have. Kafka renames a log before it removes its checkpoint
/// entries, so a new log of the same name would seem to have lost records.
pub(super) fn deleted_logs(logs: &[FoundLog]) -> BTreeSet<&TopicPartition> {
    let names_in = |state: LogState| {
        BTreeSet::from_iter(logs.iter().filter(|log| log.state == state).map(|log| &log.name))
    };
    &names_in(LogState::Deleted) - &names_in(LogState::Live)
}

fn is_partition(log: &FoundLog) -> bool {
    log.state == LogState::Live && !log.path.ends_with(METADATA_LOG)
}

/// Without a metadata log, each log of a broker from ZooKeeper would look stray. `paths` are all
/// directories of the node.
pub fn check_migrated(
    env: &DynEnv,
    directory: &Path,
    properties: &MetaProperties,
    paths: &[PathBuf],
) -> Result<(), DirectoryError> {
    if !properties.needs_metadata_log() {
        return Ok(());
    }

    for path in paths {
        if has_entries(env, &path.join(METADATA_LOG))? {
            return Ok(());
        }
    }
    Err(DirectoryError::NotMigrated { path: directory.join(meta_properties::FILE_NAME) })
}

/// A broker has a metadata log from the first step of the migration on.
pub fn check_migration_finished(image: &MetadataImage) -> Result<(), DirectoryError> {
    match image.unmanaged.zk_migration_state {
        Some(state) if UNFINISHED_STATES.contains(&state) => {
            Err(DirectoryError::UnfinishedMigration)
        }
        _ => Ok(()),
    }
}

/// The paths of the segments in `log`, the newest first.
pub fn segments(env: &DynEnv, log: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = env.disk().list(log)?.into_iter().rev();
    let segments = entries
        .filter(|entry| parse_name(&entry.name).is_some_and(|(_, kind)| kind == FileKind::Log));
    Ok(segments.map(|entry| log.join(entry.name)).collect())
}

/// Reads the beginning of each segment, if Kafka has used the directory last. What cannot be read
/// is passed over, because recovery knows what a failing disk means for a replica.
pub(super) async fn check_formats(
    env: &DynEnv,
    directory: &LogDirectory,
    logs: &[FoundLog],
) -> Result<(), DirectoryError> {
    if directory.has_own_checkpoints || directory.files.access() == Access::Locked {
        return Ok(());
    }

    for log in logs.iter().filter(|log| is_partition(log)) {
        for path in segments(env, &log.path).unwrap_or_default() {
            if old_format::is_at(env.disk(), &path, 0).await.unwrap_or(false) {
                return Err(DirectoryError::OldFormat { path, topic: log.name.topic.to_string() });
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::fs;

    use ottla_base::types::Offset;
    use ottla_config::layers::Origin;
    use ottla_config::sources::builder::{ConfigBuilder, ExpectedCluster};

    use super::*;
    use crate::directory::files::tests::world;
    use crate::directory::name::TopicPartition;
    use crate::directory::offset_checkpoint::{Offsets, render_offsets};
    use crate::directory::startup::LogDirectories;
    use crate::log::old_format::tests::old_message;

    const FROM_ZOOKEEPER: &str = "version=0\nbroker.id=1\ncluster.id=c\n";
    const OLD_SEGMENT: &str = "ledger-0/00000000000000000100.log";

    fn write(root: &Path, name: &str, contents: impl AsRef<[u8]>) {
        let path = root.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, contents).unwrap();
    }

    fn add_metadata_log(root: &Path) {
        write(root, &format!("{METADATA_LOG}/00000000000000000000.log"), "");
    }

    fn top_files(root: &Path) -> BTreeMap<PathBuf, Option<Vec<u8>>> {
        let paths = fs::read_dir(root).unwrap().map(|entry| entry.unwrap().path());
        paths.map(|path| (path.clone(), fs::read(path).ok())).collect()
    }

    async fn start(env: &DynEnv, root: &Path) -> Result<(), DirectoryError> {
        let mut settings = ConfigBuilder::default();
        settings.set("log.dirs", root.to_str().unwrap(), Origin::CommandLine);
        let config = settings.build("localhost", true).unwrap().config;

        LogDirectories::open(env, &config, &ExpectedCluster::Existing).await.map(drop)
    }

    #[tokio::test]
    async fn a_broker_from_zookeeper_starts_only_with_a_metadata_log() {
        let (env, dir) = world();
        write(dir.path(), "meta.properties", FROM_ZOOKEEPER);
        write(dir.path(), "orders-0/00000000000000000000.log", "");

        let before = top_files(dir.path());
        let refused = start(&env, dir.path()).await;
        assert!(matches!(refused, Err(DirectoryError::NotMigrated { .. })), "{refused:?}");
        assert_eq!(top_files(dir.path()), before);

        add_metadata_log(dir.path());
        start(&env, dir.path()).await.unwrap();
    }

    #[test]
    fn only_an_unfinished_migration_is_refused() {
        let mut image = MetadataImage::default();
        let states =
            [(None, true), (Some(0), true), (Some(1), false), (Some(2), false), (Some(3), true)];
        for (state, is_accepted) in states {
            image.unmanaged.zk_migration_state = state;
            assert_eq!(check_migration_finished(&image).is_ok(), is_accepted, "{state:?}");
        }
    }

    #[tokio::test]
    async fn old_records_are_looked_for_only_after_kafka_and_nothing_is_changed() {
        let (env, dir) = world();
        let root = dir.path();
        write(root, "meta.properties", FROM_ZOOKEEPER);
        write(root, ".lock", "");
        write(root, ".kafka_cleanshutdown", "");
        add_metadata_log(root);
        write(root, "ledger-0/00000000000000000000.log", "");
        write(root, OLD_SEGMENT, old_message(1, 100));
        write(root, "ledger-0/00000000000000000101.log", "");

        let mut offsets = Offsets::new();
        let (ledger, _) = TopicPartition::parse_directory_name("ledger-0").unwrap();
        offsets.insert(&ledger, Offset(101));
        write(root, OffsetCheckpoint::RecoveryPoint.file_name(), render_offsets(&offsets));
        write(root, OffsetCheckpoint::Replication.file_name(), "0\n1\nledger 0 101\n");

        let before = top_files(root);
        let error = start(&env, root).await.unwrap_err().to_string();
        assert!(error.contains(OLD_SEGMENT) && error.contains("topic ledger"), "{error}");
        assert_eq!(top_files(root), before);

        write(root, OffsetCheckpoint::Replication.file_name(), render_offsets(&offsets));
        start(&env, root).await.unwrap();
    }
}
