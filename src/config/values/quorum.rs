//! The roles of a node, and the controllers of its cluster: `process.roles` and the keys that must agree
//! with it, by Kafka's rules.
//!
//! A node without configured controllers is a cluster of its own, and needs no listener for them.

use std::collections::BTreeMap;

use ottla_base::types::DirectoryId;

use super::listener::{Endpoint, Listeners, parse_address};
use crate::layers::Layers;
use crate::tables::broker::BrokerConfig;

/// Each message names the keys that contradict each other, and what to write instead.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QuorumError {
    #[error("process.roles={0:?}: write broker,controller, or one of them")]
    UnknownRole(String),
    #[error("controller.quorum.voters: {0:?} is not ID@HOST:PORT, for example 1@localhost:9093")]
    MalformedVoter(String),
    #[error("controller.quorum.voters names {0} twice")]
    DuplicateVoter(i32),
    #[error(
        "controller.quorum.bootstrap.servers: {0:?} is not HOST:PORT, for example localhost:9093"
    )]
    MalformedServer(String),
    #[error(
        "{0:?} is not ID@HOST:PORT:DIRECTORY, for example 1@localhost:9093:JEXY6aqzQY-32P5TStzaFg; \
         `ottla storage random-uuid` makes the last part"
    )]
    MalformedController(String),
    #[error("the list of controllers names {0} twice")]
    DuplicateController(i32),
    #[error(
        "process.roles={roles}, but no controllers are configured: name them in \
         controller.quorum.bootstrap.servers, or in controller.quorum.voters"
    )]
    NoControllers { roles: String },
    #[error(
        "process.roles has controller, but controller.quorum.voters does not have node.id={node}: add \
         this node to the voters, or set process.roles=broker"
    )]
    MissingVoter { node: i32 },
    #[error(
        "process.roles={roles}, but controller.quorum.voters has node.id={node}: give this node \
         another id, or the role controller"
    )]
    BrokerAsVoter { roles: String, node: i32 },
    #[error(
        "process.roles=broker, but listeners has {name}, one of controller.listener.names: remove \
         that listener"
    )]
    ControllerListener { name: String },
    #[error(
        "process.roles=controller, but listeners has {name}, which is not in \
         controller.listener.names: remove that listener"
    )]
    BrokerListener { name: String },
    #[error(
        "process.roles has controller, but listeners lacks {name} of controller.listener.names: add \
         {name}://:9093"
    )]
    MissingListener { name: String },
    #[error(
        "process.roles has broker, but no client listener is configured: add PLAINTEXT://:9092"
    )]
    NoClientListener,
    #[error(
        "controller.listener.names is empty: name the listener of the controllers, such as CONTROLLER"
    )]
    NoListenerNames,
}

/// The configuration of a node about its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    pub is_broker: bool,
    pub is_controller: bool,
    /// Where the controllers of `controller.quorum.voters` listen, by node id.
    pub voters: BTreeMap<i32, (String, u16)>,
    /// `controller.quorum.bootstrap.servers`
    pub bootstrap_servers: Vec<(String, u16)>,
}

impl Membership {
    /// Whether this node is a cluster of its own: its configuration names no other node.
    pub fn is_alone(&self) -> bool {
        self.voters.is_empty() && self.bootstrap_servers.is_empty()
    }
}

/// A controller of a new cluster, as `storage format --initial-controllers` names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialController {
    pub id: i32,
    pub host: String,
    pub port: u16,
    /// The id of the log directory for the metadata log.
    pub directory: DirectoryId,
}

/// Reads a list of ID@HOST:PORT:DIRECTORY.
pub fn initial_controllers(texts: &[String]) -> Result<Vec<InitialController>, QuorumError> {
    let mut controllers: Vec<InitialController> = Vec::new();
    for text in texts {
        let malformed = || QuorumError::MalformedController(text.clone());
        let (voter, directory) = text.rsplit_once(':').ok_or_else(malformed)?;
        let (id, (host, port)) = voter_address(voter).ok_or_else(malformed)?;
        let directory = DirectoryId::parse(directory.trim()).filter(|id| !id.is_reserved());
        let directory = directory.ok_or_else(malformed)?;
        if controllers.iter().any(|other| other.id == id) {
            return Err(QuorumError::DuplicateController(id));
        }
        controllers.push(InitialController { id, host, port, directory });
    }
    Ok(controllers)
}

