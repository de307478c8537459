//! The kinds of trouble with their remedies, and the report in which a broker names its own. Pure.

use std::collections::{BTreeMap, BTreeSet};

use ottla_protocol::messages::describe_configs_request::DescribeConfigsRequest;
use serde::{Deserialize, Serialize};

use crate::options::Resource;
use crate::words::{examples, plural};

/// The option whose value is a `Report` in JSON. Kafka knows no such option, and answers with none.
pub const REPORT_KEY: &str = "ottla.broker.report";

/// The worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    Quorum,
    VotersDiffer,
    AddressShared,
    BrokerDown,
    VoterDown,
    Offline,
    /// Only what a stop would cause, like `Unreplicated`.
    UnderMinIsr,
    Unreplicated,
    DiskOffline,
    DiskFull,
    DiskSlow,
    ReplicaDamaged,
    UnderReplicated,
    TooFewReplicas,
    BackupBehind,
    BackupOptions,
    StoreUnusable,
    StoreDamaged,
    CoordinatorMemory,
    TransactionBlocked,
    CompactionFailing,
    InvalidSetting,
    CertificateExpiring,
    /// A kind that only a later release knows.
    #[serde(other)]
    Other,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Trouble {
    #[serde(rename = "problem")]
    pub kind: Kind,
    /// Of nodes, directories, listeners or partitions.
    pub count: usize,
    pub detail: String,
    pub remedy: String,
    /// The node that has it.
    pub broker: Option<i32>,
}

/// What only a broker itself knows.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    pub troubles: Vec<Trouble>,
    /// The paths of the log directories that take no records for lack of space.
    pub full_directories: BTreeSet<String>,
    /// The number of `-stray` directories in each log directory that can be listed now.
    pub stray_directories: BTreeMap<String, usize>,
    /// No trouble: the stores of a backup that is not copied yet.
    pub needed_stores: BTreeSet<String>,
    /// No trouble: what may be a mistake in the configuration of the broker.
    pub warnings: Vec<String>,
    /// The user may not describe some topics.
    pub hides_topics: bool,
    /// The partitions of those topics on this broker: how many there are of each kind. `None` from an earlier release.
    pub hidden_partitions: Option<Vec<(Replication, usize)>>,
    /// The partitions of those topics in the whole cluster that are in trouble. `None` from an
    /// earlier release.
    pub hidden_faults: Option<HiddenFaults>,
    /// The offset up to which the broker has applied the metadata. `None` from an earlier release.
    pub metadata_end: Option<i64>,
    /// The registered controllers that are none of this broker's static voters. Some may be gone.
    pub unlisted_controllers: BTreeSet<i32>,
    /// The node has its voters from the metadata log or from the leader, and not from its options.
    pub learns_voters: bool,
    /// The brokers with a replica of a partition that is damaged on this broker. `None` from an
    /// earlier release.
    pub repair_sources: Option<BTreeSet<i32>>,
    /// Some topics have fewer replicas than the cluster could give them. `None` from an earlier
    /// release.
    pub has_sparse_topics: Option<bool>,
}

/// Numbers of partitions.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct HiddenFaults {
    pub offline: usize,
    pub under_replicated: usize,
}

/// What decides whether a partition can do without a broker.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Replication {
    pub replicas: usize,
    pub isr: Vec<i32>,
    pub min_isr: usize,
}

impl Kind {
    /// The trouble that a broker has of its own, and shows in its metrics.
    pub const OF_BROKERS: [Kind; 11] = [
        Kind::DiskOffline,
        Kind::DiskFull,
        Kind::DiskSlow,
        Kind::ReplicaDamaged,
        Kind::BackupOptions,
        Kind::StoreUnusable,
        Kind::StoreDamaged,
        Kind::CoordinatorMemory,
        Kind::TransactionBlocked,
        Kind::CompactionFailing,
        Kind::CertificateExpiring,
    ];

    /// `disk_full`
    pub fn name(self) -> String {
        serde_json::json!(self).as_str().expect("a kind is one word").to_owned()
    }

    /// Whether the next node of a rolling restart must wait for the end of this trouble.
    ///
    /// A restart takes away a voter, a broker and its replicas. It makes no other trouble worse,
    /// and is the remedy for some. A sick disk counts by the replicas that it puts out of sync.
    pub fn holds_up_restarts(self) -> bool {
        matches!(
            self,
            Kind::Quorum
                | Kind::AddressShared
                | Kind::BrokerDown
                | Kind::VoterDown
                | Kind::Offline
                | Kind::UnderMinIsr
                | Kind::Unreplicated
                | Kind::ReplicaDamaged
                | Kind::UnderReplicated
        )
    }

