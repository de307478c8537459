//! The requests that the mirror sends to the leaders of partitions, in either cluster.
//!
//! Each has one result for each partition, in the order of its arguments. Only a fetch that a quota
//! has kept back is repeated. Reads name the leader epoch, so that an election is an error.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use ottla_base::env::erased::Boxed;
use ottla_base::types::TopicId;
use ottla_client::CallError;
use ottla_client::offsets::Isolation;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use ottla_protocol::messages::describe_producers_request::{
    DescribeProducersRequest, TopicRequest,
};
use ottla_protocol::messages::describe_producers_response::ProducerState;
use ottla_protocol::messages::envelope_request::EnvelopeRequest;
use ottla_protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use ottla_protocol::messages::fetch_response::{FetchResponse, PartitionData};
use ottla_protocol::messages::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use ottla_protocol::mirror::{
    AppendCall, AppendReply, NO_MIRROR, OTHER_SOURCE, PARTITIONS_MAX, PartitionAppend,
};
use ottla_protocol::wire::{Records, Request, Text};

use super::layout::Place;
use super::trouble::{Failed, Step};
use crate::cluster::by_topic;
use crate::{Admin, Error, check};

/// The default of a consumer's `max.partition.fetch.bytes`. A larger batch comes all the same.
pub(super) const PARTITION_BYTES_MAX: u32 = 1 << 20;
/// A partition may have thousands of producers, and DescribeProducers lists them all.
const DESCRIBED_PARTITIONS_MAX: usize = 50;
/// The epoch of a fetch that opens no session.
const NO_SESSION: i32 = -1;

/// A fetch fails if a quota withholds all records for so long. Kafka's quotas count the last 11 s.
pub(super) const QUOTA_PATIENCE: Duration = Duration::from_secs(30);
const QUOTA_PAUSE_MIN: Duration = Duration::from_millis(50);
const QUOTA_PAUSE_MAX: Duration = Duration::from_secs(600);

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

/// What a leader has answered to a fetch.
pub(super) struct Answer {
    /// A partition that a quota has left out has a failure that `is_throttled`.
    pub results: Results<PartitionData>,
    /// Whether a quota has delayed the fetch.
    pub is_throttled: bool,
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
    /// The index of each partition among those of the request, by its name.
    indexes: BTreeMap<(Text, i32), usize>,
    /// The indexes of the partitions of each leader. Those without one have failed.
    leaders: BTreeMap<i32, Vec<usize>>,
    results: Vec<Option<Result<T, Failed>>>,
}

impl<T> Collector<T> {
    fn new<'a>(step: Step, places: impl Iterator<Item = &'a Place>) -> Collector<T> {
        let mut indexes = BTreeMap::new();
        let mut leaders = BTreeMap::<i32, Vec<usize>>::new();
        let mut results = Vec::new();
        for (at, place) in places.enumerate() {
            indexes.insert((place.topic.clone(), place.index), at);
            let led =
                place.known_leader().map(|leader| leaders.entry(leader).or_default().push(at));
            results.push(led.err().map(|error| Err(step.failed(error))));
        }
        Collector { step, indexes, leaders, results }
    }

    /// Ignores a partition that was not requested.
    fn add(&mut self, topic: &Text, index: i32, error_code: i16, value: T) {
        if let Some(at) = self.indexes.get(&(topic.clone(), index)) {
            let result = check(error_code, None).map(|()| value);
            self.results[*at] = Some(result.map_err(|error| self.step.failed(error)));
        }
    }

    fn fail(&mut self, indexes: &[usize], error: Error) {
        let failed = self.step.failed(error);
        indexes.iter().for_each(|at| self.results[*at] = Some(Err(failed.clone())));
    }

    fn finish(self) -> Results<T> {
        let incomplete = || Err(self.step.failed(CallError::IncompleteResponse));
        self.results.into_iter().map(|result| result.unwrap_or_else(incomplete)).collect()
    }
}

/// All values, or the first failure with the name of its partition.
pub(super) fn all_of<T>(places: &[&Place], results: Results<T>) -> Result<Vec<T>, Failed> {
    let named = results.into_iter().zip(places);
    named.map(|(result, place)| result.map_err(|failed| failed.of(place))).collect()
}

/// Sends each leader one request that names its partitions, side by side. `item` makes what the
/// request has for the partition at an index of `places`.
async fn call_leaders<R: Request, Item, T>(
    (admin, step): (&Admin, Step),
    places: &[&Place],
    item: impl Fn(usize) -> Item,
    request: impl Fn(Vec<(Text, Vec<Item>)>) -> R,
    read: impl Fn(R::Response, &mut Collector<T>),
) -> Results<T> {
    let mut collector = Collector::new(step, places.iter().copied());
    let leaders = std::mem::take(&mut collector.leaders);
    let topics =
        |led: &[usize]| by_topic(led.iter().map(|at| (places[*at].topic.as_str(), item(*at))));
    let requests = Vec::from_iter(leaders.iter().map(|(node, led)| (*node, request(topics(led)))));

    for (node, response) in admin.call_each(requests).await {
        match response {
            Ok(response) => read(response, &mut collector),
            Err(error) => collector.fail(&leaders[&node], error),
        }
    }
    collector.finish()
}

