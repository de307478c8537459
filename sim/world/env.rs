//! One process's world: the simulated clock, network, disk, chance and tasks behind `Env`.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use madsim::runtime::NodeHandle;
use madsim::task::AbortHandle;
use ottla_base::env::counter::Counter;
use ottla_base::env::store::{Store, StoreError, StoreOptions};
use ottla_base::env::{Env, Task, probe};
use ottla_base::limits::bound::{Bound, Branch};
use tokio::sync::oneshot;

use crate::clock::SimClock;
use crate::disk::SimDisk;
use crate::first_values::FirstValues;
use crate::lateness::Lateness;
use crate::net::SimNet;
use crate::prng::Prng;
use crate::scheduler::Scheduler;
use crate::store::SimStore;

/// How long offloaded work waits for a thread, and its result for the event loop.
const OFFLOAD: std::ops::Range<Duration> = Duration::from_micros(10)..Duration::from_micros(500);

const CORES_BY_DEFAULT: usize = 5;

/// How often stalled work looks whether it may end.
const STALL_CHECK: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub struct SimEnv {
    process: Arc<Process>,
    /// By transactional id. Others begin at 0.
    first_epochs: Arc<BTreeMap<String, i16>>,
    first_values: Arc<FirstValues>,
    first_release: Option<&'static str>,
    bounds: Arc<BTreeMap<Bound, usize>>,
    slow_threads: SlowThreads,
    cores: Option<usize>,
}

#[derive(Clone, Copy, Default)]
struct SlowThreads {
    delay_max: Duration,
    until: Duration,
}

/// What a process is given when it starts.
pub struct Process {
    pub scheduler: Scheduler,
    pub clock: SimClock,
    pub net: SimNet,
    pub disk: SimDisk,
    /// With the number of this host.
    pub store: (SimStore, usize),
    pub handle: NodeHandle,
    pub stop_requested: Mutex<Option<oneshot::Receiver<()>>>,
    pub prng: Mutex<Prng>,
    pub tasks: Tasks,
    pub threads_stalled_until: Arc<Mutex<Duration>>,
    pub lateness: Lateness,
    /// Whether the process has said that it serves.
    pub serving: Arc<AtomicBool>,
    pub on_probe: Box<dyn Fn(probe::Event) + Send + Sync>,
    pub on_branch: Box<dyn Fn(Branch) + Send + Sync>,
}

/// How many tasks of each name a process runs.
#[derive(Clone, Default)]
pub struct Tasks(Arc<Mutex<BTreeMap<&'static str, usize>>>);

/// A task that runs; counted until dropped.
struct RunningTask {
    tasks: Tasks,
    name: &'static str,
}

impl Tasks {
    fn begin(&self, name: &'static str) -> RunningTask {
        *self.0.lock().unwrap().entry(name).or_default() += 1;
        RunningTask { tasks: self.clone(), name }
    }

    pub fn counts(&self) -> BTreeMap<&'static str, usize> {
        self.0.lock().unwrap().clone()
    }
}

impl Drop for RunningTask {
    fn drop(&mut self) {
        // Tasks are dropped while a failed run unwinds.
        let mut counts = self.tasks.0.lock().unwrap_or_else(PoisonError::into_inner);
        *counts.entry(self.name).or_default() -= 1;
    }
}

impl SimEnv {
    pub fn new(process: Process) -> SimEnv {
        SimEnv {
            process: Arc::new(process),
            first_epochs: Arc::default(),
            first_values: Arc::default(),
            first_release: None,
            bounds: Arc::default(),
            slow_threads: SlowThreads::default(),
            cores: None,
        }
    }

    pub fn with_bounds(self, bounds: BTreeMap<Bound, usize>) -> SimEnv {
        SimEnv { bounds: Arc::new(bounds), ..self }
    }

    pub fn with_cores(self, cores: Option<usize>) -> SimEnv {
        SimEnv { cores, ..self }
    }

    pub fn with_slow_threads(self, delay_max: Duration, until: Duration) -> SimEnv {
        SimEnv { slow_threads: SlowThreads { delay_max, until }, ..self }
    }

    pub fn with_first_release(self, first_release: Option<&'static str>) -> SimEnv {
        SimEnv { first_release, ..self }
    }

    pub fn with_first_values(self, first_values: FirstValues) -> SimEnv {
        SimEnv { first_values: Arc::new(first_values), ..self }
    }

