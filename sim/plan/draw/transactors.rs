//! What transactional producers do, and how brokers keep their transactions.

use std::collections::BTreeMap;

use ottla_base::types::cold::ColdCollect;
use ottla_sim_world::prng::Prng;

use super::clients::PrngStreams;
use crate::Plan;
use crate::clients::{
    GroupProtocol, TRANSACTION_PARTITIONS, TransactionEnd, TransactionPlan, TransactorPlan,
};
use crate::consumer_members::SESSION_MS;
use crate::features::Feature;

/// Runs with transactions.
const SHARE: f64 = 0.35;

/// Only where nothing damages data: what was committed may be gone then.
pub fn draw(streams: PrngStreams, plan: &Plan) -> Vec<TransactorPlan> {
    let is_damaged = plan.may_destroy_last_copy();
    let prng = &mut streams(0);
    if is_damaged || !plan.draws(Feature::Transactions, SHARE, prng) {
        return vec![];
    }
    let (writing, copying) = (prng.between(1..4), *prng.pick(&[0, 1, 2, 2, 3]));
    let copies = (0..writing).map(|_| false).chain((0..copying).map(|_| true));
    let are_members = prng.happens(0.6);
    let drawn = copies.zip(1..).map(|(copies, number)| {
        let mut drawn = transactor(&mut streams(number), plan, copies);
        if copies && are_members {
            drawn.id = number as u32;
            drawn.group_protocol =
                Some(*prng.pick(&[GroupProtocol::Classic, GroupProtocol::Consumer]));
            stall_past_session(&mut drawn, prng);
        }
        drawn
    });
    drawn.collect()
}

/// Two writers can fence each other, and so can two that copy.
pub fn keep_two_of_each_kind(transactors: &mut Vec<TransactorPlan>) {
    let (mut copying, mut writing): (Vec<_>, Vec<_>) =
        transactors.drain(..).partition(|transactor| transactor.copies);

    writing.truncate(2);
    copying.truncate(2);
    transactors.extend(writing.into_iter().chain(copying));
}

/// Now and then a member loses its partitions before a transaction, or while its offsets are pending.
fn stall_past_session(member: &mut TransactorPlan, prng: &mut Prng) {
    for planned in &mut member.transactions {
        let stall_ms = SESSION_MS + prng.between(0..5000);
        match prng.index(12) {
            0 => planned.after_ms = stall_ms,
            1 => planned.open_ms = stall_ms,
            _ => {}
        }
    }
}

fn transactor(prng: &mut Prng, plan: &Plan, copies: bool) -> TransactorPlan {
    // In one epoch a request that comes late is known by its sequence, unless the broker forgot the producer.
    let versions = if plan.producers_expire() { &[2, 2][..] } else { &[2, 0][..] };
    let version = *prng.pick(versions);
    // Without a group, all that copy need the same id: it alone keeps them apart.
    let id = if copies { 0 } else { prng.between(0..2) as u32 };
    let timeout_ms = *prng.pick(&[1000, 5000, 20_000]);
    let pause_ms_max = *prng.pick(&[200, 1000, 5000]);
    let records_max = *prng.pick(&[2, 6]);
    let (mut transactions, mut at_ms) = (vec![], 0);
    while at_ms < plan.lasts_ms {
        let after_ms = prng.between(1..pause_ms_max);
        let batches = (0..prng.between(1..5)).map(|_| {
            let partition = prng.between(0..TRANSACTION_PARTITIONS.into()) as u32;
            (partition, prng.between(1..records_max) as u32)
        });
        let batches = batches.collect();
        let open_ms = match prng.between(0..20) {
            0 => prng.between(1..2 * timeout_ms as u64),
            1..=5 => prng.between(1..1000),
            _ => 0,
        };
        let end = match prng.between(0..10) {
            0 | 1 => TransactionEnd::Abort,
            2 => TransactionEnd::CommitUnheard,
            3 => TransactionEnd::Restart,
            _ => TransactionEnd::Commit,
        };
        // The older protocol cannot tell a late request from a new one (KAFKA-17754).
        let repeats_previous = version == 2 && prng.happens(0.3);
        let updates = vec![];
        transactions.push(TransactionPlan {
            after_ms,
            batches,
            open_ms,
            end,
            repeats_previous,
            updates,
        });
        at_ms += after_ms + open_ms + 50;
    }
    TransactorPlan {
        id,
        copies,
        version,
        timeout_ms,
        transactions,
        group_protocol: None,
        first_epoch: 0,
        versions_max: BTreeMap::new(),
        configs: BTreeMap::new(),
        balance_configs: BTreeMap::new(),
    }
}

