//! What a member compares with the description of its group.

use std::collections::BTreeSet;

use ottla_base::env::Env;
use ottla_base::types::TopicIdPartition;
use ottla_base::types::cold::ColdCollect;
use ottla_client::{CallError, check_error_code};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::consumer_group_describe_request::ConsumerGroupDescribeRequest;
use ottla_protocol::messages::consumer_group_describe_response::DescribedGroup;
use ottla_sim_invariants::Invariant;

use super::{GROUP, Member, PREFIXES};
use crate::group_member::GroupMember;

/// The type of a member in ConsumerGroupDescribe.
const CLASSIC_MEMBER: i8 = 0;
/// The log may refuse a downgrade, but not so often between commits that it takes.
const SIGHTINGS_MAX: u32 = 3;

impl<E: Env> Member<'_, E> {
    /// `None`: it is no consumer group.
    async fn describe(&mut self) -> Result<Option<DescribedGroup>, CallError> {
        let request =
            ConsumerGroupDescribeRequest { group_ids: vec![GROUP.into()], ..Default::default() };
        let group = self.call(&request).await?.groups.pop().ok_or(CallError::IncompleteResponse)?;
        if group.error_code == ErrorCode::GroupIdNotFound.code() {
            return Ok(None);
        }
        check_error_code(group.error_code).inspect_err(|_| self.coordinator = None)?;
        Ok(Some(group))
    }

    /// Follows a heartbeat and a commit of a classic member.
    pub(super) async fn check_group_type(&mut self) -> Result<(), CallError> {
        let policy = self.workload.plan.options.get("group.consumer.migration.policy");
        let downgrades = policy.is_none_or(|it| it == "bidirectional" || it == "downgrade");
        let wrong = self.describe().await?.filter(|group| {
            let mut types = group.members.iter().map(|member| member.member_type).peekable();
            downgrades && types.peek().is_some() && types.all(|it| it == CLASSIC_MEMBER)
        });
        self.wrong_type_sightings = if wrong.is_some() { self.wrong_type_sightings + 1 } else { 0 };
        if let Some(group) = wrong.filter(|_| self.wrong_type_sightings >= SIGHTINGS_MAX) {
            let evidence =
                format!("{}: a consumer group has only classic members: {group:?}", self.name);
            self.workload.broken(Invariant::GroupTypeFollowsMembers, evidence);
        }
        Ok(())
    }

    /// Whether each partition of each topic that matches the regular expression has an owner.
    pub(super) async fn are_matching_topics_assigned(&mut self) -> Result<bool, CallError> {
        let Some(group) = self.describe().await? else { return Ok(false) };
        let assigned = group.members.iter().flat_map(|it| &it.assignment.topic_partitions);
        let assigned: BTreeSet<TopicIdPartition> = assigned
            .flat_map(|it| it.partitions.iter().map(|&index| (it.topic_id, index)))
            .cold_collect();
        let mut topics = self.client.topics().await?;
        topics.retain(|topic| {
            PREFIXES.iter().any(|prefix| topic.name.starts_with(prefix))
                && !(0..topic.leaders.len() as i32)
                    .all(|index| assigned.contains(&(topic.id, index)))
        });
        if let Some(topic) = topics.first() {
            self.workload.note(self.name, format!("waits for an owner of {}", topic.name));
        }
        Ok(topics.is_empty())
    }
}
