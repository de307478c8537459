//! The requests of one share session, and their numbers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::types::TopicIdPartition;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::share_acknowledge_request::{
    AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch, ShareAcknowledgeRequest,
};
use ottla_protocol::messages::share_fetch_request::{
    FetchPartition, FetchTopic, ForgottenTopic, ShareFetchRequest,
};
use ottla_protocol::messages::share_fetch_response::ShareFetchResponse;
use ottla_protocol::wire::Text;

use super::{Acknowledge, GIVE_BACK};
use crate::pool::{Address, ConnectionPool};
use crate::{CallError, check_error_code};

const PURPOSE: &str = "share";
const FETCH_BYTES_MAX: i32 = 16 << 20;
/// The acquire mode with an exact number of records.
const RECORD_LIMIT: i8 = 1;

/// The last offset and the type, by the first offset.
pub(super) type Acknowledgements = BTreeMap<TopicIdPartition, BTreeMap<i64, (i64, i8)>>;

#[derive(Clone, Copy)]
pub(super) struct Demand {
    pub count_max: usize,
    pub wait: Duration,
}

pub(super) struct Requests<E: Env> {
    pool: ConnectionPool<E>,
    address: Address,
    time_limit: Duration,
    group: Text,
    member: Text,
    /// Of the next request. 0 opens a session, and follows a request that failed or was cancelled.
    epoch: i32,
    partitions: BTreeSet<TopicIdPartition>,
}

impl<E: Env> Requests<E> {
    pub fn new(
        pool: ConnectionPool<E>,
        group: Text,
        member: Text,
        time_limit: Duration,
    ) -> Requests<E> {
        Requests {
            pool,
            address: Address::default(),
            time_limit,
            group,
            member,
            epoch: 0,
            partitions: BTreeSet::new(),
        }
    }

    pub async fn fetch(
        &mut self,
        address: Address,
        wanted: BTreeSet<TopicIdPartition>,
        demand: Demand,
    ) -> Result<ShareFetchResponse, CallError> {
        let request = self.fetch_request(&wanted, demand);
        self.partitions = wanted;
        self.address = address;

        let (_, response) =
            self.pool.call(&self.address, PURPOSE, &request, self.time_limit + demand.wait).await?;
        self.on_response(request.share_session_epoch, response.error_code)?;
        Ok(response)
    }

    pub async fn acknowledge(&mut self, mut all: Acknowledgements) -> Result<(), CallError> {
        let mut result = Ok(());
        while !all.is_empty() {
            let request = self.acknowledge_request(&all);
            let (_, response) =
                self.pool.call(&self.address, PURPOSE, &request, self.time_limit).await?;
            self.on_response(request.share_session_epoch, response.error_code)?;

            let mut sent = std::mem::take(&mut all);
            for topic in response.responses {
                for data in topic.partitions {
                    let id = (topic.topic_id, data.partition_index);
                    let mut ranges = sent.remove(&id).unwrap_or_default();
                    if data.error_code == ErrorCode::InvalidRequest.code()
                        && release_instead(&mut ranges)
                    {
                        all.insert(id, ranges);
                    } else {
                        result = result.and(check_error_code(data.error_code));
                    }
                }
            }
        }
        result
    }

    fn fetch_request(
        &mut self,
        wanted: &BTreeSet<TopicIdPartition>,
        demand: Demand,
    ) -> ShareFetchRequest {
        if self.epoch == 0 {
            self.partitions.clear();
        }
        let added = Vec::from_iter(wanted.difference(&self.partitions));
        let topics = added.chunk_by(|a, b| a.0 == b.0).map(|all| {
            let partitions =
                all.iter().map(|it| FetchPartition { partition_index: it.1, ..Default::default() });
            FetchTopic { topic_id: all[0].0, partitions: partitions.collect() }
        });
        let forgotten = self.partitions.difference(wanted);
        let forgotten =
            forgotten.map(|it| ForgottenTopic { topic_id: it.0, partitions: vec![it.1] });
        let max_records = i32::try_from(demand.count_max).unwrap_or(i32::MAX);

        ShareFetchRequest {
            group_id: Some(self.group.clone()),
            member_id: Some(self.member.clone()),
            max_wait_ms: demand.wait.as_nanos().div_ceil(1_000_000) as i32,
            min_bytes: 1,
            max_bytes: FETCH_BYTES_MAX,
            max_records,
            batch_size: max_records,
            share_acquire_mode: RECORD_LIMIT,
            is_renew_ack: false,
            topics: topics.collect(),
            forgotten_topics_data: forgotten.collect(),
            share_session_epoch: std::mem::take(&mut self.epoch),
        }
    }

    fn acknowledge_request(&mut self, all: &Acknowledgements) -> ShareAcknowledgeRequest {
        let unsent = Vec::from_iter(all);
        let is_renewal = |(_, kind): &(i64, i8)| *kind == Acknowledge::Renew as i8;
        let topics = unsent.chunk_by(|a, b| a.0.0 == b.0.0).map(|all| {
            let partitions = all.iter().map(|((_, index), ranges)| AcknowledgePartition {
                partition_index: *index,
                acknowledgement_batches: joined(ranges),
            });
            AcknowledgeTopic { topic_id: all[0].0.0, partitions: partitions.collect() }
        });

        ShareAcknowledgeRequest {
            group_id: Some(self.group.clone()),
            member_id: Some(self.member.clone()),
            share_session_epoch: std::mem::take(&mut self.epoch),
            is_renew_ack: unsent.iter().any(|(_, ranges)| ranges.values().any(is_renewal)),
            topics: topics.collect(),
        }
    }

    fn on_response(&mut self, epoch: i32, error_code: i16) -> Result<(), CallError> {
        check_error_code(error_code)?;
        self.epoch = epoch.checked_add(1).unwrap_or(1);
        Ok(())
    }
}

/// Kafka cannot take records back. Returns whether there were any.
fn release_instead(ranges: &mut BTreeMap<i64, (i64, i8)>) -> bool {
    let mut is_changed = false;
    for (_, kind) in ranges.values_mut().filter(|(_, kind)| *kind == GIVE_BACK) {
        *kind = Acknowledge::Release as i8;
        is_changed = true;
    }
    is_changed
}

fn joined(ranges: &BTreeMap<i64, (i64, i8)>) -> Vec<AcknowledgementBatch> {
    let mut batches = Vec::<AcknowledgementBatch>::new();
    for (&first_offset, &(last_offset, kind)) in ranges {
        match batches.last_mut() {
            Some(it) if it.last_offset == first_offset - 1 && it.acknowledge_types == [kind] => {
                it.last_offset = last_offset;
            }
            _ => {
                let acknowledge_types = vec![kind];
                batches.push(AcknowledgementBatch { first_offset, last_offset, acknowledge_types });
            }
        }
    }
    batches
}
