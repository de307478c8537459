//! Leader epochs that other brokers know to be over, while the published image still has them.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use ottla_base::types::{LeaderEpoch, TopicIdPartition};
use ottla_metadata::image::MetadataImage;

type Epochs = BTreeMap<TopicIdPartition, LeaderEpoch>;

/// Each request reads it, and it is nearly always empty.
#[derive(Default)]
pub struct EndedEpochs(ArcSwap<Epochs>);

impl EndedEpochs {
    pub fn contains(&self, id: TopicIdPartition, epoch: LeaderEpoch) -> bool {
        self.0.load().get(&id).is_some_and(|ended| epoch <= *ended)
    }

    /// Whether `image` is known to name a former leader.
    pub fn outdates(&self, image: &MetadataImage) -> bool {
        self.0.load().iter().any(|(id, ended)| is_in_image(*id, *ended, image))
    }

    pub fn add(&self, epochs: &[(TopicIdPartition, LeaderEpoch)]) {
        self.0.rcu(|known| {
            let mut all = BTreeMap::clone(known);
            for &(id, epoch) in epochs {
                let ended = all.entry(id).or_insert(epoch);
                *ended = epoch.max(*ended);
            }
            all
        });
    }

    pub fn all(&self) -> Arc<Epochs> {
        self.0.load_full()
    }

    /// Keeps the epochs that were added since `reported` was taken. Returns whether it has removed any.
    pub fn withdraw(&self, reported: &Epochs) -> bool {
        let is_reported =
            |id: &TopicIdPartition, ended: &LeaderEpoch| reported.get(id) == Some(ended);
        let before = self.0.rcu(|known| {
            let mut remaining = BTreeMap::clone(known);
            remaining.retain(|id, ended| !is_reported(id, ended));
            remaining
        });
        before.iter().any(|(id, ended)| is_reported(id, ended))
    }

    /// To be called after `image` was published.
    pub fn forget_replaced(&self, image: &MetadataImage) {
        if self.0.load().is_empty() {
            return;
        }
        self.0.rcu(|known| {
            let mut remaining = BTreeMap::clone(known);
            remaining.retain(|id, ended| is_in_image(*id, *ended, image));
            remaining
        });
    }
}

fn is_in_image(
    (topic, index): TopicIdPartition,
    ended: LeaderEpoch,
    image: &MetadataImage,
) -> bool {
    image.partition(topic, index).is_some_and(|partition| partition.leader_epoch <= ended)
}
