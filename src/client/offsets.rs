//! The start and end offsets of the partitions of a topic, and the offsets of positions.

use std::collections::BTreeMap;
use std::ops::Range;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::{NodeId, Offset};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use ottla_protocol::messages::metadata_response::MetadataResponseTopic;
use ottla_protocol::wire::Text;

use super::consumer::READ_COMMITTED;
use super::fetch::{EARLIEST, EARLIEST_LOCAL, LATEST};
use super::retry::Backoff;
use super::{CallError, Client, Topic, check_error_code, read_topic};

/// How often `describe_with_ranges` asks, while some leader gives no offsets. This outlasts an election.
const DESCRIBE_ATTEMPTS_MAX: u32 = 4;

/// By partition.
pub type PartitionOffsets = BTreeMap<u32, Offset>;

/// Some partitions of a topic; `None` for all.
pub type Partitions<'a> = Option<&'a [u32]>;

/// A position in each partition of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Position {
    Start,
    End,
    At(Offset),
    /// This many offsets before the end.
    BeforeEnd(u64),
    /// The first record that is not older than this time, or the end of the log.
    Time {
        timestamp_ms: i64,
    },
}

/// Where a partition ends for a reader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolation {
    /// At the last stable offset: where the first open transaction begins.
    ReadCommitted,
    /// At the high watermark.
    ReadUncommitted,
}

impl Isolation {
    pub(crate) fn level(self) -> i8 {
        match self {
            Isolation::ReadCommitted => READ_COMMITTED,
            Isolation::ReadUncommitted => 0,
        }
    }
}

/// The log start offsets and high watermarks of many partitions.
#[derive(Debug, Default)]
pub struct LogRanges {
    /// By topic name and partition. Partitions without a leader are missing.
    pub known: BTreeMap<(String, u32), Range<Offset>>,
    /// Why a partition is missing although it has a leader.
    pub error: Option<CallError>,
}

impl<E: Env> Client<E> {
    /// The offset at `timestamp_ms`, or at `EARLIEST` or `LATEST`, of the partitions that have a leader; -1 where
    /// all records are older. A partition ends where the first open transaction begins.
    pub async fn list_offsets(
        &mut self,
        topic: &Topic,
        wanted: Partitions<'_>,
        timestamp_ms: i64,
    ) -> Result<PartitionOffsets, CallError> {
        self.list_offsets_with(topic, wanted, timestamp_ms, Isolation::ReadCommitted).await
    }

    async fn list_offsets_with(
        &mut self,
        topic: &Topic,
        wanted: Partitions<'_>,
        timestamp_ms: i64,
        isolation: Isolation,
    ) -> Result<PartitionOffsets, CallError> {
        let mut offsets = PartitionOffsets::new();
        for (leader, partitions) in by_leader(topic, wanted, timestamp_ms) {
            offsets.extend(self.ask_offsets(topic, leader, partitions, isolation).await?);
        }
        Ok(offsets)
    }

    /// As `list_offsets`, for all partitions except those whose leader does not respond.
    pub async fn list_known_offsets(
        &mut self,
        topic: &Topic,
        timestamp_ms: i64,
    ) -> PartitionOffsets {
        let mut offsets = PartitionOffsets::new();
        for (leader, partitions) in by_leader(topic, None, timestamp_ms) {
            let found = self.ask_offsets(topic, leader, partitions, Isolation::ReadCommitted).await;
            offsets.extend(found.unwrap_or_default());
        }
        offsets
    }

    async fn ask_offsets(
        &mut self,
        topic: &Topic,
        leader: NodeId,
        partitions: Vec<ListOffsetsPartition>,
        isolation: Isolation,
    ) -> Result<PartitionOffsets, CallError> {
        let requested = ListOffsetsTopic { name: Text::new(&topic.name), partitions };
        let request = ListOffsetsRequest {
            replica_id: -1,
            isolation_level: isolation.level(),
            topics: vec![requested],
            ..ListOffsetsRequest::default()
        };
        let response = self.call(Some(leader), &request).await?;
        let mut offsets = PartitionOffsets::new();
        for found in response.topics.iter().flat_map(|topic| &topic.partitions) {
            check_error_code(found.error_code)?;
            offsets.insert(found.partition_index as u32, Offset(found.offset));
        }
        Ok(offsets)
    }

    /// As `describe_topics`, with the offsets of all partitions whose leader gives them. If one does not, the
    /// topics are described again, because its partitions may have moved.
    pub async fn describe_with_ranges(
        &mut self,
        names: Option<&[String]>,
    ) -> Result<(Vec<MetadataResponseTopic>, LogRanges), CallError> {
        let clock = self.env.clock().clone();
        let deadline = clock.now().after(self.options.request_timeout());
        let (mut backoff, mut attempts) = (Backoff::default(), 0);
        loop {
            let described = self.retry(async |client| client.describe_topics(names).await).await?;
            let mut requests: BTreeMap<NodeId, Vec<ListOffsetsTopic>> = BTreeMap::new();
            for topic in described.iter().filter_map(|topic| read_topic(topic).ok()) {
                for (leader, partitions) in by_leader(&topic, None, EARLIEST) {
                    let name = Text::new(&topic.name);
                    requests.entry(leader).or_default().push(ListOffsetsTopic { name, partitions });
                }
            }
            let mut ranges = LogRanges::default();
            for (leader, topics) in requests {
                if let Err(error) = self.ask_ranges(leader, topics, &mut ranges).await {
                    ranges.error = Some(error);
                }
            }
            attempts += 1;
            if ranges.error.is_none()
                || attempts == DESCRIBE_ATTEMPTS_MAX
                || clock.now() >= deadline
            {
                return Ok((described, ranges));
            }
            clock.sleep(backoff.next(self.env.random_u64())).await;
        }
    }

