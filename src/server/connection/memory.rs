//! Bounds the memory of requests and responses. It is reserved before it is used.
//!
//! There are several pools, so that small requests do not wait because of large or slow ones. A connection
//! that finds its pool empty is not read until memory is free: TCP then slows its client down. A user that has
//! logged in gets only a share of each pool.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ottla_security::budget::{REQUEST_MEMORY, Shares, Spender};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

const UNIT_BYTES: usize = 1 << 10;

/// Requests up to this size have a pool of their own.
pub const SMALL_BYTES_MAX: usize = 64 << 10;

/// The purpose of memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Small requests that are worked on at once.
    Small,
    /// Small Fetch requests. Those that wait keep at most half of this pool.
    Fetch,
    /// Fetch requests that wait without being decoded.
    Suspended,
    /// Other requests that wait as long as their clients wish.
    LongPoll,
    /// Requests that need more, also while they arrive.
    Large,
    /// Large Produce requests. They share the pool of `Large`.
    Records,
}

pub struct RequestMemory {
    small: MemoryPool,
    fetch: MemoryPool,
    suspended: MemoryPool,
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
    users: Shares<RequestMemory>,
}

struct MemoryPool {
    common: Units,
    /// Taken first, so that no more than this waits in the common queue.
    share: Option<Units>,
    units_max: usize,
}

#[derive(Clone)]
struct Units {
    free: Arc<Semaphore>,
    total: usize,
    waiting: Arc<AtomicUsize>,
}

/// Reserved memory. Dropping it releases it.
pub struct MemoryPermit {
    common: Held,
    share: Option<Held>,
    overdraft: Option<OwnedSemaphorePermit>,
}

struct Held {
    permit: OwnedSemaphorePermit,
    waiting: Arc<AtomicUsize>,
}

impl RequestMemory {
    pub fn new(bytes_max: usize) -> RequestMemory {
        let units_max = bytes_max.div_ceil(UNIT_BYTES).min(u32::MAX as usize >> 3);
        let part = |eighths: usize| {
            let units_max = (units_max * eighths / 8).max(1);
            MemoryPool { common: Units::new(units_max), share: None, units_max }
        };
        RequestMemory {
            small: part(2),
            long_poll: part(1),
            large: part(3),
            response: part(2),
            // Fetches have as much again.
            fetch: part(2),
            suspended: part(6),
            overdraft: Arc::new(Semaphore::new(1)),
            records_overdraft: Arc::new(Semaphore::new(1)),
            users: Shares::default(),
        }
    }

    /// The same pools, of which all connections of a user together get a share. Anonymous clients may all be behind
    /// one address, so they get the whole.
    pub(crate) fn as_seen_by(self: Arc<Self>, spender: &Spender) -> Arc<RequestMemory> {
        if !matches!(spender, Spender::User(_)) {
            return self;
        }
        self.users.get(spender, || RequestMemory {
            small: self.small.with_share(),
            fetch: self.fetch.with_share(),
            suspended: self.suspended.with_share(),
            long_poll: self.long_poll.with_share(),
            large: self.large.with_share(),
            response: self.response.with_share(),
            overdraft: self.overdraft.clone(),
            records_overdraft: self.records_overdraft.clone(),
            users: Shares::default(),
        })
    }

