//! The nodes of a run, and what may befall them: start, crash, power loss, pause, restart.
//!
//! A node is hardware: a disk, a clock, an address. What runs on it is a process, numbered by its
//! incarnation, and dies with it. Every process is a madsim node of its own that is never started
//! again, so nothing of a dead one can be mistaken for its successor.

use std::any::Any;
use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use madsim::runtime::{Handle, NodeHandle, Runtime};
use ottla_base::env::erased::DynEnv;
use ottla_base::env::probe::Event;
use ottla_base::limits::bound::Branch;
use ottla_base::types::NodeId;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use crate::clock::NodeClock;
use crate::disk::NodeDisk;
use crate::disk::power_loss::SurvivingWrites;
use crate::env::{Process, SimEnv, Tasks};
use crate::lateness::Lateness;
use crate::net::network::Network;
use crate::net::{SimNet, Watchers};
use crate::prng::{Prng, Subsystem};
use crate::scheduler::Scheduler;
use crate::store::SimStore;
use crate::trace::{Trace, TraceEvent};
use crate::triggers::{LONG_WORK, Window};

/// What runs on a node, each time it starts. An `Err` says why it stopped by itself.
pub type Program = Arc<dyn Fn(SimEnv) -> Running + Send + Sync>;
pub type Running = Pin<Box<dyn Future<Output = Result<(), String>> + Send>>;

/// Sees every probe at the moment it fires.
pub type Observer = Arc<dyn Fn(&World, usize, &Event) + Send + Sync>;

/// Is told when a process ended by itself, and how.
pub type ExitHook = Arc<dyn Fn(&World, usize, &Result<(), String>) + Send + Sync>;

#[derive(Clone)]
pub struct World {
    pub scheduler: Scheduler,
    pub trace: Arc<Trace>,
    pub network: Network,
    pub store: SimStore,
    seed: u64,
    nodes: Arc<Mutex<Vec<Node>>>,
    observer: Arc<Mutex<Option<Observer>>>,
    exit_hook: Arc<Mutex<Option<ExitHook>>>,
    branches: Arc<Mutex<BTreeMap<Branch, u64>>>,
}

