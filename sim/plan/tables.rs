//! Tables: compacted topics, each with a client of its own that writes the latest value of its keys.

use std::collections::BTreeMap;

use ottla_sim_world::prng::Prng;
use ottla_sim_world::triggers::Window;
use serde::{Deserialize, Serialize};

use super::Plan;
use super::features::Feature;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TablePlan {
    pub partitions: u32,
    pub configs: BTreeMap<String, String>,
    pub steps: Vec<TableStep>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TableStep {
    pub after_ms: u64,
    pub partition: u32,
    pub action: TableAction,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TableAction {
    /// One batch with a new value of each key.
    Put { keys: Vec<u32>, value_bytes: u32 },
    /// One batch with a tombstone for each key.
    Delete { keys: Vec<u32> },
    /// From start to end, and with a pause between two fetches.
    Read { pause_ms: u64 },
}

/// Beyond the streams of the tables.
const THREADS_STREAM: u64 = 100;

impl Plan {
    /// Tables, and a cleaner for them and for what groups keep. All of it comes from a stream of its own.
    pub(super) fn draw_tables(&mut self, streams: &dyn Fn(u64) -> Prng) {
        let prng = &mut streams(0);
        // What was committed may be gone where data is damaged.
        let is_damaged = self.may_destroy_last_copy();
        let has_tables = !is_damaged && self.draws(Feature::Compaction, 0.4, prng);
        let count = if has_tables { prng.between(1..3) } else { 0 };
        let cleans = count > 0 || prng.happens(0.5);
        if !cleans {
            return;
        }
        let options = &mut self.options;
        set(options, "log.cleaner.enable", true);
        set(options, "log.cleaner.backoff.ms", prng.pick(&[50, 500, 5000]));
        set(options, "log.cleaner.io.buffer.size", prng.pick(&[1, 500, 524_288]));
        // The smallest map that is allowed has room for hundreds of keys then.
        let threads = *streams(THREADS_STREAM).pick(&[1, 1, 2, 3]);
        set(options, "log.cleaner.threads", threads);
        set(options, "log.cleaner.dedupe.buffer.size", threads * ((1 << 20) + 1));
        set(options, "log.cleaner.io.buffer.load.factor", prng.pick(&["0.01", "0.9"]));
        set(options, "log.cleaner.min.cleanable.ratio", prng.pick(&["0", "0.1", "0.5"]));
        self.tables =
            (1..=count).map(|number| table(&mut streams(number), self.lasts_ms)).collect();
        let triggers = self.faults.iter_mut().filter_map(|planned| planned.trigger.as_mut());
        for trigger in triggers.filter(|_| count > 0 && prng.happens(0.4)) {
            // A swap takes several syncs.
            (trigger.window, trigger.into_micros) = (Window::Swapping, 4 * trigger.into_micros);
        }
    }
}

fn table(prng: &mut Prng, lasts_ms: u64) -> TablePlan {
    let partitions = prng.between(1..3) as u32;
    let keys = *prng.pick(&[1, 5, 5, 20, 600]);
    let records_max = if keys > 100 { 200 } else { 8 };
    let pause_ms_max = *prng.pick(&[200, 1000, 5000]);
    let (mut steps, mut at_ms) = (vec![], 0);
    while at_ms < lasts_ms {
        let after_ms = prng.between(1..pause_ms_max);
        let mut some_keys = || {
            let count = prng.between(1..records_max);
            (0..count).map(|_| prng.between(0..keys) as u32).collect()
        };
        let written = some_keys();
        let action = match prng.between(0..10) {
            0..=5 => TableAction::Put { keys: written, value_bytes: prng.between(1..200) as u32 },
            6 | 7 => TableAction::Delete { keys: written },
            _ => TableAction::Read { pause_ms: *prng.pick(&[0, 0, 10, 300]) },
        };
        let partition = prng.between(0..partitions.into()) as u32;
        steps.push(TableStep { after_ms, partition, action });
        at_ms += after_ms + 10;
    }
    TablePlan { partitions, configs: configs(prng), steps }
}

fn configs(prng: &mut Prng) -> BTreeMap<String, String> {
    let mut configs = BTreeMap::new();
    let is_deleted = prng.happens(0.3);
    set(&mut configs, "cleanup.policy", if is_deleted { "compact,delete" } else { "compact" });
    if is_deleted {
        set(&mut configs, "retention.ms", prng.pick(&[5000, 30_000]));
    }
    // A full index begins a segment.
    set(&mut configs, "segment.index.bytes", prng.pick(&[24, 24, 120]));
    set(&mut configs, "index.interval.bytes", prng.pick(&[0, 200]));
    set(&mut configs, "segment.ms", prng.pick(&[1000, 604_800_000]));
    set(&mut configs, "min.compaction.lag.ms", prng.pick(&[0, 0, 500, 5000]));
    set(&mut configs, "max.compaction.lag.ms", prng.pick(&[6000, i64::MAX]));
    set(&mut configs, "delete.retention.ms", prng.pick(&[0, 300, 3000, 86_400_000]));
    set(&mut configs, "file.delete.delay.ms", prng.pick(&[0, 500, 60_000]));
    configs
}

fn set(configs: &mut BTreeMap<String, String>, name: &str, value: impl ToString) {
    configs.insert(name.to_string(), value.to_string());
}
