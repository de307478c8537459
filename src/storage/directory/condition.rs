//! What a directory's calls show of its disk, and the health that follows from that.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use ottla_base::types::Instant;
use tokio::sync::watch;

use crate::directory::delays::Delays;
use crate::directory::health::Health;
use crate::directory::removal_delay::RemovalDelay;

/// Further calls are not timed: older ones are.
const TIMED_CALLS_MAX: usize = 8;

#[derive(Default)]
pub struct DiskCondition {
    pub syncs: RunningCalls,
    pub appends: RunningCalls,
    was_full: AtomicBool,
    /// It has been full since it was last healthy.
    is_full: watch::Sender<bool>,
    is_blocked: AtomicBool,
    /// It has been full, or a call has hung, since it was last healthy.
    is_stalled: AtomicBool,
    /// The health, and whether the trouble is that calls are slow.
    state: watch::Sender<(Health, bool)>,
}

/// When each call began, in nanoseconds of the clock; 0 for none.
#[derive(Default)]
pub struct RunningCalls([AtomicU64; TIMED_CALLS_MAX]);

#[must_use = "the call ends when this is dropped"]
pub struct RunningCall<'a>(Option<&'a AtomicU64>);

impl RunningCalls {
    pub fn begin(&self, now: Instant) -> RunningCall<'_> {
        let begun = (now.0.as_nanos() as u64).max(1);
        RunningCall(self.0.iter().find(|slot| {
            slot.compare_exchange(0, begun, Ordering::Relaxed, Ordering::Relaxed).is_ok()
        }))
    }

    /// How long the oldest one has taken so far.
    pub fn longest(&self, now: Instant) -> Duration {
        let begun = self.0.iter().map(|slot| slot.load(Ordering::Relaxed)).filter(|at| *at > 0);
        begun.min().map_or(Duration::ZERO, |at| now.0.saturating_sub(Duration::from_nanos(at)))
    }
}

impl Drop for RunningCall<'_> {
    fn drop(&mut self) {
        if let Some(slot) = self.0 {
            slot.store(0, Ordering::Relaxed);
        }
    }
}

impl DiskCondition {
    /// By the clock. Reads are not timed.
    pub fn delays(&self, now: Instant) -> Delays {
        Delays {
            blocking: self.appends.longest(now),
            sync: self.syncs.longest(now),
            read: Duration::ZERO,
        }
    }

    pub fn on_full(&self) {
        self.was_full.store(true, Ordering::Relaxed);
    }

    /// Whether a write has found no space since the last call.
    pub fn take_full(&self) -> bool {
        self.was_full.swap(false, Ordering::Relaxed)
    }

    pub fn set(&self, state: (Health, bool), is_blocked: bool) {
        let was_blocked = self.is_blocked.swap(is_blocked, Ordering::Relaxed);
        self.state.send_if_modified(|old| {
            std::mem::replace(old, state) != state || was_blocked != is_blocked
        });
    }

    pub fn health(&self) -> Health {
        self.state.borrow().0
    }

    pub fn set_full(&self, is_full: bool) {
        self.is_full.send_if_modified(|old| std::mem::replace(old, is_full) != is_full);
    }

    pub fn is_full(&self) -> bool {
        *self.is_full.borrow()
    }

    pub(crate) fn removal_delay(&self, duration: Duration) -> RemovalDelay {
        RemovalDelay::new(duration, self.is_full.subscribe())
    }

    pub fn set_stalled(&self, is_stalled: bool) {
        self.is_stalled.store(is_stalled, Ordering::Relaxed);
    }

    pub fn is_stalled(&self) -> bool {
        self.is_stalled.load(Ordering::Relaxed)
    }

    pub fn is_slow(&self) -> bool {
        self.state.borrow().1
    }

    /// Whether a write has not returned for a second. It may hold the lock of its log.
    pub fn is_blocked(&self) -> bool {
        self.is_blocked.load(Ordering::Relaxed)
    }

    pub async fn wait_until_slow(&self) {
        let _ = self.state.subscribe().wait_for(|(_, is_slow)| *is_slow).await;
    }

    /// `None` if the directory is blocked, or becomes so. `work` itself must not block its thread.
    pub async fn unless_blocked<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut changes = self.state.subscribe();
        let blocked = async { changes.wait_for(|_| self.is_blocked()).await.is_ok() };
        tokio::select! {
            biased;
            _ = blocked => None,
            done = work => Some(done),
        }
    }

    /// For work that others wait for. `None` if the disk is slow, or becomes so.
    pub async fn unless_slow<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            done = work => Some(done),
            () = self.wait_until_slow() => None,
        }
    }
}
