//! Runs the calm stretch of a plan, which `run/calm.rs` describes.

use std::collections::BTreeSet;

use ottla_sim_check::state::StateChecker;
use ottla_sim_workload::Workload;
use ottla_sim_world::world::World;

use super::{Failure, SETTLE_MAX, check_unexpected_stop, violation_failure};
use crate::calm::{CalmStretch, LOOK_INTERVAL};
use crate::operator::Operator;

/// Does nothing if the stretch is over. False: the nodes that were healed are not enough any more.
pub(super) async fn run(
    world: &World,
    operator: &Operator,
    checker: &StateChecker,
    workload: &Workload,
    core: &BTreeSet<usize>,
) -> Result<bool, Failure> {
    if workload.plan.calm_ms.is_none() || !workload.begin_calm() {
        return Ok(true);
    }

    // An administrator that never ends excuses all parties. The next phase reports it.
    let until = world.now() + 2 * SETTLE_MAX;

    let mut stretch = CalmStretch::begin(world, checker, workload, core);
    while !stretch.is_over() && world.now() < until {
        world.sleep(LOOK_INTERVAL).await;
        check_unexpected_stop(operator)?;
        if checker.core_with(core.clone()) != *core {
            return Ok(false);
        }
        stretch.look().map_err(violation_failure)?;
    }

    world.record("nemesis", "the load ends".to_owned());
    workload.end_calm();
    Ok(true)
}
