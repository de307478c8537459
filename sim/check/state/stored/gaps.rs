//! The operator's part when the store and the disks disagree. It writes with the broker's code, and judges nothing.

use ottla_base::types::{Offset, TopicIdPartition};
use ottla_sim_world::world::{World, id_of};
use ottla_storage::remote::format::Stored;
use ottla_storage::remote::manifest::Manifest;

use super::config_of;
use crate::objects::Key;
use crate::state::{State, StateChecker};

struct Gap {
    id: TopicIdPartition,
    revision: u64,
    local_start: Offset,
}

impl StateChecker {
    /// During an outage, retention and DeleteRecords delete on the disks alone. If nothing explains that to
    /// the next leader, it waits for an operator, who trims the partition. The checkers judge that like any deletion.
    pub fn trim_gaps(&self, world: &World) {
        for Gap { id, revision, local_start } in self.lasting_gaps() {
            let url = Key::Manifest(id).url();
            let old = world.store.with_objects(|all| all.get(&url).cloned());
            let found = old.as_deref().map_or(Ok(Manifest::default()), Manifest::from_object);
            // A drill may have taken the manifest, or damaged it.
            let Some(found) = found.ok().filter(|found| found.revision == revision) else {
                continue;
            };

            let mut trimmed = found.next();
            trimmed.raise_start(local_start);
            world.store.replace(&url, old.as_ref(), trimmed.to_object());
        }
    }

    /// `None` unless the log is tiered.
    pub fn stored_start(&self, id: TopicIdPartition) -> Option<Offset> {
        let state = self.state.lock().unwrap();
        let manifest = state.stored.as_ref()?.manifests.get(&id);
        let is_tiered = config_of(state.metadata.image(), id.0)?.is_tiered();
        is_tiered.then(|| manifest.map_or(Offset(0), |manifest| manifest.start))
    }

    pub fn on_manifest_put_back(&self, id: TopicIdPartition) {
        self.state
            .lock()
            .unwrap()
            .stored
            .as_mut()
            .expect("the plan has a store")
            .put_back
            .insert(id);
    }

    /// Whether a partition cannot serve its oldest records until an operator has trimmed it.
    pub fn has_gap_in_store(&self) -> bool {
        !gaps(&self.state.lock().unwrap()).is_empty()
    }

    /// Those that the last call has seen, too.
    fn lasting_gaps(&self) -> Vec<Gap> {
        let state = &mut *self.state.lock().unwrap();
        let mut found = gaps(state);

        let stored = state.stored.as_mut().expect("the plan has a store");
        let revisions = found.iter().map(|gap| (gap.id, gap.revision)).collect();
        let earlier = std::mem::replace(&mut stored.gaps, revisions);

        found.retain(|gap| earlier.get(&gap.id) == Some(&gap.revision));
        found
    }
}

/// The tiered partitions whose manifest ends before their leader's log begins.
fn gaps(state: &State) -> Vec<Gap> {
    let Some(stored) = &state.stored else { return Vec::new() };
    let image = state.metadata.image();

    let mut gaps = Vec::new();
    for (log, watched) in &state.logs {
        let id = (log.topic, log.partition);
        let local_start = watched.replica.start;
        let leads = image
            .partition(id.0, id.1)
            .is_some_and(|partition| partition.leader == Some(id_of(log.node)));
        let manifest = stored.manifests.get(&id);
        let end = manifest.map_or(Offset(0), |manifest| manifest.end);
        let revision = manifest.map_or(0, |manifest| manifest.revision);
        let is_tiered = config_of(image, id.0).is_some_and(|config| config.is_tiered());
        if leads && is_tiered && end < local_start {
            gaps.push(Gap { id, revision, local_start });
        }
    }
    gaps
}
