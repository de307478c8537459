//! The rates of replication. Kafka's tools set them for the time of a reassignment.

use std::collections::BTreeMap;

use crate::layers::{ConfigError, Layers, Setting};
use crate::option::{at_least, options};

options! {
    /// How fast replicas that are behind are copied, where a topic names them as throttled.
    pub struct ReplicationQuotas in QUOTA_OPTIONS;

    /// The most bytes in a second that this broker takes from leaders, for the replicas in
    /// follower.replication.throttled.replicas. Replicas that are in sync are not throttled.
    follower_replication_throttled_rate: Option<i64> = "null" in at_least(0),
        "follower.replication.throttled.rate", ClusterWide;
    /// The most bytes in a second that this broker gives to followers, for the replicas in
    /// leader.replication.throttled.replicas. Replicas that are in sync are not throttled.
    leader_replication_throttled_rate: Option<i64> = "null" in at_least(0),
        "leader.replication.throttled.rate", ClusterWide;
    /// The most bytes in a second that this broker copies from one of its data directories to another.
    replica_alter_log_dirs_io_max_bytes_per_second: i64 = "9223372036854775807" in at_least(0),
        "replica.alter.log.dirs.io.max.bytes.per.second", ClusterWide;
}

impl Default for ReplicationQuotas {
    fn default() -> ReplicationQuotas {
        ReplicationQuotas::resolve(&Layers::default()).expect("the defaults are valid")
    }
}

impl ReplicationQuotas {
    pub fn resolve(layers: &Layers) -> Result<ReplicationQuotas, ConfigError> {
        ReplicationQuotas::read(|option| layers.effective(option))
    }
}

/// Kafka does not read these rates from a file, so an invalid one there stops no start. Returns a
/// warning for each.
pub(crate) fn remove_invalid(settings: &mut BTreeMap<String, Setting>) -> Vec<String> {
    let mut warnings = Vec::new();
    for option in QUOTA_OPTIONS {
        if let Some(Setting { value, origin }) = settings.get(option.name)
            && let Err(invalid) = option.check(value)
        {
            warnings.push(format!("{invalid} (set by {origin}); it is ignored"));
            settings.remove(option.name);
        }
    }
    warnings
}
