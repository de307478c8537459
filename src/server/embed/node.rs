//! One embedded node: its builder, and its starts and stops.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use ottla_config::sources::builder::StartupConfig;

use super::error::Error;
use super::process::{Event, Process};
use super::resources::{DataDir, ReservedPort};
use super::settings::{Settings, log_dirs};
use crate::monitor::WebAddresses;

/// While several nodes start, each is waited for in turn for so long. So the failure of any is seen at once.
const WAIT_SLICE: Duration = Duration::from_millis(10);

/// A broker that runs in this process, on threads of its own.
///
/// Dropping it kills the node, frees its ports and removes its temporary directory. Its methods block until they are
/// done. They may be called from async code, because they do not need the caller's runtime.
///
/// ```
/// # use ottla_server as ottla;
/// let node = ottla::Node::start()?;
/// let address = node.bootstrap_servers();
///
/// node.kill();
/// assert!(std::net::TcpStream::connect(&address).is_err());
///
/// node.restart()?;
/// assert!(std::net::TcpStream::connect(&address).is_ok());
/// node.stop()?;
/// # Ok::<(), ottla::Error>(())
/// ```
#[must_use = "dropping a node kills it"]
pub struct Node {
    // The first field: the threads must end before the ports and the directory go.
    process: Mutex<Option<Process>>,
    /// Of the latest start.
    address: Mutex<String>,
    web: Mutex<WebAddresses>,
    start: StartupConfig,
    timeout: Duration,
    worker_threads: usize,
    _ports: Vec<ReservedPort>,
    _dir: Option<Arc<DataDir>>,
}

/// The options of a [`Node`] that has not started yet.
#[derive(Clone, Debug, Default)]
#[must_use = "call start"]
pub struct NodeBuilder {
    settings: Settings,
}

impl NodeBuilder {
    /// Sets a broker option by Kafka's name. A later value replaces an earlier one.
    ///
    /// [`start`](Self::start) fails if the name is unknown or the value is invalid.
    pub fn option(mut self, name: impl Into<String>, value: impl ToString) -> NodeBuilder {
        self.settings.options.insert(name.into(), value.to_string());
        self
    }

    /// Serves the schema registry on a free port: see [`Node::schema_registry_url`].
    pub fn schema_registry(mut self) -> NodeBuilder {
        self.settings.has_schema_registry = true;
        self
    }

    /// Keeps the data in this directory, which is created if necessary and never removed.
    pub fn data_dir(mut self, dir: impl AsRef<Path>) -> NodeBuilder {
        self.settings.data_dir = Some(dir.as_ref().to_owned());
        self
    }

    /// How long a start or a stop may take before the node is killed. The default is 60 seconds.
    pub fn timeout(mut self, timeout: Duration) -> NodeBuilder {
        self.settings.timeout = timeout;
        self
    }

    /// How many threads serve connections. The default is 2.
    pub fn worker_threads(mut self, count: usize) -> NodeBuilder {
        self.settings.worker_threads = count;
        self
    }

    /// Starts the node, and returns when it serves clients.
    pub fn start(self) -> Result<Node, Error> {
        let settings = &self.settings;
        let (mut defaults, mut ports, mut dir) = (vec![], vec![], None);
        match (settings.first_set(&["log.dirs", "log.dir"]), &settings.data_dir) {
            (Some(name), Some(_)) => {
                return Err(Error::config(format!("set either data_dir or the option {name}")));
            }
            (Some(_), None) => {}
            (None, given) => {
                let made = DataDir::given_or_temporary(given.as_deref())?;
                defaults.push(("log.dirs", log_dirs(&made.path)?));
                dir = Some(Arc::new(made));
            }
        }
        if settings.first_set(&["listeners"]).is_none() {
            let port = ReservedPort::new()?;
            defaults.push(("listeners", format!("PLAINTEXT://{}", port.address)));
            ports.push(port);
        }
        defaults.extend(settings.registry_listener(&mut ports)?);
        let node = Node::new(settings.configure(&defaults)?, settings, ports, dir);
        node.restart()?;
        Ok(node)
    }
}

impl Node {
    /// Begins to configure a node. By default it has a temporary directory and a free port of 127.0.0.1.
    pub fn builder() -> NodeBuilder {
        NodeBuilder::default()
    }

    /// Starts a node with the defaults of [`Node::builder`].
    pub fn start() -> Result<Node, Error> {
        Node::builder().start()
    }

    /// `HOST:PORT`, for the `bootstrap.servers` of a client. It stays the same across restarts, unless the option
    /// `listeners` names port 0.
    pub fn bootstrap_servers(&self) -> String {
        lock(&self.address).clone()
    }

    /// Where `/metrics` and the health checks are served, such as `http://127.0.0.1:41234`. A node has no such
    /// listener unless the option `http.listener` is set, for example to `127.0.0.1:0`.
    pub fn http_url(&self) -> Option<String> {
        lock(&self.web).http.map(|address| address.url())
    }

    /// For the `schema.registry.url` of a client, after [`NodeBuilder::schema_registry`]. It stays the same across
    /// restarts.
    pub fn schema_registry_url(&self) -> Option<String> {
        lock(&self.web).schema_registry.map(|address| address.url())
    }

