//! Finds the partitions of a broker, and topics with like names, without a scan of all topics. Pure.
//!
//! Each broker that starts, stops or first reaches a new controller needs a decision about its own
//! partitions. After a failover or an outage all brokers do so at once, and a scan for each would
//! delay their next heartbeats for so long that they need the same decision again.
//!
//! Only the active controller has the index. It follows the image at the cost of the changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_base::limits::work_count::WorkCount;
use ottla_base::types::{NodeId, TopicId, TopicIdPartition};
use ottla_metadata::image::MetadataImage;
use ottla_metadata::map::CowMap;
use ottla_metadata::topic::{PartitionRegistration, Topic};

#[derive(Clone, Default)]
pub struct TopicIndex {
    /// The other fields describe exactly these topics.
    topics: CowMap<TopicId, Arc<Topic>>,
    /// The partitions that name each broker. No set is empty.
    by_broker: BTreeMap<NodeId, BTreeSet<TopicIdPartition>>,
    /// The topics that have `.` or `_` in their names.
    by_flat_name: BTreeSet<FlatName>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct FlatName {
    /// The name with `_` for each `.`.
    flat: String,
    name: Arc<str>,
    /// One step of `follow` may see a name come with a new id before it goes with the old one.
    id: TopicId,
}

/// A partition, with its place in the image.
#[derive(Clone, Copy)]
pub(crate) struct FoundPartition<'a> {
    pub topic: &'a Topic,
    pub index: i32,
    pub partition: &'a PartitionRegistration,
}

/// The new partitions of each broker, in ascending order.
type Additions = BTreeMap<NodeId, Vec<TopicIdPartition>>;

impl TopicIndex {
    /// To be called before each decision.
    pub(crate) fn follow(&mut self, image: &MetadataImage) {
        if self.topics.is_same(&image.topics) {
            return;
        }

        let before = std::mem::replace(&mut self.topics, image.topics.clone());
        let mut additions = Additions::new();
        for change in image.topics.changes_since(&before) {
            let (&id, was, is) = change.into_sides();
            self.on_topic(id, was.map(Arc::as_ref), is.map(Arc::as_ref), &mut additions);
        }

        for (broker, added) in additions {
            match self.by_broker.get_mut(&broker) {
                Some(known) => known.extend(added),
                // A set that is built at once takes half the memory, and no search for each entry.
                None => _ = self.by_broker.insert(broker, BTreeSet::from_iter(added)),
            }
        }
    }

    /// The partitions that name any of `brokers`, in the order of the image.
    pub(crate) fn partitions_of(
        &self,
        brokers: impl IntoIterator<Item = NodeId>,
    ) -> impl Iterator<Item = FoundPartition<'_>> {
        let sets = brokers.into_iter().filter_map(|broker| self.by_broker.get(&broker));
        let mut ids = Vec::from_iter(sets.flatten().copied());
        ids.sort_unstable();
        ids.dedup();
        WorkCount::ScannedPartitions.add(ids.len());

