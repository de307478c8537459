//! What operators see of a streams group.

use std::sync::Arc;

use ottla_metadata::image::MetadataImage;
use ottla_protocol::messages::streams_group_describe_response::{
    Assignment, DescribedGroup, Endpoint, KeyValue, Member, Subtopology, TaskIds, TaskOffset,
    TopicInfo, Topology,
};
use ottla_protocol::messages::streams_group_topology_value as stored;
use ottla_protocol::wire::Text;

use crate::group::assigned::Protocol;
use crate::group::kind::GroupKind;
use crate::group::streams::layout::Layout;
use crate::group::streams::task::{Role, Task, by_role};
use crate::group::streams::{Streams, StreamsGroup, assignor};
use crate::group::{GroupError, Groups};

/// The statuses of a topology's description.
const NOT_REQUESTED: i8 = 0;
const NOT_STORED: i8 = 1;
const AVAILABLE: i8 = 3;

impl Groups {
    pub fn describe_streams(
        &self,
        id: &str,
        with_description: bool,
        image: &MetadataImage,
    ) -> Result<DescribedGroup, GroupError> {
        let GroupKind::Streams(group) = self.kind_of(id)? else {
            return Err(GroupError::other_kind(id, Streams::NAME));
        };
        let (topology_description_status, topology_description) =
            match &group.kind.description.stored {
                _ if !with_description => (NOT_REQUESTED, None),
                None => (NOT_STORED, None),
                Some(stored) => (AVAILABLE, Some((**stored).clone())),
            };
        Ok(DescribedGroup {
            group_id: group.id.clone(),
            group_state: Text::from(group.state().name()),
            group_epoch: group.epoch,
            assignment_epoch: group.assignment_epoch,
            topology: group.describe_topology(image),
            members: group.members.keys().map(|id| group.describe_member(id)).collect(),
            topology_description,
            topology_description_status,
            assignor_name: Some(Text::from(assignor::NAME)),
            ..DescribedGroup::default()
        })
    }
}

impl StreamsGroup {
    /// With the numbers of partitions that were computed, once the group is ready.
    fn describe_topology(&self, image: &MetadataImage) -> Option<Topology> {
        let topology = self.kind.topology.as_ref()?;
        let layout =
            self.kind.layout().cloned().unwrap_or_else(|| Arc::new(Layout::new(topology, image)));
        let info = |topic: &stored::TopicInfo| {
            let count = layout.counts.get(&topic.name).filter(|_| layout.problem.is_none());
            let options = topic.topic_configs.iter().cloned();
            TopicInfo {
                name: topic.name.clone(),
                partitions: count.copied().unwrap_or(topic.partitions),
                replication_factor: topic.replication_factor,
                topic_configs: options
                    .map(|it| KeyValue { key: it.key, value: it.value })
                    .collect(),
            }
        };
        let subtopologies = topology.subtopologies().iter().map(|it| {
            let mut described = Subtopology {
                subtopology_id: it.subtopology_id.clone(),
                source_topics: it.source_topics.clone(),
                repartition_sink_topics: it.repartition_sink_topics.clone(),
                state_changelog_topics: it.state_changelog_topics.iter().map(info).collect(),
                repartition_source_topics: it.repartition_source_topics.iter().map(info).collect(),
            };
            described.source_topics.sort_unstable();
            described.repartition_sink_topics.sort_unstable();
            described
        });
        Some(Topology { epoch: topology.value.epoch, subtopologies: Some(subtopologies.collect()) })
    }

    fn describe_member(&self, id: &Text) -> Member {
        let (about, current) = (self.members[id].metadata(), &self.members[id].current);
        let offset = |((subtopology_id, partition), offset)| TaskOffset {
            subtopology_id,
            partition,
            offset,
        };
        let offsets = self.kind.task_offsets.get(id).cloned().unwrap_or_default();
        let [task_offsets, task_end_offsets] =
            offsets.map(|it| it.into_iter().map(offset).collect());
        let tags =
            about.client_tags.into_iter().map(|it| KeyValue { key: it.key, value: it.value });
        Member {
            member_id: id.clone(),
            member_epoch: current.epoch,
            instance_id: about.instance_id,
            rack_id: about.rack_id,
            client_id: about.client_id,
            client_host: about.client_host,
            topology_epoch: about.topology_epoch,
            process_id: about.process_id,
            user_endpoint: about.user_endpoint.map(|it| Endpoint { host: it.host, port: it.port }),
            client_tags: tags.collect(),
            task_offsets,
            task_end_offsets,
            assignment: assignment(current.assigned.keys()),
            target_assignment: assignment(self.targets.get(id).into_iter().flatten()),
            is_classic: false,
        }
    }
}

fn assignment<'a>(tasks: impl IntoIterator<Item = &'a (Role, Task)>) -> Assignment {
    let [active_tasks, standby_tasks, warmup_tasks] =
        by_role(tasks, |subtopology_id, partitions| TaskIds { subtopology_id, partitions });
    Assignment { active_tasks, standby_tasks, warmup_tasks }
}
