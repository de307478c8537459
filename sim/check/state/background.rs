//! Work that no client waits for: checkpoints, snapshots, compaction, the removal of files. A broker that
//! never does it gives the right responses for a long time. So a cluster without clients and faults must reach
//! a state in which none of it is left (`BackgroundWorkDone`).

use std::path::Path;

use ottla_base::types::{DirectoryId, Offset, TopicId};
use ottla_config::sources::builder::StartupConfig;
use ottla_config::tables::topic::TopicConfig;
use ottla_controller::context::owned_overrides;
use ottla_controller::quorum::snapshot::SnapshotId;
use ottla_metadata::image::{ConfigResource, MetadataImage};
use ottla_sim_plan::{DATA_DIR, SECOND_DIR};
use ottla_sim_world::disk::files_below;
use ottla_sim_world::disk::volume::Volume;
use ottla_sim_world::world::{World, id_of, node_of};
use ottla_storage::directory::name::TopicPartition;
use ottla_storage::directory::offset_checkpoint::{OffsetCheckpoint, parse_offsets};
use ottla_storage::log::producer_snapshot;

use super::image::{self, View};
use super::replica::Replica;
use super::{Log, LogState, State, StateChecker};

/// The endings of files that are on their way in or out.
const TRANSIENT: [&str; 5] = [".deleted", ".cleaned", ".swap", ".part", "index.tmp"];

/// No plan has a larger `index.interval.bytes`.
const INDEX_INTERVAL_BYTES_MAX: u64 = 4096;

/// An error says what is left to do.
type Done = Result<(), String>;

impl StateChecker {
    /// The sum of the ends of all replicas. The logs that grow without clients do not count.
    pub fn replicated_offsets(&self) -> i64 {
        let state = self.state.lock().unwrap();
        let replicas = state.logs.values().map(|it| &it.replica);
        replicas.filter(|it| !it.is_internal()).map(|it| it.end.0).sum()
    }

    /// The sum of the offsets up to which the replicas are compacted.
    pub fn cleaned_offsets(&self, world: &World) -> i64 {
        let state = self.state.lock().unwrap();
        let offsets = state.logs.iter().map(|(log, LogState { replica, .. })| {
            let which = OffsetCheckpoint::Cleaner;
            world
                .disk(log.node)
                .with_volume(|volume| LogFiles { volume, replica }.checkpointed(which).0)
        });
        offsets.sum()
    }

    /// Something that a node has still to do.
    pub fn unfinished_work(&self, world: &World, nodes: &[StartupConfig]) -> Option<String> {
        let state = self.state.lock().unwrap();
        nodes.iter().enumerate().find_map(|(node, startup)| {
            let starts = world.incarnation(node);
            let done = world.disk(node).with_volume(|volume| {
                check_removals(volume, state.metadata.image(), node)?;
                let mut logs = state.logs.keys().filter(|log| log.node == node);
                logs.try_for_each(|log| state.check_work(volume, *log, startup, starts))
            });
            done.err().map(|what| format!("{}: {what}", world.name(node)))
        })
    }
}

impl State {
    fn check_work(&self, volume: &Volume, log: Log, startup: &StartupConfig, starts: u64) -> Done {
        let (replica, image) = (&self.logs[&log].replica, self.metadata.image());
        let files = LogFiles { volume, replica };
        if log.topic == TopicId::METADATA {
            let bytes_max = startup.config.metadata_log_max_record_bytes_between_snapshots;
            return files.check_metadata_snapshot(bytes_max as u64);
        }
        let Some(topic) = image.topic_by_id(log.topic) else { return Ok(()) };
        let partition =
            topic.partition(log.partition).filter(|it| it.replicas.contains(&id_of(log.node)));
        let Some(partition) = partition else { return Ok(()) };
        files.check_directory(partition.directory_of(id_of(log.node)))?;
        let leader =
            partition.leader.and_then(|id| self.logs.get(&Log { node: node_of(id), ..log }));
        let leader = &leader.ok_or(format!("{log} has no leader"))?.replica;
        files.reaches("the high watermark", replica.high_watermark, leader.end)?;
        files.reaches("the start", replica.start, leader.start)?;

        let overrides = owned_overrides(image.config(&ConfigResource::topic(&topic.name)));
        let config =
            TopicConfig::resolve(&overrides, &startup.layers).map_err(|it| it.to_string())?;
        if config.flush_ms < i64::MAX && replica.start < replica.end {
            files.reaches("the durable end", replica.durable_end, replica.end)?;
        }
        // With a lag it depends on the clocks of the clients.
        let is_compacted = config.cleanup_policy.compact && config.min_compaction_lag_ms == 0;
        if is_compacted && startup.config.log_cleaner_enable {
            files.check_compaction(config.min_cleanable_dirty_ratio)?;
        }
        if !startup.config.log_cleaner_enable {
            // With an entry a start takes missing records for compacted ones.
            let entry = files.entry(OffsetCheckpoint::Cleaner);
            files.expect(entry.is_none(), || format!("nobody has cleaned it up to {entry:?}"))?;
        }
        files.check_checkpoints()?;
        files.check_synced()?;
        files.check_indexes(starts)
    }
}

