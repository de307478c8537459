//! The end of a run without a budget. Its faults may have destroyed anything, so nothing has to be
//! served. But no broker may destroy a last copy, panic, or serve a record that nobody sent. And
//! an operator must be able to give each partition a leader again (`last_resort`).

use std::time::Duration;

use ottla_sim_check::damage;
use ottla_sim_check::history::Summary;
use ottla_sim_world::world::{World, client_program};

use super::hooks::Observers;
use super::{
    Failure, Kind, VACUOUS, check_unexpected_stop, client_hardware, failure, last_resort,
    violation_failure,
};
use crate::nemesis::Nemesis;

/// In this time all brokers return, and act on what they find: they elect, truncate and repair.
const AFTERMATH: Duration = Duration::from_secs(10);

pub(super) async fn finish(
    world: &World,
    nemesis: &Nemesis,
    observers: &Observers,
) -> Result<Summary, Failure> {
    let Observers { workload, budget, checker, last_copy, operator, .. } = observers;
    nemesis.heal(&nemesis.core());
    workload.heal();
    world.sleep(AFTERMATH).await;

    if workload.plan.has_last_resort {
        let (seen, checker) = (world.clone(), checker.clone());
        let program =
            client_program(move |env| last_resort::run(env, seen.clone(), checker.clone()));
        let client = world.add_node("operator", &client_hardware(), program);
        world.start(client);
        while world.is_running(client) {
            world.sleep(Duration::from_millis(100)).await;
        }
    }

    check_unexpected_stop(operator)?;
    damage::without_damaged(budget, workload.history.entries()).map_err(violation_failure)?;

    match last_copy.committed_records() {
        0 => Err(failure(Kind::Harness, None, format!("{VACUOUS}: nothing was committed"))),
        acknowledged => Ok(Summary { acknowledged, ..Summary::default() }),
    }
}
