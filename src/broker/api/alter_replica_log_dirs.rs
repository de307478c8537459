//! AlterReplicaLogDirs (key 34), versions 1 to 2: moves replicas to other log directories of this broker.
//!
//! The response comes at once. DescribeLogDirs shows the copies until they have taken the place of the logs.

use std::collections::BTreeMap;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::alter_replica_log_dirs_request::AlterReplicaLogDirsRequest;
use ottla_protocol::messages::alter_replica_log_dirs_response::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult, AlterReplicaLogDirsResponse,
};
use ottla_protocol::wire::Text;
use ottla_storage::replicas::NotHosted;

use crate::api::RequestContext;
use crate::to_code::ToCode;

pub async fn handle(
    ctx: RequestContext,
    request: AlterReplicaLogDirsRequest,
) -> AlterReplicaLogDirsResponse {
    respond(&request, |path, topic, index| move_replica(&ctx, path, topic, index))
}

pub(super) fn respond(
    request: &AlterReplicaLogDirsRequest,
    move_replica: impl Fn(&str, &str, i32) -> Result<(), ErrorCode>,
) -> AlterReplicaLogDirsResponse {
    let mut results: BTreeMap<Text, Vec<AlterReplicaLogDirPartitionResult>> = BTreeMap::new();
    for dir in &request.dirs {
        for topic in &dir.topics {
            for &partition_index in &topic.partitions {
                let moved = move_replica(&dir.path, &topic.name, partition_index);
                let error_code = moved.err().unwrap_or(ErrorCode::None).code();
                let result = AlterReplicaLogDirPartitionResult { partition_index, error_code };
                results.entry(topic.name.clone()).or_default().push(result);
            }
        }
    }
    let results = results
        .into_iter()
        .map(|(topic_name, partitions)| AlterReplicaLogDirTopicResult { topic_name, partitions });
    AlterReplicaLogDirsResponse { results: results.collect(), ..Default::default() }
}

fn move_replica(
    ctx: &RequestContext,
    path: &str,
    topic: &str,
    index: i32,
) -> Result<(), ErrorCode> {
    let mut directories = ctx.broker.directories().iter();
    let directory = directories.find(|it| it.files.path().as_os_str() == path);
    let directory = directory.ok_or(ErrorCode::LogDirNotFound)?;
    if directory.flusher.offline().is_some() {
        return Err(ErrorCode::KafkaStorageError);
    }
    if directory.is_cordoned(&ctx.broker.settings().config) {
        return Err(ErrorCode::InvalidReplicaAssignment);
    }
    let image = ctx.broker.image();
    let topic = image.topic(topic).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    let partition = ctx.broker.partition(topic, index).map_err(|error| match error {
        NotHosted::Elsewhere => ErrorCode::ReplicaNotAvailable,
        error => error.to_code(),
    })?;
    if partition.unavailable().is_some() {
        return Err(ErrorCode::KafkaStorageError);
    }
    ctx.broker.storage().move_log(&partition, directory);
    Ok(())
}
