//! The threads that are in a call to a disk, and whether Linux has put them to sleep.
//!
//! On an overloaded machine a call takes long because its thread waits for a core. Such a thread is runnable.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use super::sys::NATIVE;

/// Further calls are not watched: older ones are.
const CALLS_MAX: usize = 32;
/// The limit of Linux.
const THREAD_ID_BITS: u32 = 22;

thread_local! {
    /// 0 if the system does not tell.
    static THREAD_ID: u64 = NATIVE.thread_id().unwrap_or(0);
}

pub(super) struct Calls {
    origin: Instant,
    /// The millisecond at which a call began, above the id of its thread; 0 for none.
    slots: [AtomicU64; CALLS_MAX],
}

impl Calls {
    pub fn new() -> Calls {
        Calls { origin: Instant::now(), slots: Default::default() }
    }

    pub fn run<R>(&self, call: impl FnOnce() -> R) -> R {
        let slot = self.take_slot();
        let result = call();

        if let Some(slot) = slot {
            slot.store(0, Relaxed);
        }
        result
    }

    /// The age of the oldest call whose thread sleeps now.
    pub fn oldest_sleeping(&self) -> Option<Duration> {
        let begun_ms = self.slots.iter().filter_map(|slot| {
            let call = slot.load(Relaxed);
            // The thread may have left the call, and sleep for another reason.
            let sleeps = call != 0
                && !is_runnable(call % (1 << THREAD_ID_BITS))
                && slot.load(Relaxed) == call;
            sleeps.then_some(call >> THREAD_ID_BITS)
        });
        begun_ms.min().map(|ms| Duration::from_millis(self.now_ms().saturating_sub(ms)))
    }

    fn take_slot(&self) -> Option<&AtomicU64> {
        let call = (self.now_ms() << THREAD_ID_BITS) | THREAD_ID.with(|id| *id);
        self.slots.iter().find(|slot| slot.compare_exchange(0, call, Relaxed, Relaxed).is_ok())
    }

    /// Never 0.
    fn now_ms(&self) -> u64 {
        self.origin.elapsed().as_millis() as u64 + 1
    }
}

/// False if the system does not tell, so that a disk that hangs is still noticed.
fn is_runnable(thread_id: u64) -> bool {
    NATIVE.is_runnable(thread_id).unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::thread;

    use super::*;

    #[test]
    fn a_call_counts_only_while_its_thread_sleeps() {
        let calls = Calls::new();
        assert_eq!(calls.run(|| calls.oldest_sleeping()), None);

        let device = Barrier::new(2);
        thread::scope(|threads| {
            threads.spawn(|| calls.run(|| device.wait()));
            let is_seen = (0..60_000).any(|_| {
                thread::sleep(Duration::from_millis(1));
                calls.oldest_sleeping().is_some()
            });
            device.wait();
            assert!(is_seen);
        });
        assert_eq!(calls.oldest_sleeping(), None);
    }
}
