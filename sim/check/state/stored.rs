//! Watches the object store: each change of it, and each deletion on a disk, is compared with what is committed.
//! It reads the objects by `check/objects`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use ottla_base::env::probe::{Event, RetentionRules};
use ottla_base::types::{Offset, TopicId, TopicIdPartition};
use ottla_config::tables::topic::TopicConfig;
use ottla_controller::context::owned_overrides;
use ottla_metadata::image::{ConfigResource, MetadataImage};
use ottla_sim_invariants::Invariant::{
    self, ManifestFenced, RecordsInSomeTier, RestoreIsConsistent, StoredObjectsComplete,
    TiersKeepRetention,
};
use ottla_sim_invariants::Violation;
use ottla_sim_world::disk::NodeDisk;
use ottla_sim_world::store::Objects;
use ottla_sim_world::world::{World, id_of};

use self::images::RecentImages;
use self::model::LogModel;
use self::points::PointHistory;
use super::retention::ExpiredSegments;
use super::{Log, State, StateChecker, Verdict, broken};
use crate::objects::format::{Catalog, Manifest, ObjectName, Page, Point};
use crate::objects::{Description, Key, StoreReader};

mod broker_reader;
mod gaps;
mod images;
mod model;
mod points;
mod restored;
mod settled;

#[derive(Default)]
pub struct StoredLogs {
    pub logs: BTreeMap<TopicIdPartition, LogModel>,
    /// Their only replica did not sync, and has lost committed records. They have no model.
    rolled_back: BTreeSet<TopicIdPartition>,
    topics: BTreeMap<TopicId, TopicRules>,
    manifests: BTreeMap<TopicIdPartition, Manifest>,
    /// All that there ever were: a drill may take them away, or put an older manifest back.
    pages: BTreeMap<ObjectName, Page>,
    /// Those of the catalog.
    points: BTreeMap<u64, Point>,
    history: PointHistory,
    images: RecentImages,
    /// Of each complete point: a time at which exactly its records were committed.
    instants: BTreeMap<u64, Duration>,
    /// When the last point was added.
    added_at: Duration,
    /// The latest that any node's clock has shown.
    wall_ms: i64,
    /// A drill has put an older manifest back, so the next revision may be any.
    put_back: BTreeSet<TopicIdPartition>,
    /// The revisions of the manifests that ended before their leaders' logs at the last look.
    gaps: BTreeMap<TopicIdPartition, u64>,
}

/// All that a topic's options have ever allowed: a node may know old ones.
#[derive(Clone, Copy, Default)]
struct TopicRules {
    was_tiered: bool,
    was_untiered: bool,
    was_relaxed: bool,
    retention_ms: Option<u64>,
    retention_bytes: Option<u64>,
}

fn load<T: Description>(store: StoreReader<'_>, key: Key) -> Result<T, Violation> {
    store.load(key).or_else(|evidence| broken(StoredObjectsComplete, evidence))
}

impl StateChecker {
    pub fn observe_store(&self, world: &World, url: &str, old: Option<Bytes>, objects: &Objects) {
        let state = &mut *self.state.lock().unwrap();
        let stored = state.stored.as_mut().expect("the plan has a store");
        stored.wall_ms =
            (0..state.nodes).map(|node| world.clock(node).wall_ms()).fold(stored.wall_ms, i64::max);
        stored.images.follow(&state.metadata);

        let image = state.metadata.image();
        let store = StoreReader(objects);
        let checked = match Key::parse(url) {
            key if !objects.contains_key(url) => {
                old.and(key).map_or(Ok(()), |key| stored.on_deleted(key, image))
            }
            Some(Key::Manifest(id)) => stored.on_manifest(id, store, image),
            Some(key @ Key::Catalog) => {
                load(store, key).and_then(|catalog| stored.on_catalog(catalog, store, world.now()))
            }
            Some(key @ Key::Point(_)) => load(store, key)
                .and_then(|point| stored.history.on_written(point, old.is_some(), store)),
            Some(Key::Identity | Key::Mark(_)) => Ok(()),
            _ if old.is_some_and(|old| old != objects[url]) => {
                broken(ManifestFenced, "it is overwritten".to_string())
            }
            _ => Ok(()),
        };
        if let Err(Violation { invariant, evidence }) = checked {
            Violation::new(invariant, format!("{url}: {evidence}")).raise();
        }
    }

