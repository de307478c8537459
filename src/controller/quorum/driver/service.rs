//! Serves the requests of other replicas of the quorum.
//!
//! Followers always have a fetch in flight. If there is nothing new, the fetch waits here until there are
//! records, until more is committed than the follower knows (KIP-1166), or until this replica does not lead
//! any more.

use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::disk::{Disk, File, Open};
use ottla_base::env::erased::disk::DynFile;
use ottla_base::types::{Instant, LeaderEpoch, NodeId, Offset};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::begin_quorum_epoch_request::BeginQuorumEpochRequest;
use ottla_protocol::messages::begin_quorum_epoch_response::BeginQuorumEpochResponse;
use ottla_protocol::messages::end_quorum_epoch_request::EndQuorumEpochRequest;
use ottla_protocol::messages::end_quorum_epoch_response::EndQuorumEpochResponse;
use ottla_protocol::messages::fetch_request::FetchRequest;
use ottla_protocol::messages::fetch_response::FetchResponse;
use ottla_protocol::messages::fetch_snapshot_request::FetchSnapshotRequest;
use ottla_protocol::messages::fetch_snapshot_response::{self, FetchSnapshotResponse};
use ottla_protocol::messages::vote_request::VoteRequest;
use ottla_protocol::messages::vote_response::VoteResponse;
use ottla_protocol::wire::Records;
use ottla_storage::log::read::ReadRequest;
use tokio::sync::oneshot;

use crate::quorum::divergence::LogSummary;
use crate::quorum::driver::peers::FETCH_WAIT_MAX_MS;
use crate::quorum::driver::{PARTITION, Quorum, Replica, probes};
use crate::quorum::raft::messages::{self, FetchCheck, Response, ResponseBody};
use crate::quorum::raft::{Effect, Raft};
use crate::quorum::snapshot::SnapshotId;
use crate::quorum::voters::VoterEndpoint;
use crate::quorum::wire;

/// Bytes of a file that belong into a response.
pub struct ResponseSlice {
    pub file: DynFile,
    pub at: u64,
    pub len: u64,
}

impl Quorum {
    pub async fn vote(&self, request: VoteRequest) -> VoteResponse {
        let read = wire::read_vote_request(&self.shared.options.cluster_id, &request);
        let read =
            self.shared.check_sender(request.cluster_id.as_deref(), request.log_id).and(read);
        let failed =
            |error: ErrorCode| VoteResponse { error_code: error.code(), ..VoteResponse::default() };
        let (vote, voter) = match read {
            Ok(read) => read,
            Err(error) => return failed(error),
        };
        let answered = self.answer(|raft, id, now, effects| {
            raft.on_vote_request(id, vote, voter, now, effects);
        });
        let answered = answered.await;
        self.shared.on_vote_requested(request.has_left_quorum);
        if let Ok(Response { result: Ok(ResponseBody::Vote { granted: true }), .. }) = &answered
            && !vote.pre_vote
        {
            probes::vote_granted(&self.shared.env, vote.epoch, vote.candidate.id);
        }
        match answered {
            Ok(response) => wire::vote_response(
                &response,
                self.endpoint(&response, &self.shared.options.listener).as_ref(),
            ),
            Err(error) => failed(error),
        }
    }

    pub async fn begin_epoch(&self, request: BeginQuorumEpochRequest) -> BeginQuorumEpochResponse {
        self.shared.on_leader_announced(request.cluster_id.as_deref(), request.log_id);
        let read = wire::read_begin_request(&self.shared.options.cluster_id, &request);
        let read =
            self.shared.check_sender(request.cluster_id.as_deref(), request.log_id).and(read);
        let failed = |error: ErrorCode| BeginQuorumEpochResponse {
            error_code: error.code(),
            ..BeginQuorumEpochResponse::default()
        };
        let (begin, voter) = match read {
            Ok(read) => read,
            Err(error) => return failed(error),
        };
        let answered = self.answer(|raft, id, now, effects| {
            raft.on_begin_epoch(id, begin, voter, now, effects);
        });
        answered.await.map_or_else(failed, |response| wire::begin_response(&response))
    }