    /// The `node.id`.
    pub fn id(&self) -> i32 {
        self.start.config.node_id
    }

    /// The log directory; the first one, if the option `log.dirs` names several.
    pub fn data_dir(&self) -> PathBuf {
        PathBuf::from(&self.start.config.data_dirs()[0])
    }

    /// False after [`stop`](Self::stop) or [`kill`](Self::kill), and after the node has failed by itself.
    pub fn is_running(&self) -> bool {
        lock(&self.process).as_ref().is_some_and(Process::is_running)
    }

    /// Shuts the node down cleanly, as SIGTERM does, and returns when its threads have ended. The data stays until
    /// the node is dropped.
    ///
    /// If the node has failed by itself, this returns the reason. If it was stopped or killed, this does nothing.
    pub fn stop(&self) -> Result<(), Error> {
        stop_all(std::slice::from_ref(self))
    }

    /// Ends the node without a shutdown, as SIGKILL does: connections close, and the next start recovers the logs.
    /// Writes that reached the page cache survive, so this is not a power failure.
    pub fn kill(&self) {
        kill_all(std::slice::from_ref(self));
    }

    /// Starts the node again with the same data, options and ports, and returns when it serves clients. A node
    /// that still runs is stopped first.
    ///
    /// A node of a cluster gets ready only while a majority of the controllers runs. After all were down, use
    /// [`Cluster::restart`](crate::Cluster::restart).
    pub fn restart(&self) -> Result<(), Error> {
        restart_all(std::slice::from_ref(self))
    }

    pub(super) fn new(
        start: StartupConfig,
        settings: &Settings,
        ports: Vec<ReservedPort>,
        dir: Option<Arc<DataDir>>,
    ) -> Node {
        Node {
            process: Mutex::new(None),
            address: Mutex::default(),
            web: Mutex::default(),
            start,
            timeout: settings.timeout,
            worker_threads: settings.worker_threads,
            _ports: ports,
            _dir: dir,
        }
    }

    /// Waits briefly for a process that is starting.
    fn poll_ready(&self, process: &Process, begun: Instant) -> Result<bool, Error> {
        let remaining = self.timeout.saturating_sub(begun.elapsed());
        match process.next_event(WAIT_SLICE.min(remaining)) {
            Some(Event::Ready(ready, web)) => {
                *lock(&self.web) = web;
                *lock(&self.address) = ready.advertised.into_iter().next().unwrap_or_default();
                Ok(true)
            }
            Some(Event::Ended(ended)) => Err(ended.expect_err("it was not asked to stop")),
            None if remaining.is_zero() => {
                Err(Error::StartTimedOut { node: self.id(), timeout: self.timeout })
            }
            None => Ok(false),
        }
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node")
            .field("id", &self.id())
            .field("bootstrap_servers", &self.bootstrap_servers())
            .field("data_dir", &self.data_dir())
            .finish_non_exhaustive()
    }
}

type Slot<'a> = MutexGuard<'a, Option<Process>>;

/// Always in the order of the nodes, so that two callers cannot deadlock.
fn lock_all(nodes: &[Node]) -> Vec<Slot<'_>> {
    nodes.iter().map(|node| lock(&node.process)).collect()
}

/// Each guarded value is replaced as a whole, so it is valid after a panic, too.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) fn kill_all(nodes: &[Node]) {
    let mut slots = lock_all(nodes);
    slots.iter_mut().filter_map(|slot| slot.as_mut()).for_each(Process::request_kill);
    slots.iter_mut().for_each(|slot| **slot = None);
}

pub(super) fn stop_all(nodes: &[Node]) -> Result<(), Error> {
    stop_locked(nodes, &mut lock_all(nodes))
}

/// Stops the nodes at the same time, and returns the first error when all have ended.
fn stop_locked(nodes: &[Node], slots: &mut [Slot<'_>]) -> Result<(), Error> {
    slots.iter_mut().filter_map(|slot| slot.as_mut()).for_each(Process::request_stop);
    let mut stopped = Ok(());
    for (node, slot) in nodes.iter().zip(slots) {
        if let Some(process) = slot.take() {
            stopped = stopped.and(process.wait_for_end(node.timeout));
        }
    }
    stopped
}

/// Starts the nodes at the same time, because they wait for each other. If one fails, all are killed.
pub(super) fn restart_all(nodes: &[Node]) -> Result<(), Error> {
    let mut slots = lock_all(nodes);
    stop_locked(nodes, &mut slots)?;
    let begun = Instant::now();
    let spawn = |node: &Node| Process::spawn(node.start.clone(), node.worker_threads);
    let processes: Vec<Process> = nodes.iter().map(spawn).collect::<Result<_, _>>()?;
    let mut is_ready = vec![false; nodes.len()];
    while is_ready.contains(&false) {
        for ((node, process), is_ready) in nodes.iter().zip(&processes).zip(&mut is_ready) {
            *is_ready = *is_ready || node.poll_ready(process, begun)?;
        }
    }
    slots.iter_mut().zip(processes).for_each(|(slot, process)| **slot = Some(process));
    Ok(())
}
