//! A value for each offset, kept as ranges that split and join.

use std::collections::BTreeMap;
use std::ops::Range;

/// **Invariant.** No range is empty, none overlap, and two that touch have different values.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct RangeMap<T> {
    /// The first offset and the value, by the end.
    by_end: BTreeMap<i64, (i64, T)>,
}

impl<T> Default for RangeMap<T> {
    fn default() -> RangeMap<T> {
        RangeMap { by_end: BTreeMap::new() }
    }
}

impl<T: Clone + PartialEq> RangeMap<T> {
    pub fn len(&self) -> usize {
        self.by_end.len()
    }

    pub fn end(&self) -> Option<i64> {
        self.by_end.last_key_value().map(|(end, _)| *end)
    }

    pub fn iter(&self) -> impl Iterator<Item = (Range<i64>, &T)> {
        self.by_end.iter().map(|(end, (first, value))| (*first..*end, value))
    }

    /// All parts of `offsets` in order, also those without a value.
    pub fn cover(&self, offsets: Range<i64>) -> impl Iterator<Item = (Range<i64>, Option<&T>)> {
        let mut at = offsets.start;
        let mut ahead = self.by_end.range(at.saturating_add(1)..).peekable();
        std::iter::from_fn(move || {
            if at >= offsets.end {
                return None;
            }
            let (end, value) = match ahead.next_if(|(_, (first, _))| *first <= at) {
                Some((end, (_, value))) => (*end, Some(value)),
                None => (ahead.peek().map_or(i64::MAX, |(_, (first, _))| *first), None),
            };
            let part = at..end.min(offsets.end);
            at = part.end;
            Some((part, value))
        })
    }

    pub fn set(&mut self, offsets: Range<i64>, value: T) {
        assert!(!offsets.is_empty(), "a range has an offset");
        let Range { start: mut first, mut end } = offsets;
        self.remove(first..end);
        if let Some((before, _)) = self.by_end.get(&first).filter(|(_, it)| *it == value) {
            let joined = std::mem::replace(&mut first, *before);
            self.by_end.remove(&joined);
        }
        if let Some((after, (next, it))) = self.by_end.range(end..).next()
            && *next == end
            && *it == value
        {
            end = *after;
        }
        self.by_end.insert(end, (first, value));
    }

    pub fn remove_below(&mut self, offset: i64) {
        self.remove(i64::MIN..offset);
    }

    fn remove(&mut self, offsets: Range<i64>) {
        while let Some((&end, &(first, _))) = self.by_end.range(offsets.start + 1..).next()
            && first < offsets.end
        {
            let (_, value) = self.by_end.remove(&end).expect("it was just found");
            if first < offsets.start {
                self.by_end.insert(offsets.start, (first, value.clone()));
            }
            if end > offsets.end {
                self.by_end.insert(end, (offsets.end, value));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;

    use super::*;

    proptest::proptest! {
        #[test]
        fn ranges_agree_with_an_array_and_are_as_few_as_possible(
            steps in vec((0..20usize, 1..8usize, 0..4u8), 0..30),
        ) {
            let (mut map, mut array) = (RangeMap::default(), [None; 30]);
            for (first, len, value) in steps {
                if value == 0 {
                    map.remove_below(len as i64);
                    array[..len].fill(None);
                } else {
                    map.set(first as i64..(first + len) as i64, value);
                    array[first..first + len].fill(Some(value));
                }
                let parts = map.cover(first as i64..25);
                let values = parts.flat_map(|(part, it)| part.map(move |_| it.copied()));
                assert_eq!(Vec::from_iter(values), array[first..25]);
                assert_eq!(map.cover(0..30).count(), array.chunk_by(|a, b| a == b).count());
            }
        }
    }
}
