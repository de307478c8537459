//! Any `Env` behind one concrete type.
//!
//! Generic code is generated again for each `Env`, in each crate that uses it. So the broker is
//! written for `DynEnv` alone, and the binary, the tests and the simulator link that one copy.
//!
//! Each trait has a twin that can be a trait object. `Erased` implements the twin, and a `Dyn…` handle implements
//! the trait by it.

// A method with a default that is not forwarded would silently lose the wrapped one.
#![deny(clippy::missing_trait_methods)]

use std::any::Any;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use self::clock::DynClock;
use self::disk::{DynDisk, DynFile};
use self::net::{DynNet, DynWriter, downcast_writer};
use super::counter::Counter;
use super::store::{Store, StoreError, StoreOptions};
use super::{Env, Task, kerberos, loggers, probe, usage};
use crate::limits::bound::{Bound, Branch};

pub mod clock;
pub mod disk;
pub mod net;

/// A future whose code is generated where it is boxed, and not where it is awaited.
pub type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

pub type AnyValue = Box<dyn Any + Send>;
pub type AnyWork = Box<dyn FnOnce() -> AnyValue + Send>;

/// Keeps the methods of a trait apart from those of its twin.
struct Erased<T>(T);

/// One pointer, because each log and each read has a clone.
#[derive(Clone)]
pub struct DynEnv(Arc<Parts>);

struct Parts {
    clock: DynClock,
    net: DynNet,
    disk: DynDisk,
    /// In the order of `Bound::VARIANTS`. Some are read for each request.
    bounds: [usize; Bound::VARIANTS.len()],
    env: Box<dyn EnvObject>,
}

pub struct DynTask(Box<dyn Task>);

impl DynEnv {
    pub fn new(env: impl Env) -> DynEnv {
        if let Some(erased) = (&env as &dyn Any).downcast_ref::<DynEnv>() {
            return erased.clone();
        }

        DynEnv(Arc::new(Parts {
            clock: DynClock::new(env.clock().clone()),
            net: DynNet::new(env.net().clone()),
            disk: DynDisk::new(env.disk().clone()),
            bounds: std::array::from_fn(|at| env.bound(Bound::VARIANTS[at])),
            env: Box::new(Erased(env)),
        }))
    }
}

impl Task for DynTask {
    fn abort(&self) {
        self.0.abort();
    }
}

impl Env for DynEnv {
    type Clock = DynClock;
    type Net = DynNet;
    type Disk = DynDisk;
    type Task = DynTask;

    fn clock(&self) -> &DynClock {
        &self.0.clock
    }

    fn net(&self) -> &DynNet {
        &self.0.net
    }

    fn disk(&self) -> &DynDisk {
        &self.0.disk
    }

    fn random_u64(&self) -> u64 {
        self.0.env.random_u64()
    }

    fn conns_max(&self) -> usize {
        self.0.env.conns_max()
    }

    fn first_producer_epoch(&self, transactional_id: &str) -> i16 {
        self.0.env.first_producer_epoch(transactional_id)
    }

    fn first_value(&self, counter: Counter<'_>) -> i64 {
        self.0.env.first_value(counter)
    }

    fn first_release(&self) -> Option<&str> {
        self.0.env.first_release()
    }

    fn bound(&self, bound: Bound) -> usize {
        self.0.bounds[bound as usize]
    }

    fn duration(&self, bound: Bound) -> Duration {
        Duration::from_millis(self.bound(bound) as u64)
    }

    fn on_branch(&self, branch: Branch) {
        self.0.env.on_branch(branch);
    }

    fn loggers(&self) -> Option<&dyn loggers::Loggers> {
        self.0.env.loggers()
    }

    fn kerberos(&self) -> Option<kerberos::Library> {
        self.0.env.kerberos()
    }

    fn store(&self, options: &StoreOptions) -> Result<Arc<dyn Store>, StoreError> {
        self.0.env.store(options)
    }

    fn usage(&self) -> Option<usage::Usage> {
        self.0.env.usage()
    }

    fn yield_now(&self) -> impl Future<Output = ()> + Send {
        self.0.env.yield_now()
    }

    fn yield_core(&self) {
        self.0.env.yield_core();
    }

    fn spawn(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> DynTask {
        self.0.env.spawn(name, Box::pin(task))
    }

    fn spawn_urgent(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> DynTask {
        self.0.env.spawn_urgent(name, Box::pin(task))
    }

    /// Not `async`: the work runs even if nobody polls for its result.
    fn offload<R: Send + 'static>(
        &self,
        work: impl FnOnce() -> R + Send + 'static,
    ) -> impl Future<Output = R> + Send {
        downcast_result(self.0.env.offload(Box::new(move || Box::new(work()))))
    }

    fn offload_for_peer<R: Send + 'static>(
        &self,
        work: impl FnOnce() -> R + Send + 'static,
    ) -> impl Future<Output = R> + Send {
        downcast_result(self.0.env.offload_for_peer(Box::new(move || Box::new(work()))))
    }

    fn cores(&self) -> usize {
        self.0.env.cores()
    }

