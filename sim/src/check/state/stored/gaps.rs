//! The operator's part when the store and the disks disagree.

use ottla::remote::format::{Stored, manifest_key};
use ottla::remote::manifest::Manifest;
use ottla::types::{Offset, TopicIdPartition};

use super::config_of;
use crate::check::state::StateChecker;
use crate::check::state::replication::id_of;
use crate::plan::store::STORE_URL;
use crate::world::World;

struct Gap {
    id: TopicIdPartition,
    manifest: Option<Manifest>,
    local_start: Offset,
}

impl StateChecker {
    /// During an outage, retention and DeleteRecords delete on the disks alone. If nothing explains that to
    /// the next leader, it waits for an operator, who trims the partition. The checkers judge that like any deletion.
    pub fn trim_gaps(&self, world: &World) {
        for Gap { id, manifest, local_start } in self.lasting_gaps() {
            let mut trimmed = manifest.clone().unwrap_or_default().next();
            trimmed.raise_start(local_start);
            world.store.replace(
                &format!("{STORE_URL}/{}", manifest_key(id)),
                manifest.map(|manifest| manifest.to_object()).as_ref(),
                trimmed.to_object(),
            );
        }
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

    /// Those that the last call has seen, too.
    fn lasting_gaps(&self) -> Vec<Gap> {
        let state = &mut *self.state.lock().unwrap();
        let image = state.metadata.image();
        let stored = state.stored.as_mut().expect("the plan has a store");
        let earlier = std::mem::take(&mut stored.gaps);

        let mut lasting = Vec::new();
        for (log, watched) in &state.logs {
            let id = (log.topic, log.partition);
            let local_start = watched.replica.start;
            let leads = image
                .partition(id.0, id.1)
                .is_some_and(|partition| partition.leader == Some(id_of(log.node)));
            let manifest = stored.manifests.get(&id).cloned();
            let Manifest { end, revision, .. } = manifest.clone().unwrap_or_default();
            let is_tiered = config_of(image, id.0).is_some_and(|config| config.is_tiered());
            if leads && is_tiered && end < local_start {
                stored.gaps.insert(id, revision);
                if earlier.get(&id) == Some(&revision) {
                    lasting.push(Gap { id, manifest, local_start });
                }
            }
        }
        lasting
    }
}