    /// `topics` ask for `EARLIEST`.
    async fn ask_ranges(
        &mut self,
        leader: NodeId,
        topics: Vec<ListOffsetsTopic>,
        ranges: &mut LogRanges,
    ) -> Result<(), CallError> {
        let mut request = ListOffsetsRequest {
            replica_id: -1,
            isolation_level: Isolation::ReadUncommitted.level(),
            topics,
            ..ListOffsetsRequest::default()
        };
        let starts = self.call(Some(leader), &request).await?;
        let partitions = request.topics.iter_mut().flat_map(|topic| &mut topic.partitions);
        partitions.for_each(|partition| partition.timestamp = LATEST);
        let ends = self.call(Some(leader), &request).await?;
        let [starts, ends] = [starts, ends].map(|response| {
            let mut offsets = BTreeMap::new();
            for topic in response.topics {
                for found in topic.partitions {
                    let key = (topic.name.as_str().to_owned(), found.partition_index as u32);
                    match check_error_code(found.error_code) {
                        Ok(()) => drop(offsets.insert(key, Offset(found.offset))),
                        Err(error) => ranges.error = Some(error),
                    }
                }
            }
            offsets
        });
        for (key, end) in ends {
            ranges.known.extend(starts.get(&key).map(|&start| (key, start..end)));
        }
        Ok(())
    }

    /// As `resolve_with`, for a reader of committed records.
    pub async fn resolve(
        &mut self,
        topic: &Topic,
        wanted: Partitions<'_>,
        position: Position,
    ) -> Result<PartitionOffsets, CallError> {
        self.resolve_with(topic, wanted, position, Isolation::ReadCommitted).await
    }

    /// The offset at `position` in each partition, never outside of its log. `isolation` says where the end
    /// is. An offset or a time may lie behind an open transaction in any case.
    pub async fn resolve_with(
        &mut self,
        topic: &Topic,
        wanted: Partitions<'_>,
        position: Position,
        isolation: Isolation,
    ) -> Result<PartitionOffsets, CallError> {
        let isolation = match position {
            Position::At(_) | Position::Time { .. } => Isolation::ReadUncommitted,
            Position::Start | Position::End | Position::BeforeEnd(_) => isolation,
        };
        let (starts, mut unknown_start) =
            match self.list_offsets_with(topic, wanted, EARLIEST, isolation).await {
                // The object store may be away. The records on the disks can be read without it.
                Err(error @ CallError::ErrorResponse { code: ErrorCode::KafkaStorageError })
                    if position != Position::Start =>
                {
                    match self.list_offsets_with(topic, wanted, EARLIEST_LOCAL, isolation).await {
                        Ok(local) => (local, Some(error)),
                        Err(_) => return Err(error),
                    }
                }
                starts => (starts?, None),
            };
        let ends = self.list_offsets_with(topic, wanted, LATEST, isolation).await?;
        let is_complete = match wanted {
            Some(wanted) => wanted.iter().all(|partition| ends.contains_key(partition)),
            None => ends.len() == topic.leaders.len(),
        };
        if !is_complete {
            return Err(CallError::ErrorResponse { code: ErrorCode::LeaderNotAvailable });
        }
        let mut found = match position {
            Position::Start => return Ok(starts),
            Position::End => return Ok(ends),
            Position::Time { timestamp_ms } => {
                self.list_offsets_with(topic, wanted, timestamp_ms, isolation).await?
            }
            Position::At(_) | Position::BeforeEnd(_) => ends.clone(),
        };
        for (partition, offset) in &mut found {
            let (start, end) = (starts.get(partition), ends.get(partition));
            let (start, end) = start.zip(end).ok_or(CallError::IncompleteResponse)?;
            *offset = match position {
                Position::At(offset) => offset,
                Position::BeforeEnd(count) => Offset(end.0.saturating_sub_unsigned(count)),
                _ if offset.0 < 0 => *end,
                _ => *offset,
            };
            if let Some(error) = unknown_start.take_if(|_| *offset < *start) {
                return Err(error);
            }
            *offset = (*offset).min(*end).max(*start);
        }
        Ok(found)
    }
}

/// The partitions of each leader. Partitions without a leader are left out.
fn by_leader(
    topic: &Topic,
    wanted: Partitions<'_>,
    timestamp_ms: i64,
) -> BTreeMap<NodeId, Vec<ListOffsetsPartition>> {
    let mut by_leader: BTreeMap<NodeId, Vec<ListOffsetsPartition>> = BTreeMap::new();
    for (partition, leader) in (0u32..).zip(&topic.leaders) {
        let Some(leader) = leader else { continue };
        if wanted.is_some_and(|wanted| !wanted.contains(&partition)) {
            continue;
        }
        by_leader.entry(*leader).or_default().push(ListOffsetsPartition {
            partition_index: partition as i32,
            current_leader_epoch: topic.leader_epoch(partition).0,
            timestamp: timestamp_ms,
        });
    }
    by_leader
}
