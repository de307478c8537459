//! `MemoryEnv` as an `Env`: its tasks and random numbers.

use std::pin::Pin;
use std::sync::atomic::Ordering;

use ottla_base::env::{Env, Task};

use super::clock::MemoryClock;
use super::net::MemoryNet;
use super::{MemoryDisk, MemoryEnv, MemoryTask, Runtime};

impl Task for MemoryTask {
    fn abort(&self) {
        self.0.abort();
    }
}

impl Env for MemoryEnv {
    type Clock = MemoryClock;
    type Net = MemoryNet;
    type Disk = MemoryDisk;
    type Task = MemoryTask;

    fn clock(&self) -> &MemoryClock {
        &self.clock
    }

    fn net(&self) -> &MemoryNet {
        &self.net
    }

    fn disk(&self) -> &MemoryDisk {
        &self.disk
    }

    fn random_u64(&self) -> u64 {
        match (&self.draws, &self.runtime) {
            (Some(draws), _) => {
                draws.fetch_add(1, Ordering::Relaxed).wrapping_mul(0x9e37_79b9_7f4a_7c15)
            }
            (None, Runtime::Real(real)) => real.random_u64(),
            (None, Runtime::Scheduled(process)) => process.random_u64(),
        }
    }

    fn spawn(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> MemoryTask {
        let task: Pin<Box<dyn Future<Output = ()> + Send>> = Box::pin(task);
        MemoryTask(match &self.runtime {
            Runtime::Real(real) => Box::new(real.spawn(name, task)),
            Runtime::Scheduled(process) => Box::new(process.spawn(task)),
        })
    }

    async fn offload<R: Send + 'static>(&self, work: impl FnOnce() -> R + Send + 'static) -> R {
        // At once: what a test waits for does not hang on other threads.
        work()
    }
}