    /// A time at which exactly the records of this complete point were committed.
    pub fn instant_of(&self, point: u64) -> Option<Duration> {
        self.state.lock().unwrap().stored.as_ref()?.instants.get(&point).copied()
    }

    /// For a drill that loses committed records of this topic, and looks at the outcome itself.
    pub fn ignore_topic(&self, topic: TopicId) {
        let state = &mut *self.state.lock().unwrap();
        state.ignored.insert(topic);
        state.logs.retain(|log, _| log.topic != topic);
        state.committed_logs.retain(|id, _| id.0 != topic);
        state.stored.iter_mut().for_each(|it| it.logs.retain(|id, _| id.0 != topic));
    }
}

impl StoredLogs {
    fn is_needed(&self, id: TopicIdPartition, image: &MetadataImage) -> bool {
        image.topic_by_id(id.0).is_some()
            || self.points.values().any(|it| it.partitions.contains_key(&id))
    }

    fn on_deleted(&mut self, key: Key, image: &MetadataImage) -> Verdict {
        let is_needed = match key {
            Key::Manifest(id) => self.is_needed(id, image),
            Key::Segment(id, object) => {
                self.is_needed(id, image)
                    && self.manifests.get(&id).is_some_and(|manifest| manifest.names(object))
            }
            Key::Point(number) => return self.on_point_or_pack_deleted(number, None),
            Key::Pack(pack) => return self.on_point_or_pack_deleted(pack.serial, Some(pack)),
            Key::Identity | Key::Catalog => true,
            Key::Mark(_) => false,
        };
        if is_needed {
            broken(StoredObjectsComplete, "it is deleted, and still needed".to_string())
        } else {
            Ok(())
        }
    }

    fn on_manifest(
        &mut self,
        id: TopicIdPartition,
        store: StoreReader<'_>,
        image: &MetadataImage,
    ) -> Verdict {
        let new = match store.manifest_with(id, &mut self.pages) {
            Ok(new) => new,
            Err(_) if !self.is_needed(id, image) => return Ok(()),
            Err(evidence) => return broken(StoredObjectsComplete, evidence),
        };
        let old = self
            .manifests
            .insert(id, new.clone())
            .unwrap_or_else(|| Manifest::empty(new.leader_epoch));
        if new == old || !self.is_needed(id, image) {
            return Ok(());
        }
        let [before, after] = [&old, &new].map(|it| (it.revision, it.leader_epoch));
        let follows = self.put_back.remove(&id) || after.0 == before.0 + 1 || adopts(&old, &new);
        if !follows || after.1 < before.1 {
            return broken(ManifestFenced, format!("{after:?} replaces {before:?}"));
        }
        if !new.segments.starts_with(&old.segments) || new.retired != old.retired {
            self.points.values().try_for_each(|point| check_segments_of(point, id, &new))?;
        }
        broker_reader::check_finds_segments(id, &new, self.points.values())?;
        let (Some(model), Some(rules)) = (self.logs.get_mut(&id), self.topics.get(&id.0)) else {
            return Ok(());
        };
        for segment in new.new_segments(&old) {
            let checked = store.segment(id, segment).and_then(|read| {
                model.check_segment(&read.batches, &read.index.aborted, segment.start..segment.end)
            });
            checked.or_else(|it| broken(StoredObjectsComplete, format!("{segment:?}: {it}")))?;
        }
        if rules.was_untiered {
            return Ok(());
        }
        if new.end < old.end && old.end > model.deleted_end {
            return broken(
                RecordsInSomeTier,
                format!("its end falls from {} to {}", old.end, new.end),
            );
        }
        let rules = RetentionRules {
            now_ms: self.wall_ms,
            retention_ms: rules.retention_ms,
            retention_bytes: rules.retention_bytes,
        };
        model.on_expired(new.start, rules).or_else(|it| broken(TiersKeepRetention, it))
    }

