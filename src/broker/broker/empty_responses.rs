//! Paces the responses without records to consumers of many partitions.
//!
//! A consumer without a fetch session names all its partitions in each fetch, and asks again as
//! soon as it is answered. Thousands of idle ones would take all cores. So their empty responses
//! take turns, and a fetch that gets records leaves its turn at once.

use std::sync::Mutex;
use std::time::Duration;

use crate::types::Instant;

/// A fetch of fewer partitions costs no more than any small request, and needs no turn.
pub(crate) const TURN_PARTITIONS_MIN: usize = 10;

/// The longest wait for a turn. Clients give up 10 s or more after the end of their wait time.
pub(crate) const TURN_WAIT_MAX: Duration = Duration::from_secs(5);

/// This makes 50,000 partitions a second, which take a small part of one core.
const TURN_PER_PARTITION: Duration = Duration::from_micros(20);

#[derive(Default)]
pub(crate) struct EmptyResponses {
    /// When the last turn that was given ends.
    taken_until: Mutex<Instant>,
}

impl EmptyResponses {
    /// When a fetch of `partitions` may be answered, whose wait time is over without records.
    pub fn take_turn(&self, partitions: usize, now: Instant) -> Instant {
        if partitions < TURN_PARTITIONS_MIN {
            return now;
        }

        let mut taken_until = self.taken_until.lock().expect("nothing panics while it is held");
        let turn = (*taken_until).clamp(now, now.after(TURN_WAIT_MAX));
        *taken_until = turn.after(TURN_PER_PARTITION.saturating_mul(partitions as u32));
        turn
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_crowd_waits_and_never_beyond_the_limit() {
        let responses = EmptyResponses::default();
        let now = Instant(Duration::from_secs(100));
        let wait = |partitions| responses.take_turn(partitions, now).since(now);

        assert_eq!(wait(100), Duration::ZERO);
        assert_eq!(wait(100), 100 * TURN_PER_PARTITION);
        assert_eq!((0..10_000).map(|_| wait(100)).max(), Some(TURN_WAIT_MAX));
        assert_eq!(wait(1), Duration::ZERO);

        let later = now.after(2 * TURN_WAIT_MAX);
        assert_eq!(responses.take_turn(100, later), later, "the crowd leaves no debt");
    }
}
