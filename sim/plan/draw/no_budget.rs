//! Plans without a budget: any file of any broker may be damaged, and any broker may lose its disk.
//!
//! Nothing has to be served after that, so the run is checked for safety alone (`LastCopyKept`). The
//! plans are small, because a loss needs several faults that meet in the same records.
//!
//! A plan without a budget has three brokers, four partitions, and one controller that keeps its
//! disk. Beside crashes and pauses it draws one or more of these:
//!
//! - Segments of running brokers get flipped bits, bad sectors and zeros, several at a time.
//! - Files of any usual kind are damaged, shortened or removed while their broker is down.
//! - Moves are started, replaced and cancelled while brokers are down and disks are lost.
//!
//! If a topic is tiered, its objects are also corrupted, shortened or removed, while a consumer
//! reads it again and again. Local retention may rely on such an object. Manifests are hit, too,
//! and their segments must stay listed.
//!
//! Nothing has to be served after that. The run fails if a last copy is destroyed, a broker panics,
//! or a consumer gets a record that nobody sent. It also fails if an unclean election is refused for
//! a partition without a leader that has a replica on a running broker.

use std::collections::BTreeMap;
use std::ops::Range;

use ottla_base::types::cold::ColdSort;
use ottla_config::values::store::TIERED;
use ottla_sim_world::disk::damage::{FileDamage, FileKind};
use ottla_sim_world::net::link::Link;
use ottla_sim_world::prng::{Prng, Subsystem};
use ottla_sim_world::world::Kill;

use super::faults;
use crate::clients::{
    AdminAction, AdminPlan, AdminStep, Burst, ConsumerPlan, ProducerPlan, RecordShape,
    ScheduledSeek, Seek, TopicPlan,
};
use crate::fault::{Class, Fault};
use crate::store::{ObjectDamage, PlannedDamage, STORE_URL, StorePlan};
use crate::{Move, NodeRole, Plan, PlannedMove};

/// One in so many seeds of a single node has such a plan instead. The features need the clusters.
const NO_BUDGET_EVERY: u64 = 8;
/// So does one in so many seeds of a small world.
const SMALL_WITHOUT_BUDGET_EVERY: u64 = 7;

/// And one in so many seeds of a tiny world, with time for one round of faults.
const TINY_WITHOUT_BUDGET_EVERY: u64 = 31;
const SHORT_MS: u64 = 9000;

/// Node 0 is the only controller. It keeps its disk, because the checkers read the metadata there.
const BROKERS: Range<usize> = 1..4;
const PARTITIONS: u32 = 2;

/// By then the topics have closed segments.
const CALM_MS: u64 = 4000;
const BURST_EVERY_MS: u64 = 400;

/// Short times, so that much happens in a short run.
const OPTIONS: [(&str, &[&str]); 14] = [
    ("default.replication.factor", &["1", "2", "2", "2", "3", "3"]),
    ("broker.session.timeout.ms", &["2000"]),
    ("broker.heartbeat.interval.ms", &["500"]),
    ("replica.lag.time.max.ms", &["3000"]),
    ("metadata.max.idle.interval.ms", &["0"]),
    ("log.scrub.interval.ms", &["0", "1000", "1000", "4000"]),
    ("log.retention.check.interval.ms", &["500"]),
    ("log.flush.offset.checkpoint.interval.ms", &["500", "500", "5000", "60000"]),
    ("replica.high.watermark.checkpoint.interval.ms", &["500", "5000"]),
    ("log.segment.delete.delay.ms", &["0", "1000"]),
    ("log.roll.ms", &["1000", "3000"]),
    ("log.cleaner.enable", &["true"]),
    ("log.cleaner.backoff.ms", &["1000"]),
    ("log.cleaner.min.cleanable.ratio", &["0.1"]),
];

/// The second topic has one of these, each of which is a reason to remove records.
const CLEANUPS: [&[(&str, &str)]; 6] = [
    &[("retention.ms", "8000")],
    &[("retention.ms", "3600000")],
    &[("retention.bytes", "3000")],
    &[("cleanup.policy", "compact")],
    &[(TIERED, "true"), ("local.retention.ms", "3000")],
    &[("unclean.leader.election.enable", "true")],
];

/// The files that say which records exist. They are damaged more often than the others.
const DECISIVE_FILES: [FileKind; 6] = [
    FileKind::LogStarts,
    FileKind::LogStarts,
    FileKind::RecoveryPoints,
    FileKind::LeaderEpochs,
    FileKind::TimeIndex,
    FileKind::Segment,
];

