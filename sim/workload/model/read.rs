//! Fetch without a session, ListOffsets, OffsetForLeaderEpoch.

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::TopicId;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use ottla_protocol::messages::fetch_response::{
    EpochEndOffset, FetchResponse, FetchableTopicResponse, LeaderIdAndEpoch, NodeEndpoint,
    PartitionData,
};
use ottla_protocol::messages::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use ottla_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsResponse, ListOffsetsTopicResponse,
};
use ottla_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use ottla_protocol::messages::offset_for_leader_epoch_response as epochs;
use ottla_protocol::records::batch::{Batch, BatchError};
use ottla_protocol::wire::{Records, Text};
use ottla_sim_world::net::address_of;
use ottla_sim_world::prng::Prng;

use super::call::{Failure, check_codes, compare};
use super::log::{Found, Log};
use super::{ModelClient, NODE, Topic};
use crate::BROKER_PORT;

const FETCH_IDS_SINCE: i16 = 13;
const EPOCHS_SINCE: i16 = 9;
const FETCHED_EPOCHS_SINCE: i16 = 12;
const LEADER_TOLD_SINCE: i16 = 16;

const UNKNOWN: i16 = ErrorCode::UnknownTopicOrPartition as i16;

/// An answer that need not wait comes much sooner, where nothing is broken.
const LONG_WAIT_MS: i32 = 3000;

