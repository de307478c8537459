//! What the store of a healed and idle cluster comes to: all is uploaded, and no garbage stays.

use std::time::Duration;

use ottla_base::types::Offset;
use ottla_metadata::image::MetadataImage;
use ottla_sim_world::world::{World, id_of};

use super::{StoredLogs, config_of};
use crate::objects::Key;
use crate::objects::format::{ObjectName, Segment};
use crate::state::StateChecker;

impl StateChecker {
    /// Something that is still to be uploaded or deleted. A backup needs a complete point after `since`.
    pub fn unsettled_store(&self, world: &World, since: Option<Duration>) -> Option<String> {
        let urls: Vec<String> = world.store.with_objects(|all| all.keys().cloned().collect());
        let state = self.state.lock().unwrap();
        let (stored, image) = (state.stored.as_ref()?, state.metadata.image());
        let first =
            stored.points.keys().next().and_then(|first| stored.instants.range(first..).next());
        if first.map(|it| *it.1) < since {
            return Some(format!(
                "the oldest complete restore point is {first:?}; the last point is {:?}",
                stored.points.values().next_back().map(|it| (it.id, &it.stale))
            ));
        }
        for (log, watched) in &state.logs {
            let (id, replica) = ((log.topic, log.partition), &watched.replica);
            let leads =
                image.partition(id.0, id.1).is_some_and(|it| it.leader == Some(id_of(log.node)));
            let Some(config) =
                config_of(image, id.0).filter(|it| leads && it.remote_storage_enable)
            else {
                continue;
            };
            let closed_end =
                replica.batches.iter().next_back().map_or(replica.end, |last| last.segment);
            let stored_end = stored.manifests.get(&id).map_or(Offset(0), |it| it.end);
            if stored_end < closed_end
                || (config.is_tiered()
                    && config.local_retention_bytes == 0
                    && replica.start < closed_end)
            {
                return Some(format!(
                    "{log} has closed segments from {} to {closed_end}, and the store ends at {stored_end}",
                    replica.start
                ));
            }
        }
        urls.into_iter()
            .find(|url| Key::parse(url).is_some_and(|key| stored.is_garbage(key, image, since)))
            .map(|url| format!("{url} is garbage"))
    }
}

impl StoredLogs {
    fn is_garbage(&self, key: Key, image: &MetadataImage, since: Option<Duration>) -> bool {
        match key {
            Key::Manifest(id) | Key::Segment(id, _) if image.topic_by_id(id.0).is_none() => true,
            Key::Segment(id, object) => {
                // The logs of coordinators change without clients, too.
                let is_idle = self.logs.get(&id).is_some_and(|it| !it.is_compacted);
                let manifest = &self.manifests[&id];
                match is_idle {
                    true => manifest
                        .segments
                        .iter()
                        .flat_map(Segment::objects)
                        .all(|live| live != object),
                    false => !manifest.names(object),
                }
            }
            Key::Point(number) | Key::Pack(ObjectName { serial: number, .. }) => {
                let earlier = self.instants.iter().rev().find(|it| Some(*it.1) < since);
                earlier.is_some_and(|it| number < *it.0)
            }
            _ => false,
        }
    }
}
