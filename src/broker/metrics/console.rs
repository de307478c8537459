//! What a broker keeps for the consoles of its cluster: its traffic of the last minutes, and their share of its cores.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_config::tables::broker::BrokerConfig;
use ottla_security::budget::{Budget, Limit};
use serde::{Deserialize, Serialize};

use crate::Broker;
use crate::peers::meters::Traffic;

pub const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
/// A quarter of an hour.
const SAMPLES_MAX: usize = 450;

/// The rates of one interval, a second.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Sample {
    pub records_in: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
}

pub struct ConsoleState {
    /// All work for consoles holds a permit while it runs.
    pub threads: Budget,
    samples: Mutex<VecDeque<Sample>>,
}

impl ConsoleState {
    pub(crate) fn new(config: &BrokerConfig) -> ConsoleState {
        let count = config.console_threads as usize;
        let threads = Budget::new(Limit { all: count, each: count });
        ConsoleState { threads, samples: Mutex::default() }
    }

    /// The newest is last.
    pub fn samples(&self) -> Vec<Sample> {
        self.samples.lock().expect("nothing panics while it holds them").iter().copied().collect()
    }

    fn add(&self, sample: Sample) {
        let mut samples = self.samples.lock().expect("nothing panics while it holds them");
        if samples.len() == SAMPLES_MAX {
            samples.pop_front();
        }
        samples.push_back(sample);
    }
}

pub async fn sample_traffic(broker: Arc<Broker>) {
    let clock = broker.cluster.env.clock();
    let totals = || {
        let kinds = [Traffic::MessagesIn, Traffic::BytesIn, Traffic::BytesOut];
        (clock.now(), kinds.map(|kind| broker.meters.total(kind)))
    };
    let mut last = totals();
    loop {
        clock.sleep(SAMPLE_INTERVAL).await;
        let next = totals();
        let ms = (next.0.since(last.0).as_millis() as u64).max(1);
        let rate = |at: usize| next.1[at].saturating_sub(last.1[at]) * 1000 / ms;
        broker.console.add(Sample { records_in: rate(0), bytes_in: rate(1), bytes_out: rate(2) });
        last = next;
    }
}
