//! Makes one node of a new cluster from a restore point. Each node computes the same `layout` by itself. The store
//! of the backup is only read.
//!
//! | Durable step | A start after it |
//! |---|---|
//! | 1. Each log directory gets the folder `restore.unfinished`, is formatted, and gets the files of `origin` | is refused |
//! | 2. The logs are written, the manifests in the new store, and the checkpoints | is refused |
//! | 3. The metadata is written, as the bootstrap snapshot | is refused |
//! | 4. The folders of step 1 are removed | serves |

use std::io;
use std::path::{Path, PathBuf};

use ottla_base::env::Env;
use ottla_base::env::disk::Disk;
use ottla_base::env::erased::{Boxed, DynEnv};
use ottla_base::types::NodeId;
use ottla_config::checks::lifetimes::{self, Differences, Lifetimes};
use ottla_config::sources::builder::{ExpectedCluster, StartupConfig};
use ottla_config::tables::sasl::FIRST_USERS;
use ottla_controller::driver;
use ottla_metadata::image::{ConfigResource, MetadataImage};
use ottla_security::sasl::scram_argument;
use ottla_storage::directory::error::UNFINISHED_RESTORE;
use ottla_storage::directory::startup;
use ottla_storage::log::parallel::try_at_once;
use ottla_storage::remote::bucket::{Bucket, RemoteError};
use ottla_storage::remote::identity::{BROKERS, IDENTITY_KEY, RESERVE_KEY, StoreIdentity};
use ottla_storage::remote::point::CutOffsets;
use ottla_storage::remote::point_reader::{PointReader, StoredLog};

use self::layout::{RestoreLayout, RestoreOptions};
use self::logs::{LogWriter, write_offset_files};
use self::transactions::CommitDecisions;
use super::node::format::{self, FirstVoters};
use crate::node::RunError;
use crate::node::store::given_cluster_id;

pub mod choice;
pub mod layout;
mod logs;
pub(crate) mod origin;
pub mod topic_copy;
pub mod transactions;

/// Each holds about one object in memory.
const LOGS_AT_ONCE: usize = 16;

#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error("{} is not empty; restore into an empty directory. Nothing was changed", .0.display())]
    NotEmpty(PathBuf),
    #[error(
        "{0} is the store of the backup; set object.store.url to a new prefix. Nothing was changed"
    )]
    SameStore(String),
    #[error(
        "{0} is in use; restore each node with the same --point and flags before its first start, or take a new prefix. Nothing was changed"
    )]
    StoreInUse(String),
    #[error(
        "the saved cluster had {name}={value}, and this node would keep less. Set that option in its file, to this value or another. Nothing was changed"
    )]
    KeepsLess { name: String, value: String },
    #[error(transparent)]
    Remote(#[from] RemoteError),
    #[error("cannot write {}: {error}", path.display())]
    Disk { path: PathBuf, error: io::Error },
    #[error(transparent)]
    Node(#[from] RunError),
}

#[derive(Debug)]
pub struct Restored {
    pub cluster_id: String,
    /// The topics whose older records stay in the store.
    pub tiered_topics: usize,
    /// The logs that this node has read, and that have holes.
    pub damaged: Vec<StoredLog>,
    /// The options of the saved brokers that the restore has set for all brokers.
    pub lifetimes: Lifetimes,
}

/// Gets the bytes that were just downloaded, and about how many there are in all.
pub type OnProgress<'a> = &'a (dyn Fn(u64, u64) + Sync);

#[inline(never)]
pub fn restore<'a>(
    reader: &'a PointReader,
    node: (&'a StartupConfig, &'a FirstVoters),
    options: &'a RestoreOptions,
    on_progress: OnProgress<'a>,
) -> Boxed<'a, Result<Restored, RestoreError>> {
    Box::pin(write_directories(reader, node, options, on_progress))
}

