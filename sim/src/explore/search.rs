//! Walks all states that a small world can reach, breadth first, so that the first violation has the
//! shortest way to it.
//!
//! A state is remembered by the 64 bits of its fingerprint only. With 100 million states, the chance that
//! two of them share one is below one in a thousand.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

/// A world in which everything that may happen is an event.
pub trait World: Clone + Send + Sync {
    type Event: Copy + Debug + Send + Sync;

    /// Everything that may happen next.
    fn events(&self) -> Vec<Self::Event>;

    /// Lets an event happen. `false` if it leads nowhere, or beyond the limits of this world. An error, or
    /// a panic, is a violation.
    fn happen(&mut self, event: Self::Event) -> Result<bool, String>;

    /// Worlds with the same fingerprint have the same future.
    fn fingerprint(&self) -> u64;
}

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub states_max: usize,
    pub time_max: Duration,
    pub jobs: usize,
}

#[derive(Debug, Default)]
pub struct Outcome {
    pub states: usize,
    /// Events that were tried.
    pub events: u64,
    /// The most events from the start to a state.
    pub depth: usize,
    /// No state is left to look at.
    pub is_complete: bool,
    pub violation: Option<Violation>,
}

#[derive(Debug)]
pub struct Violation {
    pub why: String,
    /// The events that lead to it, in their order.
    pub path: Vec<String>,
}

/// How a state was reached first: the number of the state before, and the event.
type Step<E> = (u32, E);

/// States that one worker looks at before the others are told what it found.
const STATES_PER_TURN: usize = 2048;

pub fn search<W: World>(first: W, limits: Limits) -> Outcome {
    let begun = Instant::now();
    let mut known = BTreeSet::new();
    known.insert(first.fingerprint());
    let mut steps: Vec<Option<Step<W::Event>>> = vec![None];
    let (mut frontier, mut outcome) = (vec![(0, first)], Outcome::default());
    while !frontier.is_empty() {
        let mut next = Vec::new();
        while !frontier.is_empty() {
            if steps.len() >= limits.states_max || begun.elapsed() >= limits.time_max {
                outcome.states = steps.len();
                return outcome;
            }
            let turn = frontier.len().saturating_sub(STATES_PER_TURN * limits.jobs);
            let turn = frontier.split_off(turn);
            for found in look(&turn, limits.jobs) {
                outcome.events += found.events;
                if let Some((at, event, why)) = found.violation {
                    let mut path = path(&steps, at);
                    path.push(format!("{event:?}"));
                    outcome.violation = Some(Violation { why, path });
                    outcome.states = steps.len();
                    return outcome;
                }
                for (fingerprint, step, world) in found.worlds {
                    if known.insert(fingerprint) {
                        let number = u32::try_from(steps.len()).expect("the limit is lower");
                        steps.push(Some(step));
                        next.push((number, world));
                    }
                }
            }
        }
        outcome.depth += usize::from(!next.is_empty());
        frontier = next;
    }
    outcome.states = steps.len();
    outcome.is_complete = true;
    outcome
}

struct Found<W: World> {
    worlds: Vec<(u64, Step<W::Event>, W)>,
    violation: Option<(u32, W::Event, String)>,
    events: u64,
}

/// Everything that can happen next in these worlds.
fn look<W: World>(worlds: &[(u32, W)], jobs: usize) -> Vec<Found<W>> {
    let share = worlds.len().div_ceil(jobs).max(1);
    std::thread::scope(|scope| {
        let workers: Vec<_> =
            worlds.chunks(share).map(|worlds| scope.spawn(|| successors(worlds))).collect();
        workers.into_iter().map(|worker| worker.join().expect("panics are caught")).collect()
    })
}

