//! Keeps calls that may block from stopping the runtime.
//!
//! A write to the page cache takes microseconds, until a journal stalls or too many pages are dirty. Handing each
//! write to another thread would cost more than the write. So calls run in place, under three rules:
//!
//! 1. One worker is never in such a call. A call that would take it hands the worker's tasks over first. In the
//!    binary that is a `spare_worker`, so calls on all cores need no hand-over.
//! 2. A watchdog wakes a worker while calls are running: the blocked one may have been the one to poll the sockets.
//! 3. After a slow call, all calls hand their tasks over for some time.
//!
//! tokio lets no other worker steal the task that was woken last, so the first slow call may hold up that one.

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, OnceLock, Weak};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use tokio::runtime::{Handle, RuntimeFlavor};

use super::spare_worker::SpareWorker;

const WATCH_INTERVAL: Duration = Duration::from_millis(50);
/// In watch intervals: how long a slow call takes.
const SLOW_TICKS: u32 = 5;
/// In watch intervals: how long all calls hand over after a slow one. Each hand-over takes the one
/// lock of tokio's pool, so this is short. A disk that still stalls renews it.
const CAUTIOUS_TICKS: u32 = 40;
/// About the cost of a hand-over. Most calls of other workers end sooner.
const SPIN_MAX: Duration = Duration::from_micros(20);
/// A call also takes longer when its thread has lost its core. Each hand-over may then start a thread.
const WAIT_MAX: Duration = Duration::from_millis(1);

thread_local! {
    /// A call within another one needs no slot of its own.
    static IS_IN_CALL: Cell<bool> = const { Cell::new(false) };
    /// The slots count the workers of the main runtime, so those of another one take none.
    static ALWAYS_HANDS_OVER: Cell<bool> = const { Cell::new(false) };
    /// A thread tries the slot of its last call first, so that busy ones do not share a cache line.
    static LAST_SLOT: Cell<usize> = const { Cell::new(0) };
}

pub(super) struct BlockingCalls {
    runtime: Handle,
    /// One less than there are workers. Each counts the calls that begin and end, so it is odd during one.
    slots: Box<[Slot]>,
    pub spare: OnceLock<SpareWorker>,
    is_cautious: AtomicBool,
    /// The watchdog sleeps while there are no calls.
    is_watched: AtomicBool,
    is_stopped: AtomicBool,
    watchdog: OnceLock<Option<JoinHandle<()>>>,
}

#[derive(Default)]
#[repr(align(64))]
struct Slot(AtomicUsize);

struct Call<'a>(Option<&'a Slot>);

impl BlockingCalls {
    pub fn new(runtime: Handle) -> Arc<BlockingCalls> {
        let slots = (1..runtime.metrics().num_workers()).map(|_| Slot::default()).collect();
        let (spare, is_cautious, is_watched, is_stopped, watchdog) = Default::default();
        Arc::new(BlockingCalls {
            runtime,
            slots,
            spare,
            is_cautious,
            is_watched,
            is_stopped,
            watchdog,
        })
    }

    pub fn run<R>(self: &Arc<Self>, call: impl FnOnce() -> R) -> R {
        ottla_base::env::nonblocking::assert_may_block();
        // Other threads than workers may block, and a single worker has nobody to take over.
        if self.slots.is_empty() || IS_IN_CALL.get() {
            return call();
        }
        let (mut call, mut result) = (Some(call), None);
        // Not generic, because there are many callers.
        self.run_guarded(&mut || result = call.take().map(|call| call()));
        result.expect("the call was made")
    }

    fn run_guarded(self: &Arc<Self>, call: &mut dyn FnMut()) {
        let running = Call(if ALWAYS_HANDS_OVER.get() { None } else { self.take_slot() });
        IS_IN_CALL.set(true);
        if !self.is_watched.load(SeqCst) {
            self.wake_watchdog();
        }
        let has_workers = |runtime: Handle| runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
        match running.0.is_none() && Handle::try_current().is_ok_and(has_workers) {
            true => tokio::task::block_in_place(call),
            false => call(),
        }
    }

    fn take_slot(&self) -> Option<&Slot> {
        let take = |index: &usize| {
            self.slots[*index]
                .0
                .try_update(SeqCst, SeqCst, |count| (count % 2 == 0).then_some(count + 1))
                .is_ok()
        };
        let mut begun = None;
        while !self.is_cautious.load(SeqCst) {
            let first = LAST_SLOT.get() % self.slots.len();
            if let Some(index) = (first..self.slots.len()).chain(0..first).find(take) {
                LAST_SLOT.set(index);
                return Some(&self.slots[index]);
            }
            match begun.get_or_insert_with(Instant::now).elapsed() {
                waited if waited < SPIN_MAX => std::hint::spin_loop(),
                waited if waited < WAIT_MAX => thread::sleep(SPIN_MAX),
                _ => break,
            }
        }
        None
    }