    fn on_catalog(&mut self, catalog: Catalog, store: StoreReader<'_>, now: Duration) -> Verdict {
        if self.points.keys().next_back().is_some_and(|last| *last >= catalog.end) {
            return broken(ManifestFenced, format!("it goes back to {catalog:?}"));
        }
        let last_complete = self.instants.keys().next_back();
        if last_complete.is_some_and(|last| *last < catalog.first) {
            return broken(
                StoredObjectsComplete,
                format!("{catalog:?} lacks the last complete point"),
            );
        }
        self.points = self.points.split_off(&catalog.first);
        self.history.on_expired(catalog.first);
        let last = (catalog.first..catalog.end).next_back();
        let Some(number) = last.filter(|number| !self.points.contains_key(number)) else {
            return Ok(());
        };

        let point: Point = load(store, Key::Point(number))?;
        let mut blocks = point.partitions.values().flat_map(|partition| &partition.blocks);
        if !blocks.all(|block| store.has(Key::Pack(block.extent.object))) {
            return broken(StoredObjectsComplete, format!("point {number} lacks an object"));
        }
        for &id in point.partitions.keys() {
            check_segments_of(&point, id, &self.manifests[&id])?;
            broker_reader::check_finds_segments(id, &self.manifests[&id], [&point])?;
        }

        let image = self.images.take_image_of(&point, load(store, Key::Pack(point.metadata))?)?;
        if point.stale.is_empty() {
            self.instants.insert(number, self.find_instant(&point, &image)?);
        }
        self.points.insert(number, point);
        self.added_at = now;
        Ok(())
    }

    /// The ends of a point were all the committed ones at some time after the previous point.
    fn find_instant(&self, point: &Point, image: &MetadataImage) -> Result<Duration, Violation> {
        let (mut from, mut until) = ((self.added_at, None), (Duration::MAX, None));
        for (&id, model) in self.logs.iter().filter(|(id, _)| image.topic_by_id(id.0).is_some()) {
            let end = point.partitions.get(&id).map_or(Offset(0), |it| it.cut.end);
            from = from.max((model.committed_at(end), Some((id, end))));
            until = until.min((model.committed_at(end.plus(1)), Some((id, end))));
        }
        if from.0 > until.0 || from.0 == Duration::MAX {
            return broken(
                RestoreIsConsistent,
                format!(
                    "point {} has what was committed at {from:?}, and lacks what was at {until:?}",
                    point.id.number
                ),
            );
        }
        Ok(from.0)
    }
}

/// A claim takes over the upload whose own swap never came, with its revision.
fn adopts(old: &Manifest, new: &Manifest) -> bool {
    new.revision == old.revision + 2
        && new.named_segments().any(|segment| segment.added == old.revision + 1)
}

fn check_segments_of(point: &Point, id: TopicIdPartition, manifest: &Manifest) -> Verdict {
    match point.partitions.get(&id).map(|partition| manifest.segments_of(partition)) {
        Some(Err(evidence)) => {
            broken(StoredObjectsComplete, format!("point {}: {evidence}", point.id.number))
        }
        _ => Ok(()),
    }
}

impl State {
    pub(super) fn was_tiered(&self, topic: TopicId) -> bool {
        self.stored.as_ref().and_then(|it| it.topics.get(&topic)).is_some_and(|it| it.was_tiered)
    }

