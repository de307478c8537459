//! The rebalance of a classic group: from one generation to the next.

use ottla_protocol::error::ErrorCode;
use ottla_protocol::wire::Text;

use crate::group::classic::{ClassicGroup, InitialDelay, State};
use crate::group::{GroupContext, GroupResponse, GroupTimer};
use crate::notice::Notice;

/// Members choose their rebalance timeout. With 0 the timer would never rest.
const STATIC_WAIT_MIN_MS: u64 = 100;
const STORE_RETRY_MS: u64 = 1000;

impl ClassicGroup {
    /// Reports the cause of the rebalance that the caller begins, unless one is under way.
    pub(super) fn explain_rebalance(
        &self,
        member: Option<&str>,
        why: &str,
        ctx: &mut GroupContext<'_>,
    ) {
        if !matches!(self.state, State::PreparingRebalance(_)) {
            let (group, generation) = (&*self.id, self.generation);
            ctx.report(Notice::Rebalance { group, generation, member, why });
        }
    }

    /// The members or their metadata changed: all members have to join again.
    pub(super) fn rebalance(&mut self, ctx: &mut GroupContext<'_>) {
        match self.state {
            State::PreparingRebalance(_) => return self.complete_join_if_ready(ctx),
            State::CompletingRebalance => {
                self.withdraw_assignment(ErrorCode::RebalanceInProgress, ctx)
            }
            State::Empty | State::Stable => {}
        }
        self.pending_syncs.clear();
        self.sync_deadline.clear(&GroupTimer::Sync(self.id.clone()), ctx);
        if self.state == State::Empty {
            let delay_ms = ctx.config.initial_rebalance_delay_ms;
            let remaining_ms = self.rebalance_timeout_ms().saturating_sub(delay_ms);
            let delay = InitialDelay { delay_ms, remaining_ms, has_new_member: false };
            self.enter(State::PreparingRebalance(Some(delay)), ctx);
            self.wait_for_joins(delay_ms, ctx);
        } else {
            self.enter(State::PreparingRebalance(None), ctx);
            self.wait_for_joins(self.rebalance_timeout_ms(), ctx);
            self.complete_join_if_ready(ctx);
        }
    }

    fn wait_for_joins(&mut self, wait_ms: u64, ctx: &mut GroupContext<'_>) {
        let until = ctx.after_ms(wait_ms);
        self.join_deadline.set(until, GroupTimer::Join(self.id.clone()), ctx);
    }

    pub(super) fn complete_join_if_ready(&mut self, ctx: &mut GroupContext<'_>) {
        if self.state == State::PreparingRebalance(None) && self.all_joined() {
            self.complete_join(ctx);
        }
    }

    pub(super) fn on_join_deadline(&mut self, ctx: &mut GroupContext<'_>) {
        if !self.join_deadline.is_due(GroupTimer::Join(self.id.clone()), ctx) {
            return;
        }
        match self.state {
            State::PreparingRebalance(Some(delay))
                if delay.has_new_member && delay.remaining_ms > 0 =>
            {
                let next = delay.remaining_ms.min(ctx.config.initial_rebalance_delay_ms);
                let delay = InitialDelay {
                    delay_ms: next,
                    remaining_ms: delay.remaining_ms.saturating_sub(delay.delay_ms),
                    has_new_member: false,
                };
                self.state = State::PreparingRebalance(Some(delay));
                self.wait_for_joins(next, ctx);
            }
            State::PreparingRebalance(_) => self.complete_join(ctx),
            State::Empty => self.store_empty(ctx),
            State::CompletingRebalance | State::Stable => {}
        }
    }

    /// Until this is written, the log has the previous generation, and a new coordinator would wait for its members.
    fn store_empty(&mut self, ctx: &mut GroupContext<'_>) {
        if self.store(ctx).is_err() {
            self.wait_for_joins(STORE_RETRY_MS, ctx);
        }
    }

