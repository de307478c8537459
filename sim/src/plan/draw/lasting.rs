//! Which runs end with a fault that lasts.

use crate::plan::fault::{Fault, Lasting, PlannedFault, ReplicatedLog, Roles};
use crate::plan::{NodeRole, Plan};
use crate::prng::Prng;

/// Of the clusters that can do without any one of their nodes.
const SHARE: f64 = 0.4;

const KINDS: [Lasting; 6] = [
    Lasting::Full,
    Lasting::KeptFull,
    Lasting::Dead,
    Lasting::Frozen,
    Lasting::CutOff,
    Lasting::CorruptBatches,
];

impl Plan {
    /// Whether there are three nodes, of which any two are a whole cluster.
    pub fn can_spare_any_node(&self) -> bool {
        self.nodes.len() == 3
            && self.nodes.iter().all(|node| node.roles == NodeRole::both())
            && !self.has_dynamic_voters()
    }

    /// It replaces the faults at the end of the run. Half of the time it strikes the active controller.
    pub(super) fn draw_lasting_fault(&mut self, prng: &mut Prng) {
        if !self.can_spare_any_node() || self.faults.is_empty() || !prng.happens(SHARE) {
            return;
        }
        let kind = match *prng.pick(&KINDS) {
            // Only the reserve of the first directory says whether a broker may give up.
            Lasting::KeptFull if self.has_second_dir() => Lasting::Full,
            kind => kind,
        };
        let at_ms = self.lasts_ms - (self.lasts_ms / 2).min(60_000);
        self.faults.retain(|planned| planned.at_ms < at_ms);
        let id = self.faults.iter().map(|planned| planned.id).max().unwrap_or(0) + 1;
        let roles = Some(Roles { of: ReplicatedLog::Metadata, at_ms });
        let fault = Fault::Lasting { node: prng.index(2), kind };
        self.faults.push(PlannedFault { id, at_ms, trigger: None, roles, fault });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_lasting_fault_is_drawn_and_is_the_last_of_its_plan() {
        let mut kinds = vec![];
        for plan in (0..600).map(|seed| Plan::draw_without_story(seed, 4000, 3)) {
            for (at, planned) in plan.faults.iter().enumerate() {
                if let Fault::Lasting { kind, .. } = planned.fault {
                    assert_eq!(at + 1, plan.faults.len());
                    kinds.push(kind);
                }
            }
        }
        assert!(KINDS.iter().all(|kind| kinds.contains(kind)), "{kinds:?}");
    }
}
