//! The messages of the quorum in Kafka's protocol (KIP-595, KIP-853, KIP-996).
//!
//! Each request is about the one partition of the metadata log. Pure.

use ottla_base::types::{DirectoryId, LeaderEpoch, NodeId, Offset, TopicId};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::begin_quorum_epoch_request::{self, BeginQuorumEpochRequest};
use ottla_protocol::messages::begin_quorum_epoch_response::{self, BeginQuorumEpochResponse};
use ottla_protocol::messages::end_quorum_epoch_request::{self, EndQuorumEpochRequest};
use ottla_protocol::messages::end_quorum_epoch_response::{self, EndQuorumEpochResponse};
use ottla_protocol::messages::fetch_request::{self, FetchRequest, ReplicaState};
use ottla_protocol::messages::fetch_response::{self, FetchResponse, FetchableTopicResponse};
use ottla_protocol::messages::vote_request::{self, VoteRequest};
use ottla_protocol::messages::vote_response::{self, VoteResponse};
use ottla_protocol::wire::{Records, Text};
use ottla_storage::log::epochs::EpochEndOffset;

use crate::quorum::raft::messages::{
    self, BeginEpochRequest, EndEpochRequest, FetchCheck, RequestError, Response, ResponseBody,
};
use crate::quorum::snapshot::SnapshotId;
use crate::quorum::voters::{ReplicaKey, VoterEndpoint};

pub mod voter_changes;

pub const TOPIC: &str = "__cluster_metadata";
const PARTITION: i32 = 0;
/// Stands for no leader, no voter or no replica.
const NO_NODE: i32 = -1;

/// The common part of all responses.
#[derive(Clone, Debug, PartialEq)]
pub struct PeerResponse<T> {
    pub epoch: LeaderEpoch,
    pub leader: Option<NodeId>,
    /// The address of the leader, if the response has it.
    pub leader_endpoint: Option<VoterEndpoint>,
    pub result: Result<T, ErrorCode>,
}

/// The response to a fetch.
#[derive(Clone, Debug, PartialEq)]
pub struct Fetched {
    pub high_watermark: Option<Offset>,
    pub check: FetchCheck,
    pub records: Records,
}

fn error(code: i16) -> ErrorCode {
    ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError)
}

fn node(id: i32) -> Option<NodeId> {
    (id >= 0).then_some(NodeId(id))
}

fn id(node: Option<NodeId>) -> i32 {
    node.map_or(NO_NODE, |node| node.0)
}

fn key(id: i32, directory: DirectoryId) -> ReplicaKey {
    ReplicaKey { id: NodeId(id), directory: (directory != DirectoryId::ZERO).then_some(directory) }
}

fn directory(key: ReplicaKey) -> DirectoryId {
    key.directory.unwrap_or(DirectoryId::ZERO)
}

/// The partition of a request. It is an error if the request is about anything but the metadata log.
fn metadata_partition<'a, P>(
    cluster_id: &str,
    theirs: Option<&Text>,
    topics: impl Iterator<Item = (bool, &'a [P])>,
    index: impl Fn(&P) -> i32,
) -> Result<&'a P, ErrorCode> {
    if theirs.is_some_and(|theirs| **theirs != *cluster_id) {
        return Err(ErrorCode::InconsistentClusterId);
    }
    let topics: Vec<_> = topics.take(2).collect();
    match &topics[..] {
        [(true, [partition])] if index(partition) == PARTITION => Ok(partition),
        _ => Err(ErrorCode::InvalidRequest),
    }
}

/// The error code for a rejected request.
fn refusal(error: &RequestError) -> ErrorCode {
    match error {
        RequestError::NotLeader { .. } => ErrorCode::NotLeaderOrFollower,
        RequestError::FencedEpoch { .. } => ErrorCode::FencedLeaderEpoch,
        RequestError::UnknownEpoch { .. } => ErrorCode::UnknownLeaderEpoch,
        RequestError::InvalidVote { .. } => ErrorCode::InvalidRequest,
        RequestError::InvalidVoterKey { .. } => ErrorCode::InvalidVoterKey,
    }
}