    pub async fn end_epoch(&self, request: EndQuorumEpochRequest) -> EndQuorumEpochResponse {
        let read = wire::read_end_request(&self.shared.options.cluster_id, &request);
        let read =
            self.shared.check_sender(request.cluster_id.as_deref(), request.log_id).and(read);
        let failed = |error: ErrorCode| EndQuorumEpochResponse {
            error_code: error.code(),
            ..EndQuorumEpochResponse::default()
        };
        let end = match read {
            Ok(read) => read,
            Err(error) => return failed(error),
        };
        let answered = self.answer(|raft, id, now, effects| {
            raft.on_end_epoch(id, end, now, effects);
        });
        answered.await.map_or_else(failed, |response| wire::end_response(&response))
    }

    /// Passes a request to the replica, and waits for the response.
    async fn answer(
        &self,
        event: impl FnOnce(&mut Raft, u64, Instant, &mut Vec<Effect>),
    ) -> Result<Response, ErrorCode> {
        let (reply, response) = oneshot::channel();
        self.shared.with_replica(|replica, now| {
            if replica.is_closed {
                return;
            }
            replica.last_request += 1;
            let id = replica.last_request;
            replica.requests.insert(id, reply);
            event(&mut replica.raft, id, now, &mut replica.effects);
        });
        response.await.map_err(|_| ErrorCode::BrokerNotAvailable)
    }

    fn endpoint(&self, response: &Response, listener: &str) -> Option<VoterEndpoint> {
        let leader = response.leader?;
        self.shared.endpoint_of(&self.shared.replica(), leader, listener).cloned()
    }

    /// Serves a fetch of the metadata log by another replica, which has come in by `listener`.
    pub async fn fetch(
        &self,
        request: FetchRequest,
        listener: &str,
    ) -> (FetchResponse, Option<ResponseSlice>) {
        let failed = |error: ErrorCode| {
            let error_code = error.code();
            (FetchResponse { error_code, ..FetchResponse::default() }, None)
        };
        let read = wire::read_fetch_request(&self.shared.options.cluster_id, &request);
        let fetch =
            match self.shared.check_sender(request.cluster_id.as_deref(), request.log_id).and(read)
            {
                Ok(fetch) => fetch,
                Err(error) => return failed(error),
            };
        let (clock, shared) = (self.shared.env.clock(), &self.shared);
        let wait = request.max_wait_ms.clamp(0, FETCH_WAIT_MAX_MS) as u64;
        let deadline = clock.now().after(Duration::from_millis(wait));
        let wall_ms = clock.wall_ms();
        let (reply, response) = oneshot::channel();
        shared.with_replica(|replica, now| {
            if replica.is_closed {
                return;
            }
            replica.last_request += 1;
            let id = replica.last_request;
            replica.requests.insert(id, reply);
            let check = replica.log_summary().check_fetch(fetch.offset, fetch.last_epoch);
            let at = (now, wall_ms);
            replica.raft.on_fetch(id, fetch, check, at, &mut replica.effects);
            if replica.raft.is_leader() {
                // A leader sends nothing to a voter that fetches, or to a node without a vote.
                let voters = replica.raft.voters();
                let is_missed =
                    |node: NodeId| node != fetch.replica.id && voters.get(node).is_some();
                replica.unreachable.retain(|node, _| is_missed(*node));
            }
        });
        let Ok(mut response) = response.await else { return failed(ErrorCode::BrokerNotAvailable) };
        let agrees = |response: &Response| match response.result {
            Ok(ResponseBody::Fetch { check, .. }) => check == FetchCheck::Agrees,
            _ => false,
        };
        while agrees(&response) {
            let mut changed = std::pin::pin!(shared.changed.notified());
            changed.as_mut().enable();
            let has_news = {
                let replica = shared.replica();
                response = replica.raft.fetch_response(fetch.epoch, FetchCheck::Agrees);
                replica.log.end() > fetch.offset
                    || replica.raft.advertised_high_watermark() > Some(fetch.high_watermark)
            };
            if has_news || clock.now() >= deadline || !agrees(&response) {
                break;
            }
            tokio::select! {
                biased;
                () = &mut changed => {}
                () = clock.sleep_until(deadline) => {}
            }
        }
        let slice = if agrees(&response) {
            match self.records_for(&fetch, request.max_bytes).await {
                Ok(slice) => slice,
                Err(error) => return failed(error),
            }
        } else {
            None
        };
        let log_start = shared.replica().log.start();
        let records = slice.as_ref().map_or(Records::default(), |it| Records::Placeholder(it.len));
        let leader = self.endpoint(&response, listener);
        (wire::fetch_response(&response, leader.as_ref(), log_start, records), slice)
    }