impl Plan {
    pub(super) fn is_without_budget(seed: u64, lasts_ms: u64, nodes: usize) -> bool {
        seed % NO_BUDGET_EVERY == NO_BUDGET_EVERY / 2 && lasts_ms > 2 * CALM_MS && nodes == 1
    }

    pub(super) fn is_small_without_budget(seed: u64, lasts_ms: u64) -> bool {
        seed % SMALL_WITHOUT_BUDGET_EVERY == 3 && lasts_ms > 2 * CALM_MS
    }

    /// `None` if the seed keeps its tiny world.
    pub(super) fn draw_short_without_budget(seed: u64) -> Option<Plan> {
        let draw = || Plan { is_small: true, ..Plan::draw_without_budget(seed, SHORT_MS) };
        (seed % TINY_WITHOUT_BUDGET_EVERY == 7).then(draw)
    }

    pub fn draw_without_budget(seed: u64, lasts_ms: u64) -> Plan {
        let stream = |number| Prng::stream(seed, Subsystem::Plan, 230, number);
        let mut plan = Plan::draw_nodes(seed, lasts_ms, BROKERS.end, &mut stream(0));
        plan.has_no_budget = true;
        plan.has_last_resort = true;
        plan.draw_small_cluster(&mut stream(1));
        plan.draw_small_workload(&mut stream(2));

        // With all kinds of faults at once, most runs would soon have nothing to lose.
        let kinds = [Plan::draw_bad_batches, Plan::draw_damaged_restarts, Plan::draw_risky_moves];
        let prng = &mut stream(3);
        let certain = prng.index(kinds.len());
        for (index, draw) in kinds.into_iter().enumerate() {
            if prng.happens(0.25) || index == certain {
                draw(&mut plan, &mut stream(4 + index as u64));
            }
        }
        plan.draw_outages(&mut stream(7));
        plan.draw_damaged_objects(&mut stream(8));
        plan.draw_forced_commands(&mut stream(10));
        plan.draw_extreme_options(broker(prng), &mut stream(9));

        plan.faults.retain(|planned| planned.at_ms < lasts_ms);
        plan.faults.cold_sort_by_key(|planned| planned.at_ms);
        plan.moves.cold_sort_by_key(|planned| planned.at_ms);
        plan
    }

    fn draw_small_cluster(&mut self, prng: &mut Prng) {
        self.link = Link::FAST;
        self.last_kill = None;
        self.last_stop = false;
        self.idles = false;

        for (index, node) in self.nodes.iter_mut().enumerate() {
            let is_broker = BROKERS.contains(&index);
            node.roles = vec![if is_broker { NodeRole::Broker } else { NodeRole::Controller }];
            node.hardware.wall_offset_ms = 0;
            node.options.clear();
        }
        for (name, values) in OPTIONS {
            self.options.insert(name.to_owned(), (*prng.pick(values)).to_owned());
        }
    }

    fn draw_small_workload(&mut self, prng: &mut Prng) {
        for (topic, cleanup) in [&[][..], *prng.pick(&CLEANUPS)].into_iter().enumerate() {
            let isr_min = ("min.insync.replicas", *prng.pick(&["1", "2", "2"]));
            let mut configs = BTreeMap::new();
            for (name, value) in cleanup.iter().copied().chain([isr_min]) {
                configs.insert(name.to_owned(), value.to_owned());
            }
            if configs.contains_key(TIERED) {
                self.options.insert("object.store.url".to_owned(), STORE_URL.to_owned());
                self.options.insert("remote.log.manager.task.interval.ms".into(), "500".into());
                self.store = Some(StorePlan::default());
            }

            let name = format!("orders-{topic}");
            self.topics.push(TopicPlan { name, partitions: PARTITIONS, configs });
            self.producers.push(producer(topic, self.lasts_ms, prng));
        }

        // Only a log that does not begin with a segment has its start in the checkpoint.
        let trim = |partition| {
            let act =
                AdminAction::DeleteRecords { partition, percent: prng.between(30..80) as u32 };
            AdminStep { after_ms: prng.between(1500..2500), topic: 0, act }
        };
        self.admins.push(AdminPlan { steps: (0..PARTITIONS).map(trim).collect() });

        if prng.happens(0.5) {
            self.consumers.push(rereading_consumer(self.times(2000..8000, prng)));
        }
    }

