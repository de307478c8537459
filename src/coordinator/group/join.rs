//! Handles JoinGroup of a classic group: checks the member, assigns its id, and decides whether the group
//! must rebalance.

use ottla_base::types::Uuid;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::join_group_request::JoinGroupRequest;
use ottla_protocol::messages::join_group_response::JoinGroupResponse;
use ottla_protocol::messages::sync_group_response::SyncGroupResponse;
use ottla_protocol::wire::Text;

use crate::group::classic::{ClassicGroup, State};
use crate::group::member::Member;
use crate::group::{GroupContext, GroupResponse, GroupTimer};
use crate::runtime::{Alarm, RequestId};

/// From here on a member must come back with the id that it was given (KIP-394).
pub const MEMBER_ID_REQUIRED_SINCE: i16 = 4;
/// A leader that came back is told that it need not assign.
const SKIP_ASSIGNMENT_SINCE: i16 = 9;
/// How long a new member may wait for its first response. It cannot send heartbeats without an id, so
/// nobody would notice if its client died.
const NEW_MEMBER_WAIT_MS: u64 = 5 * 60 * 1000;

/// The client that joins, as the broker sees it.
#[derive(Clone, Debug)]
pub struct Joiner {
    pub request: RequestId,
    pub version: i16,
    pub client_id: Text,
    pub client_host: Text,
    /// A random part for the id of a new member.
    pub unique: Uuid,
}

impl ClassicGroup {
    pub fn on_join(
        &mut self,
        request: &JoinGroupRequest,
        joiner: &Joiner,
        ctx: &mut GroupContext<'_>,
    ) {
        let refused = if !self.has_room_for(request, ctx.config.size_max) {
            self.remove(&request.member_id, "the group has reached group.max.size", ctx);
            self.complete_join_if_ready(ctx);
            Err((ErrorCode::GroupMaxSizeReached, Text::default()))
        } else if !self.supports(&request.protocol_type, &request.protocols) {
            Err((ErrorCode::InconsistentGroupProtocol, request.member_id.clone()))
        } else if request.member_id.is_empty() {
            self.join_new(request, joiner, ctx);
            Ok(())
        } else {
            self.rejoin(request, joiner, ctx);
            Ok(())
        };
        if let Err((code, member_id)) = refused {
            let error_code = code.code();
            let response =
                JoinGroupResponse { error_code, member_id, ..JoinGroupResponse::default() };
            ctx.respond(joiner.request, GroupResponse::Join(response));
        }
    }

    /// A static member keeps its place while it restarts, and takes that place when it comes back.
    fn has_room_for(&self, request: &JoinGroupRequest, size_max: usize) -> bool {
        let instance = request.group_instance_id.as_ref().and_then(|it| self.instances.get(it));
        let known = self.members.get(instance.unwrap_or(&request.member_id));
        match self.state {
            State::Empty => true,
            // If the group has more members than allowed, the last ones to join again are refused.
            State::PreparingRebalance(_) => {
                let has_place = |member: &Member| {
                    member.joining.is_some() || instance.is_none() && member.instance_id.is_some()
                };
                known.is_some_and(|known| known.joining.is_some())
                    || self.members.values().filter(|it| has_place(it)).count() < size_max
            }
            State::CompletingRebalance | State::Stable => {
                known.is_some() || self.members.len() < size_max
            }
        }
    }

    fn join_new(
        &mut self,
        request: &JoinGroupRequest,
        joiner: &Joiner,
        ctx: &mut GroupContext<'_>,
    ) {
        let instance = request.group_instance_id.as_ref();
        let name = instance.unwrap_or(&joiner.client_id);
        let member_id = Text::from(format!("{name}-{}", hyphenated(joiner.unique)));
        match instance {
            Some(instance) => match self.instances.get(instance).cloned() {
                Some(before) => self.replace(&before, member_id, request, joiner, ctx),
                None => self.add(member_id, request, joiner, ctx),
            },
            None if joiner.version >= MEMBER_ID_REQUIRED_SINCE => {
                let until = ctx.after_ms(request.session_timeout_ms.max(0) as u64);
                let mut alarm = Alarm::default();
                alarm.set(until, GroupTimer::Session(self.id.clone(), member_id.clone()), ctx);
                self.pending_joins.insert(member_id.clone(), alarm);
                let response = JoinGroupResponse {
                    error_code: ErrorCode::MemberIdRequired.code(),
                    member_id,
                    ..JoinGroupResponse::default()
                };
                ctx.respond(joiner.request, GroupResponse::Join(response));
            }
            None => self.add(member_id, request, joiner, ctx),
        }
    }

