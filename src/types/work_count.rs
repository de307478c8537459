//! Counts work in unit tests, which so show how it grows with a cluster, on a machine of any size. Other builds count nothing.

#[derive(Clone, Copy, Debug)]
pub(crate) enum WorkCount {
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

impl WorkCount {
    #[inline]
    pub fn add(self, _amount: usize) {
        #[cfg(test)]
        COUNTS.with(|counts| counts[self as usize].update(|count| count + _amount));
    }

    /// The work of this thread since the last call.
    #[cfg(test)]
    pub fn take(self) -> usize {
        COUNTS.with(|counts| counts[self as usize].take())
    }
}
