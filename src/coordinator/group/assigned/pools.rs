//! What the assignors of partitions read: the subscriptions and the last targets of the members.
//!
//! Members with the same subscription form a class, and topics with the same subscribers form a pool. So the
//! cost follows the members plus the partitions, and not their product.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_base::limits::steps;
use ottla_base::types::{TopicId, TopicIdPartition};
use ottla_metadata::image::MetadataImage;
use ottla_protocol::messages::consumer_group_regular_expression_value::ConsumerGroupRegularExpressionValue as Resolved;
use ottla_protocol::wire::Text;

use crate::group::assigned::reconcile::PartitionSet;
use crate::group::assigned::subscriptions::{Subscription, Subscriptions};
use crate::group::assigned::target::NewTarget;
use crate::group::assigned::{AssignedGroup, Protocol};

/// The topics of a subscription, each with its number of partitions.
pub type TopicSizes = BTreeMap<TopicId, i32>;

/// A member, as an assignor sees it.
#[derive(Clone, Debug, Default)]
pub struct Subscriber {
    /// The index of its subscription.
    pub class: usize,
    /// What the last assignment gave it.
    pub previous: Vec<TopicIdPartition>,
}

/// Topics with the same subscribers.
pub struct Pool {
    pub topics: Vec<(TopicId, i32)>,
    /// The indexes of the subscribers, in ascending order.
    pub members: Vec<usize>,
}

pub struct AssignmentInput {
    classes: Vec<(Arc<Subscription>, Option<Arc<Resolved>>)>,
    members: Vec<InputMember>,
}

struct InputMember {
    id: Text,
    instance: Option<Text>,
    has_target: bool,
    subscriber: Subscriber,
}

impl<P: Protocol<Unit = TopicIdPartition, Subscription = Arc<Subscription>>> AssignedGroup<P> {
    pub fn assignment_input(&self, subscriptions: &Subscriptions) -> AssignmentInput {
        let (mut classes, mut members) = (Vec::new(), Vec::with_capacity(self.members.len()));
        // Equal subscriptions are shared, so their addresses tell them apart.
        let mut class_of: BTreeMap<*const Subscription, usize> = BTreeMap::new();
        for (id, member) in &self.members {
            let subscription = &member.subscription;
            let class = *class_of.entry(Arc::as_ptr(subscription)).or_insert_with(|| {
                let resolved = subscriptions.resolved_for(subscription).cloned();
                classes.push((subscription.clone(), resolved));
                classes.len() - 1
            });
            let target = self.targets.get(id);
            let previous = target.into_iter().flatten().copied().collect();
            members.push(InputMember {
                id: id.clone(),
                instance: P::instance_id(&member.about).cloned(),
                has_target: target.is_some(),
                subscriber: Subscriber { class, previous },
            });
        }
        AssignmentInput { classes, members }
    }
}

impl AssignmentInput {
    pub fn assign(
        mut self,
        image: &MetadataImage,
        assignor: impl FnOnce(&[TopicSizes], &[Subscriber]) -> Vec<PartitionSet>,
    ) -> Vec<NewTarget<TopicIdPartition>> {
        let topic_sizes =
            |(subscription, resolved): &(Arc<Subscription>, Option<Arc<Resolved>>)| {
                let names =
                    subscription.names.iter().chain(resolved.iter().flat_map(|it| &it.topics));
                let topics = names.filter_map(|name| image.topic(name));
                topics.map(|topic| (topic.id, topic.partition_count())).collect()
            };
        let classes: Vec<TopicSizes> = self.classes.iter().map(topic_sizes).collect();
        // A static member has another member id after each restart, and must keep its rank.
        self.members.sort_by_cached_key(|it| (it.instance.is_none(), it.instance.clone()));
        let subscribers: Vec<Subscriber> =
            self.members.iter_mut().map(|it| std::mem::take(&mut it.subscriber)).collect();
        let assigned = assignor(&classes, &subscribers);
        let all = self.members.into_iter().zip(subscribers).zip(assigned);
        let changed = all.filter_map(|((member, subscriber), partitions)| {
            let is_same = member.has_target && partitions.iter().eq(&subscriber.previous);
            let InputMember { id: member_id, instance, .. } = member;
            (!is_same).then_some(NewTarget { member_id, instance, units: partitions })
        });
        changed.collect()
    }
}

pub fn pools(classes: &[TopicSizes], members: &[Subscriber]) -> Vec<Pool> {
    let mut class_members = vec![Vec::new(); classes.len()];
    for (index, member) in members.iter().enumerate() {
        class_members[member.class].push(index);
    }
    let mut topic_classes: BTreeMap<(TopicId, i32), Vec<usize>> = BTreeMap::new();
    for (class, topics) in classes.iter().enumerate() {
        for (&topic, &size) in topics.iter().filter(|_| !class_members[class].is_empty()) {
            steps::count();
            topic_classes.entry((topic, size)).or_default().push(class);
        }
    }
    let mut pools: BTreeMap<Vec<usize>, Vec<(TopicId, i32)>> = BTreeMap::new();
    for (topic, classes) in topic_classes {
        pools.entry(classes).or_default().push(topic);
    }
    let pool = |(classes, topics): (Vec<usize>, _)| {
        let members = classes.iter().flat_map(|&class| &class_members[class]);
        let mut members: Vec<usize> = members.copied().inspect(|_| steps::count()).collect();
        members.sort_unstable();
        Pool { topics, members }
    };
    pools.into_iter().map(pool).collect()
}