    /// Begins the next generation with the members that have joined.
    fn complete_join(&mut self, ctx: &mut GroupContext<'_>) {
        self.join_deadline.clear(&GroupTimer::Join(self.id.clone()), ctx);
        let late = self.members.iter().filter(|(_, it)| it.joining.is_none());
        let (late_statics, late): (Vec<_>, Vec<_>) =
            late.map(|(id, it)| (id.clone(), it)).partition(|(_, it)| it.instance_id.is_some());
        let nobody_joined = late_statics.len() + late.len() == self.members.len();
        let (has_statics, late) = (!late_statics.is_empty(), late.into_iter().map(|(id, _)| id));
        for id in late.collect::<Vec<Text>>() {
            self.remove(&id, "it did not join again within the rebalance timeout", ctx);
        }
        if nobody_joined && has_statics {
            // Static members may be restarting. They are removed only when their sessions end.
            return self.wait_for_joins(self.rebalance_timeout_ms().max(STATIC_WAIT_MIN_MS), ctx);
        }
        self.elect_leader();
        if self.generation == 0 {
            self.generation = ctx.first_group_epoch;
        }
        self.generation = self.generation.checked_add(1).unwrap_or(1);
        self.protocol = self.vote();
        self.subscribed = self.read_subscriptions();
        self.pending_syncs.clear();
        if self.members.is_empty() {
            self.enter(State::Empty, ctx);
            return self.store_empty(ctx);
        }
        self.enter(State::CompletingRebalance, ctx);
        for id in self.members.keys().cloned().collect::<Vec<Text>>() {
            let response = self.joined(&id, self.is_leader(&id));
            let member = self.members.get_mut(&id).expect("it is one of them");
            member.is_new = false;
            if let Some(request) = member.joining.take() {
                ctx.respond(request, GroupResponse::Join(response));
            }
            self.refresh(&id, ctx);
            self.pending_syncs.insert(id);
        }
        let until = ctx.after_ms(self.rebalance_timeout_ms());
        self.sync_deadline.set(until, GroupTimer::Sync(self.id.clone()), ctx);
        self.assert_consistent();
    }

    /// The leader stays if it joined.
    fn elect_leader(&mut self) {
        let has_joined = |id: &Text| self.members.get(id).is_some_and(|it| it.joining.is_some());
        if !self.leader.as_ref().is_some_and(has_joined) {
            self.leader = self.members.keys().find(|id| has_joined(id)).cloned();
        }
    }

    /// Removes members that joined, but have not requested their assignment. Otherwise nobody would read
    /// their partitions.
    pub(super) fn on_sync_deadline(&mut self, ctx: &mut GroupContext<'_>) {
        let is_due = self.sync_deadline.is_due(GroupTimer::Sync(self.id.clone()), ctx);
        if !is_due || self.pending_syncs.is_empty() {
            return;
        }
        for id in std::mem::take(&mut self.pending_syncs) {
            self.remove(&id, "it did not ask for its assignment within the rebalance timeout", ctx);
        }
        self.explain_rebalance(None, "a member was removed", ctx);
        self.rebalance(ctx);
    }

    /// Clears all assignments, and refuses the SyncGroup requests that wait for them.
    pub(super) fn withdraw_assignment(&mut self, code: ErrorCode, ctx: &mut GroupContext<'_>) {
        for id in self.members.keys().cloned().collect::<Vec<Text>>() {
            let member = self.members.get_mut(&id).expect("it is one of them");
            member.assignment.clear();
            let waiting = member.syncing.take();
            if waiting.is_some() {
                self.refuse_sync(waiting, code, ctx);
                self.refresh(&id, ctx);
            }
        }
    }

    /// Removes a member, or a member id with which nobody has joined yet. The caller decides whether
    /// the group has to rebalance.
    pub(super) fn remove(&mut self, id: &Text, why: &str, ctx: &mut GroupContext<'_>) {
        let timer = GroupTimer::Session(self.id.clone(), id.clone());
        if let Some(mut alarm) = self.pending_joins.remove(id) {
            alarm.clear(&timer, ctx);
        }
        let Some(mut member) = self.members.remove(id) else { return };
        ctx.report(Notice::MemberRemoved { group: &self.id, member: id, why });
        member.session.clear(&timer, ctx);
        // If the client is still alive, it joins again.
        self.refuse_join(member.joining, &Text::default(), ErrorCode::UnknownMemberId, ctx);
        self.refuse_sync(member.syncing, ErrorCode::UnknownMemberId, ctx);
        if let Some(instance) = &member.instance_id {
            self.instances.remove(instance);
        }
        self.pending_syncs.remove(id);
        if self.is_leader(id) {
            self.leader = self.members.keys().next().cloned();
        }
        self.assert_consistent();
    }
}
