//! Signs that a node which is a cluster of its own was meant to join other brokers.
//!
//! Several such nodes all look healthy, and each gets a part of the records. But many files of a
//! single broker name a ZooKeeper, too, so that alone stops no node.

use crate::layers::{Layers, Origin};
use crate::per_listener::is_same;
use crate::sources::builder::{ExpectedCluster, StartupConfig};
use crate::tables::broker::BrokerConfig;
use crate::values::quorum::sign_of_other_nodes;

const REMEDY: &str = "For a single broker, remove that option. For several, give all of them the \
                      same controller.quorum.voters";

/// A reason not to format new directories: other brokers are plainly meant.
pub fn doubt(start: &StartupConfig) -> Option<String> {
    let StartupConfig { config, layers, cluster, .. } = start;
    let origin = zookeeper(config, layers)?;

    let sign = match cluster {
        ExpectedCluster::Exactly(_) | ExpectedCluster::ExistingOrNew(_) => {
            "the given cluster id".to_owned()
        }
        _ if config.node_id > 1 => format!("the id {}", config.node_id),
        _ => sign_of_other_nodes(config, layers)?,
    };
    Some(format!(
        "zookeeper.connect (set by {origin}) and {sign} suggest other brokers, but Ottla uses no \
         ZooKeeper, so this node is a cluster of its own. {REMEDY}. A Kafka cluster must migrate \
         to KRaft before Ottla can join it"
    ))
}

/// Whether the node names a ZooKeeper, and no controllers.
pub fn names_zookeeper(start: &StartupConfig) -> bool {
    zookeeper(&start.config, &start.layers).is_some()
}

/// A line for the health check of a node that is the only broker of its cluster.
pub fn warning(config: &BrokerConfig, layers: &Layers) -> Option<String> {
    if zookeeper(config, layers).is_some() {
        return Some(format!(
            "zookeeper.connect is set, but Ottla uses no ZooKeeper, so this node is a cluster of \
             its own. {REMEDY}"
        ));
    }

    // The first node of a dynamic quorum waits for the others, and a broker has joined a controller.
    let may_be_stray = config.controller_quorum_bootstrap_servers.is_empty()
        && config.controller_quorum_voters.len() <= 1
        && is_controller(config);
    let sign = sign_of_other_nodes(config, layers).filter(|_| may_be_stray)?;
    Some(format!("{sign} suggests other brokers, but this node is a cluster of its own. {REMEDY}"))
}

/// A line for the health check of a node that leads its quorum.
///
/// The voters of a metadata log outrank those of the options. So a former single node goes on alone,
/// although its options now make it a broker of other controllers.
pub fn warning_of_leader(config: &BrokerConfig) -> Option<String> {
    (!is_controller(config)).then(|| {
        "process.roles has no controller, but the metadata log on this node's disk makes it the \
         active controller, so it has not joined the controllers of its options. To join them, \
         start it with new log directories. To keep its topics, give it the role controller again"
            .to_owned()
    })
}

fn is_controller(config: &BrokerConfig) -> bool {
    config.process_roles.iter().any(|role| role == "controller")
}

/// Where `zookeeper.connect` is set, if nothing else says how the node finds its cluster.
fn zookeeper<'a>(config: &BrokerConfig, layers: &'a Layers) -> Option<&'a Origin> {
    let names_controllers = !config.controller_quorum_voters.is_empty()
        || !config.controller_quorum_bootstrap_servers.is_empty();

    let mut settings = layers.startup_settings().iter();
    let (_, setting) = settings.find(|(name, _)| is_same(name, "zookeeper.connect"))?;
    (!names_controllers && !setting.value.trim().is_empty()).then_some(&setting.origin)
}
