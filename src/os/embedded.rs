//! The runtime of a node that shares its process with another program.
//!
//! The binary relies on its process: the exit ends all threads, and a panic ends the process. This does both for
//! one node, and leaves the limits of the process as they are.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, PoisonError, RwLock};
use std::task::Poll;

use rustix::process::{Resource, getrlimit};
use tokio::runtime::{Handle, Runtime};
use tokio::sync::watch;
use tokio::task::AbortHandle;

use super::sys::NATIVE;
use super::{Descriptors, TokioEnv, runtime_builder};

/// A node keeps this fraction of the descriptors of the process for its files: other nodes need some, too.
const FILES_SHARE: usize = 16;
const FILES_MIN: usize = 24;

/// Dropping it ends all tasks, and waits for all threads. That must not happen inside a runtime.
pub struct EmbeddedRuntime {
    runtime: Option<Runtime>,
    env: TokioEnv,
    tasks: Arc<EmbeddedTasks>,
}

#[derive(Default)]
pub(super) struct EmbeddedTasks {
    /// The name of the first task that panicked.
    panics: watch::Sender<Option<&'static str>>,
    /// Each poll of a task holds this lock for reading.
    are_halted: RwLock<bool>,
}

impl EmbeddedTasks {
    pub fn spawn(
        self: &Arc<Self>,
        runtime: &Handle,
        name: &'static str,
        mut task: Pin<Box<dyn Future<Output = ()> + Send>>,
    ) -> AbortHandle {
        let tasks = self.clone();
        let running = runtime.spawn(poll_fn(move |context| match tasks.are_halted.try_read() {
            Ok(are_halted) if !*are_halted => task.as_mut().poll(context),
            // Only `halt` writes, and the runtime drops all tasks after it.
            _ => Poll::Pending,
        }));

        let handle = running.abort_handle();
        let panics = self.panics.clone();
        runtime.spawn(async move {
            if running.await.is_err_and(|error| error.is_panic()) {
                panics.send_modify(|first| *first = first.or(Some(name)));
            }
        });
        handle
    }

    /// Waits for the polls that have begun, and allows no further one.
    fn halt(&self) {
        *self.are_halted.write().unwrap_or_else(PoisonError::into_inner) = true;
    }
}

impl EmbeddedRuntime {
    pub fn new(worker_threads: usize) -> io::Result<EmbeddedRuntime> {
        let runtime = runtime_builder().worker_threads(worker_threads).build()?;
        let limit = getrlimit(Resource::Nofile).current.and_then(|it| usize::try_from(it).ok());
        let limit = limit.unwrap_or(usize::MAX);
        let mut descriptors = Descriptors::of(limit);
        descriptors.files_max = descriptors.files_max.min((limit / FILES_SHARE).max(FILES_MIN));
        let tasks = Arc::<EmbeddedTasks>::default();
        let env = TokioEnv::build(
            NATIVE,
            runtime.handle().clone(),
            descriptors,
            Some(tasks.clone()),
            None,
        );
        Ok(EmbeddedRuntime { runtime: Some(runtime), env, tasks })
    }

    pub fn env(&self) -> TokioEnv {
        self.env.clone()
    }

    pub fn handle(&self) -> &Handle {
        &self.env.0.runtime
    }

    /// Waits until a task panics, and returns its name.
    pub async fn panicked(&self) -> &'static str {
        let mut panics = self.tasks.panics.subscribe();
        let task = panics.wait_for(Option::is_some).await.expect("the sender is here");
        task.expect("it was waited for")
    }
}

impl Drop for EmbeddedRuntime {
    fn drop(&mut self) {
        // Long work may poll a timer, which panics once the runtime is gone.
        self.env.0.peer_work.join();
        self.env.0.work.join();

        // So may a task that is in a call to the disk. It has handed its worker over, and tokio
        // does not wait for it before it stops the timers.
        self.tasks.halt();
        drop(self.runtime.take());

        // The tasks that were just dropped have closed files there.
        self.env.0.disk.join_threads();
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::sync::mpsc;
    use std::time::Duration;

    use ottla_base::env::{Env, Task};

    use super::*;

    #[test]
    fn a_task_that_panics_is_reported_and_one_that_is_aborted_is_not() {
        let runtime = EmbeddedRuntime::new(1).unwrap();
        runtime.env().spawn("aborted", pending()).abort();
        runtime.env().spawn("broken", async { panic!("on purpose") });
        assert_eq!(runtime.handle().block_on(runtime.panicked()), "broken");
    }

    #[test]
    fn a_task_that_blocks_during_the_drop_may_still_use_a_timer() {
        let runtime = EmbeddedRuntime::new(2).unwrap();
        let (step, steps) = mpsc::channel();
        runtime.env().spawn("blocked", async move {
            tokio::task::block_in_place(|| {
                step.send("blocked").unwrap();
                std::thread::sleep(Duration::from_millis(300));
            });

            tokio::select! {
                biased;
                () = tokio::time::sleep(Duration::from_secs(3600)) => {}
                () = async {} => step.send("has polled a timer").unwrap(),
            }
        });

        assert_eq!(steps.recv(), Ok("blocked"));
        drop(runtime);
        assert_eq!(steps.recv(), Ok("has polled a timer"));
    }

    #[test]
    fn the_drop_waits_for_long_work() {
        let runtime = EmbeddedRuntime::new(1).unwrap();
        let (env, held) = (runtime.env(), Arc::new(()));
        let ((begun, has_begun), holding) = (mpsc::channel(), held.clone());
        drop(env.offload(move || {
            begun.send(()).unwrap();
            std::thread::sleep(Duration::from_millis(50));
            drop(holding);
        }));
        has_begun.recv().unwrap();
        drop(runtime);
        assert_eq!(Arc::strong_count(&held), 1);
    }
}
