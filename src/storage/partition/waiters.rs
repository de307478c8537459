//! Tasks that wait for a partition to change: producers for their acknowledgement, fetches for records. Pure.
//!
//! Every change wakes every waiter, and each one checks its own condition. So a flush costs one wake-up for
//! each task, not for each request, and an unnecessary wake-up does no harm. The version is the number of
//! changes. With it a task can tell whether anything has changed since its last read.
//!
//! A waiter is registered once under its id, however often it is polled, and removed when it gives up.

use std::task::Waker;

#[derive(Default)]
pub struct Waiters {
    /// In the order of their ids. A removed waiter leaves a gap, so that no other one has to move.
    /// A tree would take ten times the memory for the one waiter of an idle partition.
    wakers: Vec<(WaiterId, Option<Waker>)>,
    /// At most half of `wakers` are gaps.
    gaps: usize,
    last_id: WaiterId,
    version: u64,
}

/// Identifies a waiter of one partition until it is woken. The default is no waiter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct WaiterId(u64);

impl Waiters {
    pub fn register(&mut self, waiter: &mut WaiterId, waker: &Waker) {
        if let Some(Some(known)) = self.find(*waiter) {
            return known.clone_from(waker);
        }
        self.last_id.0 += 1;
        *waiter = self.last_id;
        self.wakers.push((self.last_id, Some(waker.clone())));
    }

    pub fn remove(&mut self, waiter: WaiterId) {
        if self.find(waiter).and_then(Option::take).is_none() {
            return;
        }

        self.gaps += 1;
        if 2 * self.gaps > self.wakers.len() {
            self.wakers.retain(|(_, waker)| waker.is_some());
            self.gaps = 0;
        }
    }

    fn find(&mut self, waiter: WaiterId) -> Option<&mut Option<Waker>> {
        if self.wakers.first().is_none_or(|(first, _)| waiter < *first) {
            return None;
        }

        // Waiters mostly leave in their order, so all later ids are usually still behind this one.
        // A search among thousands would miss the CPU's cache at each step.
        let later_ids = self.last_id.0.checked_sub(waiter.0)? as usize;
        let earliest = (self.wakers.len() - 1).saturating_sub(later_ids);
        let candidates = &mut self.wakers[earliest..];
        let at = match candidates[0].0 == waiter {
            true => 0,
            false => candidates.binary_search_by_key(&waiter, |(id, _)| *id).ok()?,
        };
        Some(&mut candidates[at].1)
    }

    pub fn count(&self) -> usize {
        self.wakers.len() - self.gaps
    }

    pub fn shrink_to_fit(&mut self) {
        self.wakers.shrink_to_fit();
    }

    /// The number of changes of the partition.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// To be called when the partition has changed. Wakes all waiters, in the order of their registration.
    pub fn wake_all(&mut self) {
        self.version += 1;
        self.gaps = 0;
        std::mem::take(&mut self.wakers)
            .into_iter()
            .filter_map(|(_, waker)| waker)
            .for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Wake;

    #[derive(Default)]
    struct Count(AtomicUsize);

    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn woken(count: &Count) -> usize {
        count.0.load(Ordering::Relaxed)
    }

    #[test]
    fn who_asks_again_is_there_once() {
        let (count, mut waiters) = (Arc::new(Count::default()), Waiters::default());
        let (waker, mut id) = (Waker::from(count.clone()), WaiterId::default());
        for _ in 0..3 {
            waiters.register(&mut id, &waker);
        }
        assert_eq!(waiters.wakers.len(), 1);
        waiters.wake_all();
        waiters.wake_all();
        assert_eq!((woken(&count), waiters.version()), (1, 2));
        waiters.register(&mut id, &waker);
        waiters.wake_all();
        assert_eq!(woken(&count), 2, "woken once, it may wait again");
    }

    #[test]
    fn the_work_of_removals_grows_only_with_their_number() {
        let mut waiters = Waiters::default();
        let mut ids = vec![WaiterId::default(); 10_000];
        ids.iter_mut().for_each(|id| waiters.register(id, Waker::noop()));

        let mut moved = 0;
        for &id in &ids {
            let before = waiters.wakers.len();
            waiters.remove(id);
            if waiters.wakers.len() < before {
                moved += waiters.wakers.len();
            }
        }
        assert!(moved <= ids.len(), "{moved}");
        assert!(waiters.wakers.is_empty());
    }

    #[test]
    fn who_leaves_is_forgotten_and_nobody_else() {
        let counts: Vec<Arc<Count>> = (0..3).map(|_| Arc::default()).collect();
        let (mut waiters, mut ids) = (Waiters::default(), [WaiterId::default(); 3]);
        for (count, id) in counts.iter().zip(&mut ids) {
            waiters.register(id, &Waker::from(count.clone()));
        }
        waiters.remove(ids[1]);
        waiters.remove(WaiterId::default());
        assert_eq!(Arc::strong_count(&counts[1]), 1, "nothing of it is held");
        waiters.wake_all();
        assert_eq!(counts.iter().map(|count| woken(count)).collect::<Vec<_>>(), [1, 0, 1]);
        waiters.remove(ids[0]);
    }
}
