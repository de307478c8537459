//! A topic and its partitions, as the metadata log states them. Pure.

use std::ops::Bound;
use std::sync::Arc;

use ottla_base::types::{DirectoryId, LeaderEpoch, NodeId, TopicId};

use crate::map::CowMap;

/// The longest name of a topic, in characters.
pub const NAME_LEN_MAX: usize = 249;

/// How many partitions before a changed one are searched for an equal registration.
const NEIGHBOURS_COMPARED: usize = 32;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic {
    pub id: TopicId,
    pub name: Arc<str>,
    pub partitions: CowMap<i32, Arc<PartitionRegistration>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PartitionRegistration {
    /// The replicas in order of preference. During a reassignment, the target replicas come first.
    pub replicas: Vec<NodeId>,
    /// One for each replica: the log directory that holds it, or one of the reserved ids.
    pub directories: Vec<DirectoryId>,
    pub isr: Vec<NodeId>,
    pub removing_replicas: Vec<NodeId>,
    pub adding_replicas: Vec<NodeId>,
    /// Eligible leader replicas: outside the ISR, but complete up to the high watermark (KIP-966).
    pub elr: Vec<NodeId>,
    pub last_known_elr: Vec<NodeId>,
    pub leader: Option<NodeId>,
    pub leader_recovery_state: LeaderRecoveryState,
    pub leader_epoch: LeaderEpoch,
    /// The number of changes of this partition.
    pub partition_epoch: i32,
}

/// Whether the leader may lack acknowledged records, because of an unclean election.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LeaderRecoveryState {
    #[default]
    Recovered,
    Recovering,
}

/// The replica is moving between directories of its broker, from before directories had ids.
pub const DIRECTORY_MIGRATING: DirectoryId = DirectoryId([0; 16]);
/// The broker has not chosen a directory yet.
pub const DIRECTORY_UNASSIGNED: DirectoryId =
    DirectoryId([0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1]);
/// The directory has failed.
pub const DIRECTORY_LOST: DirectoryId =
    DirectoryId([0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 2]);

impl Topic {
    /// Whether this is one of Kafka's internal topics.
    pub fn is_internal(name: &str) -> bool {
        matches!(name, "__consumer_offsets" | "__transaction_state" | "__share_group_state")
    }

    pub fn partition(&self, index: i32) -> Option<&Arc<PartitionRegistration>> {
        self.partitions.get(&index)
    }

    /// Adds or replaces a partition. Returns whether it is new.
    ///
    /// Placement repeats after a few partitions, and those on the same brokers have the same history. So
    /// most registrations are equal to one nearby, and share its memory.
    pub fn set_partition(&mut self, index: i32, partition: PartitionRegistration) -> bool {
        let from = index.saturating_sub(NEIGHBOURS_COMPARED as i32);
        let nearby = self.partitions.range_from(Bound::Included(&from)).map(|(_, other)| other);
        let equal = nearby.take(NEIGHBOURS_COMPARED).find(|other| ***other == partition).cloned();
        self.partitions.insert(index, equal.unwrap_or_else(|| Arc::new(partition))).is_none()
    }

    pub fn partition_count(&self) -> i32 {
        i32::try_from(self.partitions.len()).expect("partition indexes are 32-bit and distinct")
    }

    /// The fewest replicas that a partition has. Those that a reassignment still adds do not count.
    pub fn replication_factor(&self) -> usize {
        let settled = |partition: &Arc<PartitionRegistration>| {
            partition.replicas.len().saturating_sub(partition.adding_replicas.len())
        };
        self.partitions.values().map(settled).min().unwrap_or(0)
    }
}

impl PartitionRegistration {
    /// The replicas that have all committed records: those in sync, and the eligible ones.
    pub fn complete_replicas(&self) -> impl Iterator<Item = NodeId> {
        self.isr.iter().chain(&self.elr).copied()
    }

    /// Whether a clean election could replace the leader.
    pub fn has_successor(&self) -> bool {
        self.complete_replicas().any(|id| Some(id) != self.leader)
    }

    /// Whether the leader has restarted, and says that it waits for another complete replica. After an unclean
    /// election, which also leaves it recovering, there is none.
    pub fn awaits_peer(&self) -> bool {
        self.leader_recovery_state == LeaderRecoveryState::Recovering
            && self.leader.is_some()
            && self.complete_replicas().count() > 1
    }

    /// The leader that clients and operators are shown.
    pub fn serving_leader(&self) -> Option<NodeId> {
        self.leader.filter(|_| !self.awaits_peer())
    }

    /// The log directory of `broker`'s replica.
    pub fn directory_of(&self, broker: NodeId) -> Option<DirectoryId> {
        let at = self.replicas.iter().position(|&replica| replica == broker)?;
        Some(self.directories.get(at).copied().unwrap_or(DIRECTORY_MIGRATING))
    }

    pub fn is_reassigning(&self) -> bool {
        !self.adding_replicas.is_empty() || !self.removing_replicas.is_empty()
    }
}

impl LeaderRecoveryState {
    pub fn from_wire(state: i8) -> Option<LeaderRecoveryState> {
        match state {
            0 => Some(LeaderRecoveryState::Recovered),
            1 => Some(LeaderRecoveryState::Recovering),
            _ => None,
        }
    }

    pub fn to_wire(self) -> i8 {
        match self {
            LeaderRecoveryState::Recovered => 0,
            LeaderRecoveryState::Recovering => 1,
        }
    }
}
