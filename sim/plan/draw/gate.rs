//! The gate: a small world of the core, in which no check has an excuse.
//!
//! Three nodes replicate one partition for two steady producers. Each fault aims at the leader of
//! that partition or of the quorum, so replicas often truncate their logs. One producer has `acks=1`
//! where the partition cannot fall below its `min.insync.replicas`, and the others have `acks=all`.
//!
//! The world has no tiers, relaxed syncs, damage, leaps of the clocks or old logs, because those
//! need excuses. It also leaves out the checks of hygiene, such as those of gauges and log lines.

use ottla_base::limits::bound::Bound;
use ottla_sim_world::disk::faults::Fault as DiskFault;
use ottla_sim_world::net::link::Link;
use ottla_sim_world::prng::{Prng, Subsystem};
use ottla_sim_world::triggers::{Milestone, Window};

use super::faults::{self, trigger_in};
use super::small::TIMEOUTS;
use crate::Plan;
use crate::clients::{Burst, ProducerPlan, RecordShape, TopicPlan};
use crate::fault::{Class, Fault, PlannedFault, Repair, ReplicatedLog, Roles, Trigger};

const NODES: usize = 3;
pub const LASTS_MS: u64 = 3600;
/// By then the topic has its first records.
const FIRST_FAULT_MS: u64 = 900;
const RECORD_INTERVAL_MS: u64 = 200;

/// A fault with roles names the leader by this number, and its followers by the next ones.
const LEADER: usize = 0;

/// A second fault may wait for one of these steps of the failover.
const STEPS: [Window; 5] = [
    Window::RareStep,
    Window::After(Milestone::ReplicaTruncated),
    Window::After(Milestone::LeaderChanged),
    Window::After(Milestone::IsrGrown),
    Window::After(Milestone::ControllerElected),
];

impl Plan {
    pub fn draw_gate(seed: u64) -> Plan {
        let stream = |number| Prng::stream(seed, Subsystem::Plan, 400, number);
        let prng = &mut stream(0);

        let mut plan = Plan::draw_nodes(seed, LASTS_MS, NODES, prng).without_hygiene();
        plan.is_gate = true;
        plan.is_small = true;
        plan.ends_early = true;
        plan.link = Link::FAST;
        plan.draw_gate_options(prng);
        plan.draw_machine(&mut stream(1));

        let isr_min = *prng.pick(&[1, 1, 2, 2, 2]);
        let configs = [("min.insync.replicas".to_owned(), isr_min.to_string())].into();
        plan.topics = vec![TopicPlan { name: "orders-0".to_owned(), partitions: 1, configs }];
        let acks = if isr_min == 1 { 1 } else { -1 };
        plan.producers =
            vec![steady_producer(prng), ProducerPlan { acks, ..steady_producer(prng) }];

        plan.draw_aimed_at_leaders(&mut stream(2));
        plan.draw_ends(&mut stream(3));
        plan.core.clear();
        plan
    }

    /// The same plan without the checks that only ask whether a healed cluster is tidy.
    pub fn without_hygiene(self) -> Plan {
        Plan {
            judges_error_lines: false,
            calm_ms: None,
            leak_check: None,
            idles: false,
            last_stop: false,
            skips_inspection: true,
            drills: vec![],
            ..self
        }
    }

    fn draw_gate_options(&mut self, prng: &mut Prng) {
        let drawn = [
            ("default.replication.factor", "3"),
            ("controller.quorum.restart.wait.ms", *prng.pick(&["0", "1000"])),
            ("replica.high.watermark.checkpoint.interval.ms", *prng.pick(&["500", "5000"])),
        ];
        for (name, value) in TIMEOUTS.into_iter().chain(drawn) {
            self.options.insert(name.to_owned(), value.to_owned());
        }

        // A small journal wraps within the run. A large one would cost more time than all records.
        self.bounds.insert(Bound::JournalFileBytes, *prng.pick(&[16 << 10, 64 << 10]));
    }

