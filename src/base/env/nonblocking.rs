//! Marks code that must never wait for a disk. Debug builds, and so all tests, assert that.
//!
//! Any disk call may hang, and so may the wait for a lock that is held across one. Under a lock of the whole
//! node, that stops every other directory, too.

use std::cell::Cell;
use std::future::poll_fn;
use std::marker::PhantomData;
use std::ops::{Deref, DerefMut};
use std::sync::{Mutex, MutexGuard};

use crate::limits::work_count::WorkCount;

thread_local! {
    static OPEN_SECTIONS: Cell<u32> = const { Cell::new(0) };
}

/// Its thread must not block while it lives. The pointer keeps it on that thread.
struct Section(PhantomData<*const ()>);

/// A mutex that all log directories share.
#[derive(Default)]
pub struct NodeMutex<T>(Mutex<T>);

pub struct NodeGuard<'a, T> {
    guard: MutexGuard<'a, T>,
    _section: Section,
}

/// To be called before each disk call, and before each lock that is held across one.
pub fn assert_may_block() {
    debug_assert_eq!(OPEN_SECTIONS.get(), 0, "control code and locks of the node wait for no disk");
}

/// Runs a task that must go on while a disk hangs.
pub async fn never_blocking<T>(task: impl Future<Output = T>) -> T {
    let mut task = Box::pin(task);
    poll_fn(|context| without_blocking(|| task.as_mut().poll(context))).await
}

/// Runs a function that must return while a disk hangs.
pub fn without_blocking<T>(function: impl FnOnce() -> T) -> T {
    let _section = Section::open();
    function()
}

impl Section {
    fn open() -> Section {
        if cfg!(debug_assertions) {
            OPEN_SECTIONS.set(OPEN_SECTIONS.get() + 1);
        }
        Section(PhantomData)
    }
}

impl Drop for Section {
    fn drop(&mut self) {
        if cfg!(debug_assertions) {
            OPEN_SECTIONS.set(OPEN_SECTIONS.get() - 1);
        }
    }
}

impl<T> NodeMutex<T> {
    pub fn new(value: T) -> NodeMutex<T> {
        NodeMutex(Mutex::new(value))
    }

    pub fn lock(&self) -> NodeGuard<'_, T> {
        WorkCount::NodeLocks.add(1);
        let guard = self.0.lock().expect("a panic under the lock ends the process");
        NodeGuard { guard, _section: Section::open() }
    }
}

impl<T> Deref for NodeGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.guard
    }
}

impl<T> DerefMut for NodeGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.guard
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_call_under_a_lock_of_the_node_fails_in_a_debug_build() {
        let lock = NodeMutex::new(());
        let guard = lock.lock();
        assert_eq!(std::panic::catch_unwind(assert_may_block).is_err(), cfg!(debug_assertions));

        drop(guard);
        assert_may_block();
    }
}
