//! DeleteRecords (key 21), versions 0 to 2: raise the start of partitions we lead.
//!
//! The response waits until the new starts are durable on all replicas that are alive, so that deleted records
//! do not come back after a crash. One checkpoint for each directory is enough for all partitions.

use std::sync::Arc;
use std::time::Duration;

use ottla_base::env::clock::Clock;
use ottla_base::env::{Env, probe};
use ottla_base::types::{Instant, Offset};
use ottla_metadata::authorizer::Access;
use ottla_metadata::image::MetadataImage;
use ottla_metadata::topic::Topic;
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use ottla_protocol::messages::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsResponse, DeleteRecordsTopicResult,
};
use ottla_protocol::wire::Text;
use ottla_security::acl::Operation;
use ottla_storage::partition::Partition;
use ottla_storage::partition::maintenance::HIGH_WATERMARK;

use crate::api::RequestContext;
use crate::api::error::versions;
use crate::to_code::ToCode;

const UNKNOWN: i64 = -1;

pub async fn handle(
    ctx: RequestContext,
    request: DeleteRecordsRequest,
    access: Access,
) -> DeleteRecordsResponse {
    let image = ctx.broker.image();
    let begin_topic = |topic: &DeleteRecordsTopic| {
        let allowed = access.check_topic(Operation::Delete, &topic.name);
        let begin =
            |requested| allowed.and_then(|()| start_deletion(&ctx, &image, &topic.name, requested));
        topic.partitions.iter().map(begin).collect::<Vec<_>>()
    };
    let begun: Vec<_> = request.topics.iter().map(begin_topic).collect();
    let partitions = begun.iter().flatten().flatten().map(|(partition, _)| partition.clone());
    ctx.broker.storage().make_log_starts_durable(&partitions.collect::<Vec<_>>()).await;
    let clock = ctx.broker.env().clock();
    let deadline = clock.now().after(Duration::from_millis(request.timeout_ms.max(0) as u64));

    let mut topics = Vec::with_capacity(request.topics.len());
    for (topic, begun) in request.topics.iter().zip(begun) {
        let mut partitions = Vec::with_capacity(begun.len());
        for (requested, begun) in topic.partitions.iter().zip(begun) {
            let ended = match begun {
                Ok((partition, start)) => {
                    end_deletion(&ctx, &partition, (requested.offset, start), deadline).await
                }
                Err(error) => Err(error),
            };
            let (low_watermark, error) = match ended {
                Ok(start) => (start.0, ErrorCode::None),
                Err(error) => (UNKNOWN, error),
            };
            partitions.push(DeleteRecordsPartitionResult {
                partition_index: requested.partition_index,
                low_watermark,
                error_code: versions::for_version(ApiKey::DeleteRecords, ctx.version, error).code(),
            });
        }
        topics.push(DeleteRecordsTopicResult { name: Text::new(&topic.name), partitions });
    }
    DeleteRecordsResponse { topics, ..DeleteRecordsResponse::default() }
}

/// Begins the deletion. Returns the partition, and the offset at which its log will start.
fn start_deletion(
    ctx: &RequestContext,
    image: &MetadataImage,
    topic: &str,
    requested: &DeleteRecordsPartition,
) -> Result<(Arc<Partition>, Offset), ErrorCode> {
    let topic = image.topic(topic).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    if Topic::is_internal(&topic.name) {
        return Err(ErrorCode::InvalidTopicException);
    }
    let partition = ctx.partition(topic, requested.partition_index)?;
    let start = partition.delete_records(requested.offset).map_err(|error| error.to_code())?;
    Ok((partition, start))
}

/// Waits until all replicas have deleted the records. Returns the lowest start offset of them.
async fn end_deletion(
    ctx: &RequestContext,
    partition: &Arc<Partition>,
    (requested, start): (i64, Offset),
    deadline: Instant,
) -> Result<Offset, ErrorCode> {
    let clock = ctx.broker.env().clock();
    let limit = deadline.since(clock.now());
    let deleting = async {
        let tiering = ctx.broker.tiering();
        let mut in_store = Offset(i64::MAX);
        if tiering.has_records(partition) {
            let to = if requested == HIGH_WATERMARK { start } else { Offset(requested) };
            in_store =
                tiering.delete_records(partition, to).await.map_err(|error| error.to_code())?;
        }

        check_deleted(partition, start)?;
        let on_disks = partition.wait_for_low_watermark(start).await;
        let on_disks = on_disks.map_err(|error| error.to_code())?;

        // Only a response without an error promises that the records stay deleted.
        ctx.broker.env().probe(|| probe::Event::RecordsDeleted {
            topic: partition.topic_id,
            partition: partition.index,
            start,
        });
        Ok(on_disks.min(in_store))
    };
    clock.timeout(limit, deleting).await.map_err(|_| ErrorCode::RequestTimedOut)?
}

/// Checks that the log starts at the requested offset or later.
fn check_deleted(partition: &Partition, start: Offset) -> Result<(), ErrorCode> {
    if partition.log_start() < start {
        // The partition was deleted meanwhile, or its directory failed or is full.
        let unavailable = partition.unavailable();
        return Err(unavailable.as_ref().map_or(ErrorCode::KafkaStorageError, ToCode::to_code));
    }
    Ok(())
}
