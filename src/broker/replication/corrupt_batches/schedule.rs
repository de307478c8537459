//! When a reported segment is read again. Pure.
//!
//! A survey reads the whole segment, so neither lasting damage nor repeated false reports may cause
//! one after another. A retry uses the last survey, and only asks the sources again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::types::{Instant, Offset, TopicIdPartition};
use ottla_storage::partition::corruption::Survey;

const PAUSE_MIN: Duration = Duration::from_millis(250);
/// The pause doubles up to this, or up to the `rest_after` the bytes that an attempt reads.
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// What false reports of one segment may cost.
const BYTES_PER_SECOND: u64 = 16 << 20;
/// What lasting damage in one segment may cost, unless that needs a longer rest than `REST_MAX`.
const LASTING_BYTES_PER_SECOND: u64 = 64 << 10;
const REST_MAX: Duration = Duration::from_secs(3600);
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
    survey: Option<Arc<Survey>>,
    /// When the segment is searched for new holes.
    survey_due: Instant,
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

    pub fn on_surveyed(&mut self, segment: SegmentId, survey: Arc<Survey>, now: Instant) {
        let attempts = self.pending.get_mut(&segment).expect("only a pending segment is surveyed");
        attempts.survey_due = now.after(rest_after(survey.size_bytes));
        attempts.survey = Some(survey);
    }

    /// The last survey of the segment, unless a new one is due.
    pub fn recent_survey(&self, segment: SegmentId, now: Instant) -> Option<Arc<Survey>> {
        self.pending.get(&segment).filter(|attempts| now < attempts.survey_due)?.survey.clone()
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

    /// A retry will read `cost_bytes`, beside a survey.
    pub fn on_failed(&mut self, segment: SegmentId, cost_bytes: u64, now: Instant) -> Failure {
        let attempts = self.pending.get_mut(&segment).expect("only a pending segment is attempted");
        let pause = PAUSE_MIN * 2u32.saturating_pow(attempts.failures);
        attempts.due = now.after(pause.min(PAUSE_MAX.max(rest_after(cost_bytes))));
        attempts.failures = attempts.failures.saturating_add(1);

        let is_lasting = attempts.failures >= LASTING_FAILURES;
        let is_log_due = is_lasting && attempts.log_due <= now;
        if is_log_due {
            attempts.log_due = now.after(LOG_INTERVAL);
        }
        Failure { is_lasting, is_log_due }
    }
}

fn rest_after(bytes: u64) -> Duration {
    Duration::from_secs(bytes / LASTING_BYTES_PER_SECOND).min(REST_MAX)
}

fn reading_time(size_bytes: u64) -> Duration {
    Duration::from_secs(size_bytes.div_ceil(BYTES_PER_SECOND))
}

#[cfg(test)]
mod tests {
    use ottla_base::types::TopicId;

    use super::*;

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
    fn a_costly_attempt_that_keeps_failing_is_made_once_an_hour() {
        let now = Instant::default();
        let mut schedule = Schedule::default();
        schedule.on_reported(SEGMENT, now);
        for _ in 0..40 {
            schedule.on_failed(SEGMENT, 1 << 30, now);
        }
        assert_eq!(schedule.next_attempt(), Some((now.after(REST_MAX), SEGMENT)));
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