async fn write_directories(
    reader: &PointReader,
    (start, voters): (&StartupConfig, &FirstVoters),
    options: &RestoreOptions,
    on_progress: OnProgress<'_>,
) -> Result<Restored, RestoreError> {
    let (env, config) = (&reader.bucket.env, &start.config);
    let (disk, paths, node) = (env.disk(), startup::paths(config), NodeId(config.node_id));
    paths.iter().try_for_each(|path| check_empty(disk, path))?;
    let own = Bucket::of_node(env, config)?;
    let sources: Vec<&str> =
        reader.image.restore_source_urls().chain([reader.bucket.url()]).collect();
    let lifetimes = lifetimes_to_store(reader, start)?;
    let layout = RestoreLayout::new(&reader.point, &reader.image, options, config)
        .with_lifetimes(&lifetimes)
        .with_facts(config, &sources);
    let cluster_id = given_cluster_id(start).unwrap_or(&layout.id).to_owned();
    let decisions = read_decisions(reader, options).await?;
    let mut logs = find_logs(reader, &layout, options, node).await?;
    if let Some(own) = &own {
        let store_id = layout.id.clone();
        let identity = StoreIdentity { cluster_id: cluster_id.clone(), store_id, is_used: false };
        take_store(own, &reader.bucket, identity, node).await?;
    }
    let start = &start_of_restored(start, &cluster_id, &reader.image);
    format_unfinished(env, start, voters, &layout.id).await?;
    let total = logs.iter().map(|it| it.bytes_from(layout.local_start(it))).sum();
    let writer = LogWriter {
        reader,
        layout: &layout,
        start,
        own: own.as_ref(),
        decisions: decisions.as_ref(),
        on_read: &|bytes| on_progress(bytes, total),
    };
    let directories = config.data_dirs();
    for (at, directory) in directories.iter().enumerate() {
        let (directory, logs) =
            (Path::new(directory), Vec::from_iter(logs.iter().skip(at).step_by(directories.len())));
        let offsets = try_at_once(LOGS_AT_ONCE, &logs, |log| writer.write(directory, log)).await?;
        write_offset_files(disk, directory, &offsets).await.map_err(disk_error(directory))?;
    }
    let mut records = layout.records();
    // The format reports a malformed list.
    records.extend(
        scram_argument::first_users(&start.layers, || env.random_u64()).unwrap_or_default(),
    );
    format::format_with(env, start, voters, &records).await?;
    // For static voters, and for brokers: logs without any metadata would look like a damaged node.
    let records = if start.membership.is_controller { &records[..] } else { &[] };
    driver::format_with(env, Path::new(config.metadata_dir()), None, records)
        .await
        .map_err(RunError::from)?;
    for path in &paths {
        disk.sync_all(path)
            .await
            .and_then(|()| disk.remove_dir_all(&path.join(UNFINISHED_RESTORE)))
            .map_err(disk_error(path))?;
        disk.sync_dir(path).await.map_err(disk_error(path))?;
    }
    logs.retain(|log| !log.holes.is_empty());
    logs.extend(decisions.into_iter().flat_map(|decisions| decisions.damaged));
    Ok(Restored { cluster_id, tiered_topics: layout.tiered.len(), damaged: logs, lifetimes })
}

/// The options that the saved brokers had in their files, and the new cluster needs to keep the same.
fn lifetimes_to_store(
    reader: &PointReader,
    start: &StartupConfig,
) -> Result<Lifetimes, RestoreError> {
    let Some(saved) = &reader.point.lifetimes else { return Ok(Lifetimes::new()) };

    // What was set for all brokers at run time comes back with the metadata.
    let mut layers = start.layers.clone();
    let restored = reader.image.config(&ConfigResource::all_brokers()).iter();
    layers
        .set_cluster(restored.map(|(name, value)| (name.to_string(), value.to_string())).collect());

    let Differences { stored, mut needed_in_files } = lifetimes::differences(saved, &layers);
    match needed_in_files.pop_first().filter(|_| start.membership.is_broker) {
        Some((name, value)) => Err(RestoreError::KeepsLess { name, value }),
        None => Ok(stored),
    }
}

/// The first users of the node's file seed only a cluster that has none. Their passwords may have
/// been replaced since, because they had leaked.
fn start_of_restored(
    start: &StartupConfig,
    cluster_id: &str,
    saved: &MetadataImage,
) -> StartupConfig {
    let cluster = ExpectedCluster::Exactly(cluster_id.to_owned());
    let mut start = StartupConfig { cluster, ..start.clone() };
    if !saved.credentials.scram.is_empty() {
        start.layers.set_startup(FIRST_USERS, None);
    }
    start
}

