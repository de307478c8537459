//! Estimates of the memory that groups take, and of what a request adds to it. The constants include the nodes of
//! the maps, which are mostly empty in a small group.

use ottla_protocol::messages::consumer_group_heartbeat_request::ConsumerGroupHeartbeatRequest;
use ottla_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use ottla_protocol::messages::offset_commit_request::OffsetCommitRequest;
use ottla_protocol::wire::Text;

use crate::group::classic::ClassicGroup;
use crate::group::kind::GroupKind;
use crate::group::member::Member;
use crate::group::offsets::Offsets;
use crate::group::{Group, GroupContext, Groups};
use crate::memory::Growth;
use crate::runtime::WriteError;

const GROUP_BYTES: usize = 1500;
/// For each topic in which a group has offsets.
const TOPIC_BYTES: usize = 1500;
/// A member id, with its session.
pub const MEMBER_BYTES: usize = 3000;
/// An offset, an assigned partition, a protocol, or a name in a subscription.
pub const ENTRY_BYTES: usize = 180;

pub fn of_names<'a>(names: impl IntoIterator<Item = &'a Text>) -> usize {
    names.into_iter().map(|name| ENTRY_BYTES + name.len()).sum()
}

pub fn of_protocols(protocols: &[JoinGroupRequestProtocol]) -> usize {
    protocols.iter().map(|it| ENTRY_BYTES + it.name.len() + it.metadata.len()).sum()
}

pub fn of_offsets(offsets: &Offsets) -> usize {
    TOPIC_BYTES * offsets.topics().count() + of_names(offsets.iter().map(|(.., it)| &it.metadata))
}

pub fn of_group(group: &Group) -> usize {
    let of_kind = match &group.kind {
        GroupKind::Classic(classic) => of_classic(classic),
        GroupKind::Consumer(consumer) => consumer.size_bytes(),
        GroupKind::Share(share) => share.size_bytes(),
        GroupKind::Streams(streams) => streams.size_bytes(),
    };
    let offsets = group.pending.all().chain([&group.offsets]);
    GROUP_BYTES + of_names([&group.id]) + of_kind + offsets.map(of_offsets).sum::<usize>()
}

fn of_classic(classic: &ClassicGroup) -> usize {
    let of_member = |it: &Member| {
        of_names(it.instance_id.iter().chain([&it.client_id]))
            + of_protocols(&it.protocols)
            + it.assignment.len()
    };
    let ids = classic.members.keys().chain(classic.pending_joins.keys());
    of_names(classic.subscribed.iter().flatten().chain(&classic.protocol_type))
        + ids.map(|id| MEMBER_BYTES + id.len()).sum::<usize>()
        + classic.members.values().map(of_member).sum::<usize>()
}

impl Groups {
    /// Reserves `bytes` for a group, and the group itself if it is new.
    pub(super) fn reserve(
        &self,
        id: &Text,
        bytes: usize,
        ctx: &mut GroupContext<'_>,
    ) -> Result<(), WriteError> {
        let is_new = !self.groups.contains_key(id);
        let bytes = bytes + if is_new { GROUP_BYTES + of_names([id]) } else { 0 };
        ctx.reserve(Growth { bytes, is_new })
    }
}

/// What a commit adds to `known`. Most replace an offset, and add nothing.
pub fn of_commit(request: &OffsetCommitRequest, known: Option<&Offsets>) -> usize {
    let mut bytes = 0;
    for topic in &request.topics {
        let mut is_new = true;
        for partition in &topic.partitions {
            let before = known.and_then(|it| it.get(&topic.name, partition.partition_index));
            let after =
                ENTRY_BYTES + partition.committed_metadata.as_ref().map_or(0, |it| it.len());
            bytes += after.saturating_sub(of_names(before.map(|it| &it.metadata)));
            is_new &= before.is_none();
        }
        bytes += if is_new { TOPIC_BYTES } else { 0 };
    }
    bytes
}

/// Most heartbeats leave out what has not changed, and add nothing. Assignments count from the next measurement on.
pub fn of_heartbeat(request: &ConsumerGroupHeartbeatRequest, client_id: &Text) -> usize {
    let subscription =
        request.subscribed_topic_names.iter().flatten().chain(&request.subscribed_topic_regex);
    let member =
        MEMBER_BYTES + of_names(request.instance_id.iter().chain([&request.member_id, client_id]));
    of_names(subscription.chain(&request.rack_id))
        + if request.member_epoch == 0 { member } else { 0 }
}
