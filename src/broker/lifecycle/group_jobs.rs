//! Does the work of groups that no request should wait for: long computations, on other threads, and the calls to
//! share coordinators.

use std::sync::Arc;

use ottla_base::env::{Branches, Env};
use ottla_base::limits::bound::Work;
use ottla_security::budget::Spender;
use tracing::debug;

use crate::Broker;
use crate::queues::share_groups;

/// Runs for ever.
pub(crate) async fn run(broker: Arc<Broker>) {
    loop {
        broker.groups().wait_for_work().await;
        broker
            .groups()
            .responsive()
            .into_iter()
            .for_each(|partition| start_work(&broker, partition));
    }
}

/// The next coordinator of a group repeats the work whose result is lost here.
fn start_work(broker: &Arc<Broker>, partition: i32) {
    let work = broker
        .groups()
        .begin(Some(partition), |it, ctx| (it.take_jobs(ctx), it.take_state_changes(ctx)));
    // A shard that is still loading reports its work when it is loaded.
    let Ok(((jobs, changes), taken)) = work else { return };
    let (env, taken) = (broker.env(), Arc::new(taken));
    for job in jobs {
        let (broker, taken) = (broker.clone(), taken.clone());
        env.spawn("group-job", async move {
            let job = broker.request_turns(Spender::Groups).run(move || job.run()).await;
            if let Err(error) =
                broker.groups().begin_after(&taken, |it, ctx| it.on_job_finished(job, ctx))
            {
                broker.env().on_interrupted(Work::GroupAssignment);
                debug!(partition, %error, "result of a group's job discarded");
            }
        });
    }
    for change in changes {
        let (broker, taken) = (broker.clone(), taken.clone());
        env.spawn("share-state-change", async move {
            if let Err(error) = share_groups::carry_out(broker.queues(), &change, &taken).await {
                debug!(partition, %error, "change of a share group's state not stored");
            }
        });
    }
}
