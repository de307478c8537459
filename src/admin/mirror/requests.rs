//! The requests that the mirror sends to the leaders of partitions, in either cluster.
//!
//! Each is sent once, and has one result for each partition, in the order of its arguments. Reads
//! name the leader epoch, so that an election is an error.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::layout::Place;
use super::trouble::{Failed, Step};
use crate::client::CallError;
use crate::client::offsets::Isolation;
use crate::cluster::by_topic;
use crate::env::erased::Boxed;
use crate::protocol::error::ErrorCode;
use crate::protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use crate::protocol::messages::describe_producers_request::{
    DescribeProducersRequest, TopicRequest,
};
use crate::protocol::messages::describe_producers_response::ProducerState;
use crate::protocol::messages::envelope_request::EnvelopeRequest;
use crate::protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use crate::protocol::messages::fetch_response::PartitionData;
use crate::protocol::messages::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use crate::protocol::mirror::{
    AppendCall, AppendReply, NO_MIRROR, OTHER_SOURCE, PARTITIONS_MAX, PartitionAppend,
};
use crate::protocol::wire::{Records, Text};
use crate::types::TopicId;
use crate::{Admin, Error, check, join_all};

/// The default of a consumer's `max.partition.fetch.bytes`. A larger batch comes all the same.
pub(super) const PARTITION_BYTES_MAX: u32 = 1 << 20;
/// A partition may have thousands of producers, and DescribeProducers lists them all.
const DESCRIBED_PARTITIONS_MAX: usize = 50;
/// The epoch of a fetch that opens no session.
const NO_SESSION: i32 = -1;

pub(super) type Results<T> = Vec<Result<T, Failed>>;

/// A partition to fetch.
#[derive(Clone, Copy)]
pub(super) struct Wanted<'a> {
    pub place: &'a Place,
    pub offset: i64,
    pub bytes_max: u32,
}

/// How to fetch from one leader.
#[derive(Clone, Copy)]
pub(super) struct Fetch {
    pub step: Step,
    pub isolation: Isolation,
    pub wait: Duration,
    pub bytes_min: u32,
    pub bytes_max: u32,
}

/// Batches for a partition of the copy.
pub(super) struct Append {
    pub place: Place,
    pub source: Text,
    pub records: Bytes,
}

/// The results of a request, of which some are still missing.
struct Collector<T> {
    step: Step,
    results: Vec<Option<Result<T, Failed>>>,
}

impl<T> Collector<T> {
    fn new(step: Step, count: usize) -> Collector<T> {
        Collector { step, results: (0..count).map(|_| None).collect() }
    }

    /// The indexes of the partitions of each leader. Those without one have failed.
    fn by_leader<'a>(
        &mut self,
        places: impl Iterator<Item = &'a Place>,
    ) -> BTreeMap<i32, Vec<usize>> {
        let mut leaders = BTreeMap::<i32, Vec<usize>>::new();
        for (at, place) in places.enumerate() {
            match place.leader {
                Some(leader) => leaders.entry(leader).or_default().push(at),
                None => self.fail(&[at], Error::refused(ErrorCode::LeaderNotAvailable)),
            }
        }
        leaders
    }

    fn set(&mut self, at: usize, error_code: i16, value: T) {
        let result = check(error_code, None).map(|()| value);
        self.results[at] = Some(result.map_err(|error| self.step.failed(error)));
    }

    fn fail(&mut self, indexes: &[usize], error: Error) {
        let failed = self.step.failed(error);
        indexes.iter().for_each(|at| self.results[*at] = Some(Err(failed.clone())));
    }

    /// Without a response, the partitions at `indexes` have failed.
    fn unless_failed<R>(&mut self, indexes: &[usize], response: Result<R, Error>) -> Option<R> {
        response.map_err(|error| self.fail(indexes, error)).ok()
    }

    fn finish(self) -> Results<T> {
        let incomplete = || Err(self.step.failed(CallError::IncompleteResponse));
        self.results.into_iter().map(|result| result.unwrap_or_else(incomplete)).collect()
    }
}

/// The index of each partition among `places`, by its name.
fn by_name<'a>(places: impl Iterator<Item = &'a Place>) -> BTreeMap<(Text, i32), usize> {
    places.enumerate().map(|(at, place)| ((place.topic.clone(), place.index), at)).collect()
}

/// All values, or the first failure with the name of its partition.
pub(super) fn all_of<T>(places: &[&Place], results: Results<T>) -> Result<Vec<T>, Failed> {
    let named = results.into_iter().zip(places);
    named.map(|(result, place)| result.map_err(|failed| failed.of(place))).collect()
}

