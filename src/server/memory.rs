//! Bounds the memory of requests and responses. It is reserved before it is used.
//!
//! There are several pools, so that small requests do not wait because of large or slow ones. A connection
//! that finds its pool empty is not read until memory is free: TCP then slows its client down.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

const UNIT_BYTES: usize = 1 << 10;

/// Requests up to this size have a pool of their own.
pub const SMALL_BYTES_MAX: usize = 64 << 10;

/// Expensive requests that run at the same time, over all connections.
const LONG_REQUESTS_MAX: usize = 4;

/// The purpose of memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Small requests that are worked on at once.
    Small,
    /// Requests that wait as long as their clients wish.
    LongPoll,
    /// Requests that need more, also while they arrive.
    Large,
    /// Large Produce requests. They share the pool of `Large`.
    Records,
}

pub struct RequestMemory {
    small: MemoryPool,
    long_poll: MemoryPool,
    large: MemoryPool,
    /// Responses that their clients have not read yet.
    response: MemoryPool,
    /// The connection with this single permit needs no memory from a pool. So if the pool is empty while
    /// all connections have incomplete frames, one of them can still read its frame to the end, and then
    /// the next.
    overdraft: Arc<Semaphore>,
    /// The same for Produce requests. They keep their memory until followers have fetched, so a large Fetch
    /// must never depend on them.
    records_overdraft: Arc<Semaphore>,
    long_requests: Semaphore,
}

struct MemoryPool {
    free: Arc<Semaphore>,
    units_max: usize,
    waiting: Arc<AtomicUsize>,
}

/// Reserved memory. Dropping it releases it.
pub struct MemoryPermit {
    permit: OwnedSemaphorePermit,
    overdraft: Option<OwnedSemaphorePermit>,
    waiting: Arc<AtomicUsize>,
}

impl RequestMemory {
    pub fn new(bytes_max: usize) -> RequestMemory {
        let units_max = bytes_max.div_ceil(UNIT_BYTES).min(u32::MAX as usize >> 3);
        let part = |eighths: usize| {
            let units_max = (units_max * eighths / 8).max(1);
            MemoryPool {
                free: Arc::new(Semaphore::new(units_max)),
                units_max,
                waiting: Arc::default(),
            }
        };
        RequestMemory {
            small: part(2),
            long_poll: part(1),
            large: part(3),
            response: part(2),
            overdraft: Arc::new(Semaphore::new(1)),
            records_overdraft: Arc::new(Semaphore::new(1)),
            long_requests: Semaphore::new(LONG_REQUESTS_MAX),
        }
    }

    fn pool(&self, purpose: Purpose) -> &MemoryPool {
        match purpose {
            Purpose::Small => &self.small,
            Purpose::LongPoll => &self.long_poll,
            Purpose::Large | Purpose::Records => &self.large,
        }
    }

    /// Raises `held` to at least `bytes`, if that much is free.
    pub fn try_reserve(
        &self,
        purpose: Purpose,
        held: &mut Option<MemoryPermit>,
        bytes: usize,
    ) -> bool {
        let part = self.pool(purpose);
        let Some(units) = part.missing_units(held.as_ref(), bytes) else { return true };
        match part.free.clone().try_acquire_many_owned(units) {
            Ok(permit) => {
                *held = Some(part.add(held.take(), permit));
                true
            }
            Err(_) => false,
        }
    }

    /// As `try_reserve`, but waits for its turn, so that small requests do not starve a large one.
    pub async fn reserve(
        &self,
        purpose: Purpose,
        held: Option<MemoryPermit>,
        bytes: usize,
    ) -> MemoryPermit {
        let part = self.pool(purpose);
        let units = part.missing_units(held.as_ref(), bytes).unwrap_or(0);
        let _waiting = WaiterCount::enter(&part.waiting);
        let free = part.free.clone().acquire_many_owned(units);
        let may_overdraw = matches!(purpose, Purpose::Large | Purpose::Records);
        let overdraft =
            if purpose == Purpose::Records { &self.records_overdraft } else { &self.overdraft };
        tokio::select! {
            biased;
            permit = free => part.add(held, permit.expect(NEVER_CLOSED)),
            beyond = overdraft.clone().acquire_owned(), if may_overdraw => {
                let none = part.free.clone().try_acquire_many_owned(0).expect("nothing is always free");
                MemoryPermit { overdraft: Some(beyond.expect(NEVER_CLOSED)), ..part.add(held, none) }
            }
        }
    }

    /// Reserves `bytes` for a response that exists already, or the rest of the pool if that is less.
    pub fn reserve_response(&self, bytes: usize) -> Option<MemoryPermit> {
        let part = &self.response;
        let units = part.units(bytes).min(part.free.available_permits() as u32);
        let permit = part.free.clone().try_acquire_many_owned(units).ok()?;
        Some(part.add(None, permit))
    }

