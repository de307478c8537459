//! The partitions of one fetcher whose last fetch has failed. Each waits by itself, so the others go on. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_base::limits::retry_warning::RetryWarning;
use ottla_base::types::{Instant, TopicIdPartition};

#[derive(Debug, Default)]
pub struct FailedPartitions {
    retry_at: BTreeMap<TopicIdPartition, Instant>,
    /// One for all partitions, because thousands may fail for one reason.
    warning: RetryWarning,
}

impl FailedPartitions {
    pub fn count(&self) -> usize {
        self.retry_at.len()
    }

    pub fn is_delayed(&self, id: TopicIdPartition, now: Instant) -> bool {
        self.retry_at.get(&id).is_some_and(|retry_at| now < *retry_at)
    }

    /// If a warning is due, returns for how long partitions have failed.
    pub fn on_failure(
        &mut self,
        id: TopicIdPartition,
        backoff: Duration,
        now: Instant,
    ) -> Option<Duration> {
        self.retry_at.insert(id, now.after(backoff));
        self.warning.on_failure(now)
    }

    /// The partition was fetched, or is not followed any more.
    pub fn remove(&mut self, id: TopicIdPartition) {
        if self.retry_at.remove(&id).is_some() && self.retry_at.is_empty() {
            self.warning.on_success();
        }
    }
}

#[cfg(test)]
mod tests {
    use ottla_base::types::TopicId;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const BAD: TopicIdPartition = (TopicId([1; 16]), 0);
    const GOOD: TopicIdPartition = (TopicId([1; 16]), 1);

    #[test]
    fn only_the_partition_that_failed_waits() {
        let (mut failed, now) = (FailedPartitions::default(), Instant(SECOND));
        failed.on_failure(BAD, SECOND, now);
        assert!(failed.is_delayed(BAD, now) && !failed.is_delayed(GOOD, now));
        assert!(!failed.is_delayed(BAD, now.after(SECOND)));
    }

    #[test]
    fn the_success_of_other_partitions_does_not_hide_a_lasting_failure() {
        let mut failed = FailedPartitions::default();
        let warnings = (0..10).filter_map(|second| {
            failed.remove(GOOD);
            failed.on_failure(BAD, SECOND, Instant(second * SECOND))
        });
        assert_eq!(warnings.collect::<Vec<_>>(), [5 * SECOND]);
        failed.remove(BAD);
        assert_eq!(failed.on_failure(BAD, SECOND, Instant(100 * SECOND)), None);
    }
}