fn successors<W: World>(worlds: &[(u32, W)]) -> Found<W> {
    let mut found = Found { worlds: vec![], violation: None, events: 0 };
    let mut seen = BTreeSet::new();
    for (at, world) in worlds {
        for event in world.events() {
            found.events += 1;
            let mut next = world.clone();
            match catch_unwind(AssertUnwindSafe(|| next.happen(event))) {
                Ok(Ok(true)) => {
                    let fingerprint = next.fingerprint();
                    if seen.insert(fingerprint) {
                        found.worlds.push((fingerprint, (*at, event), next));
                    }
                }
                Ok(Ok(false)) => {}
                Ok(Err(why)) => found.violation = Some((*at, event, why)),
                Err(panic) => found.violation = Some((*at, event, message(panic.as_ref()))),
            }
            if found.violation.is_some() {
                return found;
            }
        }
    }
    found
}

fn message(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
    format!("panic: {}", text.unwrap_or("without a message"))
}

fn path<E: Debug>(steps: &[Option<Step<E>>], mut at: u32) -> Vec<String> {
    let mut path = Vec::new();
    while let Some((before, event)) = &steps[at as usize] {
        path.push(format!("{event:?}"));
        at = *before;
    }
    path.reverse();
    path
}

/// Hashes the small numbers that worlds consist of, faster than the standard library does.
#[derive(Clone, Default)]
pub struct Fingerprint(u64);

impl Fingerprint {
    pub fn add(&mut self, value: u64) {
        let mixed = (self.0 ^ value).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0 = mixed ^ (mixed >> 29) ^ self.0.rotate_left(23);
    }

    pub fn add_text(&mut self, text: &str) {
        self.add_bytes(text.as_bytes());
    }

    /// Adds all that `{:?}` shows.
    pub fn add_debug(&mut self, value: &impl Debug) {
        self.add_text(&format!("{value:?}"));
    }

    pub fn add_bytes(&mut self, bytes: &[u8]) {
        for part in bytes.chunks(8) {
            let number = part.iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
            self.add(number);
        }
        self.add(bytes.len() as u64);
    }

    pub fn finish(&self) -> u64 {
        let mixed = (self.0 ^ (self.0 >> 32)).wrapping_mul(0xd6e8_feb8_6659_fd93);
        mixed ^ (mixed >> 32)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two counters. Each goes up by one or is set back; together they must stay below a limit.
    #[derive(Clone)]
    struct Counters([u64; 2], u64);

    impl World for Counters {
        type Event = (usize, bool);

        fn events(&self) -> Vec<(usize, bool)> {
            vec![(0, true), (1, true), (0, false)]
        }

        fn happen(&mut self, (which, up): (usize, bool)) -> Result<bool, String> {
            self.0[which] = if up { self.0[which] + 1 } else { 0 };
            assert!(self.0[1] < 9, "the second counter is at 9");
            if self.0.iter().sum::<u64>() > self.1 {
                Err("too much".into())
            } else {
                Ok(self.0[0] < 5)
            }
        }

        fn fingerprint(&self) -> u64 {
            let mut fingerprint = Fingerprint::default();
            self.0.iter().for_each(|count| fingerprint.add(*count));
            fingerprint.finish()
        }
    }

    fn limits(states_max: usize) -> Limits {
        Limits { states_max, time_max: Duration::from_secs(60), jobs: 2 }
    }

    #[test]
    fn the_first_violation_has_the_shortest_path() {
        let outcome = search(Counters([0, 0], 3), limits(1000));
        let violation = outcome.violation.unwrap();
        assert_eq!((violation.why.as_str(), violation.path.len()), ("too much", 4));
    }

    #[test]
    fn a_panic_is_a_violation_and_a_limit_an_end() {
        let violation = search(Counters([0, 0], 100), limits(1000)).violation.unwrap();
        assert_eq!(violation.why, "panic: the second counter is at 9");
        assert_eq!(violation.path.len(), 9);
        let outcome = search(Counters([0, 0], 100), limits(10));
        assert!(outcome.violation.is_none() && !outcome.is_complete);
    }
}
