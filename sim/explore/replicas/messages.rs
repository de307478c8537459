//! What brokers and the controller tell each other.
//!
//! Partition epochs are only compared. So fingerprints leave them out, and that of the world has their differences.

use std::collections::BTreeSet;

use ottla_base::types::{BrokerEpoch, LeaderEpoch, NodeId};
use ottla_metadata::topic::PartitionRegistration;
use ottla_storage::partition::follower::{ReplicaFetch, ReplicaFetchResult};
use ottla_storage::partition::replica::{IsrProposal, IsrProposalResult};

use crate::search::Fingerprint;
use crate::steps::Identity;

/// Stands for the other complete replicas in what a follower reads.
pub const NOBODY: NodeId = NodeId(0);

/// A record, by the epoch of its leader and a number that nobody else uses.
pub type Record = (LeaderEpoch, u8);

#[derive(Clone, Copy, Debug, Hash)]
pub struct Fetch {
    pub from: NodeId,
    pub epoch: BrokerEpoch,
    pub fetch: ReplicaFetch,
}

#[derive(Clone, Debug, Hash)]
pub struct Alter {
    pub from: NodeId,
    pub epoch: BrokerEpoch,
    pub proposal: IsrProposal,
}

#[derive(Debug, Hash)]
pub enum Body {
    Fetch(Fetch),
    /// The leader has handled this fetch, and may answer it at any later time.
    Parked(Fetch),
    Fetched {
        request: Fetch,
        result: ReplicaFetchResult,
        records: Vec<Record>,
    },
    Alter(Alter),
    Altered {
        request: Alter,
        result: IsrProposalResult,
    },
}

pub struct Message {
    /// `None` for the controller.
    pub to: Option<NodeId>,
    pub body: Body,
    identity: u64,
    pub fingerprint: u64,
}

impl Identity for Message {
    fn identity(&self) -> u64 {
        self.identity
    }
}

impl Message {
    pub fn new(body: Body) -> Message {
        let identity = Fingerprint::of(&body);
        // A proposal or its result counts only while the receiver has its partition epoch. The broker epoch
        // counts only for the last member, which is the one that may join.
        let change = |Alter { from, proposal, .. }: &Alter| {
            let members: Vec<NodeId> = proposal.isr.iter().map(|member| member.0).collect();
            (*from, members, proposal.isr.last().copied(), proposal.successor)
        };
        let (to, fingerprint) = match &body {
            Body::Fetch(request) | Body::Parked(request) => (Some(request.fetch.leader), identity),
            Body::Fetched { request, .. } => (Some(request.from), identity),
            Body::Alter(request) => (None, Fingerprint::of(&change(request))),
            Body::Altered { request, result } => {
                let mut result = result.clone();
                if let IsrProposalResult::Committed { partition_epoch, .. } = &mut result {
                    *partition_epoch -= request.proposal.partition_epoch;
                }
                (Some(request.from), Fingerprint::of(&(change(request), result)))
            }
        };
        Message { to, body, identity, fingerprint }
    }

    /// Whether the controller refuses a proposal for an epoch of the partition or its sender. Those only grow.
    pub fn refuses_old_epoch(&self) -> bool {
        use IsrProposalResult::{Outdated, Unknown};
        matches!(self.body, Body::Altered { result: Outdated | Unknown, .. })
    }
}

/// A state of the metadata, as far as it concerns one replica. One that does not lead uses only the leader, its
/// epoch, and after a restart whether it or any other replica may be elected.
#[derive(Debug)]
pub struct Metadata {
    pub reader: NodeId,
    pub partition: PartitionRegistration,
    /// The brokers that are neither fenced nor shutting down.
    pub active: Vec<(NodeId, BrokerEpoch)>,
    pub fingerprint: u64,
}

impl Identity for Metadata {
    fn identity(&self) -> u64 {
        self.fingerprint ^ self.partition.partition_epoch as u64
    }
}

impl Metadata {
    pub fn new(
        reader: NodeId,
        all: &PartitionRegistration,
        active: &[(NodeId, BrokerEpoch)],
        has_restarted: bool,
    ) -> Metadata {
        let &PartitionRegistration { leader, leader_epoch, partition_epoch, .. } = all;
        let (replicas, isr, elr, active) = match leader == Some(reader) {
            true => (all.replicas.clone(), all.isr.clone(), all.elr.clone(), active.to_vec()),
            false if has_restarted => {
                let seen = all.complete_replicas().map(|id| if id == reader { id } else { NOBODY });
                let seen: BTreeSet<NodeId> = seen.collect();
                (vec![], seen.into_iter().collect(), vec![], vec![])
            }
            false => Default::default(),
        };
        let fingerprint =
            Fingerprint::of(&(reader, leader, leader_epoch, &replicas, &isr, &elr, &active));
        let partition = PartitionRegistration {
            leader,
            leader_epoch,
            partition_epoch,
            replicas,
            isr,
            elr,
            ..Default::default()
        };
        Metadata { reader, partition, active, fingerprint }
    }

    /// Whether the reader learns something from this that `before` has not told it.
    pub fn is_news(&self, before: &Metadata) -> bool {
        match self.partition.leader == Some(self.reader) {
            true => self.identity() != before.identity(),
            false => self.fingerprint != before.fingerprint,
        }
    }
}