fn code(response: &Response) -> i16 {
    response.result.as_ref().err().map_or(ErrorCode::None, refusal).code()
}

/// Returns the error code of a response, if it has an error.
pub fn check(response: &Response) -> Result<(), ErrorCode> {
    response.result.as_ref().map(|_| ()).map_err(refusal)
}

pub fn vote_request(cluster_id: &str, to: ReplicaKey, vote: &messages::VoteRequest) -> VoteRequest {
    let partition = vote_request::PartitionData {
        partition_index: PARTITION,
        replica_epoch: vote.epoch.0,
        replica_id: vote.candidate.id.0,
        replica_directory_id: directory(vote.candidate),
        voter_directory_id: directory(to),
        last_offset_epoch: vote.last_epoch.0,
        last_offset: vote.log_end.0,
        pre_vote: vote.pre_vote,
    };
    VoteRequest {
        cluster_id: Some(Text::new(cluster_id)),
        voter_id: to.id.0,
        topics: vec![vote_request::TopicData {
            topic_name: Text::new(TOPIC),
            partitions: vec![partition],
        }],
        ..VoteRequest::default()
    }
}

/// Reads a vote request, and its intended receiver if the request has it.
pub fn read_vote_request(
    cluster_id: &str,
    request: &VoteRequest,
) -> Result<(messages::VoteRequest, Option<ReplicaKey>), ErrorCode> {
    let topics = request.topics.iter().map(|it| (*it.topic_name == *TOPIC, &it.partitions[..]));
    let theirs = request.cluster_id.as_ref();
    let it = metadata_partition(cluster_id, theirs, topics, |it| it.partition_index)?;
    let vote = messages::VoteRequest {
        candidate: key(it.replica_id, it.replica_directory_id),
        epoch: LeaderEpoch(it.replica_epoch),
        log_end: Offset(it.last_offset),
        last_epoch: LeaderEpoch(it.last_offset_epoch),
        pre_vote: it.pre_vote,
    };
    let voter = node(request.voter_id).map(|id| key(id.0, it.voter_directory_id));
    Ok((vote, voter))
}

pub fn vote_response(response: &Response, leader: Option<&VoterEndpoint>) -> VoteResponse {
    let partition = vote_response::PartitionData {
        partition_index: PARTITION,
        error_code: code(response),
        leader_id: id(response.leader),
        leader_epoch: response.epoch.0,
        vote_granted: matches!(response.result, Ok(ResponseBody::Vote { granted: true })),
    };
    let endpoint = |(id, at): (NodeId, &VoterEndpoint)| vote_response::NodeEndpoint {
        node_id: id.0,
        host: Text::new(&at.host),
        port: at.port,
    };
    VoteResponse {
        topics: vec![vote_response::TopicData {
            topic_name: Text::new(TOPIC),
            partitions: vec![partition],
        }],
        node_endpoints: response.leader.zip(leader).map(endpoint).into_iter().collect(),
        ..VoteResponse::default()
    }
}

/// Reads a vote response. `None` if it is not about the metadata log.
pub fn read_vote_response(response: &VoteResponse) -> Option<PeerResponse<bool>> {
    let it = response.topics.first()?.partitions.first()?;
    let endpoint = response.node_endpoints.iter().find(|at| at.node_id == it.leader_id);
    Some(PeerResponse {
        epoch: LeaderEpoch(it.leader_epoch),
        leader: node(it.leader_id),
        leader_endpoint: endpoint.map(|at| endpoint_at(&at.host, at.port)),
        result: match error(it.error_code) {
            ErrorCode::None => Ok(it.vote_granted),
            error => Err(error),
        },
    })
}

/// An endpoint of a response. Responses do not have the listener name, because it is the listener of the
/// request.
fn endpoint_at(host: &Text, port: u16) -> VoterEndpoint {
    VoterEndpoint { name: String::new(), host: host.to_string(), port }
}

