//! What operators see of a share group.

use ottla_base::types::TopicIdPartition;
use ottla_metadata::image::MetadataImage;
use ottla_protocol::messages::share_group_describe_response::{
    Assignment, DescribedGroup, Member, TopicPartitions,
};
use ottla_protocol::wire::Text;

use crate::group::assigned::Protocol;
use crate::group::assigned::reconcile::by_topic;
use crate::group::kind::GroupKind;
use crate::group::share::{Share, assignor};
use crate::group::{GroupError, Groups};

impl Groups {
    pub fn describe_share(
        &self,
        id: &str,
        image: &MetadataImage,
    ) -> Result<DescribedGroup, GroupError> {
        let GroupKind::Share(group) = self.kind_of(id)? else {
            return Err(GroupError::other_kind(id, Share::NAME));
        };
        let members = group.members.iter().map(|(id, member)| {
            let about = member.metadata();
            let topics = by_topic(member.current.held()).into_iter();
            let topics = topics.filter_map(|(topic_id, partitions)| {
                let topic_name = Text::new(&image.topic_by_id(topic_id)?.name);
                Some(TopicPartitions { topic_id, topic_name, partitions })
            });
            Member {
                member_id: id.clone(),
                rack_id: about.rack_id,
                member_epoch: member.current.epoch,
                client_id: about.client_id,
                client_host: about.client_host,
                subscribed_topic_names: about.subscribed_topic_names,
                assignment: Assignment { topic_partitions: topics.collect() },
            }
        });
        Ok(DescribedGroup {
            group_id: group.id.clone(),
            group_state: Text::from(group.state().name()),
            group_epoch: group.epoch,
            assignment_epoch: group.assignment_epoch,
            assignor_name: Text::from(assignor::NAME),
            members: members.collect(),
            ..DescribedGroup::default()
        })
    }

    /// The partitions for which a group has state at the share coordinators.
    pub fn share_partitions(&self, id: &str) -> Vec<TopicIdPartition> {
        match self.get(id).map(|group| &group.kind) {
            Some(GroupKind::Share(group)) => group.kind.topics.initialized().collect(),
            _ => Vec::new(),
        }
    }
}
