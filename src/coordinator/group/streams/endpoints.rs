//! Which partitions lie behind the endpoint of each member. Applications route their interactive queries by it.

use ottla_base::types::Offset;
use ottla_metadata::image::MetadataImage;
use ottla_protocol::messages::streams_group_heartbeat_response::{
    Endpoint, EndpointToPartitions, TopicPartition,
};
use ottla_protocol::wire::Text;

use crate::group::streams::StreamsGroup;
use crate::group::streams::task::by_role;
use crate::group::streams::topology::inputs;

impl StreamsGroup {
    pub(super) fn raise_endpoint_epoch(&mut self) {
        self.kind.endpoint_epoch = self.kind.endpoint_epoch.wrapping_add(1);
    }

    /// The epoch is not stored, but each step of it came with a record. So no member has seen this one.
    pub(in crate::group) fn restart_endpoint_epoch(&mut self, log_end: Offset) {
        self.kind.endpoint_epoch = log_end.0 as i32;
    }

    pub(super) fn endpoints(&self, image: &MetadataImage) -> Vec<EndpointToPartitions> {
        let endpoints = self.members.values().filter_map(|member| {
            let endpoint = member.about.user_endpoint.as_ref()?;
            let tasks = member.current.assigned.keys();
            let [active, standby, _] =
                by_role(tasks, |id, indexes| self.partitions_of(&id, &indexes, image));
            Some(EndpointToPartitions {
                user_endpoint: Endpoint { host: endpoint.host.clone(), port: endpoint.port },
                active_partitions: active.concat(),
                standby_partitions: standby.concat(),
            })
        });
        endpoints.collect()
    }

    /// An input topic may have fewer partitions than its subtopology has tasks.
    fn partitions_of(
        &self,
        subtopology: &Text,
        tasks: &[i32],
        image: &MetadataImage,
    ) -> Vec<TopicPartition> {
        let found = self
            .kind
            .topology
            .iter()
            .filter_map(|it| it.subtopologies().get(it.position(subtopology)?));
        let topics = found.flat_map(inputs).filter_map(|name| {
            let count = image.topic(name)?.partition_count();
            let partitions: Vec<i32> = tasks.iter().copied().take_while(|&it| it < count).collect();
            (!partitions.is_empty()).then(|| TopicPartition { topic: name.clone(), partitions })
        });
        topics.collect()
    }
}