    /// To be held while an expensive request runs. Few run at a time, and none while unread responses fill
    /// their pool, because nobody knows the size of a response before it is in memory.
    pub async fn begin_long_request(&self) -> SemaphorePermit<'_> {
        let turn = self.long_requests.acquire().await.expect(NEVER_CLOSED);
        drop(self.response.free.acquire().await.expect(NEVER_CLOSED));
        turn
    }

    /// How many large requests wait for memory.
    pub fn large_waiters(&self) -> usize {
        self.large.waiting.load(Ordering::Relaxed)
    }

    pub fn is_large(&self, permit: &MemoryPermit) -> bool {
        Arc::ptr_eq(&permit.waiting, &self.large.waiting)
    }

    pub fn has_response_room(&self) -> bool {
        self.response.free.available_permits() > 0
    }
}

const NEVER_CLOSED: &str = "nobody closes the semaphore";

impl MemoryPool {
    /// A request that needs more than the whole pool gets the whole pool.
    fn units(&self, bytes: usize) -> u32 {
        bytes.div_ceil(UNIT_BYTES).min(self.units_max) as u32
    }

    /// `None`: `held` is enough.
    fn missing_units(&self, held: Option<&MemoryPermit>, bytes: usize) -> Option<u32> {
        let has = match held {
            Some(held) if held.overdraft.is_some() => return None,
            Some(held) => held.permit.num_permits() as u32,
            None => 0,
        };
        self.units(bytes).checked_sub(has).filter(|&units| units > 0)
    }

    fn add(&self, held: Option<MemoryPermit>, permit: OwnedSemaphorePermit) -> MemoryPermit {
        match held {
            Some(mut held) => {
                held.permit.merge(permit);
                held
            }
            None => MemoryPermit { permit, overdraft: None, waiting: self.waiting.clone() },
        }
    }
}

impl MemoryPermit {
    /// Whether others wait for memory of the same pool.
    pub fn has_waiters(&self) -> bool {
        self.waiting.load(Ordering::Relaxed) > 0
    }
}

/// Counts one waiter until it is dropped.
struct WaiterCount<'a>(&'a AtomicUsize);

impl WaiterCount<'_> {
    fn enter(waiting: &AtomicUsize) -> WaiterCount<'_> {
        waiting.fetch_add(1, Ordering::Relaxed);
        WaiterCount(waiting)
    }
}

impl Drop for WaiterCount<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Poll, Waker};

    use super::*;

    const LARGE: Purpose = Purpose::Large;

    fn poll<F: Future>(future: &mut std::pin::Pin<Box<F>>) -> Poll<F::Output> {
        future.as_mut().poll(&mut Context::from_waker(Waker::noop()))
    }

    fn taken(budget: &RequestMemory, purpose: Purpose, units: usize) -> Option<MemoryPermit> {
        let mut held = None;
        budget.try_reserve(purpose, &mut held, units * UNIT_BYTES).then(|| held.expect("raised"))
    }

    #[test]
    fn gives_no_more_than_it_has() {
        let budget = RequestMemory::new(80 * UNIT_BYTES);
        let most = taken(&budget, LARGE, 20).expect("all 30 are free");
        assert!(taken(&budget, LARGE, 11).is_none());
        assert!(taken(&budget, Purpose::Small, 20).is_some(), "a part of its own");
        drop(most);
        assert!(taken(&budget, LARGE, 30).is_some());
    }

    #[test]
    fn what_needs_more_than_all_gets_all() {
        let budget = RequestMemory::new(80 * UNIT_BYTES);
        let mut all = taken(&budget, LARGE, 1000);
        assert!(all.is_some() && taken(&budget, LARGE, 1).is_none());
        assert!(budget.try_reserve(LARGE, &mut all, usize::MAX), "it has all there is");
    }

    #[test]
    fn when_all_are_half_read_one_after_another_is_read_to_its_end() {
        let budget = RequestMemory::new(80 * UNIT_BYTES);
        let halves: Vec<_> = (0..3).map(|_| taken(&budget, LARGE, 10)).collect();
        let mut wholes: Vec<_> =
            halves.into_iter().map(|half| Box::pin(budget.reserve(LARGE, half, 20_000))).collect();
        let Poll::Ready(first) = poll(&mut wholes[0]) else { panic!("it goes beyond the budget") };
        assert!(!first.has_waiters());
        assert!(poll(&mut wholes[1]).is_pending() && poll(&mut wholes[2]).is_pending());
        assert!(first.has_waiters());
        drop(first);
        assert!(poll(&mut wholes[1]).is_ready());
    }

    #[test]
    fn an_answer_is_charged_with_what_is_left() {
        let budget = RequestMemory::new(80 * UNIT_BYTES);
        let answers: Vec<_> = (0..3).map(|_| budget.reserve_response(15 * UNIT_BYTES)).collect();
        assert!(!budget.has_response_room());
        let mut next = Box::pin(budget.begin_long_request());
        assert!(poll(&mut next).is_pending());
        drop(answers);
        assert!(poll(&mut next).is_ready());
    }
}
