//! Counts work in unit tests, which so show how it grows with a cluster, on a machine of any size.
//! Optimized builds count nothing.

use super::steps::{IS_COUNTING, require_counting};

#[derive(Clone, Copy, Debug)]
pub enum WorkCount {
    /// Of a `NodeMutex`.
    NodeLocks,
    /// By the controller, for a change of brokers.
    ScannedPartitions,
    /// By a leader, for a fetch.
    FetchedPartitions,
    UnpackedPartitions,
}

thread_local! {
    static COUNTS: [std::cell::Cell<usize>; 4] = Default::default();
}

impl WorkCount {
    #[inline]
    pub fn add(self, amount: usize) {
        if IS_COUNTING {
            COUNTS.with(|counts| counts[self as usize].update(|count| count + amount));
        }
    }

    /// The work of this thread since the last call.
    pub fn take(self) -> usize {
        require_counting();
        COUNTS.with(|counts| counts[self as usize].take())
    }
}
