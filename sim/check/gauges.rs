//! When all clients are gone, each gauge of a node returns to its idle value (`NothingLeaked`). Pure.
//!
//! The gauges are those of `/metrics`, those of what a node holds (`held_`), and what the world
//! counts: `tasks` by name, and `open_files`. A series that no row of `RULES` names must return to 0
//! promptly. So a new gauge, and a new task, is checked by default.

use std::collections::BTreeMap;

use self::Idle::{Any, AtMost, LateAtMost, LateOne, LateZero, One};

/// What the idle values of a node depend on.
#[derive(Clone, Copy, Debug, Default)]
pub struct Surroundings {
    pub nodes: usize,
    /// The connections that other nodes hold to this one.
    pub peers: usize,
    /// The connections whose clients were lost without a word, unless they must time out soon.
    pub lost: usize,
    /// The files of the segments of its topics.
    pub segments: usize,
    /// The transactions without a coordinator that an operator makes, and may fail to abort.
    pub orphans: usize,
    pub fetch_sessions_max: usize,
    pub store_cache_bytes_max: usize,
}

/// A late value may come only after a lifetime: that of a session, a transaction or a deleted file.
#[derive(Clone, Copy)]
enum Idle {
    /// The gauge measures no use, for the reason that stands above its row.
    Any,
    One,
    AtMost(fn(&Surroundings) -> usize),
    LateZero,
    LateOne,
    LateAtMost(fn(&Surroundings) -> usize),
}

/// Records and two indexes: the next checkpoint may be about to sync them.
const FILES_PER_SEGMENT: usize = 3;
const FILES_BESIDE: usize = 16;
/// Plans take at most so many restore points within their longest `backup.hold.max.ms`.
const HOLDS_MAX: usize = 6;
/// Of the one fetch that another node always has waiting on a connection.
const FETCH_BYTES_MAX: usize = 32 << 10;

/// Each row has beginnings of series, without `kafka_` or `ottla_`. The first match counts.
#[rustfmt::skip]
const RULES: &[(Idle, &[&str])] = &[
    (One, &["ready"]),
    (AtMost(|node| node.peers + node.lost), &[
        "held_connections", "held_listed_connections", "tasks{connection}",
        "server_socket_server_metrics_connection_count",
    ]),
    (AtMost(|node| node.peers), &[
        "held_unidentified_connections", "held_broker_memory_waiters",
        "held_controller_memory_waiters",
    ]),
    (AtMost(|node| node.peers * FETCH_BYTES_MAX), &[
        "held_broker_memory_bytes{pool=\"fetch\"}", "held_broker_memory_bytes{pool=\"suspended\"}",
        "held_controller_memory_bytes{pool=\"fetch\"}",
        "held_controller_memory_bytes{pool=\"suspended\"}",
    ]),
    // A share session ends with its connection.
    (AtMost(|node| node.lost), &["server_sharesessioncache_sharesessionscount"]),
    (AtMost(|node| if node.lost > 0 { usize::MAX } else { 0 }), &["server_sharesessioncache_"]),
    // Caches give nothing back until they need the room.
    (AtMost(|node| node.fetch_sessions_max), &["held_consumer_fetch_sessions"]),
    (AtMost(|node| node.store_cache_bytes_max), &["object_store_cache_bytes"]),
    // Tasks that live as long as the node: for each directory or listener, or for each other node.
    (AtMost(|_| 3), &[
        "tasks{accept}", "tasks{checkpoint}", "tasks{clean-logs}", "tasks{commit}",
        "tasks{disk-health}", "tasks{expire-producers}", "tasks{http-accept}", "tasks{move-logs}",
        "tasks{reserve}", "tasks{retention}", "tasks{watch-disk}", "tasks{writeback}",
        "tasks{checkpoint-hw}", "tasks{repair-batches}", "tasks{scrub}",
    ]),
    (AtMost(|_| 1), &[
        "tasks{alter-partitions}", "tasks{assign-directories}", "tasks{audit}", "tasks{backup}",
        "tasks{check-replicas}", "tasks{controller}", "tasks{end-transactions}",
        "tasks{follow-metadata}", "tasks{group-jobs}", "tasks{group-timers}", "tasks{heartbeats}",
        "tasks{metadata-snapshots}", "tasks{missed-removals}", "tasks{own-voter}", "tasks{quorum}",
        "tasks{register-controller}", "tasks{reload}",
        "tasks{revocations}", "tasks{sweep-store}", "tasks{tiering}",
        "tasks{traffic}", "tasks{txn-timers}", "tasks{unconfirmed-leaders}",
    ]),
    // Each restore point leaves a timer behind, and a point may be due before the last timer ends.
    (AtMost(|_| HOLDS_MAX), &["tasks{end-hold}"]),
    (AtMost(|node| node.nodes), &["tasks{quorum-request}", "tasks{watch-broker}"]),
    // For each leader: up to eight fetchers and two directories, with a twin for replicas that are behind.
    (AtMost(|node| 8 * 2 * 2 * (node.nodes - 1)), &["tasks{replica-fetcher}"]),

    (AtMost(|node| node.orphans), &["server_replicamanager_partitionswithlatetransactionscount"]),
    (LateAtMost(|node| if node.orphans > 0 { usize::MAX } else { 0 }), &[
        "cluster_partition_laststableoffsetlag",
    ]),
    (LateOne, &["disk_reserve_intact"]),
    (LateAtMost(|node| FILES_BESIDE + FILES_PER_SEGMENT * node.segments), &["open_files"]),
    (LateZero, &[
        "tasks{remove-log}", "tasks{remove-segments}", "trouble", "disk_impaired",
        "log_logcleanermanager_uncleanable", "object_store_failing",
        "server_brokertopicmetrics_remotecopylag", "share_",
        "held_transactions{state=\"Ongoing\"}",
        "consumergroup_members", "held_coordinator_requests{coordinator=\"group\"}",
    ]),
    // Empty groups stay with their offsets. No group stays in another state.
    (Any, &["coordinator_group_groupmetadatamanager_numgroupsempty", "groups{"]),
    (LateZero, &["coordinator_group_groupmetadatamanager_numgroups"]),

    // What the node and the cluster are.
    (Any, &[
        "build_info", "broker_info", "brokers", "certificate_", "quota_limit", "disk_total_bytes",
        "controller_kafkacontroller_active", "controller_kafkacontroller_global",
        "controller_kafkacontroller_preferred", "server_raft", "topic_partitions",
        "topic_partition_leader", "topic_partition_replicas", "topic_partition_in_sync_replica",
        "cluster_partition_atminisr", "cluster_partition_insyncreplicascount",
        "cluster_partition_replicascount", "server_replicamanager_atminisr",
        "server_replicamanager_leadercount", "server_replicamanager_partitioncount",
    ]),
    // What clients have stored. Retention and expiry have checkers of their own.
    (Any, &[
        "log_log_", "topic_partition_current_offset", "topic_partition_oldest_offset",
        "server_replicamanager_produceridcount", "consumergroup_current_offset",
        "consumergroup_lag", "sharegroup_", "schema_subjects", "schema_versions",
        "disk_usable_bytes", "disk_stray_directories", "server_brokertopicmetrics_remotelog",
        "server_brokertopicmetrics_remotedeletelag", "tasks{share-partition}",
    ]),
    // Times, and what has happened since the start.
    (Any, &[
        "network_requestmetrics_totaltimems", "slow_disk", "disk_scrub_", "backup_age_seconds",
    ]),
    // A plan may draw `metrics.series.max`.
    (Any, &["metrics_series_dropped"]),
    // A follower that restarts leaves its sessions behind, and each session waits at its partitions.
    (Any, &["held_follower_fetch_sessions"]),
];

