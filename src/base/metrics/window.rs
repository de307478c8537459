//! What has changed lately, for rates and quantiles. Counting knows no time, so scrapes keep the earlier values. Pure.

use std::time::Duration;

/// A window has at least this length, once the process is that old.
const LENGTH_MIN: Duration = Duration::from_secs(60);

/// Two earlier readings of a value that only grows. Times are since the start of the process.
#[derive(Clone, Copy, Debug, Default)]
pub struct Window<T> {
    older: (Duration, T),
    newer: (Duration, T),
}

impl<T: Copy> Window<T> {
    /// Takes a reading. Returns the length of the window, and the reading at its start.
    pub fn advance(&mut self, now: Duration, value: T) -> (Duration, T) {
        if now.saturating_sub(self.newer.0) >= LENGTH_MIN {
            self.older = std::mem::replace(&mut self.newer, (now, value));
        }
        (now.saturating_sub(self.older.0), self.older.1)
    }
}

impl Window<u64> {
    /// For each second.
    pub fn rate(&mut self, now: Duration, count: u64) -> f64 {
        let (length, before) = self.advance(now, count);
        count.saturating_sub(before) as f64 / length.as_secs_f64().max(1e-3)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_is_seen_for_one_to_two_minutes() {
        let mut window = Window::default();
        let mut rate = |seconds, count| window.rate(Duration::from_secs(seconds), count);
        assert_eq!([rate(30, 600), rate(60, 600), rate(100, 600)], [20.0, 10.0, 6.0]);
        assert_eq!([rate(120, 600), rate(1000, 1480)], [0.0, 1.0]);
    }
}
