//! Why a run has failed: a violation, a panic, or trouble of the simulator itself.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use ottla_sim_invariants::{Invariant, Kind, Violation, cases};
use ottla_sim_plan::Plan;
use ottla_sim_world::disk::bulk::Overtaken;
use ottla_sim_world::world::ClientPanic;

use super::Failure;

pub(super) const VACUOUS: &str = "a vacuous run";

impl Failure {
    /// Nothing was wrong, but nothing was proved.
    pub fn is_vacuous(&self) -> bool {
        self.kind == Kind::Harness && self.evidence.starts_with(VACUOUS)
    }
}

pub(super) fn excuse_in_gate(plan: &Plan, coverage: &BTreeMap<String, u64>) -> Option<Failure> {
    let rule = cases::first_excused(coverage).filter(|_| plan.is_gate)?;
    Some(failure(Kind::Harness, None, format!("the rule {rule} has used an excuse in the gate")))
}

pub(super) fn failure(kind: Kind, invariant: Option<Invariant>, evidence: String) -> Failure {
    Failure { kind, invariant, evidence, events: vec![] }
}

pub(super) fn violation_failure(violation: Violation) -> Failure {
    let Violation { invariant, evidence } = violation;
    let kind = if invariant.is_liveness() { Kind::Liveness } else { Kind::Safety };
    failure(kind, Some(invariant), evidence)
}

pub(super) fn panic_failure(payload: Box<dyn Any + Send>, panic: &str) -> Failure {
    if let Some(Overtaken { evidence }) = payload.downcast_ref() {
        return violation_failure(Violation::new(Invariant::BulkWorkInOrder, evidence.clone()));
    }

    let is_of_client = payload.is::<ClientPanic>();
    let payload = payload.downcast::<ClientPanic>().map_or_else(|other| other, |client| client.0);
    match payload.downcast::<Violation>() {
        Ok(violation) => violation_failure(*violation),
        Err(_) if is_of_client => {
            failure(Kind::Harness, None, format!("{panic}\nin a simulated client"))
        }
        Err(_) if panic.contains("panicked at sim/") => {
            failure(Kind::Harness, None, panic.to_string())
        }
        Err(_) => failure(Kind::Panic, None, panic.to_string()),
    }
}

/// Records the first panic. Later ones come from the clean-up.
pub(super) fn record_first_panic(to: Arc<Mutex<String>>) {
    std::panic::set_hook(Box::new(move |info| {
        let mut kept = to.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        if kept.is_empty() {
            *kept = info.to_string();
        }
    }));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_in_the_library_is_judged_by_its_host() {
        let kind = |payload| panic_failure(payload, "panicked at src/protocol.rs:1:2").kind;
        let lost = Violation::new(Invariant::AcknowledgedNeverLost, String::new());

        assert_eq!(kind(Box::new("empty")), Kind::Panic);
        assert_eq!(kind(Box::new(ClientPanic(Box::new("empty")))), Kind::Harness);
        assert_eq!(kind(Box::new(ClientPanic(Box::new(lost)))), Kind::Safety);
    }
}
