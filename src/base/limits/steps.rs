//! A count of elementary steps, by which tests see how a cost grows without looking at a clock.
//! Only builds with debug assertions count, because `cfg(test)` ends at the border of a crate.

use std::cell::Cell;

/// Whether this build counts steps and work.
pub(crate) const IS_COUNTING: bool = cfg!(debug_assertions);

thread_local!(static STEPS: Cell<u64> = const { Cell::new(0) });

/// One comparison of names, or one turn of a loop that compares none.
#[inline]
pub fn count() {
    if IS_COUNTING {
        STEPS.set(STEPS.get() + 1);
    }
}

/// The steps that `work` takes on this thread.
pub fn measure(work: impl FnOnce()) -> u64 {
    let before = total();
    work();
    total() - before
}

/// The steps of this thread so far, for work that is spread over several tasks.
pub fn total() -> u64 {
    require_counting();
    STEPS.get()
}

/// A test that compares counts would pass on zeros.
pub(crate) fn require_counting() {
    if !IS_COUNTING {
        panic!("only a build with debug assertions counts: run this test without --release");
    }
}
