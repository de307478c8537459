//! The computation of target assignments. It works on a copy of what the assignor reads, so it needs no lock.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::coordinator::group::consumer::ConsumerGroup;
use crate::coordinator::group::consumer::assignor::{Assignor, Subscriber, TopicSizes};
use crate::coordinator::group::consumer::reconcile::PartitionSet;
use crate::coordinator::group::consumer::settings::GroupSettings;
use crate::coordinator::group::consumer::subscriptions::Subscription;
use crate::metadata::image::MetadataImage;
use crate::protocol::messages::consumer_group_regular_expression_value::ConsumerGroupRegularExpressionValue as Resolved;
use crate::protocol::wire::Text;

/// Up to these sizes an assignment takes less time than its hand-over to another thread and the next heartbeat.
const INLINE_MEMBERS_MAX: usize = 3;
const INLINE_PARTITIONS_MAX: usize = 500;

pub(super) struct AssignmentInput {
    assignor: Assignor,
    classes: Vec<(Arc<Subscription>, Option<Arc<Resolved>>)>,
    members: Vec<InputMember>,
}

struct InputMember {
    id: Text,
    instance: Option<Text>,
    has_target: bool,
    subscriber: Subscriber,
}

/// A target that differs from the last one.
pub(super) struct NewTarget {
    pub member_id: Text,
    pub instance: Option<Text>,
    pub partitions: PartitionSet,
}

impl ConsumerGroup {
    /// Many members that come together are waited for, unless nobody has a target.
    pub(super) fn is_assignment_due(&self, settings: &GroupSettings, now_ms: i64) -> bool {
        let waits_until = self.assigned_at_ms.saturating_add(settings.assignment_interval_ms);
        let is_early = (self.assigned_at_ms..waits_until).contains(&now_ms);
        self.epoch > self.assignment_epoch && (!is_early || self.targets.is_empty())
    }

    /// Whether a request may compute the assignment itself.
    pub(super) fn is_small(&mut self, image: &MetadataImage) -> bool {
        self.members.len() <= INLINE_MEMBERS_MAX
            && self.subscriptions.summary(image).partitions <= INLINE_PARTITIONS_MAX
    }

    pub(super) fn assignment_input(&self, default: Assignor) -> AssignmentInput {
        let (mut classes, mut members) = (Vec::new(), Vec::with_capacity(self.members.len()));
        // Equal subscriptions are shared, so their addresses tell them apart.
        let mut class_of: BTreeMap<*const Subscription, usize> = BTreeMap::new();
        for (id, member) in &self.members {
            let subscription = &member.subscription;
            let class = *class_of.entry(Arc::as_ptr(subscription)).or_insert_with(|| {
                let resolved = self.subscriptions.resolved_for(subscription).cloned();
                classes.push((subscription.clone(), resolved));
                classes.len() - 1
            });
            let target = self.targets.get(id);
            let previous = target.into_iter().flatten().copied().collect();
            members.push(InputMember {
                id: id.clone(),
                instance: member.about.instance_id.clone(),
                has_target: target.is_some(),
                subscriber: Subscriber { class, previous },
            });
        }
        AssignmentInput { assignor: self.assignor(default), classes, members }
    }
}

impl AssignmentInput {
    pub fn assign(mut self, image: &MetadataImage) -> Vec<NewTarget> {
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
        let assigned = self.assignor.assign(&classes, &subscribers);
        let all = self.members.into_iter().zip(subscribers).zip(assigned);
        let changed = all.filter_map(|((member, subscriber), partitions)| {
            let is_same = member.has_target && partitions.iter().eq(&subscriber.previous);
            let InputMember { id: member_id, instance, .. } = member;
            (!is_same).then_some(NewTarget { member_id, instance, partitions })
        });
        changed.collect()
    }
}
