//! What the rest of the node may know of this replica without its lock, which a write that hangs may hold.

use std::collections::BTreeMap;

use ottla_base::types::{NodeId, Offset};
use ottla_client::pool::{Address, Peer};
use ottla_storage::directory::condition::DiskCondition;

use crate::quorum::driver::{Quorum, Replica, Shared};

/// The state after the latest event.
#[derive(Default)]
pub(super) struct View {
    is_leader: bool,
    other_leader: Option<(NodeId, Option<Address>)>,
    has_reachable_leader: bool,
    other_voters: Vec<Peer>,
    unreachable: BTreeMap<NodeId, String>,
    durable_end: Offset,
    kraft_level: i16,
}

impl Shared {
    pub(super) fn publish_view(&self, replica: &Replica) {
        let raft = &replica.raft;
        let is_other = |id: &NodeId| *id != raft.me().id;
        let answers = |leader| !replica.unreachable.contains_key(&leader);
        let peer = |id| Some(Peer { id, address: self.address_of(replica, id)? });

        *self.view.lock() = View {
            is_leader: raft.is_leader(),
            other_leader: raft
                .leader()
                .filter(is_other)
                .map(|id| (id, self.address_of(replica, id))),
            has_reachable_leader: raft.is_leader() || raft.leader().is_some_and(answers),
            other_voters: raft
                .voters()
                .keys()
                .map(|key| key.id)
                .filter(is_other)
                .filter_map(peer)
                .collect(),
            unreachable: replica.unreachable.clone(),
            durable_end: replica.log.durable_end(),
            kraft_level: raft.control().kraft_version(),
        };
    }
}

impl Quorum {
    pub fn is_leader(&self) -> bool {
        self.shared.view.lock().is_leader
    }

    /// The leader and its address, if another replica leads.
    pub fn other_leader(&self) -> Option<(NodeId, Option<Address>)> {
        self.shared.view.lock().other_leader.clone()
    }

    /// Whether this replica leads, or follows a leader that answers.
    pub fn has_reachable_leader(&self) -> bool {
        self.shared.view.lock().has_reachable_leader
    }

    /// Voters that do not answer, and why, for the operator.
    pub fn unreachable_voters(&self) -> Vec<String> {
        let view = self.shared.view.lock();
        let line = |(id, why): (&NodeId, &String)| match id.0 {
            0.. => format!("{}: {why}", id.0),
            _ => format!("bootstrap server: {why}"),
        };
        view.unreachable.iter().map(line).collect()
    }

    pub fn other_voters(&self) -> Vec<Peer> {
        self.shared.view.lock().other_voters.clone()
    }

    /// Everything below survives a power loss on this node. A majority may have committed more.
    pub fn durable_end(&self) -> Offset {
        self.shared.view.lock().durable_end
    }

    /// The finalized `kraft.version`.
    pub fn kraft_level(&self) -> i16 {
        self.shared.view.lock().kraft_level
    }

    /// While it is blocked, the view may be outdated, and all other calls may hang.
    pub fn disk(&self) -> &DiskCondition {
        self.shared.flusher.condition()
    }
}
