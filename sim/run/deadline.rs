//! A time limit for work that may have a backlog. After a long run no fixed time is enough for it.

use std::time::Duration;

pub struct Deadline {
    at: Duration,
    pause_max: Duration,
    /// The most so far, so that work which is undone and done again does not count.
    progress: i64,
}

impl Deadline {
    /// After `at` the work may go on as long as it never pauses for more than `pause_max`.
    pub fn new(at: Duration, pause_max: Duration) -> Deadline {
        Deadline { at, pause_max, progress: 0 }
    }

    /// `progress` measures the work that is done. It must have an upper bound.
    pub fn has_passed(&mut self, now: Duration, progress: i64) -> bool {
        if progress > self.progress {
            (self.at, self.progress) = (self.at.max(now + self.pause_max), progress);
        }
        now > self.at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_progress_near_the_end_extends_it() {
        let seconds = Duration::from_secs;
        let passes_at = |progress: fn(i64) -> i64| {
            let mut deadline = Deadline::new(seconds(90), seconds(5));
            (0..).find(|now| deadline.has_passed(seconds(*now), progress(*now as i64)))
        };
        assert_eq!(passes_at(|now| now.min(50)), Some(91));
        assert_eq!(passes_at(|now| now.min(200)), Some(206));
        assert_eq!(passes_at(|now| now % 10), Some(91));
    }
}
