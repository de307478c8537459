//! Reads, sets and deletes how far groups have come: committed offsets, and the start offsets of share groups.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::group::share_offsets::{alter_request, describe_request, read_offsets};
use ottla_protocol::messages::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use ottla_protocol::messages::offset_delete_request::{
    OffsetDeleteRequest, OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use ottla_protocol::messages::offset_fetch_request::{OffsetFetchRequest, OffsetFetchRequestGroup};
use ottla_protocol::messages::offset_fetch_response::OffsetFetchResponseGroup;
use ottla_protocol::wire::Text;

use super::description::Group;
use super::{COORDINATORS, Kind};
use crate::cluster::{PartitionId, by_topic};
use crate::offsets::Offsets;
use crate::{Admin, Error, check, only};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// `None` for a start offset that is not chosen yet, or that no broker could say.
    pub offset: Option<i64>,
    pub leader_epoch: Option<i32>,
    /// The records that a share group has not finished.
    pub share_lag: Option<i64>,
}

pub type GroupProgress = BTreeMap<PartitionId, Progress>;

/// The same with the name of each topic once, for many groups. The partitions are in any order.
pub(super) type ByTopic = BTreeMap<Text, Vec<(i32, Progress)>>;

pub async fn of_group(admin: &Admin, group: &Group) -> Result<GroupProgress, Error> {
    let mut all = GroupProgress::new();
    for (topic, partitions) in read(admin, group).await? {
        all.extend(
            partitions.into_iter().map(|(index, progress)| ((topic.to_string(), index), progress)),
        );
    }
    Ok(all)
}

pub(super) async fn read(admin: &Admin, group: &Group) -> Result<ByTopic, Error> {
    let read = admin.retry(|| async {
        let coordinator = COORDINATORS.find(admin, &group.name).await?;
        let names = vec![Text::new(&group.name)];
        only(read_at(admin, coordinator, group.kind, names).await?.into_values())
    });
    read.await
}

/// For groups of one coordinator and type. It fails if one of them has an error.
pub(super) async fn read_at(
    admin: &Admin,
    coordinator: i32,
    kind: Kind,
    names: Vec<Text>,
) -> Result<BTreeMap<Text, ByTopic>, Error> {
    let mut found = BTreeMap::new();
    if kind == Kind::Share {
        for group in admin.call(Some(coordinator), &describe_request(names)).await?.groups {
            let mut topics = ByTopic::new();
            for ((topic, index), share) in read_offsets(&group)? {
                let progress = Progress {
                    offset: share.start_offset,
                    leader_epoch: None,
                    share_lag: share.lag,
                };
                topics.entry(topic).or_default().push((index, progress));
            }
            found.insert(group.group_id, topics);
        }
        return Ok(found);
    }

    let group = |group_id| OffsetFetchRequestGroup { group_id, topics: None, ..Default::default() };
    let request =
        OffsetFetchRequest { groups: names.into_iter().map(group).collect(), ..Default::default() };
    for group in admin.call(Some(coordinator), &request).await?.groups {
        found.insert(group.group_id.clone(), read_commits(group)?);
    }
    Ok(found)
}

fn read_commits(group: OffsetFetchResponseGroup) -> Result<ByTopic, Error> {
    check(group.error_code, None)?;

    let mut topics = ByTopic::new();
    for topic in group.topics {
        let commits = topics.entry(topic.name).or_default();
        commits.reserve(topic.partitions.len());
        for partition in topic.partitions {
            check(partition.error_code, None)?;
            if partition.committed_offset >= 0 {
                let offset = Some(partition.committed_offset);
                let leader_epoch =
                    Some(partition.committed_leader_epoch).filter(|epoch| *epoch >= 0);
                commits.push((
                    partition.partition_index,
                    Progress { offset, leader_epoch, share_lag: None },
                ));
            }
        }
    }
    topics.retain(|_, commits| !commits.is_empty());
    Ok(topics)
}

/// In one request. The coordinator refuses it while the group has members, and creates a group that does not exist.
pub async fn set(admin: &Admin, group: &Group, offsets: &Offsets) -> Result<(), Error> {
    let name = &group.name;
    if group.kind == Kind::Share {
        let request = alter_request(
            name,
            offsets.iter().map(|((topic, index), to)| (topic.as_str(), *index, *to)),
        );
        let altered = COORDINATORS.submit(admin, name, &request, |response| {
            check(response.error_code, None)?;
            let mut partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
            partitions.try_for_each(|partition| check(partition.error_code, None))
        });
        return altered.await;
    }

    let partition = |partition_index, committed_offset| OffsetCommitRequestPartition {
        partition_index,
        committed_offset,
        committed_metadata: Some(Text::default()),
        ..Default::default()
    };
    let topics = by_topic(
        offsets.iter().map(|((topic, index), to)| (topic.as_str(), partition(*index, *to))),
    );
    let topics = topics.into_iter().map(|(name, partitions)| OffsetCommitRequestTopic {
        name,
        partitions,
        ..Default::default()
    });
    let request = OffsetCommitRequest {
        group_id: Text::new(name),
        topics: topics.collect(),
        ..Default::default()
    };

    let committed = COORDINATORS.submit(admin, name, &request, |response| {
        let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        partitions.try_for_each(|partition| check(partition.error_code, None))
    });
    committed.await
}

/// Deletes committed offsets, and returns the partitions that the coordinator has refused.
pub async fn delete(
    admin: &Admin,
    group: &str,
    ids: &BTreeSet<PartitionId>,
) -> Result<BTreeMap<PartitionId, Error>, Error> {
    let partition = |partition_index| OffsetDeleteRequestPartition { partition_index };
    let topics = by_topic(ids.iter().map(|(topic, index)| (topic.as_str(), partition(*index))));
    let topics =
        topics.into_iter().map(|(name, partitions)| OffsetDeleteRequestTopic { name, partitions });
    let request = OffsetDeleteRequest { group_id: Text::new(group), topics: topics.collect() };

    let deleted = COORDINATORS.submit(admin, group, &request, |response| {
        check(response.error_code, None).map(|()| response.topics)
    });
    let mut refused = BTreeMap::new();
    for topic in deleted.await? {
        for partition in topic.partitions {
            if let Err(error) = check(partition.error_code, None) {
                refused.insert((topic.name.to_string(), partition.partition_index), error);
            }
        }
    }
    Ok(refused)
}
