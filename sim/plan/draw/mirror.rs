//! Plans with two small clusters and a mirror between them.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_sim_world::disk::power_loss::SurvivingWrites;
use ottla_sim_world::net::link::Link;
use ottla_sim_world::prng::{Prng, Subsystem};
use ottla_sim_world::world::Kill;

use super::{SHORT_RUN_MS_MAX, faults, small};
use crate::Plan;
use crate::clients::TopicPlan;
use crate::fault::Class;
use crate::mirror::{
    AMPLE_BYTES, Change, Command, Cutover, Harm, HostFault, MirrorPlan, PlannedChange, Side,
    TOMBSTONE_TIME, WriterKind, WriterPlan,
};

const SHARE: f64 = 0.035;
const LASTS_MS: u64 = 10_000;
/// The copy has its first records by then.
const WARM_MS: u64 = 2000;

/// The source loses committed records in this share of the plans.
const WITH_LOSS: f64 = 0.25;
/// All mirrors are away for seconds in this share of the plans.
const WITH_OUTAGE: f64 = 0.3;
/// The whole source is lost, and the operator fails over, in this share of the plans.
const WITH_DISASTER: f64 = 0.3;

/// With these the cleaner has work within a run.
const OPTIONS: [(&str, &str); 8] = [
    ("log.cleaner.enable", "true"),
    ("log.cleaner.backoff.ms", "500"),
    ("log.cleaner.min.cleanable.ratio", "0.01"),
    ("log.roll.ms", "1500"),
    ("log.flush.offset.checkpoint.interval.ms", "1000"),
    ("offsets.topic.num.partitions", "2"),
    ("share.coordinator.state.topic.num.partitions", "1"),
    ("transaction.state.log.num.partitions", "1"),
];

impl Plan {
    pub(super) fn has_two_clusters(seed: u64, lasts_ms: u64) -> bool {
        (LASTS_MS..=SHORT_RUN_MS_MAX).contains(&lasts_ms)
            && Prng::stream(seed, Subsystem::Plan, 400, 0).happens(SHARE)
    }

    pub(super) fn draw_two_clusters(seed: u64) -> Plan {
        let prng = &mut Prng::stream(seed, Subsystem::Plan, 401, 0);
        let source_nodes = *prng.pick(&[1, 1, 3]);
        let nodes = source_nodes + *prng.pick(&[1, 1, 3]);

        let mut plan = Plan::draw_nodes(seed, LASTS_MS, nodes, prng);
        plan.is_small = true;
        plan.ends_early = true;
        plan.link = Link::FAST;
        plan.topics = topics(prng);
        let options = OPTIONS.into_iter().chain(small::TIMEOUTS);
        plan.options.extend(options.map(|(name, value)| (name.to_owned(), value.to_owned())));
        for node in &mut plan.nodes {
            node.options.clear();
        }
        // The mirror relies on the source to keep a tombstone for as long as its option says.
        for node in &mut plan.nodes[..source_nodes] {
            node.hardware.wall_offset_ms = 0;
            node.hardware.drift_ppm = 0;
        }

        let starts = (0..prng.between(1..3)).map(|_| *prng.pick(&[0, 0, 0, 2500, 6000]));
        let mut mirror = MirrorPlan {
            source_nodes,
            starts_ms: starts.collect(),
            accepts_loss: prng.happens(0.5),
            bytes_max: *prng.pick(&[200, 2000, AMPLE_BYTES]),
            bytes_per_second: *prng.pick(&[None, None, Some(2000)]),
            distance_ms: *prng.pick(&[0, 10, 60, 120]),
            writers: writers(prng),
            quiet_ms: 0..0,
            changes: changes(prng),
            cutover: None,
            faults: Vec::new(),
        };
        plan.draw_host_faults(&mut mirror, prng);
        if prng.happens(WITH_DISASTER) {
            draw_disaster(&mut mirror, prng);
        } else if prng.happens(0.5) {
            plan.draw_cutover(&mut mirror, prng);
        }
        if prng.happens(WITH_LOSS) {
            plan.draw_loss_at_source(&mut mirror, prng);
        }

        Plan { mirror: Some(mirror), ..plan }
    }

