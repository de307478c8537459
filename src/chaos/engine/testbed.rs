//! A fresh cluster on loopback, with the proxy in front of it. Our own requests go past the proxy.

use std::env;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;

use ottla_admin::Admin;
use ottla_base::env::Env;
use ottla_base::env::erased::DynEnv;
use ottla_base::env::net::{Listener, Net};
use ottla_base::types::NodeId;
use ottla_client::{Client, ClientOptions};
use ottla_commands::escape::quoted;
use ottla_commands::failure::Failure;
use ottla_commands::refusal::CONFLICT;
use ottla_config::values::listener::parse_address;
use ottla_os::TokioEnv;
use ottla_server::{Cluster, ClusterBuilder};

use crate::ids::Ids;
use crate::proxy::Proxy;
use crate::relay::{FindProcess, Relay, Route};

mod schemas;
pub mod strikes;
pub mod topics;

pub const LOCK_MS: u64 = 4000;
const CLIENT_ID: &str = "ottla-chaos";

/// The broker's own timers are short, so that a run waits only for those of the program.
const OPTIONS: [(&str, &str); 20] = [
    ("offsets.topic.num.partitions", "1"),
    ("transaction.state.log.num.partitions", "1"),
    ("share.coordinator.state.topic.num.partitions", "1"),
    ("auto.leader.rebalance.enable", "false"),
    ("transaction.abort.timed.out.transaction.cleanup.interval.ms", "100"),
    ("quota.window.num", "2"),
    ("group.min.session.timeout.ms", "1000"),
    ("group.consumer.heartbeat.interval.ms", "100"),
    ("group.consumer.min.heartbeat.interval.ms", "100"),
    ("group.consumer.assignment.interval.ms", "0"),
    ("group.share.heartbeat.interval.ms", "100"),
    ("group.share.min.heartbeat.interval.ms", "100"),
    ("group.share.assignment.interval.ms", "0"),
    ("group.share.min.record.lock.duration.ms", "1000"),
    ("group.share.record.lock.duration.ms", "4000"),
    // The highest value: faults must not use up the deliveries of a record.
    ("group.share.delivery.count.limit", "10"),
    ("group.streams.heartbeat.interval.ms", "100"),
    ("group.streams.min.heartbeat.interval.ms", "100"),
    ("group.streams.assignment.interval.ms", "0"),
    ("group.streams.initial.rebalance.delay.ms", "0"),
];

pub struct Shape<'a> {
    pub nodes: u16,
    pub partitions: u32,
    /// Of the first node's proxy; the others follow.
    pub port: Option<u16>,
    /// As `KEY=VALUE`.
    pub options: &'a [String],
    pub scram_password: Option<&'a str>,
}

pub struct Testbed {
    // Before the cluster, so that it is dropped first.
    pub relay: Relay,
    pub admin: Admin,
    client: Client<TokioEnv>,
    cluster: Cluster,
    proxies: Vec<SocketAddr>,
}

impl Testbed {
    pub async fn start(
        env: &TokioEnv,
        shape: &Shape<'_>,
        ids: Ids,
        find_process: FindProcess,
    ) -> Result<Testbed, Failure> {
        let erased = DynEnv::new(env.clone());
        let mut listeners = Vec::new();
        for index in 0..shape.nodes {
            let port = shape
                .port
                .filter(|first| *first != 0)
                .map_or(0, |first| first.saturating_add(index));
            let listener = erased.net().listen((Ipv4Addr::LOCALHOST, port).into()).await;
            listeners.push(listener.map_err(|error| Failure::Request {
                code: CONFLICT,
                line: format!(
                    "cannot listen on port {port}: {error}. Choose another first port with --port"
                ),
            })?);
        }
        let proxies: Vec<SocketAddr> = listeners.iter().map(Listener::local).collect();

        let builder =
            Cluster::builder().proxies(proxies.clone()).option("num.partitions", shape.partitions);
        let builder =
            OPTIONS.iter().fold(builder, |builder, (name, value)| builder.option(*name, value));
        let cluster = start_cluster(builder, shape.nodes, shape.options)?;

        let targets = cluster.nodes().iter().zip(cluster.behind_proxies());
        let routes = listeners.into_iter().zip(targets);
        let routes = routes.map(|(listener, (node, to))| Route {
            listener,
            node: NodeId(node.id()),
            to: *to,
        });
        let relay = Relay::start(&erased, Proxy::new(ids), routes.collect(), find_process);

        // With this option the user has given the logins to the brokers.
        if !shape.options.iter().any(|option| option.contains("listener.security.protocol.map")) {
            relay.with(|proxy| proxy.accept_logins(shape.scram_password));
        }

        let servers = cluster.bootstrap_servers();
        let addresses = servers.split(',').filter_map(parse_address);
        let bootstrap = addresses.map(|(host, port)| (host.to_owned(), port)).collect();
        let options = ClientOptions {
            client_id: CLIENT_ID.to_owned(),
            bootstrap,
            ..ClientOptions::default()
        };
        let client = Client::new(env.clone(), options);
        Ok(Testbed { relay, admin: Admin::new(&client), client, cluster, proxies })
    }