impl Plan {
    /// The cleaner removes aborted records and markers from the topics of transactions.
    pub(super) fn draw_compacted_transactions(&mut self, prng: &mut Prng) {
        if !self.options.contains_key("log.cleaner.enable") || prng.happens(0.3) {
            return;
        }
        // A replica that is away for longer than markers are kept would miss them, as in Kafka.
        let kept_ms = if self.nodes.len() == 1 { *prng.pick(&[0, 3000]) } else { i64::MAX / 4 };
        let configs = [
            ("cleanup.policy", "compact".to_string()),
            ("segment.index.bytes", prng.pick(&[48, 120]).to_string()),
            ("index.interval.bytes", "0".to_string()),
            ("delete.retention.ms", kept_ms.to_string()),
        ];
        for transactor in &mut self.transactors {
            transactor.configs =
                configs.clone().map(|(name, value)| (name.to_string(), value)).into();
        }
    }

    /// Clients of all ages, because each version knows other error codes.
    pub(super) fn draw_transactor_versions(&mut self, prng: &mut Prng) {
        for transactor in &mut self.transactors {
            // Since version 3 a commit says whose it is.
            let commit_min = if transactor.group_protocol.is_some() { 3 } else { 0 };
            let versions = match transactor.version {
                2 => vec![("TxnOffsetCommit", 5..7)],
                _ => vec![
                    ("Produce", 3..12),
                    ("InitProducerId", 0..6),
                    ("AddPartitionsToTxn", 0..4),
                    ("AddOffsetsToTxn", 0..5),
                    ("TxnOffsetCommit", commit_min..5),
                    ("EndTxn", 0..5),
                ],
            };
            let drawn =
                versions.into_iter().map(|(api, all)| (api.into(), prng.between(all) as i16));
            transactor.versions_max = drawn.cold_collect();
        }
    }

    /// Ids and offsets never expire: clocks jump by days.
    pub(crate) fn draw_transaction_options(&mut self, prng: &mut Prng) {
        let partitions = *prng.pick(&[1, 3]);
        let interval_ms = *prng.pick(&[500, 5000]);
        let replicas = self.brokers().count().min(3);
        let mut set = |name: &str, value: usize| {
            self.options.entry(name.to_string()).or_insert(value.to_string());
        };
        set("transaction.state.log.num.partitions", partitions);
        set("transaction.abort.timed.out.transaction.cleanup.interval.ms", interval_ms);
        set("transaction.state.log.replication.factor", replicas);
        set("transaction.state.log.min.isr", replicas.min(2));
        set("transactional.id.expiration.ms", i32::MAX as usize);
        set("group.consumer.min.session.timeout.ms", 1000);
        set("group.consumer.session.timeout.ms", SESSION_MS as usize);
        set("group.consumer.min.heartbeat.interval.ms", 100);
        set("group.consumer.heartbeat.interval.ms", 500);
        set("offsets.topic.num.partitions", partitions);
        set("offsets.retention.minutes", i32::MAX as usize);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_kind_of_transaction_is_drawn_for_some_runs() {
        let (mut kinds, mut with, mut late) = (BTreeSet::new(), 0, 0);
        for seed in 0..100 {
            let plan = Plan::draw_large(seed, 60_000, None, &[]);
            with += u32::from(!plan.transactors.is_empty());
            for transactor in &plan.transactors {
                kinds.insert(format!("version {}", transactor.version));
                kinds.insert(format!("copies {}", transactor.copies));
                for planned in &transactor.transactions {
                    kinds.insert(format!("{:?}", planned.end));
                    late += u32::from(planned.open_ms > transactor.timeout_ms as u64);
                }
            }
        }
        let wanted = "Abort, Commit, CommitUnheard, Restart, copies false, copies true, version 0, version 2";
        assert_eq!(kinds.into_iter().collect::<Vec<_>>().join(", "), wanted);
        assert!((15..60).contains(&with) && late > 0, "{with} runs, {late} late ends");
    }
}