    fn draw_host_faults(&self, mirror: &mut MirrorPlan, prng: &mut Prng) {
        let hosts = self.nodes.len() + mirror.starts_ms.len();
        for _ in 0..prng.between(1..8) {
            let harm = match prng.index(6) {
                0 => Harm::Kill(Kill::Process),
                1 => Harm::Kill(faults::kill(prng, Class::PowerLoss)),
                2 => Harm::Pause,
                3 => Harm::CutFromAll,
                4 => Harm::CutFromNodes,
                _ => Harm::CutFromReplicas,
            };
            let at_ms = prng.between(500..LASTS_MS);
            let for_ms = prng.between(20..3000);
            mirror.faults.push(HostFault { at_ms, host: prng.index(hosts), for_ms, harm });
        }

        // The source deletes and compacts records that no mirror has seen.
        if prng.happens(WITH_OUTAGE) {
            let at_ms = prng.between(WARM_MS..LASTS_MS / 2);
            let for_ms = prng.between(3000..8000);
            for host in self.nodes.len()..hosts {
                let harm = *prng.pick(&[Harm::Kill(Kill::Process), Harm::Pause, Harm::CutFromAll]);
                mirror.faults.push(HostFault { at_ms, host, for_ms, harm });
            }
        }
    }

    fn draw_cutover(&self, mirror: &mut MirrorPlan, prng: &mut Prng) {
        let at_ms = prng.between(WARM_MS..LASTS_MS - 1000);
        let command = *prng.pick(&[Command::Promote, Command::Failover]);
        mirror.cutover = Some(Cutover { at_ms, command });
        if command == Command::Promote {
            mirror.quiet_ms = at_ms - 500..at_ms + prng.between(500..5000);
        }

        if prng.happens(0.5) {
            // A promotion changes nothing until the source has been idle for a second.
            let begins_ms = at_ms + if command == Command::Promote { 1000 } else { 0 };
            let after = prng.log_duration(Duration::from_millis(5)..Duration::from_secs(1));
            mirror.faults.push(HostFault {
                at_ms: begins_ms + after.as_millis() as u64,
                host: self.operator_host(),
                for_ms: prng.between(1..500),
                harm: Harm::Kill(Kill::Process),
            });
        }
        if prng.happens(0.5) {
            mirror.faults.push(HostFault {
                at_ms: at_ms - prng.between(0..500),
                host: self.mirror_hosts().start + mirror.starts_ms.len() - 1,
                for_ms: LASTS_MS,
                harm: Harm::Pause,
            });
        }
    }

    /// A single node loses what it has not synced, and a cluster elects a replica that is behind.
    fn draw_loss_at_source(&mut self, mirror: &mut MirrorPlan, prng: &mut Prng) {
        let at_ms = prng.between(WARM_MS..LASTS_MS - 4000);
        let host = prng.index(mirror.source_nodes);
        let mut add = |at_ms, for_ms, harm| {
            mirror.faults.push(HostFault { at_ms, host, for_ms, harm });
        };

        let configs: &[(&str, &str)] = if mirror.source_nodes == 1 {
            add(at_ms, 100, Harm::Kill(Kill::Power(SurvivingWrites::Nothing)));
            &[("flush.messages", "1000000")]
        } else {
            add(at_ms - 1000, 3000, Harm::CutFromReplicas);
            add(at_ms + 2000, 2000, Harm::Kill(Kill::Process));
            &[("unclean.leader.election.enable", "true"), ("min.insync.replicas", "1")]
        };
        for topic in &mut self.topics {
            topic.configs.extend(owned(configs));
        }
    }
}

