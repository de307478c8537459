//! What small and tiny worlds draw last: the calm stretch, the missteps of clients, and flipped bits in
//! batches that another replica has intact.

use ottla_base::types::cold::ColdSort;
use ottla_sim_world::prng::{Prng, Subsystem};

use crate::Plan;
use crate::fault::{Class, Fault};

/// The other runs keep the older end, in which open transactions and dead members time out in silence.
const WITH_CALM: f64 = 0.7;

/// The longer stretches outlast the sessions of brokers, and the longest those of members.
const CALM_MS: [u64; 10] = [0, 0, 0, 0, 0, 0, 0, 2500, 2500, 7000];

const WITH_BROKEN_MINORITY: f64 = 0.1;
const WITH_MISSTEPS: f64 = 0.4;

/// Of the clusters in which an intact copy is sure to stay.
const WITH_FLIPS: f64 = 0.35;
const TABLES_WITH_FLIPS: f64 = 0.7;
const FLIPS_MAX: u64 = 8;

const MIN_ISR: &str = "min.insync.replicas";

impl Plan {
    pub fn flips_batches(&self) -> bool {
        self.faults.iter().any(|planned| matches!(planned.fault, Fault::FlipBatch { .. }))
    }

    pub(super) fn draw_calm_and_damage(&mut self) {
        let seed = self.seed;
        let stream = |number| Prng::stream(seed, Subsystem::Plan, number, 0);

        self.draw_flips(&mut stream(340));
        self.draw_calm(&mut stream(341));

        // In a run without faults no client may meet an error.
        let prng = &mut stream(342);
        if !self.faults.is_empty() && prng.happens(WITH_MISSTEPS) {
            self.misstep_percent = *prng.pick(&[5, 15]);
        }
    }

    fn draw_calm(&mut self, prng: &mut Prng) {
        if !prng.happens(WITH_CALM) {
            return;
        }
        self.calm_ms = Some(*prng.pick(&CALM_MS));

        // The other clients make new connections all the time, and would wait for the broken node.
        let has_plain_load = self.wanted.is_empty() && self.operations.is_empty();
        let fits = has_plain_load && self.can_spare_any_node() && self.moves.is_empty();
        if fits && !self.flips_batches() && prng.happens(WITH_BROKEN_MINORITY) {
            let broken = prng.index(self.nodes.len());
            self.core = (0..self.nodes.len()).filter(|node| *node != broken).collect();
        }
    }

    fn draw_flips(&mut self, prng: &mut Prng) {
        let share = if self.tables.is_empty() { WITH_FLIPS } else { TABLES_WITH_FLIPS };
        if !self.keeps_intact_copies() || !prng.happens(share) {
            return;
        }

        let options = [
            (MIN_ISR, "2"),
            // Only batches below the recovery point are damaged.
            ("log.flush.offset.checkpoint.interval.ms", "500"),
            // After a long interval the cleaner, a follower or a coordinator is the first to notice.
            ("log.scrub.interval.ms", *prng.pick(&["500", "2000", "5000"])),
            ("log.scrub.io.max.bytes.per.second", "1000000000"),
        ];
        for (name, value) in options {
            self.options.insert(name.to_owned(), value.to_owned());
            self.nodes.iter_mut().for_each(|node| drop(node.options.remove(name)));
        }
        for topic in &mut self.topics {
            topic.configs.retain(|name, value| name != MIN_ISR || value != "1");
        }

        let brokers: Vec<usize> = self.brokers().collect();
        for _ in 0..prng.between(2..FLIPS_MAX) {
            let at_ms = prng.between(self.lasts_ms / 3..self.lasts_ms);
            self.add_fault(at_ms, Fault::FlipBatch { node: *prng.pick(&brokers) });
        }
        self.faults.cold_sort_by_key(|planned| planned.at_ms);
    }

    /// Whether each partition has two replicas, and nothing but a flipped bit takes a copy away.
    fn keeps_intact_copies(&self) -> bool {
        let is_replicated =
            self.options.get("default.replication.factor").is_some_and(|factor| factor != "1");
        let loses_copies = self.faults.iter().any(|planned| {
            matches!(planned.fault, Fault::Lasting { .. })
                || matches!(planned.fault.class(), Class::Damage | Class::DiskErrors)
        });
        let is_relaxed =
            self.topics.iter().any(|topic| topic.configs.contains_key("flush.messages"));
        let moves = !self.moves.is_empty() || !self.operations.is_empty();

        // The readers of these features take a wrong checksum for the broker's mistake.
        let has_strict_readers = self.store.is_some()
            || self.queue.is_some()
            || self.monitor.is_some()
            || self.schemas.is_some()
            || self.is_secured();

        is_replicated && !(loses_copies || is_relaxed || moves || has_strict_readers)
    }
}
