//! Two clusters at once, and a mirror that copies the topics of the plan from one to the other.
//!
//! The first nodes of such a plan are the source, and the others are the copy. Behind them come the
//! hosts of two mirrors, of the operator and of the writers. The other clients and the faults of
//! [`Plan`] are not used.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use ottla_sim_world::world::Kill;
use serde::{Deserialize, Serialize};

use super::Plan;
use super::fault::Class;

/// The topics have this option only if their tombstones may go within a run.
pub const TOMBSTONE_TIME: &str = "delete.retention.ms";

/// With this `bytes_max`, a mirror can hold all records of a run.
pub const AMPLE_BYTES: u32 = 1 << 20;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MirrorPlan {
    pub source_nodes: usize,
    /// When each of the two mirrors starts. The first one starts after the faults at the latest.
    pub starts_ms: Vec<u64>,
    pub accepts_loss: bool,
    /// Of all fetches of a mirror together.
    pub bytes_max: u32,
    pub bytes_per_second: Option<u64>,
    /// What is sent from a mirror to the source takes so much longer.
    pub distance_ms: u64,
    pub writers: Vec<WriterPlan>,
    /// The writers of the source begin nothing in this time, so that a promotion can succeed.
    pub quiet_ms: Range<u64>,
    /// In the order of `at_ms`.
    pub changes: Vec<PlannedChange>,
    /// Without one, the operator comes after the faults.
    pub cutover: Option<Cutover>,
    pub faults: Vec<HostFault>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Side {
    Source,
    Copy,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WriterPlan {
    pub side: Side,
    pub kind: WriterKind,
    /// It writes to the last topic, and then commits a group's offset in the first one.
    pub commits_offsets: bool,
    /// It also moves the start of a share group to that offset.
    #[serde(default)]
    pub works_on_queue: bool,
    /// The longest pause between two steps, and also before the end of a transaction.
    pub pause_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WriterKind {
    Plain,
    Idempotent,
    /// It adds partitions to its transactions by itself.
    TransactionsV1,
    TransactionsV2,
}

/// An administrator changes the first topic of the source.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PlannedChange {
    pub at_ms: u64,
    pub change: Change,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// So many of the offsets of each partition.
    DeleteRecords {
        percent: u8,
    },
    AddPartition,
    CreateAgain,
}

/// The operator repeats the command until it succeeds, and again after each kill.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Cutover {
    pub at_ms: u64,
    pub command: Command,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Command {
    Promote,
    Failover,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct HostFault {
    pub at_ms: u64,
    pub host: usize,
    pub for_ms: u64,
    pub harm: Harm,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Harm {
    Kill(Kill),
    /// A mirror also wakes when a promotion or a failover has succeeded.
    Pause,
    CutFromAll,
    /// Clients still reach the host, so a deposed leader goes on answering.
    CutFromNodes,
    /// The followers of the host fall out of sync, while the controller still hears of it.
    CutFromReplicas,
}

impl MirrorPlan {
    pub fn side_of(&self, node: usize) -> Side {
        if node < self.source_nodes { Side::Source } else { Side::Copy }
    }

    pub fn has_queue(&self) -> bool {
        self.writers.iter().any(|writer| writer.works_on_queue)
    }

    /// Whether anything but the source's faults may keep the mirror from appending whole transactions:
    /// a fault of another host, a second mirror, or little memory.
    pub fn may_interrupt_commits(&self) -> bool {
        self.faults.iter().any(|fault| fault.host >= self.source_nodes)
            || self.starts_ms.len() > 1
            || self.bytes_max < AMPLE_BYTES
    }

    /// Counts the faults that begin before `now`.
    pub fn struck(&self, now: Duration) -> BTreeMap<Class, u64> {
        let mut counts = BTreeMap::new();
        for fault in self.faults.iter().filter(|fault| Duration::from_millis(fault.at_ms) < now) {
            let class = match fault.harm {
                Harm::Kill(Kill::Process) => Class::Crash,
                Harm::Kill(Kill::Power(_)) => Class::PowerLoss,
                Harm::Pause => Class::Pause,
                Harm::CutFromAll | Harm::CutFromNodes | Harm::CutFromReplicas => Class::Partition,
            };
            *counts.entry(class).or_default() += 1;
        }
        counts
    }
}

impl Plan {
    pub fn mirror_hosts(&self) -> Range<usize> {
        self.nodes.len()..self.nodes.len() + 2
    }

    pub fn operator_host(&self) -> usize {
        self.mirror_hosts().end
    }

    /// The plan of one of the two clusters. The nodes of the other one keep their places without a
    /// role, because the id of a node follows from its host number.
    pub fn of_side(&self, side: Side) -> Plan {
        let mirror = self.mirror.as_ref().expect("only a plan with a mirror has sides");
        let mut plan = self.clone();
        for (node, planned) in plan.nodes.iter_mut().enumerate() {
            planned.roles.retain(|_| mirror.side_of(node) == side);
        }

        let replicas = plan.brokers().count();
        for (name, value) in [
            ("default.replication.factor", replicas),
            ("offsets.topic.replication.factor", replicas),
            ("transaction.state.log.replication.factor", replicas),
            ("share.coordinator.state.topic.replication.factor", replicas),
            ("min.insync.replicas", replicas.min(2)),
            ("share.coordinator.state.topic.min.isr", replicas.min(2)),
            ("transaction.state.log.min.isr", replicas.min(2)),
        ] {
            plan.options.insert(name.to_owned(), value.to_string());
        }
        plan
    }

    pub(super) fn check_mirror(&self) -> Result<(), String> {
        let Some(mirror) = &self.mirror else { return Ok(()) };
        if !(1..self.nodes.len()).contains(&mirror.source_nodes) || self.topics.is_empty() {
            return Err("`mirror` needs a topic, and a node in each cluster".to_owned());
        }
        Ok(())
    }
}
