//! The in-sync replicas of a partition, as its leader sees them. Pure.
//!
//! Only the controller changes the set. While a proposal is pending, the leader does not know which set is
//! valid. So it waits for every replica that may be a member. Then each possible next leader has all
//! committed records.

use ottla_base::types::{BrokerEpoch, NodeId};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub struct Isr {
    committed: Vec<NodeId>,
    /// The change that was proposed to the controller. There is only one proposal at a time.
    pending: Option<IsrChange>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum IsrChange {
    /// With the broker epoch in which the replica has caught up. A later process may lack records (KIP-903).
    Expand(NodeId, Option<BrokerEpoch>),
    Shrink(Vec<NodeId>),
}

impl Isr {
    pub fn new(committed: &[NodeId]) -> Isr {
        Isr { committed: committed.to_vec(), pending: None }
    }

    /// The set in the metadata log. `min.insync.replicas` is compared with its size before a record is
    /// appended.
    pub fn committed(&self) -> &[NodeId] {
        &self.committed
    }

    /// Whether `id` is a member, or will be one if the proposal is accepted.
    pub fn may_contain(&self, id: NodeId) -> bool {
        self.committed.contains(&id) || self.joining().is_some_and(|(joining, _)| joining == id)
    }

    /// The replica that is proposed as a member, with its broker epoch.
    pub fn joining(&self) -> Option<(NodeId, Option<BrokerEpoch>)> {
        match self.pending {
            Some(IsrChange::Expand(id, broker_epoch)) => Some((id, broker_epoch)),
            _ => None,
        }
    }

    /// The size of the largest set that may be valid.
    pub fn maximal_len(&self) -> usize {
        self.committed.len() + usize::from(self.joining().is_some())
    }

    pub fn is_pending(&self) -> bool {
        self.pending.is_some()
    }

    /// The proposed set.
    pub fn proposed(&self) -> Option<Vec<NodeId>> {
        let mut members = self.committed.clone();
        match self.pending.as_ref()? {
            IsrChange::Expand(id, _) => members.push(*id),
            IsrChange::Shrink(ids) => members.retain(|id| !ids.contains(id)),
        }
        Some(members)
    }

    pub fn propose(&mut self, change: IsrChange) {
        assert!(self.pending.is_none(), "one change at a time");
        match &change {
            IsrChange::Expand(id, _) => assert!(!self.committed.contains(id), "{id:?} is a member"),
            IsrChange::Shrink(ids) => {
                assert!(!ids.is_empty() && ids.iter().all(|id| self.committed.contains(id)));
            }
        }
        self.pending = Some(change);
    }

    /// To be called when the metadata log has a new set. A pending proposal is dropped.
    pub fn on_committed(&mut self, members: &[NodeId]) {
        self.committed.clear();
        self.committed.extend_from_slice(members);
        self.pending = None;
    }

    /// To be called when the controller has rejected the proposal without applying it.
    pub fn on_not_applied(&mut self) {
        self.pending = None;
    }
}
