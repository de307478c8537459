//! Changes to a group that are in force at once, and rolled back unless the log takes them.

use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::Arc;

use ottla_base::types::cold::ColdCollect;
use ottla_metadata::image::MetadataImage;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::wire::{EncodeError, Text};

use crate::group::assigned::change::Change;
use crate::group::assigned::membership::JOIN;
use crate::group::assigned::reconcile::LEFT_FOR_A_WHILE;
use crate::group::assigned::settings::GroupSettings;
use crate::group::assigned::{AssignedGroup, FIRST_EPOCH, Protocol};
use crate::group::{GroupConfig, GroupContext, GroupError};
use crate::notice::Notice;
use crate::runtime::{Record, WriteError};

pub struct Draft<'a, P: Protocol> {
    group: &'a mut AssignedGroup<P>,
    image: Arc<MetadataImage>,
    config: GroupConfig,
    first_epoch: i32,
    /// For the log, in order.
    records: Vec<Change<P>>,
    /// Each takes back the record at the same place.
    before: Vec<Change<P>>,
}

impl<P: Protocol> Deref for Draft<'_, P> {
    type Target = AssignedGroup<P>;

    fn deref(&self) -> &AssignedGroup<P> {
        self.group
    }
}

impl<P: Protocol> Draft<'_, P> {
    pub fn new<'a>(
        group: &'a mut AssignedGroup<P>,
        image: &Arc<MetadataImage>,
        ctx: &GroupContext<'_>,
    ) -> Draft<'a, P> {
        let (image, config) = (image.clone(), ctx.config);
        let first_epoch = ctx.first_group_epoch;
        Draft { group, image, config, first_epoch, records: Vec::new(), before: Vec::new() }
    }

    pub fn apply(&mut self, record: Change<P>) {
        self.before.push(self.group.known(&record));
        self.group.apply(record.clone());
        self.records.push(record);
    }

    /// Gives the changes to the log, behind `first`. Without room for all of them the group is as before.
    pub fn commit(self, first: Vec<Record>, ctx: &mut GroupContext<'_>) -> Result<(), WriteError> {
        let encoded = self.records.iter().map(|record| record.encode(&self.group.id));
        let records: Result<Vec<Record>, _> = first.into_iter().map(Ok).chain(encoded).collect();
        let appended = match records {
            Ok(records) if records.is_empty() => Ok(()),
            Ok(records) => ctx.append(records).map(drop),
            Err(error) => Err(error.into()),
        };
        if appended.is_err() {
            self.undo();
        } else if self.records.iter().any(|it| matches!(it, Change::Epoch(Some(_)))) {
            let (member, why) = self.cause_of_rebalance();
            ctx.report(Notice::Rebalance { group: &self.id, generation: self.epoch, member, why });
        }
        appended
    }

    fn cause_of_rebalance(&self) -> (Option<&str>, &'static str) {
        let cause = self.before.iter().zip(&self.records).rev().find_map(|change| match change {
            (_, Change::Member(id, None)) => Some((Some(&**id), "a member was removed")),
            (Change::Member(id, None), _) => Some((Some(&**id), "a member joined")),
            (_, Change::Member(id, _)) => Some((Some(&**id), "a subscription changed")),
            _ => None,
        });
        cause.unwrap_or((None, "the subscribed topics changed"))
    }

    /// For who puts them into the log with others.
    pub fn into_records(self) -> Result<Vec<Record>, EncodeError> {
        self.records.iter().map(|record| record.encode(&self.group.id)).collect()
    }

    pub fn undo(self) {
        self.before.into_iter().rev().for_each(|record| self.group.apply(record));
    }

    pub fn current_inputs(&mut self) -> P::Inputs {
        P::inputs(self.group, &self.image, &self.config)
    }

    /// A new epoch, if members, subscriptions, the topics behind them or the assignor changed.
    pub fn update_epoch(&mut self, is_changed: bool) {
        let inputs = self.current_inputs();
        if !is_changed && inputs == self.inputs {
            return;
        }
        let is_new = self.epoch == FIRST_EPOCH;
        let last = if is_new { self.first_epoch.max(FIRST_EPOCH) } else { self.epoch };
        let epoch = last.checked_add(1).unwrap_or_else(|| {
            // After the last epoch the count begins again. Members follow, as they do to any other epoch.
            self.apply(Change::target_epoch(FIRST_EPOCH, 0));
            FIRST_EPOCH + 1
        });
        self.apply(Change::Epoch(Some((epoch, inputs))));
    }

    /// Computes the targets of a small group, if they are due. A job computes those of any other.
    pub fn update_targets(&mut self, settings: &GroupSettings, now_ms: i64) {
        if !self.is_assignment_due(settings, now_ms) || !self.group.is_small(&self.image) {
            return;
        }
        for target in P::assignment(self.group, self.image.clone(), &self.config)() {
            self.apply(Change::Target(target.member_id, Some(target.units)));
        }
        self.apply(Change::target_epoch(self.epoch, now_ms));
    }

    /// Brings a member a step closer to its target. `owned`: what its client says it has.
    pub fn reconcile(&mut self, id: &Text, owned: Option<&BTreeSet<P::Unit>>) {
        let member = &self.members[id];
        let target = self.targets.get(id).into_iter().flatten();
        // Of topics that it no longer wants it keeps nothing, also before there is a new target.
        let target = target.filter(|unit| self.kind.is_wanted(member, unit, &self.image));
        let is_free = |unit: &P::Unit| P::is_free(self.group, id, unit);
        let current = &member.current;
        let next =
            current.next(self.assignment_epoch, &target.cloned().cold_collect(), owned, is_free);
        if next != *current {
            let may_hold = |unit| current.held_since(unit).is_some() || is_free(unit);
            assert!(next.held().all(may_hold), "a member gets nothing that another one holds");
            self.apply(Change::Current(id.clone(), Some(next)));
        }
    }

    /// The end of each heartbeat, after the epoch was updated.
    pub fn advance(&mut self, id: &Text, owned: Option<&BTreeSet<P::Unit>>, now_ms: i64) {
        if self.epoch > self.assignment_epoch {
            self.update_targets(&P::settings(self.group, &self.image, &self.config), now_ms);
        }
        // Each change of a subscription or a topic raises the epoch of the group.
        if !self.members[id].current.has_reached(self.epoch) {
            self.reconcile(id, owned);
        }
    }

    /// The start of each heartbeat: its sender joins, or is the member that it claims to be.
    pub fn admit(
        &mut self,
        id: &Text,
        instance: Option<&Text>,
        epoch: i32,
        owned: Option<&BTreeSet<P::Unit>>,
    ) -> Result<(), GroupError> {
        if epoch == JOIN {
            return self.join(id, instance, false);
        }
        if instance.is_some() {
            self.find(id, instance)?;
        }
        let member = self.members.get(id).ok_or_else(|| GroupError::unknown(id, &self.id))?;
        member.check_epoch(epoch, owned)
    }

    /// Gives a static member that comes back the place that it had.
    pub fn join(
        &mut self,
        id: &Text,
        instance: Option<&Text>,
        is_classic: bool,
    ) -> Result<(), GroupError> {
        let Some(instance) = instance else { return Ok(()) };
        let Some(before) = self.instances.get(instance).cloned() else { return Ok(()) };
        let member = self.members[&before].clone();
        if !is_classic && !member.is_classic() && member.current.epoch != LEFT_FOR_A_WHILE {
            // The same process has missed a response, or was fenced. It goes on as a dynamic member would.
            if before == *id {
                return Ok(());
            }
            let what = format!(
                "Static member {id} with instance id {instance} cannot join the group because the \
                 instance id is owned by {before} member."
            );
            return Err(GroupError::new(ErrorCode::UnreleasedInstanceId, &what));
        }
        let target = self.targets.get(&before).cloned();
        self.apply(Change::Current(before.clone(), None));
        self.apply(Change::Target(before.clone(), None));
        self.apply(Change::Member(before, None));
        self.apply(Change::Member(id.clone(), Some(member.metadata())));
        if target.is_some() {
            self.apply(Change::Target(id.clone(), target));
        }
        let current = member.current.at_epoch(JOIN);
        self.apply(Change::Current(id.clone(), Some(current)));
        Ok(())
    }

    /// A member is gone: others may have its partitions.
    pub fn remove(&mut self, id: &Text) {
        let subscription = self.members.get(id).map(|member| member.subscription.clone());
        self.apply(Change::Current(id.clone(), None));
        self.apply(Change::Target(id.clone(), None));
        self.apply(Change::Member(id.clone(), None));
        subscription.inspect(|it| self.forget_unused(it));
    }

    /// Deletes what was stored for a subscription, if no member has it any more.
    pub fn forget_unused(&mut self, subscription: &P::Subscription) {
        if let Some(key) = self.kind.unused_key(subscription) {
            self.apply(Change::Own(key, None));
        }
    }

    /// A new epoch outside of a heartbeat. An empty group has nothing to assign, and the retention of its offsets begins.
    pub fn raise_epoch(&mut self, now_ms: i64) {
        self.update_epoch(true);
        if !self.members.is_empty() && !self.kind.is_ready(&self.inputs) {
            self.update_targets(&P::settings(self.group, &self.image, &self.config), now_ms);
        }
        if self.members.is_empty() {
            self.apply(Change::target_epoch(self.epoch, now_ms));
        }
    }
}

impl<P: Protocol> AssignedGroup<P> {
    /// When the last member left, if the group is empty. Where the log does not say, the time counts from now on.
    pub fn empty_since_ms(
        &mut self,
        ctx: &mut GroupContext<'_>,
    ) -> Result<Option<i64>, WriteError> {
        if self.is_empty() && (self.assigned_at_ms == 0 || self.assignment_epoch != self.epoch) {
            let record = Change::target_epoch(self.epoch, ctx.wall_ms);
            ctx.append(vec![record.encode(&self.id)?])?;
            self.apply(record);
        }
        Ok(self.is_empty().then_some(self.assigned_at_ms))
    }
}
