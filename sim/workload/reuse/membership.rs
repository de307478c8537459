//! One membership in a group of any kind: it joins, commits, may outlast a session by heartbeats,
//! and then leaves or falls silent.

use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_client::group::Committer;
use ottla_client::group::assignor::{RANGE, encode_subscription};
use ottla_client::{CallError, Topic, check_error_code};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::consumer_group_heartbeat_request::ConsumerGroupHeartbeatRequest;
use ottla_protocol::messages::heartbeat_request::HeartbeatRequest;
use ottla_protocol::messages::join_group_request::{JoinGroupRequest, JoinGroupRequestProtocol};
use ottla_protocol::messages::leave_group_request::{LeaveGroupRequest, MemberIdentity};
use ottla_protocol::messages::share_group_heartbeat_request::ShareGroupHeartbeatRequest;
use ottla_protocol::messages::streams_group_heartbeat_request::{
    StreamsGroupHeartbeatRequest, Subtopology, Topology,
};
use ottla_protocol::messages::sync_group_request::SyncGroupRequest;
use ottla_protocol::wire::Text;
use ottla_sim_invariants::Invariant;
use ottla_sim_invariants::causes::Standing;

use super::Reuser;

const JOIN: i32 = 0;
const LEAVE: i32 = -1;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    /// A consumer that assigns partitions to itself, and only commits.
    Standalone,
    Classic,
    Consumer,
    Streams,
    Share,
}

struct Member<'a> {
    kind: Kind,
    group: &'static str,
    topic: &'a Topic,
    committer: Committer,
}

impl<E: Env> Reuser<'_, E> {
    pub(super) async fn be_member(
        &mut self,
        group: &'static str,
        topic: &Topic,
    ) -> Result<(), CallError> {
        let kind = self.draw_kind();
        if kind == Kind::Standalone {
            let result = self.commit(group, &Committer::administrator(), topic).await;
            return self.clear_other_kind(group, result).await;
        }

        let number = self.next_number();
        let member_id = Text::from(format!("{}-{number}", self.name));
        let committer = Committer { member_id, generation: JOIN };
        let mut member = Member { kind, group, topic, committer };
        let joined = self.join(&mut member).await;
        self.clear_other_kind(group, joined).await?;

        if kind != Kind::Share {
            self.commit(group, &member.committer, topic).await?;
        }
        if self.prng.happens(0.15) {
            self.outlast_session(&mut member).await?;
        }
        if self.prng.happens(0.9) {
            member.committer.generation = LEAVE;
            self.beat(&mut member).await?;
        }
        Ok(())
    }

    fn draw_kind(&mut self) -> Kind {
        let plan = &self.workload.plan;
        let mut kinds = vec![Kind::Standalone, Kind::Classic, Kind::Consumer];
        kinds.extend(plan.has_newest_features().then_some(Kind::Streams));
        kinds.extend(plan.queue.is_some().then_some(Kind::Share));
        *self.prng.pick(&kinds)
    }

    /// If a group of another kind is in the way, the next life should find its name free.
    async fn clear_other_kind(
        &mut self,
        group: &'static str,
        result: Result<(), CallError>,
    ) -> Result<(), CallError> {
        if is_other_kind(&result) {
            self.delete_group(group).await?;
        }
        result
    }

    async fn join(&mut self, member: &mut Member<'_>) -> Result<(), CallError> {
        let result = match member.kind {
            Kind::Classic => self.join_classic(member).await,
            _ => self.beat(member).await,
        };
        let Member { kind, group, .. } = *member;
        self.workload.note(self.name, format!("joins {group} as {kind:?}: {result:?}"));

        let is_current = matches!(self.standing, Standing::Leader { .. });
        let known = self.groups.entry(group).or_default();
        if is_other_kind(&result) && known.is_deleted && !known.has_lost_change && is_current {
            let evidence =
                format!("{group} was deleted, and refuses a {kind:?} member: {result:?}");
            self.workload.broken(Invariant::ReusedNameStartsFresh, evidence);
        }
        known.is_deleted = false;
        known.has_lost_change |= result.is_err() && !is_other_kind(&result);
        result
    }

    async fn join_classic(&mut self, member: &mut Member<'_>) -> Result<(), CallError> {
        let session_ms = self.workload.plan.session_ms() as i32;
        let metadata = encode_subscription(std::slice::from_ref(&member.topic.name))?;
        let mut request = JoinGroupRequest {
            group_id: Text::from(member.group),
            session_timeout_ms: session_ms,
            rebalance_timeout_ms: session_ms,
            protocol_type: Text::from("consumer"),
            protocols: vec![JoinGroupRequestProtocol { name: Text::from(RANGE), metadata }],
            ..JoinGroupRequest::default()
        };
        let mut joined = self.call(member.group, &request).await?;
        if joined.error_code == ErrorCode::MemberIdRequired.code() {
            request.member_id = joined.member_id;
            joined = self.call(member.group, &request).await?;
        }
        check_error_code(joined.error_code)?;

        let request = SyncGroupRequest {
            group_id: Text::from(member.group),
            generation_id: joined.generation_id,
            member_id: joined.member_id.clone(),
            protocol_type: joined.protocol_type,
            protocol_name: joined.protocol_name,
            ..SyncGroupRequest::default()
        };
        member.committer =
            Committer { member_id: joined.member_id, generation: joined.generation_id };
        check_error_code(self.call(member.group, &request).await?.error_code)
    }

    /// Each heartbeat begins the session anew, and so does the next coordinator.
    async fn outlast_session(&mut self, member: &mut Member<'_>) -> Result<(), CallError> {
        let session = Duration::from_millis(self.workload.plan.session_ms());
        let mut refreshed = self.workload.elapsed();
        self.beat(member).await?;

        for _ in 0..2 {
            let was_current = matches!(self.standing, Standing::Leader { .. });
            self.client.env().clock().sleep(session * 6 / 10).await;
            let sent = self.workload.elapsed();
            let result = self.beat(member).await;

            // The coordinator's clock may be a twentieth too fast.
            let silence = self.workload.elapsed() - refreshed;
            let is_current = was_current && matches!(self.standing, Standing::Leader { .. });
            if let Err(CallError::ErrorResponse { code: ErrorCode::UnknownMemberId }) = result
                && is_current
                && silence < session * 9 / 10
            {
                let Member { kind, group, .. } = member;
                let evidence = format!("{group} has lost a {kind:?} member after {silence:?}");
                self.workload.broken(Invariant::ExpiresOnlyWhenDue, evidence);
            }
            result?;
            refreshed = sent;
        }
        Ok(())
    }

    /// A heartbeat. With the epochs `JOIN` and `LEAVE` the member joins or leaves.
    async fn beat(&mut self, member: &mut Member<'_>) -> Result<(), CallError> {
        let group = member.group;
        let session_ms = self.workload.plan.session_ms() as i32;
        let (error_code, epoch) = match member.kind {
            Kind::Standalone | Kind::Classic => return self.beat_classic(member).await,
            Kind::Consumer => {
                let response = self.call(group, &member.consumer_heartbeat(session_ms)).await?;
                (response.error_code, response.member_epoch)
            }
            Kind::Streams => {
                let response = self.call(group, &member.streams_heartbeat(session_ms)).await?;
                (response.error_code, response.member_epoch)
            }
            Kind::Share => {
                let response = self.call(group, &member.share_heartbeat()).await?;
                (response.error_code, response.member_epoch)
            }
        };

        check_error_code(error_code)?;
        member.committer.generation = epoch;
        Ok(())
    }

    async fn beat_classic(&mut self, member: &Member<'_>) -> Result<(), CallError> {
        let group_id = Text::from(member.group);
        let Committer { member_id, generation } = member.committer.clone();
        if generation == LEAVE {
            let members = vec![MemberIdentity { member_id, ..Default::default() }];
            let request = LeaveGroupRequest { group_id, members, ..Default::default() };
            return check_error_code(self.call(member.group, &request).await?.error_code);
        }

        let request = HeartbeatRequest {
            group_id,
            generation_id: generation,
            member_id,
            ..Default::default()
        };
        check_error_code(self.call(member.group, &request).await?.error_code)
    }
}