pub fn begin_request(
    cluster_id: &str,
    to: ReplicaKey,
    begin: &BeginEpochRequest,
) -> BeginQuorumEpochRequest {
    let partition = begin_quorum_epoch_request::PartitionData {
        partition_index: PARTITION,
        voter_directory_id: directory(to),
        leader_id: begin.leader.0,
        leader_epoch: begin.epoch.0,
    };
    let endpoints = begin.endpoints.iter().map(|at| begin_quorum_epoch_request::LeaderEndpoint {
        name: Text::new(&at.name),
        host: Text::new(&at.host),
        port: at.port,
    });
    BeginQuorumEpochRequest {
        cluster_id: Some(Text::new(cluster_id)),
        voter_id: to.id.0,
        topics: vec![begin_quorum_epoch_request::TopicData {
            topic_name: Text::new(TOPIC),
            partitions: vec![partition],
        }],
        leader_endpoints: endpoints.collect(),
        ..BeginQuorumEpochRequest::default()
    }
}

pub fn read_begin_request(
    cluster_id: &str,
    request: &BeginQuorumEpochRequest,
) -> Result<(BeginEpochRequest, Option<ReplicaKey>), ErrorCode> {
    let topics = request.topics.iter().map(|it| (*it.topic_name == *TOPIC, &it.partitions[..]));
    let theirs = request.cluster_id.as_ref();
    let it = metadata_partition(cluster_id, theirs, topics, |it| it.partition_index)?;
    let leader = node(it.leader_id).ok_or(ErrorCode::InvalidRequest)?;
    let endpoints = request.leader_endpoints.iter().map(|at| VoterEndpoint {
        name: at.name.to_string(),
        host: at.host.to_string(),
        port: at.port,
    });
    let epoch = LeaderEpoch(it.leader_epoch);
    let begin = BeginEpochRequest { epoch, leader, endpoints: endpoints.collect() };
    let voter = node(request.voter_id).map(|id| key(id.0, it.voter_directory_id));
    Ok((begin, voter))
}

pub fn begin_response(response: &Response) -> BeginQuorumEpochResponse {
    let partition = begin_quorum_epoch_response::PartitionData {
        partition_index: PARTITION,
        error_code: code(response),
        leader_id: id(response.leader),
        leader_epoch: response.epoch.0,
    };
    BeginQuorumEpochResponse {
        topics: vec![begin_quorum_epoch_response::TopicData {
            topic_name: Text::new(TOPIC),
            partitions: vec![partition],
        }],
        ..BeginQuorumEpochResponse::default()
    }
}

pub fn read_begin_response(response: &BeginQuorumEpochResponse) -> Option<PeerResponse<()>> {
    let it = response.topics.first()?.partitions.first()?;
    Some(plain_response(it.leader_epoch, it.leader_id, it.error_code))
}

fn plain_response(epoch: i32, leader: i32, code: i16) -> PeerResponse<()> {
    let result = match error(code) {
        ErrorCode::None => Ok(()),
        error => Err(error),
    };
    let epoch = LeaderEpoch(epoch);
    PeerResponse { epoch, leader: node(leader), leader_endpoint: None, result }
}

pub fn end_request(cluster_id: &str, end: &EndEpochRequest) -> EndQuorumEpochRequest {
    let candidate = |successor: &ReplicaKey| end_quorum_epoch_request::ReplicaInfo {
        candidate_id: successor.id.0,
        candidate_directory_id: directory(*successor),
    };
    let partition = end_quorum_epoch_request::PartitionData {
        partition_index: PARTITION,
        leader_id: end.leader.0,
        leader_epoch: end.epoch.0,
        preferred_successors: end.successors.iter().map(|successor| successor.id.0).collect(),
        preferred_candidates: end.successors.iter().map(candidate).collect(),
    };
    EndQuorumEpochRequest {
        cluster_id: Some(Text::new(cluster_id)),
        topics: vec![end_quorum_epoch_request::TopicData {
            topic_name: Text::new(TOPIC),
            partitions: vec![partition],
        }],
        ..EndQuorumEpochRequest::default()
    }
}

