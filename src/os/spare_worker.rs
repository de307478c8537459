//! One more worker than there are cores, which sleeps until the disk blocks the others (`blocking`).
//!
//! It sleeps inside a task, so tokio takes it for busy and never wakes it. Once released it stays awake: only in a new
//! runtime is a worker known to have no other tasks.

use std::sync::{OnceLock, mpsc};
use std::time::{Duration, Instant};

use tokio::runtime::Handle;

pub(super) struct SpareWorker {
    wake: WakeOnDrop,
    since: Instant,
    slept: OnceLock<Duration>,
}

struct WakeOnDrop(mpsc::Sender<()>);

impl SpareWorker {
    pub fn hold(runtime: &Handle) -> SpareWorker {
        let metrics = runtime.metrics();
        assert!(metrics.num_workers() > 1 && metrics.num_alive_tasks() == 0, "it holds up no task");
        let ((wake, woken), (asleep, is_asleep)) = (mpsc::channel(), mpsc::channel());
        runtime.spawn(async move {
            let _ = (asleep.send(()), woken.recv());
        });
        is_asleep.recv().expect("the runtime runs");
        // A runtime that ends drops its tasks, and then waits for its workers.
        let at_shutdown = WakeOnDrop(wake.clone());
        runtime.spawn(async move {
            std::future::pending::<()>().await;
            drop(at_shutdown);
        });
        SpareWorker { wake: WakeOnDrop(wake), since: Instant::now(), slept: OnceLock::new() }
    }

    pub fn release(&self) {
        if self.slept.set(self.since.elapsed()).is_ok() {
            let _ = self.wake.0.send(());
        }
    }

    /// tokio counts the sleep as work when it has ended.
    pub fn ended_sleep(&self) -> Duration {
        self.slept.get().copied().unwrap_or_default()
    }
}

impl Drop for WakeOnDrop {
    fn drop(&mut self) {
        let _ = self.0.send(());
    }
}