/// `timestamp` is one of ListOffsets.
pub(super) async fn offsets(
    admin: &Admin,
    step: Step,
    places: &[&Place],
    timestamp: i64,
    isolation: Isolation,
) -> Results<i64> {
    let mut collector = Collector::new(step, places.len());
    let leaders = collector.by_leader(places.iter().copied());

    let request = |indexes: &[usize]| {
        let partitions = indexes.iter().map(|at| places[*at]).map(|place| {
            let partition = ListOffsetsPartition {
                partition_index: place.index,
                current_leader_epoch: place.leader_epoch,
                timestamp,
            };
            (place.topic.as_str(), partition)
        });
        let topics = by_topic(partitions).into_iter();
        ListOffsetsRequest {
            replica_id: -1,
            isolation_level: (isolation == Isolation::ReadCommitted).into(),
            topics: topics
                .map(|(name, partitions)| ListOffsetsTopic { name, partitions })
                .collect(),
            ..ListOffsetsRequest::default()
        }
    };
    let requests = Vec::from_iter(leaders.iter().map(|(node, led)| (*node, request(led))));

    let indexes = by_name(places.iter().copied());
    for (node, response) in admin.call_each(requests).await {
        for topic in collector
            .unless_failed(&leaders[&node], response)
            .into_iter()
            .flat_map(|all| all.topics)
        {
            for partition in topic.partitions {
                if let Some(at) = indexes.get(&(topic.name.clone(), partition.partition_index)) {
                    collector.set(*at, partition.error_code, partition.offset);
                }
            }
        }
    }
    collector.finish()
}

