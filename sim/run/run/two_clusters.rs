//! Begins a run with a mirror, and sums it up. `mirror` has its phases.

use std::sync::Arc;

use super::{Failure, RunState, VACUOUS, failure};
use crate::check::history::Summary;
use crate::check::mirror::MirrorChecker;
use crate::invariants::Kind;
use crate::mirror;
use crate::plan::Plan;
use crate::world::World;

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
