//! A Kafka Streams application: a chain of subtopologies, its members, and what happens to its topics.

use ottla_sim_world::prng::Prng;
use serde::{Deserialize, Serialize};

use super::Plan;
use super::consumer_members::SESSION_MS;
use super::drills::Drill;
use super::features::Feature;

const WITH_STREAMS: f64 = 0.3;
pub const HEARTBEAT_MS: u64 = 500;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StreamsPlan {
    pub topology_epoch: i32,
    /// Each but the first reads a repartition topic that the one before it writes.
    pub stages: Vec<Stage>,
    pub members: Vec<StreamsMemberPlan>,
    /// When a topic is deleted, and its number among all of the topology.
    pub deletions: Vec<(u64, usize)>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Stage {
    /// The partitions of its own source topic. 0: it has none, unless it is the first.
    pub source: i32,
    /// The partitions of its repartition topic. 0: the broker decides.
    pub fixed: i32,
    pub has_state: bool,
    /// Its inputs are copartitioned.
    pub joins: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StreamsMemberPlan {
    pub process: u16,
    pub is_static: bool,
    /// It has an endpoint, a rack and a tag.
    pub has_endpoint: bool,
    pub version: i16,
    /// Between two heartbeats.
    pub pause_ms: u64,
    /// When, in milliseconds since the run began, and what.
    pub turns: Vec<(u64, StreamsTurn)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StreamsTurn {
    Silence {
        ms: u64,
    },
    /// It forgets who it was.
    Restart,
    /// A static member says that it will be back. It comes back in this process.
    Leave {
        process: u16,
    },
    /// It asks all members to shut down. They go on all the same.
    Shutdown,
    /// It sends a request that must be refused.
    Invalid {
        variant: i16,
    },
}

impl Plan {
    /// Only where nothing damages data: what was committed may be gone then.
    pub(super) fn draw_streams(&mut self, prng: &mut Prng) {
        if self.may_destroy_last_copy() || !self.draws(Feature::Streams, WITH_STREAMS, prng) {
            return;
        }
        let options = [
            ("group.streams.session.timeout.ms", SESSION_MS),
            ("group.streams.heartbeat.interval.ms", HEARTBEAT_MS),
            ("group.streams.assignment.interval.ms", *prng.pick(&[0, 1000])),
            ("group.streams.initial.rebalance.delay.ms", *prng.pick(&[0, 1000])),
            ("group.streams.num.standby.replicas", prng.between(0..3)),
            ("offsets.topic.num.partitions", *prng.pick(&[1, 3])),
            // Clocks jump by days.
            ("offsets.retention.minutes", i32::MAX as u64),
        ];
        for (name, value) in options {
            self.options.entry(name.to_string()).or_insert(value.to_string());
        }
        // The cluster begins at the highest level.
        self.drills.retain(|drill| *drill != Drill::MetadataUpgrade);
        let stages = (0..prng.between(1..4)).map(|_| Stage {
            source: prng.between(0..4) as i32,
            fixed: *prng.pick(&[0, 0, 0, 1, 2]),
            has_state: prng.happens(0.7),
            joins: prng.happens(0.5),
        });
        let stages = stages.collect();
        let members = (0..prng.between(1..6)).map(|it| member(&mut prng.fork(it), self.lasts_ms));
        let members = members.collect();
        let deletions =
            (0..prng.between(0..4)).map(|_| (prng.between(0..self.lasts_ms + 1), prng.index(9)));
        let mut deletions: Vec<_> = deletions.collect();
        deletions.sort_unstable();
        self.streams = Some(StreamsPlan {
            topology_epoch: prng.between(0..3) as i32,
            stages,
            members,
            deletions,
        });
    }

    /// The members, and their operator. A plan that was shrunk to no stages or members has none.
    pub fn streams_clients(&self) -> usize {
        let plan =
            self.streams.as_ref().filter(|it| !it.stages.is_empty() && !it.members.is_empty());
        plan.map_or(0, |plan| plan.members.len() + 1)
    }
}

fn member(prng: &mut Prng, lasts_ms: u64) -> StreamsMemberPlan {
    let pause_ms_max = *prng.pick(&[3000, 10_000, 60_000]);
    let (mut turns, mut at_ms) = (vec![], 0);
    while at_ms < lasts_ms {
        at_ms += prng.between(100..pause_ms_max);
        let turn = match prng.between(0..10) {
            0 | 1 => StreamsTurn::Silence { ms: prng.between(100..10_000) },
            2 => StreamsTurn::Restart,
            3..7 => StreamsTurn::Leave { process: prng.between(0..3) as u16 },
            7 => StreamsTurn::Shutdown,
            _ => StreamsTurn::Invalid { variant: prng.between(0..12) as i16 },
        };
        turns.push((at_ms, turn));
        at_ms += if let StreamsTurn::Silence { ms } = turn { ms } else { 0 };
    }
    StreamsMemberPlan {
        process: prng.between(0..3) as u16,
        is_static: prng.happens(0.3),
        has_endpoint: prng.happens(0.6),
        version: *prng.pick(&[0, 1, 1]),
        pause_ms: *prng.pick(&[100, 500, 1500]),
        turns,
    }
}
