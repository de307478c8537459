//! Shows `invariants/expiry` the logs of the coordinators: at each deletion, and once the clients
//! have ended.

use std::time::Duration;

use ottla_base::env::probe::Event;
use ottla_base::types::Offset;
use ottla_coordinator::{group, transaction};
use ottla_sim_check::state::StateChecker;
use ottla_sim_invariants::expiry::{self, Written};
use ottla_sim_invariants::{Invariant, Violation};
use ottla_sim_plan::Plan;
use ottla_sim_plan::lifetimes::LEAP_MS_MAX;
use ottla_sim_workload::Workload;
use ottla_sim_world::world::{World, node_of};

/// The longest session, a failover and a check fit into this several times.
const EXPIRY_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// To be called after `checker` has seen the event.
pub fn observe(
    world: &World,
    checker: &StateChecker,
    workload: &Workload,
    node: usize,
    event: &Event,
) -> Result<(), Violation> {
    let plan = &*workload.plan;
    let (&Event::Appended { topic, partition, base, .. }, Some(_)) = (event, &plan.lifetimes)
    else {
        return Ok(());
    };

    let image = checker.image();
    let name = image.topic_by_id(topic).map(|topic| &*topic.name);
    let deletes = match name {
        Some(group::TOPIC) => expiry::ends_group_state,
        Some(transaction::TOPIC) => expiry::has_tombstone,
        _ => return Ok(()),
    };
    let read = |from| checker.batches(world, node, (topic, partition), from).unwrap_or_default();
    if !read(base).first().is_some_and(deletes) {
        return Ok(());
    }

    let batches = read(Offset(0));
    let at = world.now().as_nanos() as u64;
    let Some((batch, earlier)) = batches.split_last() else {
        workload.on_unjudged_deletion(at);
        return Ok(());
    };

    let needs_replicas = plan.options.get("min.insync.replicas").is_some_and(|count| count != "1");
    let may_lag = needs_replicas || !world.disk(node).reasons().is_empty();
    let written = Written { plan, image: &image, earlier, batch, may_lag, at };
    match name {
        Some(group::TOPIC) => workload.on_group_deletions(&written),
        _ => workload.expiries().on_transaction_batch(&written),
    }
}

/// Waits until all sessions have ended, and all that is due has expired. This comes before the last
/// kill, which would start the timers of the coordinators anew.
pub async fn wait(world: &World, checker: &StateChecker, plan: &Plan) -> Result<(), Violation> {
    if plan.lifetimes.is_none() {
        return Ok(());
    }
    wait_until_none_is_due(world, checker, plan).await?;

    if plan.has_leaps() {
        // Only wall clocks count for lifetimes, and a whole leap would cost another election.
        world.record("nemesis", "all lifetimes pass".to_owned());
        (0..plan.nodes.len()).for_each(|node| world.clock(node).jump_wall(LEAP_MS_MAX as i64));
        wait_until_none_is_due(world, checker, plan).await?;
    }
    Ok(())
}

async fn wait_until_none_is_due(
    world: &World,
    checker: &StateChecker,
    plan: &Plan,
) -> Result<(), Violation> {
    let until = world.now() + EXPIRY_MAX;
    while let Some(due) = find_due(world, checker, plan) {
        if world.now() > until {
            let evidence = format!("{EXPIRY_MAX:?} after the last client, {due}");
            return Err(Violation::new(Invariant::DueStateExpires, evidence));
        }
        world.sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

fn find_due(world: &World, checker: &StateChecker, plan: &Plan) -> Option<String> {
    let image = checker.image();
    let topics = [group::TOPIC, transaction::TOPIC].map(|name| image.topic(name));

    topics.into_iter().flatten().find_map(|topic| {
        (0..topic.partition_count()).find_map(|index| {
            let node = node_of(topic.partition(index)?.leader?);
            let batches = checker.batches(world, node, (topic.id, index), Offset(0))?;
            let now_ms = world.clock(node).wall_ms();
            match &*topic.name {
                group::TOPIC => expiry::due_group_state(plan, &batches, now_ms),
                _ => expiry::due_transaction_state(plan, &batches, now_ms),
            }
        })
    })
}
