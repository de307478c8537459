//! What clients need from the simulated run around them: time, a trace, a look at the disk.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ottla_base::env::probe::Event;
use ottla_base::types::{LeaderEpoch, NodeId, Offset, TopicId, TopicIdPartition};
use ottla_coordinator::runtime::partition_of;
use ottla_coordinator::transaction;
use ottla_metadata::delta::MetadataDelta;
use ottla_metadata::image::MetadataImage;
use ottla_sim_check::budget::Budget;
use ottla_sim_check::state::image::{View, segment_path, segments};
use ottla_sim_check::state::{StateChecker, log_dir};
use ottla_sim_invariants::Violation;
use ottla_sim_invariants::coordinators::ReplicaLog;
use ottla_sim_plan::{DATA_DIR, SECOND_DIR};
use ottla_sim_workload::{Harness, Workload};
use ottla_sim_world::disk::files_below;
use ottla_sim_world::disk::image::Image;
use ottla_sim_world::history::{HistoryEvent, incarnation};
use ottla_sim_world::world::{World, id_of, node_of};

pub struct SimHarness {
    pub world: World,
    pub budget: Budget,
    pub checker: Arc<StateChecker>,
}

/// Writes into the history what befalls the nodes of a cluster. Only that excuses their responses (`invariants/causes`).
#[derive(Default)]
pub struct CauseRecorder {
    /// The history has the changes up to this one.
    image: Mutex<Arc<MetadataImage>>,
}

impl CauseRecorder {
    /// `checker` has seen the event.
    pub fn observe(
        &self,
        world: &World,
        checker: &StateChecker,
        workload: &Workload,
        node: usize,
        event: &Event,
    ) {
        let cause = match *event {
            Event::MetadataCommitted { .. } => return self.on_image(workload, checker.image()),
            Event::MetadataPublished { end } => HistoryEvent::Published { end: end.0 },
            Event::LogOpened { topic: TopicId::METADATA, .. } => HistoryEvent::Started,
            Event::QuorumLed { .. } => HistoryEvent::ControllerElected,
            Event::DecisionAnswered { .. } if world.network.take_disconnection(node) => {
                HistoryEvent::Disconnected
            }
            _ => return,
        };
        workload.add_cause(Some(id_of(node)), cause);
    }

    fn on_image(&self, workload: &Workload, image: Arc<MetadataImage>) {
        let before = std::mem::replace(&mut *self.image.lock().unwrap(), image.clone());
        if Arc::ptr_eq(&before, &image) {
            return;
        }
        let end = image.provenance.end.0;
        workload.add_cause(None, HistoryEvent::Committed { end });

        let delta = MetadataDelta::between(&before, &image);
        let changed = delta.partitions_changed.iter().map(|change| (&change.topic, change.index));
        let created = delta
            .topics_added
            .iter()
            .flat_map(|topic| (0..topic.partition_count()).map(move |index| (topic, index)));
        for (topic, index) in created.chain(changed) {
            let Some(new) = image.partition(topic.id, index) else { continue };
            let old = before.partition(topic.id, index);
            if old.is_none_or(|old| old.leader_epoch != new.leader_epoch) {
                let topic = incarnation(&topic.name, topic.id);
                let elected = HistoryEvent::Elected { topic, partition: index as u32, end };
                workload.add_cause(new.leader, elected);
            }
        }
    }
}

impl Harness for SimHarness {
    fn now_nanos(&self) -> u64 {
        self.world.scheduler.now().as_nanos() as u64
    }

    fn leaped(&self) -> Duration {
        self.world.scheduler.leaped()
    }

    fn note(&self, process: &str, what: String) {
        self.world.record(process, what);
    }

    /// When a last copy was destroyed, clients may see anything. Other checkers know what was hit
    /// and check the rest.
    fn broken(&self, violation: Violation) {
        if self.budget.is_intact() {
            violation.raise();
        }
    }

    fn responder(&self, process: &str) -> Option<NodeId> {
        self.world.network.last_peer(self.world.find(process)?).map(id_of)
    }

    fn transaction_coordinator(&self, id: &str) -> Option<(Option<NodeId>, LeaderEpoch)> {
        let image = self.checker.image();
        let topic = image.topic(transaction::TOPIC)?;
        let partition = topic.partition(partition_of(id, topic.partition_count()))?;
        Some((partition.leader, partition.leader_epoch))
    }

    fn replica_log(&self, node: NodeId, of: TopicIdPartition, from: Offset) -> Option<ReplicaLog> {
        self.checker.replica_log(&self.world, node_of(node), of, from)
    }

    fn incarnation(&self, node: usize) -> u64 {
        self.world.incarnation(node)
    }

    fn published(&self, node: usize) -> Offset {
        self.checker.published(node)
    }

    fn committed_end(&self, of: TopicIdPartition) -> Offset {
        self.checker.committed_end(of)
    }

    fn voters_of_leaders(&self) -> Vec<BTreeSet<usize>> {
        self.checker.voters_of_leaders()
    }

    fn committed_image(&self) -> Arc<MetadataImage> {
        self.checker.image()
    }

    fn access_images(&self, since: Offset) -> Vec<Arc<MetadataImage>> {
        self.checker.access_images(since)
    }

    fn quotas_changed(&self) -> Offset {
        self.checker.quotas_changed()
    }

    fn stored_start(&self, of: TopicIdPartition) -> Option<Offset> {
        self.checker.stored_start(of)
    }

    fn disk_bytes(&self, node: usize) -> Option<(i64, i64)> {
        let (total, free) = self.world.disk(node).with_volume(|volume| volume.space());
        Some((total as i64, free as i64))
    }

    fn file(&self, node: usize, path: &str) -> Option<String> {
        let path = Path::new(DATA_DIR).join(path);
        let file = |volume: &_| View::Cache.file(volume, &path).map(Image::to_vec);
        let bytes = self.world.disk(node).with_volume(|volume| file(volume))?;
        Some(String::from_utf8_lossy(&bytes).into_owned())
    }

    fn log_bytes(&self, node: usize) -> BTreeMap<String, i64> {
        self.world.disk(node).with_volume(|volume| {
            let mut logs = BTreeMap::new();
            let files = [DATA_DIR, SECOND_DIR].map(|dir| files_below(volume, Path::new(dir)));
            for path in files.into_iter().flatten() {
                let log = path.parent().and_then(Path::file_name);
                let is_segment = path.extension().is_some_and(|kind| kind == "log");
                if let (Some(log), true, Some(ino)) = (log, is_segment, volume.find(&path)) {
                    let log = log.to_string_lossy().into_owned();
                    *logs.entry(log).or_default() += volume.len(ino) as i64;
                }
            }
            logs
        })
    }

    fn is_synced(&self, log: &str) -> bool {
        if self.checker.is_durable(0, log) {
            return true;
        }

        self.world.disk(0).with_volume(|volume| {
            let is_same = |path: &PathBuf| {
                let files = [View::Cache, View::Disk].map(|view| view.file(volume, path));
                let [cache, disk] = files.map(|file| file.map(Image::to_vec).unwrap_or_default());
                cache == disk
            };
            let dir = log_dir(volume, log);
            segments(volume, &dir)
                .iter()
                .map(|base| segment_path(&dir, *base))
                .all(|it| is_same(&it))
        })
    }
}
