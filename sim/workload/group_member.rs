//! The classic group protocol, as `member` and `consumer_member` both speak it. They differ in how
//! they find the coordinator, what an error costs them, and how their leader assigns partitions.

use bytes::Bytes;
use ottla_client::CallError;
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::heartbeat_request::HeartbeatRequest;
use ottla_protocol::messages::join_group_request::{JoinGroupRequest, JoinGroupRequestProtocol};
use ottla_protocol::messages::join_group_response::JoinGroupResponse;
use ottla_protocol::messages::leave_group_request::{LeaveGroupRequest, MemberIdentity};
use ottla_protocol::messages::sync_group_request::{SyncGroupRequest, SyncGroupRequestAssignment};
use ottla_protocol::wire::{Request, Text};
use ottla_sim_invariants::fatal_errors::Instance;

pub trait GroupMember {
    const GROUP: &str;

    fn session_ms(&self) -> u64;

    /// The response to a JoinGroup must come before its client gives up.
    fn classic_rebalance_ms(&self) -> u64 {
        self.session_ms() / 2
    }

    /// The member id, which is empty until the coordinator has made one.
    fn member_id(&mut self) -> &mut Text;

    /// The `group.instance.id` of a static member.
    fn instance(&self) -> Option<Text>;

    fn processes(&mut self) -> &mut Instance;

    /// Sends a request to the coordinator of the group.
    async fn call<R: Request>(&mut self, request: &R) -> Result<R::Response, CallError>;

    /// Checks that an error has a cause, and gives up what the error takes from the member.
    fn on_error(&mut self, api: ApiKey, code: i16) -> Result<(), CallError>;

    /// Returns `None` if the member has only got its id, and must join again with it (KIP-394).
    async fn join_group(
        &mut self,
        protocol_type: Text,
        protocol: JoinGroupRequestProtocol,
    ) -> Result<Option<JoinGroupResponse>, CallError> {
        let request = JoinGroupRequest {
            group_id: Text::from(Self::GROUP),
            session_timeout_ms: self.session_ms() as i32,
            rebalance_timeout_ms: self.classic_rebalance_ms() as i32,
            member_id: self.member_id().clone(),
            group_instance_id: self.instance(),
            protocol_type,
            protocols: vec![protocol],
            ..JoinGroupRequest::default()
        };

        let joined = self.call(&request).await;
        if request.member_id.is_empty() {
            self.processes().on_join(&request.member_id, joined.as_ref().err());
        }
        let joined = joined?;

        if joined.error_code == ErrorCode::MemberIdRequired.code() {
            *self.member_id() = joined.member_id.detach();
            return Ok(None);
        }
        self.on_error(ApiKey::JoinGroup, joined.error_code)?;
        *self.member_id() = joined.member_id.detach();
        Ok(Some(joined))
    }

    /// Returns the member's own assignment. Only the leader has `assignments` to send.
    async fn sync_group(
        &mut self,
        joined: &JoinGroupResponse,
        assignments: Vec<SyncGroupRequestAssignment>,
    ) -> Result<Bytes, CallError> {
        let request = SyncGroupRequest {
            group_id: Text::from(Self::GROUP),
            generation_id: joined.generation_id,
            member_id: self.member_id().clone(),
            group_instance_id: self.instance(),
            protocol_type: joined.protocol_type.clone(),
            protocol_name: joined.protocol_name.clone(),
            assignments,
        };

        let synced = self.call(&request).await?;
        self.on_error(ApiKey::SyncGroup, synced.error_code)?;
        Ok(synced.assignment)
    }

    /// Success does not prove membership: a coordinator that is loading accepts any heartbeat.
    async fn classic_heartbeat(&mut self, generation: i32) -> Result<(), CallError> {
        let request = HeartbeatRequest {
            group_id: Text::from(Self::GROUP),
            generation_id: generation,
            member_id: self.member_id().clone(),
            group_instance_id: self.instance(),
        };

        let response = self.call(&request).await?;
        self.on_error(ApiKey::Heartbeat, response.error_code)
    }

    async fn leave_group(&mut self) -> Result<(), CallError> {
        let member = MemberIdentity {
            member_id: self.member_id().clone(),
            group_instance_id: self.instance(),
            reason: None,
        };
        let request = LeaveGroupRequest {
            group_id: Text::from(Self::GROUP),
            members: vec![member],
            ..LeaveGroupRequest::default()
        };

        self.call(&request).await.map(drop)
    }
}
