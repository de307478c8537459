//! Walks all states that a small world can reach, breadth first, so that the first violation has the
//! shortest way to it.
//!
//! A state is remembered only by its fingerprint, its choices, and the event that first led to it. When its turn
//! comes, it is made again from these events. With 100 million states, the chance that two of them share a
//! fingerprint is below one in a thousand.
//!
//! A state is left out if another one subsumes it: that has the same fingerprint and at least the same choices,
//! so it can do all that the first one can (the antichains of De Wulf and others, CAV 2006).

use std::fmt::Debug;
use std::hash::{BuildHasherDefault, Hash, Hasher};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

/// A world in which everything that may happen is an event.
pub trait World: Clone {
    type Event: Copy + Debug;

    /// Everything that may happen next.
    fn events(&self) -> Vec<Self::Event>;

    /// Lets an event happen. `false` if it leads nowhere, or beyond the limits of this world. An error, or
    /// a panic, is a violation.
    fn happen(&mut self, event: Self::Event) -> Result<bool, String>;

    /// Worlds with the same fingerprint and the same choices have the same future. A choice is the hash of
    /// something that allows events and prevents none, such as a message that may be lost.
    fn fingerprint(&self, choices: &mut Vec<u32>) -> u64;

    /// Compares the live cores with cores that are loaded from what they have written. Walks do
    /// that after each step; a search cannot afford it.
    fn check_reload(&self) -> Result<(), String> {
        Ok(())
    }

    /// How far this state has come. The largest numbers show that a scope has what it is meant to have.
    fn counts(&self) -> Vec<(&'static str, usize)> {
        vec![]
    }

    /// What an event means in this state.
    fn describe(&self, event: Self::Event) -> String {
        format!("{event:?}")
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub states_max: usize,
    /// So many states are searched, however long that takes.
    pub states_min: usize,
    pub time_max: Duration,
}

#[derive(Debug, Default)]
pub struct Outcome {
    pub states: usize,
    /// Events that were tried.
    pub events: u64,
    /// The most events from the start to a state.
    pub depth: usize,
    /// The largest of each of `World::counts`.
    pub counts_max: Vec<(&'static str, usize)>,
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

pub type ByFingerprint<V> = std::collections::HashMap<u64, V, BuildHasherDefault<Fingerprint>>;

struct State<E> {
    /// The number of the state in which `event` happened. The first state has no event.
    before: u32,
    event: Option<E>,
    /// A state that is as near to the first one subsumes this one.
    is_subsumed: bool,
    /// A place in `States::choices`.
    choices: u32,
    /// The number of an earlier state with this fingerprint, or `NO_STATE`.
    sibling: u32,
}

const NO_STATE: u32 = u32::MAX;

/// The states that were found, numbered in that order.
struct States<W: World> {
    all: Vec<State<W::Event>>,
    /// The states from this number on need one event more than the one that is looked at.
    next_level: usize,
    /// The latest state of each fingerprint. With its siblings, these are the ones that no other subsumes.
    latest: ByFingerprint<u32>,
    /// Each set of choices once: its length, then its members in order.
    choices: Vec<u32>,
    places_of_choices: ByFingerprint<u32>,
}

pub fn search<W: World>(first: W, limits: Limits) -> Outcome {
    let begun = Instant::now();
    let (all, latest, choices, places_of_choices) = Default::default();
    let mut states = States { all, next_level: 1, latest, choices, places_of_choices };
    states.add(&first, NO_STATE, None);
    let mut outcome = Outcome { counts_max: first.counts(), ..Outcome::default() };
    let mut way = vec![(0, first)];
    for number in 0.. {
        outcome.states = states.all.len();
        outcome.is_complete = number == outcome.states;
        let is_late = number % 64 == 0
            && outcome.states >= limits.states_min
            && begun.elapsed() >= limits.time_max;
        if outcome.is_complete || is_late || outcome.states >= limits.states_max {
            break;
        }
        if number == states.next_level {
            (states.next_level, outcome.depth) = (outcome.states, outcome.depth + 1);
        }
        if states.all[number].is_subsumed {
            continue;
        }
        let world = states.replay(number as u32, &mut way);
        for ((_, max), (_, count)) in outcome.counts_max.iter_mut().zip(world.counts()) {
            *max = count.max(*max);
        }
        for event in world.events() {
            outcome.events += 1;
            let mut next = world.clone();
            match without_panic(|| next.happen(event)) {
                Ok(true) => states.add(&next, number as u32, Some(event)),
                Ok(false) => {}
                Err(why) => {
                    let path = states.describe(&way, event);
                    return Outcome { violation: Some(Violation { why, path }), ..outcome };
                }
            }
        }
    }
    outcome
}

impl<W: World> States<W> {
    fn add(&mut self, world: &W, before: u32, event: Option<W::Event>) {
        let mut ours = Vec::with_capacity(64);
        let latest = self.latest.entry(world.fingerprint(&mut ours)).or_insert(NO_STATE);
        ours.sort_unstable();
        ours.dedup();
        let (mut later, mut number) = (None, *latest);
        while let Some(other) = self.all.get_mut(number as usize) {
            let (at, sibling) = (other.choices as usize, other.sibling);
            let theirs = &self.choices[at + 1..][..self.choices[at] as usize];
            if is_subset(&ours, theirs) {
                return;
            }
            if is_subset(theirs, &ours) {
                other.is_subsumed = number as usize >= self.next_level;
                *later.map_or(&mut *latest, |later: usize| &mut self.all[later].sibling) = sibling;
            } else {
                later = Some(number as usize);
            }
            number = sibling;
        }
        let choices = *self.places_of_choices.entry(Fingerprint::of(&ours)).or_insert_with(|| {
            let at = u32::try_from(self.choices.len()).expect("the choices need less than 16 GiB");
            self.choices.push(ours.len() as u32);
            self.choices.extend(ours);
            at
        });
        let number = u32::try_from(self.all.len()).expect("the limit is lower");
        let sibling = std::mem::replace(latest, number);
        self.all.push(State { before, event, is_subsumed: false, choices, sibling });
    }

    /// Makes a state again. `way` has the states that led to the last one. Neighbours share most of them.
    fn replay<'a>(&self, number: u32, way: &'a mut Vec<(u32, W)>) -> &'a W {
        match way.binary_search_by_key(&number, |(number, _)| *number) {
            Ok(at) => way.truncate(at + 1),
            Err(_) => {
                let State { before, event, .. } = self.all[number as usize];
                let mut world = self.replay(before, way).clone();
                let event = event.expect("each way has the first state");
                assert_eq!(world.happen(event), Ok(true), "it has happened before");
                way.push((number, world));
            }
        }
        &way.last().expect("each way has the first state").1
    }