    fn rejoin(&mut self, request: &JoinGroupRequest, joiner: &Joiner, ctx: &mut GroupContext<'_>) {
        let (member_id, instance) = (&request.member_id, request.group_instance_id.as_ref());
        if instance.is_none() && self.pending_joins.contains_key(member_id) {
            return self.add(member_id.detach(), request, joiner, ctx);
        }
        if let Err(code) = self.check_member(member_id, instance) {
            let response = JoinGroupResponse {
                error_code: code.code(),
                member_id: member_id.clone(),
                protocol_name: None,
                ..JoinGroupResponse::default()
            };
            return ctx.respond(joiner.request, GroupResponse::Join(response));
        }
        let (is_leader, is_same) =
            (self.is_leader(member_id), self.members[member_id].matches(request));
        let needs_rebalance = match self.state {
            State::PreparingRebalance(_) => true,
            // The member may have missed the response to its last JoinGroup.
            State::CompletingRebalance => !is_same,
            // The leader joins again when its assignment would change, for example after new partitions.
            State::Stable => is_leader || !is_same,
            State::Empty => unreachable!("an empty group has no member"),
        };
        if needs_rebalance {
            let member = self.members.get_mut(member_id).expect("it was checked");
            member.update(request);
            let before = member.joining.replace(joiner.request);
            let member_id = member_id.detach();
            self.refuse_join(before, &member_id, ErrorCode::RebalanceInProgress, ctx);
            let why = if is_same { "the leader joined again" } else { "a subscription changed" };
            self.explain_rebalance(Some(&member_id), why, ctx);
            self.rebalance(ctx);
        } else {
            // A repetition: the member is in this generation.
            let response = self.joined(member_id, is_leader);
            ctx.respond(joiner.request, GroupResponse::Join(response));
        }
    }

    fn add(
        &mut self,
        member_id: Text,
        request: &JoinGroupRequest,
        joiner: &Joiner,
        ctx: &mut GroupContext<'_>,
    ) {
        let timer = GroupTimer::Session(self.id.clone(), member_id.clone());
        if let Some(mut alarm) = self.pending_joins.remove(&member_id) {
            alarm.clear(&timer, ctx);
        }
        if let State::PreparingRebalance(Some(delay)) = &mut self.state {
            delay.has_new_member = true;
        }
        if self.members.is_empty() {
            self.protocol_type = Some(request.protocol_type.detach());
        }
        let mut member =
            Member::new(request, joiner.client_id.detach(), joiner.client_host.detach());
        member.joining = Some(joiner.request);
        member.session.set(ctx.after_ms(NEW_MEMBER_WAIT_MS), timer, ctx);
        self.instances.extend(member.instance_id.clone().map(|it| (it, member_id.clone())));
        self.leader.get_or_insert_with(|| member_id.clone());
        self.explain_rebalance(Some(&member_id), "a member joined", ctx);
        let before = self.members.insert(member_id, member);
        assert!(before.is_none(), "an id is given out once");
        self.rebalance(ctx);
    }

