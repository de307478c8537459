//! Heartbeats of members: by them they join, tell what they want and what they have, learn what they are
//! to have, and leave.

use std::sync::Arc;

use ottla_metadata::image::MetadataImage;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::consumer_group_heartbeat_request::ConsumerGroupHeartbeatRequest;
use ottla_protocol::messages::consumer_group_heartbeat_response::{
    Assignment, ConsumerGroupHeartbeatResponse, TopicPartitions,
};
use ottla_protocol::messages::consumer_group_member_metadata_value::ConsumerGroupMemberMetadataValue;
use ottla_protocol::wire::Text;

use crate::group::assigned::Protocol;
use crate::group::assigned::draft::Draft;
use crate::group::assigned::membership::{Accepted, HeartbeatClient, JOIN, LEAVE};
use crate::group::assigned::reconcile::{LEFT_FOR_A_WHILE, PartitionSet, by_topic, partition_set};
use crate::group::consumer::record::ConsumerRecord;
use crate::group::consumer::settings::ConsumerConfig;
use crate::group::consumer::{ConsumerGroup, Consumers, regex};
use crate::group::{GroupContext, GroupError};
use crate::runtime::Record;

/// From here on a client makes its member id itself.
const OWN_MEMBER_ID_SINCE: i16 = 1;

/// Whether a request makes sense by itself.
pub fn check(
    request: &ConsumerGroupHeartbeatRequest,
    version: i16,
    config: &ConsumerConfig,
) -> Result<(), GroupError> {
    let invalid = |what: &str| Err(GroupError::new(ErrorCode::InvalidRequest, what));
    let is_empty = |text: &Option<Text>| text.as_ref().is_some_and(|text| text.trim().is_empty());
    let (epoch, joins) = (request.member_epoch, request.member_epoch == JOIN);
    let has_names = request.subscribed_topic_names.is_some();
    if request.group_id.trim().is_empty() {
        invalid("GroupId can't be empty.")
    } else if is_empty(&request.instance_id) {
        invalid("InstanceId can't be empty.")
    } else if is_empty(&request.rack_id) {
        invalid("RackId can't be empty.")
    } else if (version >= OWN_MEMBER_ID_SINCE || !joins) && request.member_id.trim().is_empty() {
        invalid("MemberId can't be empty.")
    } else if joins && request.rebalance_timeout_ms == -1 {
        invalid("RebalanceTimeoutMs must be provided in first request.")
    } else if joins && request.topic_partitions.as_ref().is_none_or(|owned| !owned.is_empty()) {
        invalid("TopicPartitions must be empty when (re-)joining.")
    } else if joins && !has_names && request.subscribed_topic_regex.is_none() {
        invalid(
            "Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when \
             (re-)joining.",
        )
    } else if epoch == LEFT_FOR_A_WHILE && request.instance_id.is_none() {
        invalid("InstanceId can't be null.")
    } else if epoch < LEFT_FOR_A_WHILE {
        invalid("MemberEpoch is invalid.")
    } else {
        check_assignor(request.server_assignor.as_deref(), config)?;
        check_regex(request.subscribed_topic_regex.as_deref())
    }
}

fn check_assignor(requested: Option<&str>, config: &ConsumerConfig) -> Result<(), GroupError> {
    let names: Vec<&str> = config.assignors.iter().flatten().map(|it| it.name()).collect();
    match requested {
        Some(requested) if !names.contains(&requested) => {
            let names = names.join(", ");
            Err(GroupError::new(
                ErrorCode::UnsupportedAssignor,
                &format!(
                    "ServerAssignor {requested} is not supported. Supported assignors: {names}."
                ),
            ))
        }
        _ => Ok(()),
    }
}

fn check_regex(requested: Option<&str>) -> Result<(), GroupError> {
    // Most heartbeats have none, and it takes time to compile one.
    let Some(requested) = requested.filter(|regex| !regex.is_empty()) else { return Ok(()) };
    regex::check(requested).map_err(|why| {
        let what =
            format!("SubscribedTopicRegex `{requested}` is not a valid regular expression: {why}.");
        GroupError::new(ErrorCode::InvalidRegularExpression, &what)
    })
}

impl ConsumerGroup {
    /// A heartbeat of a member, or of who becomes one. `first`: records that go before those of the group.
    pub fn on_heartbeat(
        &mut self,
        request: &ConsumerGroupHeartbeatRequest,
        client: &HeartbeatClient,
        image: &Arc<MetadataImage>,
        first: Vec<Record>,
        ctx: &mut GroupContext<'_>,
    ) -> Result<ConsumerGroupHeartbeatResponse, GroupError> {
        let member_id = match request.member_id.is_empty() {
            true => client.new_member_id.clone(),
            false => self.shared_id(&request.member_id),
        };
        let topics = request.topic_partitions.as_ref();
        let owned =
            topics.map(|it| partition_set(it.iter().map(|it| (it.topic_id, &it.partitions))));

        let sender = (&member_id, request.instance_id.as_ref());
        let accepted = self.accept_heartbeat(sender, image, first, ctx, |draft, now_ms| {
            draft.heartbeat(&member_id, request, owned.as_ref(), client, now_ms)
        })?;
        Ok(self.respond(&member_id, request, owned.as_ref(), &accepted))
    }