pub fn read_end_request(
    cluster_id: &str,
    request: &EndQuorumEpochRequest,
) -> Result<EndEpochRequest, ErrorCode> {
    let topics = request.topics.iter().map(|it| (*it.topic_name == *TOPIC, &it.partitions[..]));
    let theirs = request.cluster_id.as_ref();
    let it = metadata_partition(cluster_id, theirs, topics, |it| it.partition_index)?;
    let leader = node(it.leader_id).ok_or(ErrorCode::InvalidRequest)?;
    let candidates = it.preferred_candidates.iter();
    let candidates = candidates.map(|it| key(it.candidate_id, it.candidate_directory_id));
    let mut successors: Vec<ReplicaKey> = candidates.collect();
    if successors.is_empty() {
        let ids = it.preferred_successors.iter();
        successors = ids.map(|&id| key(id, DirectoryId::ZERO)).collect();
    }
    Ok(EndEpochRequest { epoch: LeaderEpoch(it.leader_epoch), leader, successors })
}

pub fn end_response(response: &Response) -> EndQuorumEpochResponse {
    let partition = end_quorum_epoch_response::PartitionData {
        partition_index: PARTITION,
        error_code: code(response),
        leader_id: id(response.leader),
        leader_epoch: response.epoch.0,
    };
    EndQuorumEpochResponse {
        topics: vec![end_quorum_epoch_response::TopicData {
            topic_name: Text::new(TOPIC),
            partitions: vec![partition],
        }],
        ..EndQuorumEpochResponse::default()
    }
}

pub fn read_end_response(response: &EndQuorumEpochResponse) -> Option<PeerResponse<()>> {
    let it = response.topics.first()?.partitions.first()?;
    Some(plain_response(it.leader_epoch, it.leader_id, it.error_code))
}

pub fn fetch_request(
    cluster_id: &str,
    fetch: &messages::FetchRequest,
    (wait_max_ms, bytes_max): (i32, i32),
) -> FetchRequest {
    let partition = fetch_request::FetchPartition {
        partition: PARTITION,
        current_leader_epoch: fetch.epoch.0,
        fetch_offset: fetch.offset.0,
        last_fetched_epoch: fetch.last_epoch.0,
        log_start_offset: -1,
        partition_max_bytes: bytes_max,
        replica_directory_id: directory(fetch.replica),
        high_watermark: fetch.high_watermark.0,
    };
    FetchRequest {
        cluster_id: Some(Text::new(cluster_id)),
        replica_state: ReplicaState { replica_id: fetch.replica.id.0, replica_epoch: -1 },
        max_wait_ms: wait_max_ms,
        min_bytes: 0,
        max_bytes: bytes_max,
        topics: vec![fetch_request::FetchTopic {
            topic: Text::new(TOPIC),
            topic_id: TopicId::METADATA,
            partitions: vec![partition],
        }],
        ..FetchRequest::default()
    }
}

/// Reads a fetch. Its `id` is 0, because the id is known only to the sender.
pub fn read_fetch_request(
    cluster_id: &str,
    request: &FetchRequest,
) -> Result<messages::FetchRequest, ErrorCode> {
    let is_metadata =
        |it: &fetch_request::FetchTopic| it.topic_id == TopicId::METADATA || *it.topic == *TOPIC;
    let topics = request.topics.iter().map(|it| (is_metadata(it), &it.partitions[..]));
    let theirs = request.cluster_id.as_ref();
    let it = metadata_partition(cluster_id, theirs, topics, |it| it.partition)?;
    let replica = request.replica_id.max(request.replica_state.replica_id);
    let is_valid = it.fetch_offset >= 0
        && it.last_fetched_epoch >= 0
        && it.current_leader_epoch >= 0
        && request.max_wait_ms >= 0;
    if !is_valid {
        return Err(ErrorCode::InvalidRequest);
    }
    Ok(messages::FetchRequest {
        id: 0,
        replica: key(replica, it.replica_directory_id),
        epoch: LeaderEpoch(it.current_leader_epoch),
        offset: Offset(it.fetch_offset),
        last_epoch: LeaderEpoch(it.last_fetched_epoch),
        high_watermark: Offset(it.high_watermark),
    })
}