    #[cold]
    fn wake_watchdog(self: &Arc<Self>) {
        self.is_watched.store(true, SeqCst);
        let calls = Arc::downgrade(self);
        let start = || {
            thread::Builder::new().name("ottla-watchdog".into()).spawn(move || watch(&calls)).ok()
        };
        self.watchdog.get_or_init(start).iter().for_each(|it| it.thread().unpark());
    }

    /// Returns when the watchdog has ended.
    pub fn stop(&self) {
        self.is_stopped.store(true, SeqCst);
        while let Some(Some(watchdog)) = self.watchdog.get()
            && !watchdog.is_finished()
        {
            watchdog.thread().unpark();
            thread::yield_now();
        }
    }
}

/// For a thread that serves no sockets: its calls need no slot.
pub(super) fn allow_on_this_thread() {
    IS_IN_CALL.set(true);
}

/// For a thread of the `urgent` runtime.
pub(super) fn always_hand_over_on_this_thread() {
    ALWAYS_HANDS_OVER.set(true);
}

impl Drop for BlockingCalls {
    fn drop(&mut self) {
        self.watchdog.get().into_iter().flatten().for_each(|it| it.thread().unpark());
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        IS_IN_CALL.set(false);
        if let Some(slot) = self.0 {
            slot.0.fetch_add(1, SeqCst);
        }
    }
}

fn watch(calls: &Weak<BlockingCalls>) {
    let (mut before, mut blocked_ticks, mut cautious_ticks) = (Vec::new(), 0, 0_u32);
    while let Some(shared) = calls.upgrade().filter(|it| !it.is_stopped.load(SeqCst)) {
        let counts = || shared.slots.iter().map(|slot| slot.0.load(SeqCst)).collect::<Vec<_>>();
        let now = counts();
        let blocked =
            now.iter().zip(&before).filter(|(now, before)| now == before && *now % 2 == 1).count();
        let is_blocked = blocked > 0;
        if is_blocked {
            shared.runtime.spawn(async {});
        }
        blocked_ticks = if is_blocked { blocked_ticks + 1 } else { 0 };
        cautious_ticks = if blocked_ticks >= SLOW_TICKS {
            CAUTIOUS_TICKS
        } else {
            cautious_ticks.saturating_sub(1)
        };
        shared.is_cautious.store(cautious_ticks > 0, SeqCst);
        if blocked == now.len() || cautious_ticks > 0 {
            shared.spare.get().into_iter().for_each(SpareWorker::release);
        }
        let mut is_idle = now == before && !is_blocked && cautious_ticks == 0;
        if is_idle {
            // A call that takes its slot after this second look sees the flag.
            shared.is_watched.store(false, SeqCst);
            is_idle = counts() == now;
        }
        before = now;
        drop(shared);
        if is_idle {
            thread::park();
        }
        thread::park_timeout(WATCH_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    #[test]
    fn a_runtime_ends_while_its_spare_worker_sleeps() {
        let (runtime, env) = super::super::TokioEnv::with_new_runtime().unwrap();
        drop(runtime);
        assert_eq!(env.0.runtime.metrics().num_alive_tasks(), 0);
    }

    #[test]
    fn timers_fire_while_more_calls_block_than_there_are_workers() {
        block_many_calls(false);
        block_many_calls(true);
    }

    #[test]
    fn calls_stop_handing_over_soon_after_a_slow_one() {
        let runtime = super::super::runtime_builder().worker_threads(2).build().unwrap();
        let calls = BlockingCalls::new(runtime.handle().clone());
        let becomes = |is_cautious: bool| {
            (0..400).any(|_| {
                thread::sleep(WATCH_INTERVAL);
                calls.is_cautious.load(SeqCst) == is_cautious
            })
        };

        assert!(calls.run(|| becomes(true)));
        assert!(becomes(false));
    }

    fn block_many_calls(has_spare: bool) {
        const CALLS: usize = 8;
        let runtime = super::super::runtime_builder().worker_threads(2).build().unwrap();
        let (calls, disk) =
            (BlockingCalls::new(runtime.handle().clone()), Arc::new(Barrier::new(CALLS + 1)));
        if has_spare {
            calls.spare.get_or_init(|| SpareWorker::hold(runtime.handle()));
        }
        let (blocked, entered) = std::sync::mpsc::channel();
        for _ in 0..CALLS {
            let (calls, disk, blocked) = (calls.clone(), disk.clone(), blocked.clone());
            runtime.spawn(async move {
                tokio::time::sleep(Duration::from_millis(1)).await;
                calls.run(|| (blocked.send(()), disk.wait()))
            });
            if entered.recv_timeout(Duration::from_secs(60)).is_err() {
                runtime.shutdown_background();
                panic!("the runtime stands still");
            }
        }
        disk.wait();
    }
}
