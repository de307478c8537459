//! When this broker has last heard each broker that it replicates with. Pure.
//!
//! A follower fetches at least every `replica.fetch.wait.max.ms`, so both sides notice a silence.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_base::types::{Instant, NodeId};
use ottla_config::tables::broker::BrokerConfig;

const SILENCE_TIMEOUT_MS_MIN: i64 = 2000;
/// After so many timeouts a peer is forgotten: the two may have no partition in common any more.
const REMEMBERED_TIMEOUTS: u32 = 4;

#[derive(Debug, Default)]
pub struct Contacts(BTreeMap<NodeId, Instant>);

impl Contacts {
    pub fn on_heard(&mut self, broker: NodeId, now: Instant) {
        self.0.insert(broker, now);
    }

    pub fn has_heard_any(&self, within: Duration, now: Instant) -> bool {
        self.0.values().any(|at| now.since(*at) < within)
    }

    /// The ids of the brokers that were heard within `timeout`, and of those that were not.
    pub fn heard_and_silent(&mut self, timeout: Duration, now: Instant) -> (Vec<i32>, Vec<i32>) {
        // Without a timeout nothing is reported, but `has_heard_any` still needs the contacts.
        if timeout.is_zero() {
            return (Vec::new(), Vec::new());
        }

        self.0.retain(|_, at| now.since(*at) < REMEMBERED_TIMEOUTS * timeout);
        self.0.keys().map(|id| id.0).partition(|id| now.since(self.0[&NodeId(*id)]) < timeout)
    }
}

/// Zero if only the session counts. Who has set a longer session expects longer pauses.
pub(crate) fn silence_timeout(config: &BrokerConfig) -> Duration {
    let ms = config.broker_silence_timeout_ms.unwrap_or(default_silence_timeout_ms(config));
    Duration::from_millis(ms.min(i32::MAX.into()) as u64)
}

/// How long a broker goes without news of the metadata before it checks that it still leads.
///
/// `broker.silence.timeout.ms` can only shorten this. A leader is also replaced when its session
/// ends or its disk is impaired, and keeps its clients waiting until it finds that out.
pub(crate) fn epoch_check_timeout(config: &BrokerConfig) -> Duration {
    let default = Duration::from_millis(default_silence_timeout_ms(config) as u64);
    match silence_timeout(config) {
        Duration::ZERO => default,
        silence => silence.min(default),
    }
}

fn default_silence_timeout_ms(config: &BrokerConfig) -> i64 {
    (i64::from(config.broker_session_timeout_ms) * 2 / 9).max(SILENCE_TIMEOUT_MS_MIN)
}
