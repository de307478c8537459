//! Sends Fetch, with or without a session, and ListOffsets.

use std::time::Duration;

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::types::{LeaderEpoch, NodeId, Offset, TopicId};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::fetch_request::FetchRequest;
use ottla_protocol::messages::fetch_response::{AbortedTransaction, FetchResponse};
use ottla_protocol::messages::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use ottla_protocol::records::batch::{Batch, BatchError};
use ottla_protocol::wire::{Records, Text};

use super::fetch_session::{FetchSession, request_without_session};
use super::{CallError, Client, Topic, check_error_code};

/// Special timestamps of ListOffsets: the first offset, and the end of the log.
pub const EARLIEST: i64 = -2;
pub const LATEST: i64 = -1;
/// The first record that is not only in the object store.
pub const EARLIEST_LOCAL: i64 = -4;

/// How to fetch.
#[derive(Clone, Copy, Debug)]
pub struct FetchOptions {
    pub wait_ms_max: u32,
    pub bytes_min: u32,
    /// The most bytes of the whole response, and of each partition.
    pub bytes_max: u32,
}

impl Default for FetchOptions {
    fn default() -> FetchOptions {
        FetchOptions { wait_ms_max: 500, bytes_min: 1, bytes_max: 1 << 20 }
    }
}

/// A partition to read, and the offset to begin at.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchTarget {
    pub name: String,
    pub topic_id: TopicId,
    pub partition: u32,
    pub fetch_offset: Offset,
    /// The epoch of the leader that the client knows; -1 for any. A broker in another epoch refuses.
    pub leader_epoch: LeaderEpoch,
    /// The leader epoch of the record before `fetch_offset`. With it the broker finds out whether its log
    /// still has that record.
    pub last_fetched_epoch: Option<LeaderEpoch>,
}

impl FetchTarget {
    pub fn new(topic: &Topic, partition: u32, fetch_offset: Offset) -> FetchTarget {
        FetchTarget {
            name: topic.name.clone(),
            topic_id: topic.id,
            partition,
            fetch_offset,
            leader_epoch: topic.leader_epoch(partition),
            last_fetched_epoch: None,
        }
    }

    pub(crate) fn key(&self) -> (TopicId, u32) {
        (self.topic_id, self.partition)
    }
}

/// What a broker returned for one partition.
#[derive(Clone, Debug)]
pub struct Fetched {
    pub high_watermark: Offset,
    pub log_start: Offset,
    /// Set if the broker does not have the record before the requested offset. Up to here its log has the
    /// same records.
    pub diverges_at: Option<Offset>,
    /// The replica that the client should read instead, if it has named its rack (KIP-392).
    pub preferred_replica: Option<NodeId>,
    /// Batches. The first one may begin before the requested offset, and the last one may be incomplete.
    pub records: Bytes,
    /// Transactions among them that were aborted, if committed records were asked for.
    pub aborted: Vec<AbortedTransaction>,
}

impl Fetched {
    /// The complete batches, with verified checksums. The first one must be complete, because otherwise
    /// nobody could read on.
    pub fn batches(&self) -> Result<Vec<Batch>, BatchError> {
        let batches = Batch::split_all(self.records.clone())?;
        for batch in &batches {
            batch.verify_crc()?;
        }
        Ok(batches)
    }
}

/// The result of one of several partitions, with its index among the requested ones.
#[derive(Debug)]
pub struct FetchedPartition {
    pub index: usize,
    pub fetched: Result<Fetched, ErrorCode>,
}

/// What ListOffsets found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OffsetAndTimestamp {
    pub offset: Offset,
    /// The timestamp of the record, if the request was by time.
    pub timestamp_ms: Option<i64>,
}

impl<E: Env> Client<E> {
    pub async fn fetch(
        &mut self,
        topic: &Topic,
        partition: u32,
        from: Offset,
        options: &FetchOptions,
    ) -> Result<Fetched, CallError> {
        let wanted = [FetchTarget::new(topic, partition, from)];
        let served =
            self.fetch_partitions(leader(topic, partition)?, &wanted, options, None).await?;
        let served = served.into_iter().next().ok_or(CallError::IncompleteResponse)?;
        served.fetched.map_err(|code| CallError::ErrorResponse { code })
    }

    /// Reads several partitions that `node` leads. With a `session`, the response leaves out partitions
    /// without new records.
    pub async fn fetch_partitions(
        &mut self,
        node: Option<NodeId>,
        wanted: &[FetchTarget],
        options: &FetchOptions,
        session: Option<&mut FetchSession>,
    ) -> Result<Vec<FetchedPartition>, CallError> {
        let answer = match session {
            Some(session) => {
                let request = session.request(wanted, options);
                self.fetch_in_session(session, node, &request).await?
            }
            None => self.send_fetch(node, &request_without_session(wanted, options)).await?,
        };
        Ok(fetched_partitions(answer, wanted))
    }

