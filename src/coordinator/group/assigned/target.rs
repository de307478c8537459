//! When the targets of a group are computed, and how those of a job are stored.

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_metadata::image::MetadataImage;
use ottla_protocol::wire::{EncodeError, Text};

use crate::group::GroupContext;
use crate::group::assigned::change::Change;
use crate::group::assigned::settings::GroupSettings;
use crate::group::assigned::{AssignedGroup, Protocol};
use crate::group::job::Job;
use crate::runtime::{Record, WriteError};

/// Up to these sizes an assignment takes less time than its hand-over to another thread and the next heartbeat.
const INLINE_MEMBERS_MAX: usize = 3;
const INLINE_UNITS_MAX: usize = 500;

/// Computes targets. It works on a copy of what the assignor reads, so it needs no lock.
pub type Assignment<U> = Box<dyn FnOnce() -> Vec<NewTarget<U>> + Send>;

/// A target that differs from the last one.
pub struct NewTarget<U> {
    pub member_id: Text,
    pub instance: Option<Text>,
    pub units: BTreeSet<U>,
}

impl<P: Protocol> AssignedGroup<P> {
    /// Many members that come together are waited for, unless nobody has a target.
    pub fn is_assignment_due(&self, settings: &GroupSettings, now_ms: i64) -> bool {
        let waits_until = self.assigned_at_ms.saturating_add(settings.assignment_interval_ms);
        let is_early = (self.assigned_at_ms..waits_until).contains(&now_ms);
        self.epoch > self.assignment_epoch
            && (!is_early || self.targets.is_empty())
            && self.kind.can_assign(&self.inputs)
    }

    /// Targets without anything in them are not worth keeping for the assignment interval.
    pub fn without_idle_wait(&self, settings: GroupSettings) -> GroupSettings {
        let is_idle =
            !self.kind.is_ready(&self.inputs) || self.targets.values().all(BTreeSet::is_empty);
        if is_idle { GroupSettings { assignment_interval_ms: 0, ..settings } } else { settings }
    }

    /// Whether a request may compute the assignment itself. A group that is not ready has nothing to assign.
    pub fn is_small(&mut self, image: &MetadataImage) -> bool {
        !self.kind.is_ready(&self.inputs)
            || self.members.len() <= INLINE_MEMBERS_MAX
                && self.kind.unit_count(image) <= INLINE_UNITS_MAX
    }

    pub fn needs_assignment_job(&mut self, image: &MetadataImage, ctx: &GroupContext<'_>) -> bool {
        self.job.is_free(ctx.now)
            && self.epoch > self.assignment_epoch
            && !self.is_small(image)
            && self.is_assignment_due(&P::settings(self, image, &ctx.config), ctx.wall_ms)
    }

    pub fn assignment_job(
        &mut self,
        number: u64,
        image: &Arc<MetadataImage>,
        ctx: &GroupContext<'_>,
    ) -> Option<Job> {
        if !self.needs_assignment_job(image, ctx) {
            return None;
        }
        let (id, epochs) = (self.id.clone(), (self.epoch, self.assignment_epoch));
        let assign = P::assignment(self, image.clone(), &ctx.config);
        let compute = move || -> Result<Vec<_>, EncodeError> {
            assign()
                .into_iter()
                .map(|it| encode::<P>(&it, &id).map(|record| (it, record)))
                .collect()
        };
        Some(self.start_job(number, compute, move |group, targets, _, ctx| {
            group.store_targets(targets?, epochs, ctx)
        }))
    }

    /// The targets are those of the epoch in which the job began. If the group has changed since, another job
    /// follows, so a group that changes all the time still gets assignments.
    fn store_targets(
        &mut self,
        targets: Vec<(NewTarget<P::Unit>, Record)>,
        (epoch, assignment_epoch): (i32, i32),
        ctx: &mut GroupContext<'_>,
    ) -> Result<(), WriteError> {
        if self.assignment_epoch != assignment_epoch || self.epoch < epoch {
            return Ok(());
        }
        let (mut changes, mut records) = (Vec::new(), Vec::new());
        for (mut target, mut record) in targets {
            if !self.members.contains_key(&target.member_id) {
                // It has left, or it is static and has come back with another id.
                let successor = target.instance.as_ref().and_then(|it| self.instances.get(it));
                let Some(successor) = successor else { continue };
                target.member_id = successor.clone();
                record = encode::<P>(&target, &self.id)?;
            }
            changes.push(Change::<P>::Target(target.member_id, Some(target.units)));
            records.push(record);
        }
        // The epoch goes last, so the assignment stays due if only the first batches get into the log.
        let epoch = Change::<P>::target_epoch(epoch, ctx.wall_ms);
        records.push(epoch.encode(&self.id)?);
        changes.push(epoch);
        let appended = ctx.append_all(&records);
        changes.truncate(appended.err().map_or(usize::MAX, |(count, _)| count));
        changes.into_iter().for_each(|change| self.apply(change));
        appended.map_err(|(_, error)| error)
    }
}

fn encode<P: Protocol>(
    target: &NewTarget<P::Unit>,
    group_id: &Text,
) -> Result<Record, EncodeError> {
    Change::<P>::Target(target.member_id.clone(), Some(target.units.clone())).encode(group_id)
}