fn check_removals(volume: &Volume, image: &MetadataImage, node: usize) -> Done {
    let is_assigned = |name: &str| {
        let (topic, index) = name.rsplit_once('-')?;
        let partition = image.topic(topic)?.partition(index.parse().ok()?)?;
        Some(partition.replicas.contains(&id_of(node)))
    };
    for dir in [DATA_DIR, SECOND_DIR].map(Path::new) {
        let entries = volume.list(dir).unwrap_or_default();
        // Stray logs are left to the operator.
        for log in entries.iter().filter(|it| it.is_dir && !it.name.ends_with("-stray")) {
            if log.name != "__cluster_metadata-0" && is_assigned(&log.name) != Some(true) {
                return Err(format!("{} is not removed", dir.join(&log.name).display()));
            }
            for path in files_below(volume, &dir.join(&log.name)) {
                if TRANSIENT.iter().any(|ending| path.to_string_lossy().ends_with(ending)) {
                    return Err(format!("{} is not removed", path.display()));
                }
            }
        }
    }
    Ok(())
}

/// The entry of the replica in the cleaner's checkpoint.
pub(super) fn cleaned_end(volume: &Volume, replica: &Replica) -> Offset {
    LogFiles { volume, replica }.checkpointed(OffsetCheckpoint::Cleaner)
}

struct LogFiles<'a> {
    volume: &'a Volume,
    replica: &'a Replica,
}