/// The total of all groups, whose name begins those of the states.
const ALL_GROUPS: &str = "coordinator_group_groupmetadatamanager_numgroups";

/// A series that is not at its idle value.
#[derive(Debug, PartialEq)]
pub struct Busy {
    pub value: f64,
    pub is_late: bool,
}

/// The values of a node's gauges by their series.
#[derive(Default)]
pub struct Reading(BTreeMap<String, f64>);

impl Reading {
    /// Takes the gauges from Prometheus' text format.
    pub fn parse(text: &str) -> Reading {
        let mut reading = Reading::default();
        let mut is_gauge = false;
        for line in text.lines() {
            if line.starts_with('#') {
                is_gauge = line.ends_with(" gauge");
            } else if is_gauge {
                let (series, value) = line.rsplit_once(' ').expect("a sample has a value");
                let series = series.trim_start_matches("kafka_").trim_start_matches("ottla_");
                reading.0.insert(series.to_owned(), value.parse().expect("a value is a number"));
            }
        }
        reading
    }

    pub fn add(&mut self, series: String, value: usize) {
        self.0.insert(series, value as f64);
    }

    pub fn busy(&self, node: &Surroundings) -> BTreeMap<String, Busy> {
        let mut busy = BTreeMap::new();
        for (series, &value) in &self.0 {
            let rule = self.rule(series);
            let is_idle = match rule {
                Any => true,
                One | LateOne => value == 1.0,
                LateZero => value == 0.0,
                AtMost(bound) | LateAtMost(bound) => {
                    (0.0..=bound(node).saturating_add(self.allowance(series)) as f64)
                        .contains(&value)
                }
            };
            if !is_idle {
                let is_late = matches!(rule, LateZero | LateOne | LateAtMost(_));
                busy.insert(series.clone(), Busy { value, is_late });
            }
        }
        busy
    }

    fn rule(&self, series: &str) -> Idle {
        if series == ALL_GROUPS {
            return Any;
        }

        let names = |beginnings: &[&str]| beginnings.iter().any(|name| series.starts_with(name));
        RULES.iter().find(|(_, row)| names(row)).map_or(AtMost(|_| 0), |(rule, _)| *rule)
    }

    /// Each fetch session waits at its partitions, and so does the fetch of each follower.
    fn allowance(&self, series: &str) -> usize {
        if series != "held_partition_waiters" {
            return 0;
        }

        let waiting =
            ["held_consumer_fetch_sessions", "held_follower_fetch_sessions", "held_connections"];
        let of_queues = ["tasks{share-partition}"];
        waiting.iter().chain(&of_queues).filter_map(|name| self.0.get(*name)).sum::<f64>() as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn busy(text: &str) -> Vec<(String, bool)> {
        let node = Surroundings { nodes: 3, peers: 2, ..Surroundings::default() };
        let busy = Reading::parse(text).busy(&node);
        busy.into_iter().map(|(series, busy)| (series, busy.is_late)).collect()
    }

    #[test]
    fn a_gauge_without_a_rule_must_be_zero_and_a_counter_need_not() {
        let text = "# TYPE ottla_new gauge\nottla_new 1\n# TYPE a_total counter\na_total 7\n";
        assert_eq!(busy(text), [("new".to_owned(), false)]);
    }

    #[test]
    fn other_nodes_may_keep_their_connections() {
        assert_eq!(busy("# TYPE held_connections gauge\nheld_connections 2\n"), []);
        assert_eq!(busy("# TYPE held_connections gauge\nheld_connections 3\n").len(), 1);
    }
}
