//! A second runtime, for votes and heartbeats.
//!
//! A task waits for its turn behind all that are ready. With thousands of busy connections, the
//! steps of one heartbeat add up to seconds. These threads have their own tasks, sockets and
//! timers, and the kernel gives them their share of the cores.

use std::io;
use std::thread;

use tokio::runtime::{Handle, Runtime};

use super::{blocking, runtime_builder};

/// A long decision of the controller holds up no vote.
const WORKERS: usize = 2;

/// Ends the second runtime when it is dropped.
struct Owner(Option<Runtime>);

/// The new runtime ends with `main`.
pub(super) fn start(main: &Handle) -> io::Result<Handle> {
    let runtime = runtime_builder()
        .worker_threads(WORKERS)
        .thread_name("ottla-urgent")
        .on_thread_start(blocking::always_hand_over_on_this_thread)
        .build()?;
    let handle = runtime.handle().clone();

    let owner = Owner(Some(runtime));
    main.spawn(async move {
        std::future::pending::<()>().await;
        drop(owner);
    });
    Ok(handle)
}

impl Drop for Owner {
    /// A runtime waits for its threads when it is dropped, which tokio refuses inside another one.
    fn drop(&mut self) {
        let runtime = self.0.take();
        _ = thread::spawn(move || drop(runtime)).join();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Barrier, mpsc};
    use std::time::Duration;

    use ottla_base::env::Env;
    use ottla_base::env::clock::Clock;
    use ottla_base::env::disk::Disk;

    use crate::TokioEnv;

    #[test]
    fn an_urgent_task_runs_while_all_workers_are_taken_and_a_disk_hangs() {
        const HANGING_CALLS: usize = 4;
        let (runtime, env) = TokioEnv::with_new_runtime().unwrap();
        let release = Arc::new(Barrier::new(env.cores() + HANGING_CALLS + 1));
        let (sender, events) = mpsc::channel();
        let next_event = || {
            let Ok(()) = events.recv_timeout(Duration::from_secs(60)) else {
                eprintln!("an urgent task stands still, and the runtime would never end");
                std::process::abort();
            };
        };

        for _ in 0..env.cores() {
            let (release, sender) = (release.clone(), sender.clone());
            env.spawn("client", async move { _ = (sender.send(()), release.wait()) });
            next_event();
        }
        for _ in 0..HANGING_CALLS {
            let (release, sender, disk) = (release.clone(), sender.clone(), env.disk().clone());
            env.spawn_urgent("quorum", async move {
                disk.may_block(|| _ = (sender.send(()), release.wait()));
            });
            next_event();
        }

        let clock = env.clock().clone();
        env.spawn_urgent("heartbeats", async move {
            clock.sleep(Duration::from_millis(1)).await;
            sender.send(()).unwrap();
            std::future::pending::<()>().await;
        });
        next_event();

        release.wait();
        drop(runtime);
        assert!(events.recv().is_err(), "the end of the runtime drops the urgent tasks, too");
    }
}
