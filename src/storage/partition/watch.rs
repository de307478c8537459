//! Waits for many partitions at once, and returns the changed ones. So a fetch with a thousand partitions
//! reads only those again.

use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::task::{Context, Poll, Wake, Waker};

use crate::partition::Partition;
use crate::partition::waiters::WaiterId;

/// Collects the keys of the partitions that changed.
#[derive(Clone, Default)]
pub struct PartitionWatch(Arc<Mutex<Changes>>);

#[derive(Default)]
struct Changes {
    keys: Vec<u64>,
    task: Option<Waker>,
}

/// A partition is watched until its next change, or until this is dropped.
pub struct Watched {
    partition: Weak<Partition>,
    waiter: WaiterId,
}

struct PartitionWaker {
    key: u64,
    watch: PartitionWatch,
}

impl PartitionWatch {
    /// Reports `key` when the partition has changed since a read that found `version`.
    pub fn add(&self, key: u64, partition: &Arc<Partition>, version: u64) -> Watched {
        Watched::new(partition, version, &self.waker(key))
    }

    /// Reports `key` when it is woken.
    pub fn waker(&self, key: u64) -> Waker {
        Waker::from(Arc::new(PartitionWaker { key, watch: self.clone() }))
    }

    /// The keys of the partitions that changed.
    pub fn take(&self) -> Vec<u64> {
        std::mem::take(&mut self.lock().keys)
    }

    /// The same as soon as there is one.
    pub fn poll(&self, cx: &mut Context<'_>) -> Poll<Vec<u64>> {
        let mut changes = self.lock();
        if !changes.keys.is_empty() {
            return Poll::Ready(std::mem::take(&mut changes.keys));
        }
        changes.task = Some(cx.waker().clone());
        Poll::Pending
    }

    /// As `poll`, but leaves the keys for `take`.
    pub fn poll_any(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut changes = self.lock();
        if !changes.keys.is_empty() {
            return Poll::Ready(());
        }
        changes.task = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Lets go of the task that has polled. Changes are still collected.
    pub fn stop_polling(&self) {
        self.lock().task = None;
    }

    fn lock(&self) -> MutexGuard<'_, Changes> {
        self.0.lock().expect("nobody panics while holding it")
    }
}

impl Watched {
    /// Wakes `waker` when the partition has changed since a read that found `version`.
    pub fn new(partition: &Arc<Partition>, version: u64, waker: &Waker) -> Watched {
        let mut waiter = WaiterId::default();
        if partition.poll_changed(version, &mut waiter, &mut Context::from_waker(waker)).is_ready()
        {
            waker.wake_by_ref();
        }
        Watched { partition: Arc::downgrade(partition), waiter }
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        if let Some(partition) = self.partition.upgrade() {
            partition.stop_waiting(self.waiter);
        }
    }
}

impl Wake for PartitionWaker {
    fn wake(self: Arc<Self>) {
        let mut changes = self.watch.lock();
        changes.keys.push(self.key);
        let task = changes.task.take();
        drop(changes);
        if let Some(task) = task {
            task.wake();
        }
    }
}
