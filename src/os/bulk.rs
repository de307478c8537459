//! The budget of one log directory for bulk work: cold reads, large writes and removals.
//!
//! Small syncs never wait here. While they come, bulk work goes to the device in pieces, so that
//! they find its queue short. `rule` decides how many bytes may be under way. The pieces begin in
//! the order of their requests, and a task asks again for each, so none starves. A wait ends when
//! the pieces before it end, or have hung for a second.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ottla_base::types::Instant;
use tokio::runtime::Handle;
use tokio::sync::Notify;

use self::rule::{Admission, BulkRule, SmallSync};

mod rule;

/// The time of a budget. The simulator gives it that of its world.
pub trait BudgetClock: Send + Sync + 'static {
    fn now(&self) -> Instant;

    fn sleep(&self, time: Duration) -> Pin<Box<dyn Future<Output = ()> + Send>>;
}

pub struct BulkBudget {
    clock: Box<dyn BudgetClock>,
    rule: Mutex<BulkRule>,
    /// The tasks that wait for a piece. The lock is fair, and its holder is the next to begin.
    queue: tokio::sync::Mutex<()>,
    /// A piece or a small sync has ended.
    changed: Notify,
}

/// Bytes that may be under way until this is dropped.
pub struct Piece {
    budget: Arc<BulkBudget>,
    bytes: u64,
}

struct RuntimeClock {
    origin: std::time::Instant,
    runtime: Handle,
}

impl BulkBudget {
    pub(super) fn new(runtime: &Handle) -> Arc<BulkBudget> {
        let clock = RuntimeClock { origin: std::time::Instant::now(), runtime: runtime.clone() };
        BulkBudget::with_clock(clock)
    }

    pub fn with_clock(clock: impl BudgetClock) -> Arc<BulkBudget> {
        Arc::new(BulkBudget {
            clock: Box::new(clock),
            rule: Mutex::new(BulkRule::new()),
            queue: tokio::sync::Mutex::default(),
            changed: Notify::new(),
        })
    }

    pub fn is_in_force(&self) -> bool {
        self.rule().is_in_force(self.clock.now())
    }

    /// Runs a small sync, which puts the budget in force, and whose time sets the limit.
    pub async fn run_small_sync<R>(&self, sync: impl Future<Output = R>) -> R {
        let begun = self.clock.now();
        let beside = self.rule().under_way();
        let synced = sync.await;

        self.rule().on_small_sync(SmallSync { begun, ended: self.clock.now(), beside });
        self.changed.notify_one();
        synced
    }

    /// Waits until some of `wanted` bytes may begin. `None` if all may: the budget is not in force,
    /// or the pieces that fill it hang.
    pub async fn take(self: &Arc<Self>, wanted: u64) -> Option<Piece> {
        if !self.is_in_force() {
            return None;
        }

        let _first = self.queue.lock().await;
        loop {
            let now = self.clock.now();
            let admission = self.rule().admit(wanted, now);
            let deadline = match admission {
                Admission::Piece(bytes) => return Some(Piece { budget: self.clone(), bytes }),
                Admission::Unlimited => return None,
                Admission::WaitUntil(deadline) => deadline,
            };

            tokio::select! {
                biased;
                () = self.changed.notified() => {}
                () = self.clock.sleep(deadline.since(now)) => {}
            }
        }
    }

    pub fn pause_after_freeing(&self, bytes: u64) -> Duration {
        self.rule().pause_after_freeing(bytes, self.clock.now())
    }

    fn rule(&self) -> MutexGuard<'_, BulkRule> {
        self.rule.lock().expect("nothing panics while it holds the rule")
    }
}

impl Piece {
    pub fn bytes(&self) -> u64 {
        self.bytes
    }
}

impl Drop for Piece {
    fn drop(&mut self) {
        self.budget.rule().on_piece_ended(self.bytes, self.budget.clock.now());
        self.budget.changed.notify_one();
    }
}

impl BudgetClock for RuntimeClock {
    fn now(&self) -> Instant {
        Instant(self.origin.elapsed())
    }

    fn sleep(&self, time: Duration) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        // A read may be polled on a thread that has no timers of its own.
        let _entered = self.runtime.enter();
        Box::pin(tokio::time::sleep(time))
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Poll, Waker};

    use super::*;

    /// No piece hangs by this clock.
    struct StoppedClock;

    impl BudgetClock for StoppedClock {
        fn now(&self) -> Instant {
            Instant(Duration::ZERO)
        }

        fn sleep(&self, _: Duration) -> Pin<Box<dyn Future<Output = ()> + Send>> {
            Box::pin(std::future::pending())
        }
    }

    fn poll<F: Future>(future: &mut Pin<Box<F>>) -> Poll<F::Output> {
        future.as_mut().poll(&mut Context::from_waker(Waker::noop()))
    }

    #[tokio::test]
    async fn pieces_begin_in_order_and_a_small_sync_waits_for_none() {
        let budget = BulkBudget::with_clock(StoppedClock);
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

    #[tokio::test]
    async fn the_wait_behind_pieces_that_hang_ends() {
        let budget = BulkBudget::new(&Handle::current());
        budget.run_small_sync(async {}).await;
        let _hanging = [budget.take(1 << 30).await, budget.take(1 << 30).await];

        let waiting = async { tokio::join!(budget.take(1 << 30), budget.take(1 << 30)) };
        let ended = tokio::time::timeout(Duration::from_secs(60), waiting).await;
        assert!(matches!(ended, Ok((None, None))));
    }
}
