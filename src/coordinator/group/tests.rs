//! Groups over a log in memory that can refuse records.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use ottla_base::types::{Instant, ProducerIdAndEpoch, TopicId, Uuid};
use ottla_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use ottla_protocol::messages::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use ottla_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use ottla_storage::log::txn_marker::TxnMarker;

use super::*;
use crate::group::consumer::tests::{CONSUMERS, MEMBERSHIP, STREAMS};
use crate::runtime::{InTransaction, Journal, Moment, Shard, WriteError};

mod offsets;
mod rebalances;
mod share;
mod streams;
mod walk;

pub const CONFIG: GroupConfig = GroupConfig {
    session_timeout_min_ms: 6000,
    session_timeout_max_ms: 1_800_000,
    initial_rebalance_delay_ms: 3000,
    size_max: usize::MAX,
    offset_metadata_max: 4096,
    offsets_retention_ms: 7 * 24 * 3_600_000,
    expiration_interval_ms: 600_000,
    consumer: CONSUMERS,
    share: MEMBERSHIP,
    streams: STREAMS,
};
const SESSION_MS: i32 = 10_000;
const REBALANCE_MS: i32 = 60_000;

#[derive(Default)]
struct Memory {
    entries: Vec<Entry>,
    refuses: Option<WriteError>,
    batch_bytes_max: Option<usize>,
    /// `None`: everything is committed at once.
    high_watermark: Option<Offset>,
}

#[derive(Clone)]
enum Entry {
    Record(Record, Option<ProducerId>),
    Marker(TxnMarker),
}

impl Memory {
    fn push(&mut self, entries: impl Iterator<Item = Entry>) -> Result<Offset, WriteError> {
        if let Some(error) = self.refuses {
            return Err(error);
        }
        self.entries.extend(entries);
        Ok(Offset(self.entries.len() as i64))
    }
}

impl Journal for Memory {
    fn append(
        &mut self,
        records: Vec<Record>,
        transaction: Option<InTransaction>,
    ) -> Result<Offset, WriteError> {
        let bytes = records.iter().map(|it| it.key.len() + it.value.as_ref().map_or(0, Bytes::len));
        if self.batch_bytes_max.is_some_and(|max| bytes.sum::<usize>() > max) {
            return Err(WriteError::TooLarge);
        }
        let producer = transaction.map(|it| it.producer.id);
        self.push(records.into_iter().map(|record| Entry::Record(record, producer)))
    }

    fn append_marker(&mut self, marker: &TxnMarker) -> Result<Offset, WriteError> {
        self.push([Entry::Marker(*marker)].into_iter())
    }

    fn high_watermark(&self) -> Offset {
        self.high_watermark.unwrap_or(Offset(self.entries.len() as i64))
    }
}

struct World {
    shard: Shard<Groups>,
    log: Memory,
    now_ms: u64,
    requests: u64,
    answers: BTreeMap<RequestId, GroupResponse>,
}

impl World {
    fn new() -> World {
        World::load(Memory::default(), 0, CONFIG)
    }

    fn load(mut log: Memory, now_ms: u64, config: GroupConfig) -> World {
        let mut shard = Shard::new(Groups::default(), config);
        for (at, entry) in (0..).map(Offset).zip(&log.entries) {
            match entry.clone() {
                Entry::Record(record, producer) => shard.replay(at, record, producer).unwrap(),
                Entry::Marker(marker) => shard.replay_marker(marker.producer.id, marker.aborts),
            }
        }
        let end = Offset(log.entries.len() as i64);
        shard.on_loaded(end, moment(now_ms), &mut log);
        World { shard, log, now_ms, requests: 0, answers: BTreeMap::new() }
    }

    /// The coordinator moves: its successor knows what the log says.
    fn fail_over(self) -> World {
        World::load(self.log, self.now_ms, CONFIG)
    }

