//! The real world: the operating system, tokio's multi-threaded runtime, and the object stores.
//!
//! [`TokioEnv`] is the `Env` of production. The package `ottla` has this crate as
//! `ottla_os`. The simulator shares only `bulk` and `transfer`, so only tests on a real
//! system cover the rest.
//!
//! # Invariants
//!
//! - The layers of the broker touch sockets, files, threads and clocks only through this crate.
//! - Syncs, long computations and the removal of files have threads of their own, so none of them
//!   waits for another. Each log directory has its own share, so a disk that hangs stops no other.
//! - Each file and folder is created by `private`, so other users of the machine cannot read it.
//! - Open files and connections each stay within their part of the process's descriptors.
//!
//! # The way through the files
//!
//! 1. This file builds the runtime, and the threads for long work. `urgent` keeps votes and
//!    heartbeats apart from clients.
//! 2. `disk` reads and writes the page cache, and `transfer` says what the kernel's answers mean.
//!    `files` bounds the open files, and `permits` the threads of one log directory. `blocking` and
//!    `spare_worker` keep a worker free while writes block. `bulk` keeps the device's queue short
//!    for small syncs.
//! 3. `net` opens sockets, with `resolver` for names. `halves` has the two directions of a
//!    connection, `tls` encrypts them, and `send` passes a file to a socket without a copy.
//! 4. `store` has the object stores of three clouds, and one in a directory.
//! 5. `sys` has all of Linux's own calls, and a portable substitute for each.
//!
//! # Example
//!
//! ```
//! # mod ottla { pub mod env { pub use {ottla_base::env::*, ottla_os as tokio}; } }
//! use ottla_base::env::Env;
//! use ottla_os::TokioEnv;
//!
//! let runtime = TokioEnv::runtime()?;
//! let env = TokioEnv::new(runtime.handle().clone());
//!
//! // Long work leaves the threads that serve connections.
//! let sum = runtime.block_on(env.offload(|| (1..=100).sum::<u32>()));
//! assert_eq!(sum, 5050);
//! # Ok::<(), std::io::Error>(())
//! ```

#![cfg_attr(not(test), deny(clippy::unwrap_used))]
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::future::Future;
use std::io;
use std::sync::{Arc, Mutex, OnceLock};

use ottla_base::env::erased::{AnyValue, AnyWork, downcast_result};
use ottla_base::env::store::{Store, StoreError, StoreOptions};
use ottla_base::env::{Env, Task};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::AbortHandle;

use self::clock::TokioClock;
use self::disk::{TokioDisk, TokioFile};
use self::embedded::EmbeddedTasks;
use self::halves::TokioWriter;
use self::net::TokioNet;
use self::spare_worker::SpareWorker;
use self::sys::{NATIVE, System};

mod blocking;
pub mod bulk;
mod calls;
pub mod clock;
pub mod disk;
pub mod embedded;
#[cfg(any(feature = "gssapi", all(test, target_env = "gnu")))]
mod exit_guard;
mod files;
pub mod halves;
#[cfg(feature = "gssapi")]
mod kerberos;
pub mod lock;
pub mod loggers;
pub mod net;
mod permits;
pub mod private;
mod resolver;
mod send;
mod spare_worker;
mod store;
pub mod sys;
mod tls;
pub mod transfer;
mod urgent;
mod usage;

#[cfg(not(unix))]
compile_error!("Ottla needs Linux, or for development another Unix. On Windows use WSL 2");

/// The most idle files that are kept open, if the limit of the process allows it.
const FILES_OPEN_MAX: usize = 8192;

/// The most threads for syncs, for reads from the device, and for calls that block. They end when idle. Each log
/// directory has a small share (`permits`), so that one that hangs leaves enough for the others.
const BLOCKING_THREADS_MAX: usize = 2048;

/// One pointer, because each log and each read has a clone.
#[derive(Clone)]
pub struct TokioEnv(Arc<Shared>);

struct Shared {
    runtime: Handle,
    /// Set if the runtime is ours. Otherwise its owner decides which threads there are.
    urgent: OnceLock<Handle>,
    conns_max: usize,
    cores: usize,
    work: WorkerThreads,
    peer_work: WorkerThreads,
    clock: TokioClock,
    net: TokioNet,
    disk: TokioDisk,
    /// Set where neither a panic nor the end of the node ends the process.
    embedded: Option<Arc<EmbeddedTasks>>,
}

