//! Handles members of a classic group between two rebalances: SyncGroup, heartbeats, LeaveGroup, and
//! sessions that end.

use std::collections::BTreeMap;

use bytes::Bytes;
use ottla_base::types::cold::ColdCollect;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::heartbeat_request::HeartbeatRequest;
use ottla_protocol::messages::leave_group_request::MemberIdentity;
use ottla_protocol::messages::leave_group_response::MemberResponse;
use ottla_protocol::messages::sync_group_request::SyncGroupRequest;
use ottla_protocol::messages::sync_group_response::SyncGroupResponse;
use ottla_protocol::wire::Text;

use crate::group::classic::{ClassicGroup, State};
use crate::group::{GroupContext, GroupResponse, GroupTimer};
use crate::memory::Growth;
use crate::notice::{LEFT, Notice, SESSION_EXPIRED};
use crate::runtime::RequestId;

impl ClassicGroup {
    pub fn on_sync(
        &mut self,
        request: &SyncGroupRequest,
        waiting: RequestId,
        ctx: &mut GroupContext<'_>,
    ) {
        if let Err(code) = self.check_sync(request) {
            return self.refuse_sync(Some(waiting), code, ctx);
        }
        let member_id = &request.member_id;
        self.pending_syncs.remove(member_id);
        let member = self.members.get_mut(member_id).expect("it was checked");
        if self.state == State::Stable {
            let assignment = member.assignment.clone();
            // A client counts its session from here, and its JoinGroup may have waited long for a commit.
            self.refresh(member_id, ctx);
            return ctx.respond(waiting, GroupResponse::Sync(self.synced(assignment)));
        }
        let before = member.syncing.replace(waiting);
        self.refuse_sync(before, ErrorCode::RebalanceInProgress, ctx);
        if self.is_leader(member_id) {
            self.assign(request, ctx);
        }
    }

    fn check_sync(&self, request: &SyncGroupRequest) -> Result<(), ErrorCode> {
        self.check_member(&request.member_id, request.group_instance_id.as_ref())?;
        let differs = |sent: &Option<Text>, known: &Option<Text>| {
            sent.as_ref().zip(known.as_ref()).is_some_and(|(sent, known)| sent != known)
        };
        if request.generation_id != self.generation {
            Err(ErrorCode::IllegalGeneration)
        } else if differs(&request.protocol_type, &self.protocol_type)
            || differs(&request.protocol_name, &self.protocol)
        {
            Err(ErrorCode::InconsistentGroupProtocol)
        } else if matches!(self.state, State::PreparingRebalance(_)) {
            Err(ErrorCode::RebalanceInProgress)
        } else {
            Ok(())
        }
    }

    /// Stores the assignments that the leader sent. Members without one get an empty assignment.
    fn assign(&mut self, request: &SyncGroupRequest, ctx: &mut GroupContext<'_>) {
        let assignments = request.assignments.iter();
        let mut assignments: BTreeMap<&Text, &Bytes> =
            assignments.map(|it| (&it.member_id, &it.assignment)).cold_collect();
        for (id, member) in &mut self.members {
            let assignment = assignments.remove(id);
            member.assignment = assignment.map_or_else(Bytes::new, |it| Bytes::copy_from_slice(it));
        }
        self.enter(State::Stable, ctx);
        let bytes = self.members.values().map(|member| member.assignment.len()).sum();
        let reserved = ctx.reserve(Growth { bytes, is_new: false });
        if let Err(error) = reserved.and_then(|()| self.store(ctx)) {
            self.state = State::CompletingRebalance;
            self.withdraw_assignment(error.code(), ctx);
            self.explain_rebalance(None, "the assignment could not be stored", ctx);
            return self.rebalance(ctx);
        }
        let (group, generation, members) = (&*self.id, self.generation, self.members.len());
        ctx.report(Notice::Stable { group, generation, members });
        for id in self.members.keys().cloned().collect::<Vec<Text>>() {
            let member = self.members.get_mut(&id).expect("it is one of them");
            let Some(waiting) = member.syncing.take() else { continue };
            let assignment = member.assignment.clone();
            ctx.respond(waiting, GroupResponse::Sync(self.synced(assignment)));
            self.refresh(&id, ctx);
        }
    }

