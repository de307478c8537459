//! DescribeLogDirs (key 35), versions 1 to 5: the size of each partition, and the free space. A replica that
//! moves is also in the directory that it moves to, with how far its copy is behind.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::describe_log_dirs_request::DescribeLogDirsRequest;
use ottla_protocol::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResponse, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use ottla_protocol::wire::Text;
use ottla_storage::directory::LogDirectory;
use ottla_storage::partition::Partition;
use ottla_storage::replicas::relocate::LogMove;

use crate::Broker;
use crate::api::RequestContext;

pub async fn handle(
    ctx: RequestContext,
    request: DescribeLogDirsRequest,
) -> DescribeLogDirsResponse {
    let requested = Requested::of(&request);
    let mut results = Vec::new();
    for directory in ctx.broker.directories() {
        let arriving = ctx.broker.storage().moves_to(directory);
        let partitions = requested.partitions_in(&ctx.broker, directory);
        let result = describe(directory, partitions, &arriving, &requested).await;
        let is_cordoned = directory.is_cordoned(&ctx.broker.settings().config);
        results.push(DescribeLogDirsResult { is_cordoned, ..result });
    }
    DescribeLogDirsResponse { results, ..DescribeLogDirsResponse::default() }
}

async fn describe(
    directory: &LogDirectory,
    partitions: Vec<Arc<Partition>>,
    arriving: &[Arc<LogMove>],
    requested: &Requested<'_>,
) -> DescribeLogDirsResult {
    let log_dir = Text::from(directory.files.path().display().to_string());
    if directory.flusher.offline().is_some() || directory.condition().is_blocked() {
        let error_code = ErrorCode::KafkaStorageError.code();
        return DescribeLogDirsResult { error_code, log_dir, ..Default::default() };
    }
    let mut topics: BTreeMap<&str, Vec<DescribeLogDirsPartition>> = BTreeMap::new();
    for partition in &partitions {
        let described = DescribeLogDirsPartition {
            partition_index: partition.index,
            partition_size: partition.size_bytes().await.map_or(-1, |bytes| bytes as i64),
            ..DescribeLogDirsPartition::default()
        };
        topics.entry(&partition.topic).or_default().push(described);
    }
    for moving in arriving.iter().filter(|moving| requested.contains(&moving.partition)) {
        topics.entry(&moving.partition.topic).or_default().push(DescribeLogDirsPartition {
            partition_index: moving.partition.index,
            partition_size: moving.copied_bytes() as i64,
            offset_lag: moving.lag(),
            is_future_key: true,
        });
    }
    let topics = topics
        .into_iter()
        .map(|(name, partitions)| DescribeLogDirsTopic { name: Text::new(name), partitions });
    let space = directory.files.space();
    let (total_bytes, usable_bytes) = match space {
        Ok(space) => (space.total_bytes as i64, space.usable_bytes as i64),
        Err(_) => (-1, -1),
    };
    DescribeLogDirsResult {
        log_dir,
        topics: topics.collect(),
        total_bytes,
        usable_bytes,
        ..DescribeLogDirsResult::default()
    }
}

/// A null list asks for all partitions. Unknown topics are left out of the response.
struct Requested<'a>(Option<BTreeMap<&'a str, BTreeSet<i32>>>);

impl Requested<'_> {
    fn of(request: &DescribeLogDirsRequest) -> Requested<'_> {
        Requested(request.topics.as_ref().map(|topics| {
            let mut indexes = BTreeMap::<&str, BTreeSet<i32>>::new();
            for topic in topics {
                indexes.entry(&topic.topic).or_default().extend(&topic.partitions);
            }
            indexes
        }))
    }

    fn partitions_in(&self, broker: &Broker, directory: &Arc<LogDirectory>) -> Vec<Arc<Partition>> {
        let Some(topics) = &self.0 else { return broker.partitions_in(directory) };

        let image = broker.image();
        let mut found = Vec::new();
        for (name, indexes) in topics {
            let Some(topic) = image.topic(name) else { continue };
            let hosted = indexes
                .iter()
                .filter_map(|&index| broker.storage().partitions.hosted((topic.id, index)));
            let here = hosted.filter(|hosted| Arc::ptr_eq(&hosted.directory, directory));
            found.extend(here.map(|hosted| hosted.partition));
        }
        found
    }

    fn contains(&self, partition: &Partition) -> bool {
        let Some(topics) = &self.0 else { return true };
        topics.get(&*partition.topic).is_some_and(|indexes| indexes.contains(&partition.index))
    }
}
