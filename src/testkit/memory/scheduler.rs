//! Runs the tasks of several processes on one thread, in virtual time.
//!
//! A seed decides which of the ready tasks runs next. When none is ready, the clock jumps to the end of the next
//! sleep. So a run is the same on every machine, however busy that is.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use ottla_base::env::Task;

use super::clock::ManualClock;

/// Each poll takes this long, so that time also passes for a loop that never sleeps.
const POLL_TIME: Duration = Duration::from_micros(50);

type BoxedTask = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Tasks that are killed together.
#[derive(Clone)]
pub struct Process {
    id: u64,
    scheduler: Arc<Scheduler>,
}

pub struct ScheduledTask {
    id: TaskId,
    scheduler: Arc<Scheduler>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct TaskId {
    process: u64,
    number: u64,
}

struct Scheduler {
    clock: ManualClock,
    state: Mutex<State>,
}

/// No task is polled or dropped under its lock, because either may wake or spawn another one.
#[derive(Default)]
struct State {
    tasks: BTreeMap<TaskId, (BoxedTask, Waker)>,
    /// Not a queue: a `watch` channel of Tokio wakes its receivers in a random order.
    ready: BTreeSet<TaskId>,
    aborted: BTreeSet<TaskId>,
    killed: BTreeSet<u64>,
    last_id: u64,
    random: u64,
}

impl Process {
    /// The first process of a new scheduler.
    pub fn first(seed: u64) -> Process {
        let state = Mutex::new(State { random: seed, ..State::default() });
        Process { id: 0, scheduler: Arc::new(Scheduler { clock: ManualClock::default(), state }) }
    }

    /// Another process of the same scheduler.
    pub fn sibling(&self) -> Process {
        Process { id: self.scheduler.state().next_id(), scheduler: self.scheduler.clone() }
    }

    pub fn clock(&self) -> &ManualClock {
        &self.scheduler.clock
    }

    pub fn random_u64(&self) -> u64 {
        self.scheduler.state().random_u64()
    }

    pub fn spawn(&self, task: BoxedTask) -> ScheduledTask {
        let (id, waker) = self.new_task();

        let mut state = self.scheduler.state();
        if !state.killed.contains(&self.id) {
            state.tasks.insert(id, (task, waker));
        }
        ScheduledTask { id, scheduler: self.scheduler.clone() }
    }

    /// Runs all processes until `main` ends. The panic of any task is that of the caller.
    pub fn block_on(&self, mut main: Pin<&mut dyn Future<Output = ()>>) {
        let (main_id, waker) = self.new_task();
        loop {
            let id = self.scheduler.next_ready();
            if id != main_id {
                self.scheduler.poll(id);
            } else if main.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
                return;
            }
            self.clock().advance(POLL_TIME);
        }
    }

    /// Drops its tasks, and with them its sockets and locks. The caller must not be one of them.
    pub fn kill(&self) {
        let mut state = self.scheduler.state();
        state.killed.insert(self.id);
        let tasks: Vec<_> = state.tasks.extract_if(.., |id, _| id.process == self.id).collect();

        drop(state);
        drop(tasks);
    }

    fn new_task(&self) -> (TaskId, Waker) {
        let id = TaskId { process: self.id, number: self.scheduler.state().next_id() };
        let waker = Waker::from(Arc::new(ScheduledTask { id, scheduler: self.scheduler.clone() }));
        waker.wake_by_ref();
        (id, waker)
    }
}

impl Task for ScheduledTask {
    fn abort(&self) {
        let mut state = self.scheduler.state();
        state.aborted.insert(self.id);
        state.ready.insert(self.id);
    }
}

impl Wake for ScheduledTask {
    fn wake(self: Arc<Self>) {
        self.scheduler.state().ready.insert(self.id);
    }
}

impl Scheduler {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    fn next_ready(&self) -> TaskId {
        loop {
            if let Some(id) = self.state().take_ready() {
                return id;
            }
            let idle = self.clock.until_next_wakeup().expect("deadlock: no task runs or sleeps");
            self.clock.advance(idle);
        }
    }

    fn poll(&self, id: TaskId) {
        let is_aborted = self.state().aborted.remove(&id);
        // A waker may outlive its task.
        let Some((mut task, waker)) = self.state().tasks.remove(&id) else { return };

        if !is_aborted && task.as_mut().poll(&mut Context::from_waker(&waker)).is_pending() {
            self.state().tasks.insert(id, (task, waker));
        }
    }
}

impl State {
    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// SplitMix64.
    fn random_u64(&mut self) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.random ^ (self.random >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    fn take_ready(&mut self) -> Option<TaskId> {
        let draw = self.random_u64() as usize;
        let index = draw.checked_rem(self.ready.len())?;
        let id = *self.ready.iter().nth(index)?;
        self.ready.take(&id)
    }
}
