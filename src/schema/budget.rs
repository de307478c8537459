//! The work that validation may spend on one batch.
//!
//! Work is counted in steps of about ten nanoseconds, and not by a clock, so that a batch gets the
//! same verdict on every node. `ci/bench/schemas.py` measures what a whole budget takes.

use std::collections::BTreeMap;
use std::sync::Arc;

use regex_automata::hybrid::dfa::{Cache, DFA};

use super::model::Invalid;

/// Each batch has these steps, and more for each of its bytes.
const STEPS_BASE: u64 = 500_000;
/// A record of a few bytes may have to be tried against each branch of a wide union. So the first
/// bytes get enough for a batch of 10,000 such records and several hundred branches.
const FIRST_BYTES: usize = 256 << 10;
const STEPS_PER_FIRST_BYTE: u64 = 256;
/// This is about twice what a byte of dense JSON takes.
const STEPS_PER_LATER_BYTE: u64 = 8;

/// Of the states that the patterns of one batch have built. Beyond it they begin again.
const AUTOMATA_BYTES_MAX: usize = 16 << 20;
/// Building a state takes these steps, and two more for each byte of its set of positions.
const STATE_STEPS: usize = 10;

pub struct Budget {
    /// `None` once a step has been refused. No later one is granted.
    steps: Option<u64>,
    /// By the address of the automaton. The states are built anew for each batch, because their
    /// cost must not depend on earlier batches.
    automata: BTreeMap<usize, Automaton>,
    automata_bytes: usize,
}

/// The budget has no steps left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Spent;

struct Automaton {
    /// Keeps its address from being used again.
    _dfa: Arc<DFA>,
    cache: Cache,
    /// Of the largest set of positions so far. Leaving a state takes time by the size of its set.
    state_bytes_max: usize,
}

impl Budget {
    /// For payloads that have so many bytes together.
    pub fn for_bytes(bytes: usize) -> Budget {
        let first_bytes = bytes.min(FIRST_BYTES);
        let first_steps = STEPS_PER_FIRST_BYTE * first_bytes as u64;
        let later_steps = STEPS_PER_LATER_BYTE * (bytes - first_bytes) as u64;
        Budget::of_steps(STEPS_BASE + first_steps + later_steps)
    }

    /// For work that other limits bound.
    pub(crate) fn unlimited() -> Budget {
        Budget::of_steps(u64::MAX)
    }

    fn of_steps(steps: u64) -> Budget {
        Budget { steps: Some(steps), automata: BTreeMap::new(), automata_bytes: 0 }
    }

    pub fn is_spent(&self) -> bool {
        self.steps.is_none()
    }

    #[inline]
    pub(crate) fn spend(&mut self, steps: usize) -> Result<(), Spent> {
        take(&mut self.steps, steps)
    }

    /// Whether the pattern matches somewhere in the text. `None` if the automaton cannot tell.
    ///
    /// The automaton is stepped here, so that a search pays for the states that it really builds.
    /// An estimate of the worst case would exceed the budget for ordinary patterns.
    pub(crate) fn search(&mut self, dfa: &Arc<DFA>, text: &str) -> Result<Option<bool>, Spent> {
        self.spend(4 + text.len() / 3)?;
        if self.automata_bytes > AUTOMATA_BYTES_MAX {
            self.automata.clear();
            self.automata_bytes = 0;
        }

        let address = Arc::as_ptr(dfa).addr();
        if !self.automata.contains_key(&address) {
            self.spend(300 + dfa.get_nfa().states().len())?;
            let cache = dfa.create_cache();
            self.spend(cache.memory_usage() / 16)?;
            self.automata_bytes += cache.memory_usage();
            self.automata
                .insert(address, Automaton { _dfa: dfa.clone(), cache, state_bytes_max: 0 });
        }

        let automaton = self.automata.get_mut(&address).expect("it has been inserted");
        let bytes_before = automaton.cache.memory_usage();
        let found = automaton.search(dfa, text, &mut self.steps);
        self.automata_bytes += automaton.cache.memory_usage().saturating_sub(bytes_before);
        found
    }
}

impl Automaton {
    fn search(
        &mut self,
        dfa: &DFA,
        text: &str,
        steps: &mut Option<u64>,
    ) -> Result<Option<bool>, Spent> {
        let start = self.measured(dfa, |cache| dfa.start_state_forward(cache, &text.into()).ok());
        let Some(mut state) = start else { return Ok(None) };

        for byte in text.bytes() {
            // Only a match and a dead end are tagged here, and both end the search.
            if state.is_tagged() {
                break;
            }

            let known = dfa.next_state_untagged(&self.cache, state, byte);
            if !known.is_unknown() {
                state = known;
                continue;
            }

            take(steps, STATE_STEPS + 2 * self.state_bytes_max + row_bytes(dfa) / 16)?;
            let built = self.measured(dfa, |cache| dfa.next_state(cache, state, byte).ok());
            let Some(built) = built else { return Ok(None) };
            state = built;
        }

        if !state.is_tagged() {
            let last = self.measured(dfa, |cache| dfa.next_eoi_state(cache, state).ok());
            let Some(last) = last else { return Ok(None) };
            state = last;
        }
        Ok((!state.is_quit()).then_some(state.is_match()))
    }

    /// Notes the size of the state that `step` may build.
    fn measured<T>(&mut self, dfa: &DFA, step: impl FnOnce(&mut Cache) -> T) -> T {
        let bytes_before = self.cache.memory_usage();
        let result = step(&mut self.cache);

        let state_bytes = self.cache.memory_usage().saturating_sub(bytes_before + row_bytes(dfa));
        self.state_bytes_max = self.state_bytes_max.max(state_bytes);
        result
    }
}

/// Lets a walk that fails with `Invalid` end early. Its caller asks `Budget::is_spent`.
impl From<Spent> for Invalid {
    fn from(_: Spent) -> Invalid {
        Invalid("the budget for validation is spent".to_owned())
    }
}

#[inline]
fn take(remaining: &mut Option<u64>, steps: usize) -> Result<(), Spent> {
    *remaining = remaining.and_then(|remaining| remaining.checked_sub(steps as u64));
    remaining.map(drop).ok_or(Spent)
}

/// Of the transitions of one state.
fn row_bytes(dfa: &DFA) -> usize {
    size_of::<u32>() << dfa.byte_classes().stride2()
}
