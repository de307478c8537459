//! Several embedded nodes, each of them a broker and a controller.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ottla_base::types::Uuid;
use ottla_config::sources::builder::ExpectedCluster;
use ottla_storage::directory::meta_properties::{self, MetaProperties};

use super::error::Error;
use super::node::{Node, kill_all, restart_all, stop_all};
use super::resources::{DataDir, ReservedPort};
use super::settings::{Settings, log_dirs};

const NODES_MAX: usize = 99;

/// When all nodes stop, the last ones wait for a controller for a sixth of this.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(10);

const PROTOCOLS_WITH_PROXY: &str = "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,PROXIED:PLAINTEXT";

/// One value for all nodes would break the cluster.
const OWN_OPTIONS: &[&str] = &[
    "advertised.listeners",
    "broker.id",
    "controller.listener.names",
    "controller.quorum.bootstrap.servers",
    "controller.quorum.voters",
    "listeners",
    "log.dir",
    "log.dirs",
    "metadata.log.dir",
    "node.id",
    "process.roles",
];

/// Several [`Node`]s in this process that form one cluster. Dropping it kills them.
///
/// With three nodes or more, topics have three replicas and `min.insync.replicas=2` by default, so one node may fail.
///
/// ```
/// # use ottla_server as ottla;
/// let cluster = ottla::Cluster::start(3)?;
/// assert_eq!(cluster.bootstrap_servers().split(',').count(), 3);
///
/// cluster.node(2).kill();
/// // Clients fail over to nodes 1 and 3 here.
/// cluster.node(2).restart()?;
/// # Ok::<(), ottla::Error>(())
/// ```
#[derive(Debug)]
#[must_use = "dropping a cluster kills it"]
pub struct Cluster {
    nodes: Vec<Node>,
    behind_proxies: Vec<SocketAddr>,
}

/// The options of a [`Cluster`] that has not started yet.
#[derive(Clone, Debug, Default)]
#[must_use = "call start"]
pub struct ClusterBuilder {
    settings: Settings,
    /// By node.
    proxies: Vec<SocketAddr>,
}

impl ClusterBuilder {
    /// Sets a broker option on all nodes, by Kafka's name. The cluster sets ids, roles, listeners, voters and log
    /// directories itself; [`start`](Self::start) refuses these options.
    pub fn option(mut self, name: impl Into<String>, value: impl ToString) -> ClusterBuilder {
        self.settings.options.insert(name.into(), value.to_string());
        self
    }

    /// Serves the schema registry on a free port of each node: see [`Cluster::schema_registry_url`].
    pub fn schema_registry(mut self) -> ClusterBuilder {
        self.settings.has_schema_registry = true;
        self
    }

    /// Keeps the data in `node1`, `node2` and so on in this directory, which is never removed.
    pub fn data_dir(mut self, dir: impl AsRef<Path>) -> ClusterBuilder {
        self.settings.data_dir = Some(dir.as_ref().to_owned());
        self
    }

    /// How long a start or a stop may take before the node is killed. The default is 60 seconds.
    pub fn timeout(mut self, timeout: Duration) -> ClusterBuilder {
        self.settings.timeout = timeout;
        self
    }

    /// How many threads of each node serve connections. The default is 2.
    pub fn worker_threads(mut self, count: usize) -> ClusterBuilder {
        self.settings.worker_threads = count;
        self
    }

    /// Gives each node a second listener, whose clients are sent to its proxy. See [`Cluster::behind_proxies`].
    pub fn proxies(mut self, by_node: Vec<SocketAddr>) -> ClusterBuilder {
        self.proxies = by_node;
        self
    }