/// Builds the response to a fetch. It has `records` if the logs agree.
pub fn fetch_response(
    response: &Response,
    leader: Option<&VoterEndpoint>,
    log_start: Offset,
    records: Records,
) -> FetchResponse {
    let mut partition = fetch_response::PartitionData {
        partition_index: PARTITION,
        error_code: code(response),
        high_watermark: -1,
        log_start_offset: log_start.0,
        current_leader: fetch_response::LeaderIdAndEpoch {
            leader_id: id(response.leader),
            leader_epoch: response.epoch.0,
        },
        records: Some(records),
        ..fetch_response::PartitionData::default()
    };
    if let Ok(ResponseBody::Fetch { high_watermark, check }) = response.result {
        partition.high_watermark = high_watermark.map_or(-1, |offset| offset.0);
        match check {
            FetchCheck::Agrees => {}
            FetchCheck::Diverges(at) => {
                let (epoch, end_offset) = (at.epoch.0, at.end.0);
                partition.diverging_epoch = fetch_response::EpochEndOffset { epoch, end_offset };
            }
            FetchCheck::NeedsSnapshot(snapshot) => {
                let (epoch, end_offset) = (snapshot.epoch.0, snapshot.end.0);
                partition.snapshot_id = fetch_response::SnapshotId { end_offset, epoch };
            }
        }
    }
    let endpoint = |(id, at): (NodeId, &VoterEndpoint)| fetch_response::NodeEndpoint {
        node_id: id.0,
        host: Text::new(&at.host),
        port: i32::from(at.port),
        rack: None,
    };
    FetchResponse {
        responses: vec![FetchableTopicResponse {
            topic: Text::new(TOPIC),
            topic_id: TopicId::METADATA,
            partitions: vec![partition],
        }],
        node_endpoints: response.leader.zip(leader).map(endpoint).into_iter().collect(),
        ..FetchResponse::default()
    }
}