impl Member<'_> {
    /// A member names its topic only when it joins.
    fn subscription(&self) -> Option<Vec<Text>> {
        (self.committer.generation == JOIN).then(|| vec![Text::new(&self.topic.name)])
    }

    fn consumer_heartbeat(&self, rebalance_timeout_ms: i32) -> ConsumerGroupHeartbeatRequest {
        ConsumerGroupHeartbeatRequest {
            group_id: Text::from(self.group),
            member_id: self.committer.member_id.clone(),
            member_epoch: self.committer.generation,
            rebalance_timeout_ms,
            subscribed_topic_names: self.subscription(),
            topic_partitions: Some(vec![]),
            ..Default::default()
        }
    }

    fn streams_heartbeat(&self, rebalance_timeout_ms: i32) -> StreamsGroupHeartbeatRequest {
        let topology = self.subscription().map(|source_topics| {
            let part =
                Subtopology { subtopology_id: "0".into(), source_topics, ..Default::default() };
            Topology { epoch: 0, subtopologies: vec![part] }
        });
        StreamsGroupHeartbeatRequest {
            group_id: Text::from(self.group),
            member_id: self.committer.member_id.clone(),
            member_epoch: self.committer.generation,
            rebalance_timeout_ms,
            topology,
            active_tasks: Some(vec![]),
            standby_tasks: Some(vec![]),
            warmup_tasks: Some(vec![]),
            process_id: Some("process".into()),
            ..Default::default()
        }
    }

    fn share_heartbeat(&self) -> ShareGroupHeartbeatRequest {
        ShareGroupHeartbeatRequest {
            group_id: Text::from(self.group),
            member_id: self.committer.member_id.clone(),
            member_epoch: self.committer.generation,
            rack_id: None,
            subscribed_topic_names: self.subscription(),
        }
    }
}

/// A streams group with another topology refuses a member, too.
fn is_other_kind(result: &Result<(), CallError>) -> bool {
    matches!(
        result,
        Err(CallError::ErrorResponse {
            code: ErrorCode::GroupIdNotFound
                | ErrorCode::InconsistentGroupProtocol
                | ErrorCode::InvalidRequest
        })
    )
}
