//! What a cluster must do by itself when its clients are gone and its faults are healed.

use std::time::Duration;

use ottla_sim_check::state::StateChecker;
use ottla_sim_invariants::{Invariant, Violation};
use ottla_sim_plan::Plan;
use ottla_sim_world::world::{Kill, World};

use crate::broker;
use crate::deadline::Deadline;
use crate::nemesis::replace_unneeded_disk;

/// A session ends, a checkpoint follows, then a compaction, then the removal of its files: a minute each.
const BACKGROUND_WORK_MAX: Duration = Duration::from_secs(300);
/// A throttled cleaner with a small buffer needs many passes. After each one its files wait for their removal.
const CLEANING_PASS_MAX: Duration = Duration::from_secs(150);
const POLL_INTERVAL: Duration = Duration::from_secs(3);

/// With Kafka's defaults a session ends 7 to 9 seconds after the process.
const SESSION: Duration = Duration::from_secs(9);
const FENCING_MAX: Duration = Duration::from_secs(6);

/// Producers and offsets expire, and leaders are balanced, at least once in this time.
const RARE_TASKS_INTERVAL: Duration = Duration::from_secs(610);

/// Only on a single node, whose idle time costs next to nothing.
pub async fn wait_for_rare_tasks(world: &World, plan: &Plan) {
    if plan.nodes.len() == 1 {
        world.sleep(RARE_TASKS_INTERVAL).await;
    }
}

pub async fn wait_for_background_work(
    world: &World,
    checker: &StateChecker,
    plan: &Plan,
) -> Result<(), Violation> {
    let nodes = (0..plan.nodes.len()).map(|node| broker::settings(plan, node));
    let nodes: Vec<_> = nodes.collect::<Result<_, _>>().expect("the nodes have started with them");
    // With a clock that is behind, records pass `min.compaction.lag.ms` as slowly as they were written.
    let lag = Duration::from_millis(if plan.has_wall_jumps() { plan.lasts_ms } else { 0 });
    let mut deadline = Deadline::new(world.now() + BACKGROUND_WORK_MAX + lag, CLEANING_PASS_MAX);
    while let Some(evidence) = checker.unfinished_work(world, &nodes) {
        if deadline.has_passed(world.now(), checker.cleaned_offsets(world)) {
            return Err(Violation::new(Invariant::BackgroundWorkDone, evidence));
        }
        world.sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Kills a broker, if the others can go on without it, and starts it again when they have fenced it.
pub async fn fail_over(
    world: &World,
    checker: &StateChecker,
    plan: &Plan,
) -> Result<(), Violation> {
    let session_ms = plan.options.get("broker.session.timeout.ms");
    let applies = session_ms == Some(&SESSION.as_millis().to_string())
        && plan.link.loss_ppm + plan.link.tiny_window_ppm == 0
        && !plan.has_dynamic_voters();
    // The first node may be the only controller.
    let Some(node) = plan.brokers().skip(1).last().filter(|_| applies) else { return Ok(()) };
    // While a broker is new, the controller takes the death of another one for a restart of all.
    world.sleep(SESSION).await;
    world.kill(node, Kill::Process);
    world.sleep(FENCING_MAX).await;
    if !checker.is_fenced(node) {
        let evidence = format!("{} was killed {FENCING_MAX:?} ago", world.name(node));
        return Err(Violation::new(Invariant::DeadBrokerFenced, evidence));
    }
    world.start(node);
    Ok(())
}

/// Stops a broker. It comes back with an empty disk if the others have all that it had.
pub async fn replace_disk(world: &World, checker: &StateChecker, plan: &Plan) {
    let Some(node) = plan.brokers().nth(1).filter(|_| !plan.has_dynamic_voters()) else { return };
    world.kill(node, Kill::Process);
    world.sleep(2 * SESSION).await;
    replace_unneeded_disk(world, checker, node);
    world.start(node);
}
