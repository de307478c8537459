//! Values by a hash, with cheap clones that share their unchanged parts.
//!
//! A lookup follows three pointers however many values there are; `CowMap` would miss the cache twenty times
//! among a million. Several values may have the same hash.

use std::sync::Arc;

const FAN_OUT: usize = 256;

type Node<T> = Option<Arc<[T; FAN_OUT]>>;
/// Sorted by hash.
type Bucket<V> = Option<Arc<Vec<(u64, V)>>>;

#[derive(Clone)]
pub(super) struct Table<V> {
    root: Node<Node<Bucket<V>>>,
}

impl<V> Default for Table<V> {
    fn default() -> Table<V> {
        Table { root: None }
    }
}

impl<V: Clone> Table<V> {
    pub fn get(&self, hash: u64) -> impl Iterator<Item = &V> {
        let bucket = self.bucket(hash).unwrap_or_default();
        let first = bucket.partition_point(|(held, _)| *held < hash);
        bucket[first..].iter().take_while(move |(held, _)| *held == hash).map(|(_, value)| value)
    }

    pub fn insert(&mut self, hash: u64, value: V) {
        let bucket = self.bucket_mut(hash);
        if bucket.len() == bucket.capacity() {
            // Doubling would waste a quarter of the memory on average.
            bucket.reserve_exact(2 + bucket.len() / 4);
        }
        bucket.insert(bucket.partition_point(|(held, _)| *held <= hash), (hash, value));
    }

    /// Removes the first value with this hash that `is_meant`.
    pub fn remove(&mut self, hash: u64, is_meant: impl Fn(&V) -> bool) -> Option<V> {
        let nth = self.get(hash).position(is_meant)?;
        let bucket = self.bucket_mut(hash);
        Some(bucket.remove(bucket.partition_point(|(held, _)| *held < hash) + nth).1)
    }

    fn bucket(&self, hash: u64) -> Option<&[(u64, V)]> {
        let [high, low, ..] = hash.to_be_bytes().map(usize::from);
        Some(self.root.as_ref()?[high].as_ref()?[low].as_ref()?)
    }

    fn bucket_mut(&mut self, hash: u64) -> &mut Vec<(u64, V)> {
        let [high, low, ..] = hash.to_be_bytes().map(usize::from);
        let bucket = &mut unshared(&mut unshared(&mut self.root)[high])[low];
        Arc::make_mut(bucket.get_or_insert_default())
    }
}

fn unshared<T: Clone>(node: &mut Node<Option<T>>) -> &mut [Option<T>; FAN_OUT] {
    Arc::make_mut(node.get_or_insert_with(|| Arc::new([const { None }; FAN_OUT])))
}