impl<E: Env> ModelClient<'_, E> {
    pub async fn fetch(&mut self, prng: &mut Prng) -> Result<(), Failure> {
        let version = prng.between(4..19) as i16;
        let partitions = self.some_partitions(prng);
        let targets = partitions.iter().map(|at| self.target(*at, version, prng)).collect();
        let topic = fetch_topic(self.topic(), version, targets);
        let request = FetchRequest {
            max_wait_ms: *prng.pick(&[0, 0, 50, 50, 400, 400, LONG_WAIT_MS]),
            min_bytes: *prng.pick(&[0, 1, 1, 5000]),
            max_bytes: *prng.pick(&[1, 1000, 1 << 20, i32::MAX]),
            isolation_level: prng.between(0..2) as i8,
            rack_id: Text::new(if version >= 11 && prng.happens(0.5) { "here" } else { "" }),
            topics: vec![topic],
            ..FetchRequest::default()
        };
        self.fetch_and_compare(&request, version).await
    }

    /// Everything that was acknowledged, from end to end.
    pub async fn read_everything(&mut self) -> Result<(), Failure> {
        self.learn_leader_epochs().await?;
        for partition in 0..self.topic().logs.len() as i32 {
            let mut fetch_offset = self.log(partition).start;
            while fetch_offset < self.log(partition).end {
                let target = FetchPartition {
                    partition,
                    fetch_offset,
                    partition_max_bytes: 64 << 10,
                    ..FetchPartition::default()
                };
                let topic = fetch_topic(self.topic(), 17, vec![target]);
                let request =
                    FetchRequest { max_bytes: 64 << 10, topics: vec![topic], ..Default::default() };
                self.fetch_and_compare(&request, 17).await?;
                fetch_offset = self.log(partition).compared_to;
            }
        }
        Ok(())
    }

    pub fn target(&self, partition: i32, version: i16, prng: &mut Prng) -> FetchPartition {
        let unknown = Log::new(0);
        let log = self.topic().log(partition).unwrap_or(&unknown);
        let fetch_offset = match prng.between(0..12) {
            0 => log.start - 1,
            1 => log.end + 1,
            2 | 3 => log.end,
            4 | 5 => log.start,
            _ => prng.between(log.start as u64..log.end as u64 + 1) as i64,
        };
        let mut target = FetchPartition {
            partition,
            fetch_offset,
            partition_max_bytes: *prng.pick(&[1, 700, 1 << 20]),
            ..FetchPartition::default()
        };
        if version >= EPOCHS_SINCE {
            target.current_leader_epoch = some_epoch(log, prng);
        }
        if version >= FETCHED_EPOCHS_SINCE && prng.happens(0.3) {
            let latest = log.epoch_at(fetch_offset - 1).max(0);
            target.last_fetched_epoch = (latest - prng.between(0..3) as i32 + 1).max(0);
        }
        target
    }

    async fn fetch_and_compare(
        &mut self,
        request: &FetchRequest,
        version: i16,
    ) -> Result<(), Failure> {
        let (clock, wait_ms) = (self.env.clock().clone(), request.max_wait_ms as u64);
        let asked = clock.now();
        let answer = self.caller.call(self.workload, request, version, wait_ms).await?;
        let took_ms = clock.now().since(asked).as_millis() as u64;
        let mut got = answer.responses.iter().flat_map(|topic| &topic.partitions);
        check_codes(got.clone().map(|partition| partition.error_code), &[])?;

        let committed_only = request.isolation_level == 1;
        let (mut partitions, mut bytes, mut is_urgent, mut has_more) = (vec![], 0, false, false);
        let topic = self.topic.as_mut().expect("it was asked for");
        for target in request.topics.iter().flat_map(|topic| &topic.partitions) {
            let mut wanted = expected(topic, target, committed_only);
            let records = got.next().and_then(|partition| partition.records.clone());
            let room = (request.max_bytes as usize).saturating_sub(bytes);
            let room = room.min(target.partition_max_bytes as usize);
            let is_error = wanted.error_code != 0 && wanted.error_code != UNKNOWN;
            is_urgent |= is_error || wanted.diverging_epoch.epoch >= 0;
            if wanted.error_code == 0 && wanted.diverging_epoch.epoch < 0 {
                let log = &mut topic.logs[target.partition as usize];
                let len = records_match(log, target.fetch_offset, &records, room, bytes == 0)?;
                has_more |= if len > 0 { log.compared_to } else { target.fetch_offset } < log.end;
                bytes += len;
                wanted.records = records.or(wanted.records);
            }
            partitions.push(wanted);
        }
        // Beside others an unknown partition is no reason to answer at once.
        is_urgent |= partitions.iter().all(|partition| partition.error_code == UNKNOWN);
        let is_enough = is_urgent || bytes >= request.min_bytes.min(request.max_bytes) as usize;
        // A broker's clock may be a twentieth too fast.
        let is_early = !is_enough && !has_more && took_ms < wait_ms * 9 / 10;
        let is_late = is_enough && self.is_calm && took_ms > LONG_WAIT_MS as u64 * 3 / 4;
        if is_early || is_late {
            let evidence = format!("{bytes} bytes after {took_ms} ms, for {request:?}");
            return Err(Failure::Wrong(evidence));
        }
        let wanted = FetchResponse {
            node_endpoints: endpoints(&mut partitions, version),
            responses: vec![answer_topic(topic, version, partitions)],
            ..FetchResponse::default()
        };
        compare(request, version, &answer, &wanted)
    }

    pub async fn list_offsets(&mut self, prng: &mut Prng) -> Result<(), Failure> {
        let version = prng.between(1..12) as i16;
        let partitions = self.some_partitions(prng);
        let topic = self.topic();
        let ask = |partition_index: &i32| {
            let unknown = Log::new(0);
            let log = topic.log(*partition_index).unwrap_or(&unknown);
            let has_epochs = version >= 4;
            ListOffsetsPartition {
                partition_index: *partition_index,
                current_leader_epoch: if has_epochs { some_epoch(log, prng) } else { -1 },
                timestamp: some_time(log, prng),
            }
        };
        let partitions: Vec<_> = partitions.iter().map(ask).collect();
        let name = Text::new(&topic.name);
        let request = ListOffsetsRequest {
            replica_id: -1,
            isolation_level: if version >= 2 { prng.between(0..2) as i8 } else { 0 },
            topics: vec![ListOffsetsTopic { name: name.clone(), partitions }],
            timeout_ms: if version >= 10 { *prng.pick(&[100, 30_000]) } else { 0 },
        };
        let answer = self.caller.call(self.workload, &request, version, 0).await?;
        let got = answer.topics.iter().flat_map(|topic| &topic.partitions);
        check_codes(got.map(|partition| partition.error_code), &[])?;
        let asked = &request.topics[0].partitions;
        let partitions = asked.iter().map(|asked| found(self.topic(), asked, version)).collect();
        let topics = vec![ListOffsetsTopicResponse { name, partitions }];
        let wanted = ListOffsetsResponse { topics, ..ListOffsetsResponse::default() };
        compare(&request, version, &answer, &wanted)
    }

    pub async fn ends_of_epochs(&mut self, prng: &mut Prng) -> Result<(), Failure> {
        let version = prng.between(2..5) as i16;
        let partitions = self.some_partitions(prng);
        let topic = self.topic();
        let ask = |partition: &i32| {
            let unknown = Log::new(0);
            let log = topic.log(*partition).unwrap_or(&unknown);
            let first = self.workload.plan.first_values.leader_epoch.min(log.leader_epoch()) as u64;
            OffsetForLeaderPartition {
                partition: *partition,
                current_leader_epoch: some_epoch(log, prng),
                leader_epoch: prng.between(first..log.leader_epoch() as u64 + 3) as i32 - 1,
            }
        };
        let partitions: Vec<_> = partitions.iter().map(ask).collect();
        let name = Text::new(&topic.name);
        let topics = vec![OffsetForLeaderTopic { topic: name.clone(), partitions }];
        let request = OffsetForLeaderEpochRequest { replica_id: -1, topics };
        let answer = self.caller.call(self.workload, &request, version, 0).await?;
        let got = answer.topics.iter().flat_map(|topic| &topic.partitions);
        check_codes(got.map(|partition| partition.error_code), &[])?;
        let end = |asked: &OffsetForLeaderPartition| {
            let partition = asked.partition;
            let refused = check_epoch(self.topic(), partition, asked.current_leader_epoch);
            match refused {
                Err(code) => epochs::EpochEndOffset {
                    error_code: code.code(),
                    partition,
                    ..epochs::EpochEndOffset::default()
                },
                Ok(log) => {
                    let (leader_epoch, end_offset) = log.end_of_epoch(asked.leader_epoch);
                    epochs::EpochEndOffset { error_code: 0, partition, leader_epoch, end_offset }
                }
            }
        };
        let partitions = request.topics[0].partitions.iter().map(end).collect();
        let topics = vec![epochs::OffsetForLeaderTopicResult { topic: name, partitions }];
        let wanted = epochs::OffsetForLeaderEpochResponse { topics, ..Default::default() };
        compare(&request, version, &answer, &wanted)
    }
}

