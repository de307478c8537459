//! Requests of operators: list, describe and delete groups.

use std::collections::BTreeMap;

use ottla_base::types::TopicIdPartition;
use ottla_base::types::client_key::ClientKey;
use ottla_client::group::assignor::decode_assignment;
use ottla_client::group::tasks::Inputs;
use ottla_metadata::image::MetadataImage;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::consumer_group_describe_response;
use ottla_protocol::messages::describe_groups_response::DescribedGroup;
use ottla_protocol::messages::list_groups_response::ListedGroup;
use ottla_protocol::wire::Text;

use crate::group::classic::{CONSUMER, State};
use crate::group::consumer::assignor::Assignor;
use crate::group::kind::GroupKind;
use crate::group::{Group, GroupContext, GroupError, Groups};
use crate::notice::Notice;
use crate::runtime::WriteError;

/// The state in descriptions of groups that do not exist.
const DEAD: &str = "Dead";
/// Since this version, a group that does not exist is an error.
const GROUP_NOT_FOUND_SINCE: i16 = 6;

impl Groups {
    pub fn get(&self, id: &str) -> Option<&Group> {
        self.groups.get(id)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Group> {
        self.groups.values()
    }

    /// The partitions whose offsets the members of a group commit, each with its member's client if that is known.
    pub fn assigned_partitions(
        &self,
        group: &Group,
        image: &MetadataImage,
    ) -> BTreeMap<TopicIdPartition, Option<ClientKey>> {
        let mut all = BTreeMap::new();
        match &group.kind {
            GroupKind::Classic(classic) if classic.has_consumers() => {
                for member in classic.members.values() {
                    let client = Some(ClientKey::new(&member.client_host, &member.client_id));
                    for (name, indexes) in decode_assignment(&member.assignment).unwrap_or_default()
                    {
                        let Some(topic) = image.topic(&name) else { continue };
                        all.extend(indexes.iter().map(|&index| ((topic.id, index as i32), client)));
                    }
                }
            }
            GroupKind::Consumer(consumer) => {
                for member in consumer.members.values() {
                    let client =
                        Some(ClientKey::new(&member.about.client_host, &member.about.client_id));
                    all.extend(
                        member.current.assigned.keys().map(|&partition| (partition, client)),
                    );
                }
            }
            // Its tasks cover all partitions of its input topics.
            GroupKind::Streams(_) if !group.is_empty() => {
                let described = self.describe_streams(&group.id, false, image).unwrap_or_default();
                for name in Inputs::of(&described).topics() {
                    let Some(topic) = image.topic(&name) else { continue };
                    all.extend((0..topic.partition_count()).map(|index| ((topic.id, index), None)));
                }
            }
            GroupKind::Classic(_) | GroupKind::Streams(_) | GroupKind::Share(_) => {}
        }

        // The leader of a classic group may assign anything.
        all.retain(|&(topic, index), _| image.partition(topic, index).is_some());
        all
    }

    /// Lists the groups in one of `states` and with one of `types`. An empty list stands for all.
    pub fn list(&self, states: &[Text], types: &[Text]) -> Vec<ListedGroup> {
        let is_among = |wanted: &[Text], name: &str| {
            wanted.is_empty() || wanted.iter().any(|it| it.trim().eq_ignore_ascii_case(name))
        };
        let listed = self.groups.values().map(|group| {
            let (group_state, group_type) =
                (group.state_name().into(), Text::from(group.type_name()));
            let protocol_type = match group.classic() {
                Some(classic) => classic.protocol_type.clone().unwrap_or_default(),
                None => group_type.clone(),
            };
            ListedGroup { group_id: group.id.clone(), protocol_type, group_state, group_type }
        });
        let is_requested = |group: &ListedGroup| {
            is_among(types, &group.group_type) && is_among(states, &group.group_state)
        };
        listed.filter(is_requested).collect()
    }

    /// A consumer group, as ConsumerGroupDescribe tells it.
    pub fn describe_consumer(
        &self,
        id: &Text,
        image: &MetadataImage,
        assignor: Assignor,
    ) -> consumer_group_describe_response::DescribedGroup {
        let error = match self.kind_of(id) {
            Ok(GroupKind::Consumer(consumer)) => return consumer.describe(image, assignor),
            Ok(_) => GroupError::other_kind(id, CONSUMER),
            Err(missing) => missing,
        };
        consumer_group_describe_response::DescribedGroup {
            error_code: error.code.code(),
            error_message: Some(Text::from(error.message)),
            group_id: id.clone(),
            ..consumer_group_describe_response::DescribedGroup::default()
        }
    }

    pub fn describe(&self, id: &Text, version: i16) -> DescribedGroup {
        let Some(members) = self.groups.get(id).and_then(Group::classic) else {
            let is_error = version >= GROUP_NOT_FOUND_SINCE;
            let what = match self.groups.contains_key(id) {
                true => format!("Group {id} is not a classic group."),
                false => format!("Group {id} not found."),
            };
            let code = if is_error { ErrorCode::GroupIdNotFound } else { ErrorCode::None };
            return DescribedGroup {
                error_code: code.code(),
                error_message: is_error.then(|| Text::from(what)),
                group_id: id.clone(),
                group_state: Text::from(DEAD),
                ..DescribedGroup::default()
            };
        };
        let protocol = members.protocol.as_ref().filter(|_| members.state() == State::Stable);
        let described = members.members.iter();
        DescribedGroup {
            group_id: id.clone(),
            group_state: Text::from(members.state().name()),
            protocol_type: members.protocol_type.clone().unwrap_or_default(),
            protocol_data: protocol.cloned().unwrap_or_default(),
            members: described.map(|(id, member)| member.to_described(id, protocol)).collect(),
            ..DescribedGroup::default()
        }
    }

    /// Deletes an empty group with its offsets.
    pub fn on_delete(&mut self, id: &Text, ctx: &mut GroupContext<'_>) -> Result<(), ErrorCode> {
        let group = self.groups.get(id).ok_or(ErrorCode::GroupIdNotFound)?;
        if !group.is_empty() {
            return Err(ErrorCode::NonEmptyGroup);
        }
        // A member has come and gone since its state was deleted. The client repeats the request.
        if matches!(&group.kind, GroupKind::Share(share) if share.has_state()) {
            return Err(ErrorCode::CoordinatorNotAvailable);
        }
        self.delete_group(id, "an administrator deleted it", ctx).map_err(WriteError::code)
    }

    pub(super) fn delete_group(
        &mut self,
        id: &Text,
        why: &str,
        ctx: &mut GroupContext<'_>,
    ) -> Result<(), WriteError> {
        let Some(group) = self.groups.get(id) else { return Ok(()) };
        let offsets: Vec<(Text, i32)> = group.partitions().into_iter().collect();
        self.delete_offsets(id, &offsets, ctx)?;
        ctx.append(self.groups[id].deletion()?)?;
        self.groups.remove(id);
        ctx.report(Notice::GroupDeleted { group: id, why });
        Ok(())
    }
}
