//! Tasks that run late. madsim only picks the order of the ready tasks, but on a busy machine one
//! of them may wait while all others go on.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use ottla_protocol::records::crc;

use crate::prng::Prng;
use crate::scheduler::{Scheduler, Sleep};

/// The share of the kinds of tasks that a fault strikes, and the share of their polls that are late.
const KINDS: f64 = 0.3;
const POLLS: f64 = 0.05;
const DELAY_MAX: Duration = Duration::from_millis(200);

/// Decides which polls of one node are late.
#[derive(Clone, Default)]
pub struct Lateness(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    fault: Option<Fault>,
    /// When the last delay ends.
    punctual_since: Duration,
}

struct Fault {
    until: Duration,
    /// It is only forked, so a kind of task is struck for the whole fault or not at all.
    kinds: Prng,
    polls: Prng,
}

pub(crate) struct DelayedTask {
    lateness: Lateness,
    scheduler: Scheduler,
    name: &'static str,
    task: Pin<Box<dyn Future<Output = ()> + Send>>,
    delay: Option<Sleep>,
}

impl Lateness {
    pub fn begin(&self, until: Duration, prng: Prng) {
        self.0.lock().unwrap().fault = Some(Fault { until, kinds: prng.fork(0), polls: prng });
    }

    pub fn end(&self) {
        self.0.lock().unwrap().fault = None;
    }

    /// This is in the future while a task waits.
    pub(crate) fn punctual_since(&self) -> Duration {
        self.0.lock().unwrap().punctual_since
    }

    pub(crate) fn applied_to(
        &self,
        scheduler: &Scheduler,
        name: &'static str,
        task: Pin<Box<dyn Future<Output = ()> + Send>>,
    ) -> DelayedTask {
        DelayedTask {
            lateness: self.clone(),
            scheduler: scheduler.clone(),
            name,
            task,
            delay: None,
        }
    }

    fn draw_delay(&self, scheduler: &Scheduler, name: &str) -> Option<Sleep> {
        let mut state = self.0.lock().unwrap();
        let fault = state.fault.as_mut().filter(|fault| scheduler.now() < fault.until)?;
        let is_late = fault.polls.happens(POLLS)
            && fault.kinds.fork(crc(0, name.as_bytes()).into()).happens(KINDS);
        if !is_late {
            return None;
        }

        let end = scheduler.now() + fault.polls.duration(Duration::ZERO..DELAY_MAX);
        state.punctual_since = state.punctual_since.max(end);
        Some(scheduler.sleep_until(end))
    }
}

impl Future for DelayedTask {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.delay.is_none() {
            self.delay = self.lateness.draw_delay(&self.scheduler, self.name);
        }
        if let Some(delay) = &mut self.delay {
            ready!(Pin::new(delay).poll(context));
            self.delay = None;
        }

        self.task.as_mut().poll(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::prng::Subsystem;
    use crate::world::World;

    #[test]
    fn some_kinds_of_tasks_are_late_until_the_fault_ends() {
        World::run(1, |world| async move {
            let lateness = Lateness::default();
            let count_late = async || {
                let mut late = 0;
                for name in "a b c d e f g h i j k l m n o p q r s t".split(' ') {
                    let began = world.now();
                    for _ in 0..200 {
                        lateness.applied_to(&world.scheduler, name, Box::pin(async {})).await;
                    }
                    late += usize::from(world.now() > began);
                }
                late
            };

            lateness.begin(Duration::MAX, Prng::stream(1, Subsystem::Fault, 0, 0));
            assert!((2..12).contains(&count_late().await));

            lateness.end();
            assert_eq!(count_late().await, 0);
        });
    }
}