/// Checks Kafka's rules. A combined node that names only itself is alone.
pub fn membership(config: &BrokerConfig, listeners: &Listeners) -> Result<Membership, QuorumError> {
    let roles = config.process_roles.join(",");
    let has = |role: &str| config.process_roles.iter().any(|given| given == role);
    let (is_broker, is_controller) = (has("broker"), has("controller"));
    let is_known = |role: &String| role == "broker" || role == "controller";
    if config.process_roles.is_empty() || !config.process_roles.iter().all(is_known) {
        return Err(QuorumError::UnknownRole(roles));
    }
    let voters = voters(&config.controller_quorum_voters)?;
    let servers = &config.controller_quorum_bootstrap_servers;
    let parsed = servers.iter().map(|server| {
        let (host, port) =
            parse_address(server).ok_or_else(|| QuorumError::MalformedServer(server.clone()))?;
        Ok((host.to_owned(), port))
    });
    let bootstrap_servers: Vec<(String, u16)> = parsed.collect::<Result<_, _>>()?;
    let node = config.node_id;
    let is_alone = voters.is_empty() && servers.is_empty();
    if is_alone && !(is_broker && is_controller) {
        return Err(QuorumError::NoControllers { roles });
    }
    if is_controller && !voters.is_empty() && !voters.contains_key(&node) {
        return Err(QuorumError::MissingVoter { node });
    }
    if !is_controller && voters.contains_key(&node) {
        return Err(QuorumError::BrokerAsVoter { roles, node });
    }
    check_listeners(config, listeners, (is_broker, is_controller), is_alone)?;
    let names_itself = match &bootstrap_servers[..] {
        [] => voters.len() == 1,
        [one] => voters.is_empty() && listeners.is_controller_address(one),
        _ => false,
    };
    if is_broker && is_controller && names_itself {
        return Ok(Membership { is_broker, is_controller, ..Membership::default() });
    }
    Ok(Membership { is_broker, is_controller, voters, bootstrap_servers })
}

/// A setting that makes sense only with other nodes, as KEY=VALUE. Defaults say nothing.
pub fn sign_of_other_nodes(config: &BrokerConfig, layers: &Layers) -> Option<String> {
    if config.controller_quorum_auto_join_enable {
        return Some("controller.quorum.auto.join.enable=true".to_owned());
    }
    let counts = [
        "default.replication.factor",
        "offsets.topic.replication.factor",
        "transaction.state.log.replication.factor",
        "min.insync.replicas",
        "transaction.state.log.min.isr",
    ];
    counts.into_iter().find_map(|name| {
        let count: i32 = layers.startup(name)?.value.trim().parse().ok()?;
        (count > 1).then(|| format!("{name}={count}"))
    })
}

fn check_listeners(
    config: &BrokerConfig,
    listeners: &Listeners,
    (is_broker, is_controller): (bool, bool),
    is_alone: bool,
) -> Result<(), QuorumError> {
    let name = |endpoint: &Endpoint| endpoint.listener.clone();
    if config.controller_listener_names.is_empty() {
        return Err(QuorumError::NoListenerNames);
    }
    if is_broker && listeners.clients.is_empty() {
        return Err(QuorumError::NoClientListener);
    }
    if !is_controller && let Some(endpoint) = listeners.controllers.first() {
        return Err(QuorumError::ControllerListener { name: name(endpoint) });
    }
    if !is_broker && let Some(endpoint) = listeners.clients.first() {
        return Err(QuorumError::BrokerListener { name: name(endpoint) });
    }
    let is_open = |name: &String| {
        listeners.controllers.iter().any(|open| open.listener.eq_ignore_ascii_case(name))
    };
    let missing = config.controller_listener_names.iter().find(|name| !is_open(name));
    match missing {
        Some(name) if is_controller && !is_alone => {
            Err(QuorumError::MissingListener { name: name.clone() })
        }
        _ => Ok(()),
    }
}

/// `controller.quorum.voters`.
fn voters(texts: &[String]) -> Result<BTreeMap<i32, (String, u16)>, QuorumError> {
    let mut voters = BTreeMap::new();
    for text in texts {
        let malformed = || QuorumError::MalformedVoter(text.clone());
        let (id, address) = voter_address(text).ok_or_else(malformed)?;
        if voters.insert(id, address).is_some() {
            return Err(QuorumError::DuplicateVoter(id));
        }
    }
    Ok(voters)
}

