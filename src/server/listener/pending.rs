//! The peers of one listener that have not finished their handshake and login. Each has a deadline, and their number
//! is bounded.
//!
//! A new peer is never refused for them: it waits in the system's backlog until the oldest one has had some time,
//! and then takes its place. So silent peers delay others by seconds at most.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ottla_base::env::clock::Clock;
use ottla_base::types::Instant;
use tokio::sync::{Notify, oneshot};

/// How long a peer keeps its place while others wait.
const GRACE: Duration = Duration::from_secs(2);
const PENDING_MIN: usize = 16;
const PENDING_MAX: usize = 4096;

#[derive(Default)]
pub(crate) struct PendingPeers {
    places: Mutex<Places>,
    freed: Notify,
}

#[derive(Default)]
struct Places {
    next: u64,
    /// The oldest first. Dropping a sender evicts its peer.
    taken: BTreeMap<u64, (Instant, oneshot::Sender<()>)>,
}

/// The place of one peer.
pub(crate) struct Pending {
    peers: Arc<PendingPeers>,
    number: u64,
    evicted: oneshot::Receiver<()>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unfinished {
    #[error("no handshake and login within {} ms", .0.as_millis())]
    TimedOut(Duration),
    #[error("too many peers have not logged in, and this one has waited longest")]
    Evicted,
}

impl PendingPeers {
    /// Returns when one more peer may come. They may have half of `connections_max`.
    pub async fn make_room(&self, clock: &impl Clock, connections_max: usize) {
        let limit = (connections_max / 2).clamp(PENDING_MIN, PENDING_MAX);
        loop {
            let mut freed = std::pin::pin!(self.freed.notified());
            freed.as_mut().enable();
            let Some(due) = self.evict_above(limit, clock.now()) else { return };
            tokio::select! {
                biased;
                () = freed => {}
                () = clock.sleep_until(due) => {}
            }
        }
    }

    /// Returns when to try again, if there is no room yet.
    fn evict_above(&self, limit: usize, now: Instant) -> Option<Instant> {
        let mut places = self.places();
        while places.taken.len() >= limit {
            let oldest = places.taken.first_entry()?;
            let due = oldest.get().0.after(GRACE);
            if now < due {
                return Some(due);
            }
            oldest.remove();
        }
        None
    }

    pub fn add(self: &Arc<Self>, now: Instant) -> Pending {
        let (sender, evicted) = oneshot::channel();
        let mut places = self.places();
        let number = places.next;
        places.next += 1;
        places.taken.insert(number, (now, sender));
        Pending { peers: self.clone(), number, evicted }
    }

    fn places(&self) -> MutexGuard<'_, Places> {
        self.places.lock().expect("nobody panics while counting")
    }
}

impl Pending {
    /// Runs the handshake and the login, and frees the place.
    pub async fn run<T>(
        mut self,
        clock: &impl Clock,
        wait_max: Duration,
        work: impl Future<Output = T>,
    ) -> Result<T, Unfinished> {
        tokio::select! {
            biased;
            done = work => Ok(done),
            _ = &mut self.evicted => Err(Unfinished::Evicted),
            () = clock.sleep(wait_max) => Err(Unfinished::TimedOut(wait_max)),
        }
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        self.peers.places().taken.remove(&self.number);
        self.peers.freed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    #[test]
    fn the_oldest_peer_gives_way_once_it_has_had_its_time() {
        let (peers, start) = (Arc::<PendingPeers>::default(), Instant::default());
        let (mut old, mut new) = (peers.add(start), peers.add(start.after(GRACE)));
        assert_eq!(peers.evict_above(3, start), None);
        assert_eq!(peers.evict_above(2, start), Some(start.after(GRACE)));
        assert_eq!(old.evicted.try_recv(), Err(TryRecvError::Empty));
        assert_eq!(peers.evict_above(2, start.after(GRACE)), None);
        assert_eq!(old.evicted.try_recv(), Err(TryRecvError::Closed));
        assert_eq!(new.evicted.try_recv(), Err(TryRecvError::Empty));
        drop(new);
        assert_eq!(peers.evict_above(1, start), None);
    }
}
