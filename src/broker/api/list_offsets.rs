//! ListOffsets (key 2), versions 1 to 11: the offset at a place or a time in a partition.
//!
//!    2  read_committed: nothing at or past the last stable offset
//!    4  leader epochs
//!    7  -3, the record with the largest timestamp
//!    8  -4, the earliest record on this broker
//!    9  -5, the latest in tiered storage
//!   11  -6, the earliest to go there
//!
//! When nothing is found there is no error: offset and timestamp are -1.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_admin::groups::lag::beginnings::Reader;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::client_key::ClientKey;
use ottla_base::types::{Instant, LeaderEpoch};
use ottla_metadata::authorizer::Access;
use ottla_metadata::image::MetadataImage;
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsRequest};
use ottla_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsResponse, ListOffsetsTopicResponse,
};
use ottla_protocol::wire::Text;
use ottla_security::acl::Operation;
use ottla_storage::partition::list_offsets::{ListOffsetsParams, ListedOffset};

use crate::api::RequestContext;
use crate::api::error::versions;
use crate::to_code::ToCode;

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;
const EARLIEST_PENDING_UPLOAD: i64 = -6;
const EPOCHS_SINCE: i16 = 4;
const READ_COMMITTED: i8 = 1;
const CONSUMER_REPLICA_ID: i32 = -1;
/// Sent by tools that compare replicas. Followers answer them, too.
const DEBUGGING_REPLICA_ID: i32 = -2;
/// A request for more partitions is that of a monitor, and would displace what consumers were told.
const REMEMBERED_PARTITIONS_MAX: usize = 1000;

pub async fn handle(
    ctx: RequestContext,
    request: ListOffsetsRequest,
    access: Access,
) -> ListOffsetsResponse {
    let image = ctx.broker.image();
    let deadline = match request.timeout_ms {
        ..=0 => ctx.broker.tiering().search_deadline(),
        ms => ctx.broker.env().clock().now().after(Duration::from_millis(ms as u64)),
    };
    let twice = duplicates(&request);
    let mut topics = Vec::with_capacity(request.topics.len());
    let mut answered = BTreeSet::new();
    for topic in &request.topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        let allowed = access.check_topic(Operation::Describe, &topic.name);
        for requested in &topic.partitions {
            let id = (&*topic.name, requested.partition_index);
            let is_duplicate = twice.contains(&id);
            if is_duplicate && !answered.insert(id) {
                continue;
            }
            let found = if let Err(code) = allowed {
                Err(code)
            } else if is_duplicate {
                Err(ErrorCode::InvalidRequest)
            } else {
                let params = ListOffsetsParams {
                    current_epoch: LeaderEpoch(requested.current_leader_epoch),
                    leader_only: request.replica_id != DEBUGGING_REPLICA_ID,
                    from_consumer: request.replica_id == CONSUMER_REPLICA_ID,
                    read_committed: request.isolation_level == READ_COMMITTED,
                };
                find(&ctx, &image, &topic.name, requested, params, deadline).await
            };
            partitions.push(answer(ctx.version, requested.partition_index, found));
        }
        if !partitions.is_empty() {
            topics.push(ListOffsetsTopicResponse { name: Text::new(&topic.name), partitions });
        }
    }

    if request.replica_id == CONSUMER_REPLICA_ID {
        remember_beginnings(&ctx, &image, &topics);
    }
    ListOffsetsResponse { topics, ..ListOffsetsResponse::default() }
}

fn remember_beginnings(
    ctx: &RequestContext,
    image: &MetadataImage,
    topics: &[ListOffsetsTopicResponse],
) {
    if topics.iter().map(|topic| topic.partitions.len()).sum::<usize>() > REMEMBERED_PARTITIONS_MAX
    {
        return;
    }
    let client = ClientKey::new(
        &ctx.client.peer.ip().to_string(),
        ctx.client_id.as_deref().unwrap_or_default(),
    );
    let now = ctx.broker.env().clock().now();

    let mut beginnings = ctx.broker.beginnings();
    for topic in topics {
        let Some(known) = image.topic(&topic.name) else { continue };
        for listed in topic.partitions.iter().filter(|listed| listed.offset >= 0) {
            let partition = (known.id, listed.partition_index);
            beginnings.on_listed(Reader { client, partition }, listed.offset, now);
        }
    }
}

fn answer(
    version: i16,
    partition_index: i32,
    found: Result<Option<ListedOffset>, ErrorCode>,
) -> ListOffsetsPartitionResponse {
    let none = ListOffsetsPartitionResponse { partition_index, ..Default::default() };
    match found {
        Ok(None) => none,
        Ok(Some(found)) => ListOffsetsPartitionResponse {
            timestamp: found.timestamp_ms,
            offset: found.offset.0,
            leader_epoch: match found.leader_epoch {
                Some(epoch) if version >= EPOCHS_SINCE => epoch.0,
                _ => -1,
            },
            ..none
        },
        Err(error) => ListOffsetsPartitionResponse { error_code: error.code(), ..none },
    }
}

async fn find(
    ctx: &RequestContext,
    image: &MetadataImage,
    topic: &str,
    requested: &ListOffsetsPartition,
    params: ListOffsetsParams,
    deadline: Instant,
) -> Result<Option<ListedOffset>, ErrorCode> {
    if requested.timestamp < 0 && ctx.version < place_version_min(requested.timestamp) {
        return Err(ErrorCode::UnsupportedVersion);
    }
    let topic = image.topic(topic).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    let partition = ctx.partition(topic, requested.partition_index)?;
    let tiering = ctx.broker.tiering();
    let found = match requested.timestamp {
        LATEST => partition.latest_offset(params).map(Some),
        EARLIEST => tiering.earliest_offset(&partition, params).await.map(Some),
        EARLIEST_LOCAL => partition.earliest_offset(params).map(Some),
        LATEST_TIERED => tiering.tiered_offsets(&partition, params).await.map(|[last, _]| last),
        EARLIEST_PENDING_UPLOAD => {
            tiering.tiered_offsets(&partition, params).await.map(|[_, next]| next)
        }
        MAX_TIMESTAMP => tiering.offset_by_time(&partition, None, params, deadline).await,
        time_ms => tiering.offset_by_time(&partition, Some(time_ms), params, deadline).await,
    };
    found.map_err(|it| versions::for_version(ApiKey::ListOffsets, ctx.version, it.to_code()))
}

/// The first version that knows this special timestamp.
fn place_version_min(place: i64) -> i16 {
    match place {
        LATEST | EARLIEST => 0,
        MAX_TIMESTAMP => 7,
        EARLIEST_LOCAL => 8,
        LATEST_TIERED => 9,
        EARLIEST_PENDING_UPLOAD => 11,
        _ => i16::MAX,
    }
}

fn duplicates(request: &ListOffsetsRequest) -> BTreeSet<(&str, i32)> {
    let mut seen = BTreeMap::<&str, BTreeSet<i32>>::new();
    let mut twice = BTreeSet::new();
    for topic in &request.topics {
        let indexes = seen.entry(&topic.name).or_default();
        for partition in &topic.partitions {
            if !indexes.insert(partition.partition_index) {
                twice.insert((&*topic.name, partition.partition_index));
            }
        }
    }
    twice
}
