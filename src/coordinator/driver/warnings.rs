//! What a coordinator logs about lasting trouble, at a bounded rate: a load that does not end, records that its
//! log does not take, and memory that runs short.

use std::convert::Infallible;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::limits::retry_warning::RetryWarning;
use ottla_base::types::{Instant, Offset};
use tracing::{info, warn};

use crate::driver::{Coordinator, Led, Log};
use crate::memory::{MemoryLimit, Usage};
use crate::runtime::{FailedAppend, StateMachine, WriteError};

const LOAD_CHECK_INTERVAL: Duration = Duration::from_secs(5);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// A state may stay above half of the limit for weeks.
const HALF_WARNING_INTERVAL: Duration = Duration::from_secs(3600);

impl<S: StateMachine, L: Log> Coordinator<S, L> {
    pub(super) async fn warn_while_loading(&self, led: &Led<S, L>) -> Infallible {
        let (clock, mut warning) = (self.env.clock(), RetryWarning::default());
        loop {
            if let Some(loading_for) = warning.on_failure(clock.now()) {
                let committed = clock.timeout(Duration::ZERO, led.log.committed(led.log.range().1));
                let waits_for = match committed.await {
                    Ok(_) => "its log to be read",
                    Err(_) => "the in-sync replicas to commit its log",
                };
                let (topic, partition) = (self.options.topic, led.partition);
                let seconds = loading_for.as_secs();
                warn!(
                    topic,
                    partition, seconds, "a coordinator is not loaded: it waits for {waits_for}"
                );
            }
            clock.sleep(LOAD_CHECK_INTERVAL).await;
        }
    }
}

/// Of one shard.
#[derive(Default)]
pub(super) struct AppendWarnings {
    end: Offset,
    unavailable: RetryWarning,
    too_large_at: Option<Instant>,
}

impl AppendWarnings {
    /// To be called after each event. The records of the shard end at `end`.
    pub fn on_event(
        &mut self,
        (topic, partition): (&str, i32),
        end: Offset,
        failed: Option<FailedAppend>,
        now: Instant,
    ) {
        if std::mem::replace(&mut self.end, end) < end && self.unavailable.on_success() {
            info!(topic, partition, "a coordinator can write to its partition again");
        }
        let Some(FailedAppend { error, owner }) = failed else { return };
        if error == WriteError::TooLarge && is_due(&mut self.too_large_at, WARNING_INTERVAL, now) {
            warn!(
                topic,
                partition,
                id = &*owner,
                "the records of a group or transactional id are too large to be stored: \
                 raise max.message.bytes of the topic"
            );
        }
        if error == WriteError::Unavailable
            && let Some(failing_for) = self.unavailable.on_failure(now)
        {
            warn!(
                topic,
                partition,
                id = &*owner,
                seconds = failing_for.as_secs(),
                "a coordinator cannot write to its partition: \
                 it waits for enough in-sync replicas, or for disk space"
            );
        }
    }
}

#[derive(Default)]
pub(super) struct MemoryWarnings {
    half_at: Option<Instant>,
    full_at: Option<Instant>,
}

impl MemoryWarnings {
    pub fn on_measured(&mut self, topic: &str, usage: Usage, memory: &MemoryLimit, now: Instant) {
        let (bytes, bytes_max) = (memory.used_bytes(), memory.bytes_max());
        if usage != Usage::Low && is_due(&mut self.half_at, HALF_WARNING_INTERVAL, now) {
            warn!(
                topic,
                bytes,
                bytes_max,
                "a coordinator uses more than half of its memory, and at three quarters it refuses \
                 new groups or transactional ids: raise coordinator.memory.max.bytes (no restart needed)"
            );
        }
        if usage == Usage::Full && is_due(&mut self.full_at, WARNING_INTERVAL, now) {
            warn!(
                topic,
                bytes,
                bytes_max,
                "a coordinator is out of memory and refuses new groups or transactional ids: \
                 raise coordinator.memory.max.bytes (no restart needed), or delete unused groups"
            );
        }
    }
}

/// The first warning is due at once, and each further one after `interval`.
fn is_due(warned_at: &mut Option<Instant>, interval: Duration, now: Instant) -> bool {
    let is_due = warned_at.is_none_or(|at| now.since(at) >= interval);
    if is_due {
        *warned_at = Some(now);
    }
    is_due
}

#[cfg(test)]
mod tests {
    use ottla_protocol::wire::Text;

    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant(Duration::from_secs(seconds))
    }

    #[test]
    fn records_that_are_too_large_warn_at_once_and_then_once_a_minute_between_other_writes() {
        let mut warnings = AppendWarnings::default();
        let failed = FailedAppend { error: WriteError::TooLarge, owner: Text::from("huge") };
        let mut warned_at = Vec::new();
        for now in 0..150 {
            warnings.on_event(("topic", 0), Offset(now as i64), Some(failed.clone()), at(now));
            warned_at.extend(warnings.too_large_at);
        }
        warned_at.dedup();
        assert_eq!(warned_at, [at(0), at(60), at(120)]);
    }

    #[test]
    fn only_a_write_ends_the_trouble_of_a_partition_that_takes_no_records() {
        let mut warnings = AppendWarnings::default();
        let failed = FailedAppend { error: WriteError::Unavailable, owner: Text::from("group") };
        warnings.on_event(("topic", 0), Offset(7), Some(failed), at(0));
        warnings.on_event(("topic", 0), Offset(7), None, at(1));
        assert!(warnings.unavailable.on_failure(at(5)).is_some());
        warnings.on_event(("topic", 0), Offset(8), None, at(6));
        assert_eq!(warnings.unavailable, RetryWarning::default());
    }
}
