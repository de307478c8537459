//! Plans in which a few reads hang, while retention and compaction take their segments away.

use ottla_sim_world::disk::device::StalledCalls;
use ottla_sim_world::prng::Prng;

use super::script::Script;
use super::stories::STORY_MS;
use crate::Plan;
use crate::clients::{ConsumerPlan, ScheduledSeek, Seek, TransactionEnd, TransactionPlan};
use crate::fault::{Fault, PlannedFault};
use crate::features::Feature;

/// One in so many seeds of a single node has such a plan.
const OVERTAKEN_EVERY: u64 = 10;

/// The first stall meets the first segments while they are active. Only their names outlast a compaction.
const SEGMENT_MS: u64 = 1500;
const STALL_EVERY_MS: usize = 5500;
const STALL_MS: u64 = 5000;
const QUICK_TRANSACTIONS: usize = 40;
const TRANSACTION_PAUSE_MS: u64 = 150;
/// The producers write more than this during a stall.
const RETENTION_BYTES: u64 = 2000;
const SEEK_EVERY_MS: u64 = 200;
const SEEK_BACK_MS_MAX: u64 = 1000;

impl Plan {
    pub(super) fn has_overtaken_reads(seed: u64, lasts_ms: u64, nodes: usize) -> bool {
        seed % OVERTAKEN_EVERY == 5 && lasts_ms >= STORY_MS && nodes == 1
    }

    pub(super) fn draw_overtaken_reads(seed: u64, lasts_ms: u64, prng: Prng) -> Plan {
        let wanted = [Feature::Transactions, Feature::Compaction].into();
        let mut plan = Plan::draw_base(seed, lasts_ms, 1, wanted);
        plan.ends_early = !plan.idles;
        plan.drills.clear();

        let mut script = Script::new(&mut plan, prng, STORY_MS);
        search_under_retention(&mut script);
        abort_under_compaction(&mut script);

        for at_ms in (SEGMENT_MS..STORY_MS - STALL_MS).step_by(STALL_EVERY_MS) {
            let fault =
                Fault::SegmentsStall { node: 0, ms: STALL_MS, calls: StalledCalls::FirstReads };
            script.plan.faults.push(PlannedFault {
                id: 0,
                at_ms,
                trigger: None,
                roles: None,
                fault,
            });
        }
        script.finish();
        plan
    }
}

fn search_under_retention(script: &mut Script) {
    script.option("log.retention.check.interval.ms", 300);
    script.topic_option("retention.bytes", RETENTION_BYTES);
    script.topic_option("file.delete.delay.ms", 0);
    script.topic_option("segment.index.bytes", 24);
    script.topic_option("index.interval.bytes", 0);

    let seek = |at_ms| {
        let ms = script.prng.between(1..SEEK_BACK_MS_MAX);
        ScheduledSeek { at_ms, to: Seek::Back { ms } }
    };
    let turns = (0..STORY_MS).step_by(SEEK_EVERY_MS as usize).map(seek).collect();
    let searcher = ConsumerPlan {
        topics: vec![0],
        wait_ms: 0,
        pause_ms: SEEK_EVERY_MS,
        follows: false,
        turns,
        ..script.plan.consumers[0].clone()
    };
    script.plan.consumers.push(searcher);
}

/// The first cleaning removes aborted records, and the second one their entries in the transaction index.
fn abort_under_compaction(script: &mut Script) {
    script.option("log.cleaner.backoff.ms", 500);
    script.option("log.cleaner.min.cleanable.ratio", 0);

    // With a large index the cleaner merges segments.
    let configs = [
        ("cleanup.policy".to_owned(), "compact".to_owned()),
        ("segment.ms".to_owned(), SEGMENT_MS.to_string()),
        ("segment.index.bytes".to_owned(), "1048576".to_owned()),
    ];
    let hurry = |planned: &TransactionPlan| TransactionPlan {
        after_ms: TRANSACTION_PAUSE_MS,
        open_ms: 0,
        updates: vec![],
        ..planned.clone()
    };
    for transactor in &mut script.plan.transactors {
        transactor.configs.extend(configs.clone());

        let quick = transactor.transactions.iter().cycle().take(QUICK_TRANSACTIONS).map(hurry);
        transactor.transactions = quick.chain(transactor.transactions.clone()).collect();
        for planned in transactor.transactions.iter_mut().step_by(2) {
            planned.end = TransactionEnd::Abort;
        }
    }
}
