//! What is durable of a share partition: its start offset, and the results of deliveries beyond it.
//!
//! A write has the same form as the whole state. Merging is idempotent and commutative, so a write may be
//! repeated, and may arrive late.

use std::ops::Range;

use crate::delivery::ranges::RangeMap;

/// The start offset until the first leader has chosen one, and the count that goes with it.
pub const UNSET: i64 = -1;
pub const UNKNOWN_COUNT: i32 = -1;

/// Kafka's numbers of the states. 1 is Acquired, which is never stored.
pub const AVAILABLE: i8 = 0;
pub const ACKNOWLEDGED: i8 = 2;
pub const ARCHIVING: i8 = 3;
pub const ARCHIVED: i8 = 4;

/// Of two outcomes for one record, the greater one is the later one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Outcome {
    pub delivery_count: i16,
    pub state: i8,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct StoredState {
    /// All records below it are complete.
    start: i64,
    /// The complete records from the start on, for the lag (KIP-1226).
    complete_count: i32,
    /// A record without an outcome is available, and counts as never delivered.
    outcomes: RangeMap<Outcome>,
}

impl StoredState {
    pub fn new(start: i64, complete_count: i32) -> StoredState {
        StoredState { start, complete_count, outcomes: RangeMap::default() }
    }

    pub fn start(&self) -> i64 {
        self.start
    }

    pub fn complete_count(&self) -> i32 {
        self.complete_count
    }

    pub fn outcomes(&self) -> impl Iterator<Item = (Range<i64>, Outcome)> {
        self.outcomes.iter().map(|(offsets, outcome)| (offsets, *outcome))
    }

    pub fn range_count(&self) -> usize {
        self.outcomes.len()
    }

    pub fn add(&mut self, offsets: Range<i64>, outcome: Outcome) {
        for part in Vec::from_iter(self.older_parts(offsets, outcome)) {
            self.outcomes.set(part, outcome);
        }
    }

    pub fn merge(&mut self, write: &StoredState) {
        (self.start, self.complete_count) = self.progress().max(write.progress());
        self.outcomes.remove_below(self.start);
        for (offsets, outcome) in write.outcomes() {
            self.add(offsets, outcome);
        }
    }

    /// Whether merging `write` would change nothing.
    pub fn includes(&self, write: &StoredState) -> bool {
        let is_known = |(offsets, outcome)| self.older_parts(offsets, outcome).next().is_none();
        self.progress() >= write.progress() && write.outcomes().all(is_known)
    }

    fn progress(&self) -> (i64, i32) {
        (self.start, self.complete_count)
    }

    fn older_parts(&self, offsets: Range<i64>, than: Outcome) -> impl Iterator<Item = Range<i64>> {
        let parts = self.outcomes.cover(offsets.start.max(self.start).max(0)..offsets.end);
        parts.filter(move |(_, known)| known.is_none_or(|it| *it < than)).map(|(part, _)| part)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;

    use super::*;

    proptest::proptest! {
        #[test]
        fn writes_give_the_same_state_in_any_order_and_when_repeated(
            writes in vec((-1..9i64, 0..3, 0..20i64, 0..20i64, 0..3i16, 0..5i8), 0..8),
        ) {
            let writes = Vec::from_iter(writes.into_iter().map(|it| {
                let mut write = StoredState::new(it.0, it.1);
                write.add(it.2..it.3, Outcome { delivery_count: it.4, state: it.5 });
                write
            }));
            let [mut forward, mut backward] = [(); 2].map(|()| StoredState::new(UNSET, -1));
            for write in writes.iter().chain(&writes) {
                let before = forward.clone();
                forward.merge(write);
                assert_eq!(before.includes(write), before == forward);
            }
            writes.iter().rev().for_each(|write| backward.merge(write));
            assert_eq!(forward, backward);
        }
    }
}
