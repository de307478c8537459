//! When a log reached its offsets, as scrapes saw it. It gives a consumer's lag in seconds without reading a record.
//! Pure.

use std::time::Duration;

const MARKS_MAX: usize = 24;

/// In the order of their offsets, which is that of their times.
#[derive(Debug, Default)]
pub struct LogGrowth(Vec<Mark>);

/// The log was seen to end here from `first` to `last`.
#[derive(Clone, Copy, Debug)]
struct Mark {
    end: i64,
    first: f64,
    last: f64,
}

impl LogGrowth {
    pub fn observe(&mut self, end: i64, now: Duration) {
        let now = now.as_secs_f64();
        // An unclean election may have truncated the log.
        self.0.truncate(self.0.partition_point(|mark| mark.end <= end));
        match self.0.last_mut() {
            Some(mark) if mark.end == end => mark.last = now,
            _ => self.0.push(Mark { end, first: now, last: now }),
        }
        if self.0.len() > MARKS_MAX {
            // The gap that a mark would leave, beside its age: old marks lie further apart.
            let loss = |at: &usize| {
                (self.0[at + 1].first - self.0[at - 1].last) / (now - self.0[*at].last + 1.0)
            };
            let least = (1..MARKS_MAX).min_by(|a, b| loss(a).total_cmp(&loss(b)));
            self.0.remove(least.expect("there are marks between the first and the last"));
        }
    }

    /// How long the record at `offset` has been in the log; zero at its end. For a record that was there at the
    /// first observation this is the time since then.
    pub fn age_seconds(&self, offset: i64, now: Duration) -> f64 {
        let at = self.0.partition_point(|mark| mark.end <= offset);
        let Some(next) = self.0.get(at) else { return 0.0 };
        let appended = at.checked_sub(1).map_or(next.first, |before| {
            let before = self.0[before];
            let part = (offset + 1 - before.end) as f64 / (next.end - before.end) as f64;
            before.last + part * (next.first - before.last)
        });
        (now.as_secs_f64() - appended).max(0.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: i64) -> Duration {
        Duration::from_secs(seconds as u64)
    }

    #[test]
    fn the_time_in_which_nothing_was_written_is_no_lag() {
        let mut growth = LogGrowth::default();
        [(5, 10), (5, 1000), (15, 1010)]
            .into_iter()
            .for_each(|(end, s)| growth.observe(end, at(s)));
        let ages = [15, 14, 5, 4].map(|offset| growth.age_seconds(offset, at(1020)));
        assert_eq!(ages, [0.0, 10.0, 19.0, 1010.0]);
        growth.observe(3, at(1030));
        assert_eq!(growth.age_seconds(5, at(1030)), 0.0);
    }

    #[test]
    fn few_marks_keep_every_age_of_a_day_within_a_third() {
        let (mut growth, end_at) = (LogGrowth::default(), |second: i64| second * second / 100);
        (0..=5760).map(|n| n * 15).for_each(|second| growth.observe(end_at(second), at(second)));
        assert_eq!(growth.0.len(), MARKS_MAX);
        for age in [15, 100, 1000, 10_000, 40_000] {
            let found = growth.age_seconds(end_at(86_400 - age), at(86_400));
            assert!((found / age as f64 - 1.0).abs() < 0.33, "{found} for {age}");
        }
    }
}