    pub fn with_first_epochs(self, first_epochs: BTreeMap<String, i16>) -> SimEnv {
        SimEnv { first_epochs: Arc::new(first_epochs), ..self }
    }

    /// Ready when the process is asked to end.
    pub fn stop_requested(&self) -> impl Future<Output = ()> + Send + use<> {
        let asked = self.process.stop_requested.lock().unwrap().take();
        async move {
            let asked = asked.expect("one program listens");
            if asked.await.is_err() {
                // The process was killed, and drops this with it.
                std::future::pending().await
            }
        }
    }

    /// The process serves from now on.
    pub fn set_serving(&self) {
        self.process.serving.store(true, Ordering::Relaxed);
    }

    pub fn scheduler(&self) -> &Scheduler {
        &self.process.scheduler
    }
}

impl Env for SimEnv {
    type Clock = SimClock;
    type Net = SimNet;
    type Disk = SimDisk;
    type Task = SimTask;

    fn clock(&self) -> &SimClock {
        &self.process.clock
    }

    fn net(&self) -> &SimNet {
        &self.process.net
    }

    fn disk(&self) -> &SimDisk {
        &self.process.disk
    }

    fn random_u64(&self) -> u64 {
        self.process.prng.lock().unwrap().next_u64()
    }

    fn store(&self, options: &StoreOptions) -> Result<Arc<dyn Store>, StoreError> {
        let (store, host) = &self.process.store;
        Ok(store.client(*host, &options.url))
    }

    fn first_release(&self) -> Option<&str> {
        self.first_release
    }

    fn first_value(&self, counter: Counter<'_>) -> i64 {
        self.first_values.of(counter)
    }

    fn first_producer_epoch(&self, transactional_id: &str) -> i16 {
        self.first_epochs.get(transactional_id).copied().unwrap_or(0)
    }

    fn bound(&self, bound: Bound) -> usize {
        self.bounds.get(&bound).map_or(bound.in_production(), |value| *value.max(&1))
    }

    fn cores(&self) -> usize {
        self.cores.unwrap_or(CORES_BY_DEFAULT).max(1)
    }

    fn on_branch(&self, branch: Branch) {
        (self.process.on_branch)(branch);
    }

    fn spawn(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> SimTask {
        // Each wrapper around a future would double its size.
        let (counted, task) = (self.process.tasks.begin(name), Box::pin(task));
        let task = Box::pin(self.process.lateness.applied_to(self.scheduler(), name, task));
        let task = self.process.disk.clone().run_writer(task);
        let task = async move {
            task.await;
            drop(counted);
        };
        SimTask(self.process.handle.spawn(task).abort_handle())
    }

    /// Starts at once on a task of its own, and continues when nobody waits for the result, like
    /// the thread that it stands for.
    fn offload<R: Send + 'static>(
        &self,
        work: impl FnOnce() -> R + Send + 'static,
    ) -> impl Future<Output = R> + Send {
        let mut prng = self.process.prng.lock().unwrap();
        let before = prng.duration(OFFLOAD);
        let mut after = prng.duration(OFFLOAD);
        let SlowThreads { delay_max, until } = self.slow_threads;
        if !delay_max.is_zero() && self.scheduler().now() < until {
            after += prng.log_duration(OFFLOAD.end..delay_max);
        }
        drop(prng);
        let (scheduler, (sender, result)) = (self.scheduler().clone(), oneshot::channel());
        let stalled_until = self.process.threads_stalled_until.clone();
        self.process.handle.spawn(async move {
            scheduler.sleep(before).await;
            let done = work();
            scheduler.sleep(after).await;
            while scheduler.now() < *stalled_until.lock().unwrap() {
                scheduler.sleep(STALL_CHECK).await;
            }
            // Nobody waits when the task that offloaded was aborted.
            let _ = sender.send(done);
        });
        async move {
            match result.await {
                Ok(result) => result,
                // The process was killed, and drops this task with it.
                Err(_) => std::future::pending().await,
            }
        }
    }

    fn probe(&self, event: impl FnOnce() -> probe::Event) {
        (self.process.on_probe)(event());
    }
}

pub struct SimTask(AbortHandle);

impl Task for SimTask {
    fn abort(&self) {
        self.0.abort();
    }
}
