//! What only an old or a large cluster has: counters near their limits, files that take minutes to
//! remove, damage that nobody notices for long, and more idle consumers than fit into the
//! memory for requests.

use ottla_base::types::cold::ColdSort;
use ottla_sim_world::first_values::FirstValues;
use ottla_sim_world::prng::{Prng, Subsystem};

use crate::clients::ConsumerPlan;
use crate::fault::Fault;
use crate::features::Focus;
use crate::{Move, Plan, PlannedMove, queue};

/// The shares of the plans that have each.
const WITH_HIGH_COUNTERS: f64 = 0.5;
const WITH_LARGE_FILES: f64 = 0.25;
/// Of the plans that flip bits and have compacted tables.
const WITH_OLD_DAMAGE: f64 = 0.7;
/// These two are shares of the clusters that are about replication or metadata.
const WITH_MOVES_IN_OUTAGES: f64 = 0.3;
const WITH_CROWD: f64 = 0.08;

/// In a plan with high counters, the share of the counters that are.
const HIGH: f64 = 0.7;

/// An epoch starts below one of these. None overflows, because Kafka's would, too. But the sum of
/// two does.
const EPOCH_LIMITS: [i32; 3] = [1 << 15, 1 << 16, i32::MAX - 1_000_000];
const OFFSET_LIMITS: [i64; 2] = [1 << 31, 1 << 32];

/// The topics of clients that take their first offsets from the plan, or from the broker.
const TOPIC_PREFIXES: [&str; 8] = [
    "__consumer_offsets",
    "__share_group_state",
    "__transaction_state",
    "model-",
    "payments-",
    "receipts-",
    "table-",
    queue::TOPIC,
];

/// A quarter of this is for fetches, and the crowd needs twice that much.
const CROWDED_REQUEST_BYTES: u32 = 96 << 10;
const CROWD: usize = 20;
/// Until the first fault, each commit is held to a short time (`CommitsWithoutDelay`).
const CROWDED_CALM_MS: u64 = 2500;

impl Plan {
    pub(super) fn draw_age(&mut self) {
        let seed = self.seed;
        let stream = |number| Prng::stream(seed, Subsystem::Plan, number, 0);

        self.draw_first_values(&mut stream(310));
        self.draw_large_files(&mut stream(311));
        self.draw_old_damage(&mut stream(314));
        if self.nodes.len() > 1 && matches!(self.focus, Some(Focus::Replication | Focus::Metadata))
        {
            self.draw_moves_in_outages(&mut stream(312));
            self.draw_crowd(&mut stream(313));
        }
    }

    fn draw_first_values(&mut self, prng: &mut Prng) {
        if !prng.happens(WITH_HIGH_COUNTERS) {
            return;
        }

        let mut epoch = || {
            let first = *prng.pick(&EPOCH_LIMITS) - prng.between(1..4) as i32;
            if prng.happens(HIGH) { first } else { 0 }
        };
        let mut first = FirstValues {
            leader_epoch: epoch(),
            partition_epoch: epoch(),
            quorum_epoch: epoch(),
            group_epoch: epoch(),
            ..FirstValues::default()
        };

        if prng.happens(HIGH) {
            // A worker may send an epoch that is seven too high, which must not wrap to a valid 1.
            first.session_epoch = i32::MAX - prng.between(0..6) as i32;
        }
        if prng.happens(HIGH) {
            // Each start of a broker takes a block of a thousand.
            let distance = *prng.pick(&[1, 2, 1000, 1001]);
            first.producer_id = *prng.pick(&OFFSET_LIMITS) - distance;
        }

        // A tiered log that starts above 0 has its earlier records in the store.
        if self.store.is_none() && prng.happens(HIGH) {
            let planned = self.topics.iter().map(|topic| topic.name.as_str());
            for prefix in planned.chain(TOPIC_PREFIXES) {
                let distance_max = *prng.pick(&[4, 30, 200]);
                let distance = prng.between(1..distance_max) as i64;
                first.offsets.insert(prefix.to_owned(), *prng.pick(&OFFSET_LIMITS) - distance);
            }
        }
        self.first_values = first;
    }

