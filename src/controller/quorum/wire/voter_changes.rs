//! The requests that change the voters (KIP-853), in Kafka's protocol.

use ottla_base::types::{DirectoryId, LeaderEpoch, NodeId};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::add_raft_voter_request::{self, AddRaftVoterRequest};
use ottla_protocol::messages::remove_raft_voter_request::RemoveRaftVoterRequest;
use ottla_protocol::messages::update_raft_voter_request::{
    self, KRaftVersionFeature, UpdateRaftVoterRequest,
};
use ottla_protocol::messages::update_raft_voter_response::{
    CurrentLeader, UpdateRaftVoterResponse,
};
use ottla_protocol::wire::Text;

use super::{directory, key};
use crate::quorum::raft::voter_changes::VoterChangeError;
use crate::quorum::voters::{ReplicaKey, Voter, VoterEndpoint};

/// Why a request fails, for its sender.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    pub code: ErrorCode,
    pub message: String,
}

impl Refusal {
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Refusal {
        Refusal { code, message: message.into() }
    }
}

impl From<VoterChangeError> for Refusal {
    fn from(error: VoterChangeError) -> Refusal {
        let code = match error {
            VoterChangeError::NotLeader => ErrorCode::NotLeaderOrFollower,
            // The sender may try again.
            VoterChangeError::EpochNotCommitted
            | VoterChangeError::ChangePending { .. }
            | VoterChangeError::NotCaughtUp { .. } => ErrorCode::RequestTimedOut,
            VoterChangeError::FixedVoters { .. } => ErrorCode::UnsupportedVersion,
            VoterChangeError::DuplicateVoter { .. } => ErrorCode::DuplicateVoter,
            VoterChangeError::VoterNotFound { .. } => ErrorCode::VoterNotFound,
            VoterChangeError::LastVoter { .. } | VoterChangeError::UnsupportedLevel { .. } => {
                ErrorCode::InvalidRequest
            }
        };
        Refusal::new(code, error.to_string())
    }
}

pub fn check_cluster(ours: &str, theirs: Option<&Text>) -> Result<(), Refusal> {
    match theirs {
        Some(theirs) if **theirs != *ours => {
            let message = format!("this is cluster {ours}, not {}", &**theirs);
            Err(Refusal::new(ErrorCode::InconsistentClusterId, message))
        }
        _ => Ok(()),
    }
}

/// The voter that a request is about. It must have its directory.
fn voter(id: i32, directory: DirectoryId) -> Result<ReplicaKey, Refusal> {
    let voter = key(id, directory);
    let is_valid = voter.id.0 >= 0 && voter.directory.is_some();
    let invalid = || Refusal::new(ErrorCode::InvalidRequest, "the request names no valid voter");
    is_valid.then_some(voter).ok_or_else(invalid)
}

/// The addresses of a voter. One must be for `listener`, by which the controllers reach each other.
fn endpoints(
    endpoints: impl Iterator<Item = VoterEndpoint>,
    listener: &str,
) -> Result<Vec<VoterEndpoint>, Refusal> {
    let mut endpoints: Vec<VoterEndpoint> = endpoints.collect();
    let own = endpoints.iter().position(|at| at.name.eq_ignore_ascii_case(listener));
    let missing = || format!("the request has no address for the listener {listener}");
    let own = own.ok_or_else(|| Refusal::new(ErrorCode::InvalidRequest, missing()))?;
    // The leader tries the first address.
    endpoints[..=own].rotate_right(1);
    Ok(endpoints)
}

pub fn add_request(cluster_id: &str, voter: &Voter, timeout_ms: i32) -> AddRaftVoterRequest {
    let listener = |at: &VoterEndpoint| add_raft_voter_request::Listener {
        name: Text::new(&at.name),
        host: Text::new(&at.host),
        port: at.port,
    };
    AddRaftVoterRequest {
        cluster_id: Some(Text::new(cluster_id)),
        timeout_ms,
        voter_id: voter.key.id.0,
        voter_directory_id: directory(voter.key),
        listeners: voter.endpoints.iter().map(listener).collect(),
        ack_when_committed: false,
    }
}

