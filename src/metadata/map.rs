//! An ordered map with cheap clones, which share their unchanged parts. Pure.
//!
//! The entries are in sorted chunks behind `Arc`s. A change copies one chunk and the list of
//! chunks, so changing a clone of a map with 10,000 entries copies a few hundred words. Two maps
//! with the same entries are equal, also if their chunks differ.

use std::borrow::Borrow;
use std::fmt;
use std::ops::Bound;
use std::sync::{Arc, Weak};

use ottla_base::limits::steps;

const CHUNK_LEN_MAX: usize = 64;

type Chunk<K, V> = Arc<Vec<(K, V)>>;

pub struct CowMap<K, V> {
    /// No chunk is empty, and the keys are in ascending order over all chunks.
    chunks: Arc<Vec<Chunk<K, V>>>,
    len: usize,
}

/// Recognizes one state of a map, without keeping its entries in memory.
///
/// The weak reference reserves the address of the list of chunks, and `Arc::make_mut` moves a list
/// that has such a reference. So no other state can have that address.
#[derive(Clone, Debug)]
pub struct MapVersion<K, V>(Weak<Vec<Chunk<K, V>>>);

impl<K, V> CowMap<K, V> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Whether nothing was changed since one of them was cloned from the other. Takes no time.
    pub fn is_same(&self, other: &CowMap<K, V>) -> bool {
        Arc::ptr_eq(&self.chunks, &other.chunks)
    }

    pub fn version(&self) -> MapVersion<K, V> {
        MapVersion(Arc::downgrade(&self.chunks))
    }

    /// As `is_same`, for the map that `version` was taken from.
    pub fn has_version(&self, version: &MapVersion<K, V>) -> bool {
        std::ptr::eq(Arc::as_ptr(&self.chunks), version.0.as_ptr())
    }

    /// Each entry counts as one of the `steps`, so that tests notice a scan of the metadata.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        self.chunks.iter().flat_map(|chunk| chunk.iter().map(visit))
    }

    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    pub fn values(&self) -> impl DoubleEndedIterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }
}

impl<K: Ord, V> CowMap<K, V> {
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let chunk = &self.chunks[self.chunk_of(key)?];
        let at = chunk.binary_search_by(|(held, _)| held.borrow().cmp(key)).ok()?;
        Some(&chunk[at].1)
    }

    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.get(key).is_some()
    }

    /// Entries from `start` on, in key order.
    pub fn range_from<'a, Q: Ord + ?Sized>(
        &'a self,
        start: Bound<&Q>,
    ) -> impl Iterator<Item = (&'a K, &'a V)> + use<'a, Q, K, V>
    where
        K: Borrow<Q>,
    {
        let before = |held: &K| match start {
            Bound::Unbounded => false,
            Bound::Included(key) => held.borrow() < key,
            Bound::Excluded(key) => held.borrow() <= key,
        };
        let first = self.chunks.partition_point(|chunk| before(last_key(chunk)));
        let skipped = self
            .chunks
            .get(first)
            .map_or(0, |chunk| chunk.partition_point(|(held, _)| before(held)));
        let rest = self.chunks[first..].iter().flat_map(|chunk| chunk.iter());
        rest.skip(skipped).map(visit)
    }

    /// The chunk that contains `key`, if any.
    fn chunk_of<Q: Ord + ?Sized>(&self, key: &Q) -> Option<usize>
    where
        K: Borrow<Q>,
    {
        let at = self.chunks.partition_point(|chunk| last_key(chunk).borrow() < key);
        (at < self.chunks.len()).then_some(at)
    }
}

