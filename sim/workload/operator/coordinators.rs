//! The commands that change groups.

use std::collections::BTreeSet;

use ottla_admin::cluster::PartitionId;
use ottla_admin::coordinators::Coordinators;
use ottla_admin::groups::description::{self, Group};
use ottla_admin::groups::{self, Kind, progress, reset};
use ottla_admin::{Error, check, only};
use ottla_base::types::Offset;
use ottla_client::offsets::Position;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::consumer_group_heartbeat_request::ConsumerGroupHeartbeatRequest;
use ottla_protocol::wire::Text;

use super::{Case, Proof, TIMEOUT_MS, TOPIC};

/// A group begins with this offset, which the topic never reaches.
const FAR_OFFSET: i64 = 1_000_000;

impl Case {
    pub(super) async fn reset_offsets(&self) -> Result<Proof, Error> {
        self.create_group().await?;

        let group = reset::group_or_new(&self.admin, &self.name, Kind::Classic).await?;
        let ids = BTreeSet::from([partition_id()]);
        let plan = reset::plan(&self.admin, &group, Some(ids), Position::At(Offset(0))).await?;
        reset::execute(&self.admin, &group, &plan).await?;

        // Retention may have raised the start of the log.
        Ok(Proof::Asked(|case| {
            Box::pin(async { Ok(case.offset().await?.is_some_and(|offset| offset < FAR_OFFSET)) })
        }))
    }

    pub(super) async fn delete_offsets(&self) -> Result<Proof, Error> {
        self.create_group().await?;

        let refused = progress::delete(&self.admin, &self.name, &[partition_id()].into()).await?;
        refused.into_values().try_for_each(Err)?;
        Ok(Proof::Asked(|case| Box::pin(async { Ok(case.offset().await?.is_none()) })))
    }

    pub(super) async fn delete_group(&self) -> Result<Proof, Error> {
        self.create_group().await?;

        groups::delete(&self.admin, &self.name).await?;
        Ok(Proof::Asked(|case| Box::pin(async { Ok(case.member_count().await?.is_none()) })))
    }

    pub(super) async fn remove_member(&self) -> Result<Proof, Error> {
        let join = ConsumerGroupHeartbeatRequest {
            group_id: Text::new(&self.name),
            member_id: Text::new(&self.name),
            rebalance_timeout_ms: TIMEOUT_MS,
            subscribed_topic_names: Some(vec![TOPIC.into()]),
            topic_partitions: Some(vec![]),
            ..ConsumerGroupHeartbeatRequest::default()
        };
        Coordinators::Groups
            .submit(&self.set_up, &self.name, &join, |joined| check(joined.error_code, None))
            .await?;

        let group = description::describe(&self.admin, &self.name).await?;
        groups::remove_member(&self.admin, &group, only(&group.members)?).await?;
        Ok(Proof::Asked(|case| {
            Box::pin(async { Ok(case.member_count().await?.unwrap_or(0) == 0) })
        }))
    }

    fn group(&self) -> Group {
        Group { name: self.name.clone(), ..Group::default() }
    }

    async fn create_group(&self) -> Result<(), Error> {
        progress::set(&self.set_up, &self.group(), &[(partition_id(), FAR_OFFSET)].into()).await
    }

    async fn offset(&self) -> Result<Option<i64>, Error> {
        let offsets = progress::of_group(&self.admin, &self.group()).await?;
        Ok(offsets.get(&partition_id()).and_then(|progress| progress.offset))
    }

    /// `None` if the group does not exist.
    async fn member_count(&self) -> Result<Option<usize>, Error> {
        match description::describe(&self.admin, &self.name).await {
            Err(error) if error.is(ErrorCode::GroupIdNotFound) => Ok(None),
            group => Ok(Some(group?.members.len())),
        }
    }
}

fn partition_id() -> PartitionId {
    (TOPIC.to_owned(), 0)
}