    fn draw_aimed_at_leaders(&mut self, prng: &mut Prng) {
        let mut at_ms = FIRST_FAULT_MS + prng.between(0..300);
        while at_ms < LASTS_MS {
            let of = *prng.pick(&[
                ReplicatedLog::FirstPartition,
                ReplicatedLog::FirstPartition,
                ReplicatedLog::Metadata,
            ]);
            let mut push = |trigger: Option<Trigger>, fault| {
                let id = self.faults.len() as u64 + 1;
                let roles = Some(Roles { of, at_ms });
                self.faults.push(PlannedFault { id, at_ms, trigger, roles, fault });
            };

            for fault in against_leader(prng) {
                push(None, fault);
            }
            if prng.happens(0.5) {
                let step = *prng.pick(&STEPS);
                let node = prng.index(NODES);
                push(Some(trigger_in(prng, step)), kill(prng, node));
            }
            at_ms += prng.between(300..2000);
        }
    }
}

/// The faults of one moment. Most outlast a session, so that another node takes over.
fn against_leader(prng: &mut Prng) -> Vec<Fault> {
    let ms = prng.between(600..2200);
    let cut = |from, to| Fault::Cut { from, to, port: None, ms };
    let follower = 1 + prng.index(NODES - 1);

    match prng.index(10) {
        // Clients still reach the leader, so it takes records that nobody else gets.
        0..=3 => (1..NODES).flat_map(|other| [cut(LEADER, other), cut(other, LEADER)]).collect(),
        4 => vec![cut(LEADER, follower), kill(prng, LEADER)],
        5 => vec![kill(prng, LEADER)],
        6 => vec![Fault::Pause { node: LEADER, ms }],
        7 => (0..NODES).map(|node| kill(prng, node)).collect(),
        8 => vec![Fault::DiskStall { node: *prng.pick(&[LEADER, follower]), ms }],
        _ => {
            let repair = Repair { after_ms: prng.between(10..500), ..faults::repair(prng) };
            let node = *prng.pick(&[LEADER, follower]);
            vec![Fault::DiskError { node, error: DiskFault::FailSync, calls_before: 0, repair }]
        }
    }
}

fn kill(prng: &mut Prng, node: usize) -> Fault {
    let class = *prng.pick(&[Class::Crash, Class::PowerLoss, Class::PowerLoss]);
    Fault::Kill { node, how: faults::kill(prng, class), down_ms: prng.between(0..1500) }
}

/// The producer never gives a record up, so each one must be there exactly once.
fn steady_producer(prng: &mut Prng) -> ProducerPlan {
    let mut burst = |_| Burst {
        after_ms: prng.between(1..2 * RECORD_INTERVAL_MS),
        batches: vec![1; 1 + prng.index(2)],
        value_bytes: 20,
        resend: 0,
        renew: false,
    };

    ProducerPlan {
        bursts: (0..LASTS_MS / RECORD_INTERVAL_MS).map(&mut burst).collect(),
        topic: 0,
        partitions: vec![0],
        acks: -1,
        idempotent: true,
        retries: true,
        delivery_ms: 600_000,
        in_flight: 5,
        together: false,
        compression: "none".to_owned(),
        shape: RecordShape::Full,
        first_sequence: 0,
        first_epoch: 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::features::Feature;

    #[test]
    fn the_gate_has_faults_and_nothing_that_needs_an_excuse() {
        for plan in (0..300).map(Plan::draw_gate) {
            assert!(!plan.faults.is_empty() && !plan.may_destroy_last_copy());
            assert!(!plan.has_wall_jumps() && plan.relaxed_node().is_none());
            assert!(Feature::all().iter().all(|feature| !plan.has(*feature)));
            assert_eq!(Plan::parse(&serde_json::json!(plan).to_string()), Ok(plan));
        }
    }

    #[test]
    fn many_seeds_of_the_gate_have_a_producer_with_acks_1() {
        let has_one = |plan: &Plan| plan.producers.iter().any(|producer| producer.acks == 1);
        assert!((0..100).map(Plan::draw_gate).filter(has_one).count() > 25);
    }
}
