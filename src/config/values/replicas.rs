//! The options for the copies of a topic, and the values that a cluster derives in their place.

use super::schemas;
use crate::layers::Layers;
use crate::option::split_list;

pub const FACTOR: &str = "default.replication.factor";
pub const MIN_ISR: &str = "min.insync.replicas";

/// The replication factor of a cluster that has the brokers for it. One of three replicas may be
/// away, and each write still has two copies.
pub const FULL_FACTOR: usize = 3;

/// This begins a `min.insync.replicas` that the controller has stored for a topic without one of
/// its own. Kafka and earlier releases read the number all the same, and whichever controller stores
/// an operator's value thereby removes the mark.
const DERIVED_MARK: &str = "+0";

/// Stored beside the `min.insync.replicas` of all brokers, to say where that value comes from. It
/// repeats a value that the controller has taken from the nodes' files, and is `NOT_OF_FILES` after
/// an operator has set one. A cluster without this key knows neither.
pub const MIN_ISR_OF_FILES: &str = "min.insync.replicas.of.files";
pub const NOT_OF_FILES: &str = "0";

/// Whether the controller has derived this option of a topic.
pub fn is_derived(name: &str, value: &str) -> bool {
    name == MIN_ISR && value.starts_with(DERIVED_MARK)
}

/// How a derived `min.insync.replicas` is stored.
pub fn derived(min_isr: usize) -> String {
    format!("{DERIVED_MARK}{min_isr}")
}

/// The option that has the replication factor of a topic which the cluster creates for itself.
pub fn own_factor_option(topic: &str) -> Option<&'static str> {
    match topic {
        "__consumer_offsets" => Some("offsets.topic.replication.factor"),
        "__transaction_state" => Some("transaction.state.log.replication.factor"),
        "__share_group_state" => Some("share.coordinator.state.topic.replication.factor"),
        schemas::TOPIC => Some(schemas::REPLICATION_FACTOR),
        _ => None,
    }
}

impl Layers {
    /// The number of replicas that this node was started with as `option`. Defaults do not count.
    pub fn chosen_replicas(&self, option: &str) -> Option<usize> {
        self.startup(option)?.value.trim().parse().ok()
    }

    /// How many controllers `controller.quorum.bootstrap.servers` names.
    pub fn bootstrap_server_count(&self) -> usize {
        let servers = self.startup("controller.quorum.bootstrap.servers");
        servers.map_or(0, |setting| split_list(&setting.value).len())
    }
}
