//! An ordered map by topic and partition, for tables with an entry for every partition of a broker.
//!
//! A `BTreeMap` stores the topic again in each entry, and keys that come in order leave its nodes half
//! empty. Here 64 neighbouring partitions share a page, and an entry costs little more than its value.

use std::collections::BTreeMap;
use std::fmt;

use crate::types::{TopicId, TopicIdPartition};

/// Names a partition by its topic and its index.
pub trait PartitionName {
    type Topic: Ord + Clone;

    fn parts(&self) -> (&Self::Topic, i32);
    fn from_parts(topic: &Self::Topic, index: i32) -> Self;
}

impl PartitionName for TopicIdPartition {
    type Topic = TopicId;

    fn parts(&self) -> (&TopicId, i32) {
        (&self.0, self.1)
    }

    fn from_parts(topic: &TopicId, index: i32) -> TopicIdPartition {
        (*topic, index)
    }
}

#[derive(Clone, PartialEq, Eq)]
pub struct PartitionMap<K: PartitionName, V> {
    /// The pages of a topic are in order. No topic and no page is empty.
    topics: BTreeMap<K::Topic, Vec<Page<V>>>,
    len: usize,
}

const PAGE_LEN: i32 = u64::BITS as i32;

#[derive(Clone, PartialEq, Eq)]
struct Page<V> {
    /// A multiple of `PAGE_LEN`.
    first: i32,
    /// Bit `n` is set if partition `first + n` has a value.
    present: u64,
    values: Vec<V>,
}

impl<K: PartitionName, V> PartitionMap<K, V> {
    pub fn new() -> PartitionMap<K, V> {
        PartitionMap { topics: BTreeMap::new(), len: 0 }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn get(&self, key: &K) -> Option<&V> {
        let (topic, index) = key.parts();
        let pages = self.topics.get(topic)?;
        let page = &pages[find_page(pages, index).ok()?];
        Some(&page.values[page.find(index).ok()?])
    }

    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let (topic, index) = key.parts();
        let pages = self.topics.get_mut(topic)?;
        let page = find_page(pages, index).ok().map(|at| &mut pages[at])?;
        page.find(index).ok().map(|at| &mut page.values[at])
    }

    /// Returns the previous value.
    pub fn insert(&mut self, key: &K, value: V) -> Option<V> {
        let (topic, index) = key.parts();
        let pages = match self.topics.get_mut(topic) {
            Some(pages) => pages,
            None => self.topics.entry(topic.clone()).or_default(),
        };
        let at = find_page(pages, index).unwrap_or_else(|at| {
            insert_tightly(pages, at, Page { first: first_of(index), present: 0, values: vec![] });
            at
        });
        let page = &mut pages[at];
        match page.find(index) {
            Ok(at) => return Some(std::mem::replace(&mut page.values[at], value)),
            Err(at) => insert_tightly(&mut page.values, at, value),
        }
        page.present |= page.bit(index);
        self.len += 1;
        None
    }

    pub fn remove(&mut self, key: &K) -> Option<V> {
        let (topic, index) = key.parts();
        let pages = self.topics.get_mut(topic)?;
        let at = find_page(pages, index).ok()?;
        let page = &mut pages[at];
        let value = page.values.remove(page.find(index).ok()?);
        page.present &= !page.bit(index);
        self.len -= 1;
        if page.present == 0 {
            pages.remove(at);
        }
        if pages.is_empty() {
            self.topics.remove(topic);
        }
        Some(value)
    }

    /// Each topic and partition with its value, in order.
    pub fn iter(&self) -> impl Iterator<Item = (&K::Topic, i32, &V)> {
        self.topics.iter().flat_map(|(topic, pages)| {
            pages.iter().flat_map(Page::iter).map(move |(index, value)| (topic, index, value))
        })
    }

    pub fn keys(&self) -> impl Iterator<Item = K> {
        self.iter().map(|(topic, index, _)| K::from_parts(topic, index))
    }

    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.topics.values().flatten().flat_map(|page| &page.values)
    }

    /// The values of one topic, in the order of its partitions.
    pub fn of_topic(&self, topic: &K::Topic) -> impl Iterator<Item = &V> {
        self.topics.get(topic).into_iter().flatten().flat_map(|page| &page.values)
    }
}

impl<V> Page<V> {
    fn bit(&self, index: i32) -> u64 {
        1 << (index - self.first)
    }

    /// Where the value of `index` is in `values`, or else where it belongs.
    fn find(&self, index: i32) -> Result<usize, usize> {
        let bit = self.bit(index);
        let before = (self.present & (bit - 1)).count_ones() as usize;
        if self.present & bit == 0 { Err(before) } else { Ok(before) }
    }

    fn iter(&self) -> impl Iterator<Item = (i32, &V)> {
        let mut rest = self.present;
        self.values.iter().map(move |value| {
            let index = self.first + rest.trailing_zeros() as i32;
            rest &= rest - 1;
            (index, value)
        })
    }
}

fn first_of(index: i32) -> i32 {
    index - index.rem_euclid(PAGE_LEN)
}

fn find_page<V>(pages: &[Page<V>], index: i32) -> Result<usize, usize> {
    pages.binary_search_by_key(&first_of(index), |page| page.first)
}

/// Grows by a quarter. By itself a `Vec` begins with four places, and doubles.
fn insert_tightly<T>(list: &mut Vec<T>, at: usize, value: T) {
    if list.len() == list.capacity() {
        list.reserve_exact(1 + list.len() / 4);
    }
    list.insert(at, value);
}

impl<K: PartitionName, V> Default for PartitionMap<K, V> {
    fn default() -> PartitionMap<K, V> {
        PartitionMap::new()
    }
}

impl<K: PartitionName, V> FromIterator<(K, V)> for PartitionMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> PartitionMap<K, V> {
        let mut map = PartitionMap::new();
        for (key, value) in entries {
            map.insert(&key, value);
        }
        map
    }
}

impl<K: PartitionName + fmt::Debug, V: fmt::Debug> fmt::Debug for PartitionMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.keys().zip(self.values())).finish()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{
        Just, Strategy, any, prop_assert, prop_assert_eq, prop_oneof, proptest,
    };

    use super::*;

    fn key() -> impl Strategy<Value = TopicIdPartition> {
        let index = prop_oneof![0..4, 62..66, -2..200, Just(i32::MIN), Just(i32::MAX)];
        (0..3_u8, index).prop_map(|(topic, index)| (TopicId([topic; 16]), index))
    }

    proptest! {
        #[test]
        fn it_behaves_like_a_btree_map(
            changes in proptest::collection::vec((key(), any::<Option<u8>>()), 0..300),
            asked in key(),
        ) {
            let (mut map, mut model) = (PartitionMap::new(), BTreeMap::new());
            for (key, value) in changes {
                match value {
                    Some(value) => prop_assert_eq!(map.insert(&key, value), model.insert(key, value)),
                    None => prop_assert_eq!(map.remove(&key), model.remove(&key)),
                }
                prop_assert_eq!(map.get(&asked), model.get(&asked));
                prop_assert_eq!(map.get_mut(&key), model.get_mut(&key));
                prop_assert_eq!((map.len(), map.is_empty()), (model.len(), model.is_empty()));
            }
            prop_assert!(map.keys().zip(map.values().copied()).eq(model.clone()));
            let of_topic = model.iter().filter(|(key, _)| key.0 == asked.0);
            prop_assert!(map.of_topic(&asked.0).eq(of_topic.map(|(_, value)| value)));
            // Equal entries make equal maps, whatever was removed before.
            prop_assert_eq!(map, model.into_iter().collect());
        }
    }
}