impl TokioEnv {
    /// What a broker runs best on: a runtime with a worker for each core, and a spare one for a disk that hangs.
    pub fn with_new_runtime() -> io::Result<(Runtime, TokioEnv)> {
        let workers = TokioEnv::runtime()?.metrics().num_workers();
        let runtime = runtime_builder().worker_threads(workers + 1).build()?;
        let (handle, spare) = (runtime.handle().clone(), SpareWorker::hold(runtime.handle()));

        let descriptors = Descriptors::of(raise_open_files_limit());
        let env = TokioEnv::build(NATIVE, handle, descriptors, None, Some(spare));

        // The other half is for those who cannot ask the files for a descriptor, such as the store's client.
        let process_open_max = descriptors.files_max + descriptors.conns_max / 2;
        env.0.disk.files.process_open_max.get_or_init(|| process_open_max);

        let urgent = urgent::start(runtime.handle())?;
        env.0.urgent.get_or_init(|| urgent);
        Ok((runtime, env))
    }

    /// A runtime for [`TokioEnv::new`].
    pub fn runtime() -> io::Result<Runtime> {
        let runtime = runtime_builder().build()?;
        match runtime.metrics().num_workers() {
            // One must be free while another one waits for the disk.
            1 => runtime_builder().worker_threads(2).build(),
            _ => Ok(runtime),
        }
    }

    /// Creates the environment, and raises the limit of open files as far as the system allows.
    pub fn new(runtime: Handle) -> TokioEnv {
        TokioEnv::with_descriptors(runtime, Descriptors::of(raise_open_files_limit()))
    }

    pub fn with_descriptors(runtime: Handle, descriptors: Descriptors) -> TokioEnv {
        TokioEnv::build(NATIVE, runtime, descriptors, None, None)
    }

    /// For tests, on Linux, of the calls that other systems use.
    pub fn portable(runtime: Handle) -> TokioEnv {
        TokioEnv::build(&sys::portable::Portable, runtime, Descriptors::of(1024), None, None)
    }

    fn build(
        system: &'static dyn System,
        runtime: Handle,
        descriptors: Descriptors,
        embedded: Option<Arc<EmbeddedTasks>>,
        spare: Option<SpareWorker>,
    ) -> TokioEnv {
        let Descriptors { files_max, conns_max } = descriptors;
        let workers = runtime.metrics().num_workers() - usize::from(spare.is_some());
        let disk = TokioDisk::on_system(system, runtime.clone(), files_max);
        if let Some(spare) = spare {
            disk.blocking_calls().spare.get_or_init(|| spare);
        }
        TokioEnv(Arc::new(Shared {
            urgent: OnceLock::new(),
            conns_max,
            cores: workers,
            work: WorkerThreads::new("ottla-work", workers),
            peer_work: WorkerThreads::new("ottla-request", BLOCKING_THREADS_MAX),
            clock: TokioClock::start(),
            net: TokioNet::lending_to(Arc::downgrade(&disk.files)),
            disk,
            runtime,
            embedded,
        }))
    }
}

fn runtime_builder() -> Builder {
    let mut builder = Builder::new_multi_thread();
    builder.max_blocking_threads(BLOCKING_THREADS_MAX).thread_name("ottla").enable_all();
    builder
}

/// How the descriptors of the process are divided between files and connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Descriptors {
    pub files_max: usize,
    pub conns_max: usize,
}

impl Descriptors {
    /// A quarter, and no more than 64, is for the process itself: listeners, locks, directories that are
    /// listed or synced. Half of the rest is for files, as far as they can use it; connections get the
    /// rest.
    pub fn of(limit: usize) -> Descriptors {
        let rest = limit - (limit / 4).min(64);
        let files_max = FILES_OPEN_MAX.min(rest / 2);
        Descriptors { files_max, conns_max: rest - files_max }
    }
}

impl Env for TokioEnv {
    type Clock = TokioClock;
    type Net = TokioNet;
    type Disk = TokioDisk;
    type Task = TokioTask;

    fn clock(&self) -> &TokioClock {
        &self.0.clock
    }

    fn net(&self) -> &TokioNet {
        &self.0.net
    }

