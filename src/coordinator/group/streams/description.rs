//! The description of a topology's processors, for operators (KIP-1331). It is kept in memory only, so a new
//! coordinator asks a member for it again.

use std::sync::Arc;

use ottla_base::types::Instant;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::streams_group_describe_response::{
    TopologyDescription, TopologyDescriptionGlobalStore, TopologyDescriptionNode,
    TopologyDescriptionSubtopology,
};
use ottla_protocol::messages::streams_group_topology_description_update_request::{
    self as request, StreamsGroupTopologyDescriptionUpdateRequest as Request,
};
use ottla_protocol::wire::Text;

use crate::group::streams::Streams;
use crate::group::{GroupContext, GroupError, Groups, size};
use crate::memory::Growth;

const BYTES_MAX: usize = 16 << 20;
/// The wait for a description that was requested. It doubles each time.
const WAIT_MS_MIN: u64 = 30_000;
const WAIT_MS_MAX: u64 = 3_600_000;

#[derive(Clone, Debug, Default)]
pub struct Description {
    pub(super) stored: Option<Arc<TopologyDescription>>,
    pub(super) size_bytes: usize,
    request_at: Option<Instant>,
    wait_ms: u64,
}

impl Description {
    /// With memory of its own.
    pub fn from_request(request: &Request) -> Result<Description, GroupError> {
        GroupError::first_of(&[
            (request.member_id.trim().is_empty(), "MemberId can't be empty."),
            (request.group_id.trim().is_empty(), "GroupId can't be empty."),
        ])?;
        let request::TopologyDescription { subtopologies, global_stores } =
            &request.topology_description;
        let nodes = subtopologies.iter().flat_map(|it| &it.nodes);
        let nodes = nodes.chain(global_stores.iter().flat_map(|it| [&it.source, &it.processor]));
        let names = nodes.flat_map(|it| {
            let lists = [&it.source_topics, &it.stores, &it.successors].into_iter().flatten();
            lists.chain(&it.sink_topic).chain([&it.name])
        });
        let size_bytes =
            size::of_names(names.chain(subtopologies.iter().map(|it| &it.subtopology_id)));
        if size_bytes > BYTES_MAX {
            return Err(failed(&format!(
                "The description takes more than {BYTES_MAX} bytes of memory."
            )));
        }
        let subtopologies = subtopologies.iter().map(|it| TopologyDescriptionSubtopology {
            subtopology_id: it.subtopology_id.detach(),
            nodes: it.nodes.iter().map(node).collect(),
        });
        let stores = global_stores.iter().map(|it| TopologyDescriptionGlobalStore {
            source: node(&it.source),
            processor: node(&it.processor),
        });
        let stored = TopologyDescription {
            subtopologies: subtopologies.collect(),
            global_stores: stores.collect(),
        };
        Ok(Description { stored: Some(Arc::new(stored)), size_bytes, ..Description::default() })
    }

    /// Whether the member that is answered now is to send it.
    pub(super) fn take_request(&mut self, ctx: &GroupContext<'_>) -> bool {
        let is_due = self.stored.is_none() && self.request_at <= Some(ctx.now);
        if is_due {
            self.wait_ms = (2 * self.wait_ms).clamp(WAIT_MS_MIN, WAIT_MS_MAX);
            self.request_at = Some(ctx.after_ms(self.wait_ms));
        }
        is_due
    }
}

impl Groups {
    pub fn on_topology_description(
        &mut self,
        request: &Request,
        description: Description,
        ctx: &mut GroupContext<'_>,
    ) -> Result<(), GroupError> {
        let group = self.find::<Streams>(&request.group_id)?;
        group.find(&request.member_id, None)?;
        let (sent, current) = (request.topology_epoch, group.kind.topology_epoch());
        if sent != current {
            return Err(GroupError::invalid(&format!(
                "The group has topology epoch {current}, not {sent}."
            )));
        }
        let bytes = description.size_bytes.saturating_sub(group.kind.description.size_bytes);
        // No application needs it to run, so it stays out of the room that is kept for existing groups.
        ctx.reserve(Growth { bytes, is_new: true }).map_err(|error| failed(&error.to_string()))?;
        group.kind.description = description;
        Ok(())
    }
}

fn failed(message: &str) -> GroupError {
    GroupError::new(ErrorCode::StreamsTopologyDescriptionUpdateFailed, message)
}

fn node(node: &request::TopologyDescriptionNode) -> TopologyDescriptionNode {
    TopologyDescriptionNode {
        name: node.name.detach(),
        node_type: node.node_type,
        source_topics: node.source_topics.iter().map(Text::detach).collect(),
        sink_topic: node.sink_topic.as_ref().map(Text::detach),
        stores: node.stores.iter().map(Text::detach).collect(),
        successors: node.successors.iter().map(Text::detach).collect(),
    }
}
