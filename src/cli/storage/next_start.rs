//! What `ottla storage info` says about a log directory after a crash: what the next start would
//! cut or rebuild there.

use std::path::{Path, PathBuf};

use ottla_base::env::Env;
use ottla_base::env::disk::Disk;
use ottla_base::env::erased::DynEnv;
use ottla_base::types::Offset;
use ottla_config::config::builder::StartupConfig;
use ottla_controller::quorum::snapshot::SnapshotId;
use ottla_metadata::image::MetadataImage;
use ottla_storage::directory::error::DirectoryError;
use ottla_storage::directory::meta_properties::MetaProperties;
use ottla_storage::directory::metadata_offset::MetadataOffsetFile;
use ottla_storage::directory::name::METADATA_LOG;
use ottla_storage::directory::preview::{self, LogPreview, Node};
use ottla_storage::directory::startup::{self, Copies};
use ottla_storage::partition::maintenance::log_config;

use crate::output;

/// `None` if the directory was closed cleanly, or is in use.
pub async fn inspect(
    env: &DynEnv,
    start: &StartupConfig,
    image: &MetadataImage,
    directory: &Path,
    properties: &MetaProperties,
) -> Result<Option<Vec<LogPreview>>, DirectoryError> {
    let topic = |name: &str| {
        let id = image.topic(name)?.id;
        let expiration_ms = i64::from(start.config.producer_id_expiration_ms);
        Some((id, log_config(&image.topic_options(name, &start.layers), expiration_ms, 0)))
    };

    let node = Node {
        copies: Copies::of(start),
        metadata_snapshot_end: snapshot_end(env, Path::new(start.config.metadata_dir())),
        metadata_committed_end: committed_end(env, &startup::paths(&start.config)).await,
        topic: &topic,
    };
    preview::preview(env, directory, properties, &node).await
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
    for LogPreview { log, steps, depends_on_journal, refusal, unknown } in logs {
        let mut lines = Vec::new();
        if *depends_on_journal {
            lines.push("replay the journal, which may restore records".to_owned());
        }

        let condition = if *depends_on_journal { "unless the replay changes that, " } else { "" };
        lines.extend(steps.iter().map(|step| format!("{condition}{step}")));
        lines.extend(refusal.iter().map(|why| format!("{condition}not serve the log: {why}")));
        lines.extend(unknown.iter().map(|why| format!("what else is not known, because {why}")));

        text += &format!("  {log}\n");
        text.extend(lines.iter().map(|line| format!("    {line}\n")));
    }
    text
}
