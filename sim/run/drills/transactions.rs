//! Drills with the transactions of one node: a producer that makes mistakes, and markers that fail.

use bytes::Bytes;
use ottla_base::types::{Offset, ProducerId, TopicId};
use ottla_client::fetch::FetchOptions;
use ottla_metadata::image::ConfigResource;
use ottla_protocol::error::ErrorCode::{
    self, InvalidGroupId, InvalidProducerIdMapping, InvalidRegularExpression, InvalidRequest,
    InvalidTransactionTimeout, InvalidTxnState, OperationNotAttempted, OutOfOrderSequenceNumber,
    ProducerFenced, TransactionAbortable, UnknownMemberId, UnknownTopicOrPartition,
};
use ottla_protocol::messages::add_offsets_to_txn_request::AddOffsetsToTxnRequest;
use ottla_protocol::messages::add_partitions_to_txn_request::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnTopic,
};
use ottla_protocol::messages::describe_transactions_request::DescribeTransactionsRequest;
use ottla_protocol::messages::end_txn_request::EndTxnRequest;
use ottla_protocol::messages::find_coordinator_request::FindCoordinatorRequest;
use ottla_protocol::messages::init_producer_id_request::InitProducerIdRequest;
use ottla_protocol::messages::list_transactions_request::ListTransactionsRequest;
use ottla_protocol::messages::produce_request::ProduceRequest;
use ottla_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord, Producer};
use ottla_protocol::wire::{Request, Text};
use ottla_sim_check::state::image::segment_path;
use ottla_sim_world::disk::faults::Fault;
use ottla_storage::log::txn_index::ENTRY_BYTES;

use super::groups::SMALL_OFFSETS_TOPIC;
use super::options::{DELETE, SET};
use super::refusals::{Case, Target, errors};
use super::{Drills, Outcome, PATIENCE_MS, expect, text};

const ALONE: [(&str, &str); 3] = [
    ("transaction.state.log.replication.factor", "1"),
    ("transaction.state.log.num.partitions", "1"),
    ("transaction.state.log.min.isr", "1"),
];

const TIMEOUT_MAX: (&str, &str) = ("transaction.max.timeout.ms", "100000");

impl Drills {
    /// Each wrong request of a transactional producer gets the error that its version knows.
    pub(super) async fn wrong_transactions(&mut self) -> Outcome {
        self.restart_with(&[&SMALL_OFFSETS_TOPIC[..], &ALONE, &[TIMEOUT_MAX]].concat()).await?;
        self.create(&[0], &[]).await?;
        self.wait_for_coordinator(&self.topic).await?;
        within!(self, PATIENCE_MS, self.init_transactions(0).await.is_ok());
        let init = self.wrong_inits().await?;
        self.wrong_writes(&init).await?;
        self.wrong_offsets(&init).await?;
        let to = Target::broker(0);
        let fenced =
            InitProducerIdRequest { producer_epoch: init.producer_epoch - 1, ..init.clone() };
        self.expect_fenced(4, &fenced).await?;
        self.wrong_ends(&init).await?;
        expect("committed offsets", self.has_offsets(&self.topic).await?, true)?;

        let nameless = DescribeTransactionsRequest { transactional_ids: vec!["".into()] };
        self.expect_error(to, &nameless, InvalidRequest).await?;
        let list = ListTransactionsRequest {
            transactional_id_pattern: Some("(".into()),
            ..Default::default()
        };
        self.expect_error(to, &list, InvalidRegularExpression).await?;
        let (key_type, coordinator_keys) = (9, vec![self.topic.clone()]);
        let find = FindCoordinatorRequest { key_type, coordinator_keys, ..Default::default() };
        self.expect_error(to, &find, InvalidRequest).await?;
        self.restart_with(&[]).await
    }

    /// A write fails while a transaction is aborted, to the transaction index or to the log. The marker is written
    /// later, and the index has one entry for it.
    pub(super) async fn failing_markers(&mut self) -> Outcome {
        // A write that fails leaves the whole entry once in 35 times.
        const TRANSACTIONS: u64 = 60;
        self.restart_with(&ALONE).await?;
        self.create(&[0], &[("segment.index.bytes", "4096"), ("segment.ms", "1000000")]).await?;
        let (disk, to) = (self.world.disk(0), Target::broker(0));
        let log = segment_path(&disk.with_volume(|volume| self.dir_of_log(volume)), Offset(0));
        let index = log.with_extension("txnindex");
        let mut producer = Err(String::new());
        for nth in 0..=TRANSACTIONS {
            // This aborts the transaction before.
            within!(self, PATIENCE_MS, {
                producer = self.init_transactions(0).await;
                producer.is_ok()
            });
            if nth > 0 {
                let bytes = disk.with_volume(|volume| volume.get(&index).len()) as u64;
                expect("bytes of the index", bytes, nth * ENTRY_BYTES as u64)?;
            }
            if nth < TRANSACTIONS {
                let request = self.produce_as(producer.clone()?, true, 0)?;
                self.expect_ok(to.version(12), &request).await?;
                let failing = if nth % 10 == 0 { &log } else { &index };
                disk.arm(Fault::FailWrite, Some(failing), self.prng.fork(nth));
            }
        }
        self.end_empty_transaction(producer?).await?;
        self.restart_with(&[]).await
    }