    /// Starts 1 to 99 nodes, and returns when all of them serve clients.
    pub fn start(self, nodes: usize) -> Result<Cluster, Error> {
        let settings = &self.settings;
        if !(1..=NODES_MAX).contains(&nodes) {
            return Err(Error::config(format!(
                "a cluster has 1 to {NODES_MAX} nodes, not {nodes}"
            )));
        }
        if let Some(name) = settings.first_set(OWN_OPTIONS) {
            return Err(Error::config(format!(
                "the cluster sets {name} itself; remove the option"
            )));
        }
        let dir = Arc::new(DataDir::given_or_temporary(settings.data_dir.as_deref())?);
        let cluster_id = cluster_id(&dir.path, nodes)?;
        let reserve = |id| Ok((id, ReservedPort::new()?, ReservedPort::new()?));
        let ports: Vec<_> = (1..=nodes).map(reserve).collect::<Result<_, Error>>()?;
        let voters = ports.iter().map(|(id, _, controller)| format!("{id}@{}", controller.address));
        let shared = shared_options(Vec::from_iter(voters).join(","));
        let mut cluster = Cluster { nodes: vec![], behind_proxies: vec![] };
        for (id, clients, controller) in ports {
            let mut listeners =
                format!("PLAINTEXT://{},CONTROLLER://{}", clients.address, controller.address);
            let direct = clients.address;
            let mut ports = vec![clients, controller];
            let mut own = vec![
                ("node.id", id.to_string()),
                ("log.dirs", log_dirs(&node_dir(&dir.path, id))?),
            ];

            if let Some(proxy) = self.proxies.get(id - 1) {
                let proxied = ReservedPort::new()?;
                listeners += &format!(",PROXIED://{}", proxied.address);
                own.push((
                    "advertised.listeners",
                    format!("PLAINTEXT://{direct},PROXIED://{proxy}"),
                ));
                own.push(("listener.security.protocol.map", PROTOCOLS_WITH_PROXY.to_owned()));
                cluster.behind_proxies.push(proxied.address);
                ports.push(proxied);
            }
            own.push(("listeners", listeners));
            own.extend(settings.registry_listener(&mut ports)?);

            let mut start = settings.configure(&[&shared[..], &own].concat())?;
            start.cluster = ExpectedCluster::Exactly(cluster_id.clone());
            start.shutdown_grace = SHUTDOWN_GRACE;
            cluster.nodes.push(Node::new(start, settings, ports, Some(dir.clone())));
        }
        cluster.restart()?;
        Ok(cluster)
    }
}

impl Cluster {
    /// Begins to configure a cluster. By default it has a temporary directory and free ports of 127.0.0.1.
    pub fn builder() -> ClusterBuilder {
        ClusterBuilder::default()
    }

    /// Starts so many nodes with the defaults of [`Cluster::builder`].
    pub fn start(nodes: usize) -> Result<Cluster, Error> {
        Cluster::builder().start(nodes)
    }

    /// The `HOST:PORT` of all nodes, with commas between them, for the `bootstrap.servers` of a client.
    pub fn bootstrap_servers(&self) -> String {
        Vec::from_iter(self.nodes.iter().map(Node::bootstrap_servers)).join(",")
    }

    /// The URLs of all nodes, with commas between them, after [`ClusterBuilder::schema_registry`].
    pub fn schema_registry_url(&self) -> Option<String> {
        let urls: Option<Vec<String>> = self.nodes.iter().map(Node::schema_registry_url).collect();
        Some(urls?.join(","))
    }

    /// Where the proxy of each node must forward to.
    pub fn behind_proxies(&self) -> &[SocketAddr] {
        &self.behind_proxies
    }

    /// All nodes, in the order of their ids.
    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// The node with this `node.id`, as clients see it in the metadata. Ids begin at 1.
    ///
    /// # Panics
    ///
    /// If there is no such node.
    #[track_caller]
    pub fn node(&self, id: i32) -> &Node {
        match self.nodes.iter().find(|node| node.id() == id) {
            Some(node) => node,
            None => panic!("no node has the id {id}; the ids are 1 to {}", self.nodes.len()),
        }
    }

    /// [`Node::stop`] for all nodes at the same time.
    pub fn stop(&self) -> Result<(), Error> {
        stop_all(&self.nodes)
    }

    /// [`Node::kill`] for all nodes at the same time.
    pub fn kill(&self) {
        kill_all(&self.nodes);
    }

    /// [`Node::restart`] for all nodes at the same time.
    pub fn restart(&self) -> Result<(), Error> {
        restart_all(&self.nodes)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.kill();
    }
}

fn shared_options(voters: String) -> Vec<(&'static str, String)> {
    vec![
        ("process.roles", "broker,controller".to_owned()),
        ("controller.listener.names", "CONTROLLER".to_owned()),
        ("controller.quorum.voters", voters),
    ]
}

fn node_dir(dir: &Path, id: usize) -> PathBuf {
    dir.join(format!("node{id}"))
}

/// The id of the cluster in `dir`, or a new one. Another number of voters could make two majorities.
fn cluster_id(dir: &Path, nodes: usize) -> Result<String, Error> {
    let name = dir.display();
    if dir.join(meta_properties::FILE_NAME).exists() {
        return Err(Error::config(format!("{name} has the data of a single node; name another")));
    }
    let existing = (1..=NODES_MAX).rfind(|id| node_dir(dir, *id).exists());
    if let Some(existing) = existing.filter(|existing| *existing != nodes) {
        return Err(Error::config(format!(
            "{name} has a cluster of {existing} nodes, not {nodes}"
        )));
    }
    let known = (1..=nodes).find_map(|id| {
        let text = fs::read_to_string(node_dir(dir, id).join(meta_properties::FILE_NAME)).ok()?;
        MetaProperties::parse(&text).ok().map(|properties| properties.cluster_id)
    });
    Ok(known.unwrap_or_else(|| Uuid::random(rand::random).to_string()))
}