    /// To be called before the other checkers see the event.
    pub(super) fn check_tiers(&mut self, disk: &NodeDisk, node: usize, event: &Event) -> Verdict {
        if let (Some(stored), Event::SnapshotWritten { .. }) = (&mut self.stored, event) {
            stored.images.follow(&self.metadata);
        }

        let (Some(stored), Some(id)) =
            (&mut self.stored, event.log().filter(|it| it.0 != TopicId::METADATA))
        else {
            return Ok(());
        };
        let (log, image) = (Log { node, topic: id.0, partition: id.1 }, self.metadata.image());
        if stored.rolled_back.contains(&id) {
            return Ok(());
        }
        let (model, rules) =
            (stored.logs.entry(id).or_default(), stored.topics.entry(id.0).or_default());
        let (partition, manifest) = (image.partition(id.0, id.1), stored.manifests.get(&id));
        model.track_emptied(
            node,
            partition.is_some_and(|it| it.leader == Some(id_of(node))),
            event,
        );
        match *event {
            Event::Configured { synced, .. } => {
                rules.was_relaxed |= !synced;
                rules.add(image, id.0);
            }
            Event::LogOpened { end, .. }
                if rules.was_relaxed
                    && end < model.end()
                    && partition.is_none_or(|it| it.replicas.len() == 1) =>
            {
                stored.logs.remove(&id);
                stored.rolled_back.insert(id);
            }
            Event::SegmentsCleaned { .. } => model.is_compacted = true,
            Event::DeleteRecordsRequested { start, .. } => {
                model.deleted_end = start.max(model.deleted_end)
            }
            Event::Truncated { start, .. } => return rules.check_kept(log, start, model, manifest),
            Event::SegmentsExpired { first, rules: RetentionRules { now_ms, .. }, .. } => {
                stored.wall_ms = now_ms.max(stored.wall_ms);
                let (Err(lost), Some(watched)) =
                    (rules.check_kept(log, first, model, manifest), self.logs.get(&log))
                else {
                    return Ok(());
                };
                let rules = RetentionRules {
                    now_ms,
                    retention_ms: rules.retention_ms,
                    retention_bytes: rules.retention_bytes,
                };
                let (replica, expired) = (
                    &watched.replica,
                    ExpiredSegments { log, from: watched.replica.start, first, rules },
                );
                disk.with_volume(|it| expired.check(&replica.batches, it, &replica.dir, Offset(0)))
                    .map_err(|_| lost)?;
                model.deleted_end = first;
            }
            Event::ProducersInstalled { ref producers, .. } if !rules.was_untiered => {
                let end = self.logs.get(&log).map_or(Offset(0), |it| it.replica.end);
                return model
                    .check_producers(producers, end, stored.wall_ms, self.now.elapsed)
                    .or_else(|it| broken(Invariant::TiersUnnoticed, format!("{log}: {it}")));
            }
            _ => {}
        }
        Ok(())
    }
}

fn config_of(image: &MetadataImage, topic: TopicId) -> Option<TopicConfig> {
    let mut overrides =
        owned_overrides(image.config(&ConfigResource::topic(&image.topic_by_id(topic)?.name)));
    // As the options of all plans say.
    overrides.entry("retention.ms".to_string()).or_insert("-1".to_string());
    TopicConfig::resolve(&overrides, &Default::default()).ok()
}

impl TopicRules {
    fn check_kept(
        &self,
        log: Log,
        start: Offset,
        model: &LogModel,
        manifest: Option<&Manifest>,
    ) -> Verdict {
        let stored_end = manifest.map_or(Offset(0), |it| it.end);
        if self.was_untiered || !self.was_tiered || start <= stored_end.max(model.deleted_end) {
            return Ok(());
        }
        broken(
            RecordsInSomeTier,
            format!("{log} is to begin at {start}, and the store ends at {stored_end}"),
        )
    }

    fn add(&mut self, image: &MetadataImage, topic: TopicId) {
        let Some(config) = config_of(image, topic) else { return };
        let (ms, bytes) = config.total_retention();
        self.was_tiered |= config.is_tiered();
        self.was_untiered |= !config.is_tiered();
        self.retention_ms = ms.into_iter().chain(self.retention_ms).min();
        self.retention_bytes = bytes.into_iter().chain(self.retention_bytes).min();
    }
}
