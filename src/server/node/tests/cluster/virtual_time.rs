//! Runs a test under `testkit/memory/scheduler`, and gives it the clock of that run.

use std::cell::RefCell;
use std::pin::pin;
use std::time::Duration;

use ottla_base::env::clock::{Clock, Elapsed};
use ottla_base::types::Instant;
use ottla_testkit::memory::clock::MemoryClock;
use ottla_testkit::memory::scheduler::Process;

/// Nodes never fall idle, so a test that hangs would otherwise run for ever.
const TEST_TIME_MAX: Duration = Duration::from_secs(300);

thread_local! {
    static PROCESS: RefCell<Option<Process>> = const { RefCell::new(None) };
}

/// `OTTLA_TEST_SEED` chooses another order of the tasks.
pub fn run(test: impl Future<Output = ()>) {
    let seed = std::env::var("OTTLA_TEST_SEED");
    run_with_seed(seed.map_or(0, |seed| seed.parse().expect("OTTLA_TEST_SEED is a number")), test);
}

pub fn run_with_seed(seed: u64, test: impl Future<Output = ()>) {
    let process = Process::first(seed);
    PROCESS.set(Some(process.clone()));
    process.spawn(Box::pin(async {
        sleep(TEST_TIME_MAX).await;
        panic!("the test has not ended after {TEST_TIME_MAX:?} of virtual time");
    }));

    process.block_on(pin!(test));
    process.kill();
}

/// The process of the test and its clients.
pub fn test_process() -> Process {
    PROCESS.with_borrow(Option::clone).expect("the test is inside of `run`")
}

pub fn now() -> Instant {
    clock().now()
}

pub async fn sleep(time: Duration) {
    clock().sleep(time).await;
}

/// Unlike `Clock::timeout`, it takes a future that is not `Send`.
pub async fn timeout<T>(limit: Duration, future: impl Future<Output = T>) -> Result<T, Elapsed> {
    tokio::select! {
        biased;
        output = future => Ok(output),
        () = sleep(limit) => Err(Elapsed),
    }
}

fn clock() -> MemoryClock {
    MemoryClock::Held(test_process().clock().clone())
}
