//! Carries out the faults of addresses. They concern the connections between nodes; clients have other names.

use std::time::Duration;

use ottla_sim_invariants::{Invariant, Violation};
use ottla_sim_plan::NodeRole;
use ottla_sim_plan::fault::{Fault, PlannedFault};
use ottla_sim_world::net::link::LinkFault;
use ottla_sim_world::world::{Kill, World, id_of};

use super::Nemesis;

/// A twin waits for a minute, from the first refusal on.
const TWIN_LIFE_MAX: Duration = Duration::from_secs(90);

impl Nemesis {
    pub(super) fn strike_address(&self, planned: &PlannedFault) {
        let (node, leads_to, port, ms) = match planned.fault {
            Fault::Refuse { node, port, ms } => (node, None, port, ms),
            Fault::Misroute { node, to, port, ms } => (node, Some(to), port, ms),
            Fault::Twin { node, ms } => return self.start_twin(node, Duration::from_millis(ms)),
            _ => return,
        };
        let (network, id, nodes) = (&self.world.network, planned.id, 0..self.plan.nodes.len());
        network.with_links(|links| {
            for from in nodes.clone() {
                links.add_fault(id, from, node, LinkFault::Diverted { port, leads_to });
            }
        });
        network.reset_accepted(node, port, nodes);
        self.run_after(ms, move |world| world.network.with_links(|links| links.remove_fault(id)));
    }

    /// Starts the broker a second time, on a machine with an empty disk. The checkers know one process of each
    /// broker, so this happens only where the first one must keep its id.
    fn start_twin(&self, node: usize, lasts: Duration) {
        let (world, planned) = (&self.world, &self.plan.nodes[node]);
        let is_active = self.checker.image().active_epoch(id_of(node)).is_some();
        let is_healthy = is_active && world.intends_to_serve(node);
        if !is_healthy || planned.roles != [NodeRole::Broker] || !self.plan.keeps_brokers_healthy()
        {
            return world.record("nemesis", format!("node {node} gets no twin"));
        }
        let twin = world.add_node(&format!("twin-{node}"), &planned.hardware, world.program(node));
        world.set_watched(twin, false);
        world.start(twin);
        let faults_end = Duration::from_millis(self.plan.lasts_ms);
        let (lasts, ending) = (lasts.min(faults_end.saturating_sub(world.now())), world.clone());
        world.scheduler.run_after(lasts, move || {
            check_twin(&ending, twin, lasts).unwrap_or_else(|violation| violation.raise());
            ending.kill(twin, Kill::Process);
        });
    }
}

/// A twin never serves, and in the end says why.
fn check_twin(world: &World, twin: usize, lasted: Duration) -> Result<(), Violation> {
    let what = match world.exits(twin).pop() {
        _ if world.is_serving(twin) => "serves".to_owned(),
        Some(Err(why)) if why.starts_with("another running process has node.id") => return Ok(()),
        Some(exit) => format!("has ended with {exit:?}"),
        None if lasted > TWIN_LIFE_MAX => format!("still runs after {lasted:?}"),
        None => return Ok(()),
    };
    Err(Violation::new(Invariant::HealthyBrokerKept, format!("{} {what}", world.name(twin))))
}
