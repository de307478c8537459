//! The end of a run without a budget. Its faults may have destroyed anything, so nothing has to be
//! served. But no broker may destroy a last copy, panic, or serve a record that nobody sent.

use std::time::Duration;

use super::hooks::Observers;
use super::{Failure, Kind, VACUOUS, check_unexpected_stop, failure, violation_failure};
use crate::check::damage;
use crate::check::history::Summary;
use crate::nemesis::Nemesis;
use crate::world::World;

/// In this time all brokers return, and act on what they find: they elect, truncate and repair.
const AFTERMATH: Duration = Duration::from_secs(10);

pub(super) async fn finish(
    world: &World,
    nemesis: &Nemesis,
    observers: &Observers,
) -> Result<Summary, Failure> {
    let Observers { workload, budget, last_copy, operator, .. } = observers;
    nemesis.heal(&nemesis.core());
    workload.heal();
    world.sleep(AFTERMATH).await;

    check_unexpected_stop(operator)?;
    damage::without_damaged(budget, workload.history.entries()).map_err(violation_failure)?;

    match last_copy.committed_records() {
        0 => Err(failure(Kind::Harness, None, format!("{VACUOUS}: nothing was committed"))),
        acknowledged => Ok(Summary { acknowledged, ..Summary::default() }),
    }
}
