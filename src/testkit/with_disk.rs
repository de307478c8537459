//! The real environment with another disk, for tests.

use std::future::Future;

use ottla_base::env::Env;
use ottla_base::env::disk::Disk;
use ottla_os::clock::TokioClock;
use ottla_os::net::TokioNet;
use ottla_os::{TokioEnv, TokioTask};

#[derive(Clone)]
pub struct WithDisk<D> {
    real: TokioEnv,
    disk: D,
}

impl<D> WithDisk<D> {
    pub fn new(real: TokioEnv, disk: D) -> WithDisk<D> {
        WithDisk { real, disk }
    }
}

impl<D: Disk> Env for WithDisk<D> {
    type Clock = TokioClock;
    type Net = TokioNet;
    type Disk = D;
    type Task = TokioTask;

    fn clock(&self) -> &TokioClock {
        self.real.clock()
    }

    fn net(&self) -> &TokioNet {
        self.real.net()
    }

    fn disk(&self) -> &D {
        &self.disk
    }

    fn random_u64(&self) -> u64 {
        self.real.random_u64()
    }

    fn spawn(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> TokioTask {
        self.real.spawn(name, task)
    }

    fn offload<R: Send + 'static>(
        &self,
        work: impl FnOnce() -> R + Send + 'static,
    ) -> impl Future<Output = R> + Send {
        self.real.offload(work)
    }
}
