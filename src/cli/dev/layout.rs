//! The parts of a cluster of `ottla dev`: each node has a directory, a file with options, and its ports.
//!
//! The files are like those for three machines, so each node can also be started by hand.

use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

use ottla_base::text::shell;
use ottla_base::types::Uuid;
use ottla_commands::failure::Failure;
use ottla_commands::refusal::CONFLICT;
use ottla_config::sources::environment::{CLUSTER_ID_VARIABLES, option_name};
use ottla_config::values::schemas;
use ottla_os::private;
use ottla_storage::directory::meta_properties::{self, MetaProperties};

use super::Arguments;
use crate::security::{self, Setup};

/// The number of nodes in a new directory, without `--nodes`.
pub const NODES: u16 = 3;
pub const NODES_MAX: u16 = 99;

/// Ports that are drawn come from here: systems give others to outgoing connections.
const PORTS_DRAWN: Range<u16> = 20_000..30_000;
/// The HTTP ports begin this far below the first port, as 8092 is below 9092.
const HTTP_BELOW: u16 = 1000;
/// The first node serves schemas at 8081. The ports after that are those of other tools, so the next nodes take 8193 on.
const FIRST_REGISTRY_BELOW: u16 = 1011;
const OTHER_REGISTRIES_BELOW: u16 = 900;
const SECURITY_DIR: &str = "security";
const CERTIFICATE_DAYS: u16 = 730;
const DRAWS_MAX: usize = 1000;

pub struct Layout {
    /// The directory, as the user has written it.
    pub dir: PathBuf,
    pub cluster_id: String,
    pub is_fresh: bool,
    pub nodes: Vec<Node>,
    pub registry: Registry,
    /// 0 if the ports were drawn.
    requested_port: u16,
    security: Option<Setup>,
}

/// Whether the nodes serve the schema registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Registry {
    On,
    Off,
    /// The program on the port is likely the registry that the user's clients are meant to use.
    PortTaken(u16),
    /// `-D` decides.
    Defined,
}

impl Registry {
    fn choose(arguments: &Arguments) -> Result<Registry, Failure> {
        let is_defined =
            arguments.define.iter().any(|option| option.starts_with(schemas::LISTENER));
        let port = arguments.port.checked_sub(FIRST_REGISTRY_BELOW);

        match (arguments.no_schema_registry, is_defined) {
            (true, true) => Err(Failure::Usage(format!(
                "--no-schema-registry contradicts -D {}: leave one out",
                schemas::LISTENER
            ))),
            (true, false) => Ok(Registry::Off),
            (false, true) => Ok(Registry::Defined),
            (false, false) => {
                Ok(port.filter(|&port| !is_free(port)).map_or(Registry::On, Registry::PortTaken))
            }
        }
    }
}

/// One node, and where its files are.
pub struct Node {
    pub id: u16,
    pub port: u16,
    dir: PathBuf,
}

impl Node {
    pub fn address(&self) -> String {
        format!("localhost:{}", self.port)
    }

    fn controller_port(&self) -> u16 {
        self.port + 1
    }

    /// 0 lets the system choose: a taken port is no reason not to start.
    fn http_address(&self, first_port: u16, below: u16) -> String {
        let wanted = first_port.checked_sub(below).map(|first| first + self.id - 1);
        format!("127.0.0.1:{}", wanted.filter(|&port| is_free(port)).unwrap_or(0))
    }

    fn data_dir(&self) -> PathBuf {
        self.dir.join(format!("node{}", self.id))
    }

    pub fn properties(&self) -> PathBuf {
        self.dir.join(format!("node{}.properties", self.id))
    }

    pub fn log(&self) -> PathBuf {
        self.dir.join(format!("node{}.log", self.id))
    }

    /// The file with the node's addresses. It exists when the node serves.
    pub fn ports_file(&self) -> PathBuf {
        self.dir.join(format!("node{}.json", self.id))
    }
}

fn disk(what: &str, path: &Path) -> impl Fn(io::Error) -> Failure {
    let place = format!("cannot {what} {}", path.display());
    move |error| Failure::Disk(format!("{place}: {error}"))
}

