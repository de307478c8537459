//! Plans that interrupt all kinds of long work: each broker in turn loses what it leads, while its reads, syncs or
//! threads wait. So a large batch takes each branch for work that did not fit, or whose log has changed meanwhile.

use super::script::Script;
use super::stories::STORY_MS;
use crate::disk::device::StalledCalls;
use crate::plan::consumer_members::ConsumerMemberTurn;
use crate::plan::fault::Fault;
use crate::plan::{DATA_DIR, LOG_DIRS, Move, Plan, SECOND_DIR};
use crate::prng::{Prng, Subsystem};

/// One in so many seeds has such a plan.
pub const INTERRUPTED_EVERY: u64 = 20;
pub(super) const NODES: usize = 3;

const SESSION_MS: u64 = 2000;
const PAUSE_MS: u64 = SESSION_MS + 800;
/// The node needs this long after its pause to learn what it has lost.
const LEARN_MS: u64 = 1200;
const TURN_MS: u64 = 3500;
const TURNS: u64 = 4;
/// Some work begins in this time before the pause.
const LEAD_MS: u64 = 800;
const CHANGE_EVERY_MS: u64 = 600;

impl Plan {
    pub(super) fn is_interrupted(seed: u64, lasts_ms: u64, nodes: Option<usize>) -> bool {
        seed % INTERRUPTED_EVERY == INTERRUPTED_EVERY - 1
            && lasts_ms >= STORY_MS
            && nodes.is_none_or(|nodes| nodes == NODES)
    }

    pub(super) fn draw_interruptions(&mut self) {
        let seed = self.seed;
        let stream = |number| Prng::stream(seed, Subsystem::Plan, 213, number);
        let mut script = Script::new(self, stream(0), STORY_MS);
        script.option("broker.session.timeout.ms", SESSION_MS);
        script.option("broker.heartbeat.interval.ms", 300);
        script.option(LOG_DIRS, format!("{DATA_DIR},{SECOND_DIR}"));

        for turn in 0..TURNS {
            depose(&mut script, turn);
        }
        for (step, at_ms) in (0..TURNS * TURN_MS).step_by(CHANGE_EVERY_MS as usize).enumerate() {
            script.at(at_ms).move_partition(Move::ToDirectory { second: step % 2 == 0 });
            if script.prng.happens(0.3) {
                // At once, so that the copy is still under way.
                script.move_partition(Move::ToDirectory { second: step % 2 != 0 });
            }
        }
        script.finish();

        // Only a large group is assigned on another thread, and only when it changes.
        self.add_consumer_members(5..7, &mut stream(1), &|number| stream(2 + number));
        let times = (0..STORY_MS).step_by(CHANGE_EVERY_MS as usize);
        self.consumer_members[0].turns =
            times.map(|at_ms| (at_ms, ConsumerMemberTurn::Restart)).collect();
    }
}

/// The first turn is that of a leader whose last records are lost, so their sync outlasts a truncation.
fn depose(script: &mut Script, turn: u64) {
    let node = turn as usize % NODES;
    let begin_ms = turn * TURN_MS;
    if turn == 0 {
        let ms = PAUSE_MS + LEARN_MS;
        script.at(begin_ms + LEAD_MS);
        script.fault(Fault::SegmentsStall { node, ms, calls: StalledCalls::Syncs });
    } else {
        let ms = LEAD_MS + PAUSE_MS + LEARN_MS;
        script.at(begin_ms);
        script.fault(Fault::SegmentsStall { node, ms, calls: StalledCalls::Reads });
        script.fault(Fault::ThreadsStall { node, ms });
    }

    script.at(begin_ms + LEAD_MS).fault(Fault::Pause { node, ms: PAUSE_MS });
}
