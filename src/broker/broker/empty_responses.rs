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
pub(crate) const TURN_WAIT_MAX: Duration = Duration::from_secs(8);

/// This makes 50,000 partitions a second, which take a small part of one core.
const TURN_PER_PARTITION: Duration = Duration::from_micros(20);

/// The golden ratio, whose multiples cover a range evenly.
const SPREAD_STEP: f64 = 0.618_033_988_75;

#[derive(Default)]
pub(crate) struct EmptyResponses(Mutex<Turns>);

#[derive(Default)]
struct Turns {
    /// When the last turn that was given ends.
    taken_until: Instant,
    /// From 0 to 1: where in the second half of the longest wait the last extra turn was put.
    spread: f64,
}

impl EmptyResponses {
    /// When a fetch of `partitions` may be answered, whose wait time is over without records.
    pub fn take_turn(&self, partitions: usize, now: Instant) -> Instant {
        if partitions < TURN_PARTITIONS_MIN {
            return now;
        }

        let mut turns = self.0.lock().expect("nothing panics while it holds the turns");
        let turn = turns.taken_until.max(now);
        if turn.since(now) <= TURN_WAIT_MAX {
            turns.taken_until = turn.after(TURN_PER_PARTITION.saturating_mul(partitions as u32));
            return turn;
        }

        // The crowd is too large for the rate. With the same wait for all, fetches that came
        // together would stay together, and take all cores each time.
        turns.spread = (turns.spread + SPREAD_STEP).fract();
        now.after(TURN_WAIT_MAX.mul_f64((1.0 + turns.spread) / 2.0))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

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

    #[test]
    fn a_crowd_that_came_together_spreads_out() {
        let responses = EmptyResponses::default();
        let wait = Duration::from_millis(500);
        let mut expiries =
            BTreeSet::from_iter((0..10_000).map(|consumer| (Instant(wait), consumer)));
        let mut answered = [0; 60];

        while let Some((now, consumer)) = expiries.pop_first() {
            let turn = responses.take_turn(100, now);
            assert!(turn.since(now) <= TURN_WAIT_MAX);
            if let Some(count) = answered.get_mut(turn.0.as_secs() as usize) {
                *count += 1;
                expiries.insert((turn.after(wait), consumer));
            }
        }
        assert!(answered.iter().all(|count| *count < 2500), "{answered:?}");
    }
}
