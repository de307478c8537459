//! Remembers what a process does with an input.
//!
//! Millions of worlds consist of the same few thousand states of single processes. So each of these exists once,
//! and a core handles each input once in it.

use std::cell::RefCell;
use std::rc::Rc;

use super::search::{ByFingerprint, Fingerprint, without_panic};

/// Values with the same identity can take each other's place.
pub trait Identity {
    fn identity(&self) -> u64;
}

/// Keeps one value of each identity.
pub struct Interner<T>(RefCell<ByFingerprint<Rc<T>>>);

impl<T> Default for Interner<T> {
    fn default() -> Interner<T> {
        Interner(RefCell::default())
    }
}

impl<T: Identity> Interner<T> {
    pub fn intern(&self, value: T) -> Rc<T> {
        self.0.borrow_mut().entry(value.identity()).or_insert_with(|| Rc::new(value)).clone()
    }
}

/// A process after an input, and what the others see of that.
pub struct Step<P, O> {
    pub after: Rc<P>,
    pub output: O,
}

pub struct Steps<P, O> {
    pub states: Interner<P>,
    steps: RefCell<ByFingerprint<Rc<Step<P, O>>>>,
}

impl<P, O> Default for Steps<P, O> {
    fn default() -> Steps<P, O> {
        Steps { states: Interner::default(), steps: RefCell::default() }
    }
}

impl<P: Clone + Identity, O> Steps<P, O> {
    /// `handle` must depend on nothing but the process and on what `input` is the hash of.
    pub fn step(
        &self,
        before: &P,
        input: u64,
        handle: impl FnOnce(&mut P) -> Result<O, String>,
    ) -> Result<Rc<Step<P, O>>, String> {
        let key = Fingerprint::of(&(before.identity(), input));
        if let Some(step) = self.steps.borrow().get(&key) {
            return Ok(step.clone());
        }
        let mut after = before.clone();
        let output = without_panic(|| handle(&mut after))?;
        let step = Rc::new(Step { after: self.states.intern(after), output });
        self.steps.borrow_mut().insert(key, step.clone());
        Ok(step)
    }
}