    pub fn bootstrap_servers(&self) -> String {
        Vec::from_iter(self.proxies.iter().map(SocketAddr::to_string)).join(",")
    }

    /// For the program under test.
    pub fn set_variables(&self, command: &mut Command) {
        set_variables(command, &self.bootstrap_servers(), &self.cluster);
    }

    /// For a hook, which meets no faults.
    pub fn set_direct_variables(&self, command: &mut Command) {
        set_variables(command, &self.cluster.bootstrap_servers(), &self.cluster);
    }
}

/// With a schema registry, and the user's `KEY=VALUE` on top.
pub fn start_cluster(
    mut builder: ClusterBuilder,
    nodes: u16,
    options: &[String],
) -> Result<Cluster, Failure> {
    for option in options {
        let usage = || Failure::Usage(format!("-D {} is not KEY=VALUE", quoted(option)));
        let (name, value) = option.split_once('=').ok_or_else(usage)?;
        builder = builder.option(name.trim(), value.trim());
    }

    builder.schema_registry().start(nodes.into()).map_err(|error| match error {
        ottla_server::Error::Config(lines) => {
            Failure::Config(lines.iter().map(|line| line.replace("the builder", "-D")).collect())
        }
        other => Failure::Other(format!("the cluster does not start: {other}")),
    })
}

/// These would send `ottla` commands to the user's own cluster, registry or node, or with its
/// credentials.
const OF_OTHER_CLUSTERS: [&str; 6] = [
    "OTTLA_CLUSTER_ID",
    "OTTLA_COMMAND_CONFIG",
    "OTTLA_CONFIG",
    "OTTLA_DATA_DIR",
    "OTTLA_PROFILE",
    "OTTLA_REGISTRY",
];

/// Gives `command` the addresses of the temporary cluster, in place of those of any other.
pub fn set_variables(command: &mut Command, servers: &str, cluster: &Cluster) {
    for name in OF_OTHER_CLUSTERS {
        command.env_remove(name);
    }

    // Frameworks put a prefix before the usual names, as in SPRING_KAFKA_BOOTSTRAP_SERVERS.
    let exported = Vec::from_iter(env::vars_os().filter_map(|(name, _)| name.into_string().ok()));
    let mut point_at = |own: &str, endings: &[&str], value: &str| {
        let is_alike = |name: &&String| {
            let name = name.to_ascii_uppercase();
            endings.iter().any(|ending| name.ends_with(ending))
        };
        for name in exported.iter().filter(is_alike).map(String::as_str).chain([own]) {
            command.env(name, value);
        }
    };
    let of_brokers = [
        "BOOTSTRAP_SERVERS",
        "BOOTSTRAPSERVERS",
        "BOOTSTRAP_SERVER",
        "KAFKA_BROKERS",
        "KAFKA_BROKER",
    ];
    point_at("BOOTSTRAP_SERVERS", &of_brokers, servers);
    point_at("OTTLA_BROKERS", &[], servers);
    if let Some(url) = cluster.schema_registry_url() {
        point_at("SCHEMA_REGISTRY_URL", &["SCHEMA_REGISTRY_URL"], &url);
    }
}