    /// A kilobyte takes from a second to four minutes to remove, so no run waits for the end of it.
    fn draw_large_files(&mut self, prng: &mut Prng) {
        if !self.ends_early || self.idles || !prng.happens(WITH_LARGE_FILES) {
            return;
        }
        self.device.size_scale = 1 << prng.between(17..26);

        // An old node removes a snapshot of the metadata for each one that it writes.
        let delay_ms = prng.pick(&["0", "300"]).to_string();
        self.options.insert("log.segment.delete.delay.ms".to_owned(), delay_ms);
        for node in self.nodes.iter_mut().filter(|_| prng.happens(0.7)) {
            for name in
                ["metadata.log.max.record.bytes.between.snapshots", "metadata.max.retention.bytes"]
            {
                node.options.insert(name.to_owned(), "1000".to_owned());
            }
        }
        self.last_stop |= prng.happens(0.5);
    }

    /// The scrubber of a large disk takes days. So the intact replicas compact a damaged batch away
    /// before anybody has noticed it.
    fn draw_old_damage(&mut self, prng: &mut Prng) {
        if !self.flips_batches() || self.tables.is_empty() || !prng.happens(WITH_OLD_DAMAGE) {
            return;
        }

        let owned = |(name, value): (&str, &str)| (name.to_owned(), value.to_owned());
        let options = [("log.cleaner.backoff.ms", "500"), ("log.scrub.interval.ms", "5000")];
        self.options.extend(options.map(owned));

        let configs = [
            ("cleanup.policy", "compact"),
            ("min.cleanable.dirty.ratio", "0"),
            ("min.compaction.lag.ms", "0"),
            ("segment.ms", "1000"),
        ];
        for table in &mut self.tables {
            table.configs.extend(configs.map(owned));
        }
    }

    /// Operators move replicas away from a broker that is down, and restart brokers during moves.
    fn draw_moves_in_outages(&mut self, prng: &mut Prng) {
        let has_commands =
            self.moves.iter().any(|planned| matches!(planned.what, Move::ByCommand { .. }));
        // A move could drop the only intact copy of a flipped batch, or wait for a broken node.
        let forbids_moves = has_commands || self.flips_batches() || !self.core.is_empty();
        if forbids_moves || !prng.happens(WITH_MOVES_IN_OUTAGES) {
            return;
        }

        let all: Vec<usize> = self.brokers().collect();
        for planned in &self.faults {
            let (Fault::Kill { node, .. } | Fault::Stop { node, .. }) = planned.fault else {
                continue;
            };
            if !all.contains(&node) || all.len() == 1 {
                continue;
            }

            // The mover's time begins when the topics exist, about half a second into the run.
            let at_ms = planned.at_ms.saturating_sub(prng.between(0..700));
            let topic = prng.index(self.topics.len());
            let partition = prng.index(self.topics[topic].partitions as usize) as i32;
            let brokers = all.iter().copied().filter(|broker| *broker != node).collect();
            let what = Move::ToExactly { brokers };
            self.moves.push(PlannedMove { at_ms, topic, partition, what });
        }
        self.moves.cold_sort_by_key(|planned| planned.at_ms);
    }

    /// Many consumers wait for more bytes than ever come.
    fn draw_crowd(&mut self, prng: &mut Prng) {
        if !prng.happens(WITH_CROWD) {
            return;
        }

        let idle = ConsumerPlan {
            topics: vec![0],
            // A request in a session would be too small to fill the memory.
            sessions: false,
            rack: None,
            wait_ms: *prng.pick(&[500, 900]),
            bytes_min: 1 << 20,
            bytes_max: 1 << 20,
            pause_ms: 1,
            follows: false,
            turns: vec![],
        };
        self.consumers.extend(vec![idle; CROWD]);
        self.options
            .insert("queued.max.request.bytes".to_owned(), CROWDED_REQUEST_BYTES.to_string());

        self.faults.retain(|planned| planned.at_ms >= CROWDED_CALM_MS);
        self.moves.retain(|planned| planned.at_ms >= CROWDED_CALM_MS);
    }
}
