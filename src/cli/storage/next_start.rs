//! What `ottla storage info` says about a log directory after a crash: what the next start would
//! cut or rebuild there.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use ottla_base::env::Env;
use ottla_base::env::disk::Disk;
use ottla_base::env::erased::DynEnv;
use ottla_base::types::{NodeId, Offset};
use ottla_commands::output;
use ottla_config::sources::builder::StartupConfig;
use ottla_controller::quorum::snapshot::SnapshotId;
use ottla_metadata::image::MetadataImage;
use ottla_storage::directory::error::{DirectoryError, io_error};
use ottla_storage::directory::meta_properties::MetaProperties;
use ottla_storage::directory::metadata_offset::MetadataOffsetFile;
use ottla_storage::directory::name::{METADATA_LOG, TopicPartition};
use ottla_storage::directory::preview::{self, LogPreview, Node, Replica};
use ottla_storage::directory::startup::{self, Copies};
use ottla_storage::partition::maintenance::log_config;
use rustix::process::{Flock, FlockType, fcntl_getlk};

use crate::log::metadata::read_image_up_to_break;

/// `None` if the directory was closed cleanly, or is in use. `image` is `None` if the metadata log
/// could not be read to its end.
pub async fn inspect(
    env: &DynEnv,
    start: &StartupConfig,
    image: Option<&MetadataImage>,
    directory: &Path,
    properties: &MetaProperties,
) -> Result<Option<Vec<LogPreview>>, DirectoryError> {
    let lock = preview::lock_path(directory);
    if is_locked(&lock).map_err(io_error("look at", &lock))? {
        return Ok(None);
    }

    // A crash may leave any bytes at the end of the metadata log, and a start goes on without them.
    let metadata_dir = Path::new(start.config.metadata_dir());
    let salvage = || read_image_up_to_break(&metadata_dir.join(METADATA_LOG)).ok();
    let salvaged = image.is_none().then(salvage).flatten();
    let image = image.or(salvaged.as_ref());

    let directories = startup::paths(&start.config);
    let node = Node {
        directories: &directories,
        copies: Copies::of(start),
        metadata_snapshot_end: snapshot_end(env, metadata_dir),
        metadata_committed_end: committed_end(env, &directories).await,
        replica: &|name| {
            image.map_or(Replica::MetadataUnreadable, |image| replica(start, image, name))
        },
    };
    preview::preview(env, directory, properties, &node).await
}

/// Asks without taking the lock, which needs the right to write, and would make a start fail.
fn is_locked(path: &Path) -> io::Result<bool> {
    match File::open(path) {
        Ok(file) => Ok(fcntl_getlk(&file, &Flock::from(FlockType::WriteLock))?.is_some()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

fn replica(start: &StartupConfig, image: &MetadataImage, name: &TopicPartition) -> Replica {
    let Some(topic) = image.topic(&name.topic) else { return Replica::NotAssigned };
    let node = NodeId(start.config.node_id);
    if topic.partition(name.partition).is_none_or(|found| !found.replicas.contains(&node)) {
        return Replica::NotAssigned;
    }

    let options = image.topic_options(&name.topic, &start.layers);
    let expiration_ms = i64::from(start.config.producer_id_expiration_ms);
    Replica::Assigned { topic_id: topic.id, config: log_config(&options, expiration_ms, 0) }
}

/// A directory that cannot be listed is reported by the other checks.
fn snapshot_end(env: &DynEnv, metadata_dir: &Path) -> Offset {
    let entries = env.disk().list(&metadata_dir.join(METADATA_LOG)).unwrap_or_default();
    let newest = entries.iter().filter_map(|entry| SnapshotId::parse(&entry.name)).max();
    newest.unwrap_or(SnapshotId::BOOTSTRAP).end
}

/// As at a start, a directory that cannot be read has no say.
async fn committed_end(env: &DynEnv, directories: &[PathBuf]) -> Offset {
    let mut end = Offset(0);
    for directory in directories {
        if let Ok(file) = MetadataOffsetFile::open(env, directory).await {
            end = end.max(file.get());
        }
    }
    end
}

pub fn warn_unknown(error: &DirectoryError) {
    output::warn(&format!("cannot say what the next start would cut or rebuild: {error}"));
}

pub fn describe(directory: &Path, logs: &[LogPreview]) -> String {
    let directory = directory.display();
    if logs.is_empty() {
        return format!(
            "{directory} was not closed cleanly. The next start cuts and rebuilds nothing there.\n"
        );
    }

    let mut text = format!("{directory} was not closed cleanly. The next start would do this:\n");
    for LogPreview { log, steps, depends_on_journal, refusal, unknown, .. } in logs {
        let mut lines = Vec::new();
        if *depends_on_journal {
            lines.push("replay the journal, which may restore records".to_owned());
        }

        lines.extend(steps.iter().cloned());
        lines.extend(refusal.iter().map(|why| format!("not serve the log: {why}")));
        lines.extend(unknown.iter().map(|why| format!("what else is not known, because {why}")));

        text += &format!("  {log}\n");
        text.extend(lines.iter().map(|line| format!("    {line}\n")));
    }
    text
}