    /// A request may add no partitions, and begins a transaction all the same.
    async fn end_empty_transaction(&self, (producer_id, producer_epoch): (i64, i16)) -> Outcome {
        let add = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: self.topic.clone(),
            v3_and_below_producer_id: producer_id,
            v3_and_below_producer_epoch: producer_epoch,
            ..Default::default()
        };
        self.expect_ok(Target::broker(0).version(3), &add).await?;
        within!(self, PATIENCE_MS, self.init_transactions(0).await.is_ok());
        Ok(())
    }

    /// One record of a producer whose transactional id is the name of the topic.
    pub(super) fn produce_as(
        &self,
        (id, epoch): (i64, i16),
        transactional: bool,
        base_sequence: i32,
    ) -> Outcome<ProduceRequest> {
        let producer = Some(Producer { id: ProducerId(id), epoch, base_sequence });
        let options = BatchOptions { producer, transactional, ..Default::default() };
        let mut batch = BatchBuilder::new(options);
        let (timestamp_ms, value) = (self.world.clock(0).wall_ms(), Some(Bytes::new()));
        batch.push(NewRecord { timestamp_ms, value, ..NewRecord::default() });
        let mut request = self.produce_request(0, batch.build())?;
        request.topic_data[0].topic_id = TopicId::ZERO;
        let transactional_id = transactional.then(|| self.topic.clone());
        Ok(ProduceRequest { transactional_id, ..request })
    }

    /// Older versions do not have PRODUCER_FENCED (KIP-588).
    async fn expect_fenced<R: Request>(&self, since: i16, request: &R) -> Outcome {
        let to = Target::broker(0);
        self.expect_error(to.version(since - 1), request, ErrorCode::InvalidProducerEpoch).await?;
        self.expect_error(to.version(since), request, ProducerFenced).await.map(drop)
    }

    /// Returns a request that names the current producer.
    async fn wrong_inits(&self) -> Outcome<InitProducerIdRequest> {
        type R = InitProducerIdRequest;
        let to = Target::broker(0);
        let transactional_id = Some(self.topic.clone());
        let first = R { transactional_id, transaction_timeout_ms: 100_000, ..Default::default() };
        let begun = self.expect_ok(to, &first).await?;
        let valid =
            R { producer_id: begun.producer_id, producer_epoch: begun.producer_epoch, ..first };
        let cases: &[Case<'_, R>] = &[
            (&|it| it.transactional_id = Some("".into()), InvalidRequest),
            (&|it| it.producer_id = -1, InvalidRequest),
            (&|it| it.producer_epoch = -1, InvalidRequest),
            (&|it| it.transaction_timeout_ms = 0, InvalidTransactionTimeout),
            (&|it| it.transaction_timeout_ms += 1, InvalidTransactionTimeout),
            (&|it| it.producer_id += 1, ProducerFenced),
            (&|it| it.producer_epoch += 1, ProducerFenced),
        ];
        self.expect_errors(to, &valid, cases).await?;
        // A retry gets the answer of the first attempt (KIP-360).
        let producer_epoch = valid.producer_epoch + 1;
        for _ in 0..2 {
            expect("epoch", self.expect_ok(to, &valid).await?.producer_epoch, producer_epoch)?;
        }
        let (transactional_id, producer_id) = (self.topic.clone(), valid.producer_id);
        let end = EndTxnRequest { transactional_id, producer_id, producer_epoch, committed: true };
        for version in [4, 5] {
            self.expect_error(to.version(version), &end, InvalidTxnState).await?;
        }
        Ok(R { producer_epoch, ..valid })
    }

    /// Under transaction version 1 a partition takes records only after it was added (KIP-890).
    async fn wrong_writes(&self, init: &InitProducerIdRequest) -> Outcome {
        let to = Target::broker(0);
        let producer = (init.producer_id, init.producer_epoch);
        let produce = |transactional, sequence| self.produce_as(producer, transactional, sequence);
        self.expect_error(to.version(10), &produce(true, 0)?, InvalidTxnState).await?;
        self.expect_error(to.version(11), &produce(true, 0)?, TransactionAbortable).await?;
        let topic = AddPartitionsToTxnTopic { name: self.topic.clone(), partitions: vec![0] };
        let add = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: self.topic.clone(),
            v3_and_below_producer_id: init.producer_id,
            v3_and_below_producer_epoch: init.producer_epoch,
            v3_and_below_topics: vec![topic],
            ..Default::default()
        };
        let mut unknown = add.clone();
        unknown.v3_and_below_topics[0].partitions.push(1);
        let codes = errors(&self.call_at(to.version(3), &unknown).await?);
        expect(
            "one partition of two",
            codes,
            vec![OperationNotAttempted, UnknownTopicOrPartition],
        )?;
        let cases: &[Case<'_, AddPartitionsToTxnRequest>] = &[
            (&|it| it.v3_and_below_transactional_id = "".into(), InvalidRequest),
            (&|it| it.v3_and_below_producer_id += 1, InvalidProducerIdMapping),
            (&|it| it.v3_and_below_producer_epoch -= 1, ProducerFenced),
            (&|_| (), ErrorCode::None),
        ];
        self.expect_errors(to.version(3), &add, cases).await?;
        let mut fenced = add.clone();
        fenced.v3_and_below_producer_epoch -= 1;
        self.expect_fenced(2, &fenced).await?;
        self.expect_error(to.version(12), &produce(true, 5)?, OutOfOrderSequenceNumber).await?;
        self.expect_ok(to.version(11), &produce(true, 0)?).await?;
        self.expect_error(to.version(11), &produce(false, 1)?, InvalidTxnState).await.map(drop)
    }

    async fn wrong_offsets(&self, init: &InitProducerIdRequest) -> Outcome {
        let (to, name) = (Target::broker(0), self.topic.clone());
        let (producer_id, producer_epoch) = (init.producer_id, init.producer_epoch);
        let partitions = vec![TxnOffsetCommitRequestPartition::default()];
        let topic =
            TxnOffsetCommitRequestTopic { name: name.clone(), partitions, ..Default::default() };
        let commit = TxnOffsetCommitRequest {
            transactional_id: name.clone(),
            group_id: name.clone(),
            producer_id,
            producer_epoch,
            topics: vec![topic],
            ..Default::default()
        };
        self.expect_error(to.version(3), &commit, InvalidTxnState).await?;
        self.expect_error(to.version(4), &commit, TransactionAbortable).await?;
        let (cluster, verifies) =
            (ConfigResource::all_brokers(), "transaction.partition.verification.enable");
        self.alter(0, &cluster, (SET, verifies, "false")).await?;
        self.expect_ok(to.version(4), &commit).await?;
        self.alter(0, &cluster, (DELETE, verifies, "")).await?;
        let (transactional_id, group_id) = (name.clone(), name);
        let add =
            AddOffsetsToTxnRequest { transactional_id, group_id, producer_id, producer_epoch };
        let cases: &[Case<'_, AddOffsetsToTxnRequest>] = &[
            (&|it| it.transactional_id = Text::default(), InvalidRequest),
            (&|_| (), ErrorCode::None),
        ];
        self.expect_errors(to, &add, cases).await?;
        let producer_epoch = producer_epoch - 1;
        self.expect_fenced(2, &AddOffsetsToTxnRequest { producer_epoch, ..add }).await?;
        let cases: &[Case<'_, TxnOffsetCommitRequest>] = &[
            (&|it| it.group_id = Text::default(), InvalidGroupId),
            (&|it| it.topics[0].name = "none".into(), UnknownTopicOrPartition),
            (&|it| it.generation_id_or_member_epoch = 1, UnknownMemberId),
            (&|_| (), ErrorCode::None),
        ];
        self.expect_errors(to.version(4), &commit, cases).await
    }

    /// Commits in the end.
    async fn wrong_ends(&self, init: &InitProducerIdRequest) -> Outcome {
        let end = EndTxnRequest {
            transactional_id: self.topic.clone(),
            producer_id: init.producer_id,
            producer_epoch: init.producer_epoch,
            committed: true,
        };
        let cases: &[Case<'_, EndTxnRequest>] = &[
            (&|it| it.transactional_id = Text::default(), InvalidRequest),
            (&|it| it.producer_id += 1, InvalidProducerIdMapping),
            (&|it| it.producer_epoch -= 1, ProducerFenced),
        ];
        let (new, old) = (Target::broker(0), Target::broker(0).version(4));
        self.expect_errors(new, &end, cases).await?;
        self.expect_errors(old, &end, cases).await?;
        let producer_epoch = end.producer_epoch - 1;
        self.expect_fenced(2, &EndTxnRequest { producer_epoch, ..end.clone() }).await?;
        self.expect_ok(old, &end).await?;
        self.sleep(1000).await;
        let mut client = self.client(0);
        let topic = client.topic(&self.topic).await.map_err(text)?;
        let fetched = client.fetch(&topic, 0, Offset(1), &FetchOptions::default()).await;
        let marker = fetched.map_err(text)?.batches().map_err(text)?.pop().ok_or("no marker")?;
        let record = marker.records(1000).next().ok_or("no record")?.map_err(text)?;
        // Both begin with version 0. The key goes on with the type, which is a commit.
        let parts = (record.key.as_deref(), record.value.as_deref().and_then(|it| it.get(..2)));
        expect("key and value", parts, (Some(&[0, 0, 0, 1][..]), Some(&[0, 0][..])))?;
        self.expect_error(new, &end, InvalidTxnState).await?;
        let abort = EndTxnRequest { committed: false, ..end };
        self.expect_error(old, &abort, InvalidTxnState).await.map(drop)
    }
}
