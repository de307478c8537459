//! Which protocol a group speaks.
//!
//! The first member of the newer protocol turns a classic group of consumers into a consumer group, and
//! the last one that leaves turns it back. Members of the older protocol stay members meanwhile. An empty
//! group takes the protocol of its first member, whatever the policy says.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use ottla_base::types::cold::ColdCollect;
use ottla_metadata::image::MetadataImage;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::consumer_group_heartbeat_request::ConsumerGroupHeartbeatRequest;
use ottla_protocol::messages::consumer_group_heartbeat_response::ConsumerGroupHeartbeatResponse;
use ottla_protocol::messages::consumer_group_member_metadata_value::{
    ClassicMemberMetadata, ClassicProtocol, ConsumerGroupMemberMetadataValue,
};
use ottla_protocol::messages::consumer_protocol_assignment::ConsumerProtocolAssignment;
use ottla_protocol::messages::group_metadata_value::{GroupMetadataValue, MemberMetadata};
use ottla_protocol::wire::reader::Reader;
use ottla_protocol::wire::{Message, Text};

use crate::group::assigned::Protocol;
use crate::group::assigned::draft::Draft;
use crate::group::assigned::membership::HeartbeatClient;
use crate::group::assigned::reconcile::{CurrentAssignment, PartitionSet};
use crate::group::classic::{CONSUMER, ClassicGroup, State};
use crate::group::consumer::classic_member::{format_of, read_subscription};
use crate::group::consumer::heartbeat::leaves;
use crate::group::consumer::record::ConsumerRecord;
use crate::group::consumer::{ConsumerGroup, Consumers};
use crate::group::kind::GroupKind;
use crate::group::member::Member;
use crate::group::{GroupContext, GroupError, GroupTimer, Groups, record, size};
use crate::runtime::{Record, WriteError};

impl Groups {
    /// A heartbeat of the newer protocol.
    pub fn on_consumer_heartbeat(
        &mut self,
        request: &ConsumerGroupHeartbeatRequest,
        client: &HeartbeatClient,
        image: &Arc<MetadataImage>,
        ctx: &mut GroupContext<'_>,
    ) -> Result<ConsumerGroupHeartbeatResponse, GroupError> {
        let image = self.newest_image(image);
        let response = self.consumer_heartbeat(request, client, &image, ctx);
        self.after_member_event(&request.group_id, ctx);
        response
    }

    fn consumer_heartbeat(
        &mut self,
        request: &ConsumerGroupHeartbeatRequest,
        client: &HeartbeatClient,
        image: &Arc<MetadataImage>,
        ctx: &mut GroupContext<'_>,
    ) -> Result<ConsumerGroupHeartbeatResponse, GroupError> {
        let group_id = &request.group_id;
        if leaves(request) {
            let sender = (&request.member_id, request.instance_id.as_ref());
            self.find::<Consumers>(group_id)?.on_leave(sender, request.member_epoch, image, ctx)?;
            return Ok(ConsumerGroupHeartbeatResponse {
                member_id: Some(request.member_id.clone()),
                member_epoch: request.member_epoch,
                ..ConsumerGroupHeartbeatResponse::default()
            });
        }
        self.reserve(group_id, size::of_heartbeat(request, &client.client_id), ctx)?;
        let classic = match self.groups.get_mut(group_id).map(|group| &mut group.kind) {
            None => None,
            Some(GroupKind::Classic(classic)) => Some(&**classic),
            Some(GroupKind::Consumer(consumer)) => {
                return consumer.on_heartbeat(request, client, image, Vec::new(), ctx);
            }
            Some(_) => return Err(GroupError::other_kind(group_id, CONSUMER)),
        };
        if request.member_epoch != 0 {
            return Err(match classic {
                None => GroupError::not_found(&format!("Consumer group {group_id} not found.")),
                // The group may have become classic after this member's session ended. This error makes a
                // client join again, and GROUP_ID_NOT_FOUND would end it.
                Some(it) if it.has_consumers() && ctx.config.consumer.migration.upgrades => {
                    GroupError::unknown(&request.member_id, group_id)
                }
                Some(_) => GroupError::other_kind(group_id, CONSUMER),
            });
        }
        let (mut consumer, first) = match classic {
            None => (ConsumerGroup::new(group_id.detach()), Vec::new()),
            Some(classic) => upgraded(classic, image, ctx)?,
        };
        let response = consumer.on_heartbeat(request, client, image, first, ctx)?;
        self.install(consumer, image, ctx);
        Ok(response)
    }