/// Reads the new voter. The request does not have the versions that it supports. If it has no
/// addresses either, those count that the controller has `registered`.
pub fn read_add_request(
    request: &AddRaftVoterRequest,
    registered: &[VoterEndpoint],
    listener: &str,
) -> Result<(ReplicaKey, Vec<VoterEndpoint>), Refusal> {
    let voter = voter(request.voter_id, request.voter_directory_id)?;
    if request.listeners.is_empty() {
        if registered.is_empty() {
            return Err(Refusal::new(ErrorCode::InvalidRequest, not_registered(voter.id)));
        }
        return Ok((voter, endpoints(registered.iter().cloned(), listener)?));
    }

    let theirs = request.listeners.iter().map(|at| VoterEndpoint {
        name: at.name.to_string(),
        host: at.host.to_string(),
        port: at.port,
    });
    Ok((voter, endpoints(theirs, listener)?))
}

pub fn not_registered(node: NodeId) -> String {
    format!("node {} has not registered as a controller: see its process.roles", node.0)
}

pub fn remove_request(cluster_id: &str, voter: ReplicaKey) -> RemoveRaftVoterRequest {
    RemoveRaftVoterRequest {
        cluster_id: Some(Text::new(cluster_id)),
        voter_id: voter.id.0,
        voter_directory_id: directory(voter),
    }
}

pub fn read_remove_request(request: &RemoveRaftVoterRequest) -> Result<ReplicaKey, Refusal> {
    voter(request.voter_id, request.voter_directory_id)
}

pub fn update_request(
    cluster_id: &str,
    voter: &Voter,
    epoch: LeaderEpoch,
) -> UpdateRaftVoterRequest {
    let listener = |at: &VoterEndpoint| update_raft_voter_request::Listener {
        name: Text::new(&at.name),
        host: Text::new(&at.host),
        port: at.port,
    };
    UpdateRaftVoterRequest {
        cluster_id: Some(Text::new(cluster_id)),
        current_leader_epoch: epoch.0,
        voter_id: voter.key.id.0,
        voter_directory_id: directory(voter.key),
        listeners: voter.endpoints.iter().map(listener).collect(),
        kraft_version_feature: KRaftVersionFeature {
            min_supported_version: *voter.kraft_versions.start(),
            max_supported_version: *voter.kraft_versions.end(),
        },
    }
}

pub fn read_update_request(
    request: &UpdateRaftVoterRequest,
    listener: &str,
) -> Result<Voter, Refusal> {
    let key = voter(request.voter_id, request.voter_directory_id)?;
    let theirs = request.listeners.iter().map(|at| VoterEndpoint {
        name: at.name.to_string(),
        host: at.host.to_string(),
        port: at.port,
    });
    let endpoints = endpoints(theirs, listener)?;
    let feature = &request.kraft_version_feature;
    let (min, max) = (feature.min_supported_version, feature.max_supported_version);
    if min < 0 || max < min {
        let message = format!("{min} to {max} are no versions");
        return Err(Refusal::new(ErrorCode::InvalidRequest, message));
    }
    Ok(Voter { key, endpoints, kraft_versions: min..=max })
}

pub fn update_response(
    result: &Result<(), Refusal>,
    epoch: LeaderEpoch,
    leader: Option<NodeId>,
    endpoint: Option<&VoterEndpoint>,
) -> UpdateRaftVoterResponse {
    let code = result.as_ref().err().map_or(ErrorCode::None, |refusal| refusal.code);
    UpdateRaftVoterResponse {
        error_code: code.code(),
        current_leader: CurrentLeader {
            leader_id: super::id(leader),
            leader_epoch: epoch.0,
            host: endpoint.map_or_else(Text::default, |at| Text::new(&at.host)),
            port: endpoint.map_or(0, |at| i32::from(at.port)),
        },
        ..UpdateRaftVoterResponse::default()
    }
}
