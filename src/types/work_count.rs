//! Counts work in unit tests, which so show how it grows with a cluster, on a machine of any size. Other builds count nothing.

#[derive(Clone, Copy, Debug)]
pub(crate) enum Counted {
    /// Of a `NodeMutex`.
    NodeLocks,
    /// By the controller, for a change of brokers.
    ScannedPartitions,
    /// By a leader, for a fetch.
    FetchedPartitions,
    UnpackedPartitions,
}

#[cfg(test)]
thread_local! {
    static COUNTS: [std::cell::Cell<usize>; 4] = Default::default();
}

impl Counted {
    #[inline]
    pub fn add(self, _amount: usize) {
        #[cfg(test)]
        COUNTS.with(|counts| counts[self as usize].update(|count| count + _amount));
    }

    /// What this thread has counted since the last call.
    #[cfg(test)]
    pub fn take(self) -> usize {
        COUNTS.with(|counts| counts[self as usize].take())
    }
}
