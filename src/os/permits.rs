//! The share of one log directory in the threads that wait for devices.

use std::sync::Arc;

use ottla_base::env::disk::SleepingCalls;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use super::bulk::BulkBudget;
use super::calls::Calls;
use super::offload;

const THREADS_MAX: usize = 32;

/// Each kind of call has its own, so that the sync of a file waits for no slower kind.
pub(super) struct Permits {
    pub reads: Threads,
    /// For the pieces of large writes, which must go on while reads hang.
    pub write_outs: Threads,
    pub syncs: Threads,
    pub file_system: Threads,
    /// These run on the caller's thread, and need no permit.
    pub blocking: Calls,
    pub bulk: Arc<BulkBudget>,
}

pub(super) struct Threads {
    runtime: Handle,
    free: Arc<Semaphore>,
    calls: Arc<Calls>,
}

impl Permits {
    /// Each call holds one of `descriptors`.
    pub fn new(runtime: &Handle, descriptors: usize) -> Permits {
        let threads = |count: usize| Threads {
            runtime: runtime.clone(),
            free: Arc::new(Semaphore::new(count.clamp(2, THREADS_MAX))),
            calls: Arc::new(Calls::new()),
        };
        Permits {
            reads: threads(descriptors / 2),
            write_outs: threads(descriptors / 8),
            syncs: threads(descriptors / 4),
            file_system: threads(4),
            blocking: Calls::new(),
            bulk: BulkBudget::new(runtime),
        }
    }

    pub fn sleeping_calls(&self) -> SleepingCalls {
        SleepingCalls::new(
            self.blocking.oldest_sleeping(),
            self.syncs.calls.oldest_sleeping().max(self.file_system.calls.oldest_sleeping()),
            self.reads.calls.oldest_sleeping().max(self.write_outs.calls.oldest_sleeping()),
        )
    }
}

impl Threads {
    /// The permit is held until `work` ends, also if nobody waits for it any more.
    pub async fn run<R: Send + 'static>(&self, work: impl FnOnce() -> R + Send + 'static) -> R {
        let permit = self.free.clone().acquire_owned().await.expect("it is never closed");
        let calls = self.calls.clone();
        offload(&self.runtime, move || {
            let _held = permit;
            calls.run(work)
        })
        .await
    }
}
