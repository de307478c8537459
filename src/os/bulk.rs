//! The budget of one log directory for bulk work: cold reads, large writes and removals.
//!
//! Small syncs never wait here. While they come, bulk work goes to the device in pieces, so that
//! they find its queue short. `rule` decides how many bytes may be under way. The pieces begin in
//! the order of their requests, and a task asks again for each, so none starves.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::Notify;

use self::rule::{BulkRule, Rivals};
use crate::types::Instant;

mod rule;

/// The simulator gives it the time of its world.
pub struct BulkBudget {
    clock: Box<dyn Fn() -> Instant + Send + Sync>,
    rule: Mutex<BulkRule>,
    /// The tasks that wait for a piece. The lock is fair, and its holder is the next to begin.
    queue: tokio::sync::Mutex<()>,
    queued: AtomicUsize,
    piece_ended: Notify,
}

/// Bytes that may be under way until this is dropped.
pub struct Piece {
    budget: Arc<BulkBudget>,
    bytes: u64,
}

/// Counts a task of the queue, also if it is cancelled there.
struct Queued<'a>(&'a AtomicUsize);

impl BulkBudget {
    pub(super) fn new() -> Arc<BulkBudget> {
        let origin = std::time::Instant::now();
        BulkBudget::with_clock(move || Instant(origin.elapsed()))
    }

    pub fn with_clock(clock: impl Fn() -> Instant + Send + Sync + 'static) -> Arc<BulkBudget> {
        Arc::new(BulkBudget {
            clock: Box::new(clock),
            rule: Mutex::new(BulkRule::new()),
            queue: tokio::sync::Mutex::default(),
            queued: AtomicUsize::new(0),
            piece_ended: Notify::new(),
        })
    }

    pub fn is_in_force(&self) -> bool {
        self.rule().is_in_force(self.now())
    }

    /// Runs a small sync, which puts the budget in force.
    pub async fn run_small_sync<R>(&self, sync: impl Future<Output = R>) -> R {
        let begun = self.now();
        let synced = sync.await;

        self.rule().on_small_sync(begun, self.now());
        synced
    }

    /// Waits until some of `wanted` bytes may begin. `None` if the budget is not in force.
    pub async fn take(self: &Arc<Self>, wanted: u64) -> Option<Piece> {
        if !self.is_in_force() {
            return None;
        }

        let _queued = Queued::enter(&self.queued);
        let _first = self.queue.lock().await;
        loop {
            let has_rivals = self.queued.load(Relaxed) > 1;
            let rivals = if has_rivals { Rivals::Waiting } else { Rivals::None };
            let begun = self.rule().begin(wanted, rivals, self.now());
            match begun {
                Some(bytes) => return Some(Piece { budget: self.clone(), bytes }),
                None => self.piece_ended.notified().await,
            }
        }
    }

    pub fn pause_after_freeing(&self, bytes: u64) -> Duration {
        self.rule().pause_after_freeing(bytes, self.now())
    }

    fn rule(&self) -> MutexGuard<'_, BulkRule> {
        self.rule.lock().expect("nothing panics while it holds the rule")
    }

    fn now(&self) -> Instant {
        (self.clock)()
    }
}

impl Piece {
    pub fn bytes(&self) -> u64 {
        self.bytes
    }
}

impl Drop for Piece {
    fn drop(&mut self) {
        self.budget.rule().on_ended(self.bytes, self.budget.now());
        self.budget.piece_ended.notify_one();
    }
}

impl Queued<'_> {
    fn enter(count: &AtomicUsize) -> Queued<'_> {
        count.fetch_add(1, Relaxed);
        Queued(count)
    }
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    fn poll<F: Future>(future: &mut Pin<Box<F>>) -> Poll<F::Output> {
        future.as_mut().poll(&mut Context::from_waker(Waker::noop()))
    }

    #[tokio::test]
    async fn pieces_begin_in_order_and_a_small_sync_waits_for_none() {
        let budget = BulkBudget::new();
        assert!(budget.take(1 << 30).await.is_none(), "the disk has nothing else to do");

        budget.run_small_sync(async {}).await;
        let under_way = [budget.take(1 << 30).await, budget.take(1 << 30).await];
        let [mut large, mut cancelled, mut small] =
            [1 << 30, 1, 1].map(|wanted| Box::pin(budget.take(wanted)));
        assert!(poll(&mut large).is_pending());
        assert!(poll(&mut cancelled).is_pending() && poll(&mut small).is_pending());
        assert!(poll(&mut Box::pin(budget.run_small_sync(async {}))).is_ready());

        drop(under_way);
        drop(cancelled);
        assert!(poll(&mut small).is_pending(), "it overtakes nobody");
        assert!(poll(&mut large).is_ready() && poll(&mut small).is_ready());
    }
}
