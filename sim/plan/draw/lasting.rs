//! Which runs end with a fault that lasts.

use ottla_sim_world::disk::device::Device;
use ottla_sim_world::prng::Prng;

use crate::fault::{Class, Fault, Lasting, PlannedFault, ReplicatedLog, Roles};
use crate::{NodeRole, Plan};

/// Of the clusters that can do without any one of their nodes.
const SHARE: f64 = 0.4;

/// The other kinds count on longer sessions than small worlds have.
const OF_SMALL_WORLDS: [Lasting; 3] =
    [Lasting::CutOff, Lasting::WithoutMetadata, Lasting::HangingDisk];
const SHARE_OF_SMALL_WORLDS: f64 = 0.25;

const WITH_DISK_HEALTH: f64 = 0.7;

const LAG: &str = "replica.lag.time.max.ms";
const DEFAULT_LAG_MS: &str = "30000";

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
        self.end_with(kind, self.lasts_ms - (self.lasts_ms / 2).min(60_000), prng);
    }

    /// Most runs have writes that take time, and nodes that act on sick disks and silent peers, as they do by default.
    pub(super) fn draw_disk_health(&mut self, prng: &mut Prng) {
        if !prng.happens(WITH_DISK_HEALTH) {
            return;
        }
        self.drills.clear();
        self.device = Device {
            write_micros: prng.between(1..100) as u32,
            lacks_syncfs: prng.happens(0.5),
            ..self.device
        };
        for name in ["broker.silence.timeout.ms", "log.dir.impaired.ms"] {
            self.options.insert(name.into(), "2000".into());
        }
        self.options.insert("controller.quorum.restart.wait.ms".into(), "3000".into());
        // The scrubber must find only the corrupt batches of the lasting fault, whatever is truncated or
        // compacted beside it.
        let is_lasting = |planned: &&PlannedFault| {
            matches!(planned.fault, Fault::Lasting { kind: Lasting::CorruptBatches, .. })
        };
        let (lasting, others): (Vec<_>, Vec<_>) = self.faults.iter().partition(is_lasting);
        if !others
            .iter()
            .any(|planned| matches!(planned.fault.class(), Class::Damage | Class::DiskErrors))
        {
            self.options.insert("log.scrub.interval.ms".into(), "5000".into());
            if !lasting.is_empty() {
                self.options
                    .insert("log.scrub.io.max.bytes.per.second".into(), "1000000000".into());
            }
        }
        if self.nodes.len() > 1 && prng.happens(0.5) {
            // Followers fetch ahead of their syncs only after a full response.
            self.options.insert("replica.fetch.max.bytes".into(), "1000".into());
            self.options.insert("num.replica.fetchers".into(), prng.between(1..3).to_string());
        }
    }

    /// A fault for the whole run that only those options overcome.
    pub(super) fn draw_sick_node(&mut self, prng: &mut Prng) {
        let has_lasting = self.faults.iter().any(|it| matches!(it.fault, Fault::Lasting { .. }));
        if self.can_spare_any_node()
            && self.options.contains_key("log.dir.impaired.ms")
            && !self.faults.is_empty()
            && !has_lasting
            && prng.happens(SHARE)
        {
            let kind = *prng.pick(&[
                Lasting::SlowDisk,
                Lasting::HangingDisk,
                Lasting::AllDisksSlow,
                Lasting::Pauses,
                Lasting::WithoutMetadata,
            ]);
            let kind = match kind {
                Lasting::AllDisksSlow if !self.has_second_dir() => Lasting::HangingDisk,
                kind => kind,
            };
            if kind == Lasting::AllDisksSlow {
                // No replica may leave then. With a lag of a few slow syncs, one would have to.
                self.options.insert(LAG.into(), DEFAULT_LAG_MS.into());
            }
            self.end_with(kind, 0, prng);
        }
    }

    /// Half of these worlds have no silence timeout, because no safeguard may depend on it.
    pub(super) fn draw_lasting_in_small_world(&mut self, prng: &mut Prng) {
        let has_commands = !self.moves.is_empty() || !self.operations.is_empty();
        if !self.can_spare_any_node() || has_commands || !prng.happens(SHARE_OF_SMALL_WORLDS) {
            return;
        }

        let kind = *prng.pick(&OF_SMALL_WORLDS);
        if kind == Lasting::HangingDisk && !self.options.contains_key("log.dir.impaired.ms") {
            return;
        }
        if prng.happens(0.5) {
            self.options.remove("broker.silence.timeout.ms");
        }
        self.end_with(kind, self.lasts_ms - (self.lasts_ms / 4).min(10_000), prng);
    }

    fn end_with(&mut self, kind: Lasting, at_ms: u64, prng: &mut Prng) {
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

    #[test]
    fn where_all_disks_are_slow_the_replicas_may_lag() {
        let mut plans = (0..100).map(|seed| Plan::draw_without_story(seed, 4000, 3));
        let fits = |plan: &Plan| plan.has_second_dir() && plan.can_spare_any_node();
        let mut plan = plans.find(|plan| fits(plan) && !plan.faults.is_empty()).unwrap();
        plan.faults.retain(|planned| !matches!(planned.fault, Fault::Lasting { .. }));
        plan.options.insert("log.dir.impaired.ms".into(), "2000".into());
        plan.options.insert(LAG.into(), "3000".into());

        let drawn = (0..200).map(|seed| {
            let mut plan = plan.clone();
            plan.draw_sick_node(&mut Prng::stream(
                seed,
                ottla_sim_world::prng::Subsystem::Plan,
                0,
                0,
            ));
            plan
        });
        let is_slow = |planned: &PlannedFault| {
            matches!(planned.fault, Fault::Lasting { kind: Lasting::AllDisksSlow, .. })
        };
        let slow: Vec<Plan> = drawn.filter(|plan| plan.faults.iter().any(is_slow)).collect();

        assert!(!slow.is_empty());
        assert!(slow.iter().all(|plan| plan.options[LAG] == DEFAULT_LAG_MS));
    }
}
