//! Cold reads and large writes go through the broker's own budget for bulk work.
//!
//! Simulated files are small, so each call asks for as much as it can get. Then two or three fill
//! the budget, and the others wait as they would on a busy volume.
//!
//! Nobody may starve, so no call begins before one that has waited longer (`BulkWorkInOrder`). A
//! call that waits for ever stops its client, which the checkers of progress notice.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ottla_base::types::Instant;
use ottla_os::bulk::{BudgetClock, BulkBudget, Piece};

use super::SimDisk;
use super::device::StalledCalls;
use crate::scheduler::Scheduler;

/// The panic that ends a run when a call overtakes another. The invariants are a higher layer.
pub struct Overtaken {
    pub evidence: String,
}

/// Of one process.
pub(super) struct BulkWork {
    pub budget: Arc<BulkBudget>,
    calls: Mutex<Calls>,
    /// Is held while a large file is removed. Those that wait get it in the order of their calls.
    pub removals: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Calls {
    /// Each has its number.
    waiting: BTreeSet<u64>,
    count: u64,
}

/// A call that waits for the budget. It may be cancelled there.
struct Waiting<'a> {
    work: &'a BulkWork,
    number: u64,
}

impl BulkWork {
    pub fn new(scheduler: Scheduler) -> Arc<BulkWork> {
        Arc::new(BulkWork {
            budget: BulkBudget::with_clock(scheduler),
            calls: Mutex::default(),
            removals: tokio::sync::Mutex::default(),
        })
    }

    fn calls(&self) -> MutexGuard<'_, Calls> {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn enter(&self) -> Waiting<'_> {
        let mut calls = self.calls();
        calls.count += 1;
        let number = calls.count;
        calls.waiting.insert(number);
        Waiting { work: self, number }
    }
}

impl BudgetClock for Scheduler {
    fn now(&self) -> Instant {
        Instant(Scheduler::now(self))
    }

    fn sleep(&self, time: Duration) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(Scheduler::sleep(self, time))
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.work.calls().waiting.remove(&self.number);
    }
}

impl SimDisk {
    /// Takes the time of one piece of a large write.
    pub(super) async fn wait_for_bulk(&self) -> io::Result<()> {
        let _piece = self.take_piece().await;
        self.wait_for_device(|latency| &latency.read_micros).await
    }

    /// Takes the time of one cold read. A read that hangs keeps its piece, as a real one does.
    pub(super) async fn wait_for_read(&self, path: &Path) -> io::Result<()> {
        let _piece = self.take_piece().await;
        self.wait_while_stalled(StalledCalls::Reads, path).await?;
        self.wait_for_device(|latency| &latency.read_micros).await
    }

    async fn take_piece(&self) -> Option<Piece> {
        let waiting = self.bulk.enter();
        let piece = self.bulk.budget.take(u64::MAX).await;

        let is_first = self.bulk.calls().waiting.first() == Some(&waiting.number);
        if piece.is_some() && !is_first {
            let node = &self.node.name;
            let evidence = format!("{node}: call {} began before an earlier one", waiting.number);
            std::panic::panic_any(Overtaken { evidence });
        }
        piece
    }
}