    /// The segments of running brokers go bad, several at a time.
    fn draw_bad_batches(&mut self, prng: &mut Prng) {
        let damages = [FileDamage::FlippedBit, FileDamage::BadSector, FileDamage::Zeros];
        for at_ms in self.times(1000..8000, prng) {
            for _ in 0..prng.between(1..12) {
                let damage = *prng.pick(&damages);
                let node = broker(prng);
                self.add_fault(at_ms, Fault::DamageFile { node, kind: FileKind::Segment, damage });
            }
        }
    }

    /// Most files are read only at a start, so they are damaged while their broker is down.
    fn draw_damaged_restarts(&mut self, prng: &mut Prng) {
        // Few places in a file matter, so one damage is repeated at each restart.
        let kind = *prng.pick(&DECISIVE_FILES);
        let any = *prng.pick(&FileDamage::ALL);
        let damage = if prng.happens(0.6) { FileDamage::FlippedBit } else { any };

        for at_ms in self.times(1500..4000, prng) {
            let node = broker(prng);
            let stop = Fault::Stop { node, patience_ms: 500, down_ms: 700, power: None };
            let fault = if prng.happens(0.5) { stop } else { crash(node, 700, prng) };
            self.add_fault(at_ms, fault);

            self.add_fault(at_ms + 600, Fault::DamageFile { node, kind, damage });
            if prng.happens(0.4) {
                let kind = *prng.pick(&FileKind::usual());
                let damage = *prng.pick(&FileDamage::ALL);
                self.add_fault(at_ms + 600, Fault::DamageFile { node, kind, damage });
            }

            // The damage reaches the other replicas when this one leads again.
            let at_ms = at_ms + 2000;
            self.moves.push(PlannedMove { at_ms, topic: 0, partition: 0, what: Move::Elect });
        }
    }

    /// Moves are started, replaced and cancelled while brokers are down and disks are lost.
    ///
    /// A move of so few records ends at once unless a broker is down. So outages come in pairs, and
    /// the partitions are moved before, between and after the two.
    fn draw_risky_moves(&mut self, prng: &mut Prng) {
        for first_ms in self.times(7000..10_000, prng) {
            let second_ms = first_ms + prng.between(1000..3000);
            let nodes = some_brokers(2, prng);
            let outages = [(first_ms, nodes[0], 0.2), (second_ms, nodes[1], 0.8)];
            for (at_ms, node, loses_disk) in outages {
                let down_ms = prng.between(2000..8000);
                let lost_disk = Fault::LoseDisk { node, down_ms };
                let crash = Fault::Kill { node, how: Kill::Process, down_ms };
                self.add_fault(at_ms, if prng.happens(loses_disk) { lost_disk } else { crash });
            }

            self.move_all(first_ms - 2000..first_ms - 1000, &[1, 1, 2], prng);
            self.move_all(first_ms..first_ms + 500, &[2, 3, 3], prng);
            self.move_all(second_ms..second_ms + 3000, &[0, 0, 0, 1, 2], prng);
        }
    }

    /// Moves each partition to one of these numbers of replicas. 0 cancels its move.
    fn move_all(&mut self, within_ms: Range<u64>, replica_counts: &[usize], prng: &mut Prng) {
        for topic in 0..self.topics.len() {
            for partition in 0..PARTITIONS as i32 {
                let what = match *prng.pick(replica_counts) {
                    0 => Move::Cancel,
                    count => Move::ToExactly { brokers: some_brokers(count, prng) },
                };
                let at_ms = prng.between(within_ms.clone());
                self.moves.push(PlannedMove { at_ms, topic, partition, what });
            }
        }
    }

    /// An impatient operator does not wait for a broker that is down.
    fn draw_forced_commands(&mut self, prng: &mut Prng) {
        if !prng.happens(0.3) {
            return;
        }

        for planned in &self.faults {
            let (Fault::Kill { node, down_ms, .. } | Fault::LoseDisk { node, down_ms }) =
                planned.fault
            else {
                continue;
            };
            self.moves.push(PlannedMove {
                at_ms: planned.at_ms + prng.between(down_ms / 2..down_ms + 1),
                topic: prng.index(self.topics.len()),
                partition: prng.index(PARTITIONS as usize) as i32,
                what: prng.pick(&[Move::ElectUnclean, Move::Unregister { node }]).clone(),
            });
        }
    }

