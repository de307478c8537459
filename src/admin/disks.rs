//! What brokers have on their disks: their log directories, and the size of each replica.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::types::cold::ColdCollect;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::describe_log_dirs_request::{
    DescribableLogDirTopic, DescribeLogDirsRequest,
};
use ottla_protocol::messages::describe_log_dirs_response::DescribeLogDirsResult;

use super::cluster::{self, Partition, PartitionId, by_topic};
use super::{Admin, Error, check};

#[derive(Default)]
pub struct LogDirs {
    /// By broker.
    pub dirs: BTreeMap<i32, Vec<DescribeLogDirsResult>>,
    /// The bytes of each partition on each broker.
    pub sizes: BTreeMap<PartitionId, BTreeMap<i32, u64>>,
    /// The brokers that gave no description.
    pub errors: BTreeMap<i32, Error>,
}

impl LogDirs {
    /// With the sizes of these partitions, or of all.
    pub async fn describe(
        admin: &Admin,
        brokers: &[i32],
        partitions: Option<&[PartitionId]>,
    ) -> LogDirs {
        let request = DescribeLogDirsRequest { topics: partitions.map(requested_topics) };
        let requests = brokers.iter().map(|&node| (node, request.clone())).collect();

        let mut found = LogDirs::default();
        for (node, response) in admin.call_each::<DescribeLogDirsRequest>(requests).await {
            match response
                .and_then(|response| check(response.error_code, None).map(|()| response.results))
            {
                Ok(dirs) => found.add(node, dirs),
                Err(error) => drop(found.errors.insert(node, error)),
            }
        }
        found
    }

    fn add(&mut self, node: i32, dirs: Vec<DescribeLogDirsResult>) {
        for topic in dirs.iter().flat_map(|dir| &dir.topics) {
            for replica in topic.partitions.iter().filter(|replica| !replica.is_future_key) {
                let id = (topic.name.as_str().to_owned(), replica.partition_index);
                let bytes = replica.partition_size.max(0) as u64;
                self.sizes.entry(id).or_default().insert(node, bytes);
            }
        }
        self.dirs.insert(node, dirs);
    }

    /// Those topics on the disks, and of `more`, that the user may not describe. A list of all topics leaves them out
    /// without a word, and a request by name is refused.
    pub(super) async fn hidden_topics(
        &self,
        admin: &Admin,
        visible: &[Partition],
        more: &[&str],
    ) -> Result<BTreeSet<String>, Error> {
        let mut unlisted: BTreeSet<String> =
            self.sizes.keys().map(|(topic, _)| topic.clone()).cold_collect();
        unlisted.extend(more.iter().map(|&name| name.to_owned()));
        for partition in visible {
            unlisted.remove(&partition.topic);
        }

        let mut topics = cluster::metadata(admin, Some(&Vec::from_iter(unlisted))).await?.topics;
        topics.retain(|topic| topic.error_code == ErrorCode::TopicAuthorizationFailed.code());
        Ok(topics.into_iter().filter_map(|topic| Some(topic.name?.to_string())).cold_collect())
    }

    /// The size of the largest replica.
    pub fn size(&self, id: &PartitionId) -> Option<u64> {
        self.sizes.get(id)?.values().copied().max()
    }

    pub fn is_cordoned(&self, node: i32) -> bool {
        let dirs = self.dirs.get(&node).map_or(&[][..], Vec::as_slice);
        !dirs.is_empty() && dirs.iter().all(|dir| dir.is_cordoned || dir.error_code != 0)
    }
}

/// Fails if `node` has replicas of topics that the user may not describe.
pub async fn check_sees_all(admin: &Admin, node: i32, visible: &[Partition]) -> Result<(), Error> {
    let mut dirs = LogDirs::describe(admin, &[node], None).await;
    if let Some(error) = dirs.errors.remove(&node) {
        return Err(error);
    }

    if !dirs.hidden_topics(admin, visible, &[]).await?.is_empty() {
        let line = format!(
            "broker {node} has topics that the user cannot see: this needs Describe on all topics"
        );
        return Err(Error::NotAllowed(line));
    }
    Ok(())
}

/// The bytes of all replicas in `dir`.
pub fn used_bytes(dir: &DescribeLogDirsResult) -> u64 {
    let replicas = dir.topics.iter().flat_map(|topic| &topic.partitions);
    replicas.map(|replica| replica.partition_size.max(0) as u64).sum()
}

fn requested_topics(partitions: &[PartitionId]) -> Vec<DescribableLogDirTopic> {
    let topics = by_topic(partitions.iter().map(|(topic, index)| (topic.as_str(), *index)));
    topics
        .into_iter()
        .map(|(topic, partitions)| DescribableLogDirTopic { topic, partitions })
        .collect()
}