    fn disk(&self) -> &TokioDisk {
        &self.0.disk
    }

    #[cfg(feature = "gssapi")]
    fn kerberos(&self) -> Option<ottla_base::env::kerberos::Library> {
        Some(ottla_base::env::kerberos::Library(&kerberos::SystemKerberos))
    }

    fn loggers(&self) -> Option<&dyn ottla_base::env::loggers::Loggers> {
        loggers::installed()
    }

    fn usage(&self) -> Option<ottla_base::env::usage::Usage> {
        Some(usage::measure(&self.0.runtime, self.0.disk.blocking_calls().spare.get()))
    }

    fn store(&self, options: &StoreOptions) -> Result<Arc<dyn Store>, StoreError> {
        store::open(&self.0.runtime, options)
    }

    fn conns_max(&self) -> usize {
        self.0.conns_max
    }

    fn random_u64(&self) -> u64 {
        rand::random()
    }

    fn spawn(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> TokioTask {
        TokioTask(match &self.0.embedded {
            Some(tasks) => tasks.spawn(&self.0.runtime, name, Box::pin(task)),
            None => self.0.runtime.spawn(task).abort_handle(),
        })
    }

    fn spawn_urgent(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> TokioTask {
        match self.0.urgent.get() {
            Some(urgent) => TokioTask(urgent.spawn(task).abort_handle()),
            None => self.spawn(name, task),
        }
    }

    fn offload<R: Send + 'static>(
        &self,
        work: impl FnOnce() -> R + Send + 'static,
    ) -> impl Future<Output = R> + Send {
        offload(self.0.work.threads(), with_timers(self.0.runtime.clone(), work))
    }

    fn offload_for_peer<R: Send + 'static>(
        &self,
        work: impl FnOnce() -> R + Send + 'static,
    ) -> impl Future<Output = R> + Send {
        offload(self.0.peer_work.threads(), with_timers(self.0.runtime.clone(), work))
    }

    fn cores(&self) -> usize {
        self.0.cores
    }

    fn thread_time(&self) -> std::time::Duration {
        let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
        std::time::Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
    }

    /// Polls the sockets before it returns, unlike the default.
    fn yield_now(&self) -> impl Future<Output = ()> + Send {
        tokio::task::yield_now()
    }

    fn yield_core(&self) {
        std::thread::yield_now();
    }

    /// Without TLS there is no copy: the socket uses the pages of the cache.
    async fn send_file(
        &self,
        to: &mut TokioWriter,
        file: &TokioFile,
        at: u64,
        len: u64,
    ) -> io::Result<u64> {
        match to.plain_socket() {
            Some(socket) => send::send(socket, file, at, len).await,
            // Boxed, so that a connection without TLS is no larger for it.
            None => Box::pin(send::send_encrypted(to, file, at, len)).await,
        }
    }

    fn expect_more(&self, to: &mut TokioWriter, more: bool) {
        to.set_cork(self.0.disk.system(), more);
    }
}

/// A few threads for long work, with a lower priority than the threads that serve connections. If all are
/// busy, more work is queued.
struct WorkerThreads {
    handle: Handle,
    runtime: Mutex<Option<Runtime>>,
}

/// With this priority they get a third of a core that another thread also needs.
const NICENESS: i32 = 5;

impl WorkerThreads {
    fn new(name: &str, count: usize) -> WorkerThreads {
        // This runtime runs no tasks. Only its thread pool is used, whose threads start when they are
        // needed.
        let threads = Builder::new_current_thread()
            .max_blocking_threads(count)
            .thread_name(name)
            .on_thread_start(|| {
                NATIVE.lower_thread_priority(NICENESS);
                blocking::allow_on_this_thread();
            })
            .build();
        let runtime = threads.expect("a runtime without a driver asks nothing of the system");
        WorkerThreads { handle: runtime.handle().clone(), runtime: Mutex::new(Some(runtime)) }
    }

    fn threads(&self) -> &Handle {
        &self.handle
    }

    /// Waits for the work that has begun, and for the threads. Later work never runs.
    fn join(&self) {
        drop(self.take_runtime());
    }

    fn take_runtime(&self) -> Option<Runtime> {
        self.runtime.lock().expect("nothing panics while it holds the runtime").take()
    }
}