    /// Objects go bad while a consumer reads the tiered topic again and again.
    fn draw_damaged_objects(&mut self, prng: &mut Prng) {
        let times_ms = self.times(300..3000, prng);
        let Some(store) = &mut self.store else { return };

        let kinds = [ObjectDamage::FlippedBit, ObjectDamage::Shortened, ObjectDamage::Missing];
        for at_ms in times_ms {
            let damage = *prng.pick(&kinds);
            store.damages.push(PlannedDamage { at_ms, damage, hits_manifest: prng.happens(0.3) });
        }

        let consumer = rereading_consumer(self.times(1000..4000, prng));
        self.consumers.push(ConsumerPlan { topics: vec![1], ..consumer });
    }

    /// Any node crashes or pauses, also the controller.
    fn draw_outages(&mut self, prng: &mut Prng) {
        for at_ms in self.times(2000..25_000, prng) {
            let node = prng.index(self.nodes.len());
            let ms = prng.between(0..5000);
            let pause = Fault::Pause { node, ms };
            let fault = if prng.happens(0.3) { pause } else { crash(node, ms, prng) };
            self.add_fault(at_ms, fault);
        }
    }

    /// Times during the faults, with such gaps between them.
    fn times(&self, gap_ms: Range<u64>, prng: &mut Prng) -> Vec<u64> {
        let first = CALM_MS + prng.between(0..gap_ms.end - gap_ms.start);
        let next = |at_ms: &u64| Some(at_ms + prng.between(gap_ms.clone()));
        std::iter::successors(Some(first), next)
            .take_while(|at_ms| *at_ms < self.lasts_ms)
            .collect()
    }
}

fn broker(prng: &mut Prng) -> usize {
    BROKERS.start + prng.index(BROKERS.len())
}

fn crash(node: usize, down_ms: u64, prng: &mut Prng) -> Fault {
    let class = *prng.pick(&[Class::Crash, Class::PowerLoss]);
    Fault::Kill { node, how: faults::kill(prng, class), down_ms }
}

fn some_brokers(count: usize, prng: &mut Prng) -> Vec<usize> {
    let mut others: Vec<usize> = BROKERS.collect();
    (0..count).map(|_| others.remove(prng.index(others.len()))).collect()
}

fn producer(topic: usize, lasts_ms: u64, prng: &mut Prng) -> ProducerPlan {
    let burst = Burst {
        after_ms: BURST_EVERY_MS,
        batches: vec![prng.between(4..10) as u32; PARTITIONS as usize],
        value_bytes: 20,
        resend: 0,
        renew: false,
    };
    ProducerPlan {
        topic,
        partitions: (0..PARTITIONS).collect(),
        acks: -1,
        idempotent: prng.happens(0.5),
        retries: true,
        delivery_ms: 2000,
        in_flight: 2,
        together: true,
        compression: "none".to_owned(),
        shape: RecordShape::Full,
        first_sequence: 0,
        first_epoch: 0,
        bursts: vec![burst; (lasts_ms / BURST_EVERY_MS).max(1) as usize],
    }
}

/// It begins again at each of these times, so its fetches meet old batches that have gone bad.
fn rereading_consumer(times_ms: Vec<u64>) -> ConsumerPlan {
    ConsumerPlan {
        topics: vec![0],
        sessions: false,
        rack: None,
        wait_ms: 100,
        bytes_min: 1,
        bytes_max: 1 << 16,
        pause_ms: 300,
        follows: false,
        turns: times_ms.into_iter().map(|at_ms| ScheduledSeek { at_ms, to: Seek::Start }).collect(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_kind_of_file_gets_every_damage_and_only_on_brokers() {
        let mut drawn = BTreeSet::new();
        for planned in (0..300).flat_map(|seed| Plan::draw_without_budget(seed, 600_000).faults) {
            if let Fault::DamageFile { node, kind, damage } = planned.fault {
                assert!(BROKERS.contains(&node));
                drawn.insert((kind, damage));
            }
        }
        assert_eq!(drawn.len(), FileKind::usual().len() * FileDamage::ALL.len());
    }

    #[test]
    fn such_faults_are_refused_in_a_plan_with_a_budget() {
        let plan = Plan::draw_without_budget(1, 600_000);
        let parsed = |plan: &Plan| Plan::parse(&serde_json::to_string(plan).unwrap());

        assert!(parsed(&plan).unwrap() == plan);
        let refusal = parsed(&Plan { has_no_budget: false, ..plan }).err().unwrap();
        assert!(refusal.contains("has_no_budget"), "{refusal}");
    }
}