    fn thread_time(&self) -> Duration {
        self.0.env.thread_time()
    }

    async fn send_file(
        &self,
        to: &mut DynWriter,
        file: &DynFile,
        at: u64,
        len: u64,
    ) -> io::Result<u64> {
        self.0.env.send_file(to, file, at, len).await
    }

    fn expect_more(&self, to: &mut DynWriter, more: bool) {
        self.0.env.expect_more(to, more);
    }

    fn probe(&self, event: impl FnOnce() -> probe::Event) {
        let mut event = Some(event);
        self.0.env.probe(&mut || event.take().expect("an event is made at most once")());
    }
}

pub async fn downcast_result<R: 'static>(work: impl Future<Output = AnyValue>) -> R {
    *work.await.downcast().expect("the work returns this type")
}

trait EnvObject: Send + Sync {
    fn random_u64(&self) -> u64;
    fn conns_max(&self) -> usize;
    fn first_producer_epoch(&self, transactional_id: &str) -> i16;
    fn first_value(&self, counter: Counter<'_>) -> i64;
    fn first_release(&self) -> Option<&str>;
    fn on_branch(&self, branch: Branch);
    fn loggers(&self) -> Option<&dyn loggers::Loggers>;
    fn kerberos(&self) -> Option<kerberos::Library>;
    fn store(&self, options: &StoreOptions) -> Result<Arc<dyn Store>, StoreError>;
    fn usage(&self) -> Option<usage::Usage>;
    fn yield_now(&self) -> Boxed<'_, ()>;
    fn yield_core(&self);
    fn spawn(&self, name: &'static str, task: Boxed<'static, ()>) -> DynTask;
    fn spawn_urgent(&self, name: &'static str, task: Boxed<'static, ()>) -> DynTask;
    fn offload(&self, work: AnyWork) -> Boxed<'_, AnyValue>;
    fn offload_for_peer(&self, work: AnyWork) -> Boxed<'_, AnyValue>;
    fn cores(&self) -> usize;
    fn thread_time(&self) -> Duration;
    fn send_file<'a>(
        &'a self,
        to: &'a mut DynWriter,
        file: &'a DynFile,
        at: u64,
        len: u64,
    ) -> Boxed<'a, io::Result<u64>>;
    fn expect_more(&self, to: &mut DynWriter, more: bool);
    fn probe(&self, event: &mut dyn FnMut() -> probe::Event);
}

impl<E: Env> EnvObject for Erased<E> {
    fn random_u64(&self) -> u64 {
        self.0.random_u64()
    }

    fn conns_max(&self) -> usize {
        self.0.conns_max()
    }

    fn first_producer_epoch(&self, transactional_id: &str) -> i16 {
        self.0.first_producer_epoch(transactional_id)
    }

    fn first_value(&self, counter: Counter<'_>) -> i64 {
        self.0.first_value(counter)
    }

    fn first_release(&self) -> Option<&str> {
        self.0.first_release()
    }

    fn on_branch(&self, branch: Branch) {
        self.0.on_branch(branch);
    }

    fn loggers(&self) -> Option<&dyn loggers::Loggers> {
        self.0.loggers()
    }

    fn kerberos(&self) -> Option<kerberos::Library> {
        self.0.kerberos()
    }

    fn store(&self, options: &StoreOptions) -> Result<Arc<dyn Store>, StoreError> {
        self.0.store(options)
    }

    fn usage(&self) -> Option<usage::Usage> {
        self.0.usage()
    }

    fn yield_now(&self) -> Boxed<'_, ()> {
        Box::pin(self.0.yield_now())
    }

    fn yield_core(&self) {
        self.0.yield_core();
    }

    fn spawn(&self, name: &'static str, task: Boxed<'static, ()>) -> DynTask {
        DynTask(Box::new(self.0.spawn(name, task)))
    }

    fn spawn_urgent(&self, name: &'static str, task: Boxed<'static, ()>) -> DynTask {
        DynTask(Box::new(self.0.spawn_urgent(name, task)))
    }

    fn offload(&self, work: AnyWork) -> Boxed<'_, AnyValue> {
        Box::pin(self.0.offload(work))
    }

    fn offload_for_peer(&self, work: AnyWork) -> Boxed<'_, AnyValue> {
        Box::pin(self.0.offload_for_peer(work))
    }

    fn cores(&self) -> usize {
        self.0.cores()
    }

    fn thread_time(&self) -> Duration {
        self.0.thread_time()
    }

    fn send_file<'a>(
        &'a self,
        to: &'a mut DynWriter,
        file: &'a DynFile,
        at: u64,
        len: u64,
    ) -> Boxed<'a, io::Result<u64>> {
        Box::pin(self.0.send_file(downcast_writer(to), file.downcast(), at, len))
    }

    fn expect_more(&self, to: &mut DynWriter, more: bool) {
        self.0.expect_more(downcast_writer(to), more);
    }

    fn probe(&self, event: &mut dyn FnMut() -> probe::Event) {
        self.0.probe(event);
    }
}