    fn on_event<T>(&mut self, event: impl FnOnce(&mut Groups, &mut GroupContext<'_>) -> T) -> T {
        let decided = self.shard.on_event(moment(self.now_ms), &mut self.log, event);
        for (request, response) in decided.responses {
            assert!(self.answers.insert(request, response).is_none(), "answered twice");
        }
        decided.output
    }

    fn pass(&mut self, ms: u64) {
        let until = self.now_ms + ms;
        while let Some(at) = self.shard.next_deadline() {
            let at_ms = at.0.as_millis() as u64;
            if at_ms > until {
                break;
            }
            self.now_ms = self.now_ms.max(at_ms);
            let decided = self.shard.on_time(moment(self.now_ms), &mut self.log);
            self.answers.extend(decided.responses);
        }
        self.now_ms = until;
    }

    fn request(&mut self) -> RequestId {
        self.requests += 1;
        RequestId(self.requests)
    }

    fn begin_join(&mut self, request: JoinGroupRequest, version: i16) -> RequestId {
        let id = self.request();
        let joiner = Joiner {
            request: id,
            version,
            client_id: Text::from("app"),
            client_host: Text::from("/127.0.0.1"),
            unique: Uuid(u128::from(id.0).to_be_bytes()),
        };
        self.on_event(|groups, ctx| groups.on_join(&request, &joiner, ctx));
        id
    }

    fn joined(&mut self, request: RequestId) -> JoinGroupResponse {
        match self.answers.remove(&request) {
            Some(GroupResponse::Join(response)) => response,
            other => panic!("{request:?} was answered {other:?}"),
        }
    }

    fn begin_sync(&mut self, member: &JoinGroupResponse, assigned: &[(&Text, &str)]) -> RequestId {
        let id = self.request();
        let assignments = assigned.iter().map(|(member, bytes)| SyncGroupRequestAssignment {
            member_id: (*member).clone(),
            assignment: Bytes::copy_from_slice(bytes.as_bytes()),
        });
        let request = SyncGroupRequest {
            group_id: Text::from("g"),
            generation_id: member.generation_id,
            member_id: member.member_id.clone(),
            assignments: assignments.collect(),
            ..SyncGroupRequest::default()
        };
        self.on_event(|groups, ctx| groups.on_sync(&request, id, ctx));
        id
    }

    fn synced(&mut self, request: RequestId) -> Result<Bytes, ErrorCode> {
        match self.answers.remove(&request) {
            Some(GroupResponse::Sync(response)) => match response.error_code {
                0 => Ok(response.assignment),
                code => Err(ErrorCode::from_code(code).unwrap()),
            },
            other => panic!("{request:?} was answered {other:?}"),
        }
    }

    fn heartbeat(&mut self, member: &JoinGroupResponse) -> Result<(), ErrorCode> {
        let request = HeartbeatRequest {
            group_id: Text::from("g"),
            generation_id: member.generation_id,
            member_id: member.member_id.clone(),
            group_instance_id: None,
        };
        self.on_event(|groups, ctx| groups.on_heartbeat(&request, ctx))
    }

    fn commit(&mut self, member: (&Text, i32), offset: i64) -> Result<Vec<ErrorCode>, ErrorCode> {
        let request = commit(member, offset, "");
        self.on_event(|groups, ctx| groups.on_commit(&request, 9, ctx))
    }

    fn run_jobs(&mut self) {
        for job in self.on_event(Groups::take_jobs) {
            self.on_event(|groups, ctx| groups.on_job_finished(job.run(), ctx));
        }
    }

    /// A stable group of one member.
    fn settle_one(&mut self) -> JoinGroupResponse {
        let first = self.begin_join(join("", "topic"), 3);
        self.pass(3000);
        let member = self.joined(first);
        let sync = self.begin_sync(&member, &[(&member.member_id, "all")]);
        assert_eq!(self.synced(sync).unwrap(), "all");
        member
    }

    fn state(&self) -> State {
        self.shard.machine().get("g").map_or(State::Empty, |group| group.classic().unwrap().state())
    }
}

use super::classic::State;

fn moment(now_ms: u64) -> Moment {
    let now = Instant(Duration::from_millis(now_ms));
    Moment { now, wall_ms: now_ms as i64 }
}

/// The subscription of a consumer to one topic.
fn subscription(topic: &str) -> Bytes {
    let mut bytes = vec![0, 0, 0, 0, 0, 1, 0, topic.len() as u8];
    bytes.extend_from_slice(topic.as_bytes());
    bytes.extend_from_slice(&[0xff; 4]);
    bytes.into()
}

fn join(member_id: &str, topic: &str) -> JoinGroupRequest {
    JoinGroupRequest {
        group_id: Text::from("g"),
        session_timeout_ms: SESSION_MS,
        rebalance_timeout_ms: REBALANCE_MS,
        member_id: Text::new(member_id),
        protocol_type: Text::from("consumer"),
        protocols: vec![JoinGroupRequestProtocol {
            name: Text::from("range"),
            metadata: subscription(topic),
        }],
        ..JoinGroupRequest::default()
    }
}

fn commit(
    (member_id, generation): (&Text, i32),
    offset: i64,
    metadata: &str,
) -> OffsetCommitRequest {
    OffsetCommitRequest {
        group_id: Text::from("g"),
        generation_id_or_member_epoch: generation,
        member_id: member_id.clone(),
        topics: vec![OffsetCommitRequestTopic {
            name: Text::from("topic"),
            topic_id: TopicId([7; 16]),
            partitions: vec![OffsetCommitRequestPartition {
                partition_index: 0,
                committed_offset: offset,
                committed_metadata: Some(Text::new(metadata)),
                ..OffsetCommitRequestPartition::default()
            }],
        }],
        ..OffsetCommitRequest::default()
    }
}