/// `ID@HOST:PORT`.
pub(crate) fn voter_address(text: &str) -> Option<(i32, (String, u16))> {
    let (id, address) = text.split_once('@')?;
    let (host, port) = parse_address(address)?;
    let id = id.trim().parse::<i32>().ok().filter(|&id| id >= 0)?;
    Some((id, (host.to_owned(), port)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::option::split_list;

    /// `process.roles`, `listeners`, `controller.quorum.voters`, `controller.quorum.bootstrap.servers`.
    fn checked(
        roles: &str,
        listeners: &str,
        voters: &str,
        servers: &str,
    ) -> Result<Membership, String> {
        let owned = |text: &str| split_list(text).into_iter().map(str::to_owned).collect();
        let config = BrokerConfig {
            process_roles: owned(roles),
            listeners: owned(listeners),
            controller_quorum_voters: owned(voters),
            controller_quorum_bootstrap_servers: owned(servers),
            ..BrokerConfig::default()
        };
        let listeners = Listeners::of(&config, "here").map_err(|error| error.to_string())?;
        membership(&config, &listeners).map_err(|error| error.to_string())
    }

    const BOTH: &str = "broker,controller";
    const BROKER: &str = "PLAINTEXT://:9092";
    const CONTROLLER: &str = "CONTROLLER://:9093";
    const COMBINED: &str = "PLAINTEXT://:9092,CONTROLLER://:9093";

    #[test]
    fn a_node_alone_needs_no_quorum_and_a_combined_one_may_name_itself() {
        for alone in [
            checked(BOTH, BROKER, "", ""),
            checked(BOTH, COMBINED, "", ""),
            checked(BOTH, COMBINED, "1@localhost:9093", ""),
            checked("controller,broker", COMBINED, "", "localhost:9093"),
            checked("controller,broker", COMBINED, "", "here:9093"),
        ] {
            assert!(alone.unwrap().is_alone());
        }
    }

    #[test]
    fn what_kafka_refuses_is_refused_with_the_keys() {
        let refused = [
            (checked("", BROKER, "", ""), "write broker,controller"),
            (checked("worker", BROKER, "", ""), "write broker,controller"),
            (checked("broker", BROKER, "", ""), "no controllers are configured"),
            (checked(BOTH, COMBINED, "1@localhost", ""), "is not ID@HOST:PORT"),
            (checked(BOTH, COMBINED, "localhost:9093", ""), "is not ID@HOST:PORT"),
            (checked(BOTH, COMBINED, "1@a:9093,1@b:9093", ""), "names 1 twice"),
            (checked(BOTH, COMBINED, "", "localhost"), "is not HOST:PORT"),
            (checked(BOTH, COMBINED, "2@a:9093", ""), "does not have node.id=1"),
            (checked("broker", BROKER, "1@a:9093", ""), "has node.id=1"),
            (checked("broker", COMBINED, "2@a:9093", ""), "listeners has CONTROLLER"),
            (checked("controller", COMBINED, "1@a:9093", ""), "listeners has PLAINTEXT"),
            (checked(BOTH, BROKER, "1@a:9093", ""), "listeners lacks CONTROLLER"),
            (checked(BOTH, CONTROLLER, "1@a:9093", ""), "no client listener"),
        ];
        for (result, expected) in refused {
            let error = result.unwrap_err();
            assert!(error.contains(expected), "{error}, {expected} expected");
        }
    }

    #[test]
    fn other_nodes_are_found_where_the_options_name_them() {
        let broker = checked("broker", BROKER, "2@a:9093", "").unwrap();
        assert_eq!((broker.is_broker, broker.is_controller), (true, false));
        assert_eq!(broker.voters, BTreeMap::from([(2, ("a".to_owned(), 9093))]));
        let three = checked(BOTH, COMBINED, "1@a:9093,2@b:9093,3@c:9093", "").unwrap();
        assert_eq!(three.voters.len(), 3);
        let controller = checked("controller", CONTROLLER, "1@a:9093", "").unwrap();
        assert!(!controller.is_alone(), "brokers have to find it");
        let joins = checked(BOTH, COMBINED, "", "there:9093").unwrap();
        assert_eq!(joins.bootstrap_servers, [("there".to_owned(), 9093)]);
    }

    #[test]
    fn the_first_controllers_are_named_with_their_directories() {
        let read = |text: &str| initial_controllers(&[text.to_owned()]);
        let directory = DirectoryId::parse("JEXY6aqzQY-32P5TStzaFg").unwrap();
        let (id, port) = (3, 9093);
        for (text, host) in [
            ("3@a.example.com:9093:JEXY6aqzQY-32P5TStzaFg", "a.example.com"),
            (" 3@[::1]:9093:JEXY6aqzQY-32P5TStzaFg ", "::1"),
        ] {
            let host = host.to_owned();
            assert_eq!(read(text), Ok(vec![InitialController { id, host, port, directory }]));
        }
        for bad in ["3@a:9093", "3@a:JEXY6aqzQY-32P5TStzaFg", "3@a:9093:AAAAAAAAAAAAAAAAAAAAAQ", ""]
        {
            assert_eq!(read(bad), Err(QuorumError::MalformedController(bad.to_owned())));
        }
        let twice = ["3@a:1:JEXY6aqzQY-32P5TStzaFg", "3@b:2:MvDxzVmcRsaTz33bUuRU6A"];
        let twice = initial_controllers(&twice.map(str::to_owned));
        assert_eq!(twice, Err(QuorumError::DuplicateController(3)));
    }
}
