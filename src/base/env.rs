//! The environment of the broker: clock, network, disk, random numbers and tasks.
//!
//! Production implements these traits in `ottla-os`. The simulator implements them in a simulated
//! world, and breaks every promise that is not listed here. No other code in `src/` uses the operating
//! system directly.

use std::future::{Future, poll_fn};
use std::io;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tokio::io::AsyncWriteExt;

use self::clock::Clock;
use self::disk::{Disk, File};
use self::net::{Conn, Net};
use crate::limits::bound::{Bound, Branch, Work};

pub mod clock;
pub mod counter;
pub mod disk;
pub mod erased;
pub mod kerberos;
pub mod loggers;
pub mod net;
pub mod nonblocking;
pub mod probe;
pub mod shards;
pub mod store;
pub mod usage;

pub type FileOf<E> = <<E as Env>::Disk as Disk>::File;
pub type ConnOf<E> = <<E as Env>::Net as Net>::Conn;
pub type ReaderOf<E> = <ConnOf<E> as Conn>::Reader;
pub type WriterOf<E> = <ConnOf<E> as Conn>::Writer;

/// The size of the buffer when a file is sent through memory.
const SEND_CHUNK_BYTES: u64 = 64 << 10;
const CORES_ASSUMED: usize = 5;

/// The environment of one node.
///
/// 1. A task runs until it ends, is aborted, or the process dies. Tasks may run in parallel, in
///    any order.
/// 2. `random_u64` is unpredictable in production and a function of the seed in a simulation.
/// 3. `offload` runs long work off the event loop and returns its result. As much runs at once as
///    there are cores; the rest waits. Syncs and reads never wait for it. A task may be polled there.
pub trait Env: Clone + Send + Sync + 'static {
    type Clock: Clock;
    type Net: Net;
    type Disk: Disk;
    type Task: Task;

    fn clock(&self) -> &Self::Clock;
    fn net(&self) -> &Self::Net;
    fn disk(&self) -> &Self::Disk;
    fn random_u64(&self) -> u64;

    /// The most connections that the process may have open. Files need the other descriptors.
    fn conns_max(&self) -> usize {
        usize::MAX
    }

    /// The producer epoch of a new transactional id, below `i16::MAX`. A simulation may begin near the last
    /// one, which a real producer reaches only after 32,766 transactions.
    fn first_producer_epoch(&self, _transactional_id: &str) -> i16 {
        0
    }

    /// The value at which a counter starts, or 0 for its usual start. All nodes of a cluster give
    /// the same answer, and that of an epoch fits an `i32`.
    fn first_value(&self, _counter: counter::Counter<'_>) -> i64 {
        0
    }

    /// The release of Kafka whose feature levels a new cluster begins with, if not the newest. A simulation also
    /// runs clusters that were formatted earlier.
    fn first_release(&self) -> Option<&str> {
        None
    }

    /// A simulation makes bounds small. Each stays the same while a node runs.
    fn bound(&self, bound: Bound) -> usize {
        bound.in_production()
    }

    /// One of `Bound::TIMES`.
    fn duration(&self, bound: Bound) -> Duration {
        Duration::from_millis(self.bound(bound) as u64)
    }

    /// Reports a rare branch to the simulator.
    fn on_branch(&self, _branch: Branch) {}

    /// The levels of the log, if a node may change them.
    fn loggers(&self) -> Option<&dyn loggers::Loggers> {
        None
    }

    /// The system's Kerberos, if this build has it.
    fn kerberos(&self) -> Option<kerberos::Library> {
        None
    }

    /// A client of this object store. Opening it makes no call.
    fn store(
        &self,
        _options: &store::StoreOptions,
    ) -> Result<Arc<dyn store::Store>, store::StoreError> {
        Err(store::StoreError::Unknown("this environment has no object store".to_owned()))
    }

    /// What the process has used, for metrics. It may block for a moment.
    fn usage(&self) -> Option<usage::Usage> {
        None
    }

    /// Starts a task. Dropping the handle leaves it running.
    fn spawn(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> Self::Task;

    /// As `spawn`, for votes and heartbeats, and for what they wait for. Such a task does not wait
    /// for its turn among those of clients.
    fn spawn_urgent(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> Self::Task {
        self.spawn(name, task)
    }

    /// Runs long work on another thread: decompression, many file creations, removals. The work runs even
    /// if nobody waits for the result.
    fn offload<R: Send + 'static>(
        &self,
        work: impl FnOnce() -> R + Send + 'static,
    ) -> impl Future<Output = R> + Send;

    /// As `offload`, for work that a peer causes. It neither waits for other work nor holds any up, so the caller
    /// bounds how much of it runs at once.
    fn offload_for_peer<R: Send + 'static>(
        &self,
        work: impl FnOnce() -> R + Send + 'static,
    ) -> impl Future<Output = R> + Send {
        self.offload(work)
    }

    /// The CPU time that this thread has used. Unlike the clock, it stands still while the thread waits.
    fn thread_time(&self) -> Duration {
        Duration::ZERO
    }

    /// How many threads can run at once.
    fn cores(&self) -> usize {
        CORES_ASSUMED
    }

    /// Lets other tasks run first, if some are ready. There is no guarantee for any particular one.
    fn yield_now(&self) -> impl Future<Output = ()> + Send {
        yield_once()
    }

    /// For offloaded work that nobody hurries for: lets a thread that waits for this core run now. The
    /// system would let it wait for milliseconds.
    fn yield_core(&self) {}

    /// Sends some of the `len` bytes of `file` at `at` to `to`, and returns how many: at least one, or the
    /// error `UnexpectedEof`. While the peer does not read, this uses no memory except the buffer of `to`.
    fn send_file(
        &self,
        to: &mut WriterOf<Self>,
        file: &FileOf<Self>,
        at: u64,
        len: u64,
    ) -> impl Future<Output = io::Result<u64>> + Send {
        async move {
            // Sends the buffered bytes before more are read.
            to.flush().await?;
            let chunk = file.read_at(at, len.min(SEND_CHUNK_BYTES) as u32).await?;
            if chunk.is_empty() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            Ok(to.write(&chunk).await? as u64)
        }
    }

    /// Tells the socket whether `more` bytes follow soon. If so, it waits with small packets, so that a
    /// response in several parts is sent in large packets.
    fn expect_more(&self, _to: &mut WriterOf<Self>, _more: bool) {}

    /// Reports an event to the simulator. In production the event is not made.
    #[inline(always)]
    fn probe(&self, _event: impl FnOnce() -> probe::Event) {}
}

/// The branches that a simulation counts.
pub trait Branches: Env {
    /// Whether a step with this amount has no room for more.
    fn reaches(&self, bound: Bound, amount: usize) -> bool {
        self.note_amount(bound, amount);
        amount >= self.bound(bound)
    }

    /// For a step that has kept to its bound by itself.
    fn note_amount(&self, bound: Bound, amount: usize) {
        if amount >= self.bound(bound) {
            self.on_branch(Branch::Reached(bound));
        }
    }

    /// How much of the wanted amount one step takes.
    fn fit(&self, bound: Bound, wanted: usize) -> usize {
        if self.reaches(bound, wanted) { self.bound(bound) } else { wanted }
    }

    fn on_interrupted(&self, work: Work) {
        self.on_branch(Branch::Interrupted(work));
    }
}

impl<E: Env> Branches for E {}

/// Returns at its second poll. Unlike a runtime's own yield, it works on any thread.
pub fn yield_once() -> impl Future<Output = ()> + Send {
    let mut yielded = false;
    poll_fn(move |context| {
        if std::mem::replace(&mut yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
}

/// A running task.
pub trait Task: Send + Sync + 'static {
    /// Stops the task at its next await.
    fn abort(&self);
}
