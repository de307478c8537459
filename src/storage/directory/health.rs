//! Decides when a log directory is impaired, and when it has recovered. Pure.
//!
//! One slow call makes a directory suspect. It is impaired if it still has trouble `log.dir.impaired.ms` after that
//! call began. It recovers after some time without trouble, and that time doubles with each relapse.

use std::time::Duration;

use ottla_base::types::Instant;

/// A call that takes this long is slow.
pub const SLOW: Duration = Duration::from_secs(1);
/// A call that takes this long may never return.
pub(crate) const HANGING: Duration = Duration::from_secs(10);
/// The time without trouble that ends a suspicion. It covers the pause between two syncs, and the next `SLOW`.
const SUSPECT_FOR: Duration = Duration::from_secs(3);
const RECOVERY_MIN: Duration = Duration::from_secs(5);
const RECOVERY_MAX: Duration = Duration::from_secs(40);
/// Trouble within this time after a recovery is a relapse.
const RELAPSE_WITHIN: Duration = Duration::from_secs(300);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    #[default]
    Healthy,
    /// Its replicas stay, but do not count as a replacement for others.
    Suspect,
    /// Its replicas hand over, and leave the ISR.
    Impaired,
}

#[derive(Debug, Default)]
pub(crate) struct HealthTracker {
    health: Health,
    /// The beginning of the current trouble, and its latest sign.
    trouble: Option<(Instant, Instant)>,
    recovery: Duration,
    recovered_at: Option<Instant>,
}

impl HealthTracker {
    /// `waiting` is the age of the oldest call that has not returned. A `limit` of zero means never.
    pub fn on_sample(
        &mut self,
        waiting: Duration,
        is_full: bool,
        limit: Duration,
        now: Instant,
    ) -> Health {
        if is_full || waiting >= trouble_threshold(limit) {
            let since =
                self.trouble.map_or(Instant(now.0.saturating_sub(waiting)), |(since, _)| since);
            self.trouble = Some((since, now));
            self.health = self.health.max(Health::Suspect);
            if self.health == Health::Suspect && !limit.is_zero() && now.since(since) >= limit {
                let is_relapse = self.recovered_at.is_some_and(|at| now.since(at) < RELAPSE_WITHIN);
                self.recovery =
                    if is_relapse { RECOVERY_MAX.min(2 * self.recovery) } else { RECOVERY_MIN };
                self.health = Health::Impaired;
            }
        } else if let Some((_, latest)) = self.trouble {
            let is_impaired = self.health == Health::Impaired;
            if now.since(latest) >= if is_impaired { self.recovery } else { SUSPECT_FOR } {
                self.recovered_at = is_impaired.then_some(now).or(self.recovered_at);
                (self.health, self.trouble) = (Health::Healthy, None);
            }
        }
        assert_eq!(
            self.health == Health::Healthy,
            self.trouble.is_none(),
            "only trouble changes the health"
        );
        self.health
    }
}

/// A call that takes this long is a sign of trouble. It follows a `limit` that is lower than the default.
fn trouble_threshold(limit: Duration) -> Duration {
    if limit.is_zero() { SLOW } else { SLOW.min(limit / 2) }
}

#[cfg(test)]
mod tests {
    use super::Health::{Healthy, Impaired, Suspect};
    use super::*;

    /// The changes in two minutes, with their milliseconds. `disk` gives the wait, and whether it is full.
    fn changes(limit_ms: u64, disk: impl Fn(u64) -> (u64, bool)) -> Vec<(u64, Health)> {
        let (mut tracker, ms) = (HealthTracker::default(), Duration::from_millis);
        let change = |at| {
            let (before, (waiting, is_full)) = (tracker.health, disk(at));
            let health = tracker.on_sample(ms(waiting), is_full, ms(limit_ms), Instant(ms(at)));
            (health != before).then_some((at, health))
        };
        (0..120_000).step_by(100).filter_map(change).collect()
    }

    #[test]
    fn one_slow_call_is_only_a_suspicion() {
        assert_eq!(
            changes(2000, |at| (if at <= 1500 { at } else { 0 }, false)),
            [(1000, Suspect), (4500, Healthy)]
        );
    }

    #[test]
    fn a_disk_that_hangs_stays_slow_or_stays_full_is_impaired_once() {
        assert_eq!(changes(2000, |at| (at, false)), [(1000, Suspect), (2000, Impaired)]);
        assert_eq!(changes(2000, |at| (at % 1200, false)), [(1000, Suspect), (2200, Impaired)]);
        assert_eq!(changes(2000, |_| (0, true)), [(0, Suspect), (2000, Impaired)]);
        assert_eq!(changes(0, |at| (at, false)), [(1000, Suspect)]);
    }

    #[test]
    fn a_disk_whose_trouble_keeps_coming_back_stops_returning() {
        let changes = changes(2000, |at| (0, at % 20_000 <= 3000));
        let returns: Vec<_> = changes.iter().filter(|it| it.1 == Healthy).map(|it| it.0).collect();
        assert_eq!(returns, [8000, 33_000]);
    }

    #[test]
    fn a_lower_limit_makes_shorter_calls_count() {
        assert_eq!(changes(2000, |at| (at % 400, false)), []);
        assert_eq!(changes(200, |at| (at % 400, false)), [(100, Suspect), (200, Impaired)]);
    }
}