    fn pool(&self, purpose: Purpose) -> &MemoryPool {
        match purpose {
            Purpose::Small => &self.small,
            Purpose::Fetch => &self.fetch,
            Purpose::Suspended => &self.suspended,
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
        let Some(more) = part.try_take(units) else { return false };
        *held = Some(more.added_to(held.take()));
        true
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
        let may_overdraw = matches!(purpose, Purpose::Large | Purpose::Records);
        let overdraft =
            if purpose == Purpose::Records { &self.records_overdraft } else { &self.overdraft };
        tokio::select! {
            biased;
            more = part.take(units) => more.added_to(held),
            beyond = overdraft.clone().acquire_owned(), if may_overdraw => {
                let none = part.try_take(0).expect("nothing is always free");
                MemoryPermit { overdraft: Some(beyond.expect(NEVER_CLOSED)), ..none.added_to(held) }
            }
        }
    }

    /// Reserves `bytes` for a response that exists already, or the rest of the pool if that is less.
    pub fn reserve_response(&self, bytes: usize) -> Option<MemoryPermit> {
        let part = &self.response;
        part.try_take(part.units(bytes).min(part.available() as u32))
    }

    /// Reserves `bytes` for a response that is not built yet, and waits for its turn.
    pub async fn reserve_expected_response(&self, bytes: usize) -> MemoryPermit {
        self.response.take(self.response.units(bytes)).await
    }

    /// No expensive request runs while unread responses fill their pool, because the size of most
    /// responses is unknown before they are in memory.
    pub async fn wait_for_response_room(&self) {
        drop(self.response.take(1).await);
    }

    /// Whether more than half of the pool of `permit` is in use, or of the user's share of it.
    pub fn is_scarce(&self, purpose: Purpose, permit: &MemoryPermit) -> bool {
        let is_half_used = |units: &Units| 2 * units.free.available_permits() < units.total;
        permit.overdraft.is_some() || self.pool(purpose).levels().any(is_half_used)
    }

    /// How many large requests wait for memory.
    pub fn large_waiters(&self) -> usize {
        self.large.levels().map(|units| units.waiting.load(Ordering::Relaxed)).sum()
    }

    pub fn is_large(&self, permit: &MemoryPermit) -> bool {
        Arc::ptr_eq(&permit.common.waiting, &self.large.common.waiting)
    }

    /// The reserved bytes of each pool. An overdraft that is taken counts as one unit.
    pub(crate) fn used_bytes(&self) -> [(&'static str, usize); 8] {
        let used = |pool: &MemoryPool| pool.common.total - pool.common.free.available_permits();
        let units = [
            ("small", used(&self.small)),
            ("fetch", used(&self.fetch)),
            ("suspended", used(&self.suspended)),
            ("long_poll", used(&self.long_poll)),
            ("large", used(&self.large)),
            ("response", used(&self.response)),
            ("overdraft", 1 - self.overdraft.available_permits()),
            ("records_overdraft", 1 - self.records_overdraft.available_permits()),
        ];
        units.map(|(pool, units)| (pool, units * UNIT_BYTES))
    }

    /// How many requests wait for memory of any pool.
    pub(crate) fn waiters(&self) -> usize {
        let RequestMemory { small, fetch, suspended, long_poll, large, response, .. } = self;
        let pools = [small, fetch, suspended, long_poll, large, response];
        pools.iter().map(|pool| pool.common.waiting.load(Ordering::Relaxed)).sum()
    }

    pub fn has_response_room(&self) -> bool {
        self.response.available() > 0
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
            Some(held) => held.common.permit.num_permits() as u32,
            None => 0,
        };
        self.units(bytes).checked_sub(has).filter(|&units| units > 0)
    }

    fn with_share(&self) -> MemoryPool {
        let units_max = (self.units_max * REQUEST_MEMORY.each / REQUEST_MEMORY.all).max(1);
        MemoryPool { common: self.common.clone(), share: Some(Units::new(units_max)), units_max }
    }

    fn levels(&self) -> impl Iterator<Item = &Units> {
        self.share.iter().chain([&self.common])
    }

    fn available(&self) -> usize {
        self.levels().map(|units| units.free.available_permits()).min().unwrap_or(0)
    }

    fn try_take(&self, count: u32) -> Option<MemoryPermit> {
        let share = match &self.share {
            Some(share) => Some(share.try_take(count)?),
            None => None,
        };
        Some(MemoryPermit { common: self.common.try_take(count)?, share, overdraft: None })
    }

    async fn take(&self, count: u32) -> MemoryPermit {
        let share = match &self.share {
            Some(share) => Some(share.take(count).await),
            None => None,
        };
        MemoryPermit { common: self.common.take(count).await, share, overdraft: None }
    }
}

impl Units {
    fn new(count: usize) -> Units {
        Units { free: Arc::new(Semaphore::new(count)), total: count, waiting: Arc::default() }
    }

    fn try_take(&self, count: u32) -> Option<Held> {
        let permit = self.free.clone().try_acquire_many_owned(count).ok()?;
        Some(Held { permit, waiting: self.waiting.clone() })
    }

    async fn take(&self, count: u32) -> Held {
        let _waiting = WaiterCount::enter(&self.waiting);
        let permit = self.free.clone().acquire_many_owned(count).await.expect(NEVER_CLOSED);
        Held { permit, waiting: self.waiting.clone() }
    }
}

impl MemoryPermit {
    fn added_to(self, held: Option<MemoryPermit>) -> MemoryPermit {
        let Some(mut held) = held else { return self };
        held.common.permit.merge(self.common.permit);
        if let Some((share, more)) = held.share.as_mut().zip(self.share) {
            share.permit.merge(more.permit);
        }
        held
    }

    pub fn bytes(&self) -> usize {
        self.common.permit.num_permits() * UNIT_BYTES
    }

    /// Whether others wait for memory of the same pool.
    pub fn has_waiters(&self) -> bool {
        self.share.iter().chain([&self.common]).any(|held| held.waiting.load(Ordering::Relaxed) > 0)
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

    #[test]
    fn memory_counts_as_used_until_its_permit_is_dropped() {
        let budget = RequestMemory::new(80 * UNIT_BYTES);
        let mut held = None;
        assert!(budget.try_reserve(LARGE, &mut held, 3 * UNIT_BYTES));
        assert!(budget.used_bytes().contains(&("large", 3 * UNIT_BYTES)));

        drop(held);
        assert!(budget.used_bytes().iter().all(|(_, bytes)| *bytes == 0));
    }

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
        let mut next = Box::pin(budget.wait_for_response_room());
        assert!(poll(&mut next).is_pending());
        drop(answers);
        assert!(poll(&mut next).is_ready());
    }

    #[test]
    fn one_user_leaves_memory_for_the_others() {
        let all = Arc::new(RequestMemory::new(80 * UNIT_BYTES));
        let [greedy, again, modest] =
            ["a", "a", "b"].map(|name| all.clone().as_seen_by(&Spender::User(name.into())));
        let held = taken(&greedy, Purpose::Small, 1000).unwrap();
        let mut more = Box::pin(again.reserve(Purpose::Small, None, 1));
        assert!(poll(&mut more).is_pending() && held.has_waiters());
        assert!(!taken(&modest, Purpose::Small, 5).unwrap().has_waiters());

        let _unread = greedy.reserve_response(usize::MAX);
        assert!(!again.has_response_room() && modest.has_response_room());
    }
}
