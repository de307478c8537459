//! Sorting and collecting with little generated code, for all but the hot paths.
//!
//! The standard library generates several kilobytes for each call of a sort, and each `collect()` into a B-tree has
//! such a call. These give the same results in O(n log n), a few times slower.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

/// Stable sorts that share one copy of the algorithm.
pub trait ColdSort<T> {
    fn cold_sort_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    fn cold_sort_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.cold_sort_by(|one, other| key(one).cmp(&key(other)));
    }

    fn cold_sort(&mut self)
    where
        T: Ord,
    {
        self.cold_sort_by(T::cmp);
    }
}

/// `from_iter` for a `BTreeMap` or a `BTreeSet`, by insertion.
pub trait ColdFromIter<T>: Default + Extend<T> {
    fn cold_from_iter(items: impl IntoIterator<Item = T>) -> Self {
        let mut collection = Self::default();
        collection.extend(items);
        collection
    }
}

/// The same for `collect`.
pub trait ColdCollect: Iterator + Sized {
    fn cold_collect<C: ColdFromIter<Self::Item>>(self) -> C {
        C::cold_from_iter(self)
    }
}

impl<K: Ord, V> ColdFromIter<(K, V)> for BTreeMap<K, V> {}

impl<T: Ord> ColdFromIter<T> for BTreeSet<T> {}

impl<I: Iterator> ColdCollect for I {}

impl<T> ColdSort<T> for [T] {
    fn cold_sort_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        let order = sorted_indexes(self.len(), &mut |one, other| compare(&self[one], &self[other]));
        permute(order, &mut |one, other| self.swap(one, other));
    }
}

#[inline(never)]
fn sorted_indexes(len: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut order: Vec<usize> = (0..len).collect();
    order.sort_by(|&one, &other| compare(one, other));
    order
}

/// Moves the item at `order[index]` to `index`, along the cycles of the permutation.
#[inline(never)]
fn permute(mut order: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..order.len() {
        let mut index = start;
        loop {
            let source = std::mem::replace(&mut order[index], index);
            if source == start {
                break;
            }

            swap(index, source);
            index = source;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::proptest;

    use super::*;

    proptest! {
        #[test]
        fn the_results_are_those_of_the_standard_library(pairs in vec((0..8_u8, 0..99_u8), 0..60)) {
            let mut cold = pairs.clone();
            let mut standard = pairs.clone();
            cold.cold_sort_by_key(|pair| pair.0);
            standard.sort_by_key(|pair| pair.0);
            assert_eq!(cold, standard);

            let collected: BTreeMap<_, _> = pairs.iter().copied().cold_collect();
            assert_eq!(collected, BTreeMap::from_iter(pairs));
        }
    }
}
