//! Heartbeats of the members of a share group.

use std::sync::Arc;

use ottla_metadata::image::MetadataImage;
use ottla_protocol::messages::share_group_heartbeat_request::ShareGroupHeartbeatRequest as Request;
use ottla_protocol::messages::share_group_heartbeat_response::{
    Assignment, ShareGroupHeartbeatResponse as Response, TopicPartitions,
};
use ottla_protocol::messages::share_group_member_metadata_value::ShareGroupMemberMetadataValue as Metadata;

use crate::group::assigned::Protocol;
use crate::group::assigned::change::Change;
use crate::group::assigned::membership::{HeartbeatClient, JOIN, LEAVE};
use crate::group::assigned::reconcile::{PartitionSet, by_topic};
use crate::group::assigned::subscriptions::Subscription;
use crate::group::share::{Share, ShareGroup};
use crate::group::{GroupContext, GroupError, Groups, size};

/// A UUID with hyphens. ShareFetch takes no longer one.
const MEMBER_ID_CHARS_MAX: usize = 36;

/// Whether a request makes sense by itself.
pub fn check(request: &Request) -> Result<(), GroupError> {
    let has_no_topics = request.subscribed_topic_names.as_ref().is_none_or(Vec::is_empty);
    GroupError::first_of(&[
        (request.member_id.trim().is_empty(), "MemberId can't be empty."),
        (request.member_id.chars().count() > MEMBER_ID_CHARS_MAX, "MemberId is too long."),
        (request.group_id.trim().is_empty(), "GroupId can't be empty."),
        (request.rack_id.as_ref().is_some_and(|it| it.trim().is_empty()), "RackId can't be empty."),
        (request.member_epoch == JOIN && has_no_topics, "A join needs SubscribedTopicNames."),
        (request.member_epoch < LEAVE, "MemberEpoch is invalid."),
    ])
}

impl Groups {
    pub fn on_share_heartbeat(
        &mut self,
        request: &Request,
        client: &HeartbeatClient,
        image: &Arc<MetadataImage>,
        ctx: &mut GroupContext<'_>,
    ) -> Result<Response, GroupError> {
        let (id, image) = (&request.group_id, &self.newest_image(image));
        let response = if request.member_epoch == LEAVE {
            self.find::<Share>(id)?.on_leave((&request.member_id, None), LEAVE, image, ctx)?;
            let member_id = Some(request.member_id.clone());
            Response { member_id, member_epoch: LEAVE, ..Response::default() }
        } else if request.member_epoch == JOIN && !self.groups.contains_key(id) {
            self.reserve(id, growth(request, client), ctx)?;
            let mut group = ShareGroup::new(id.detach());
            let response = group.on_heartbeat(request, client, image, ctx)?;
            self.install(group, image, ctx);
            response
        } else {
            self.find::<Share>(id)?;
            self.reserve(id, growth(request, client), ctx)?;
            self.find::<Share>(id)?.on_heartbeat(request, client, image, ctx)?
        };
        self.check_for_job(id, ctx);
        self.check_share_state(id);
        Ok(response)
    }
}

fn growth(request: &Request, client: &HeartbeatClient) -> usize {
    let member = size::MEMBER_BYTES + size::of_names([&request.member_id, &client.client_id]);
    size::of_names(request.subscribed_topic_names.iter().flatten().chain(&request.rack_id))
        + if request.member_epoch == JOIN { member } else { 0 }
}

impl ShareGroup {
    fn on_heartbeat(
        &mut self,
        request: &Request,
        client: &HeartbeatClient,
        image: &Arc<MetadataImage>,
        ctx: &mut GroupContext<'_>,
    ) -> Result<Response, GroupError> {
        let id = &self.shared_id(&request.member_id);
        let has_missed_response =
            self.members.get(id).is_some_and(|it| it.current.epoch != request.member_epoch);
        // A client holds nothing that others would have to wait for.
        let owned = PartitionSet::new();
        let accepted =
            self.accept_heartbeat((id, None), image, Vec::new(), ctx, |draft, now_ms| {
                draft.admit(id, None, request.member_epoch, Some(&owned))?;
                let before =
                    draft.members.get(id).map_or_else(Share::empty_metadata, |it| it.metadata());
                let about = updated(&before, request, client);
                let is_changed = about.subscribed_topic_names != before.subscribed_topic_names;
                if about != before || !draft.members.contains_key(id) {
                    draft.apply(Change::Member(id.clone(), Some(about)));
                }
                draft.update_epoch(is_changed);
                draft.advance(id, Some(&owned), now_ms);
                Ok(())
            })?;
        let current = &self.members[id].current;
        // After an error a client sends its topics again, and may have missed an assignment.
        let is_news = accepted.has_new_assignment
            || has_missed_response
            || request.subscribed_topic_names.is_some();
        let assignment = is_news.then(|| {
            let topics = by_topic(current.assigned.keys()).into_iter();
            let topics =
                topics.map(|(topic_id, partitions)| TopicPartitions { topic_id, partitions });
            Assignment { topic_partitions: topics.collect() }
        });
        Ok(Response {
            member_id: Some(id.clone()),
            member_epoch: current.epoch,
            heartbeat_interval_ms: accepted.interval_ms,
            assignment,
            ..Response::default()
        })
    }
}

/// What a request leaves out stays as it was.
fn updated(before: &Metadata, request: &Request, client: &HeartbeatClient) -> Metadata {
    let names = request.subscribed_topic_names.as_ref().unwrap_or(&before.subscribed_topic_names);
    Metadata {
        rack_id: request.rack_id.clone().or(before.rack_id.clone()),
        client_id: client.client_id.clone(),
        client_host: client.client_host.clone(),
        subscribed_topic_names: Subscription::new(names.clone(), None).names,
    }
}
