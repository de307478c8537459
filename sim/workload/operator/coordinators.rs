//! The commands that change groups and transactions.

use std::collections::BTreeSet;

use ottla::admin::cluster::{self, Partition, PartitionId};
use ottla::admin::coordinators::Coordinators;
use ottla::admin::groups::description::{self, Group};
use ottla::admin::groups::{self, Kind, progress, reset};
use ottla::admin::transactions::{self, hanging};
use ottla::admin::{Error, check, only};
use ottla::client::offsets::Position;
use ottla::protocol::error::ErrorCode;
use ottla::protocol::messages::consumer_group_heartbeat_request::ConsumerGroupHeartbeatRequest;
use ottla::protocol::messages::init_producer_id_request::InitProducerIdRequest;
use ottla::protocol::messages::produce_request::{
    PartitionProduceData, ProduceRequest, TopicProduceData,
};
use ottla::protocol::records::build::{BatchBuilder, BatchOptions, NewRecord, Producer};
use ottla::protocol::wire::Text;
use ottla::types::{Offset, ProducerId};

use super::{Case, Proof, TOPIC};

/// A group begins with this offset, which the topic never reaches.
const FAR_OFFSET: i64 = 1_000_000;
const TIMEOUT_MS: i32 = 10_000;

/// The first record of a transaction.
struct Written {
    partition: Partition,
    offset: i64,
}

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

    pub(super) async fn abort_transaction(&self) -> Result<Proof, Error> {
        self.begin_transaction().await?;

        let open = transactions::describe(&self.admin, &self.name).await?;
        transactions::abort(&self.admin, &open).await?;
        Ok(Proof::Asked(|case| Box::pin(case.is_aborted())))
    }

    /// The coordinator knows this transaction, so the right result is a refusal.
    pub(super) async fn abort_hanging(&self) -> Result<Proof, Error> {
        let Written { partition, offset } = self.begin_transaction().await?;

        match hanging::at(&self.admin, &partition, offset).await {
            Err(Error::Conflict(_)) => Ok(Proof::Verdict { is_right: true }),
            found => {
                hanging::Hanging::abort(&found?, &self.admin).await?;
                Ok(Proof::Verdict { is_right: false })
            }
        }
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

    async fn is_aborted(&self) -> Result<bool, Error> {
        match transactions::describe(&self.admin, &self.name).await {
            // A clock that jumps lets the id expire.
            Err(error) if error.is(ErrorCode::TransactionalIdNotFound) => Ok(true),
            described => Ok(matches!(described?.state.as_str(), "Empty" | "CompleteAbort")),
        }
    }

    async fn begin_transaction(&self) -> Result<Written, Error> {
        let admin = &self.set_up;
        let transactional_id = Some(Text::new(&self.name));
        let init = InitProducerIdRequest {
            transactional_id: transactional_id.clone(),
            transaction_timeout_ms: TIMEOUT_MS,
            ..InitProducerIdRequest::default()
        };
        let initializing = Coordinators::Transactions.submit(admin, &self.name, &init, |given| {
            check(given.error_code, None)?;
            Ok(Producer {
                id: ProducerId(given.producer_id),
                epoch: given.producer_epoch,
                base_sequence: 0,
            })
        });
        let producer = Some(initializing.await?);

        let mut batch = BatchBuilder::new(BatchOptions {
            producer,
            transactional: true,
            ..BatchOptions::default()
        });
        batch.push(NewRecord { timestamp_ms: admin.wall_ms(), ..NewRecord::default() });
        let partition_data =
            vec![PartitionProduceData { index: 0, records: Some(batch.build().into()) }];

        let names = [TOPIC.to_owned()];
        let topic_id = only(cluster::metadata(admin, Some(&names)).await?.topics)?.topic_id;
        let partition = only(cluster::partitions(admin, Some(&names)).await?)?;
        let topic_data = vec![TopicProduceData { name: TOPIC.into(), topic_id, partition_data }];
        let request =
            ProduceRequest { transactional_id, acks: -1, timeout_ms: TIMEOUT_MS, topic_data };

        let response = admin.change(partition.leader, &request).await?;
        let written = only(only(response.responses)?.partition_responses)?;
        check(written.error_code, None)?;
        Ok(Written { partition, offset: written.base_offset })
    }
}

fn partition_id() -> PartitionId {
    (TOPIC.to_owned(), 0)
}
