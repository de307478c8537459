//! Work of groups that is too long for a request: assignments, and the lookup of the topics of regular
//! expressions (decision 0046).
//!
//! A heartbeat marks its group when such work is due. The broker takes the job, runs it on another thread, and
//! hands the result back. A group has one job at a time. A job counts as done only when its records are in the
//! log, so a later heartbeat makes a refused one due again.

use std::sync::Arc;
use std::time::Duration;

use ottla_base::types::Instant;
use ottla_metadata::image::MetadataImage;
use ottla_protocol::wire::Text;

use crate::group::assigned::{AssignedGroup, Protocol};
use crate::group::kind::GroupKind;
use crate::group::{GroupContext, Groups};
use crate::runtime::WriteError;

/// After the log has refused a result.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// What a group knows of its jobs. None of it is in the log.
#[derive(Clone, Debug, Default)]
pub struct JobSlot {
    /// The number of the job that runs.
    running: Option<u64>,
    refused_at: Option<Instant>,
}

pub struct Job(Box<dyn FnOnce() -> FinishedJob + Send>);

pub struct FinishedJob(Box<Store>);

type Store = dyn FnOnce(&mut Groups, &mut GroupContext<'_>) + Send;

impl JobSlot {
    pub fn is_free(&self, now: Instant) -> bool {
        self.running.is_none() && self.refused_at.is_none_or(|at| now.since(at) >= RETRY_BACKOFF)
    }
}

impl Job {
    pub fn run(self) -> FinishedJob {
        self.0()
    }
}

impl<P: Protocol> AssignedGroup<P> {
    /// `compute` runs on another thread. `store` gets its result, with the group and the image as they are then.
    pub(super) fn start_job<T: Send + 'static, S>(
        &mut self,
        number: u64,
        compute: impl FnOnce() -> T + Send + 'static,
        store: S,
    ) -> Job
    where
        S: FnOnce(
            &mut Self,
            T,
            &Arc<MetadataImage>,
            &mut GroupContext<'_>,
        ) -> Result<(), WriteError>,
        S: Send + 'static,
    {
        self.job.running = Some(number);
        let id = self.id.clone();
        Job(Box::new(move || {
            let result = compute();
            FinishedJob(Box::new(move |groups, ctx| {
                let Some((group, image)) = groups.assigned::<P>(&id) else { return };
                // The group may have been deleted and created again.
                if group.job.running.take_if(|running| *running == number).is_some() {
                    group.job.refused_at =
                        store(group, result, &image, ctx).is_err().then_some(ctx.now);
                    groups.check_for_job(&id, ctx);
                }
            }))
        }))
    }
}

impl Groups {
    /// Marks the group if it has a job to start.
    pub(super) fn check_for_job(&mut self, group_id: &str, ctx: &GroupContext<'_>) {
        let image = &self.image();
        let Some(group) = self.groups.get_mut(group_id) else { return };
        let is_due = match &mut group.kind {
            GroupKind::Classic(_) => false,
            GroupKind::Consumer(it) => {
                it.due_lookup(image, ctx.now).is_some() || it.needs_assignment_job(image, ctx)
            }
            GroupKind::Share(it) => it.needs_assignment_job(image, ctx),
            GroupKind::Streams(it) => it.needs_assignment_job(image, ctx),
        };
        if is_due {
            self.jobs_due.insert(group.id.clone());
        }
    }

    /// The result of each job must come back to `on_job_finished`.
    pub fn take_jobs(&mut self, ctx: &mut GroupContext<'_>) -> Vec<Job> {
        let (due, image) = (std::mem::take(&mut self.jobs_due), &self.image());
        let start = |group_id: Text| {
            self.jobs_started += 1;
            let number = self.jobs_started;
            match &mut self.groups.get_mut(&group_id)?.kind {
                GroupKind::Classic(_) => None,
                GroupKind::Consumer(it) => it
                    .lookup_job(number, image, ctx)
                    .or_else(|| it.assignment_job(number, image, ctx)),
                GroupKind::Share(it) => it.assignment_job(number, image, ctx),
                GroupKind::Streams(it) => it.assignment_job(number, image, ctx),
            }
        };
        due.into_iter().filter_map(start).collect()
    }

    pub fn on_job_finished(&mut self, job: FinishedJob, ctx: &mut GroupContext<'_>) {
        job.0(self, ctx);
    }
}
