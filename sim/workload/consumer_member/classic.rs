//! A member that speaks the older protocol: alone with others of its kind it may have to assign the
//! partitions, and among newer ones the coordinator does it for all.

use std::collections::BTreeMap;

use ottla::client::CallError;
use ottla::client::group::Assignment;
use ottla::client::group::assignor::{
    RANGE, Subscriber, assign_ranges, decode_assignment, decode_subscription, encode_assignment,
    encode_subscription,
};
use ottla::env::Env;
use ottla::protocol::api::ApiKey;
use ottla::protocol::error::ErrorCode;
use ottla::protocol::messages::heartbeat_request::HeartbeatRequest;
use ottla::protocol::messages::join_group_request::{JoinGroupRequest, JoinGroupRequestProtocol};
use ottla::protocol::messages::join_group_response::{JoinGroupResponse, JoinGroupResponseMember};
use ottla::protocol::messages::leave_group_request::{LeaveGroupRequest, MemberIdentity};
use ottla::protocol::messages::sync_group_request::{SyncGroupRequest, SyncGroupRequestAssignment};
use ottla::protocol::wire::Text;
use ottla::types::cold::ColdCollect;

use super::{GROUP, Member};
use crate::plan::consumer_members::SESSION_MS;

/// A response must come before its client gives up.
const REBALANCE_MS: i32 = 3000;

impl<E: Env> Member<'_, E> {
    pub(super) async fn join_classic(&mut self) -> Result<(), CallError> {
        let topic = self.topic().await?;
        // It gives everything up before it joins.
        self.owned.clear();
        self.workload.assignments().on_gone(self.name);
        let metadata = encode_subscription(std::slice::from_ref(&topic.name))?;
        let protocol = JoinGroupRequestProtocol { name: Text::from(RANGE), metadata };
        let request = JoinGroupRequest {
            group_id: Text::from(GROUP),
            session_timeout_ms: SESSION_MS as i32,
            rebalance_timeout_ms: REBALANCE_MS,
            member_id: self.id.clone(),
            group_instance_id: self.instance(),
            protocol_type: Text::from("consumer"),
            protocols: vec![protocol],
            ..JoinGroupRequest::default()
        };
        let joined = self.call(&request).await;
        if request.member_id.is_empty() {
            self.processes.on_join(&request.member_id, joined.as_ref().err());
        }
        let joined = joined?;
        if joined.error_code == ErrorCode::MemberIdRequired.code() {
            self.id = joined.member_id.detach();
            return Ok(());
        }
        self.on_error(ApiKey::JoinGroup, joined.error_code)?;
        self.id = joined.member_id.detach();
        let leads = joined.leader == joined.member_id && !joined.skip_assignment;
        let partitions = BTreeMap::from([(topic.name.clone(), topic.leaders.len() as u32)]);
        self.shared_out = leads.then_some(topic.leaders.len());
        if joined.skip_assignment {
            // A static leader that is back (KIP-814). The topic may have grown while it was away.
            self.shared_out = Some(self.workload.plan.topics[0].partitions as usize);
        }
        let sent = self.now();
        let request = SyncGroupRequest {
            group_id: Text::from(GROUP),
            generation_id: joined.generation_id,
            member_id: self.id.clone(),
            group_instance_id: self.instance(),
            protocol_type: joined.protocol_type.clone(),
            protocol_name: joined.protocol_name.clone(),
            assignments: if leads { share_out(&joined, &partitions)? } else { vec![] },
        };
        let synced = self.call(&request).await?;
        self.on_error(ApiKey::SyncGroup, synced.error_code)?;
        let assigned: Assignment = decode_assignment(&synced.assignment)?;
        let partitions = assigned.get(&topic.name).into_iter().flatten();
        let assigned = partitions.map(|&partition| (topic.id, partition as i32)).cold_collect();
        self.epoch = Some(joined.generation_id);
        self.workload.note(self.name, format!("has {assigned:?} in {}", joined.generation_id));
        self.on_assigned(Some(assigned), sent, REBALANCE_MS as u64);
        Ok(())
    }

    pub(super) async fn beat_classic(&mut self, generation: i32) -> Result<(), CallError> {
        let request = HeartbeatRequest {
            group_id: Text::from(GROUP),
            generation_id: generation,
            member_id: self.id.clone(),
            group_instance_id: self.instance(),
        };
        let response = self.call(&request).await?;
        // Success does not show that it is still a member: a coordinator that is loading says so to anybody.
        self.on_error(ApiKey::Heartbeat, response.error_code)
    }

    pub(super) async fn leave_classic(&mut self) -> Result<(), CallError> {
        let member = MemberIdentity {
            member_id: self.id.clone(),
            group_instance_id: self.instance(),
            reason: None,
        };
        let request = LeaveGroupRequest {
            group_id: Text::from(GROUP),
            members: vec![member],
            ..LeaveGroupRequest::default()
        };
        self.call(&request).await.map(drop)
    }
}

/// As the leader of a group without newer members.
fn share_out(
    joined: &JoinGroupResponse,
    partitions: &BTreeMap<String, u32>,
) -> Result<Vec<SyncGroupRequestAssignment>, CallError> {
    let subscriber = |member: &JoinGroupResponseMember| {
        Ok(Subscriber {
            member_id: member.member_id.clone(),
            instance_id: member.group_instance_id.clone(),
            topics: decode_subscription(&member.metadata)?,
        })
    };
    let members: Result<Vec<Subscriber>, CallError> =
        joined.members.iter().map(subscriber).collect();
    let assigned = assign_ranges(&members?, partitions).into_iter();
    let assigned = assigned.map(|(member_id, assignment)| {
        let assignment = encode_assignment(&assignment)?;
        Ok(SyncGroupRequestAssignment { member_id, assignment })
    });
    assigned.collect()
}
