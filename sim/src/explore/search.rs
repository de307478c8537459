//! Walks all states that a small world can reach, breadth first, so that the first violation has the
//! shortest way to it.
//!
//! A state is remembered only by the 64 bits of its fingerprint, and by the event that first led to it. When its
//! turn comes, it is made again from these events. With 100 million states, the chance that two of them share a
//! fingerprint is below one in a thousand.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::hash::Hasher;
use std::ops::Range;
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

/// The states that were found, numbered in that order.
struct States<W: World> {
    first: W,
    fingerprints: BTreeSet<u64>,
    /// `None` for the first state.
    steps: Vec<Option<Step<W::Event>>>,
}

pub fn search<W: World>(first: W, limits: Limits) -> Outcome {
    let begun = Instant::now();
    let fingerprints = BTreeSet::from([first.fingerprint()]);
    let mut states = States { first, fingerprints, steps: vec![None] };
    let mut outcome = Outcome { states: 1, ..Outcome::default() };
    // The states before `level_end` are at most `outcome.depth` events from the first one.
    let (mut next, mut level_end) = (0, 1);
    while next < outcome.states {
        if next == level_end {
            (level_end, outcome.depth) = (outcome.states, outcome.depth + 1);
        }
        if outcome.states >= limits.states_max || begun.elapsed() >= limits.time_max {
            return outcome;
        }
        let turn = next..level_end.min(next + STATES_PER_TURN * limits.jobs);
        next = turn.end;
        for found in states.look(turn, limits.jobs) {
            outcome.events += found.events;
            if let Some((at, event, why)) = found.violation {
                let mut path = path(&states.steps, at);
                path.push(format!("{event:?}"));
                return Outcome { violation: Some(Violation { why, path }), ..outcome };
            }
            let new = found.states.into_iter().filter(|(it, _)| states.fingerprints.insert(*it));
            states.steps.extend(new.map(|(_, step)| Some(step)));
            outcome.states = states.steps.len();
        }
    }
    Outcome { is_complete: true, ..outcome }
}

struct Found<E> {
    /// With their fingerprints.
    states: Vec<(u64, Step<E>)>,
    violation: Option<(u32, E, String)>,
    events: u64,
}

impl<W: World> States<W> {
    /// Everything that can happen next in the states with these numbers.
    fn look(&self, numbers: Range<usize>, jobs: usize) -> Vec<Found<W::Event>> {
        let (share, end) = (numbers.len().div_ceil(jobs), numbers.end);
        std::thread::scope(|scope| {
            let spawn = |from| scope.spawn(move || self.successors(from..end.min(from + share)));
            let workers: Vec<_> = numbers.step_by(share).map(spawn).collect();
            workers.into_iter().map(|worker| worker.join().expect("panics are caught")).collect()
        })
    }

    fn successors(&self, numbers: Range<usize>) -> Found<W::Event> {
        let mut found = Found { states: vec![], violation: None, events: 0 };
        let mut way = vec![(0, self.first.clone())];
        for at in numbers.map(|at| u32::try_from(at).expect("the limit is lower")) {
            let world = self.replay(at, &mut way);
            for event in world.events() {
                found.events += 1;
                let mut next = world.clone();
                match catch_unwind(AssertUnwindSafe(|| next.happen(event))) {
                    Ok(Ok(true)) => found.states.push((next.fingerprint(), (at, event))),
                    Ok(Ok(false)) => {}
                    Ok(Err(why)) => found.violation = Some((at, event, why)),
                    Err(panic) => found.violation = Some((at, event, message(panic.as_ref()))),
                }
                if found.violation.is_some() {
                    return found;
                }
            }
        }
        found.states.retain(|(fingerprint, _)| !self.fingerprints.contains(fingerprint));
        found
    }

    /// Makes a state again. `way` has the states that led to the last one. Neighbours share most of them.
    fn replay<'a>(&self, number: u32, way: &'a mut Vec<(u32, W)>) -> &'a W {
        match way.binary_search_by_key(&number, |(number, _)| *number) {
            Ok(at) => way.truncate(at + 1),
            Err(_) => {
                let (before, event) = self.steps[number as usize].expect("each way has the first");
                let mut world = self.replay(before, way).clone();
                assert_eq!(world.happen(event), Ok(true), "it has happened before");
                way.push((number, world));
            }
        }
        &way.last().expect("each way has the first state").1
    }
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

impl Hasher for Fingerprint {
    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        self.add_bytes(bytes);
    }

    fn finish(&self) -> u64 {
        Fingerprint::finish(self)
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

    /// Up to 16 switches, which are turned on in any order.
    #[derive(Clone)]
    struct Switches(u16);

    impl World for Switches {
        type Event = u8;

        fn events(&self) -> Vec<u8> {
            (0..16).collect()
        }

        fn happen(&mut self, switch: u8) -> Result<bool, String> {
            self.0 |= 1 << switch;
            Ok(true)
        }

        fn fingerprint(&self) -> u64 {
            self.0.into()
        }
    }

    #[test]
    fn each_state_is_looked_at_once_also_if_a_level_takes_many_turns() {
        let Outcome { states, events, depth, is_complete, .. } =
            search(Switches(0), limits(100_000));
        assert_eq!((states, events, depth, is_complete), (1 << 16, 16 << 16, 16, true));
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