impl Fetch {
    /// All of `wanted` have the leader `node`. Those that come first are served first.
    pub(super) async fn send(
        self,
        admin: &Admin,
        node: i32,
        wanted: &[Wanted<'_>],
    ) -> Result<Results<PartitionData>, Failed> {
        let response = admin.call(Some(node), &self.request(wanted)).await;
        let response = response.map_err(|error| self.step.failed(error))?;
        check(response.error_code, None).map_err(|error| self.step.failed(error))?;
        pause_for_quota(admin, response.throttle_time_ms).await;

        let places = || wanted.iter().map(|wanted| wanted.place);
        let indexes = by_name(places());
        let names: BTreeMap<TopicId, &Text> =
            places().map(|place| (place.topic_id, &place.topic)).collect();

        let mut collector = Collector::new(self.step, wanted.len());
        for topic in response.responses {
            // A response has the ids of its topics or their names, by its version.
            let name = names.get(&topic.topic_id).copied().unwrap_or(&topic.topic);
            for partition in topic.partitions {
                if let Some(at) = indexes.get(&(name.clone(), partition.partition_index)) {
                    collector.set(*at, partition.error_code, partition);
                }
            }
        }
        Ok(collector.finish())
    }

    fn request(self, wanted: &[Wanted<'_>]) -> FetchRequest {
        let partition = |wanted: &Wanted<'_>| FetchPartition {
            partition: wanted.place.index,
            current_leader_epoch: wanted.place.leader_epoch,
            fetch_offset: wanted.offset,
            partition_max_bytes: wanted.bytes_max as i32,
            ..FetchPartition::default()
        };
        let topics = wanted.chunk_by(|one, next| one.place.topic_id == next.place.topic_id);
        let topics = topics.map(|run| FetchTopic {
            topic: run[0].place.topic.clone(),
            topic_id: run[0].place.topic_id,
            partitions: run.iter().map(partition).collect(),
        });

        FetchRequest {
            max_wait_ms: self.wait.as_millis() as i32,
            min_bytes: self.bytes_min as i32,
            max_bytes: self.bytes_max as i32,
            isolation_level: (self.isolation == Isolation::ReadCommitted).into(),
            session_epoch: NO_SESSION,
            topics: topics.collect(),
            ..FetchRequest::default()
        }
    }
}

pub(super) fn records_of(fetched: &PartitionData) -> Bytes {
    match &fetched.records {
        Some(Records::Bytes(records)) => records.clone(),
        Some(Records::Placeholder(_)) | None => Bytes::new(),
    }
}

/// The broker reads no request of this connection meanwhile, so the next one could time out.
async fn pause_for_quota(admin: &Admin, throttle_time_ms: i32) {
    if throttle_time_ms > 0 {
        admin.sleep(Duration::from_millis(throttle_time_ms as u64)).await;
    }
}

/// Sends the mirror's own call to all leaders, side by side.
pub(super) async fn append(copy: &Admin, appends: &[Append]) -> Results<()> {
    let mut collector = Collector::new(Step::Append, appends.len());
    let leaders = collector.by_leader(appends.iter().map(|append| &append.place));

    let mut calls = Vec::new();
    let mut replies: Vec<Boxed<'_, _>> = Vec::new();
    for (node, led) in &leaders {
        for indexes in led.chunks(PARTITIONS_MAX) {
            calls.push(indexes);
            replies.push(Box::pin(send_call(copy, *node, appends, indexes)));
        }
    }

    for (indexes, reply) in calls.into_iter().zip(join_all(replies).await) {
        match reply {
            Ok(codes) => {
                indexes.iter().zip(codes).for_each(|(at, code)| collector.set(*at, code, ()))
            }
            Err(error) => collector.fail(indexes, error),
        }
    }
    collector.finish()
}

async fn send_call(
    copy: &Admin,
    node: i32,
    appends: &[Append],
    indexes: &[usize],
) -> Result<Vec<i16>, Error> {
    let partitions = indexes.iter().map(|at| &appends[*at]).map(|append| PartitionAppend {
        topic_id: append.place.topic_id,
        partition: append.place.index,
        source: append.source.clone(),
        records: append.records.clone(),
    });
    // The leader gives up first, so that one partition that hangs does not fail the others.
    let call = AppendCall { timeout_ms: copy.timeout_ms() / 2, partitions: partitions.collect() };
    let request_data = call.encode().map_err(CallError::from)?;

    let request = EnvelopeRequest { request_data, ..EnvelopeRequest::default() };
    let response = copy.change(Some(node), &request).await?;
    check(response.error_code, None)?;

    let reply = AppendReply::decode(response.response_data.unwrap_or_default());
    let reply = reply.map_err(CallError::from)?;
    pause_for_quota(copy, reply.throttle_time_ms).await;
    Ok(reply.error_codes)
}

/// Whether each leader still takes the partition for a mirror. Any other broker may be behind it,
/// or ahead. After `false`, all mirrored batches are committed, and no more will come.
pub(super) async fn are_mirrors(copy: &Admin, places: &[&Place]) -> Results<bool> {
    let empty = |place: &&Place| Append {
        place: Place::clone(place),
        source: Text::default(),
        records: Bytes::new(),
    };
    let appends = Vec::from_iter(places.iter().map(empty));

    let is_mirror = |result: Result<(), Failed>| match result {
        Err(failed) if failed.error.is(NO_MIRROR) => Ok(false),
        Err(failed) if failed.error.is(OTHER_SOURCE) => Ok(true),
        other => other.map(|()| true),
    };
    append(copy, &appends).await.into_iter().map(is_mirror).collect()
}

/// The producers that have an open transaction in each partition of the copy.
pub(super) async fn open_transactions(
    copy: &Admin,
    places: &[&Place],
) -> Results<Vec<ProducerState>> {
    let mut collector = Collector::new(Step::ReadCopy, places.len());
    let indexes = by_name(places.iter().copied());

    for (node, led) in collector.by_leader(places.iter().copied()) {
        for led in led.chunks(DESCRIBED_PARTITIONS_MAX) {
            let partitions = led.iter().map(|at| (places[*at].topic.as_str(), places[*at].index));
            let topics = by_topic(partitions).into_iter();
            let topics =
                topics.map(|(name, partition_indexes)| TopicRequest { name, partition_indexes });
            let request = DescribeProducersRequest { topics: topics.collect() };

            let response = copy.call(Some(node), &request).await;
            for topic in
                collector.unless_failed(led, response).into_iter().flat_map(|all| all.topics)
            {
                for mut partition in topic.partitions {
                    partition
                        .active_producers
                        .retain(|producer| producer.current_txn_start_offset >= 0);
                    if let Some(at) = indexes.get(&(topic.name.clone(), partition.partition_index))
                    {
                        collector.set(*at, partition.error_code, partition.active_producers);
                    }
                }
            }
        }
    }
    collector.finish()
}

/// Deletes the records of the copy before each offset.
pub(super) async fn delete_records(copy: &Admin, starts: &[(&Place, i64)]) -> Results<()> {
    let places = || starts.iter().map(|(place, _)| *place);
    let mut collector = Collector::new(Step::DeleteRecords, starts.len());
    let indexes = by_name(places());

    for (node, led) in collector.by_leader(places()) {
        let partitions = led.iter().map(|at| starts[*at]).map(|(place, offset)| {
            (place.topic.as_str(), DeleteRecordsPartition { partition_index: place.index, offset })
        });
        let topics = by_topic(partitions).into_iter();
        let request = DeleteRecordsRequest {
            topics: topics
                .map(|(name, partitions)| DeleteRecordsTopic { name, partitions })
                .collect(),
            timeout_ms: copy.timeout_ms() / 2,
        };

        let response = copy.change(Some(node), &request).await;
        for topic in collector.unless_failed(&led, response).into_iter().flat_map(|all| all.topics)
        {
            for partition in topic.partitions {
                if let Some(at) = indexes.get(&(topic.name.clone(), partition.partition_index)) {
                    collector.set(*at, partition.error_code, ());
                }
            }
        }
    }
    collector.finish()
}
