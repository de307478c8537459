//! Plans in which one node does not keep what it has acknowledged: its disk goes back, or its own options relax
//! its syncs. Every topic needs two replicas for a write, so no record may be lost.
//!
//! A quarter of the cluster plans without a story have one unreliable node. Its disk goes back to a
//! snapshot, ignores syncs or comes back empty (`run/nemesis/rollback.rs`), or its own options turn
//! syncs off. Every topic needs two replicas for a write there, so no record may be lost. The
//! stories `old_disk_*` and `one_broker_does_not_sync` aim the same at leaders.

use ottla_base::types::cold::ColdSort;
use ottla_sim_world::prng::Prng;

use super::faults;
use crate::Plan;
use crate::fault::{Class, Fault, PlannedFault, Rollback};
use crate::features::Feature;

const CLUSTERS_WITH_UNRELIABLE_NODE: f64 = 0.25;
const MIN_ISR: &str = "min.insync.replicas";
const FLUSH_MESSAGES: &str = "log.flush.interval.messages";

impl Plan {
    pub(super) fn draw_unreliable_node(&mut self, prng: &mut Prng) {
        let brokers: Vec<usize> = self.brokers().collect();
        let is_relaxed = self.topics.iter().any(|it| it.configs.contains_key("flush.messages"));
        let fits = brokers.len() >= 2 && !self.faults.is_empty() && !is_relaxed;
        let needs_tables = self.wanted.contains(&Feature::Compaction);
        if !fits || needs_tables || !prng.happens(CLUSTERS_WITH_UNRELIABLE_NODE) {
            return;
        }
        self.make_room_for_unreliable_node();
        let (node, does_not_sync) = (*prng.pick(&brokers), prng.happens(0.3));
        if does_not_sync {
            self.relax_node(node);
        }
        let mut at_ms = prng.between(2000..10_000);
        while at_ms + 8000 < self.lasts_ms {
            let (after_ms, down_ms) = (prng.between(10..8000), *prng.pick(&[0, 100, 2000]));
            if does_not_sync {
                let how = faults::kill(prng, Class::PowerLoss);
                self.add_fault(at_ms + after_ms, Fault::Kill { node, how, down_ms });
            } else {
                let how = *prng.pick(&Rollback::ALL);
                self.add_fault(at_ms, Fault::RollBack { node, how, after_ms, down_ms });
            }
            let all_lose_power = prng.happens(0.6);
            for other in (0..self.nodes.len()).filter(|it| all_lose_power && *it != node) {
                let how = faults::kill(prng, Class::PowerLoss);
                let down_ms = *prng.pick(&[100, 1500, 6000]);
                self.add_fault(at_ms + after_ms, Fault::Kill { node: other, how, down_ms });
            }
            at_ms += after_ms + prng.between(5000..60_000);
        }
        self.faults.cold_sort_by_key(|planned| planned.at_ms);
    }

    /// Removes what would make a second replica unreliable, or asks more of the first than its records.
    pub(super) fn make_room_for_unreliable_node(&mut self) {
        let mut raise = |name: &str| {
            let value = self.options.entry(name.to_string()).or_insert("2".to_string());
            if value == "1" {
                *value = "2".to_string();
            }
        };
        raise(MIN_ISR);
        raise("default.replication.factor");
        raise("offsets.topic.replication.factor");
        raise("transaction.state.log.replication.factor");
        raise("transaction.state.log.min.isr");
        for topic in &mut self.topics {
            topic.configs.retain(|name, value| (&**name, &**value) != (MIN_ISR, "1"));
        }
        // These create topics with options of their own, and delete records, which an old disk still has.
        self.admins.iter_mut().for_each(|admin| admin.steps.clear());
        self.models.clear();
        self.drills.clear();
        // An old disk misses a tombstone that the others have removed since.
        self.tables.clear();
        self.options.remove("log.cleaner.enable");
        // A directory that has failed counts as lost.
        let loses_directories = self.has_second_dir();
        self.faults.retain(|planned| match planned.fault.class() {
            Class::Damage => false,
            Class::DiskErrors => !loses_directories,
            _ => true,
        });
    }

    /// The node acknowledges records before it has synced them, by an option that only it has.
    pub(super) fn relax_node(&mut self, node: usize) {
        self.nodes[node].options.insert(FLUSH_MESSAGES.to_string(), i64::MAX.to_string());
    }

    pub fn relaxed_node(&self) -> Option<usize> {
        self.nodes.iter().position(|node| node.options.contains_key(FLUSH_MESSAGES))
    }

    pub(super) fn add_fault(&mut self, at_ms: u64, fault: Fault) {
        let id = self.faults.iter().map(|planned| planned.id + 1).max().unwrap_or(1);
        self.faults.push(PlannedFault { id, at_ms, trigger: None, roles: None, fault });
    }
}
