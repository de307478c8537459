//! What happens to addresses costs no broker its place (`HealthyBrokerKept`): while its process runs and can
//! reach the controller, it is not fenced, and no other process gets its id.
//!
//! Replication that stays stuck after an address is right again breaks `ServesOnceHealed`.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use ottla_base::env::probe::Event;
use ottla_base::types::BrokerEpoch;
use ottla_base::types::cold::ColdCollect;
use ottla_sim_invariants::Invariant::HealthyBrokerKept;
use ottla_sim_invariants::Violation;
use ottla_sim_plan::Plan;
use ottla_sim_world::world::{World, id_of, node_of};

use super::state::StateChecker;

pub struct AddressChecker {
    applies_until: Duration,
    /// The brokers that are not fenced, by their nodes.
    active: Mutex<BTreeMap<usize, BrokerEpoch>>,
}

impl AddressChecker {
    pub fn of(plan: &Plan) -> AddressChecker {
        // When the faults are over, the nodes outside the core are cut off.
        let until_ms = if plan.keeps_brokers_healthy() { plan.lasts_ms } else { 0 };
        AddressChecker { applies_until: Duration::from_millis(until_ms), active: Mutex::default() }
    }

    /// To be called after `checker` has seen the event.
    pub fn observe(&self, world: &World, checker: &StateChecker, event: &Event) {
        if !matches!(event, Event::MetadataCommitted { .. }) || world.now() >= self.applies_until {
            return;
        }
        let image = checker.image();
        let active = image.brokers_alive().map(|it| (node_of(it.id), it.epoch)).cold_collect();
        let before = std::mem::replace(&mut *self.active.lock().unwrap(), active);
        for (node, epoch) in before.into_iter().filter(|(node, _)| world.intends_to_serve(*node)) {
            let what = match image.broker(id_of(node)) {
                Some(now) if now.epoch != epoch => "has lost its id to another process",
                Some(now) if now.fenced => "is fenced",
                _ => continue,
            };
            let evidence = format!("{} runs, and {what}", world.name(node));
            Violation::new(HealthyBrokerKept, evidence).raise();
        }
    }
}
