//! Faults of addresses in a cluster: a dead proxy before a healthy node, an address that leads to another node,
//! two nodes that exchange their addresses, and a second process with the id of a broker.
//!
//! Some plans have only these, one after the other, and restarts. Then no broker that runs may be fenced
//! (`check/addresses.rs`). Other plans get them beside their other faults, and at the ports of controllers, too.
//!
//! Some clusters have faults of addresses between their nodes. An address refuses connections, as a
//! dead proxy before a healthy node does. Or it leads to another node, also after two nodes have
//! restarted with each other's addresses. Or a twin runs: a second process with the options of a
//! broker that is no controller. In plans that have only such faults and restarts, no running
//! broker may be fenced or replaced, and the twin must give up (`HealthyBrokerKept`). A connection
//! to the wrong node outlives its fault, so replication that stays stuck breaks `ServesOnceHealed`.

use ottla_base::types::cold::ColdSort;
use ottla_sim_world::prng::Prng;
use ottla_sim_world::world::Kill;

use crate::fault::{Class, Fault, PlannedFault, ReplicatedLog, Roles};
use crate::features::Feature;
use crate::{BROKER_PORT, CONTROLLER_PORT, NodeRole, Plan};

/// The share of the plans with a reliable network and fixed voters that have these faults alone.
const ALONE: f64 = 0.35;
/// The share of the others that have them, too.
const BESIDE_OTHERS: f64 = 0.2;

/// A twin gives up after a minute. Some are left to run for longer than that.
const TWIN_MS: [u64; 3] = [5000, 15_000, 100_000];

impl Plan {
    pub fn has_wrong_addresses(&self) -> bool {
        self.faults.iter().any(|planned| planned.fault.class() == Class::Addresses)
    }

    /// Whether the plan has faults of addresses, and none that could keep a running broker from its controller.
    pub fn keeps_brokers_healthy(&self) -> bool {
        let faults = || self.faults.iter().map(|planned| &planned.fault);
        let is_harmless = |fault: &Fault| match fault {
            Fault::Refuse { port, .. } | Fault::Misroute { port, .. } => *port == Some(BROKER_PORT),
            Fault::Kill { how, .. } => *how == Kill::Process,
            Fault::Stop { power, .. } => power.is_none(),
            Fault::Twin { .. } => true,
            _ => false,
        };
        faults().any(|fault| fault.class() == Class::Addresses)
            && faults().all(is_harmless)
            && self.link.loss_ppm == 0
            && !self.has_dynamic_voters()
    }
}

/// Adds faults to some plans of clusters. A plan without faults gets none, nor does one whose clients must know
/// which node responds.
pub fn add(prng: &mut Prng, plan: &mut Plan) {
    let needs_addresses = [Feature::Logins, Feature::Monitoring, Feature::Schemas]
        .iter()
        .any(|feature| plan.wanted.contains(feature));
    if plan.nodes.len() == 1 || plan.faults.is_empty() || needs_addresses {
        return;
    }
    let is_alone = plan.link.loss_ppm == 0 && !plan.has_dynamic_voters() && prng.happens(ALONE);
    if is_alone {
        plan.faults.clear();
    } else if !prng.happens(BESIDE_OTHERS) {
        return;
    }
    let mut id = plan.faults.iter().map(|it| it.id).max().unwrap_or(0);
    let mut at_ms = prng.between(3000..8000);
    while at_ms < plan.lasts_ms {
        let (roles, mut faults) = episode(prng, plan, is_alone, at_ms);
        let lasts_ms = faults.iter_mut().filter_map(|(_, it)| it.lasts_ms().copied()).max();
        for (after_ms, fault) in faults {
            id += 1;
            let at_ms = (at_ms + after_ms).min(plan.lasts_ms - 1);
            plan.faults.push(PlannedFault { id, at_ms, trigger: None, roles, fault });
        }
        at_ms += lasts_ms.unwrap_or(0) + prng.between(6000..12_000);
    }
    plan.faults.cold_sort_by_key(|planned| planned.at_ms);
}

/// Faults that belong together, each with its delay.
fn episode(
    prng: &mut Prng,
    plan: &Plan,
    is_alone: bool,
    at_ms: u64,
) -> (Option<Roles>, Vec<(u64, Fault)>) {
    let nodes = plan.nodes.len();
    let node = prng.index(nodes);
    let other = (node + 1 + prng.index(nodes - 1)) % nodes;
    let ports = [Some(BROKER_PORT), Some(CONTROLLER_PORT), None];
    let port = if is_alone { ports[0] } else { *prng.pick(&ports) };
    let (ms, down_ms) = (prng.between(2000..15_000), prng.between(0..2000));
    let restart = |node| Fault::Kill { node, how: Kill::Process, down_ms };
    let misroute = |node, to| Fault::Misroute { node, to, port, ms };
    // A second voter with one id would break the quorum's own assumptions.
    let can_have_twin = |node: &usize| is_alone && plan.nodes[*node].roles == [NodeRole::Broker];
    let twin = [node, other].into_iter().find(can_have_twin).filter(|_| prng.happens(0.4));
    let faults = match (twin, prng.index(4)) {
        (Some(node), _) => vec![(0, Fault::Twin { node, ms: *prng.pick(&TWIN_MS) })],
        (None, 0) => vec![(0, Fault::Refuse { node, port, ms })],
        (None, 1) => {
            // The next controller has never reached the broker.
            let refuse = Fault::Refuse { node: node.max(other), port, ms };
            let stop = Fault::Stop { node: 0, patience_ms: 30_000, down_ms, power: None };
            let leader_ends = if prng.happens(0.5) { stop } else { restart(0) };
            let roles = Roles { of: ReplicatedLog::Metadata, at_ms };
            return (Some(roles), vec![(0, refuse), (prng.between(0..2000), leader_ends)]);
        }
        (None, 2) => vec![(0, misroute(node, other))],
        // Both restart with each other's address, and the names lag behind.
        (None, _) => [restart(node), restart(other), misroute(node, other), misroute(other, node)]
            .map(|fault| (0, fault))
            .into(),
    };
    (None, faults)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_fault_is_drawn_and_twins_only_where_brokers_stay_healthy() {
        let (mut alone, mut beside) = ([0; 3], [0; 3]);
        for plan in (0..300).map(|seed| Plan::draw_with(seed, 120_000, Some(3), &[])) {
            let counts = if plan.keeps_brokers_healthy() { &mut alone } else { &mut beside };
            for planned in &plan.faults {
                match planned.fault {
                    Fault::Refuse { .. } => counts[0] += 1,
                    Fault::Misroute { .. } => counts[1] += 1,
                    Fault::Twin { .. } => counts[2] += 1,
                    _ => {}
                }
            }
        }
        assert_eq!((alone.map(|n| n > 0), beside.map(|n| n > 0)), ([true; 3], [true, true, false]));
    }
}
