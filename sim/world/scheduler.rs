//! What will happen, and when: every sleep, delivery and disk completion of a run.
//!
//! madsim's own sleeps have a floor of 1 ms and cannot be cancelled, so that thousands of timeouts
//! that never fire would fill its heap. Here one queue holds everything, ordered by (virtual time,
//! order of insertion), a dropped sleep leaves it at once, and madsim holds a timer for the head.
//!
//! Invariant: an event never runs before its time, and never under a lock of this file.

use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use madsim::runtime::NodeHandle;
use madsim::time::TimeHandle;

#[derive(Clone)]
pub struct Scheduler {
    time: TimeHandle,
    queue: Arc<Mutex<Queue>>,
    leaped_ms: Arc<AtomicU64>,
}

#[derive(Default)]
struct Queue {
    events: BTreeMap<Key, Event>,
    inserted: u64,
    /// The task that runs what is due. Known once it was polled.
    driver: Option<Waker>,
    /// When madsim will wake the driver.
    armed: Option<Duration>,
}

/// Virtual time, then order of insertion.
type Key = (Duration, u64);

enum Event {
    Wake(Waker),
    Run(Box<dyn FnOnce() + Send>),
}

impl Scheduler {
    /// Starts the driver on `host`, a node that is never killed.
    pub fn start(host: &NodeHandle) -> Scheduler {
        let scheduler = Scheduler {
            time: TimeHandle::current(),
            queue: Arc::default(),
            leaped_ms: Arc::default(),
        };
        let driver = scheduler.clone();
        host.spawn(poll_fn(move |cx| driver.run_due(cx)));
        scheduler
    }

    /// Time since the run began, the same for all nodes.
    pub fn now(&self) -> Duration {
        self.time.elapsed()
    }

    /// Moves the clocks of all hosts on, while the time of the run stands still. So disks, links
    /// and faults take as long as they would have.
    pub fn leap(&self, ms: u64) {
        self.leaped_ms.fetch_add(ms, Ordering::Relaxed);

        let queue = self.queue.lock().unwrap();
        let sleepers = Vec::from_iter(queue.events.values().filter_map(|event| match event {
            Event::Wake(waker) => Some(waker.clone()),
            Event::Run(_) => None,
        }));
        drop(queue);
        sleepers.into_iter().for_each(Waker::wake);
    }

    /// The sum of all leaps so far.
    pub fn leaped(&self) -> Duration {
        Duration::from_millis(self.leaped_ms.load(Ordering::Relaxed))
    }

    /// As `sleep`, but a leap ends it, too.
    pub async fn sleep_until_leap(&self, wait: Duration) {
        let leaped = self.leaped();
        let mut sleep = self.sleep(wait);
        poll_fn(|cx| match self.leaped() == leaped {
            true => Pin::new(&mut sleep).poll(cx),
            false => Poll::Ready(()),
        })
        .await
    }

    pub fn run_at(&self, at: Duration, event: impl FnOnce() + Send + 'static) {
        self.insert(at, Event::Run(Box::new(event)));
    }

    pub fn run_after(&self, wait: Duration, event: impl FnOnce() + Send + 'static) {
        self.run_at(self.now() + wait, event);
    }

    pub fn sleep_until(&self, at: Duration) -> Sleep {
        Sleep { scheduler: self.clone(), at, waiting: None }
    }

    pub fn sleep(&self, wait: Duration) -> Sleep {
        self.sleep_until(self.now() + wait)
    }

    fn insert(&self, at: Duration, event: Event) -> Key {
        let mut queue = self.queue.lock().unwrap();
        queue.inserted += 1;
        let key = (at, queue.inserted);
        queue.events.insert(key, event);
        queue.arm(&self.time);
        key
    }

