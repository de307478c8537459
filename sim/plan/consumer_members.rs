//! Members of a group whose coordinator assigns the partitions (KIP-848), together with some that speak the
//! older protocol.

use std::ops::Range;

use ottla_sim_world::prng::Prng;
use serde::{Deserialize, Serialize};

use super::Plan;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ConsumerMemberPlan {
    /// It begins with the older protocol.
    pub is_classic: bool,
    /// It has an instance id, and comes back under it.
    pub is_static: bool,
    /// Between two heartbeats.
    pub pause_ms: u64,
    /// The assignor that it prefers.
    pub assignor: Option<String>,
    pub rack: Option<String>,
    /// When, in milliseconds since the run began, and what.
    pub turns: Vec<(u64, ConsumerMemberTurn)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ConsumerMemberTurn {
    /// Perhaps for longer than its session.
    Silence {
        ms: u64,
    },
    /// It forgets who it was.
    Restart,
    Leave,
    /// A static member says that it will be back.
    LeaveForAWhile,
    /// It leaves, and comes back with the other protocol.
    ChangeProtocol,
    /// A static member keeps its place, and comes back with the other protocol.
    RestartWithOtherProtocol,
    /// The first topic by its name, or all topics by a regular expression.
    Subscribe {
        by_regex: bool,
    },
    /// It says something that only an older or a later member could say.
    WrongEpoch {
        ahead: bool,
    },
}

impl Plan {
    /// Only where nothing damages data: what was committed may be gone then.
    pub(super) fn draw_consumer_members(&mut self, streams: &dyn Fn(u64) -> Prng) {
        let prng = &mut streams(0);
        let is_damaged = self.may_destroy_last_copy();
        let has_room = !self.is_small || !self.members.is_empty();
        if !is_damaged && has_room && prng.happens(0.4) {
            self.add_consumer_members(1..6, prng, streams);
        }
    }

    pub(super) fn add_consumer_members(
        &mut self,
        counts: Range<u64>,
        prng: &mut Prng,
        streams: &dyn Fn(u64) -> Prng,
    ) {
        let options = [
            ("group.consumer.min.session.timeout.ms", 1000),
            ("group.consumer.session.timeout.ms", SESSION_MS),
            ("group.consumer.min.heartbeat.interval.ms", 100),
            ("group.consumer.heartbeat.interval.ms", 500),
            ("group.consumer.assignment.interval.ms", *prng.pick(&[0, 1000])),
            ("offsets.topic.num.partitions", *prng.pick(&[1, 3])),
            // Clocks jump by days.
            ("offsets.retention.minutes", i32::MAX as u64),
        ];
        for (name, value) in options {
            self.options.entry(name.to_string()).or_insert(value.to_string());
        }
        let count = prng.between(counts);
        let classic = *prng.pick(&[0.0, 0.0, 0.3, 0.6]);
        let member = |number| member(&mut streams(number), self.lasts_ms, classic);
        self.consumer_members = (1..=count).map(member).collect();
        let prng = &mut streams(100);
        let statics = self.consumer_members.iter_mut().filter(|member| member.is_static);
        for (_, turn) in statics.flat_map(|member| &mut member.turns) {
            if *turn == ConsumerMemberTurn::ChangeProtocol && prng.happens(0.7) {
                *turn = ConsumerMemberTurn::RestartWithOtherProtocol;
            }
        }
    }
}

/// The session of all members, unless `lifetimes` draws a shorter one.
pub const SESSION_MS: u64 = 6000;

fn member(prng: &mut Prng, lasts_ms: u64, classic: f64) -> ConsumerMemberPlan {
    let pause_ms_max = *prng.pick(&[2000, 10_000, 60_000]);
    let (is_classic, is_static) = (prng.happens(classic), prng.happens(0.3));
    let (mut turns, mut at_ms) = (vec![], 0);
    while at_ms < lasts_ms {
        at_ms += prng.between(100..pause_ms_max);
        let silent_ms = prng.between(100..15_000);
        let turn = match prng.between(0..10) {
            0 | 1 => ConsumerMemberTurn::Silence { ms: silent_ms },
            2 => ConsumerMemberTurn::Restart,
            3 if is_static => ConsumerMemberTurn::LeaveForAWhile,
            3 | 4 => ConsumerMemberTurn::Leave,
            5 if classic > 0.0 => ConsumerMemberTurn::ChangeProtocol,
            5..=7 => ConsumerMemberTurn::Subscribe { by_regex: prng.happens(0.5) },
            _ => ConsumerMemberTurn::WrongEpoch { ahead: prng.happens(0.5) },
        };
        let takes_ms = if let ConsumerMemberTurn::Silence { ms } = turn { ms } else { 0 };
        turns.push((at_ms, turn));
        at_ms += takes_ms;
    }
    let assignor = *prng.pick(&[None, None, Some("uniform"), Some("range")]);
    ConsumerMemberPlan {
        is_classic,
        is_static,
        pause_ms: *prng.pick(&[100, 500, 1500]),
        assignor: assignor.map(str::to_string),
        rack: prng.happens(0.2).then(|| "here".to_string()),
        turns,
    }
}
