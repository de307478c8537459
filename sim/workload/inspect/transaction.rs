//! A transaction of the inspector's own, without records: every answer about it is known.

use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::NodeId;
use ottla_client::CallError;
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::add_offsets_to_txn_request::AddOffsetsToTxnRequest;
use ottla_protocol::messages::add_partitions_to_txn_request::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use ottla_protocol::messages::describe_producers_request::{
    DescribeProducersRequest, TopicRequest,
};
use ottla_protocol::messages::describe_transactions_request::DescribeTransactionsRequest;
use ottla_protocol::messages::end_txn_request::EndTxnRequest;
use ottla_protocol::messages::init_producer_id_request::InitProducerIdRequest;
use ottla_protocol::messages::list_transactions_request::ListTransactionsRequest;
use ottla_protocol::messages::metadata_response::MetadataResponseTopic;
use ottla_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use ottla_protocol::wire::{Request, Text};

use super::group::{Committed, NOT_COMMITTED, OwnGroup, is_topic};
use super::{InspectError, Inspector, check_coordinator, expect_equal, is_internal};

const TRANSACTIONS_TOPIC: &str = "__transaction_state";

/// Of a coordinator for transactions.
const TRANSACTION: i8 = 1;

/// How often the end of a transaction is looked for.
const LOOKS_MAX: u32 = 100;
const LOOK_PAUSE: Duration = Duration::from_millis(50);

struct OwnTransaction {
    id: Text,
    coordinator: NodeId,
    timeout_ms: i32,
    producer_id: i64,
    epoch: i16,
    topic: Text,
}

