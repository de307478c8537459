//! For callers that serve all log directories. A write that hangs holds the lock of its partition, and they
//! must not wait for that.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;

use crate::partition::Partition;
use crate::partition::waiters::WaiterId;

const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(1);
const WAITER_REMOVAL_INTERVAL: Duration = Duration::from_millis(100);

impl Partition {
    /// Waits until the lock is free, without blocking the thread. False if the directory turns out to be
    /// blocked.
    pub async fn is_responsive(&self) -> bool {
        let mut waiting = None;
        while self.state.try_lock().is_err() {
            if self.disk().is_blocked() {
                return false;
            }
            waiting.get_or_insert_with(|| self.flusher.begin_write());
            self.env.clock().sleep(LOCK_POLL_INTERVAL).await;
        }
        true
    }

    /// Whether it has missed a change of the metadata. It must not be served then.
    pub fn is_outdated(&self) -> bool {
        self.is_outdated.load(Ordering::Acquire)
    }

    pub(crate) fn set_outdated(&self, is_outdated: bool) {
        self.is_outdated.store(is_outdated, Ordering::Release);
    }

    /// Removes a waiter that has given up, at once or when the lock is free.
    pub fn stop_waiting(self: &Arc<Self>, waiter: WaiterId) {
        if self.try_remove_waiter(waiter) {
            return;
        }

        let partition = self.clone();
        self.env.spawn("stop-waiting", async move {
            while !partition.try_remove_waiter(waiter) {
                partition.env.clock().sleep(WAITER_REMOVAL_INTERVAL).await;
            }
        });
    }

    fn try_remove_waiter(&self, waiter: WaiterId) -> bool {
        let Some(mut state) = self.try_lock() else { return false };
        state.waiters.remove(waiter);
        true
    }
}
