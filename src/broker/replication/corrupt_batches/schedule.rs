//! When a reported segment is read again. Pure.
//!
//! An attempt reads the whole segment, so neither lasting damage nor repeated false reports may cause
//! one after another.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::types::{Instant, Offset, TopicIdPartition};

const PAUSE_MIN: Duration = Duration::from_millis(250);
/// The pause doubles up to this, or up to the time that the segment takes at `BYTES_PER_SECOND`.
const PAUSE_MAX: Duration = Duration::from_secs(10);
const BYTES_PER_SECOND: u64 = 16 << 20;
/// A busy log or a lost response explains fewer.
const LASTING_FAILURES: u32 = 3;
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// A partition, and the base of one of its segments.
pub(super) type SegmentId = (TopicIdPartition, Offset);

#[derive(Default)]
pub(super) struct Schedule {
    pending: BTreeMap<SegmentId, Attempts>,
    /// Segments that were just found intact, and when they may be read again.
    settled: BTreeMap<SegmentId, Instant>,
}

#[derive(Default)]
struct Attempts {
    due: Instant,
    failures: u32,
    log_due: Instant,
}

pub(super) struct Failure {
    pub is_lasting: bool,
    pub is_log_due: bool,
}

impl Schedule {
    pub fn next_attempt(&self) -> Option<(Instant, SegmentId)> {
        self.pending.iter().map(|(segment, attempts)| (attempts.due, *segment)).min()
    }

    pub fn on_reported(&mut self, segment: SegmentId, now: Instant) {
        let due = self.settled.remove(&segment).unwrap_or(now);
        self.pending.entry(segment).or_insert(Attempts { due, ..Attempts::default() });
    }

    /// The next attempt verifies the new segment, and finds the holes that it has kept.
    pub fn on_repaired(&mut self, segment: SegmentId, now: Instant) {
        self.pending.insert(segment, Attempts { due: now.after(PAUSE_MIN), ..Attempts::default() });
    }

    pub fn on_settled(&mut self, segment: SegmentId, size_bytes: u64, now: Instant) {
        self.pending.remove(&segment);
        self.settled.retain(|_, until| *until > now);
        self.settled.insert(segment, now.after(reading_time(size_bytes)));
    }

    pub fn on_failed(&mut self, segment: SegmentId, size_bytes: u64, now: Instant) -> Failure {
        let attempts = self.pending.get_mut(&segment).expect("only a pending segment is attempted");
        let pause = PAUSE_MIN * 2u32.saturating_pow(attempts.failures);
        attempts.due = now.after(pause.min(PAUSE_MAX.max(reading_time(size_bytes))));
        attempts.failures = attempts.failures.saturating_add(1);

        let is_lasting = attempts.failures >= LASTING_FAILURES;
        let is_log_due = is_lasting && attempts.log_due <= now;
        if is_log_due {
            attempts.log_due = now.after(LOG_INTERVAL);
        }
        Failure { is_lasting, is_log_due }
    }
}

fn reading_time(size_bytes: u64) -> Duration {
    Duration::from_secs(size_bytes.div_ceil(BYTES_PER_SECOND))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::TopicId;

    const SEGMENT: SegmentId = ((TopicId([1; 16]), 0), Offset(0));

    #[test]
    fn lasting_damage_is_retried_ever_more_slowly_and_logged_once_a_minute() {
        let mut schedule = Schedule::default();
        let mut logged = Vec::new();
        schedule.on_reported(SEGMENT, Instant::default());
        for _ in 0..20 {
            let (now, _) = schedule.next_attempt().unwrap();
            if schedule.on_failed(SEGMENT, 1000, now).is_log_due {
                logged.push(now.0.as_millis());
            }
            schedule.on_reported(SEGMENT, now);
        }
        assert_eq!(logged, [750, 65_750, 125_750]);
    }

    #[test]
    fn a_segment_that_was_just_found_intact_waits_behind_others() {
        let now = Instant::default();
        let mut schedule = Schedule::default();
        schedule.on_settled(SEGMENT, 1 << 30, now);
        assert_eq!(schedule.next_attempt(), None);

        schedule.on_reported(SEGMENT, now);
        assert_eq!(schedule.next_attempt(), Some((Instant(Duration::from_secs(64)), SEGMENT)));

        let other = (SEGMENT.0, Offset(9));
        schedule.on_reported(other, now);
        assert_eq!(schedule.next_attempt(), Some((now, other)));
    }
}
