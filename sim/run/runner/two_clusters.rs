//! Begins a run with a mirror, and sums it up. `mirror` has its phases.

use std::sync::Arc;

use ottla_sim_check::history::Summary;
use ottla_sim_check::mirror::MirrorChecker;
use ottla_sim_invariants::Kind;
use ottla_sim_plan::Plan;
use ottla_sim_world::world::World;

use super::{Failure, RunState, VACUOUS, failure};
use crate::mirror;

pub(super) async fn run(
    world: &World,
    plan: &Arc<Plan>,
    remains: &RunState,
) -> Result<Summary, Failure> {
    let checker = remains.mirror.get_or_init(|| Arc::new(MirrorChecker::new(world, plan)));
    mirror::run(world, plan, checker).await;

    match checker.copied_records() {
        0 => Err(failure(Kind::Harness, None, format!("{VACUOUS}: no record was copied"))),
        acknowledged => Ok(Summary { acknowledged, ..Summary::default() }),
    }
}