impl LogFiles<'_> {
    fn check_metadata_snapshot(&self, bytes_max: u64) -> Done {
        let entries = self.volume.list(&self.replica.dir).unwrap_or_default();
        let newest = entries.iter().filter_map(|entry| SnapshotId::parse(&entry.name)).max();
        let snapshot_end = newest.map_or(Offset(0), |id| id.end);

        // Batches that are not applied yet when a snapshot begins count for that one.
        let counted_from = snapshot_end.max(self.replica.end_at_snapshot);
        let later = self.replica.batches.after_offset(counted_from);
        let bytes: u64 = later.map(|batch| batch.size).sum();
        self.expect(bytes < bytes_max, || format!("{bytes} bytes follow the snapshot {newest:?}"))
    }

    /// The controller does not elect a replica whose directory is gone.
    fn check_directory(&self, assigned: Option<DirectoryId>) -> Done {
        let properties = self.read(&self.replica.dir.with_file_name("meta.properties"));
        let properties = String::from_utf8_lossy(&properties.unwrap_or_default()).into_owned();
        let is_known =
            assigned.is_some_and(|id| properties.contains(&format!("directory.id={id}")));
        self.expect(is_known, || format!("the metadata has it in directory {assigned:?}"))
    }

    fn check_checkpoints(&self) -> Done {
        let Replica { dir, start, end, durable_end, high_watermark, .. } = self.replica;
        for (which, wanted) in [
            (OffsetCheckpoint::RecoveryPoint, durable_end),
            (OffsetCheckpoint::Replication, high_watermark.min(durable_end)),
        ] {
            self.reaches(which.file_name(), self.checkpointed(which).max(*start), *wanted)?;
        }
        let newest = image::newest_snapshot(self.volume, dir, *end);
        // A power loss may bring back the snapshot of a deleted segment. Recovery takes no state from it.
        if image::segment_of(self.volume, dir, newest).is_none() {
            return Ok(());
        }

        let snapshot = self.read(&dir.join(format!("{:020}.snapshot", newest.0)));
        let error = snapshot.and_then(|bytes| producer_snapshot::decode(&bytes).err());
        self.expect(error.is_none(), || format!("the producer snapshot at {newest}: {error:?}"))
    }

    /// A start trusts the files of closed segments, and the producer snapshots.
    fn check_synced(&self) -> Done {
        let dir = &self.replica.dir;
        let active = image::segments(self.volume, dir).pop().map(|base| format!("{:020}", base.0));
        files_below(self.volume, dir).iter().try_for_each(|path| {
            let is_active = path.file_stem().and_then(|it| it.to_str()) == active.as_deref();
            let is_trusted = match path.extension().and_then(|it| it.to_str()) {
                Some("log" | "index" | "timeindex" | "txnindex") => !is_active,
                kind => kind == Some("snapshot"),
            };
            let is_synced = !is_trusted || !self.volume.has_unsynced_writes(path);
            self.expect(is_synced, || format!("{} is not synced", path.display()))
        })
    }

    fn check_compaction(&self, dirty_ratio_max: f64) -> Done {
        let Replica { dir, start, durable_end, .. } = self.replica;
        let cleaned_end = self.checkpointed(OffsetCheckpoint::Cleaner).max(*start);
        let (mut dirty, mut all) = (0, 0);
        for bases in image::segments(self.volume, dir).windows(2).filter(|it| it[1] <= *durable_end)
        {
            let bytes = self.len(&image::segment_path(dir, bases[0]));
            all += bytes;
            dirty += if bases[1] > cleaned_end { bytes } else { 0 };
        }
        let is_clean = dirty == 0 || dirty as f64 / all as f64 <= dirty_ratio_max;
        self.expect(is_clean, || format!("{dirty} of {all} bytes are not compacted"))
    }

    /// An empty index has no wrong entry, but each search walks through the whole segment. As in Kafka, the
    /// interval begins anew at each of the node's `starts`, and with each truncation.
    fn check_indexes(&self, starts: u64) -> Done {
        let Replica { dir, batches, .. } = self.replica;
        let active = image::segments(self.volume, dir).pop();
        let largest = batches.iter().map(|batch| batch.size).max().unwrap_or(0);
        let unindexed_max =
            (starts + self.replica.truncations) * (INDEX_INTERVAL_BYTES_MAX + largest);
        let batches = batches.after_offset(self.replica.complete_from());
        let far = batches.filter(|batch| batch.position > unindexed_max);
        far.filter(|batch| Some(batch.segment) != active).try_for_each(|batch| {
            let index = image::segment_path(dir, batch.segment).with_extension("index");
            self.expect(self.len(&index) > 0, || format!("segment {} has no index", batch.segment))
        })
    }

    fn checkpointed(&self, which: OffsetCheckpoint) -> Offset {
        self.entry(which).unwrap_or_default()
    }

    fn entry(&self, which: OffsetCheckpoint) -> Option<Offset> {
        let dir = &self.replica.dir;
        let bytes = self.read(&dir.with_file_name(which.file_name())).unwrap_or_default();
        let offsets = parse_offsets(&String::from_utf8_lossy(&bytes)).unwrap_or_default();
        offsets.get(&TopicPartition::parse(dir.file_name()?.to_str()?)?).copied()
    }

    fn reaches(&self, what: &str, offset: Offset, wanted: Offset) -> Done {
        self.expect(offset >= wanted, || format!("{what} is at {offset} instead of {wanted}"))
    }

    fn expect(&self, is_done: bool, what: impl Fn() -> String) -> Done {
        if is_done { Ok(()) } else { Err(format!("{}: {}", self.replica.dir.display(), what())) }
    }

    fn read(&self, path: &Path) -> Option<Vec<u8>> {
        View::Cache.file(self.volume, path).map(|file| file.to_vec())
    }

    fn len(&self, path: &Path) -> u64 {
        View::Cache.file(self.volume, path).map_or(0, |file| file.len())
    }
}