impl<K: Ord + Clone, V: Clone> CowMap<K, V> {
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let at = self.chunk_of(&key);
        let chunks = Arc::make_mut(&mut self.chunks);
        if chunks.is_empty() {
            chunks.push(Arc::new(Vec::new()));
        }
        // A key after all others belongs at the end of the last chunk.
        let at = at.unwrap_or(chunks.len() - 1);
        let chunk = Arc::make_mut(&mut chunks[at]);
        match chunk.binary_search_by(|(held, _)| held.cmp(&key)) {
            Ok(found) => Some(std::mem::replace(&mut chunk[found].1, value)),
            Err(place) => {
                chunk.insert(place, (key, value));
                self.len += 1;
                if chunk.len() > CHUNK_LEN_MAX {
                    let upper = chunk.split_off(CHUNK_LEN_MAX / 2);
                    chunk.shrink_to_fit();
                    chunks.insert(at + 1, Arc::new(upper));
                }
                None
            }
        }
    }

    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let at = self.chunk_of(key)?;
        let place = self.chunks[at].binary_search_by(|(held, _)| held.borrow().cmp(key)).ok()?;
        let chunks = Arc::make_mut(&mut self.chunks);
        let (_, value) = Arc::make_mut(&mut chunks[at]).remove(place);
        self.len -= 1;
        if chunks[at].is_empty() {
            chunks.remove(at);
        }
        Some(value)
    }

    /// The value at `key`, which may be changed in place. It is copied first if another map shares it.
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let at = self.chunk_of(key)?;
        let place = self.chunks[at].binary_search_by(|(held, _)| held.borrow().cmp(key)).ok()?;
        let chunk = Arc::make_mut(&mut Arc::make_mut(&mut self.chunks)[at]);
        Some(&mut chunk[place].1)
    }
}

/// An entry that differs between two maps.
#[derive(Debug, PartialEq)]
pub enum MapChange<'a, K, V> {
    Added(&'a K, &'a V),
    Removed(&'a K, &'a V),
    Changed(&'a K, &'a V, &'a V),
}

impl<'a, K, V> MapChange<'a, K, V> {
    /// The key, the old value and the new value.
    pub fn into_sides(self) -> (&'a K, Option<&'a V>, Option<&'a V>) {
        match self {
            MapChange::Added(key, is) => (key, None, Some(is)),
            MapChange::Removed(key, was) => (key, Some(was), None),
            MapChange::Changed(key, was, is) => (key, Some(was), Some(is)),
        }
    }
}

impl<K: Ord, V: PartialEq> CowMap<K, V> {
    /// The changes from `older` to this map, in key order. Shared chunks are skipped.
    pub fn changes_since<'a>(&'a self, older: &'a CowMap<K, V>) -> Vec<MapChange<'a, K, V>> {
        let mut changes = Vec::new();
        let (mut old, mut new) = (Cursor::at_start(older), Cursor::at_start(self));
        loop {
            if let (Some(old_chunk), Some(new_chunk)) = (old.whole_chunk(), new.whole_chunk())
                && Arc::ptr_eq(old_chunk, new_chunk)
            {
                old.skip_chunk();
                new.skip_chunk();
                continue;
            }
            match (old.entry(), new.entry()) {
                (None, None) => return changes,
                (Some((old_key, was)), Some((key, is))) if old_key == key => {
                    if was != is {
                        changes.push(MapChange::Changed(key, was, is));
                    }
                    old.step();
                    new.step();
                }
                (Some((old_key, was)), entry) if entry.is_none_or(|(key, _)| old_key < key) => {
                    changes.push(MapChange::Removed(old_key, was));
                    old.step();
                }
                (_, Some((key, is))) => {
                    changes.push(MapChange::Added(key, is));
                    new.step();
                }
                (Some(_), None) => unreachable!("an old entry past the new end was removed above"),
            }
        }
    }
}

struct Cursor<'a, K, V> {
    chunks: &'a [Chunk<K, V>],
    place: usize,
}

impl<'a, K, V> Cursor<'a, K, V> {
    fn at_start(map: &'a CowMap<K, V>) -> Cursor<'a, K, V> {
        Cursor { chunks: &map.chunks, place: 0 }
    }

    fn whole_chunk(&self) -> Option<&'a Chunk<K, V>> {
        if self.place == 0 { self.chunks.first() } else { None }
    }

    fn entry(&self) -> Option<(&'a K, &'a V)> {
        self.chunks.first().map(|chunk| (&chunk[self.place].0, &chunk[self.place].1))
    }

    fn skip_chunk(&mut self) {
        self.chunks = &self.chunks[1..];
        self.place = 0;
    }

    fn step(&mut self) {
        self.place += 1;
        if self.place == self.chunks[0].len() {
            self.skip_chunk();
        }
    }
}