    /// Follows each event of a member that the coordinator assigns to. This is the one place that makes a group with members
    /// classic again, so a downgrade that the log has refused is repeated with the next event.
    pub(in crate::group) fn after_member_event(
        &mut self,
        group_id: &str,
        ctx: &mut GroupContext<'_>,
    ) {
        let Some((consumer, image)) = self.consumer(group_id) else {
            return self.check_for_job(group_id, ctx);
        };
        let count = consumer.members.len();
        let downgrades = ctx.config.consumer.migration.downgrades
            && consumer.kind.classic_count == count
            && (1..=ctx.config.size_max).contains(&count);
        if !downgrades || self.make_classic(group_id, &image, ctx).is_err() {
            self.check_for_job(group_id, ctx);
        }
    }

    /// Replaces a consumer group by a classic one with the same members and offsets.
    pub(in crate::group) fn make_classic(
        &mut self,
        group_id: &str,
        image: &MetadataImage,
        ctx: &mut GroupContext<'_>,
    ) -> Result<(), WriteError> {
        let group = self.groups.get_mut(group_id).expect("the caller has found it");
        let consumer = Consumers::of(&mut group.kind).expect("it is a consumer group");
        let value = consumer.to_classic(image, ctx.wall_ms);
        let mut records = consumer.deletion()?;
        records.push(record::group(&group.id, &value)?);
        ctx.append(records)?;
        consumer.end_sessions(&Vec::from_iter(consumer.alarms.keys().cloned()), ctx);
        let mut classic = ClassicGroup::from_record(group.id.clone(), value);
        classic.on_loaded(ctx);
        group.kind = GroupKind::Classic(Box::new(classic));
        Ok(())
    }
}

/// A consumer group in the place of a classic one, and the records that say so.
fn upgraded(
    classic: &ClassicGroup,
    image: &Arc<MetadataImage>,
    ctx: &GroupContext<'_>,
) -> Result<(ConsumerGroup, Vec<Record>), GroupError> {
    let refused = |why: &str| {
        let id = &classic.id;
        let what = format!("Cannot upgrade classic group {id} to consumer group because {why}.");
        GroupError::not_found(&what)
    };
    let config = ctx.config.consumer;
    let mut group = ConsumerGroup::new(classic.id.clone());
    let mut records = vec![record::group_deletion(&classic.id).map_err(WriteError::from)?];
    if classic.is_empty() {
        return Ok((group, records));
    }
    if !config.migration.upgrades {
        return Err(refused("online upgrade is disabled"));
    }
    if !classic.has_consumers() {
        return Err(refused("the group does not use the consumer embedded protocol"));
    }
    if classic.members.len() > config.membership.size_max {
        return Err(refused("the group exceeds the consumer group maximum size"));
    }
    let mut draft = Draft::new(&mut group, image, ctx);
    for (id, member) in &classic.members {
        let about = about(member).ok_or_else(|| refused("a subscription cannot be read"))?;
        draft.apply(ConsumerRecord::Member(id.clone(), Some(about)));
    }
    let epoch = classic.generation.max(1);
    // While a rebalance goes on, members may have nothing. Another hash than that of the topics makes
    // the next heartbeat assign anew, also when it only takes a static member's place.
    let metadata_hash = match classic.state() {
        State::Stable => draft.current_inputs(),
        _ => 0,
    };
    draft.apply(ConsumerRecord::Epoch(Some((epoch, metadata_hash))));
    let mut assigned = BTreeSet::new();
    for (id, member) in &classic.members {
        let target = read_assignment(&member.assignment, image).map_err(refused)?;
        // The leader of a classic group may assign as it likes.
        if !target.iter().all(|partition| assigned.insert(*partition)) {
            return Err(refused("a partition is assigned to several members"));
        }
        draft.apply(ConsumerRecord::Target(id.clone(), Some(target)));
    }
    draft.apply(ConsumerRecord::target_epoch(epoch, 0));
    for id in classic.members.keys() {
        let target = draft.targets[id].iter();
        let current = CurrentAssignment {
            epoch,
            previous_epoch: epoch,
            assigned: target.map(|partition| (*partition, epoch)).cold_collect(),
            ..CurrentAssignment::default()
        };
        draft.apply(ConsumerRecord::Current(id.clone(), Some(current)));
    }
    records.extend(draft.into_records().map_err(WriteError::from)?);
    Ok((group, records))
}