    fn respond(
        &mut self,
        member_id: &Text,
        request: &ConsumerGroupHeartbeatRequest,
        owned: Option<&PartitionSet>,
        accepted: &Accepted,
    ) -> ConsumerGroupHeartbeatResponse {
        let current = &self.members[member_id].current;

        // librdkafka gives a heartbeat up after one interval, which is short while a group changes, and
        // does not ask for what it has missed. So responses repeat an assignment until it is confirmed.
        let unconfirmed = &mut self.kind.unconfirmed;
        let is_news = if owned.is_some_and(|owned| current.assigned.keys().eq(owned)) {
            unconfirmed.remove(member_id);
            accepted.has_new_assignment
        } else if accepted.has_new_assignment {
            unconfirmed.insert(member_id.clone());
            true
        } else {
            unconfirmed.contains(member_id)
        };

        // After an error a client sends everything, and wants to know everything.
        let is_full = request.rebalance_timeout_ms != -1
            && request.topic_partitions.is_some()
            && (request.subscribed_topic_names.is_some()
                || request.subscribed_topic_regex.is_some());
        let assignment = (is_full || is_news).then(|| {
            let topics = by_topic(current.assigned.keys()).into_iter();
            let topics =
                topics.map(|(topic_id, partitions)| TopicPartitions { topic_id, partitions });
            Assignment { topic_partitions: topics.collect() }
        });
        ConsumerGroupHeartbeatResponse {
            member_id: Some(member_id.clone()),
            member_epoch: current.epoch,
            heartbeat_interval_ms: accepted.interval_ms,
            assignment,
            ..ConsumerGroupHeartbeatResponse::default()
        }
    }
}

impl Draft<'_, Consumers> {
    fn heartbeat(
        &mut self,
        member_id: &Text,
        request: &ConsumerGroupHeartbeatRequest,
        owned: Option<&PartitionSet>,
        client: &HeartbeatClient,
        now_ms: i64,
    ) -> Result<(), GroupError> {
        self.admit(member_id, request.instance_id.as_ref(), request.member_epoch, owned)?;
        // A static member that joins is a new process, and inherits no option of the last one.
        let is_restart = request.member_epoch == JOIN && request.instance_id.is_some();
        let known = self.members.get(member_id).filter(|_| !is_restart);
        let is_changed = known.is_none_or(|known| may_change(&known.about, request, client)) && {
            let about = known.map_or_else(Consumers::empty_metadata, |known| known.metadata());
            self.update_member(member_id, updated(about, request, client))
        };
        self.update_epoch(is_changed);
        self.advance(member_id, owned, now_ms);
        Ok(())
    }

    /// True when the member wants other topics than before, or has another rank among the members.
    pub(super) fn update_member(
        &mut self,
        id: &Text,
        about: ConsumerGroupMemberMetadataValue,
    ) -> bool {
        let known = self.members.get(id);
        let before = known.map(|member| member.subscription.clone()).unwrap_or_default();
        let has_other_rank = known.is_some_and(|it| it.about.instance_id != about.instance_id);
        if known.is_none_or(|member| member.metadata() != about) {
            self.apply(ConsumerRecord::Member(id.clone(), Some(about)));
        }
        let is_same =
            self.kind.subscriptions.are_equivalent(&before, &self.members[id].subscription);
        self.forget_unused(&before);
        has_other_rank || !is_same
    }
}

/// Most heartbeats say nothing about their member.
fn may_change(
    about: &ConsumerGroupMemberMetadataValue,
    request: &ConsumerGroupHeartbeatRequest,
    client: &HeartbeatClient,
) -> bool {
    let texts = [
        &request.instance_id,
        &request.rack_id,
        &request.subscribed_topic_regex,
        &request.server_assignor,
    ];
    texts.iter().any(|text| text.is_some())
        || request.subscribed_topic_names.is_some()
        || request.rebalance_timeout_ms != -1
        || (&about.client_id, &about.client_host) != (&client.client_id, &client.client_host)
        || about.classic_member_metadata.is_some()
}

/// What a request leaves out stays as it was.
fn updated(
    about: ConsumerGroupMemberMetadataValue,
    request: &ConsumerGroupHeartbeatRequest,
    client: &HeartbeatClient,
) -> ConsumerGroupMemberMetadataValue {
    let mut topics = match &request.subscribed_topic_names {
        Some(names) => names.clone(),
        None => about.subscribed_topic_names,
    };
    topics.sort_unstable();
    topics.dedup();
    let regex = request.subscribed_topic_regex.clone().or(about.subscribed_topic_regex);
    ConsumerGroupMemberMetadataValue {
        instance_id: request.instance_id.clone().or(about.instance_id),
        rack_id: request.rack_id.clone().or(about.rack_id),
        client_id: client.client_id.clone(),
        client_host: client.client_host.clone(),
        subscribed_topic_names: topics,
        subscribed_topic_regex: Some(regex.unwrap_or_default()),
        rebalance_timeout_ms: match request.rebalance_timeout_ms {
            -1 => about.rebalance_timeout_ms,
            requested => requested,
        },
        server_assignor: request.server_assignor.clone().or(about.server_assignor),
        classic_member_metadata: None,
    }
}

/// Whether a request says that its sender goes.
pub fn leaves(request: &ConsumerGroupHeartbeatRequest) -> bool {
    request.member_epoch <= LEAVE
}
