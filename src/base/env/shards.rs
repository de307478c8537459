//! State of a whole node whose keys do not depend on each other, behind many locks.

use std::sync::{Mutex, MutexGuard};

const SHARDS: usize = 32;

#[derive(Default)]
pub struct Shards<T>([Shard<T>; SHARDS]);

/// Each has a cache line of its own.
#[derive(Default)]
#[repr(align(64))]
struct Shard<T>(Mutex<T>);

impl<T> Shards<T> {
    /// Consecutive keys have different shards.
    pub fn lock(&self, key: u32) -> MutexGuard<'_, T> {
        self.0[key as usize % SHARDS].0.lock().expect("a panic under the lock ends the process")
    }

    /// Locks one after another.
    pub fn each(&self) -> impl Iterator<Item = MutexGuard<'_, T>> {
        (0..SHARDS as u32).map(|key| self.lock(key))
    }
}
