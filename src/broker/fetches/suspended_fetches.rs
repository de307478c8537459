//! How the fetch of a consumer waits when there are too many to keep them all decoded.
//!
//! A decoded fetch takes some 600 bytes for each partition. A suspended one keeps its frame and
//! one waker at each partition, and runs again from its start when a partition changes or its time
//! is over. It is never answered early, because its client would ask again at once.
//!
//! Thousands of these fetches may get records together. They resume in turns, so that they do not
//! fill the runtime's queue ahead of producers, followers and the quorum. Those without records
//! wait for `empty_responses`.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Once};
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::DynEnv;
use ottla_base::types::Instant;
use ottla_storage::partition::Partition;
use ottla_storage::partition::watch::{PartitionWatch, Watched};
use tokio::sync::Semaphore;
use tracing::warn;

use crate::fetches::empty_responses::{EmptyResponses, TURN_PARTITIONS_MIN, TURN_WAIT_MAX};
use crate::fetches::fetch_sessions::Place;

/// A `Watched`, its entry among the partition's waiters, and the gap that the entry may leave.
const WATCH_BYTES: usize = 64;
/// The key of all wakers of a suspended fetch. No partition of a session has this place.
const NO_PLACE: Place = Place::MAX;
/// A fetch that has no memory even for its wakers reads its partitions this often.
const UNWATCHED_INTERVAL: Duration = Duration::from_millis(500);

/// One record may wake a fetch for its append, its fsync and its commit. A fetch that has run more
/// often waits for `min_bytes`, and pauses, or each append would have it read all its partitions.
const PROMPT_RUNS_MAX: u32 = 3;
const RERUN_PAUSE: Duration = Duration::from_millis(50);

/// How many fetches with news resume in one round of the runtime.
const CHANGED_TURNS: usize = 4;

/// The memory that a connection has reserved for one fetch.
pub trait FetchMemory: Send + Sync {
    /// Whether other requests could lack memory if this one kept its own while it waits.
    fn is_scarce(&self) -> bool;

    /// Gives the memory back, and reserves the frame and `bytes` among the suspended fetches. Returns
    /// whether there was room.
    fn suspend(&self, bytes: usize) -> bool;

    /// Returns when the fetch has the memory to run again.
    fn resume(&self) -> Pin<Box<dyn Future<Output = ()> + Send + '_>>;
}

/// A fetch that has found too little for a response.
pub(crate) struct UnansweredFetch {
    pub memory: Arc<dyn FetchMemory>,
    /// The partitions that it has read, each with the version that it has found.
    pub partitions: Vec<(Arc<Partition>, u64)>,
    /// The watch of its session, which also reports the idle partitions.
    pub watch: PartitionWatch,
    pub has_records: bool,
    pub deadline: Instant,
}

pub(crate) struct SuspendedFetches {
    changed_turns: Semaphore,
    warning: Once,
}

impl SuspendedFetches {
    pub fn new() -> SuspendedFetches {
        SuspendedFetches { changed_turns: Semaphore::new(CHANGED_TURNS), warning: Once::new() }
    }

    /// Returns when the fetch is to run again. It has run `runs` times so far.
    pub async fn suspend(
        &self,
        env: &DynEnv,
        empty_responses: &EmptyResponses,
        fetch: UnansweredFetch,
        runs: u32,
    ) {
        let UnansweredFetch { memory, partitions, watch, has_records, mut deadline } = fetch;
        let clock = env.clock();
        let partition_count = partitions.len();

        let mut watched = Vec::new();
        if memory.suspend(partitions.len() * WATCH_BYTES) {
            let waker = watch.waker(NO_PLACE);
            watched.extend(
                partitions
                    .iter()
                    .map(|(partition, version)| Watched::new(partition, *version, &waker)),
            );
        } else {
            deadline = deadline.min(clock.now().after(UNWATCHED_INTERVAL));
            self.warning.call_once(|| {
                warn!("too many fetches wait, so some get their records late; raise queued.max.request.bytes");
            });
        }
        drop(partitions);

        if runs > PROMPT_RUNS_MAX {
            clock.sleep_until(deadline.min(clock.now().after(RERUN_PAUSE))).await;
        }

        // A change also ends the wait for the turn of an empty response.
        let expiry = async {
            clock.sleep_until(deadline).await;
            if !has_records {
                let turn = empty_responses.take_turn(partition_count, clock.now());
                clock.sleep_until(turn.begins).await;
                turn.on_used();
            }
        };
        let may_have_records = tokio::select! {
            biased;
            () = poll_fn(|cx| watch.poll_any(cx)) => true,
            () = expiry => has_records,
        };
        watch.stop_polling();
        if may_have_records && partition_count >= TURN_PARTITIONS_MIN {
            // A turn only lets the other tasks run first. So none is held during a read.
            let _turn = clock.timeout(TURN_WAIT_MAX, self.changed_turns.acquire()).await;
            env.yield_now().await;
        }

        drop(watched);
        memory.resume().await;
    }
}
