//! Random walks through a world whose scope is too large for `search`.
//!
//! The search sees all short paths, and a walk sees one long path. With equal chances for all events,
//! a walk would spend its faults at once and commit nothing. So each walk draws a weight for each kind
//! of event (swarm testing: Groce and others, ISSTA 2012).

use std::collections::BTreeMap;
use std::ops::Range;

use ottla_sim_world::prng::{Prng, Subsystem};

use super::search::{Violation, World, without_panic};

const STEPS_MAX: usize = 400;
/// A weight is 2 to the power of one of these.
const WEIGHT_EXPONENTS: Range<u64> = 0..12;
/// The weights are drawn again about so often, so that calm and stormy times follow each other.
const STEPS_PER_PHASE: f64 = 100.0;

#[derive(Debug, Default)]
pub struct Walks {
    pub count: u64,
    pub steps: usize,
    /// The largest of each of `World::counts`.
    pub counts_max: BTreeMap<&'static str, usize>,
    /// The violation of the last walk.
    pub violation: Option<Violation>,
}

struct Chooser {
    prng: Prng,
    weights: BTreeMap<String, u64>,
}

/// One walk for each seed, until the first violation. Worlds remember the steps of their processes,
/// so each walk gets a new one: that bounds the memory, and a seed alone repeats its walk.
pub fn walk_all<W: World>(new_world: impl Fn() -> W, seeds: Range<u64>) -> Walks {
    let mut walks = Walks::default();
    for seed in seeds {
        walks.count += 1;
        if let Err(violation) = walk(new_world(), seed, &mut walks) {
            walks.violation = Some(shorten(&new_world(), violation));
            break;
        }
    }
    walks
}

fn walk<W: World>(first: W, seed: u64, walks: &mut Walks) -> Result<(), Violation> {
    let mut chooser =
        Chooser { prng: Prng::stream(seed, Subsystem::Plan, 0, 0), weights: BTreeMap::new() };
    let mut path = Vec::new();
    let mut world = first;
    let mut untried = events_by_kind(&world);

    while path.len() < STEPS_MAX
        && let Some(event) = chooser.take(&mut untried)
    {
        let mut next = world.clone();
        let happened = take_step(&mut next, event);
        if happened == Ok(false) {
            continue;
        }

        path.push(world.describe(event));
        walks.steps += 1;
        if let Err(why) = happened {
            return Err(Violation { why, path });
        }

        for (what, count) in next.counts() {
            let max = walks.counts_max.entry(what).or_default();
            *max = count.max(*max);
        }
        untried = events_by_kind(&next);
        world = next;
    }
    Ok(())
}

/// As `World::happen`, with the comparison that only walks make.
fn take_step<W: World>(world: &mut W, event: W::Event) -> Result<bool, String> {
    without_panic(|| match world.happen(event)? {
        true => world.check_reload().map(|()| true),
        false => Ok(false),
    })
}

/// The kind of an event is its name without the numbers of nodes and messages.
fn events_by_kind<W: World>(world: &W) -> BTreeMap<String, Vec<W::Event>> {
    let mut kinds: BTreeMap<String, Vec<W::Event>> = BTreeMap::new();
    for event in world.events() {
        kinds.entry(without_numbers(&format!("{event:?}"))).or_default().push(event);
    }
    kinds
}

fn without_numbers(text: &str) -> String {
    text.chars().filter(char::is_ascii_alphabetic).collect()
}

impl Chooser {
    /// Takes an event out of `kinds`. `None` if none is left.
    fn take<E>(&mut self, kinds: &mut BTreeMap<String, Vec<E>>) -> Option<E> {
        if self.prng.happens(1.0 / STEPS_PER_PHASE) {
            self.weights.clear();
        }

        // Each kind replaces the choice with its share of the weights so far.
        let mut chosen = None;
        let mut total = 0;
        for (kind, events) in kinds.iter_mut().filter(|(_, events)| !events.is_empty()) {
            let draw = || 1 << self.prng.between(WEIGHT_EXPONENTS);
            let weight = *self.weights.entry(kind.clone()).or_insert_with(draw);

            total += weight;
            if self.prng.between(0..total) < weight {
                chosen = Some(events);
            }
        }

        let events = chosen?;
        Some(events.swap_remove(self.prng.index(events.len())))
    }
}

/// Leaves out each step without which the same violation still comes.
fn shorten<W: World>(first: &W, mut violation: Violation) -> Violation {
    let wanted = without_numbers(&violation.why);
    let mut place = 0;

    while place < violation.path.len() {
        let mut steps = violation.path.clone();
        steps.remove(place);

        match follow(first, steps).filter(|shorter| without_numbers(&shorter.why) == wanted) {
            Some(shorter) => violation = shorter,
            None => place += 1,
        }
    }
    violation
}

/// Takes those of `steps` that are possible. An event names a message by its place in the network,
/// which differs on another path, so a step is found by its description.
fn follow<W: World>(first: &W, steps: Vec<String>) -> Option<Violation> {
    let mut world = first.clone();
    let mut path = Vec::new();

    for step in steps {
        let event = world.events().into_iter().find(|event| world.describe(*event) == step);
        let Some(event) = event else { continue };

        let mut next = world.clone();
        match take_step(&mut next, event) {
            Ok(false) => {}
            Ok(true) => {
                path.push(step);
                world = next;
            }
            Err(why) => {
                path.push(step);
                return Some(Violation { why, path });
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOP: u64 = 40;

    /// A ladder whose top is a violation. With equal chances no walk would get there.
    #[derive(Clone)]
    struct Ladder(u64);

    #[derive(Clone, Copy, Debug)]
    enum Move {
        Climb,
        Rest,
        Fall,
    }

    impl World for Ladder {
        type Event = Move;

        fn events(&self) -> Vec<Move> {
            vec![Move::Climb, Move::Rest, Move::Fall]
        }

        fn happen(&mut self, event: Move) -> Result<bool, String> {
            match event {
                Move::Climb => self.0 += 1,
                Move::Rest => {}
                Move::Fall => self.0 = 0,
            }
            if self.0 == TOP { Err("at the top".to_owned()) } else { Ok(true) }
        }

        fn fingerprint(&self, _: &mut Vec<u32>) -> u64 {
            self.0
        }
    }

    #[test]
    fn a_deep_violation_is_found_and_told_without_needless_steps() {
        let violation = walk_all(|| Ladder(0), 0..100).violation.unwrap();

        assert_eq!(violation.path, ["Climb"; TOP as usize]);
    }

    #[test]
    fn a_seed_alone_repeats_its_walk() {
        let last = walk_all(|| Ladder(0), 0..100).count - 1;

        assert!(walk_all(|| Ladder(0), last..last + 1).violation.is_some());
        assert!(walk_all(|| Ladder(0), 0..last).violation.is_none());
    }
}