    /// What works in every cluster. `remedies` adds the steps that need more nodes.
    #[expect(clippy::too_many_lines, reason = "a table with a row for each kind")]
    pub(super) fn remedy(self) -> &'static str {
        match self {
            Kind::Quorum => {
                "Start the controllers that are down, or repair the network between them."
            }
            Kind::VotersDiffer => {
                "Give all nodes the controller.quorum.voters that the cluster began with. A node that is \
                 not among them needs process.roles=broker, and no controller listener in listeners or \
                 advertised.listeners. Restart the changed nodes one at a time."
            }
            Kind::AddressShared => {
                "Give each broker an address of its own in advertised.listeners, and restart those \
                 that change. A load balancer may stand only before the bootstrap address."
            }
            Kind::BrokerDown => {
                "Start the broker, or start a successor with its id, its address and an empty disk."
            }
            Kind::VoterDown => {
                "Start the controller, or start a successor with its id, its address and an empty \
                 disk."
            }
            Kind::Offline => {
                "Start a broker with a replica: `ottla topic describe --unavailable` names them. \
                 If their disks are lost, `ottla cluster elect --unclean` gives up the missing \
                 records. For a broker that will not return, first start a successor with its id."
            }
            Kind::UnderMinIsr => "Wait for the other replicas, or stop fewer nodes at a time.",
            Kind::Unreplicated => {
                "Accept that these partitions are offline during the stop with --ignore-unreplicated."
            }
            Kind::DiskOffline => "Repair or replace the disk, and restart the broker.",
            Kind::DiskFull => {
                "Enlarge the disk, or delete records. `ottla topic sizes` shows what takes the space, \
                 and `ottla client list --topic TOPIC` who writes it. Stop those producers first, \
                 because a segment stays for its newest record. Then `ottla config set --topic TOPIC retention.ms=DURATION` frees each segment whose \
                 records are all older than that, and `ottla topic trim TOPIC --before end` frees \
                 all. A compacted topic needs `ottla topic delete TOPIC`."
            }
            Kind::DiskSlow => "Check the disk and the load of its machine.",
            Kind::ReplicaDamaged => {
                "Keep the other replicas up, so that it is copied again. If there is none, stop \
                 the broker, and put back the files that `ottla log verify DIR` names. Without such \
                 files, `ottla topic trim TOPIC:N --before OFFSET` gives up the records before the \
                 offset that the broker logs as next_intact; for a compacted topic, see \
                 cluster-failures.md in the manual. The last resort is `ottla topic delete TOPIC`."
            }
            Kind::UnderReplicated => {
                "Wait while replicas catch up. `ottla topic describe --under-replicated` shows \
                 which are behind."
            }
            Kind::TooFewReplicas => {
                "Run `ottla cluster reassign --add-replicas`. A topic that is meant to have one \
                 replica needs min.insync.replicas=1 among its own options."
            }
            Kind::BackupBehind => {
                "Bring back the object store and all partitions, then run `ottla backup now`."
            }
            Kind::BackupOptions => {
                "Give all brokers the same backup options, and restart those that change."
            }
            Kind::StoreUnusable => {
                "Unless the error names a remedy, check object.store.url, its credentials and the network. Uploads then resume by themselves."
            }
            Kind::StoreDamaged => "Put the objects back, or restore the topic from the backup.",
            Kind::CoordinatorMemory => {
                "Raise the limit with `ottla config set --all-brokers coordinator.memory.max.bytes=SIZE`. \
                 Look for a client that takes a new group or transactional id each time."
            }
            Kind::TransactionBlocked => {
                "Find it with `ottla txn find-hanging`, and end it with `ottla txn abort \
                 --hanging TOPIC:N --offset OFFSET`."
            }
            Kind::CompactionFailing => {
                "The broker's log names the cause. `ottla log verify DIR` finds damaged segments: \
                 stop the broker, put them back, and start it. Without such files, cut the batch out \
                 as cluster-failures.md in the manual shows."
            }
            Kind::InvalidSetting => {
                "Correct it with `ottla config set`, `ottla quota delete` or `ottla acl delete`."
            }
            Kind::CertificateExpiring => {
                "Replace the keystore file. The broker loads it without a restart."
            }
            Kind::Other => "See the log of the broker.",
        }
    }
}

impl Trouble {
    pub fn new(kind: Kind, detail: String) -> Trouble {
        Trouble { kind, count: 1, detail, remedy: kind.remedy().to_owned(), broker: None }
    }

    /// It counts all partitions, and names a few. `None` if there are none.
    pub fn of_partitions(kind: Kind, what: &str, names: Vec<String>) -> Option<Trouble> {
        let count = names.len();
        let detail = format!("{} {what}: {}", plural(count, "partition"), examples(names));
        (count > 0).then(|| Trouble { count, ..Trouble::new(kind, detail) })
    }

    /// As `of_partitions`, for partitions whose names the user may not see.
    pub(super) fn of_hidden(kind: Kind, what: &str, count: usize) -> Option<Trouble> {
        let partitions = plural(count, "partition");
        let detail = format!("{partitions} {what}, in topics that the user may not describe");
        (count > 0).then(|| Trouble { count, ..Trouble::new(kind, detail) })
    }

    pub(super) fn on(self, node: i32) -> Trouble {
        Trouble { broker: Some(node), ..self }
    }
}

impl Report {
    pub fn request(broker: i32) -> DescribeConfigsRequest {
        let resources = vec![Resource::Broker(broker).to_describe(Some(&[REPORT_KEY]))];
        DescribeConfigsRequest { resources, ..Default::default() }
    }

    pub fn count(&self, kind: Kind) -> usize {
        self.troubles
            .iter()
            .filter(|trouble| trouble.kind == kind)
            .map(|trouble| trouble.count)
            .sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_trouble_of_a_later_release_is_still_trouble() {
        let text = r#"{"troubles": [{"problem": "new", "count": 2, "detail": "d", "remedy": "r"}], "more": 1}"#;
        let report: Report = serde_json::from_str(text).unwrap();

        assert_eq!(report.count(Kind::Other), 2);
        assert_eq!(report.troubles[0].remedy, "r");
    }
}