    /// Sends a request that `session` built, and reports the result to the session.
    pub async fn fetch_in_session(
        &mut self,
        session: &mut FetchSession,
        node: Option<NodeId>,
        request: &FetchRequest,
    ) -> Result<FetchResponse, CallError> {
        let answer = self.send_fetch(node, request).await;
        match &answer {
            Ok(answer) => session.on_response(answer.session_id),
            Err(CallError::ErrorResponse { code: ErrorCode::FetchSessionIdNotFound }) => {
                session.on_session_not_found();
            }
            Err(_) => session.on_error(),
        }
        answer
    }

    pub(crate) async fn send_fetch(
        &mut self,
        node: Option<NodeId>,
        request: &FetchRequest,
    ) -> Result<FetchResponse, CallError> {
        let wait = Duration::from_millis(request.max_wait_ms.max(0) as u64);
        let limit = self.options.request_timeout() + wait;
        let answer = self.call_within(node, request, limit).await?;
        check_error_code(answer.error_code).map(|()| answer)
    }

    /// The first offset with a timestamp of `timestamp_ms` or later; or the one for [`EARLIEST`] or
    /// [`LATEST`]. `None` if all records are older.
    pub async fn list_offset(
        &mut self,
        topic: &Topic,
        partition: u32,
        timestamp_ms: i64,
    ) -> Result<Option<OffsetAndTimestamp>, CallError> {
        let requested = ListOffsetsPartition {
            partition_index: partition as i32,
            current_leader_epoch: topic.leader_epoch(partition).0,
            timestamp: timestamp_ms,
        };
        let requested =
            ListOffsetsTopic { name: Text::new(&topic.name), partitions: vec![requested] };
        let request = ListOffsetsRequest {
            replica_id: -1,
            topics: vec![requested],
            ..ListOffsetsRequest::default()
        };
        let response = self.call(leader(topic, partition)?, &request).await?;
        let topic = response.topics.into_iter().next().ok_or(CallError::IncompleteResponse)?;
        let answer = topic.partitions.into_iter().next().ok_or(CallError::IncompleteResponse)?;
        check_error_code(answer.error_code)?;
        let timestamp_ms = (answer.timestamp >= 0).then_some(answer.timestamp);
        let found = OffsetAndTimestamp { offset: Offset(answer.offset), timestamp_ms };
        Ok((answer.offset >= 0).then_some(found))
    }
}

/// Assigns the results to the requested partitions, and ignores others.
pub fn fetched_partitions(answer: FetchResponse, wanted: &[FetchTarget]) -> Vec<FetchedPartition> {
    let mut all = vec![];
    for topic in answer.responses {
        let is_meant = |wanted: &FetchTarget| {
            wanted.topic_id == topic.topic_id
                || (topic.topic_id == TopicId::ZERO && wanted.name == topic.topic.as_str())
        };
        for partition in topic.partitions {
            let index = partition.partition_index;
            let place = wanted.iter().position(|wanted| {
                is_meant(wanted) && i64::from(wanted.partition) == i64::from(index)
            });
            let Some(place) = place else { continue };
            let records = match partition.records {
                Some(Records::Bytes(records)) => records,
                Some(Records::Placeholder(_)) | None => Bytes::new(),
            };
            let diverging = &partition.diverging_epoch;
            let diverges = diverging.epoch >= 0 || diverging.end_offset >= 0;
            let fetched = Fetched {
                preferred_replica: (partition.preferred_read_replica >= 0)
                    .then_some(NodeId(partition.preferred_read_replica)),
                diverges_at: diverges.then_some(Offset(diverging.end_offset.max(0))),
                high_watermark: Offset(partition.high_watermark),
                log_start: Offset(partition.log_start_offset),
                records,
                aborted: partition.aborted_transactions.unwrap_or_default(),
            };
            let code =
                ErrorCode::from_code(partition.error_code).unwrap_or(ErrorCode::UnknownServerError);
            let fetched = if code == ErrorCode::None { Ok(fetched) } else { Err(code) };
            all.push(FetchedPartition { index: place, fetched });
        }
    }
    all
}

/// The broker to ask about a partition: its leader. `None` stands for any broker, if no leader is known.
pub(crate) fn leader(topic: &Topic, partition: u32) -> Result<Option<NodeId>, CallError> {
    topic.leaders.get(partition as usize).copied().ok_or(CallError::IncompleteResponse)
}