/// `timestamp` is one of ListOffsets.
pub(super) async fn offsets(
    admin: &Admin,
    step: Step,
    places: &[&Place],
    timestamp: i64,
    isolation: Isolation,
) -> Results<i64> {
    let partition = |at: usize| ListOffsetsPartition {
        partition_index: places[at].index,
        current_leader_epoch: places[at].leader_epoch,
        timestamp,
    };
    let request = |topics: Vec<_>| ListOffsetsRequest {
        replica_id: -1,
        isolation_level: (isolation == Isolation::ReadCommitted).into(),
        topics: topics
            .into_iter()
            .map(|(name, partitions)| ListOffsetsTopic { name, partitions })
            .collect(),
        ..ListOffsetsRequest::default()
    };

    let listed = call_leaders((admin, step), places, partition, request, |response, collector| {
        for topic in response.topics {
            for found in topic.partitions {
                collector.add(&topic.name, found.partition_index, found.error_code, found.offset);
            }
        }
    });
    listed.await
}

impl Fetch {
    /// All of `wanted` have the leader `node`. Those that come first are served first.
    ///
    /// Above a quota, Kafka answers without any partition, and names a pause. The fetch is then
    /// repeated on the same connection. It asks for less each time, because Kafka admits only a
    /// whole response, and a smaller one may fit into what the quota has left.
    pub(super) async fn send(
        self,
        admin: &Admin,
        node: i32,
        wanted: &[Wanted<'_>],
    ) -> Result<Answer, Failed> {
        self.send_within(QUOTA_PATIENCE, admin, node, wanted).await
    }

    /// As `send`, but the fetch is repeated only within `patience`.
    pub(super) async fn send_within(
        mut self,
        patience: Duration,
        admin: &Admin,
        node: i32,
        wanted: &[Wanted<'_>],
    ) -> Result<Answer, Failed> {
        let deadline = admin.now().after(patience);
        let mut is_repeated = false;
        loop {
            let response = admin.call(Some(node), &self.request(wanted)).await;
            let response = response.map_err(|error| self.step.failed(error))?;
            let pause = quota_pause(response.throttle_time_ms);
            let answer = self.read(response, wanted)?;

            if !answer.is_withheld(wanted) {
                pause_for_quota(admin, pause).await;
                return Ok(Answer { is_throttled: answer.is_throttled || is_repeated, ..answer });
            }
            if admin.now().after(pause) > deadline {
                return Err(self.step.throttled(pause));
            }

            admin.sleep(pause.max(QUOTA_PAUSE_MIN)).await;
            self.bytes_max = self.bytes_max.div_ceil(2);
            self.bytes_min = self.bytes_min.min(self.bytes_max);
            is_repeated = true;
        }
    }

    fn read(self, response: FetchResponse, wanted: &[Wanted<'_>]) -> Result<Answer, Failed> {
        let is_throttled = match check(response.error_code, None) {
            Ok(()) => response.throttle_time_ms > 0,
            Err(error) if error.is(ErrorCode::ThrottlingQuotaExceeded) => true,
            Err(error) => return Err(self.step.failed(error)),
        };

        let places = || wanted.iter().map(|wanted| wanted.place);
        let names: BTreeMap<TopicId, &Text> =
            places().map(|place| (place.topic_id, &place.topic)).collect();

        let mut collector = Collector::new(self.step, places());
        for topic in response.responses {
            // A response has the ids of its topics or their names, by its version.
            let name = names.get(&topic.topic_id).copied().unwrap_or(&topic.topic);
            for partition in topic.partitions {
                collector.add(name, partition.partition_index, partition.error_code, partition);
            }
        }

        if is_throttled {
            let withheld = self.step.throttled(Duration::ZERO);
            for result in &mut collector.results {
                result.get_or_insert_with(|| Err(withheld.clone()));
            }
        }
        Ok(Answer { results: collector.finish(), is_throttled })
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

impl Answer {
    /// Whether a quota has kept back all records, and the response has no other news.
    fn is_withheld(&self, wanted: &[Wanted<'_>]) -> bool {
        let mut lacks_records = false;
        for (result, wanted) in self.results.iter().zip(wanted) {
            match result {
                Err(failed) if failed.is_throttled() => lacks_records = true,
                Ok(data) if records_of(data).is_empty() => {
                    lacks_records |= self.is_throttled && wanted.offset < data.high_watermark;
                }
                Ok(_) | Err(_) => return false,
            }
        }
        lacks_records
    }
}

fn quota_pause(throttle_time_ms: i32) -> Duration {
    Duration::from_millis(throttle_time_ms.max(0) as u64).min(QUOTA_PAUSE_MAX)
}

/// The broker reads no request of this connection meanwhile, so the next one could time out.
async fn pause_for_quota(admin: &Admin, pause: Duration) {
    if !pause.is_zero() {
        admin.sleep(pause).await;
    }
}

/// Sends the mirror's own call to all leaders, side by side.
pub(super) async fn append(copy: &Admin, appends: &[Append]) -> Results<()> {
    let mut collector = Collector::new(Step::Append, appends.iter().map(|append| &append.place));
    let leaders = std::mem::take(&mut collector.leaders);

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
                for (place, code) in indexes.iter().map(|at| &appends[*at].place).zip(codes) {
                    collector.add(&place.topic, place.index, code, ());
                }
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
    pause_for_quota(copy, quota_pause(reply.throttle_time_ms)).await;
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
    let mut results = producers(copy, places).await;
    for producers in results.iter_mut().flatten() {
        producers.retain(|producer| producer.current_txn_start_offset >= 0);
    }
    results
}

/// The producers that each partition of the copy remembers.
pub(super) async fn producers(copy: &Admin, places: &[&Place]) -> Results<Vec<ProducerState>> {
    let request = |topics: Vec<_>| {
        let topic = |(name, partition_indexes)| TopicRequest { name, partition_indexes };
        DescribeProducersRequest { topics: topics.into_iter().map(topic).collect() }
    };

    let mut results = Vec::new();
    for places in places.chunks(DESCRIBED_PARTITIONS_MAX) {
        let index = |at: usize| places[at].index;
        let described =
            call_leaders((copy, Step::ReadCopy), places, index, request, |response, collector| {
                for topic in response.topics {
                    for found in topic.partitions {
                        let producers = found.active_producers;
                        collector.add(
                            &topic.name,
                            found.partition_index,
                            found.error_code,
                            producers,
                        );
                    }
                }
            });
        results.extend(described.await);
    }
    results
}

/// Deletes the records of the copy before the offset that each partition has in `starts`.
pub(super) async fn delete_records(copy: &Admin, places: &[&Place], starts: &[i64]) -> Results<()> {
    let partition = |at: usize| DeleteRecordsPartition {
        partition_index: places[at].index,
        offset: starts[at],
    };
    let request = |topics: Vec<_>| DeleteRecordsRequest {
        topics: topics
            .into_iter()
            .map(|(name, partitions)| DeleteRecordsTopic { name, partitions })
            .collect(),
        timeout_ms: copy.timeout_ms() / 2,
    };

    let deleted = call_leaders(
        (copy, Step::DeleteRecords),
        places,
        partition,
        request,
        |response, collector| {
            for topic in response.topics {
                for done in topic.partitions {
                    collector.add(&topic.name, done.partition_index, done.error_code, ());
                }
            }
        },
    );
    deleted.await
}

#[cfg(test)]
mod tests {
    use ottla_protocol::messages::fetch_response::FetchableTopicResponse;

    use super::*;

    /// Of a fetch of two partitions at offset 5.
    fn is_withheld(throttle_time_ms: i32, error: ErrorCode, partitions: &[PartitionData]) -> bool {
        let topic_id = TopicId([1; 16]);
        let places = [0, 1].map(|index| Place {
            topic: "orders".into(),
            topic_id,
            index,
            leader: Some(1),
            leader_epoch: 0,
        });
        let wanted = places.each_ref().map(|place| Wanted { place, offset: 5, bytes_max: 1 });
        let topic = FetchableTopicResponse {
            topic_id,
            partitions: partitions.into(),
            ..Default::default()
        };
        let response = FetchResponse {
            throttle_time_ms,
            error_code: error.code(),
            responses: vec![topic],
            ..FetchResponse::default()
        };

        let fetch = Fetch {
            step: Step::ReadSource,
            isolation: Isolation::ReadUncommitted,
            wait: Duration::ZERO,
            bytes_min: 1,
            bytes_max: 1,
        };
        fetch.read(response, &wanted).unwrap().is_withheld(&wanted)
    }

    #[test]
    fn each_form_of_a_throttled_response_without_records_is_known() {
        let partition = |partition_index, high_watermark, error: ErrorCode| PartitionData {
            partition_index,
            high_watermark,
            error_code: error.code(),
            ..PartitionData::default()
        };
        let none = ErrorCode::None;
        let quota = ErrorCode::ThrottlingQuotaExceeded;
        let idle = partition(0, 5, none);
        let behind = [idle.clone(), partition(1, 9, none)];
        let records = Some(Records::Bytes(Bytes::from_static(b"batch")));

        assert!(is_withheld(100, none, &[]));
        assert!(is_withheld(0, quota, &[]));
        assert!(is_withheld(100, none, &behind));
        assert!(is_withheld(0, none, &[idle.clone(), partition(1, -1, quota)]));

        assert!(!is_withheld(0, none, &[]));
        assert!(!is_withheld(0, none, &behind));
        assert!(!is_withheld(100, none, &[idle.clone(), partition(1, 5, none)]));
        assert!(!is_withheld(100, none, &[PartitionData { records, ..idle }]));
        assert!(!is_withheld(100, none, &[partition(0, -1, ErrorCode::NotLeaderOrFollower)]));
    }
}