impl Drop for WorkerThreads {
    /// The last reference may be dropped inside a task, which must not wait for the threads to end.
    fn drop(&mut self) {
        self.take_runtime().into_iter().for_each(Runtime::shutdown_background);
    }
}

#[derive(Debug)]
pub struct TokioTask(AbortHandle);

impl Task for TokioTask {
    fn abort(&self) {
        self.0.abort();
    }
}

/// A future that is polled on another thread may want a timer.
fn with_timers<R>(timers: Handle, work: impl FnOnce() -> R) -> impl FnOnce() -> R {
    move || {
        let _entered = timers.enter();
        work()
    }
}

/// Starts at once; the future only waits for the result.
fn offload<R: Send + 'static>(
    threads: &Handle,
    work: impl FnOnce() -> R + Send + 'static,
) -> impl Future<Output = R> + Send {
    // Boxed, so that tokio's code for a task is generated once, and not for each kind of work.
    let work: AnyWork = Box::new(move || Box::new(work()));
    downcast_result(offload_any(threads, work))
}

fn offload_any(threads: &Handle, work: AnyWork) -> impl Future<Output = AnyValue> + Send + use<> {
    let running = threads.spawn_blocking(work);
    async move {
        match running.await {
            Ok(result) => result,
            Err(stopped) => match stopped.try_into_panic() {
                Ok(panic) => std::panic::resume_unwind(panic),
                // The runtime shuts down, and drops this task with it.
                Err(_) => std::future::pending().await,
            },
        }
    }
}

fn raise_open_files_limit() -> usize {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let mut limit = getrlimit(Resource::Nofile);
    let now = limit.current;
    limit.current = [limit.maximum, NATIVE.open_files_max()].into_iter().flatten().min();
    let reached = if setrlimit(Resource::Nofile, limit).is_ok() { limit.current } else { now };
    // No limit is also a limit: the cache's own maximum counts then.
    reached.map_or(usize::MAX, |files| usize::try_from(files).unwrap_or(usize::MAX))
}

#[cfg(test)]
mod tests {
    use std::io::IoSlice;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::{Barrier, Mutex, mpsc};
    use std::time::Duration;

    use ottla_base::env::disk::{Disk, File, Open};

    use super::*;

    #[tokio::test]
    async fn long_work_holds_up_no_sync_and_takes_no_more_than_the_cores() {
        let env = TokioEnv::new(Handle::current());
        let dir = tempfile::tempdir().unwrap();
        let file = env.disk().open(&dir.path().join("log"), Open::New).unwrap();
        file.write_at(0, &[IoSlice::new(b"x")]).unwrap();
        let running = Arc::new(AtomicUsize::new(0));
        let (closed, gate) = mpsc::channel::<()>();
        let gate = Arc::new(Mutex::new(gate));
        let works = (0..2 * BLOCKING_THREADS_MAX).map(|_| {
            let (gate, running) = (gate.clone(), running.clone());
            env.offload(move || {
                running.fetch_add(1, Ordering::SeqCst);
                gate.lock().unwrap().recv().unwrap_err();
            })
        });
        let works: Vec<_> = works.collect();
        tokio::time::timeout(Duration::from_secs(20), file.sync()).await.expect("waits").unwrap();
        assert!(running.load(Ordering::SeqCst) <= 1, "this runtime has one worker");
        drop(closed);
        for work in works {
            work.await;
        }
        assert_eq!(running.load(Ordering::SeqCst), 2 * BLOCKING_THREADS_MAX);
    }

    #[test]
    fn files_and_connections_share_the_limit_and_leave_some() {
        for (limit, files_max, conns_max) in
            [(64, 24, 24), (1024, 480, 480), (1 << 20, 8192, (1 << 20) - 64 - 8192)]
        {
            assert_eq!(Descriptors::of(limit), Descriptors { files_max, conns_max }, "{limit}");
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 3)]
    async fn long_work_uses_all_cores() {
        let env = TokioEnv::new(Handle::current());
        let meet = Arc::new(Barrier::new(3));
        let works = (0..3).map(|_| {
            let meet = meet.clone();
            env.offload(move || {
                meet.wait();
            })
        });
        for work in works.collect::<Vec<_>>() {
            work.await;
        }
    }
}