impl<E: Env> Inspector<'_, E> {
    pub(super) async fn own_transaction(
        &mut self,
        env: &E,
        topics: &[MetadataResponseTopic],
    ) -> Result<(), InspectError> {
        let Some(topic) = topics.iter().find(|topic| !topic.is_internal) else { return Ok(()) };
        let group = self.join().await?;
        self.sync(&group).await?;
        let mut own = self.begin(topic.name.clone().unwrap_or_default()).await?;
        self.describe_transaction(&own, "Empty", false).await?;
        let leader = topic.partitions[0].leader_id;
        self.describe_producer(&own, leader, None).await?;
        for verify_only in [false, true] {
            self.add_partition(&own, verify_only).await?;
        }
        let offsets = self.add_offsets(&own, &group, topic).await?;
        self.describe_transaction(&own, "Ongoing", true).await?;
        self.list_transactions(&own).await?;
        let committed = self.random_bool();
        let request = EndTxnRequest {
            transactional_id: own.id.clone(),
            producer_id: own.producer_id,
            producer_epoch: own.epoch,
            committed,
        };
        let answer = self.call_coordinator(&own, &request).await?;
        expect_equal("error of EndTxn", answer.error_code, 0)?;
        own.epoch += 1;
        let next = (answer.producer_id, answer.producer_epoch);
        expect_equal("producer of the next transaction", next, (own.producer_id, own.epoch))?;
        let state = if committed { "CompleteCommit" } else { "CompleteAbort" };
        let mut looks = 0;
        while let Err(error) = self.describe_transaction(&own, state, false).await {
            looks += 1;
            if looks == LOOKS_MAX {
                return Err(error);
            }
            env.clock().sleep(LOOK_PAUSE).await;
        }
        self.fetch(&group, topic, if committed { offsets } else { NOT_COMMITTED }).await?;
        self.leave(&group).await?;
        match committed {
            true => self.delete(&group, ErrorCode::None).await?,
            false => self.delete_unused(&group).await?,
        }
        // The partition of its transactional id has one of these.
        let ids = topics.iter().filter(|it| it.name.as_deref() == Some(TRANSACTIONS_TOPIC));
        let led = ids.flat_map(|it| &it.partitions).filter(|it| it.leader_id == own.coordinator.0);
        let epochs: Vec<i32> = led.map(|it| it.leader_epoch).collect();
        self.describe_producer(&own, leader, Some(&epochs)).await
    }

    /// Commits offsets with the transaction. Returns what a fetch must find when that is committed.
    async fn add_offsets(
        &mut self,
        own: &OwnTransaction,
        group: &OwnGroup,
        topic: &MetadataResponseTopic,
    ) -> Result<Committed<'static>, InspectError> {
        const EPOCHS_SINCE: i16 = 2;
        const MEMBERS_SINCE: i16 = 3;
        const ADDS_GROUP_SINCE: i16 = 5;
        let version = self.version(ApiKey::TxnOffsetCommit);
        if version < ADDS_GROUP_SINCE {
            let request = AddOffsetsToTxnRequest {
                transactional_id: own.id.clone(),
                producer_id: own.producer_id,
                producer_epoch: own.epoch,
                group_id: group.id.clone(),
            };
            let answer = self.call_coordinator(own, &request).await?;
            expect_equal("error of AddOffsetsToTxn", answer.error_code, 0)?;
        }
        let offset = self.prng.between(0..1000) as i64;
        let epoch = if version < EPOCHS_SINCE { -1 } else { self.prng.between(0..5) as i32 };
        let noted = if self.random_bool() { "noted" } else { "noted with it" };
        let mut request = TxnOffsetCommitRequest {
            transactional_id: own.id.clone(),
            group_id: group.id.clone(),
            producer_id: own.producer_id,
            producer_epoch: own.epoch,
            topics: vec![TxnOffsetCommitRequestTopic {
                name: own.topic.clone(),
                topic_id: topic.topic_id,
                partitions: vec![TxnOffsetCommitRequestPartition {
                    partition_index: 0,
                    committed_offset: offset,
                    committed_leader_epoch: epoch,
                    committed_metadata: Some(Text::from(noted)),
                }],
            }],
            ..TxnOffsetCommitRequest::default()
        };
        if version >= MEMBERS_SINCE {
            request.member_id = group.member.clone();
            request.group_instance_id = group.instance.clone();
            request.generation_id_or_member_epoch = group.generation;
        }
        let answer = self.ask(group, &request).await?;
        let got = answer.topics.iter().flat_map(|of| {
            let is_it = is_topic(topic, &of.name, of.topic_id);
            of.partitions.iter().map(move |it| (is_it, it.partition_index, it.error_code))
        });
        expect_equal("answer of TxnOffsetCommit", got.collect::<Vec<_>>(), vec![(true, 0, 0)])?;
        Ok((offset, epoch, noted))
    }

    async fn call_coordinator<R: Request>(
        &mut self,
        own: &OwnTransaction,
        request: &R,
    ) -> Result<R::Response, InspectError> {
        Ok(self.client.call(Some(own.coordinator), request).await?)
    }

    async fn begin(&mut self, topic: Text) -> Result<OwnTransaction, InspectError> {
        let id = Text::new(&format!("inspected-{}", self.prng.next_u64()));
        let coordinator = self.coordinator(&id, TRANSACTION).await?;
        let timeout_ms = self.prng.between(10_000..60_000) as i32;
        let mut request = InitProducerIdRequest {
            transactional_id: Some(id.clone()),
            transaction_timeout_ms: timeout_ms,
            producer_id: -1,
            producer_epoch: -1,
            ..InitProducerIdRequest::default()
        };
        // The second time it says who it is, and goes on with the next epoch.
        let mut ids = vec![];
        for epoch in 0..2 {
            let answer = self.client.call(Some(coordinator), &request).await?;
            check_coordinator(answer.error_code)?;
            expect_equal("error of InitProducerId", answer.error_code, 0)?;
            expect_equal("epoch of a new producer", answer.producer_epoch, epoch)?;
            (request.producer_id, request.producer_epoch) = (answer.producer_id, epoch);
            ids.push(answer.producer_id);
        }
        expect_equal("producer id of the next epoch", ids[1], ids[0])?;
        let (producer_id, epoch) = (request.producer_id, request.producer_epoch);
        Ok(OwnTransaction { id, coordinator, timeout_ms, producer_id, epoch, topic })
    }

    async fn add_partition(
        &mut self,
        own: &OwnTransaction,
        verify_only: bool,
    ) -> Result<(), InspectError> {
        const SEVERAL_SINCE: i16 = 4;
        let topic = AddPartitionsToTxnTopic { name: own.topic.clone(), partitions: vec![0] };
        if self.version(ApiKey::AddPartitionsToTxn) < SEVERAL_SINCE {
            let request = AddPartitionsToTxnRequest {
                v3_and_below_transactional_id: own.id.clone(),
                v3_and_below_producer_id: own.producer_id,
                v3_and_below_producer_epoch: own.epoch,
                v3_and_below_topics: vec![topic],
                ..AddPartitionsToTxnRequest::default()
            };
            let answer = self.call_coordinator(own, &request).await?;
            let got = answer.results_by_topic_v3_and_below.iter().flat_map(|topic| {
                let partitions = topic.results_by_partition.iter();
                let codes = partitions.map(|it| (it.partition_index, it.partition_error_code));
                codes.map(move |it| (&topic.name, it))
            });
            let known = vec![(&own.topic, (0, 0))];
            return expect_equal("partitions of the transaction", got.collect::<Vec<_>>(), known);
        }
        let request = AddPartitionsToTxnRequest {
            transactions: vec![AddPartitionsToTxnTransaction {
                transactional_id: own.id.clone(),
                producer_id: own.producer_id,
                producer_epoch: own.epoch,
                verify_only,
                topics: vec![topic],
            }],
            ..AddPartitionsToTxnRequest::default()
        };
        let answer = self.call_coordinator(own, &request).await?;
        expect_equal("error of AddPartitionsToTxn", answer.error_code, 0)?;
        let got = answer.results_by_transaction.iter().flat_map(|of| {
            of.topic_results.iter().flat_map(move |topic| {
                let partitions = topic.results_by_partition.iter();
                let codes = partitions.map(|it| (it.partition_index, it.partition_error_code));
                codes.map(move |it| (&of.transactional_id, &topic.name, it))
            })
        });
        let known = vec![(&own.id, &own.topic, (0, 0))];
        expect_equal("partitions of the transaction", got.collect::<Vec<_>>(), known)
    }

    async fn describe_transaction(
        &mut self,
        own: &OwnTransaction,
        state: &str,
        has_partitions: bool,
    ) -> Result<(), InspectError> {
        let request = DescribeTransactionsRequest { transactional_ids: vec![own.id.clone()] };
        let answer = self.call_coordinator(own, &request).await?;
        let [got] = &answer.transaction_states[..] else {
            return Err(CallError::IncompleteResponse.into());
        };
        let about = (got.error_code, &*got.transactional_id, &*got.transaction_state);
        expect_equal("described transaction", about, (0, &*own.id, state))?;
        let producer = (got.producer_id, got.producer_epoch, got.transaction_timeout_ms);
        let known = (own.producer_id, own.epoch, own.timeout_ms);
        expect_equal("producer of the transaction", producer, known)?;
        expect_equal("it has begun", got.transaction_start_time_ms >= 0, state != "Empty")?;
        // That of the group's offsets is among them, too.
        let topics = got.topics.iter().filter(|of| !is_internal(Some(&of.topic)));
        let topics = topics.map(|of| (&of.topic, &of.partitions[..]));
        let known = has_partitions.then_some((&own.topic, &[0][..]));
        expect_equal("described partitions", topics.collect::<Vec<_>>(), Vec::from_iter(known))
    }

    async fn list_transactions(&mut self, own: &OwnTransaction) -> Result<(), InspectError> {
        let text = |text: &str| vec![Text::new(text)];
        let all = ListTransactionsRequest { duration_filter: -1, ..Default::default() };
        for (request, is_listed) in [
            (all.clone(), true),
            (ListTransactionsRequest { state_filters: text("Ongoing"), ..all.clone() }, true),
            (ListTransactionsRequest { state_filters: text("Empty"), ..all.clone() }, false),
            (ListTransactionsRequest { state_filters: text("Nonsense"), ..all.clone() }, false),
            (
                ListTransactionsRequest {
                    producer_id_filters: vec![own.producer_id],
                    ..all.clone()
                },
                true,
            ),
            (ListTransactionsRequest { producer_id_filters: vec![i64::MAX], ..all.clone() }, false),
            (ListTransactionsRequest { duration_filter: 3_600_000, ..all.clone() }, false),
            (
                ListTransactionsRequest {
                    transactional_id_pattern: Some(Text::new("inspected-.*")),
                    ..all.clone()
                },
                true,
            ),
            (
                ListTransactionsRequest {
                    transactional_id_pattern: Some(Text::new("another-.*")),
                    ..all
                },
                false,
            ),
        ] {
            let answer = self.call_coordinator(own, &request).await?;
            expect_equal("error of ListTransactions", answer.error_code, 0)?;
            let unknown = request.state_filters.iter().filter(|state| &***state == "Nonsense");
            let got = answer.unknown_state_filters.iter();
            expect_equal("unknown states", got.collect::<Vec<_>>(), unknown.collect())?;
            let got = answer.transaction_states.iter().filter(|it| it.transactional_id == own.id);
            let got = got.map(|it| (it.producer_id, &*it.transaction_state));
            let known = is_listed.then_some((own.producer_id, "Ongoing"));
            expect_equal("listed transaction", got.collect::<Vec<_>>(), Vec::from_iter(known))?;
        }
        Ok(())
    }

    /// The marker is all that it wrote, in one of `epochs` of the coordinator. `None`: it wrote nothing yet.
    async fn describe_producer(
        &mut self,
        own: &OwnTransaction,
        leader: i32,
        epochs: Option<&[i32]>,
    ) -> Result<(), InspectError> {
        let topic = TopicRequest { name: own.topic.clone(), partition_indexes: vec![0] };
        let request = DescribeProducersRequest { topics: vec![topic] };
        let answer = self.client.call(Some(NodeId(leader)), &request).await?;
        let got: Vec<_> = answer.topics.iter().map(|of| (&of.name, of.partitions.len())).collect();
        expect_equal("topics of DescribeProducers", got, vec![(&own.topic, 1)])?;
        let partition = &answer.topics[0].partitions[0];
        let about = (partition.partition_index, partition.error_code, &partition.error_message);
        expect_equal("partition of DescribeProducers", about, (0, 0, &None))?;
        let got = partition.active_producers.iter().filter(|it| it.producer_id == own.producer_id);
        let got = got.map(|it| {
            let written = (it.last_sequence, it.current_txn_start_offset, it.last_timestamp >= 0);
            let is_epoch = epochs.is_some_and(|epochs| epochs.contains(&it.coordinator_epoch));
            (it.producer_epoch, written, is_epoch)
        });
        let known = epochs.map(|_| (i32::from(own.epoch), (-1, -1, true), true));
        expect_equal("producer of the marker", got.collect::<Vec<_>>(), Vec::from_iter(known))
    }
}