    /// A static member restarted and no longer knows its member id `before`. It gets a new one, and
    /// a client that still uses the old one is fenced. The member keeps its assignment, unless the
    /// members would now vote for another protocol.
    fn replace(
        &mut self,
        before: &Text,
        member_id: Text,
        request: &JoinGroupRequest,
        joiner: &Joiner,
        ctx: &mut GroupContext<'_>,
    ) {
        let (leader, old) = (self.leader.clone(), self.members[before].clone());
        self.refuse_join(old.joining, before, ErrorCode::FencedInstanceId, ctx);
        self.refuse_sync(old.syncing, ErrorCode::FencedInstanceId, ctx);
        let mut old = Member { joining: None, syncing: None, ..old };
        old.session.clear(&GroupTimer::Session(self.id.clone(), before.clone()), ctx);
        let mut member = old.clone();
        member.update(request);
        member.joining = Some(joiner.request);
        self.rename(before, member_id.clone(), member);
        self.refresh(&member_id, ctx);

        if self.state != State::Stable || self.vote() != self.protocol {
            // The leader may be computing assignments for the old id, so all members have to join again.
            self.explain_rebalance(Some(&member_id), "a static member restarted", ctx);
            return self.rebalance(ctx);
        }
        let member = self.members.get_mut(&member_id).expect("it was just put there");
        member.joining = None;
        let response = match self.store(ctx) {
            Err(error) => {
                let timer = GroupTimer::Session(self.id.clone(), member_id.clone());
                self.members.get_mut(&member_id).expect("as above").session.clear(&timer, ctx);
                self.rename(&member_id, before.clone(), old);
                self.refresh(before, ctx);
                let error_code = error.code().code();
                JoinGroupResponse {
                    error_code,
                    member_id: Text::default(),
                    members: Vec::new(),
                    ..self.joined(before, false)
                }
            }
            Ok(()) if joiner.version >= SKIP_ASSIGNMENT_SINCE => {
                let is_leader = self.is_leader(&member_id);
                JoinGroupResponse {
                    skip_assignment: is_leader,
                    ..self.joined(&member_id, is_leader)
                }
            }
            // The response names another leader, so that this member does not assign.
            Ok(()) => JoinGroupResponse {
                leader: leader.unwrap_or_default(),
                ..self.joined(&member_id, false)
            },
        };
        ctx.respond(joiner.request, GroupResponse::Join(response));
    }

    /// Replaces the member `from` by `member`, with the id `to`.
    fn rename(&mut self, from: &Text, to: Text, member: Member) {
        self.members.remove(from).expect("who is renamed is a member");
        self.pending_syncs.remove(from);
        if self.is_leader(from) {
            self.leader = Some(to.clone());
        }
        self.instances.extend(member.instance_id.clone().map(|it| (it, to.clone())));
        self.members.insert(to, member);
    }

    /// The response that tells a member about the current generation.
    pub(super) fn joined(&self, member_id: &Text, is_leader: bool) -> JoinGroupResponse {
        let protocol = self.protocol.clone().unwrap_or_default();
        let members = self.members.iter().filter(|_| is_leader);
        JoinGroupResponse {
            generation_id: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol_name: self.protocol.clone(),
            leader: self.leader.clone().unwrap_or_default(),
            member_id: member_id.clone(),
            members: members.map(|(id, member)| member.to_joined(id, &protocol)).collect(),
            ..JoinGroupResponse::default()
        }
    }

    pub(super) fn refuse_join(
        &self,
        request: Option<RequestId>,
        member_id: &Text,
        code: ErrorCode,
        ctx: &mut GroupContext<'_>,
    ) {
        let Some(request) = request else { return };
        let response = JoinGroupResponse {
            error_code: code.code(),
            member_id: member_id.clone(),
            ..JoinGroupResponse::default()
        };
        ctx.respond(request, GroupResponse::Join(response));
    }

    pub(super) fn refuse_sync(
        &self,
        request: Option<RequestId>,
        code: ErrorCode,
        ctx: &mut GroupContext<'_>,
    ) {
        let Some(request) = request else { return };
        let response =
            SyncGroupResponse { error_code: code.code(), ..SyncGroupResponse::default() };
        ctx.respond(request, GroupResponse::Sync(response));
    }
}

/// The format in which Java writes a UUID.
fn hyphenated(id: Uuid) -> String {
    let hex = format!("{:032x}", u128::from_be_bytes(id.0));
    let parts = [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]];
    parts.join("-")
}