    fn describe(&self, way: &[(u32, W)], last: W::Event) -> Vec<String> {
        let events = way.iter().filter_map(|(number, _)| self.all[*number as usize].event);
        way.iter().zip(events.chain([last])).map(|((_, it), event)| it.describe(event)).collect()
    }
}

/// Both are sorted.
fn is_subset(part: &[u32], whole: &[u32]) -> bool {
    let mut rest = whole.iter();
    part.len() <= whole.len() && part.iter().all(|it| rest.find(|other| *other >= it) == Some(it))
}

/// Turns a panic into an error.
pub fn without_panic<T>(run: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
        Err(format!("panic: {}", text.unwrap_or("without a message")))
    })
}

/// Adds a choice for each fault that may still happen, by the kind of fault.
pub fn add_faults_left(choices: &mut Vec<u32>, left: &[u8]) {
    for (kind, &left) in (0..).zip(left) {
        choices.extend((0..u32::from(left)).map(|nth| kind << 8 | nth));
    }
}

/// Hashes the small numbers that worlds consist of, faster than the standard library does.
#[derive(Clone, Default)]
pub struct Fingerprint(u64);

impl Fingerprint {
    pub fn of(value: &impl Hash) -> u64 {
        let mut hash = Fingerprint::default();
        value.hash(&mut hash);
        hash.finish()
    }

    pub fn add(&mut self, value: u64) {
        let mixed = (self.0 ^ !value).wrapping_mul(0x9e37_79b9_7f4a_7c15);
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

    #[inline]
    fn write_u64(&mut self, value: u64) {
        self.add(value);
    }

    fn finish(&self) -> u64 {
        Fingerprint::finish(self)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::collections::BTreeSet;

    use super::super::quorum::Quorum;
    use super::super::replicas::Partition;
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

        fn fingerprint(&self, _: &mut Vec<u32>) -> u64 {
            let mut fingerprint = Fingerprint::default();
            self.0.iter().for_each(|count| fingerprint.add(*count));
            fingerprint.finish()
        }
    }

    fn limits(states_max: usize) -> Limits {
        Limits { states_max, states_min: 0, time_max: Duration::MAX }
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

        fn fingerprint(&self, _: &mut Vec<u32>) -> u64 {
            self.0.into()
        }
    }

    #[test]
    fn a_search_without_time_still_reaches_its_minimum_of_states() {
        let limits = Limits { states_max: usize::MAX, states_min: 5000, time_max: Duration::ZERO };
        let states = search(Switches(0), limits).states;
        assert!((5000..5000 + 64 * 16).contains(&states), "{states}");
    }

    #[test]
    fn each_state_is_looked_at_once() {
        let Outcome { states, events, depth, is_complete, .. } =
            search(Switches(0), limits(100_000));
        assert_eq!((states, events, depth, is_complete), (1 << 16, 16 << 16, 16, true));
    }

    /// Collects the fingerprints of a world.
    #[derive(Clone)]
    struct Watched<'a, W> {
        world: W,
        subsumes: bool,
        seen: &'a RefCell<BTreeSet<u64>>,
    }

    impl<W: World> World for Watched<'_, W> {
        type Event = W::Event;

        fn events(&self) -> Vec<W::Event> {
            self.world.events()
        }

        fn happen(&mut self, event: W::Event) -> Result<bool, String> {
            self.world.happen(event)
        }

        fn fingerprint(&self, choices: &mut Vec<u32>) -> u64 {
            let fingerprint = self.world.fingerprint(choices);
            self.seen.borrow_mut().insert(fingerprint);
            choices.sort_unstable();
            if self.subsumes { fingerprint } else { Fingerprint::of(&(fingerprint, choices)) }
        }
    }

    #[test]
    fn subsumption_saves_work_and_hides_no_state_of_the_processes() {
        fn compare(world: &impl World) {
            let [with, without] = [true, false].map(|subsumes| {
                let (world, seen) = (world.clone(), &RefCell::default());
                let outcome = search(Watched { world, subsumes, seen }, limits(usize::MAX));
                assert!(outcome.is_complete, "{outcome:?}");
                (outcome.states, seen.take())
            });
            assert!(with.0 < without.0);
            assert_eq!(with.1.symmetric_difference(&without.1).count(), 0);
        }
        compare(&Quorum::new("epochs=1,timeouts=1".parse().unwrap()));
        // In smaller scopes, a search that drops the state with more choices still reaches everything.
        let scope = "brokers=2,writes=1,crashes=1,fencings=1,overtaking=1";
        compare(&Partition::new(scope.parse().unwrap()));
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