fn visit<K, V>((key, value): &(K, V)) -> (&K, &V) {
    steps::count();
    (key, value)
}

fn last_key<K, V>(chunk: &Chunk<K, V>) -> &K {
    &chunk.last().expect("no chunk is empty").0
}

impl<K, V> Clone for CowMap<K, V> {
    fn clone(&self) -> CowMap<K, V> {
        CowMap { chunks: self.chunks.clone(), len: self.len }
    }
}

impl<K, V> Default for CowMap<K, V> {
    fn default() -> CowMap<K, V> {
        CowMap { chunks: Arc::default(), len: 0 }
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for CowMap<K, V> {
    fn eq(&self, other: &CowMap<K, V>) -> bool {
        Arc::ptr_eq(&self.chunks, &other.chunks)
            || (self.len == other.len && self.iter().eq(other.iter()))
    }
}

impl<K: Eq, V: Eq> Eq for CowMap<K, V> {}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for CowMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for CowMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> CowMap<K, V> {
        let mut map = CowMap::default();
        for (key, value) in entries {
            map.insert(key, value);
        }
        map
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, Debug)]
    enum Step {
        Insert(u16, u8),
        Remove(u16),
        Raise(u16),
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let step = prop_oneof![
            3 => (0..400u16, any::<u8>()).prop_map(|(key, value)| Step::Insert(key, value)),
            2 => (0..400u16).prop_map(Step::Remove),
            1 => (0..400u16).prop_map(Step::Raise),
        ];
        proptest::collection::vec(step, 0..1500)
    }

    #[test]
    fn a_version_ends_with_each_change_also_of_a_map_that_has_no_clone() {
        let changes: [fn(&mut CowMap<u8, u8>); 3] =
            [|map| _ = map.insert(2, 0), |map| _ = map.remove(&1), |map| _ = map.get_mut(&1)];

        for change in changes {
            let mut map = CowMap::from_iter([(1, 0)]);
            let version = map.version();
            assert!(map.clone().has_version(&version));

            change(&mut map);
            assert!(!map.has_version(&version));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn behaves_as_the_standard_map_does(steps in steps(), start in 0..420u16) {
            let mut map = CowMap::default();
            let mut model = BTreeMap::new();
            let (mut first, mut first_model) = (CowMap::default(), BTreeMap::new());
            for (nth, step) in steps.into_iter().enumerate() {
                if nth == 500 {
                    (first, first_model) = (map.clone(), model.clone());
                }
                match step {
                    Step::Insert(key, value) => {
                        prop_assert_eq!(map.insert(key, value), model.insert(key, value));
                    }
                    Step::Remove(key) => prop_assert_eq!(map.remove(&key), model.remove(&key)),
                    Step::Raise(key) => {
                        let raise = |value: &mut u8| *value = value.wrapping_add(1);
                        prop_assert_eq!(map.get_mut(&key).map(raise), model.get_mut(&key).map(raise));
                    }
                }
                prop_assert_eq!(map.len(), model.len());
            }
            prop_assert!(first.iter().eq(first_model.iter()), "an older clone changed");
            let mut patched = first_model;
            for change in map.changes_since(&first) {
                match change {
                    MapChange::Added(key, is) => prop_assert_eq!(patched.insert(*key, *is), None),
                    MapChange::Removed(key, was) => prop_assert_eq!(patched.remove(key), Some(*was)),
                    MapChange::Changed(key, was, is) => {
                        prop_assert!(was != is);
                        prop_assert_eq!(patched.insert(*key, *is), Some(*was));
                    }
                }
            }
            prop_assert!(patched.iter().eq(model.iter()), "the changes make one of the other");
            prop_assert!(map.iter().eq(model.iter()));
            prop_assert!(map.iter().rev().eq(model.iter().rev()));
            prop_assert!(map.range_from(Bound::Included(&start)).eq(model.range(start..)));
            let after = (Bound::Excluded(start), Bound::Unbounded);
            prop_assert!(map.range_from(Bound::Excluded(&start)).eq(model.range(after)));
            prop_assert_eq!(map, model.into_iter().collect());
        }
    }
}
