//! Where compaction and retention meet other features: transactions that update a table, and options that must
//! have no effect under the policy of their topic.

use std::collections::BTreeMap;

use ottla_sim_world::prng::Prng;

use crate::Plan;
use crate::clients::BalanceUpdate;
use crate::fault::Class;

/// More than the smallest map of the cleaner has room for: 436. One batch always fits.
const MANY_KEYS: u64 = 1200;
const BATCH_KEYS_MAX: u64 = 300;

type Configs = BTreeMap<String, String>;

fn set(configs: &mut Configs, name: &str, value: impl ToString) {
    configs.insert(name.to_string(), value.to_string());
}

impl Plan {
    /// `streams` has one stream for the options, and one for each transactor.
    pub(super) fn draw_cleanup(&mut self, streams: &dyn Fn(u64) -> Prng) {
        let prng = &mut streams(0);
        if !self.options.contains_key("log.cleaner.enable") {
            return;
        }
        if prng.happens(0.7) && !(self.tables.is_empty() && self.transactors.is_empty()) {
            let interval_ms = prng.pick(&[1000, 3000]).to_string();
            self.options
                .entry("log.retention.check.interval.ms".to_string())
                .or_insert(interval_ms);
        }
        if !self.transactors.is_empty() && prng.happens(0.8) {
            self.draw_balances(prng, streams);
        }
        let tables = self.tables.iter_mut().map(|table| &mut table.configs);
        let topics = self.topics.iter_mut().map(|topic| &mut topic.configs);
        topics.chain(tables).for_each(|configs| add_options_without_effect(configs, prng));
        for transactor in &mut self.transactors {
            add_options_without_effect(&mut transactor.configs, prng);
        }
    }

    /// The transactions also put and delete keys of one partition, which all of them share.
    fn draw_balances(&mut self, prng: &mut Prng, streams: &dyn Fn(u64) -> Prng) {
        // A new replica that copies from two leaders may miss a marker (decision 0028).
        let has_new_replicas = self.nodes.len() > 1
            && (!self.moves.is_empty()
                || self.faults.iter().any(|it| it.fault.class() == Class::Damage));
        let configs = balance_configs(prng, has_new_replicas);
        let has_many_keys = prng.happens(0.5);
        if has_many_keys {
            set(&mut self.options, "log.cleaner.io.buffer.load.factor", "0.01");
        }
        for (number, transactor) in (1..).zip(&mut self.transactors) {
            let prng = &mut streams(number);
            transactor.balance_configs = configs.clone();
            for planned in transactor.transactions.iter_mut().filter(|_| !transactor.copies) {
                let (keys, count_max, batches) = match has_many_keys && prng.happens(0.1) {
                    true => (MANY_KEYS, BATCH_KEYS_MAX, 4),
                    false => (8, 3, prng.between(0..3)),
                };
                planned.updates.extend((0..batches).map(|_| BalanceUpdate {
                    first_key: prng.between(0..keys) as u32,
                    count: prng.between(1..count_max) as u32,
                    are_tombstones: prng.happens(0.3),
                }));
            }
        }
    }
}

fn balance_configs(prng: &mut Prng, has_new_replicas: bool) -> Configs {
    let mut configs = Configs::new();
    let policy = *prng.pick(&["compact", "compact", "compact,delete", "compact,delete", "delete"]);
    set(&mut configs, "cleanup.policy", policy);
    if policy != "compact" {
        let limits = [("retention.ms", 5000), ("retention.ms", 15_000), ("retention.bytes", 3000)];
        let (name, limit) = *prng.pick(&limits);
        set(&mut configs, name, limit);
    }
    set(&mut configs, "segment.index.bytes", prng.pick(&[24, 48, 120]));
    set(&mut configs, "index.interval.bytes", prng.pick(&[0, 200]));
    let kept_ms = *prng.pick(&[0, 300, 3000]);
    set(&mut configs, "delete.retention.ms", if has_new_replicas { i64::MAX / 4 } else { kept_ms });
    add_options_without_effect(&mut configs, prng);
    configs
}

/// Retention for a topic that is only compacted, and the options of compaction for one that is not.
fn add_options_without_effect(configs: &mut Configs, prng: &mut Prng) {
    let options: &[(&str, i64)] = match configs.get("cleanup.policy").map(String::as_str) {
        Some("compact") => &[("retention.ms", 1), ("retention.bytes", 0)],
        Some("delete") | None => &[("delete.retention.ms", 0), ("max.compaction.lag.ms", 1)],
        Some(_) => &[],
    };
    for (name, value) in options.iter().filter(|_| prng.happens(0.4)) {
        set(configs, name, value);
    }
}