    fn run_due(&self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            let event = {
                let mut queue = self.queue.lock().unwrap();
                queue.driver.get_or_insert_with(|| cx.waker().clone());
                let due = queue.events.first_entry().filter(|e| e.key().0 <= self.time.elapsed());
                match due {
                    Some(entry) => entry.remove(),
                    None => {
                        queue.armed = None;
                        queue.arm(&self.time);
                        return Poll::Pending;
                    }
                }
            };
            match event {
                Event::Wake(waker) => waker.wake(),
                Event::Run(run) => run(),
            }
        }
    }
}

impl Queue {
    /// Has madsim wake the driver when the first event is due, unless it will already.
    fn arm(&mut self, time: &TimeHandle) {
        let (Some((&(at, _), _)), Some(driver)) = (self.events.first_key_value(), &self.driver)
        else {
            return;
        };
        if self.armed.is_some_and(|armed| armed <= at) {
            return;
        }
        self.armed = Some(at);
        // A madsim sleep has a floor of 1 ms when made, but not when reset.
        let mut timer = pin!(time.sleep(Duration::ZERO));
        timer.as_mut().reset(time.now_instant() + at.saturating_sub(time.elapsed()));
        if timer.poll(&mut Context::from_waker(driver)).is_ready() {
            driver.wake_by_ref();
        }
    }
}

/// Ends once the run's time reaches `at`. One entry in the queue, gone when dropped.
pub struct Sleep {
    scheduler: Scheduler,
    at: Duration,
    waiting: Option<(Key, Waker)>,
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if self.scheduler.now() >= self.at {
            return Poll::Ready(());
        }
        if self.waiting.as_ref().is_some_and(|(_, waker)| waker.will_wake(cx.waker())) {
            return Poll::Pending;
        }
        self.unregister();
        let key = self.scheduler.insert(self.at, Event::Wake(cx.waker().clone()));
        self.waiting = Some((key, cx.waker().clone()));
        Poll::Pending
    }
}

impl Sleep {
    fn unregister(&mut self) {
        if let Some((key, _)) = self.waiting.take() {
            // Dropped after the lock is released: a waker may own the last piece of a task.
            let forgotten = self.scheduler.queue.lock().unwrap().events.remove(&key);
            drop(forgotten);
        }
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        self.unregister();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use madsim::runtime::{Handle, Runtime};

    use super::*;

    fn in_simulation<F: Future>(test: impl FnOnce(Scheduler) -> F) -> F::Output {
        Runtime::with_seed_and_config(1, madsim::Config::default()).block_on(async {
            let host = Handle::current().create_node().name("fabric").build();
            test(Scheduler::start(&host)).await
        })
    }

    #[test]
    fn sleeps_end_at_their_time_and_events_run_in_order() {
        in_simulation(|scheduler| async move {
            let seen = Arc::new(Mutex::new(vec![]));
            for micros in [30, 10, 20, 10] {
                let (seen, agenda2) = (seen.clone(), scheduler.clone());
                scheduler.run_after(Duration::from_micros(micros), move || {
                    seen.lock().unwrap().push((micros, agenda2.now().as_micros() as u64));
                });
            }
            scheduler.sleep(Duration::from_micros(100)).await;
            let order: Vec<_> = seen.lock().unwrap().iter().map(|(due, _)| *due).collect();
            assert_eq!(order, [10, 10, 20, 30]);
            assert!(seen.lock().unwrap().iter().all(|(due, ran)| ran >= due && *ran <= due + 5));
        });
    }

    #[test]
    fn a_dropped_sleep_leaves_nothing_behind() {
        in_simulation(|scheduler| async move {
            for _ in 0..100 {
                let mut long = pin!(scheduler.sleep(Duration::from_secs(1000)));
                poll_fn(|cx| {
                    assert!(long.as_mut().poll(cx).is_pending());
                    Poll::Ready(())
                })
                .await;
            }
            scheduler.sleep(Duration::from_millis(1)).await;
            assert_eq!(scheduler.queue.lock().unwrap().events.len(), 0);
        });
    }
}