/// Mostly none or the right one.
fn some_epoch(log: &Log, prng: &mut Prng) -> i32 {
    let epoch = log.leader_epoch();
    match prng.between(0..16) {
        0 => epoch + 1,
        1 if epoch > 0 => epoch - 1,
        2..=6 => epoch,
        _ => -1,
    }
}

/// A place that has a name, or a time near those of the records.
fn some_time(log: &Log, prng: &mut Prng) -> i64 {
    if prng.happens(0.4) {
        let place = -(prng.between(1..8) as i64);
        // The record with the largest time may be one that was deleted.
        return if place == -3 && log.start > 0 { -1 } else { place };
    }
    let near = log.some_time_ms(prng.next_u64()).unwrap_or(5);
    (near + prng.between(0..3) as i64 - 1).max(0)
}

fn check_epoch(topic: &Topic, partition: i32, current: i32) -> Result<&Log, ErrorCode> {
    let log = topic.log(partition).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    match log.leader_epoch() {
        _ if current == -1 => Ok(log),
        epoch if current < epoch => Err(ErrorCode::FencedLeaderEpoch),
        epoch if current > epoch => Err(ErrorCode::UnknownLeaderEpoch),
        _ => Ok(log),
    }
}

fn found(
    topic: &Topic,
    asked: &ListOffsetsPartition,
    version: i16,
) -> ListOffsetsPartitionResponse {
    let partition_index = asked.partition_index;
    let none = ListOffsetsPartitionResponse { partition_index, ..Default::default() };
    let failed =
        |code: ErrorCode| ListOffsetsPartitionResponse { error_code: code.code(), ..none.clone() };
    let since = match asked.timestamp {
        -2.. => 0,
        -3 => 7,
        -4 => 8,
        -5 => 9,
        -6 => 11,
        _ => i16::MAX,
    };
    if version < since {
        return failed(ErrorCode::UnsupportedVersion);
    }
    let log = match check_epoch(topic, partition_index, asked.current_leader_epoch) {
        Ok(log) => log,
        Err(code) => return failed(code),
    };
    let place = |offset, leader_epoch| Some(Found { offset, timestamp_ms: -1, leader_epoch });
    let found = match asked.timestamp {
        -1 => place(log.end, log.leader_epoch()),
        -2 | -4 => place(log.start, log.epoch_at(log.start)),
        -3 => log.latest_record(),
        ..0 => None,
        timestamp_ms => log.at_or_after(timestamp_ms),
    };
    let Some(Found { offset, timestamp_ms, leader_epoch }) = found else { return none };
    let leader_epoch = if version >= 4 { leader_epoch } else { -1 };
    ListOffsetsPartitionResponse { timestamp: timestamp_ms, offset, leader_epoch, ..none }
}

pub fn fetch_topic(topic: &Topic, version: i16, partitions: Vec<FetchPartition>) -> FetchTopic {
    let (topic, topic_id) = key_of(topic, version);
    FetchTopic { topic, topic_id, partitions }
}

