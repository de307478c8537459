//! Says when the cores must act, and compares that with what they do after each step of a walk.
//!
//! The other worlds ask whether records are safe. They pass a core that fences a healthy broker, or
//! that never elects a leader. Here each decision is compared in both directions: nothing happens
//! without its reason, and nothing that is due stays undone.
//!
//! | Module | Has the real | Says when |
//! |---|---|---|
//! | `brokers` | controller | a broker is fenced, and which replicas are in sync and lead after that |
//! | `leader` | replica of a partition | a follower leaves and joins the ISR, and a restarted leader serves |
//! | `voter` | replica of the quorum | a voter stands, votes, leads, commits and resigns |
//!
//! Each walk has one core and a running clock. Its peers are random, and need not be consistent
//! with each other. Times are whole multiples of 100 ms, so that steps meet the deadlines exactly.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::ops::Range;

use ottla_sim_world::prng::{Prng, Subsystem};

use super::log::{Walked, until_violation};
use super::search::without_panic;
use super::walk::Walks;

mod brokers;
mod leader;
mod voter;

const STEPS_PER_CORE: usize = 150;

type Verdict = Result<(), String>;

/// One core beside its specification.
trait Specified {
    type Step: Debug;

    fn draw(prng: &mut Prng) -> Self;
    fn draw_step(&self, prng: &mut Prng) -> Self::Step;

    /// Lets the core and the specification take the step, and compares them.
    fn take(&mut self, step: Self::Step) -> Verdict;

    /// The state of the core, for the report of a violation.
    fn describe(&self) -> String;

    /// The rare states that the core is in. A walk that reaches none has compared little.
    fn reached(&self) -> Vec<(&'static str, bool)>;
}

pub fn walk_all(seeds: Range<u64>) -> Walks {
    until_violation(seeds, |seed| {
        let prng = &mut Prng::stream(seed, Subsystem::Plan, 0, 0);
        let mut walked = Walked { outcome: Ok(()), steps: Vec::new(), counts: BTreeMap::new() };

        walked.outcome = without_panic(|| {
            walk::<brokers::Cluster>(prng, &mut walked)?;
            walk::<leader::Partition>(prng, &mut walked)?;
            walk::<voter::Quorum>(prng, &mut walked)
        });
        walked
    })
}

fn walk<S: Specified>(prng: &mut Prng, walked: &mut Walked) -> Verdict {
    let mut core = S::draw(prng);
    for _ in 0..STEPS_PER_CORE {
        let step = core.draw_step(prng);
        walked.steps.push(format!("{}: {step:?}", core.describe()));
        core.take(step).map_err(|why| format!("{why}\n  now: {}", core.describe()))?;

        for (what, _) in core.reached().into_iter().filter(|(_, is_reached)| *is_reached) {
            *walked.counts.entry(what).or_default() += 1;
        }
    }
    Ok(())
}

/// Compares both directions at once.
fn expect<T: Debug + PartialEq>(what: &str, found: T, specified: T) -> Verdict {
    if found == specified {
        return Ok(());
    }
    Err(format!("{what}: the core has {found:?}, and the specification {specified:?}"))
}

fn require(holds: bool, rule: &str) -> Verdict {
    if holds { Ok(()) } else { Err(format!("this rule is broken: {rule}")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cores_follow_their_specification_through_the_rare_states() {
        let walks = walk_all(1..101);

        assert!(walks.violation.is_none(), "{:?}", walks.violation);
        for seed in [857, 1384, 1499] {
            assert!(walk_all(seed..seed + 1).violation.is_none(), "{seed} has found a defect");
        }

        let of_brokers = ["controlled shutdowns", "eligible replicas", "unclean leaders"];
        let of_leader = ["proposals", "waits for a peer", "successors"];
        let of_voter = ["commits as the leader", "resignations", "removed voters"];
        for state in [of_brokers, of_leader, of_voter].concat() {
            assert!(walks.counts_max.contains_key(state), "no {state}");
        }
    }
}