fn about(member: &Member) -> Option<ConsumerGroupMemberMetadataValue> {
    let subscription = read_subscription(&member.protocols.first()?.metadata)?;
    let protocols = member.protocols.iter().map(|protocol| ClassicProtocol {
        name: protocol.name.clone(),
        metadata: protocol.metadata.clone(),
    });
    let mut topics = subscription.topics;
    topics.sort_unstable();
    topics.dedup();
    Some(ConsumerGroupMemberMetadataValue {
        instance_id: member.instance_id.clone(),
        rack_id: subscription.rack_id,
        client_id: member.client_id.clone(),
        client_host: member.client_host.clone(),
        subscribed_topic_names: topics,
        subscribed_topic_regex: Some(Text::default()),
        rebalance_timeout_ms: member.rebalance_timeout_ms,
        server_assignor: None,
        classic_member_metadata: Some(ClassicMemberMetadata {
            session_timeout_ms: member.session_timeout_ms,
            supported_protocols: protocols.collect(),
        }),
    })
}

/// What the leader of a classic group gave a member, or why the coordinator cannot take over from that leader.
fn read_assignment(
    assignment: &Bytes,
    image: &MetadataImage,
) -> Result<PartitionSet, &'static str> {
    if assignment.is_empty() {
        return Ok(PartitionSet::new());
    }
    let read = format_of(assignment).and_then(|version| {
        let mut reader = Reader::new(assignment.slice(size_of::<i16>()..));
        ConsumerProtocolAssignment::decode(&mut reader, version).ok()
    });
    let read = read.ok_or("an assignment cannot be read")?;
    // The members of Kafka Streams, for example, cannot work without this data.
    if read.user_data.is_some_and(|data| !data.is_empty()) {
        return Err("an unsupported custom assignor is in use: switch to a default assignor first");
    }
    let topics = read.assigned_partitions.into_iter().filter_map(|assigned| {
        let topic = image.topic_ids.get(&*assigned.topic).copied()?;
        Some(assigned.partitions.into_iter().map(move |index| (topic, index)))
    });
    Ok(topics.flatten().cold_collect())
}

impl ConsumerGroup {
    fn to_classic(&self, image: &MetadataImage, now_ms: i64) -> GroupMetadataValue {
        let members = self.members.iter().map(|(id, member)| {
            let about = member.about.clone();
            let session_timeout = member.session_timeout_ms() as i32;
            MemberMetadata {
                member_id: id.clone(),
                group_instance_id: about.instance_id,
                client_id: about.client_id,
                client_host: about.client_host,
                rebalance_timeout: about.rebalance_timeout_ms,
                session_timeout,
                subscription: member.protocol().metadata,
                assignment: member.assignment(image),
            }
        });
        let first = self.members.first_key_value();
        let generations = self.members.values().map(|member| member.current.epoch);
        GroupMetadataValue {
            protocol_type: Text::from(CONSUMER),
            // Members that are up to date hear of a rebalance, not that they are gone.
            generation: generations.max().unwrap_or(0),
            protocol: first.map(|(_, member)| member.protocol().name),
            // No member knows that it has to assign and to watch the topics. So whoever loads this must rebalance.
            leader: None,
            current_state_timestamp: now_ms,
            members: members.collect(),
        }
    }
}

impl ClassicGroup {
    /// Its members are members of another group now. Who waits joins again, and finds it.
    pub(in crate::group) fn end(&mut self, ctx: &mut GroupContext<'_>) {
        let ids: Vec<Text> =
            self.members.keys().chain(self.pending_joins.keys()).cloned().collect();
        for id in ids {
            let timer = GroupTimer::Session(self.id.clone(), id.clone());
            if let Some(mut alarm) = self.pending_joins.remove(&id) {
                alarm.clear(&timer, ctx);
            }
            let Some(mut member) = self.members.remove(&id) else { continue };
            member.session.clear(&timer, ctx);
            self.refuse_join(member.joining, &id, ErrorCode::RebalanceInProgress, ctx);
            self.refuse_sync(member.syncing, ErrorCode::RebalanceInProgress, ctx);
        }
        self.join_deadline.clear(&GroupTimer::Join(self.id.clone()), ctx);
        self.sync_deadline.clear(&GroupTimer::Sync(self.id.clone()), ctx);
    }
}