struct Node {
    name: Arc<str>,
    program: Program,
    clock: NodeClock,
    disk: NodeDisk,
    incarnations: u64,
    /// The last fault that ended a process here, and the number of starts after each one. They key the
    /// random numbers of the next process, so that other faults have no influence on it. No key is used twice:
    /// a new disk would get the directory id of a former one.
    last_fault_id: u64,
    starts: BTreeMap<u64, u64>,
    /// The process that runs.
    process: Option<NodeHandle>,
    /// When it was started, or resumed after a pause.
    runs_since: Duration,
    /// Whether the process that runs, or ran last, has said that it serves.
    serving: Arc<AtomicBool>,
    /// Nobody starts it, or lets it go on.
    frozen: bool,
    /// The observer and the exit hook hear of it.
    is_watched: bool,
    /// Of the connections that its processes accept.
    watchers: Option<Watchers>,
    /// Asks it to end.
    stop: Option<oneshot::Sender<()>>,
    tasks: Tasks,
    threads_stalled_until: Arc<Mutex<Duration>>,
    lateness: Lateness,
    exits: Vec<Result<(), String>>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Hardware {
    pub drift_ppm: i64,
    pub wall_offset_ms: i64,
    pub disk_bytes: u64,
}

pub fn id_of(node: usize) -> NodeId {
    NodeId(node as i32 + 1)
}

pub fn node_of(id: NodeId) -> usize {
    id.0 as usize - 1
}

/// Wraps the payload of a panic on a client's host. The assertion may stand in the library all the same.
pub struct ClientPanic(pub Box<dyn Any + Send>);

pub fn client_program<F: Future<Output = ()> + Send + 'static>(
    client: impl Fn(DynEnv) -> F + Send + Sync + 'static,
) -> Program {
    Arc::new(move |env| -> Running {
        let mut running = Box::pin(client(DynEnv::new(env)));
        Box::pin(poll_fn(move |context| {
            let polled = catch_unwind(AssertUnwindSafe(|| running.as_mut().poll(context)));
            polled.unwrap_or_else(|payload| resume_unwind(Box::new(ClientPanic(payload)))).map(Ok)
        }))
    })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kill {
    /// kill -9: the kernel lives, and so do its caches.
    Process,
    Power(SurvivingWrites),
}

impl World {
    pub fn new(seed: u64) -> World {
        let host = Handle::current().create_node().name("fabric").build();
        World::within(Scheduler::start(&host), Arc::default(), seed)
    }

    /// Runs a test in a new world.
    pub fn run<F: Future>(seed: u64, test: impl FnOnce(World) -> F) -> F::Output {
        let runtime = Runtime::with_seed_and_config(seed, madsim::Config::default());
        runtime.block_on(async { test(World::new(seed)).await })
    }

    /// For a second cluster: it has a network and a store of its own, and shares the time and the trace.
    pub fn beside(&self) -> World {
        let world = World::within(self.scheduler.clone(), self.trace.clone(), !self.seed);
        World { branches: self.branches.clone(), ..world }
    }

    /// For another cluster on this store. Each `number` gives its nodes other random values.
    pub fn with_same_store(&self, number: u64) -> World {
        let seed = self.seed.wrapping_add(number);
        let world = World::within(self.scheduler.clone(), self.trace.clone(), seed);
        World { store: self.store.with_own_observer(), ..world }
    }

    fn within(scheduler: Scheduler, trace: Arc<Trace>, seed: u64) -> World {
        let store = SimStore::new(scheduler.clone(), trace.clone(), seed);
        let network = Network::new(scheduler.clone(), trace.clone(), seed);
        let (nodes, observer, exit_hook) = (Arc::default(), Arc::default(), Arc::default());
        let branches = Arc::default();
        World { scheduler, trace, network, store, seed, nodes, observer, exit_hook, branches }
    }

    pub fn set_observer(&self, observer: Observer) {
        *self.observer.lock().unwrap() = Some(observer);
    }

    pub fn set_exit_hook(&self, exit_hook: ExitHook) {
        *self.exit_hook.lock().unwrap() = Some(exit_hook);
    }

    /// A new node, off. Its index is its host number in the network.
    pub fn add_node(&self, name: &str, hardware: &Hardware, program: Program) -> usize {
        let index = self.network.add_host();
        let prng = |subsystem| Prng::stream(self.seed, subsystem, index as u64, 0);
        let Hardware { drift_ppm, wall_offset_ms, disk_bytes } = *hardware;
        let drawn = prng(Subsystem::Clock);
        let clock = NodeClock::new(self.scheduler.clone(), drift_ppm, wall_offset_ms, drawn);
        let (scheduler, trace) = (self.scheduler.clone(), self.trace.clone());
        let drawn = prng(Subsystem::Disk);
        let disk = NodeDisk::new(name, scheduler, trace, clock.clone(), disk_bytes, drawn);
        let mut nodes = self.nodes();
        assert_eq!(nodes.len(), index);
        nodes.push(Node {
            name: name.into(),
            program,
            clock,
            disk,
            incarnations: 0,
            last_fault_id: 0,
            starts: BTreeMap::new(),
            process: None,
            runs_since: Duration::ZERO,
            serving: Arc::default(),
            frozen: false,
            is_watched: true,
            watchers: None,
            stop: None,
            tasks: Tasks::default(),
            threads_stalled_until: Arc::default(),
            lateness: Lateness::default(),
            exits: vec![],
        });
        index
    }

    /// Starts a process, unless one runs, or the node is frozen.
    pub fn start(&self, node: usize) {
        let mut nodes = self.nodes();
        let state = &mut nodes[node];
        if state.process.is_some() || state.frozen {
            return;
        }
        state.incarnations += 1;
        let incarnation = state.incarnations;
        let name = format!("{}.{incarnation}", state.name);
        let host = Handle::current().create_node().name(name).build();
        state.process = Some(host.clone());
        let starts = state.starts.entry(state.last_fault_id).or_default();
        let key = state.last_fault_id << 16 | *starts;
        *starts += 1;
        let prng = |subsystem| Prng::stream(self.seed, subsystem, node as u64, 1 + key);
        state.disk.set_prng(prng(Subsystem::Disk));
        self.network.power_on(node);
        state.tasks = Tasks::default();
        state.runs_since = self.now();
        state.serving = Arc::default();
        let (stop, stop_asked) = oneshot::channel();
        state.stop = Some(stop);
        let world = self.clone();
        let branching = self.clone();
        let process = Process {
            scheduler: self.scheduler.clone(),
            clock: state.clock.boot(),
            net: SimNet::new(&self.network, node).with_watchers(state.watchers.clone()),
            disk: state.disk.boot(incarnation),
            store: (self.store.clone(), node),
            handle: host.clone(),
            tasks: state.tasks.clone(),
            threads_stalled_until: state.threads_stalled_until.clone(),
            lateness: state.lateness.clone(),
            stop_requested: Mutex::new(Some(stop_asked)),
            prng: Mutex::new(prng(Subsystem::Process)),
            serving: state.serving.clone(),
            on_probe: Box::new(move |event| world.on_probe(node, event)),
            on_branch: Box::new(move |branch| branching.on_branch(branch)),
        };
        self.record(&state.name, TraceEvent::Start { incarnation });
        let running = (state.program)(SimEnv::new(process));
        let (world, triggers) = (self.clone(), state.disk.triggers().clone());
        drop(nodes);
        triggers.fire(Window::Recovering);
        host.spawn(async move {
            let exit = running.await;
            world.on_exit(node, incarnation, exit);
        });
    }

    /// Ends the running process. A power loss also takes what earlier processes did not sync.
    pub fn kill(&self, node: usize, how: Kill) {
        let (cause, starts) = {
            let state = &self.nodes()[node];
            (state.last_fault_id, state.starts.get(&state.last_fault_id).copied().unwrap_or(0))
        };
        let fate = Prng::stream(self.seed, Subsystem::Fault, cause, 1 + starts);
        self.kill_with(node, how, cause, fate);
    }

    /// The same for a fault of the plan, which draws what is lost from its own stream.
    pub fn kill_with(&self, node: usize, how: Kill, cause: u64, mut fate: Prng) {
        let mut nodes = self.nodes();
        let state = &mut nodes[node];
        state.last_fault_id = cause;
        self.record(&state.name, TraceEvent::Kill(format!("{how:?}")));
        let host = state.process.take();
        match how {
            Kill::Process => {
                self.network.process_crash(node);
                state.disk.process_crash();
            }
            Kill::Power(surviving) => {
                self.network.power_loss(node);
                state.disk.power_loss(surviving, &mut fate);
            }
        }
        drop(nodes);
        if let Some(host) = host {
            Handle::current().kill(host.id());
        }
    }

    /// Asks the process to end in order, as SIGTERM does. False when there is none to ask.
    pub fn request_stop(&self, node: usize) -> bool {
        let mut nodes = self.nodes();
        let state = &mut nodes[node];
        if state.process.is_none() {
            return false;
        }
        self.record(&state.name, TraceEvent::RequestStop);
        // A process is asked only once.
        state.stop.take().is_some_and(|stop| stop.send(()).is_ok())
    }

    /// The process stops running, as under SIGSTOP. Its kernel goes on.
    pub fn pause(&self, node: usize) {
        self.with_process(node, TraceEvent::Pause, |handle, host| handle.pause(host.id()));
    }

    pub fn resume(&self, node: usize) {
        if self.nodes()[node].frozen {
            return;
        }
        self.with_process(node, TraceEvent::Resume, |handle, host| handle.resume(host.id()));
        self.nodes()[node].runs_since = self.now();
    }

    /// A frozen node stays as it is: off, or paused, or running.
    pub fn set_frozen(&self, node: usize, frozen: bool) {
        self.nodes()[node].frozen = frozen;
    }

    /// When the process was started, went on after a pause, or ran a task late.
    pub fn running_since(&self, node: usize) -> Duration {
        let state = &self.nodes()[node];
        state.runs_since.max(state.lateness.punctual_since())
    }

    pub fn lateness(&self, node: usize) -> Lateness {
        self.nodes()[node].lateness.clone()
    }

    pub fn is_running(&self, node: usize) -> bool {
        self.nodes()[node].process.is_some()
    }

    pub fn is_serving(&self, node: usize) -> bool {
        self.nodes()[node].serving.load(Ordering::Relaxed)
    }

    /// Whether a process serves here, and has not been asked to stop.
    pub fn intends_to_serve(&self, node: usize) -> bool {
        self.is_running(node) && self.is_serving(node) && self.nodes()[node].stop.is_some()
    }

    /// How often it was started.
    pub fn incarnation(&self, node: usize) -> u64 {
        self.nodes()[node].incarnations
    }

    pub fn program(&self, node: usize) -> Program {
        self.nodes()[node].program.clone()
    }

    pub fn disk(&self, node: usize) -> NodeDisk {
        self.nodes()[node].disk.clone()
    }

    pub fn clock(&self, node: usize) -> NodeClock {
        self.nodes()[node].clock.clone()
    }

    pub fn name(&self, node: usize) -> Arc<str> {
        self.nodes()[node].name.clone()
    }

    pub fn find(&self, name: &str) -> Option<usize> {
        self.nodes().iter().rposition(|node| *node.name == *name)
    }

    /// The node whose task is running now, if that is one of this world.
    pub fn current_node(&self) -> Option<usize> {
        let current = Some(madsim::plugin::node());
        self.nodes().iter().position(|node| node.process.as_ref().map(NodeHandle::id) == current)
    }

    /// The tasks of the process that runs, or ran last, by name.
    pub fn tasks(&self, node: usize) -> BTreeMap<&'static str, usize> {
        self.nodes()[node].tasks.counts()
    }

    /// How the processes of a node ended that ended by themselves.
    pub fn exits(&self, node: usize) -> Vec<Result<(), String>> {
        self.nodes()[node].exits.clone()
    }

    /// From the next start of the node on.
    pub fn watch_connections(&self, node: usize, watchers: Watchers) {
        self.nodes()[node].watchers = Some(watchers);
    }

    pub fn set_watched(&self, node: usize, is_watched: bool) {
        self.nodes()[node].is_watched = is_watched;
    }

    fn on_probe(&self, node: usize, event: Event) {
        self.record(&self.name(node), TraceEvent::Probe(event.clone()));
        let observer = self.observer.lock().unwrap().clone();
        if let Some(observer) = observer.filter(|_| self.nodes()[node].is_watched) {
            observer(self, node, &event);
        }
    }

    /// Holds back the results of the node's offloaded work.
    pub fn stall_threads(&self, node: usize, wait: Duration) {
        *self.nodes()[node].threads_stalled_until.lock().unwrap() = self.now() + wait;
    }

    fn on_branch(&self, branch: Branch) {
        *self.branches.lock().unwrap().entry(branch).or_default() += 1;
        if let Branch::Reached(bound) = branch
            && LONG_WORK.contains(&bound)
        {
            let all = Vec::from_iter(self.nodes().iter().map(|node| node.disk.triggers().clone()));
            all.iter().for_each(|triggers| triggers.fire(Window::Step(bound)));
        }
    }

    /// How often the nodes have taken each rare branch.
    pub fn branches(&self) -> BTreeMap<Branch, u64> {
        self.branches.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub fn now(&self) -> Duration {
        self.scheduler.now()
    }

    pub fn record(&self, place: &str, what: impl Into<TraceEvent>) {
        self.trace.record(self.scheduler.now(), place, what);
    }

    pub async fn sleep(&self, wait: Duration) {
        self.scheduler.sleep(wait).await;
    }

    fn on_exit(&self, node: usize, incarnation: u64, exit: Result<(), String>) {
        let mut nodes = self.nodes();
        let state = &mut nodes[node];
        if state.incarnations != incarnation || state.process.is_none() {
            return;
        }
        self.record(&state.name, TraceEvent::Exit(exit.clone()));
        state.exits.push(exit.clone());
        drop(nodes);
        self.kill(node, Kill::Process);
        let exit_hook = self.exit_hook.lock().unwrap().clone();
        if let Some(exit_hook) = exit_hook.filter(|_| self.nodes()[node].is_watched) {
            exit_hook(self, node, &exit);
        }
    }

    fn with_process(&self, node: usize, what: TraceEvent, turn: impl FnOnce(&Handle, &NodeHandle)) {
        let nodes = self.nodes();
        if let Some(host) = &nodes[node].process {
            self.record(&nodes[node].name, what);
            turn(&Handle::current(), host);
        }
    }

    fn nodes(&self) -> MutexGuard<'_, Vec<Node>> {
        self.nodes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use ottla_base::env::Env;
    use ottla_base::env::clock::Clock;
    use ottla_base::env::disk::{Disk, File, Open};
    use ottla_base::types::{LeaderEpoch, Offset};

    use super::*;

    const HARDWARE: Hardware = Hardware { drift_ppm: 0, wall_offset_ms: 0, disk_bytes: 64 << 20 };

    /// Counts its starts in a file, then probes once a millisecond.
    fn counting() -> Program {
        Arc::new(|env: SimEnv| -> Running {
            Box::pin(async move {
                let file = env.disk().open(Path::new("/starts"), Open::OrCreate).unwrap();
                let starts = file.len().unwrap();
                file.write_at(starts, &[std::io::IoSlice::new(b"x")]).unwrap();
                env.disk().sync_all(Path::new("/")).await.map_err(|error| error.to_string())?;
                for count in 0.. {
                    let doubled = env.offload(move || count * 2).await;
                    assert_eq!(doubled, count * 2);
                    env.clock().sleep(Duration::from_millis(1)).await;
                    let (offset, epoch) = (Offset(count), LeaderEpoch(starts as i32));
                    env.probe(|| Event::MetadataCommitted { offset, epoch });
                    if count == 5000 {
                        return Err("counted enough".to_string());
                    }
                }
                Ok(())
            })
        })
    }

    #[test]
    fn a_node_starts_again_after_each_end_and_its_disk_remembers() {
        World::run(1, |world| async move {
            let node = world.add_node("node-0", &HARDWARE, counting());
            let seen = Arc::new(Mutex::new(vec![]));
            let probes = seen.clone();
            world.set_observer(Arc::new(move |_, node, event| {
                probes.lock().unwrap().push((node, event.clone()));
            }));
            for how in [Kill::Process, Kill::Power(SurvivingWrites::Nothing), Kill::Process] {
                world.start(node);
                world.sleep(Duration::from_millis(500)).await;
                world.kill(node, how);
                let count = seen.lock().unwrap().len();
                assert!(count > 100, "{count} probes");
                world.sleep(Duration::from_secs(1)).await;
                assert_eq!(seen.lock().unwrap().len(), count, "the dead do not speak");
                seen.lock().unwrap().clear();
            }
            world.start(node);
            world.sleep(Duration::from_secs(20)).await;
            assert_eq!(world.exits(node), [Err("counted enough".to_string())]);
            assert!(!world.is_running(node));
            let starts = world
                .disk(node)
                .with_volume(|volume| volume.durable(Path::new("/starts")).unwrap().len());
            assert_eq!(starts, 4);
        });
    }

    #[test]
    fn a_paused_process_waits_and_goes_on() {
        World::run(1, |world| async move {
            let node = world.add_node("node-0", &HARDWARE, counting());
            world.start(node);
            world.sleep(Duration::from_millis(100)).await;
            world.pause(node);
            world.sleep(Duration::from_millis(1)).await;
            let before = world.trace.events();
            world.sleep(Duration::from_secs(1)).await;
            assert_eq!(world.trace.events(), before);
            world.resume(node);
            world.sleep(Duration::from_secs(1)).await;
            assert!(world.trace.events() > before + 100);
        });
    }

    #[test]
    fn a_seed_decides_the_trace() {
        let hash = |seed| {
            World::run(seed, |world| async move {
                let hardware = Hardware { drift_ppm: 100, ..HARDWARE };
                let node = world.add_node("node-0", &hardware, counting());
                for _ in 0..5 {
                    world.start(node);
                    world.sleep(Duration::from_millis(100)).await;
                    world.kill(node, Kill::Power(SurvivingWrites::Scattered));
                }
                world.trace.hash()
            })
        };
        assert_eq!(hash(1), hash(1));
        assert_ne!(hash(1), hash(2));
    }
}