impl Layout {
    /// Prepares the cluster in the directory, or a new one, and writes the options of each node.
    pub fn prepare(arguments: &Arguments) -> Result<Layout, Failure> {
        let dir = arguments.data_dir.clone();
        if dir.join(meta_properties::FILE_NAME).exists() {
            let line = format!(
                "{} is the data directory of a single node: name another with --data-dir",
                dir.display()
            );
            return Err(Failure::Data(line));
        }
        let count = node_count(&dir, arguments.nodes)?;
        let registry = Registry::choose(arguments)?;
        // A cluster that is secure stays so.
        let was_secure = dir.join(SECURITY_DIR).exists();
        let is_secure = arguments.secure || was_secure;
        let port = first_port(arguments.port, count * if is_secure { 3 } else { 2 })?;
        let nodes = (1..=count).map(|id| Node { id, port: port + 2 * (id - 1), dir: dir.clone() });
        let nodes: Vec<Node> = nodes.collect();
        for node in &nodes {
            let data = node.data_dir();
            private::create_dir_all(&data).map_err(disk("create", &data))?;
        }
        let known = nodes.iter().find_map(|node| cluster_id(&node.data_dir()));
        let is_fresh = known.is_none();
        let cluster_id = known.unwrap_or_else(|| Uuid::random(rand::random).to_string());
        if is_secure && !was_secure && !is_fresh {
            let line = format!(
                "the cluster in {} has no users, so --secure needs a new --data-dir",
                dir.display()
            );
            return Err(Failure::Config(vec![line]));
        }
        let mut layout = Layout {
            dir,
            cluster_id,
            is_fresh,
            nodes,
            registry,
            requested_port: arguments.port,
            security: None,
        };
        let setup = is_secure
            .then(|| Setup::for_development(&layout.dir.join(SECURITY_DIR), &layout.bootstrap()));
        layout.security = setup.transpose()?;
        for node in &layout.nodes {
            let path = node.properties();
            let text = layout.options(node, &arguments.define)?;
            private::write(&path, text).map_err(disk("write", &path))?;
        }
        Ok(layout)
    }

    pub fn security_dir(&self) -> Option<PathBuf> {
        self.security.as_ref().map(|_| self.dir.join(SECURITY_DIR))
    }

    /// The addresses of all nodes, as clients take them.
    pub fn bootstrap(&self) -> String {
        let addresses: Vec<String> = self.nodes.iter().map(Node::address).collect();
        addresses.join(",")
    }

    fn options(&self, node: &Node, define: &[String]) -> Result<String, Failure> {
        let data_dir = node.data_dir();
        let data_dir = data_dir.canonicalize().map_err(disk("find", &data_dir))?;
        let voters = self.nodes.iter();
        let voters = voters.map(|node| format!("{}@localhost:{}", node.id, node.controller_port()));
        let voters: Vec<String> = voters.collect();
        let (port, controller_port) = (node.port, node.controller_port());
        let controller = format!("CONTROLLER://localhost:{controller_port}");
        // The third ports follow the pairs of all nodes.
        let internal_port = self.nodes[0].port + 2 * self.nodes.len() as u16 + node.id - 1;
        let listeners = match self.security {
            None => format!("PLAINTEXT://localhost:{port},{controller}"),
            Some(_) => format!(
                "CLIENT://localhost:{port},{controller},INTERNAL://localhost:{internal_port}"
            ),
        };
        let mut own = vec![
            ("process.roles", "broker,controller".to_owned()),
            ("node.id", node.id.to_string()),
            ("listeners", listeners),
            ("controller.listener.names", "CONTROLLER".to_owned()),
            ("controller.quorum.voters", voters.join(",")),
            ("log.dirs", data_dir.display().to_string()),
            // A developer's group has few members, and they come at once.
            ("group.initial.rebalance.delay.ms", "0".to_owned()),
        ];
        if !define.iter().any(|option| option.starts_with("http.listener")) {
            own.push(("http.listener", node.http_address(self.requested_port, HTTP_BELOW)));
        }
        if self.registry == Registry::On {
            let below = if node.id == 1 { FIRST_REGISTRY_BELOW } else { OTHER_REGISTRIES_BELOW };
            own.push((schemas::LISTENER, node.http_address(self.requested_port, below)));
        }
        if let Some(setup) = &self.security {
            own.extend(setup.options(&setup.issue(
                node.id.into(),
                "localhost",
                CERTIFICATE_DAYS,
            )?));
        }
        let mut text = format!(
            "# Node {} of {}, written by `ottla dev` at each start.\n\
             # By itself it is started with: ottla {}\n",
            node.id,
            self.nodes.len(),
            shell::flag("--config", &node.properties().to_string_lossy())
        );
        text.push_str(&security::properties(&own));
        for option in define {
            text.push_str(&format!("{}\n", option.replace('\\', "\\\\")));
        }
        Ok(text)
    }
}

/// The variables that set an option, an address or a directory. They may be those of a real cluster,
/// such as its object store, and would outrank the files that `ottla dev` writes.
pub fn foreign_variables() -> Vec<String> {
    let names = env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    let is_foreign = |name: &String| {
        ["OTTLA_LISTEN", "OTTLA_DATA_DIR", "OTTLA_HTTP"].contains(&name.as_str())
            || CLUSTER_ID_VARIABLES.contains(&name.as_str())
            || option_name(name).is_some()
    };
    names.filter(is_foreign).collect()
}

/// A quorum whose voters change by themselves could have two majorities.
fn node_count(dir: &Path, requested: Option<u16>) -> Result<u16, Failure> {
    let last_with_data = (1..=NODES_MAX).rfind(|id| dir.join(format!("node{id}")).exists());
    // A node whose data was removed is still a voter in the options of the others.
    let existing = last_with_data.map_or(0, |id| voter_count(dir, id).unwrap_or(0).max(id));

    match requested {
        None if existing == 0 => Ok(NODES),
        None => Ok(existing),
        Some(requested) if existing == 0 || requested == existing => Ok(requested),
        Some(requested) => Err(Failure::Config(vec![format!(
            "{} has a cluster of {existing} nodes, and --nodes asks for {requested}: leave it out, or name a new \
             --data-dir",
            dir.display()
        )])),
    }
}

