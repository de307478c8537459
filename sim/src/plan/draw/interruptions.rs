//! Plans that interrupt all kinds of long work: each broker in turn loses what it leads, while its reads, syncs or
//! threads wait. So a large batch takes each branch for work that did not fit, or whose log has changed meanwhile.

use super::script::Script;
use super::stories::STORY_MS;
use crate::disk::device::StalledCalls;
use crate::plan::consumer_members::ConsumerMemberTurn;
use crate::plan::fault::Fault;
use crate::plan::queue::QueueStep;
use crate::plan::{DATA_DIR, LOG_DIRS, Move, Plan, PlannedMove, SECOND_DIR};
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

        if script.prng.happens(0.7) {
            // A checkpoint would wait for the stalled sync, and the truncation for the checkpoint.
            script.option("log.flush.offset.checkpoint.interval.ms", 60_000);
        }

        lose_records_during_sync(&mut script);
        for turn in 1..TURNS {
            depose_during_reads(&mut script, turn);
        }
        // The second move comes while the copy of the first is under way.
        script.at(TURN_MS + LEARN_MS + LEAD_MS);
        script
            .move_partition(Move::ToDirectory { second: true })
            .move_partition(Move::ToDirectory { second: false });
        script.finish();

        // Only a large group is assigned on another thread, and only when it changes.
        self.add_consumer_members(5..7, &mut stream(1), &|number| stream(2 + number));
        let times = (0..STORY_MS).step_by(CHANGE_EVERY_MS as usize);
        self.consumer_members[0].turns =
            times.map(|at_ms| (at_ms, ConsumerMemberTurn::Restart)).collect();
    }

    /// Its members take one record at a time, so each of their fetches has something to read.
    pub(super) fn keep_queue_behind(&mut self) {
        let Some(queue) = &mut self.queue else { return };
        queue.library = None;
        queue.offset_reset = "earliest".to_owned();
        let writes = (0..queue.partitions)
            .flat_map(|partition| [(0, QueueStep::Write { partition, records: 40 }); 3]);
        queue.steps.splice(0..0, writes);
        for poll in queue.workers.iter_mut().flat_map(|worker| &mut worker.polls) {
            poll.records_max = 1;
            poll.bytes_min = 0;
            poll.bytes_max = 1;
            poll.pause_ms = 200;
        }
    }
}

/// The leader of the first partition is cut off, and truncates what it has begun to sync meanwhile.
fn lose_records_during_sync(script: &mut Script) {
    let what = Move::ToDirectory { second: true };
    script.plan.moves.push(PlannedMove { at_ms: 500, topic: 0, partition: 0, what });

    let stall =
        Fault::SegmentsStall { node: 0, ms: TURN_MS + LEARN_MS, calls: StalledCalls::Syncs };
    script.at(0).isolate(0, PAUSE_MS).at(100).fault(stall);
}

fn depose_during_reads(script: &mut Script, turn: u64) {
    let node = turn as usize % NODES;
    let ms = LEAD_MS + PAUSE_MS + LEARN_MS;
    script.at(turn * TURN_MS);
    script.fault(Fault::SegmentsStall { node, ms, calls: StalledCalls::Reads });
    script.fault(Fault::ThreadsStall { node, ms });
    script.at(turn * TURN_MS + LEAD_MS).fault(Fault::Pause { node, ms: PAUSE_MS });
}
