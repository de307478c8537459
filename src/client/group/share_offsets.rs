//! Reads and resets the start offsets of a share group.

use std::collections::BTreeMap;

use ottla_base::env::Env;
use ottla_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsRequestPartition,
    AlterShareGroupOffsetsRequestTopic,
};
use ottla_protocol::messages::describe_share_group_offsets_request::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup,
};
use ottla_protocol::messages::describe_share_group_offsets_response::DescribeShareGroupOffsetsResponseGroup;
use ottla_protocol::wire::Text;

use crate::offsets::PartitionOffsets;
use crate::{CallError, Client, Topic, check_error_code};

/// How far a share group has come in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShareProgress {
    /// The first record that is not done. `None` until a member has fetched, or if no broker could say.
    pub start_offset: Option<i64>,
    /// How many records are not done.
    pub lag: Option<i64>,
}

/// By topic and partition.
pub type ShareOffsets = BTreeMap<(Text, i32), ShareProgress>;

impl<E: Env> Client<E> {
    /// All partitions that the share group has state for.
    pub async fn share_offsets(&mut self, group: &str) -> Result<ShareOffsets, CallError> {
        let node = self.coordinator(group).await?;
        let response = self.call(Some(node), &describe_request([Text::new(group)])).await?;
        read_offsets(response.groups.first().ok_or(CallError::IncompleteResponse)?)
    }

    /// The group must have no members. It is created if it does not exist.
    pub async fn reset_share_offsets(
        &mut self,
        group: &str,
        offsets: &[(Topic, PartitionOffsets)],
    ) -> Result<(), CallError> {
        let node = self.coordinator(group).await?;
        let offsets = offsets.iter().flat_map(|(topic, it)| {
            it.iter().map(|(&index, to)| (&*topic.name, index as i32, to.0))
        });
        let request = alter_request(group, offsets);
        let response = self.call(Some(node), &request).await?;
        check_error_code(response.error_code)?;
        response
            .responses
            .iter()
            .flat_map(|it| &it.partitions)
            .try_for_each(|it| check_error_code(it.error_code))
    }
}

pub fn describe_request(
    groups: impl IntoIterator<Item = Text>,
) -> DescribeShareGroupOffsetsRequest {
    let group = |group_id| DescribeShareGroupOffsetsRequestGroup { group_id, topics: None };
    DescribeShareGroupOffsetsRequest { groups: groups.into_iter().map(group).collect() }
}

pub fn read_offsets(
    group: &DescribeShareGroupOffsetsResponseGroup,
) -> Result<ShareOffsets, CallError> {
    check_error_code(group.error_code)?;
    let mut offsets = ShareOffsets::new();
    for topic in &group.topics {
        for it in &topic.partitions {
            let [start_offset, lag] =
                [it.start_offset, it.lag].map(|n| (n >= 0 && it.error_code == 0).then_some(n));
            offsets.insert(
                (topic.topic_name.clone(), it.partition_index),
                ShareProgress { start_offset, lag },
            );
        }
    }
    Ok(offsets)
}

pub fn alter_request<'a>(
    group: &str,
    offsets: impl Iterator<Item = (&'a str, i32, i64)>,
) -> AlterShareGroupOffsetsRequest {
    let mut topics = BTreeMap::<&str, Vec<_>>::new();
    for (topic, partition_index, start_offset) in offsets {
        topics
            .entry(topic)
            .or_default()
            .push(AlterShareGroupOffsetsRequestPartition { partition_index, start_offset });
    }
    let topic = |(name, partitions)| AlterShareGroupOffsetsRequestTopic {
        topic_name: Text::new(name),
        partitions,
    };
    AlterShareGroupOffsetsRequest {
        group_id: Text::new(group),
        topics: topics.into_iter().map(topic).collect(),
    }
}