    async fn records_for(
        &self,
        fetch: &messages::FetchRequest,
        bytes_max: i32,
    ) -> Result<Option<ResponseSlice>, ErrorCode> {
        let plan = {
            let replica = self.shared.replica();
            let limit = replica.log.end();
            replica.log.read(&ReadRequest {
                from: fetch.offset,
                limit,
                bytes_max: bytes_max.max(0) as u32,
                at_least_one: true,
                include_aborted_txns: false,
            })
        };
        // The log may have been truncated since the request. Then the other replica retries.
        let plan = plan.map_err(|_| ErrorCode::NotLeaderOrFollower)?;
        let slice = plan.resolve().await.map_err(|_| ErrorCode::KafkaStorageError)?;
        let (at, len) = (slice.at, u64::from(slice.len));
        Ok(slice.file.filter(|_| len > 0).map(|file| ResponseSlice { file, at, len }))
    }

    /// Serves a part of a snapshot (KIP-630).
    pub async fn send_snapshot(
        &self,
        request: FetchSnapshotRequest,
    ) -> (FetchSnapshotResponse, Option<ResponseSlice>) {
        let mut response = FetchSnapshotResponse::default();
        let theirs = request.cluster_id.as_ref();
        if theirs.is_some_and(|theirs| **theirs != *self.shared.options.cluster_id) {
            response.error_code = ErrorCode::InconsistentClusterId.code();
            return (response, None);
        }
        let [topic] = &request.topics[..] else {
            response.error_code = ErrorCode::InvalidRequest.code();
            return (response, None);
        };
        let [requested] = &topic.partitions[..] else {
            response.error_code = ErrorCode::InvalidRequest.code();
            return (response, None);
        };
        let id = SnapshotId {
            end: Offset(requested.snapshot_id.end_offset),
            epoch: LeaderEpoch(requested.snapshot_id.epoch),
        };
        let theirs = LeaderEpoch(requested.current_leader_epoch);
        let found = match topic.name == wire::TOPIC && requested.partition == PARTITION {
            true => self.open_snapshot(id, theirs, requested.position, request.max_bytes),
            false => Err(ErrorCode::UnknownTopicOrPartition),
        };
        let known = self.shared.replica().raft.fetch_response(theirs, FetchCheck::Agrees);
        let mut partition = fetch_snapshot_response::PartitionSnapshot {
            index: requested.partition,
            snapshot_id: fetch_snapshot_response::SnapshotId {
                end_offset: id.end.0,
                epoch: id.epoch.0,
            },
            current_leader: fetch_snapshot_response::LeaderIdAndEpoch {
                leader_id: known.leader.map_or(-1, |leader| leader.0),
                leader_epoch: known.epoch.0,
            },
            position: requested.position,
            ..fetch_snapshot_response::PartitionSnapshot::default()
        };
        let slice = match found {
            Ok((size, slice)) => {
                partition.size = size as i64;
                partition.unaligned_records = Records::Placeholder(slice.len);
                Some(slice)
            }
            Err(error) => {
                partition.error_code = error.code();
                None
            }
        };
        let name = topic.name.clone();
        let topic = fetch_snapshot_response::TopicSnapshot { name, partitions: vec![partition] };
        response.topics = vec![topic];
        (response, slice)
    }

    fn open_snapshot(
        &self,
        id: SnapshotId,
        epoch: LeaderEpoch,
        position: i64,
        bytes_max: i32,
    ) -> Result<(u64, ResponseSlice), ErrorCode> {
        let replica = self.shared.replica();
        wire::check(&replica.raft.fetch_response(epoch, FetchCheck::Agrees))?;
        if !replica.snapshots.contains(&id) {
            return Err(ErrorCode::SnapshotNotFound);
        }
        drop(replica);
        let path = self.shared.dir.join(id.to_string());
        let file = self.shared.env.disk().open(&path, Open::Existing);
        let file = file.map_err(|_| ErrorCode::SnapshotNotFound)?;
        let size = file.len().map_err(|_| ErrorCode::KafkaStorageError)?;
        let at = u64::try_from(position).ok().filter(|at| *at < size);
        let at = at.ok_or(ErrorCode::PositionOutOfRange)?;
        let len = (size - at).min(bytes_max.max(1) as u64);
        Ok((size, ResponseSlice { file, at, len }))
    }
}

impl Replica {
    pub(super) fn log_summary(&self) -> LogSummary<'_> {
        LogSummary {
            start: self.log.start(),
            end: self.log.end(),
            epochs: self.log.epochs(),
            snapshots: &self.snapshots,
        }
    }
}
