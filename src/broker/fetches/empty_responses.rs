//! Paces the responses without records to consumers of many partitions.
//!
//! A consumer without a fetch session names all its partitions in each fetch, and asks again as
//! soon as it is answered. Thousands of idle ones would take all cores. So their empty responses
//! take turns, and a fetch that gets records leaves its turn at once.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use ottla_base::types::Instant;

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

/// A turn that is dropped unused gives its time back. Otherwise consumers that keep getting
/// records would pile up a debt for the idle ones.
pub(crate) struct Turn<'a> {
    pub begins: Instant,
    /// What it has added to `taken_until`.
    length: Duration,
    responses: &'a EmptyResponses,
}

impl EmptyResponses {
    /// When a fetch of `partitions` may be answered, whose wait time is over without records.
    pub fn take_turn(&self, partitions: usize, now: Instant) -> Turn<'_> {
        if partitions < TURN_PARTITIONS_MIN {
            return Turn { begins: now, length: Duration::ZERO, responses: self };
        }

        let mut turns = self.turns();
        let begins = turns.taken_until.max(now);
        if begins.since(now) <= TURN_WAIT_MAX {
            let length = TURN_PER_PARTITION.saturating_mul(partitions as u32);
            turns.taken_until = begins.after(length);
            return Turn { begins, length, responses: self };
        }

        // The crowd is too large for the rate. With the same wait for all, fetches that came
        // together would stay together, and take all cores each time.
        turns.spread = (turns.spread + SPREAD_STEP).fract();
        let begins = now.after(TURN_WAIT_MAX.mul_f64((1.0 + turns.spread) / 2.0));
        Turn { begins, length: Duration::ZERO, responses: self }
    }

    fn turns(&self) -> MutexGuard<'_, Turns> {
        self.0.lock().expect("nothing panics while it holds the turns")
    }
}

impl Turn<'_> {
    /// To be called when the fetch is answered without records.
    pub fn on_used(mut self) {
        self.length = Duration::ZERO;
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        if !self.length.is_zero() {
            let taken_until = &mut self.responses.turns().taken_until;
            taken_until.0 = taken_until.0.saturating_sub(self.length);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn use_turn(responses: &EmptyResponses, partitions: usize, now: Instant) -> Instant {
        let turn = responses.take_turn(partitions, now);
        let begins = turn.begins;
        turn.on_used();
        begins
    }

    #[test]
    fn fetches_that_get_records_meanwhile_delay_no_later_one() {
        let responses = EmptyResponses::default();
        let now = Instant(Duration::from_secs(100));
        for _ in 0..20 {
            drop(Vec::from_iter((0..40).map(|_| responses.take_turn(1000, now))));
        }
        assert_eq!(use_turn(&responses, 12, now), now);
    }

    #[test]
    fn only_a_crowd_waits_and_never_beyond_the_limit() {
        let responses = EmptyResponses::default();
        let now = Instant(Duration::from_secs(100));
        let wait = |partitions| use_turn(&responses, partitions, now).since(now);

        assert_eq!(wait(100), Duration::ZERO);
        assert_eq!(wait(100), 100 * TURN_PER_PARTITION);
        assert_eq!((0..10_000).map(|_| wait(100)).max(), Some(TURN_WAIT_MAX));
        assert_eq!(wait(1), Duration::ZERO);

        let later = now.after(2 * TURN_WAIT_MAX);
        assert_eq!(use_turn(&responses, 100, later), later, "the crowd leaves no debt");
    }

    #[test]
    fn a_crowd_that_came_together_spreads_out() {
        let responses = EmptyResponses::default();
        let wait = Duration::from_millis(500);
        let mut expiries =
            BTreeSet::from_iter((0..10_000).map(|consumer| (Instant(wait), consumer)));
        let mut answered = [0; 60];

        while let Some((now, consumer)) = expiries.pop_first() {
            let turn = use_turn(&responses, 100, now);
            assert!(turn.since(now) <= TURN_WAIT_MAX);
            if let Some(count) = answered.get_mut(turn.0.as_secs() as usize) {
                *count += 1;
                expiries.insert((turn.after(wait), consumer));
            }
        }
        assert!(answered.iter().all(|count| *count < 2500), "{answered:?}");
    }
}
