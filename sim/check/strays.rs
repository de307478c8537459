//! A broker that was down while a replica left it, or while a topic was deleted, deletes that log
//! soon after its start (`BackgroundWorkDone`). No retention would ever reach it as a stray.
//!
//! A stray may stay if the broker cannot know that it is dispensable: its metadata log has lost the
//! record of the removal, the partition had no leader or an unclean election, or an earlier process
//! has renamed the log.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ottla_base::env::probe::Event;
use ottla_base::types::{Offset, TopicId, TopicIdPartition};
use ottla_metadata::image::MetadataImage;
use ottla_metadata::topic::LeaderRecoveryState;
use ottla_sim_invariants::{Invariant, Violation};
use ottla_sim_plan::{DATA_DIR, SECOND_DIR};
use ottla_sim_world::disk::volume::Volume;
use ottla_sim_world::world::{World, id_of, node_of};

/// For a search of the metadata log, on a sound disk and without a pause.
const SEARCH_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct StrayChecker {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    image: Arc<MetadataImage>,
    /// The replicas that nodes have had, and have no more.
    departures: BTreeMap<(usize, TopicIdPartition), Departure>,
    /// After an unclean election, a stray may have records that its partition has lost. That also
    /// holds if the election came before the replica's removal, while its node was down.
    elected_uncleanly: BTreeSet<TopicIdPartition>,
    /// The processes that were not judged yet, by their nodes.
    starts: BTreeMap<usize, Start>,
}

struct Departure {
    /// The record of the removal is at this offset of the metadata log, or behind it.
    record_min: Offset,
    /// In each image from this end on, the topic is deleted, or the partition has a leader.
    dispensable_from: Option<Offset>,
}

struct Start {
    earlier_strays: BTreeSet<PathBuf>,
    metadata_start: Offset,
    first_image: Option<FirstImage>,
}

#[derive(Clone, Copy)]
struct FirstImage {
    end: Offset,
    published_at: Duration,
}

impl StrayChecker {
    pub fn on_image(&self, image: Arc<MetadataImage>) {
        let state = &mut *self.state.lock().unwrap();
        let before = std::mem::replace(&mut state.image, image.clone());
        if Arc::ptr_eq(&before, &image) {
            return;
        }

        for topic in before.topics.values() {
            for (&index, partition) in topic.partitions.iter() {
                let now = image.partition(topic.id, index);
                let is_gone = |id| now.is_none_or(|now| !now.replicas.contains(id));
                for id in partition.replicas.iter().filter(|id| is_gone(*id)) {
                    let departure =
                        Departure { record_min: before.provenance.end, dispensable_from: None };
                    state.departures.entry((node_of(*id), (topic.id, index))).or_insert(departure);
                }
            }
        }

        for topic in image.topics.values() {
            for (&index, partition) in topic.partitions.iter() {
                if partition.leader_recovery_state == LeaderRecoveryState::Recovering {
                    state.elected_uncleanly.insert((topic.id, index));
                }
            }
        }

        for (&(node, (topic, index)), departure) in &mut state.departures {
            let partition = image.partition(topic, index);
            let is_dispensable = partition
                .is_none_or(|now| now.leader.is_some() && !now.replicas.contains(&id_of(node)));
            let since = departure.dispensable_from.unwrap_or(image.provenance.end);

            departure.dispensable_from = is_dispensable.then_some(since);
        }
    }

    pub fn observe(&self, world: &World, node: usize, event: &Event) -> Result<(), Violation> {
        let state = &mut *self.state.lock().unwrap();
        if let Event::LogOpened { topic: TopicId::METADATA, start, .. } = *event {
            let earlier_strays = world.disk(node).with_volume(strays);
            let start = Start { earlier_strays, metadata_start: start, first_image: None };
            state.starts.insert(node, start);
        }

        let Some(start) = state.starts.get_mut(&node) else { return Ok(()) };
        match *event {
            Event::MetadataPublished { end } => {
                start.first_image.get_or_insert(FirstImage { end, published_at: world.now() });
            }
            Event::LogStartMoved { topic: TopicId::METADATA, start: offset, .. }
            | Event::Truncated { topic: TopicId::METADATA, start: offset, .. } => {
                start.metadata_start = start.metadata_start.max(offset);
            }
            _ => {}
        }

        let Some(first_image) = start.first_image else { return Ok(()) };
        let disk = world.disk(node);
        let undisturbed_since =
            first_image.published_at.max(world.running_since(node)).max(disk.healthy_since());
        if world.now().saturating_sub(undisturbed_since) < SEARCH_MAX {
            return Ok(());
        }

        let start = state.starts.remove(&node).expect("it was just found");
        if !disk.reasons().is_empty() {
            return Ok(());
        }
        let kept = disk.with_volume(|volume| {
            let mut new =
                strays(volume).into_iter().filter(|dir| !start.earlier_strays.contains(dir));
            new.find(|dir| state.must_go(node, &start, volume, dir))
        });
        kept.map_or(Ok(()), |dir| {
            let evidence = format!(
                "{} keeps {}, although its metadata log says that the replica was removed",
                world.name(node),
                dir.display()
            );
            Err(Violation::new(Invariant::BackgroundWorkDone, evidence))
        })
    }
}

impl State {
    fn must_go(&self, node: usize, start: &Start, volume: &Volume, dir: &Path) -> bool {
        let identity = dir.join("partition.metadata");
        if !volume.exists(&identity) {
            return false;
        }
        let identity = String::from_utf8_lossy(&volume.get(&identity)).into_owned();
        let first_end = start.first_image.map(|first| first.end);

        self.departures.iter().any(|(&(owner, (topic, index)), departure)| {
            let is_this = owner == node
                && identity.contains(&format!("topic_id: {topic}"))
                && dir.to_string_lossy().contains(&format!("-{index}."));

            is_this
                && !self.elected_uncleanly.contains(&(topic, index))
                && start.metadata_start <= departure.record_min
                && departure.dispensable_from.is_some_and(|end| Some(end) <= first_end)
        })
    }
}

fn strays(volume: &Volume) -> BTreeSet<PathBuf> {
    let in_root = |root| {
        let entries = volume.list(Path::new(root)).unwrap_or_default().into_iter();
        let strays = entries.filter(|entry| entry.name.ends_with("-stray"));
        strays.map(move |entry| Path::new(root).join(entry.name))
    };
    [DATA_DIR, SECOND_DIR].into_iter().flat_map(in_root).collect()
}