    fn synced(&self, assignment: Bytes) -> SyncGroupResponse {
        SyncGroupResponse {
            protocol_type: self.protocol_type.clone(),
            protocol_name: self.protocol.clone(),
            assignment,
            ..SyncGroupResponse::default()
        }
    }

    pub fn on_heartbeat(
        &mut self,
        request: &HeartbeatRequest,
        ctx: &mut GroupContext<'_>,
    ) -> Result<(), ErrorCode> {
        self.check_member(&request.member_id, request.group_instance_id.as_ref())?;
        if request.generation_id != self.generation {
            return Err(ErrorCode::IllegalGeneration);
        }
        self.refresh(&request.member_id, ctx);
        match self.state {
            State::PreparingRebalance(_) => Err(ErrorCode::RebalanceInProgress),
            State::Empty | State::CompletingRebalance | State::Stable => Ok(()),
        }
    }

    /// Removes members. An administrator names static members only by their instance id.
    pub fn on_leave(
        &mut self,
        leaving: &[MemberIdentity],
        ctx: &mut GroupContext<'_>,
    ) -> Vec<MemberResponse> {
        let mut responses = Vec::with_capacity(leaving.len());
        for member in leaving {
            let found = self.find_leaving(member);
            if let Ok(id) = &found {
                self.remove(id, LEFT, ctx);
            }
            responses.push(MemberResponse {
                member_id: member.member_id.clone(),
                group_instance_id: member.group_instance_id.clone(),
                error_code: found.err().unwrap_or(ErrorCode::None).code(),
            });
        }
        if responses.iter().any(|member| member.error_code == ErrorCode::None.code()) {
            self.after_removal(ctx);
        }
        responses
    }

    fn find_leaving(&self, member: &MemberIdentity) -> Result<Text, ErrorCode> {
        let (id, instance) = (&member.member_id, member.group_instance_id.as_ref());
        if id.is_empty() {
            let named = instance.and_then(|instance| self.instances.get(instance));
            return named.cloned().ok_or(ErrorCode::UnknownMemberId);
        }
        if !self.pending_joins.contains_key(id) {
            self.check_member(id, instance)?;
        }
        Ok(id.clone())
    }

    pub(super) fn on_session_end(&mut self, id: &Text, ctx: &mut GroupContext<'_>) {
        let timer = GroupTimer::Session(self.id.clone(), id.clone());
        if let Some(alarm) = self.pending_joins.get_mut(id) {
            if alarm.is_due(timer, ctx) {
                self.remove(id, SESSION_EXPIRED, ctx);
                self.complete_join_if_ready(ctx);
            }
        } else if let Some(member) = self.members.get_mut(id)
            && member.session.is_due(timer, ctx)
            && !member.is_waiting()
        {
            self.remove(id, SESSION_EXPIRED, ctx);
            self.after_removal(ctx);
        }
    }

    fn after_removal(&mut self, ctx: &mut GroupContext<'_>) {
        match self.state {
            State::CompletingRebalance | State::Stable => {
                self.explain_rebalance(None, "a member was removed", ctx);
                self.rebalance(ctx);
            }
            State::PreparingRebalance(_) => self.complete_join_if_ready(ctx),
            State::Empty => {}
        }
    }

    /// Begins the sessions of a group that was read from the log.
    pub(super) fn on_loaded(&mut self, ctx: &mut GroupContext<'_>) {
        for id in self.members.keys().cloned().collect::<Vec<Text>>() {
            self.refresh(&id, ctx);
        }
        // A group that was a consumer group has no leader until its first rebalance has assigned.
        let is_downgraded = self.leader.is_none() && !self.members.is_empty();
        if is_downgraded || self.members.len() > ctx.config.size_max {
            let why =
                if is_downgraded { "it is classic again" } else { "it is above group.max.size" };
            self.explain_rebalance(None, why, ctx);
            self.rebalance(ctx);
        }
    }
}