/// The number of voters with which this node was last started.
fn voter_count(dir: &Path, id: u16) -> Option<u16> {
    let text = fs::read_to_string(dir.join(format!("node{id}.properties"))).ok()?;
    let voters = text.lines().find_map(|line| line.strip_prefix("controller.quorum.voters="))?;
    u16::try_from(voters.split(',').count()).ok().filter(|count| *count <= NODES_MAX)
}

fn cluster_id(data_dir: &Path) -> Option<String> {
    let text = fs::read_to_string(data_dir.join(meta_properties::FILE_NAME)).ok()?;
    MetaProperties::parse(&text).ok().map(|properties| properties.cluster_id)
}

/// The first of `count` ports that are free.
fn first_port(requested: u16, count: u16) -> Result<u16, Failure> {
    let taken = |first: u16| (first..first + count).find(|&port| !is_free(port));
    if requested > 0 {
        if u32::from(requested) + u32::from(count) > u32::from(u16::MAX) {
            return Err(Failure::Config(vec![format!(
                "--port {requested} leaves no room: take 9092"
            )]));
        }
        return match taken(requested) {
            None => Ok(requested),
            Some(port) => Err(Failure::Request {
                code: CONFLICT,
                line: format!(
                    "port {port} is taken. Choose another first port with --port, or free ones with --port 0"
                ),
            }),
        };
    }
    for _ in 0..DRAWS_MAX {
        let drawn = PORTS_DRAWN.start + rand::random::<u16>() % PORTS_DRAWN.len() as u16;
        if taken(drawn).is_none() {
            return Ok(drawn);
        }
    }
    Err(Failure::Other("no free ports were found".to_owned()))
}

fn is_free(port: u16) -> bool {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arguments(dir: &Path, nodes: Option<u16>) -> Arguments {
        let define = vec!["num.partitions=4".to_owned()];
        Arguments {
            nodes,
            data_dir: dir.join("cluster"),
            port: 0,
            secure: false,
            no_schema_registry: false,
            define,
            chaos: None,
            command: vec![],
        }
    }

    #[test]
    fn each_node_gets_options_that_the_broker_takes() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::prepare(&arguments(dir.path(), None)).unwrap();
        assert_eq!(layout.nodes.len(), 3);
        for node in &layout.nodes {
            let config = Some(node.properties());
            let start = crate::load::load(&crate::serve::Arguments {
                config,
                strict_config: true,
                ..Default::default()
            });
            let start = start.unwrap();
            assert_eq!((start.config.node_id, start.config.num_partitions), (node.id.into(), 4));
            assert!(start.config.http_listener.is_some());
            assert_eq!(start.membership.voters.len(), 3);
            assert_eq!(start.listeners.clients[0].port, node.port);
        }
    }

    #[test]
    fn a_node_whose_data_was_removed_stays_a_voter() {
        let dir = tempfile::tempdir().unwrap();
        let first = Layout::prepare(&arguments(dir.path(), Some(5))).unwrap();

        for node in &first.nodes {
            fs::remove_dir(node.data_dir()).unwrap();
            assert_eq!(Layout::prepare(&arguments(dir.path(), None)).unwrap().nodes.len(), 5);
        }
    }

    #[test]
    fn a_cluster_keeps_its_number_of_nodes() {
        let dir = tempfile::tempdir().unwrap();
        let nodes = |requested| {
            Layout::prepare(&arguments(dir.path(), requested)).map(|layout| layout.nodes.len())
        };
        assert_eq!(nodes(Some(2)).unwrap(), 2);
        assert_eq!(nodes(None).unwrap(), 2);
        assert_eq!(nodes(Some(3)).unwrap_err().code(), 78);
    }

    #[test]
    fn a_taken_port_is_named() {
        let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let port = taken.local_addr().unwrap().port();
        let said = first_port(port - 1, 2).unwrap_err().to_string();
        assert!(said.starts_with("port ") && said.ends_with("--port 0"), "{said}");
        assert_eq!(first_port(65_000, 600).unwrap_err().code(), 78);
    }

    #[test]
    fn the_registry_stays_off_if_its_port_is_taken_or_to_be_left_free() {
        let dir = tempfile::tempdir().unwrap();
        let usual = arguments(dir.path(), Some(1));
        let has_registry = |arguments: &Arguments| {
            let options = Layout::prepare(arguments).unwrap().nodes[0].properties();
            fs::read_to_string(options).unwrap().contains(schemas::LISTENER)
        };
        assert!(has_registry(&usual));
        assert!(!has_registry(&Arguments { no_schema_registry: true, ..usual.clone() }));

        let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let port = taken.local_addr().unwrap().port();
        let beside_it = Arguments { port: port + FIRST_REGISTRY_BELOW, ..usual };
        assert_eq!(Registry::choose(&beside_it).unwrap(), Registry::PortTaken(port));
    }
}
