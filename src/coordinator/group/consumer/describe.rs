//! What operators see of a consumer group.

use ottla_base::types::TopicIdPartition;
use ottla_metadata::image::MetadataImage;
use ottla_protocol::messages::consumer_group_describe_response::{
    Assignment, DescribedGroup, Member, TopicPartitions,
};
use ottla_protocol::wire::Text;

use crate::group::assigned::reconcile::by_topic;
use crate::group::consumer::ConsumerGroup;
use crate::group::consumer::assignor::Assignor;

const CLASSIC_MEMBER: i8 = 0;
const CONSUMER_MEMBER: i8 = 1;

impl ConsumerGroup {
    pub fn describe(&self, image: &MetadataImage, default: Assignor) -> DescribedGroup {
        let members = self.members.iter().map(|(id, member)| {
            let (about, is_classic) = (member.metadata(), member.is_classic());
            let target = self.targets.get(id).into_iter().flatten();
            Member {
                member_id: id.clone(),
                instance_id: about.instance_id,
                rack_id: about.rack_id,
                member_epoch: member.current.epoch,
                client_id: about.client_id,
                client_host: about.client_host,
                subscribed_topic_names: about.subscribed_topic_names,
                subscribed_topic_regex: Some(about.subscribed_topic_regex.unwrap_or_default()),
                assignment: described(member.current.held(), image),
                target_assignment: described(target, image),
                member_type: if is_classic { CLASSIC_MEMBER } else { CONSUMER_MEMBER },
            }
        });
        DescribedGroup {
            group_id: self.id.clone(),
            group_state: Text::from(self.state().name()),
            group_epoch: self.epoch,
            assignment_epoch: self.assignment_epoch,
            assignor_name: Text::from(self.assignor(default).name()),
            members: members.collect(),
            ..DescribedGroup::default()
        }
    }
}

/// Topics that were deleted have no name any more, and are left out.
fn described<'a>(
    partitions: impl IntoIterator<Item = &'a TopicIdPartition>,
    image: &MetadataImage,
) -> Assignment {
    let topics = by_topic(partitions).into_iter().filter_map(|(topic_id, mut partitions)| {
        let topic_name = Text::new(&image.topic_by_id(topic_id)?.name);
        partitions.sort_unstable();
        Some(TopicPartitions { topic_id, topic_name, partitions })
    });
    Assignment { topic_partitions: topics.collect() }
}
