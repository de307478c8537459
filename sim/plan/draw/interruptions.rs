//! Plans that interrupt all kinds of long work: each broker in turn loses what it leads, while its reads, syncs or
//! threads wait. So a large batch takes each branch for work that did not fit, or whose log has changed meanwhile.

use ottla_sim_world::disk::device::StalledCalls;
use ottla_sim_world::prng::{Prng, Subsystem};

use super::script::Script;
use super::stories::STORY_MS;
use crate::consumer_members::ConsumerMemberTurn;
use crate::fault::Fault;
use crate::queue::QueueStep;
use crate::{DATA_DIR, LOG_DIRS, Move, Plan, PlannedMove, SECOND_DIR};

/// One in so many seeds has such a plan.
pub const INTERRUPTED_EVERY: u64 = 20;
pub(super) const NODES: usize = 3;

const SESSION_MS: u64 = 2000;
const PAUSE_MS: u64 = SESSION_MS + 800;
/// The node needs this long after its pause to learn what it has lost.
const LEARN_MS: u64 = 1200;
/// Also an active controller is deposed in this time.
const ISOLATION_MS: u64 = 4000;
/// Its fetchers have new connections by then, and it has truncated.
const TRUNCATED_MS: u64 = 8000;
const TURN_MS: u64 = 3300;
/// Some work begins in this time before the pause.
const LEAD_MS: u64 = 800;
const CHANGE_EVERY_MS: u64 = 600;
const WITHOUT_FLUSH: f64 = 0.6;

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
        script.option("controller.quorum.election.timeout.ms", 300);
        script.option("controller.quorum.fetch.timeout.ms", 1000);
        script.option(LOG_DIRS, format!("{DATA_DIR},{SECOND_DIR}"));

        if script.prng.happens(0.7) {
            // A checkpoint would wait for the stalled sync, and the truncation for the checkpoint.
            script.option("log.flush.offset.checkpoint.interval.ms", 60_000);
        }

        lose_records_during_sync(&mut script);
        // These two lead everything by then.
        depose_during_reads(&mut script, 1, TRUNCATED_MS - LEAD_MS);
        depose_during_reads(&mut script, 2, TRUNCATED_MS - LEAD_MS + TURN_MS);
        // The second move comes while the copy of the first is under way.
        script.at(TRUNCATED_MS + LEARN_MS);
        script
            .move_partition(Move::ToDirectory { second: true })
            .move_partition(Move::ToDirectory { second: false });
        script.finish();

        // Only a follower that does not wait for its syncs fetches during one, and so learns that it must truncate.
        if stream(100).happens(WITHOUT_FLUSH) {
            self.disable_flush(2);
            self.device.lacks_syncfs = true;
        }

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
        queue.configs.insert("retention.bytes".to_owned(), "-1".to_owned());
        queue.steps.retain(|(_, step)| {
            matches!(step, QueueStep::Write { .. } | QueueStep::Transact { .. })
        });
        queue.offset_reset = "earliest".to_owned();
        let writes = (0..queue.partitions)
            .flat_map(|partition| [(0, QueueStep::Write { partition, records: 40 }); 3]);
        queue.steps.splice(0..0, writes);
        for poll in queue.workers.iter_mut().flat_map(|worker| &mut worker.polls) {
            poll.records_max = 1;
            poll.bytes_min = 0;
            poll.bytes_max = 1;
            poll.pause_ms = 200;
            poll.oddity = None;
        }
    }
}

/// The leader of the first partition is cut off, and truncates what it has begun to sync meanwhile.
fn lose_records_during_sync(script: &mut Script) {
    for at_ms in [500, 2500] {
        let what = Move::ToDirectory { second: true };
        script.plan.moves.push(PlannedMove { at_ms, topic: 0, partition: 0, what });
    }

    let stall = Fault::SegmentsStall { node: 0, ms: TRUNCATED_MS, calls: StalledCalls::Syncs };
    script.at(0).isolate(0, ISOLATION_MS).at(100).fault(stall);
}

fn depose_during_reads(script: &mut Script, node: usize, at_ms: u64) {
    let ms = LEAD_MS + PAUSE_MS + LEARN_MS;
    script.at(at_ms);
    script.fault(Fault::SegmentsStall { node, ms, calls: StalledCalls::Reads });
    script.fault(Fault::ThreadsStall { node, ms });
    script.at(at_ms + LEAD_MS).fault(Fault::Pause { node, ms: PAUSE_MS });
}