/// By name or by id.
fn key_of(topic: &Topic, version: i16) -> (Text, TopicId) {
    match version >= FETCH_IDS_SINCE {
        true => (Text::default(), topic.id),
        false => (Text::new(&topic.name), TopicId::ZERO),
    }
}

pub fn answer_topic(
    topic: &Topic,
    version: i16,
    partitions: Vec<PartitionData>,
) -> FetchableTopicResponse {
    let (topic, topic_id) = key_of(topic, version);
    FetchableTopicResponse { topic, topic_id, partitions }
}

/// What must be answered, without records.
pub fn expected(topic: &Topic, target: &FetchPartition, committed_only: bool) -> PartitionData {
    let failed = |code: ErrorCode| PartitionData {
        partition_index: target.partition,
        error_code: code.code(),
        high_watermark: -1,
        records: Some(Records::default()),
        aborted_transactions: None,
        ..PartitionData::default()
    };
    let log = match check_epoch(topic, target.partition, target.current_leader_epoch) {
        Ok(log) => log,
        Err(ErrorCode::UnknownTopicOrPartition) => {
            let unknown = failed(ErrorCode::UnknownTopicOrPartition);
            return PartitionData { aborted_transactions: Some(vec![]), ..unknown };
        }
        Err(code) => {
            let (leader_id, leader_epoch) = match code {
                ErrorCode::FencedLeaderEpoch => {
                    (NODE, topic.logs[target.partition as usize].leader_epoch())
                }
                _ => (-1, -1),
            };
            let current_leader = LeaderIdAndEpoch { leader_id, leader_epoch };
            return PartitionData { current_leader, ..failed(code) };
        }
    };
    let from = target.fetch_offset;
    let mut data = PartitionData {
        error_code: 0,
        high_watermark: log.end,
        last_stable_offset: log.end,
        log_start_offset: log.start,
        aborted_transactions: committed_only.then(Vec::new),
        ..failed(ErrorCode::None)
    };
    if target.last_fetched_epoch >= 0 {
        let (epoch, end_offset) = log.end_of_epoch(target.last_fetched_epoch);
        if epoch < 0 || from < log.start {
            return failed(ErrorCode::OffsetOutOfRange);
        }
        if epoch < target.last_fetched_epoch || end_offset < from {
            data.diverging_epoch = EpochEndOffset { epoch, end_offset };
            return data;
        }
    }
    match (log.start..=log.end).contains(&from) {
        true => data,
        false => failed(ErrorCode::OffsetOutOfRange),
    }
}

/// Later versions name the leader where the client asked somebody else, and where it is.
pub fn endpoints(partitions: &mut [PartitionData], version: i16) -> Vec<NodeEndpoint> {
    if version < LEADER_TOLD_SINCE {
        partitions.iter_mut().for_each(|each| each.current_leader = LeaderIdAndEpoch::default());
    }
    let is_told = partitions.iter().any(|partition| partition.current_leader.leader_id >= 0);
    let (host, port) = (Text::new(&address_of(0).to_string()), BROKER_PORT.into());
    let endpoint = NodeEndpoint { node_id: NODE, host, port, rack: None };
    if is_told { vec![endpoint] } else { vec![] }
}

/// Compares records with the model, and says how many bytes they are.
pub fn records_match(
    log: &mut Log,
    from: i64,
    records: &Option<Records>,
    room: usize,
    is_first: bool,
) -> Result<usize, Failure> {
    let wrong = |what: String| Failure::Wrong(format!("a fetch from {from}: {what}"));
    let mut rest = match records {
        Some(Records::Bytes(records)) => records.clone(),
        other => return Err(wrong(format!("{other:?} for records"))),
    };
    let (bytes, mut batches) = (rest.len(), vec![]);
    loop {
        match Batch::split(&mut rest) {
            Ok(Some(batch)) => {
                batch.verify_crc().map_err(|error| wrong(error.to_string()))?;
                batches.push(batch);
            }
            Ok(None) => break,
            // The last one need not fit.
            Err(BatchError::Truncated { .. } | BatchError::TruncatedHeader { .. })
                if !batches.is_empty() =>
            {
                break;
            }
            Err(error) => return Err(wrong(error.to_string())),
        }
    }
    log.compare(from, &batches).map_err(wrong)?;
    let next_bytes = log.first_bytes(from);
    if bytes == 0 && from < log.end && (is_first || next_bytes.is_some_and(|next| next <= room)) {
        return Err(wrong(format!("nothing, and there are records up to {}", log.end)));
    }
    if bytes > room && !(is_first && batches.len() == 1) {
        return Err(wrong(format!("{bytes} bytes where {room} are allowed")));
    }
    Ok(bytes)
}