        // The partitions of a topic are adjacent, and the search for the topic is most of the cost.
        let mut last: Option<&Topic> = None;
        ids.into_iter().map(move |(id, index)| {
            last.take_if(|topic| topic.id != id);
            let topic = *last.get_or_insert_with(|| {
                self.topics.get(&id).expect("the index has no deleted topic")
            });

            let partition = topic.partition(index).expect("the index has no deleted partition");
            FoundPartition { topic, index, partition }
        })
    }

    /// The first topic whose name differs from `name` at most in `.` and `_`, if it has either.
    pub(crate) fn find_alike(&self, name: &str) -> Option<&str> {
        let start = FlatName { flat: flatten(name)?, name: "".into(), id: TopicId::ZERO };
        let first = self.by_flat_name.range(&start..).next()?;
        (first.flat == start.flat).then_some(&first.name)
    }

    fn on_topic(
        &mut self,
        id: TopicId,
        was: Option<&Topic>,
        is: Option<&Topic>,
        additions: &mut Additions,
    ) {
        if was.map(|topic| &topic.name) != is.map(|topic| &topic.name) {
            if let Some(removed) = was.and_then(FlatName::of) {
                self.by_flat_name.remove(&removed);
            }
            self.by_flat_name.extend(is.and_then(FlatName::of));
        }

        let none = CowMap::default();
        let [old, new] = [was, is].map(|topic| topic.map_or(&none, |topic| &topic.partitions));

        for change in new.changes_since(old) {
            let (&index, was, is) = change.into_sides();
            let [before, after] = [was, is]
                .map(|partition| partition.map(|known| brokers_of(known)).unwrap_or_default());

            for &broker in before.iter().filter(|broker| !after.contains(broker)) {
                self.remove(broker, (id, index));
            }
            for &broker in after.iter().filter(|broker| !before.contains(broker)) {
                additions.entry(broker).or_default().push((id, index));
            }
        }
    }

    fn remove(&mut self, broker: NodeId, id: TopicIdPartition) {
        let partitions = self.by_broker.get_mut(&broker).expect("each named broker has a set");
        assert!(partitions.remove(&id), "the set of a broker has each partition that names it");

        if partitions.is_empty() {
            self.by_broker.remove(&broker);
        }
    }
}

impl FlatName {
    fn of(topic: &Topic) -> Option<FlatName> {
        Some(FlatName { flat: flatten(&topic.name)?, name: topic.name.clone(), id: topic.id })
    }
}

/// `None` for a name without `.` and `_`, which is like no other.
fn flatten(name: &str) -> Option<String> {
    name.contains(['.', '_']).then(|| name.replace('.', "_"))
}

/// All partitions, in the order of the image.
pub(crate) fn all_partitions(image: &MetadataImage) -> impl Iterator<Item = FoundPartition<'_>> {
    WorkCount::ScannedPartitions.add(image.partition_count as usize);

    image.topics.values().flat_map(|topic| {
        topic.partitions.iter().map(move |(&index, partition)| FoundPartition {
            topic,
            index,
            partition,
        })
    })
}

/// The brokers that a partition names, each once. Our decisions name only replicas, but nothing
/// checks that in the records of another controller.
fn brokers_of(partition: &PartitionRegistration) -> Vec<NodeId> {
    let replicas = partition.replicas.iter().copied();

    let mut brokers = Vec::with_capacity(partition.replicas.len());
    for broker in replicas.chain(partition.complete_replicas()).chain(partition.leader) {
        if !brokers.contains(&broker) {
            brokers.push(broker);
        }
    }
    brokers
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::Rng;

    const BROKERS: usize = 5;

    /// Deletes a topic, or sets one of its partitions.
    fn change(image: &mut MetadataImage, rng: &mut Rng) {
        let id = TopicId([rng.below(4) as u8; 16]);
        let known = image.topics.remove(&id);
        if rng.below(8) == 0 {
            return;
        }

        let empty = || Topic { id, name: id.to_string().into(), partitions: CowMap::default() };
        let mut topic = known.map_or_else(empty, Arc::unwrap_or_clone);
        let replicas = (0..2).map(|_| NodeId(rng.below(BROKERS) as i32)).collect();
        let partition = PartitionRegistration { replicas, ..PartitionRegistration::default() };
        topic.set_partition(rng.below(6) as i32, partition);
        image.topics.insert(id, Arc::new(topic));
    }

    #[test]
    fn the_index_finds_what_a_scan_finds_after_any_changes() {
        let place = |found: FoundPartition<'_>| (found.topic.id, found.index);
        let mut rng = Rng::new(1);
        let mut image = MetadataImage::default();
        let mut index = TopicIndex::default();

        for _ in 0..1000 {
            (0..rng.below(5)).for_each(|_| change(&mut image, &mut rng));
            index.follow(&image);

            let brokers = [(); 2].map(|()| NodeId(rng.below(BROKERS) as i32));
            let scanned = all_partitions(&image)
                .filter(|found| brokers.iter().any(|id| found.partition.replicas.contains(id)));
            assert_eq!(
                Vec::from_iter(index.partitions_of(brokers).map(place)),
                Vec::from_iter(scanned.map(place))
            );
        }
    }
}
