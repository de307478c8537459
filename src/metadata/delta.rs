//! The differences between two images. The broker opens, closes and configures partitions by them. Pure.
//!
//! The comparison is fast because images share their unchanged parts. A broker that falls behind
//! gets one large delta instead of many small ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_base::types::NodeId;
use ottla_base::types::cold::ColdCollect;

use crate::image::{ConfigResource, MetadataImage};
use crate::map::MapChange;
use crate::topic::{PartitionRegistration, Topic};

/// A topic that was deleted and created again under its name is both removed and added.
#[derive(Clone, Debug, Default)]
pub struct MetadataDelta {
    pub topics_removed: Vec<Arc<Topic>>,
    /// New topics with all their partitions, which are not in `partitions_changed`.
    pub topics_added: Vec<Arc<Topic>>,
    /// New and changed partitions of topics that both images have.
    pub partitions_changed: Vec<PartitionChange>,
    pub configs_changed: BTreeSet<ConfigResource>,
    /// Brokers that were registered, changed or removed.
    pub brokers_changed: BTreeSet<NodeId>,
    pub features_changed: bool,
}

#[derive(Clone, Debug)]
pub struct PartitionChange {
    pub topic: Arc<Topic>,
    pub index: i32,
    /// `None`: the partition is new.
    pub old: Option<Arc<PartitionRegistration>>,
    pub new: Arc<PartitionRegistration>,
}

impl MetadataDelta {
    pub fn between(old: &MetadataImage, new: &MetadataImage) -> MetadataDelta {
        let mut delta = MetadataDelta {
            features_changed: old.features != new.features,
            ..MetadataDelta::default()
        };
        for change in new.topics.changes_since(&old.topics) {
            match change {
                MapChange::Added(_, topic) => delta.topics_added.push(topic.clone()),
                MapChange::Removed(_, topic) => delta.topics_removed.push(topic.clone()),
                MapChange::Changed(_, was, is) => delta.add_partition_changes(was, is),
            }
        }
        for change in new.configs.changes_since(&old.configs) {
            let (MapChange::Added(resource, _)
            | MapChange::Removed(resource, _)
            | MapChange::Changed(resource, ..)) = change;
            delta.configs_changed.insert(resource.clone());
        }
        delta.brokers_changed = changed_keys(&old.brokers, &new.brokers);
        delta
    }

    /// Whether `broker` begins to lead a partition.
    pub fn begins_leader_epoch_of(&self, broker: NodeId) -> bool {
        let added = self.topics_added.iter().flat_map(|topic| topic.partitions.values());
        let elected =
            self.partitions_changed.iter().filter(|PartitionChange { old, new, .. }| {
                old.as_ref().is_none_or(|old| old.leader_epoch != new.leader_epoch)
            });
        added.chain(elected.map(|change| &change.new)).any(|it| it.leader == Some(broker))
    }

    fn add_partition_changes(&mut self, was: &Arc<Topic>, is: &Arc<Topic>) {
        for change in is.partitions.changes_since(&was.partitions) {
            let (index, old, new) = match change {
                MapChange::Added(index, new) => (*index, None, new),
                MapChange::Changed(index, old, new) => (*index, Some(old.clone()), new),
                MapChange::Removed(..) => unreachable!("a partition goes only with its topic"),
            };
            let topic = is.clone();
            self.partitions_changed.push(PartitionChange { topic, index, old, new: new.clone() });
        }
    }
}

fn changed_keys<K: Ord + Clone, V: PartialEq>(
    old: &BTreeMap<K, V>,
    new: &BTreeMap<K, V>,
) -> BTreeSet<K> {
    let changed = new.iter().filter(|(key, value)| old.get(key) != Some(value));
    let removed = old.keys().filter(|key| !new.contains_key(key));
    changed.map(|(key, _)| key).chain(removed).cloned().cold_collect()
}