pub fn read_fetch_response(response: FetchResponse) -> Option<PeerResponse<Fetched>> {
    let endpoints = response.node_endpoints;
    let it = response.responses.into_iter().next()?.partitions.into_iter().next()?;
    let leader = it.current_leader;
    let endpoint = endpoints.iter().find(|at| at.node_id == leader.leader_id);
    let check = if it.snapshot_id.epoch >= 0 && it.snapshot_id.end_offset >= 0 {
        let (end, epoch) = (Offset(it.snapshot_id.end_offset), LeaderEpoch(it.snapshot_id.epoch));
        FetchCheck::NeedsSnapshot(SnapshotId { end, epoch })
    } else if it.diverging_epoch.epoch >= 0 && it.diverging_epoch.end_offset >= 0 {
        let (epoch, end) = (it.diverging_epoch.epoch, it.diverging_epoch.end_offset);
        FetchCheck::Diverges(EpochEndOffset { epoch: LeaderEpoch(epoch), end: Offset(end) })
    } else {
        FetchCheck::Agrees
    };
    let high_watermark = (it.high_watermark >= 0).then_some(Offset(it.high_watermark));
    let fetched = Fetched { high_watermark, check, records: it.records.unwrap_or_default() };
    Some(PeerResponse {
        epoch: LeaderEpoch(leader.leader_epoch),
        leader: node(leader.leader_id),
        leader_endpoint: endpoint
            .map(|at| endpoint_at(&at.host, u16::try_from(at.port).unwrap_or_default())),
        result: match error(it.error_code) {
            ErrorCode::None => Ok(fetched),
            error => Err(error),
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: &str = "c";

    fn key_of(id: i32) -> ReplicaKey {
        ReplicaKey { id: NodeId(id), directory: Some(DirectoryId([id as u8; 16])) }
    }

    fn answered(result: Result<ResponseBody, RequestError>) -> Response {
        Response { epoch: LeaderEpoch(7), leader: Some(NodeId(2)), result }
    }

    #[test]
    fn requests_arrive_as_they_were_sent() {
        let vote = messages::VoteRequest {
            candidate: key_of(1),
            epoch: LeaderEpoch(7),
            log_end: Offset(40),
            last_epoch: LeaderEpoch(6),
            pre_vote: true,
        };
        let sent = vote_request(CLUSTER, key_of(2), &vote);
        assert_eq!(read_vote_request(CLUSTER, &sent), Ok((vote, Some(key_of(2)))));

        let endpoints = vec![VoterEndpoint { name: "C".into(), host: "h".into(), port: 9093 }];
        let begin = BeginEpochRequest { epoch: LeaderEpoch(7), leader: NodeId(1), endpoints };
        let sent = begin_request(CLUSTER, key_of(2), &begin);
        assert_eq!(read_begin_request(CLUSTER, &sent), Ok((begin, Some(key_of(2)))));

        let successors = vec![key_of(3), key_of(2)];
        let end = EndEpochRequest { epoch: LeaderEpoch(7), leader: NodeId(1), successors };
        assert_eq!(read_end_request(CLUSTER, &end_request(CLUSTER, &end)), Ok(end));

        let fetch = messages::FetchRequest {
            id: 0,
            replica: key_of(3),
            epoch: LeaderEpoch(7),
            offset: Offset(40),
            last_epoch: LeaderEpoch(6),
            high_watermark: Offset(38),
        };
        let sent = fetch_request(CLUSTER, &fetch, (500, 1000));
        assert_eq!(read_fetch_request(CLUSTER, &sent), Ok(fetch));
    }

    #[test]
    fn responses_arrive_as_they_were_sent() {
        let leader = VoterEndpoint { name: String::new(), host: "h".into(), port: 9093 };
        let vote = answered(Ok(ResponseBody::Vote { granted: true }));
        let read = read_vote_response(&vote_response(&vote, Some(&leader))).unwrap();
        assert_eq!((read.epoch, read.leader), (vote.epoch, vote.leader));
        assert_eq!((read.result, read.leader_endpoint), (Ok(true), Some(leader.clone())));

        // 0 is the least epoch and offset that say something.
        let at = EpochEndOffset { epoch: LeaderEpoch(0), end: Offset(0) };
        let snapshot = SnapshotId { end: Offset(80), epoch: LeaderEpoch(0) };
        for check in
            [FetchCheck::Agrees, FetchCheck::Diverges(at), FetchCheck::NeedsSnapshot(snapshot)]
        {
            let high_watermark = Some(Offset(90));
            let response = answered(Ok(ResponseBody::Fetch { high_watermark, check }));
            let sent = fetch_response(&response, Some(&leader), Offset(3), Records::default());
            let read = read_fetch_response(sent).unwrap();
            assert_eq!(read.leader_endpoint, Some(leader.clone()));
            let fetched = read.result.unwrap();
            assert_eq!((fetched.high_watermark, fetched.check), (high_watermark, check));
        }
        let (theirs, ours) = (LeaderEpoch(1), LeaderEpoch(7));
        let fenced = answered(Err(RequestError::FencedEpoch { theirs, ours }));
        let read = read_begin_response(&begin_response(&fenced)).unwrap();
        assert_eq!(read.result, Err(ErrorCode::FencedLeaderEpoch));
    }

    #[test]
    fn what_is_about_another_cluster_or_topic_is_refused() {
        let end = EndEpochRequest { epoch: LeaderEpoch(7), leader: NodeId(1), successors: vec![] };
        let good = end_request(CLUSTER, &end);
        assert_eq!(read_end_request("other", &good), Err(ErrorCode::InconsistentClusterId));
        let unnamed = EndQuorumEpochRequest { cluster_id: None, ..good.clone() };
        assert!(read_end_request("other", &unnamed).is_ok());
        let invalid = Err(ErrorCode::InvalidRequest);
        let none = EndQuorumEpochRequest { topics: vec![], ..good.clone() };
        assert_eq!(read_end_request(CLUSTER, &none), invalid);
        let mut twice = good.clone();
        twice.topics.push(good.topics[0].clone());
        assert_eq!(read_end_request(CLUSTER, &twice), invalid);
        let mut other = good;
        other.topics[0].topic_name = Text::new("t");
        assert_eq!(read_end_request(CLUSTER, &other), invalid);
    }
}