/// The nodes of the source die together or one by one, in the middle of the writers' work.
fn draw_disaster(mirror: &mut MirrorPlan, prng: &mut Prng) {
    if prng.happens(0.5) {
        mirror.faults.retain(|fault| fault.host < mirror.source_nodes);
        mirror.starts_ms = vec![0];
        mirror.bytes_max = AMPLE_BYTES;
    }
    for writer in mirror.writers.iter_mut().filter(|writer| writer.side == Side::Source) {
        writer.pause_ms = *prng.pick(&[20, 60, 200]);
    }
    // The limit would keep the mirror behind writers that are so busy.
    mirror.bytes_per_second = None;

    let lost_ms = prng.between(WARM_MS..LASTS_MS - 3000);
    let spread_ms = *prng.pick(&[1, 50, 1000]);
    for host in 0..mirror.source_nodes {
        let at_ms = lost_ms + prng.between(0..spread_ms);
        let harm = *prng.pick(&[Harm::Kill(Kill::Process), Harm::CutFromAll]);
        mirror.faults.push(HostFault { at_ms, host, for_ms: LASTS_MS, harm });
    }

    let at_ms = lost_ms + prng.between(0..2000);
    mirror.cutover = Some(Cutover { at_ms, command: Command::Failover });
}

fn owned(options: &[(&str, &str)]) -> BTreeMap<String, String> {
    options.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect()
}

fn topics(prng: &mut Prng) -> Vec<TopicPlan> {
    let compact = ("cleanup.policy", "compact");
    let of_output = match prng.index(4) {
        0 => owned(&[]),
        1 => owned(&[compact, (TOMBSTONE_TIME, "1500")]),
        _ => owned(&[compact]),
    };

    let mut topic = |name: &str, configs| TopicPlan {
        name: name.to_owned(),
        partitions: prng.between(1..3) as u32,
        configs,
    };
    vec![topic("input", BTreeMap::new()), topic("output", of_output)]
}

fn writers(prng: &mut Prng) -> Vec<WriterPlan> {
    use WriterKind::{Idempotent, Plain, TransactionsV1, TransactionsV2};

    let mut writer = |side, kinds: &[WriterKind], commits_offsets| WriterPlan {
        side,
        kind: *prng.pick(kinds),
        commits_offsets,
        works_on_queue: commits_offsets && prng.happens(0.5),
        pause_ms: *prng.pick(&[200, 600]),
    };
    vec![
        writer(Side::Source, &[Plain, Idempotent, Idempotent], false),
        writer(Side::Source, &[TransactionsV1, TransactionsV2], false),
        writer(Side::Source, &[Idempotent, TransactionsV1, TransactionsV2], true),
        writer(
            Side::Copy,
            &[Plain, Idempotent, TransactionsV1, TransactionsV1, TransactionsV2],
            false,
        ),
    ]
}

fn changes(prng: &mut Prng) -> Vec<PlannedChange> {
    let mut changes = Vec::new();
    for _ in 0..prng.between(0..4) {
        let change = match prng.index(16) {
            0 => Change::CreateAgain,
            1..5 => Change::AddPartition,
            _ => Change::DeleteRecords { percent: *prng.pick(&[30, 60, 90, 100]) },
        };
        changes.push(PlannedChange { at_ms: prng.between(1000..LASTS_MS), change });
    }

    changes.sort_by_key(|planned| planned.at_ms);
    changes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_of_a_plan_with_two_clusters_replays_it() {
        let seed = (0..).find(|seed| Plan::has_two_clusters(*seed, 20_000)).unwrap();
        let plan = Plan::draw_any(seed, 20_000);

        assert!(plan.mirror.is_some() && plan == Plan::draw_any(seed, plan.lasts_ms));
        assert!(Plan::parse(&serde_json::to_string(&plan).unwrap()).unwrap() == plan);
    }
}
