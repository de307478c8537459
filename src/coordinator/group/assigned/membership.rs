//! Members come, stay by their heartbeats, and leave or are removed. Their sessions are not in the log.

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_metadata::image::MetadataImage;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::wire::Text;

use crate::group::assigned::change::Change;
use crate::group::assigned::draft::Draft;
use crate::group::assigned::reconcile::{CurrentAssignment, LEFT_FOR_A_WHILE, MemberState};
use crate::group::assigned::settings::GroupSettings;
use crate::group::assigned::{AssignedGroup, Member, Protocol};
use crate::group::{GroupContext, GroupError, GroupTimer};
use crate::notice::{LEFT, Notice, SESSION_EXPIRED};
use crate::runtime::{Alarm, Record};

/// A member whose removal the log refused is removed after this time, unless it is heard again.
const REMOVAL_RETRY_MS: u64 = 1000;
/// The heartbeat interval just after a group has changed.
const HEARTBEAT_INTERVAL_MS_MIN: u64 = 250;

pub const JOIN: i32 = 0;
pub const LEAVE: i32 = -1;

/// Who sends a heartbeat, beside what it says.
#[derive(Clone, Debug)]
pub struct HeartbeatClient {
    pub version: i16,
    pub client_id: Text,
    pub client_host: Text,
    /// For a member that has no id yet.
    pub new_member_id: Text,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct MemberAlarms {
    /// It was silent for long.
    pub session: Alarm,
    /// It takes long to give up partitions, or to join again.
    pub rebalance: Alarm,
}

/// What the response to a heartbeat needs.
pub struct Accepted {
    pub interval_ms: i32,
    pub has_new_assignment: bool,
}

impl<P: Protocol> AssignedGroup<P> {
    /// Stores what `decide` makes of a heartbeat, behind the records `first`, and extends the member's session.
    pub fn accept_heartbeat(
        &mut self,
        (id, instance): (&Text, Option<&Text>),
        image: &Arc<MetadataImage>,
        first: Vec<Record>,
        ctx: &mut GroupContext<'_>,
        decide: impl FnOnce(&mut Draft<'_, P>, i64) -> Result<(), GroupError>,
    ) -> Result<Accepted, GroupError> {
        let settings = P::settings(self, image, &ctx.config);
        if self.is_full_for(id, instance, settings.size_max) {
            return Err(GroupError::full(P::NAME, settings.size_max));
        }
        let predecessor = self.predecessor(id, instance);
        let before = self.members.get(id).map(|member| member.current.clone());
        let mut draft = Draft::new(self, image, ctx);
        if let Err(error) = decide(&mut draft, ctx.wall_ms) {
            draft.undo();
            return Err(error);
        }
        draft.commit(first, ctx)?;
        self.end_sessions(predecessor.as_slice(), ctx);
        self.refresh(id, settings.session_timeout_ms, before.as_ref(), ctx);
        let assigned = self.members[id].current.assigned.keys();
        Ok(Accepted {
            interval_ms: self.heartbeat_interval_ms(&settings, ctx.wall_ms),
            has_new_assignment: before.is_none_or(|it| !it.assigned.keys().eq(assigned)),
        })
    }

    /// Whether there is no room for a member. A static one that comes back takes its own place.
    pub fn is_full_for(&self, id: &Text, instance: Option<&Text>, size_max: usize) -> bool {
        self.members.len() >= size_max
            && !self.members.contains_key(id)
            && !instance.is_some_and(|instance| self.instances.contains_key(instance))
    }

    /// The other member that has this instance id.
    pub fn predecessor(&self, id: &Text, instance: Option<&Text>) -> Option<Text> {
        self.instances.get(instance?).filter(|owner| *owner != id).cloned()
    }

    /// A partition moves with a heartbeat of each of its two owners, and changes often follow each other. So the
    /// interval is short after a change, and doubles until it is the configured one (decision 0023).
    fn heartbeat_interval_ms(&self, settings: &GroupSettings, now_ms: i64) -> i32 {
        let stable_ms = match self.epoch > self.assignment_epoch {
            true => 0,
            false => now_ms.abs_diff(self.assigned_at_ms),
        };
        let doublings = (stable_ms / (2 * HEARTBEAT_INTERVAL_MS_MIN)).checked_ilog2().unwrap_or(0);
        let interval_ms = i32::try_from(HEARTBEAT_INTERVAL_MS_MIN << doublings).unwrap_or(i32::MAX);
        interval_ms.min(settings.heartbeat_interval_ms)
    }

    /// The member's session begins anew, and the time in which it has to give up partitions, if that is
    /// news.
    pub fn refresh(
        &mut self,
        id: &Text,
        session_ms: u64,
        before: Option<&CurrentAssignment<P::Unit>>,
        ctx: &mut GroupContext<'_>,
    ) {
        let id = &self.shared_id(id);
        let (session, rebalance) = (self.session_timer(id), self.rebalance_timer(id));
        let member = &self.members[id];
        let alarms = self.alarms.entry(id.clone()).or_default();
        alarms.session.set(ctx.after_ms(session_ms), session, ctx);
        if member.current.state != MemberState::UnrevokedPartitions {
            alarms.rebalance.clear(&rebalance, ctx);
        } else if before != Some(&member.current) {
            let wait_ms = P::rebalance_timeout_ms(&member.about).max(0) as u64;
            alarms.rebalance.set(ctx.after_ms(wait_ms), rebalance, ctx);
        }
    }

    /// A member leaves. A static one may say that it will be back, and keeps its partitions then.
    pub fn on_leave(
        &mut self,
        (id, instance): (&Text, Option<&Text>),
        epoch: i32,
        image: &Arc<MetadataImage>,
        ctx: &mut GroupContext<'_>,
    ) -> Result<(), GroupError> {
        let id = self.find(id, instance)?;
        if epoch == LEFT_FOR_A_WHILE {
            let mut draft = Draft::new(self, image, ctx);
            let current = draft.members[&id].current.at_epoch(LEFT_FOR_A_WHILE);
            draft.apply(Change::Current(id.clone(), Some(current)));
            draft.commit(Vec::new(), ctx)?;
            let timer = self.rebalance_timer(&id);
            self.alarms.entry(id).or_default().rebalance.clear(&timer, ctx);
        } else {
            self.fence(&[id], LEFT, image, ctx)?;
        }
        Ok(())
    }

    /// Removes members that left, or that nobody heard of for long.
    pub fn fence(
        &mut self,
        ids: &[Text],
        why: &str,
        image: &Arc<MetadataImage>,
        ctx: &mut GroupContext<'_>,
    ) -> Result<(), GroupError> {
        let mut draft = Draft::new(self, image, ctx);
        ids.iter().for_each(|id| draft.remove(id));
        draft.raise_epoch(ctx.wall_ms);
        draft.commit(Vec::new(), ctx)?;
        for member in ids {
            ctx.report(Notice::MemberRemoved { group: &self.id, member, why });
        }
        self.end_sessions(ids, ctx);
        Ok(())
    }

    pub fn end_sessions(&mut self, ids: &[Text], ctx: &mut GroupContext<'_>) {
        for id in ids {
            let (session, rebalance) = (self.session_timer(id), self.rebalance_timer(id));
            if let Some(mut alarms) = self.alarms.remove(id) {
                alarms.session.clear(&session, ctx);
                alarms.rebalance.clear(&rebalance, ctx);
            }
            P::on_removed(self, id, ctx);
        }
    }

    /// The member that a client speaks for.
    pub fn find(&self, id: &Text, instance: Option<&Text>) -> Result<Text, GroupError> {
        let Some(instance) = instance else {
            let known = self.members.get_key_value(id);
            return known
                .map(|(id, _)| id.clone())
                .ok_or_else(|| GroupError::unknown(id, &self.id));
        };
        match self.instances.get(instance) {
            None => {
                let what = format!("Instance id {instance} is unknown.");
                Err(GroupError::new(ErrorCode::UnknownMemberId, &what))
            }
            Some(owner) if owner != id => {
                let what = format!(
                    "Static member {id} with instance id {instance} was fenced by member {owner}."
                );
                Err(GroupError::new(ErrorCode::FencedInstanceId, &what))
            }
            Some(owner) => Ok(owner.clone()),
        }
    }

    /// Begins the sessions of a group that was read from the log.
    pub fn on_loaded(&mut self, image: &MetadataImage, ctx: &mut GroupContext<'_>) {
        let settings = P::settings(self, image, &ctx.config);
        for id in self.members.keys().cloned().collect::<Vec<Text>>() {
            let own_ms = P::classic_session_timeout_ms(&self.members[&id].about);
            self.refresh(&id, own_ms.unwrap_or(settings.session_timeout_ms), None, ctx);
        }
    }

    /// Removes a member that was silent for long, or keeps partitions from others. Returns whether its time was up.
    pub fn on_member_timer(
        &mut self,
        id: &Text,
        timer: &GroupTimer,
        image: &Arc<MetadataImage>,
        ctx: &mut GroupContext<'_>,
    ) -> bool {
        if !self.alarm(id, timer).is_some_and(|alarm| alarm.is_due(timer.clone(), ctx)) {
            return false;
        }
        let why = match timer {
            GroupTimer::Session(..) => SESSION_EXPIRED,
            _ => "it did not revoke its partitions within the rebalance timeout",
        };
        if self.fence(std::slice::from_ref(id), why, image, ctx).is_err() {
            let alarm = self.alarm(id, timer).expect("its timer was due");
            alarm.set(ctx.after_ms(REMOVAL_RETRY_MS), timer.clone(), ctx);
        }
        true
    }

    fn alarm(&mut self, id: &Text, timer: &GroupTimer) -> Option<&mut Alarm> {
        let MemberAlarms { session, rebalance } = self.alarms.get_mut(id)?;
        Some(if matches!(timer, GroupTimer::Session(..)) { session } else { rebalance })
    }

    pub fn session_timer(&self, id: &Text) -> GroupTimer {
        GroupTimer::Session(self.id.clone(), id.clone())
    }

    pub fn rebalance_timer(&self, id: &Text) -> GroupTimer {
        GroupTimer::Rebalance(self.id.clone(), id.clone())
    }
}

impl<P: Protocol> Member<P> {
    /// A client may be one epoch behind when the last response was lost, if it has nothing that it should
    /// not have.
    pub fn check_epoch(
        &self,
        epoch: i32,
        owned: Option<&BTreeSet<P::Unit>>,
    ) -> Result<(), GroupError> {
        let known = self.current.epoch;
        let has_own = |owned: &BTreeSet<P::Unit>| {
            owned.iter().all(|partition| self.current.assigned.contains_key(partition))
        };
        let is_late = epoch == self.current.previous_epoch && owned.is_some_and(has_own);
        if epoch == known {
            return Ok(());
        }
        if epoch < known && is_late {
            // A repetition: the member has missed the response with its new epoch.
            return Ok(());
        }
        let order = if epoch > known { "greater" } else { "smaller" };
        let kind = P::NAME;
        let what = format!(
            "The {kind} group member has a {order} member epoch ({epoch}) than the one known by \
             the group coordinator ({known}). The member must abandon all its partitions and rejoin."
        );
        Err(GroupError::new(ErrorCode::FencedMemberEpoch, &what))
    }
}
