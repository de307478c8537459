//! Whether each replica of a broker has been in its ISR since the start. A rolling update waits for that. Pure.
//!
//! A replica that has joined once is never waited for again: a broker that falls behind later must stay ready.

use ottla_admin::words::plural;
use ottla_base::types::{NodeId, Offset, TopicIdPartition};
use ottla_metadata::image::MetadataImage;
use ottla_metadata::topic::PartitionRegistration;

pub(crate) struct CatchUp {
    node: NodeId,
    /// The replicas that no image has shown in their ISR yet.
    behind: Vec<TopicIdPartition>,
    /// The end of the newest image, so that repeated probes cost nothing.
    checked: Option<Offset>,
    reason: Option<String>,
}

impl CatchUp {
    /// `image` must have the current registration of `node`. An older one has the ISRs of its previous run.
    pub(crate) fn new(node: NodeId, image: &MetadataImage) -> CatchUp {
        let mut behind = Vec::new();
        for topic in image.topics.values() {
            for (index, partition) in topic.partitions.iter() {
                if is_behind(node, partition) {
                    behind.push((topic.id, *index));
                }
            }
        }

        CatchUp { node, behind, checked: None, reason: None }
    }

    /// What the broker still waits for, if anything.
    pub(crate) fn on_image(&mut self, image: &MetadataImage) -> Option<String> {
        if self.checked.is_none_or(|checked| checked < image.provenance.end) {
            let node = self.node;
            self.behind.retain(|&(topic, index)| {
                image.partition(topic, index).is_some_and(|partition| is_behind(node, partition))
            });
            self.behind.shrink_to_fit();

            self.checked = Some(image.provenance.end);
            self.reason = self.describe(image);
        }

        self.reason.clone()
    }

    /// A partition without a leader is not waited for. Its leader may be the node that starts once this one is ready.
    fn describe(&self, image: &MetadataImage) -> Option<String> {
        let is_copied = |(id, index): &&TopicIdPartition| {
            image
                .partition(*id, *index)
                .is_some_and(|partition| partition.serving_leader().is_some())
        };

        // Anybody can read this answer, so it names no topic.
        let count = self.behind.iter().filter(is_copied).count();
        (count > 0)
            .then(|| format!("catching up: not in the ISR of {}", plural(count, "partition")))
    }
}

/// A replica that a reassignment adds is an extra copy, and may be throttled for hours.
fn is_behind(node: NodeId, partition: &PartitionRegistration) -> bool {
    partition.replicas.contains(&node)
        && !partition.isr.contains(&node)
        && !partition.adding_replicas.contains(&node)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use ottla_base::types::TopicId;
    use ottla_metadata::map::CowMap;
    use ottla_metadata::topic::Topic;

    use super::*;

    const OWN: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);

    fn with_isr(isr: &[NodeId]) -> PartitionRegistration {
        PartitionRegistration {
            replicas: vec![OTHER, OWN],
            isr: isr.to_vec(),
            leader: isr.first().copied(),
            ..PartitionRegistration::default()
        }
    }

    fn image(end: i64, partitions: Vec<PartitionRegistration>) -> MetadataImage {
        let id = TopicId([1; 16]);
        let mut topic = Topic { id, name: "orders".into(), partitions: CowMap::default() };
        for (index, partition) in (0..).zip(partitions) {
            topic.set_partition(index, partition);
        }

        let mut image = MetadataImage::default();
        image.topics.insert(id, Arc::new(topic));
        image.provenance.end = Offset(end);
        image
    }

    #[test]
    fn each_replica_is_waited_for_until_it_has_joined_once() {
        let restarted = image(1, vec![with_isr(&[OTHER]), with_isr(&[OTHER])]);
        let mut catch_up = CatchUp::new(OWN, &restarted);
        assert!(catch_up.on_image(&restarted).unwrap().ends_with("of 2 partitions"));

        let first_joined = image(2, vec![with_isr(&[OTHER, OWN]), with_isr(&[OTHER])]);
        assert!(catch_up.on_image(&first_joined).unwrap().ends_with("of 1 partition"));

        let first_fell_behind = image(3, vec![with_isr(&[OTHER]), with_isr(&[OTHER, OWN])]);
        assert_eq!(catch_up.on_image(&first_fell_behind), None);
    }

    #[test]
    fn a_partition_is_waited_for_only_while_it_exists_and_has_a_leader() {
        let cold = image(1, vec![with_isr(&[])]);
        let mut catch_up = CatchUp::new(OWN, &cold);

        assert_eq!(catch_up.on_image(&cold), None);
        assert!(catch_up.on_image(&image(2, vec![with_isr(&[OTHER])])).is_some());
        assert_eq!(catch_up.on_image(&image(3, vec![])), None);
    }

    #[test]
    fn a_replica_that_a_reassignment_adds_is_not_waited_for() {
        let added = PartitionRegistration { adding_replicas: vec![OWN], ..with_isr(&[OTHER]) };
        let moving = image(1, vec![added]);

        assert_eq!(CatchUp::new(OWN, &moving).on_image(&moving), None);
    }
}
