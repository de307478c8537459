//! The messages between replicas of the quorum, without their encoding.

use ottla_base::types::{LeaderEpoch, NodeId, Offset};
use ottla_storage::log::epochs::EpochEndOffset;

use crate::quorum::snapshot::SnapshotId;
use crate::quorum::voters::{ReplicaKey, VoterEndpoint};

#[derive(Clone, Debug, PartialEq)]
pub enum Request {
    Vote(VoteRequest),
    /// The leader announces itself to voters that do not fetch from it.
    BeginEpoch(BeginEpochRequest),
    /// The leader gives up its leadership.
    EndEpoch(EndEpochRequest),
    Fetch(FetchRequest),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoteRequest {
    pub candidate: ReplicaKey,
    /// The epoch that the candidate wants to lead; in a pre-vote, its current epoch.
    pub epoch: LeaderEpoch,
    pub log_end: Offset,
    pub last_epoch: LeaderEpoch,
    pub pre_vote: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BeginEpochRequest {
    pub epoch: LeaderEpoch,
    pub leader: NodeId,
    pub endpoints: Vec<VoterEndpoint>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndEpochRequest {
    pub epoch: LeaderEpoch,
    pub leader: NodeId,
    /// The replicas that should start an election, the one with the most complete log first.
    pub successors: Vec<ReplicaKey>,
}

/// Requests records from `offset` on, and acknowledges that everything below is durable at `replica`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchRequest {
    /// The id of the fetch. Only the response to the latest one is used.
    pub id: u64,
    pub replica: ReplicaKey,
    pub epoch: LeaderEpoch,
    pub offset: Offset,
    /// The epoch of the record before `offset`.
    pub last_epoch: LeaderEpoch,
    pub high_watermark: Offset,
}

/// A response. It always has the epoch and leader that its sender knows.
#[derive(Clone, Debug, PartialEq)]
pub struct Response {
    pub epoch: LeaderEpoch,
    pub leader: Option<NodeId>,
    pub result: Result<ResponseBody, RequestError>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResponseBody {
    Vote { granted: bool },
    BeginEpoch,
    EndEpoch,
    Fetch { high_watermark: Option<Offset>, check: FetchCheck },
}

/// How the log of a replica that fetches compares with the leader's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FetchCheck {
    /// The logs agree below the fetch offset. The response has the records after it.
    Agrees,
    /// The logs differ at this offset or earlier. The replica truncates its log, and fetches again.
    Diverges(EpochEndOffset),
    /// The leader's log begins later. The replica needs this snapshot first.
    NeedsSnapshot(SnapshotId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    #[error("not the leader of epoch {}", epoch.0)]
    NotLeader { epoch: LeaderEpoch },
    #[error("request of epoch {}, this replica is in {}", theirs.0, ours.0)]
    FencedEpoch { theirs: LeaderEpoch, ours: LeaderEpoch },
    #[error("request of epoch {}, this replica is still in {}", theirs.0, ours.0)]
    UnknownEpoch { theirs: LeaderEpoch, ours: LeaderEpoch },
    #[error("vote request of {candidate} with last epoch {} and log end {log_end}", last_epoch.0)]
    InvalidVote { candidate: ReplicaKey, last_epoch: LeaderEpoch, log_end: Offset },
    #[error("request meant for {voter}, this is {me}")]
    InvalidVoterKey { voter: ReplicaKey, me: ReplicaKey },
}