async fn format_unfinished(
    env: &DynEnv,
    start: &StartupConfig,
    voters: &FirstVoters,
    restore_id: &str,
) -> Result<(), RestoreError> {
    let disk = env.disk();
    let config = &start.config;
    let paths = startup::paths(config);

    // Formatted first, a directory would start as an empty cluster after a crash.
    for path in &paths {
        disk.create_dir_all(&path.join(UNFINISHED_RESTORE)).map_err(disk_error(path))?;
        disk.sync_dir(path).await.map_err(disk_error(path))?;
    }

    let metadata_id = voters.directory_of(NodeId(config.node_id));
    startup::format(env, config, &start.cluster, metadata_id).await.map_err(RunError::from)?;
    for path in &paths {
        let marked = origin::mark_directory(disk, path, restore_id, config).await;
        marked.map_err(|error| disk_error(path)(error.into_io()))?;
    }
    Ok(())
}

/// The logs of this node. A missing segment is noticed also if it would stay in the store.
async fn find_logs(
    reader: &PointReader,
    layout: &RestoreLayout,
    options: &RestoreOptions,
    node: NodeId,
) -> Result<Vec<StoredLog>, RemoteError> {
    let is_here = |(topic, index)| {
        layout
            .image
            .partition(topic, index)
            .is_some_and(|partition| partition.replicas.contains(&node))
    };
    let logs = reader.logs_with_holes(&is_here).await?;
    let mut logs =
        try_at_once(LOGS_AT_ONCE, &logs, |log| check_log(reader, layout, options, log)).await?;

    // No leader has ever reported these partitions, but they may have had records.
    let unreported = layout.jumping.iter().filter(|id| !reader.point.partitions.contains_key(id));
    for &id in unreported.filter(|id| is_here(**id)) {
        logs.push(StoredLog::empty(id, CutOffsets::default()));
    }
    Ok(logs)
}

async fn check_log(
    reader: &PointReader,
    layout: &RestoreLayout,
    options: &RestoreOptions,
    log: &StoredLog,
) -> Result<StoredLog, RemoteError> {
    let topic = reader.image.topic_by_id(log.id.0).expect("the layout has placed it");
    if options.excluded.contains(&*topic.name) {
        return Ok(StoredLog::empty(log.id, reader.point.partitions[&log.id].emptied().cut));
    }
    if options.skips_damaged {
        return reader.salvage(log, layout.local_start(log)).await;
    }

    reader.require_whole(log).await.map(|()| log.clone())
}

/// `None` for a whole cluster, whose coordinators end the open transactions.
async fn read_decisions(
    reader: &PointReader,
    options: &RestoreOptions,
) -> Result<Option<CommitDecisions>, RemoteError> {
    match options.topic.as_ref().and_then(|(name, _)| reader.image.topic(name)) {
        Some(topic) => CommitDecisions::read(reader, topic, options.skips_damaged).await.map(Some),
        None => Ok(None),
    }
}

fn check_empty(disk: &impl Disk, path: &Path) -> Result<(), RestoreError> {
    match disk.list(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(disk_error(path)(error)),
        Ok(entries) if entries.iter().any(|it| it.name != "lost+found") => {
            Err(RestoreError::NotEmpty(path.to_owned()))
        }
        _ => Ok(()),
    }
}

async fn take_store(
    own: &Bucket,
    source: &Bucket,
    identity: StoreIdentity,
    node: NodeId,
) -> Result<(), RestoreError> {
    if own.url() == source.url() {
        return Err(RestoreError::SameStore(own.url().to_owned()));
    }
    let (found, _) = match own.find(IDENTITY_KEY).await? {
        Some(found) => found,
        None => {
            own.check_conditions().await?;
            own.put_reserve(RESERVE_KEY).await?;
            own.create_identity(&identity.cluster_id, identity.store_id.clone()).await?
        }
    };

    // The other nodes may have started without this one. Its mark shows whether it has run, too.
    let is_of_this_restore = StoreIdentity { is_used: false, ..found } == identity;
    if !is_of_this_restore || own.exists(&format!("{BROKERS}/{}", node.0)).await? {
        return Err(RestoreError::StoreInUse(own.url().to_owned()));
    }
    Ok(())
}

fn disk_error(path: &Path) -> impl Fn(io::Error) -> RestoreError {
    move |error| RestoreError::Disk { path: path.to_owned(), error }
}
