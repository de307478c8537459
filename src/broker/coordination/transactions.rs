//! Transactions, as this broker sees them. It coordinates those in the partitions of `__transaction_state`
//! that it leads, and asks other brokers about the others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::DynEnv;
use ottla_base::limits::bound::Bound;
use ottla_base::types::ProducerId;
use ottla_config::tables::broker::BrokerConfig;
use ottla_coordinator::driver::{Coordinator, Options, Uncommitted};
use ottla_coordinator::runtime::partition_of;
use ottla_coordinator::transaction::partitions::AddPartitions;
use ottla_coordinator::transaction::state::EPOCHS_RAISED_SINCE;
use ottla_coordinator::transaction::{
    self, Refusal, TopicPartitions, TransactionConfig, TransactionContext, Transactions,
};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::add_partitions_to_txn_request::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use ottla_protocol::messages::add_partitions_to_txn_response::{
    AddPartitionsToTxnResponse, AddPartitionsToTxnResult,
};
use ottla_protocol::records::compression::Compression;
use ottla_protocol::wire::Text;
use ottla_storage::partition::led_partition::LedPartition;

use crate::coordination::coordinators::Coordinators;
use crate::peers::batched_calls::BatchedCall;

pub type TransactionCoordinator = Coordinator<Transactions, LedPartition>;

/// The partitions that are not in the transaction, once the decision is committed.
pub type BegunJoin = (Result<TopicPartitions, ErrorCode>, Uncommitted<Transactions, LedPartition>);

/// The pause before another coordinator is asked again whether the previous transaction has ended. It is half
/// of the time so far, within these bounds.
const JOIN_BACKOFF_MIN: Duration = Duration::from_millis(1);
const JOIN_BACKOFF_MAX: Duration = Duration::from_millis(50);
const TRANSACTION_VERSION: &str = "transaction.version";

pub(super) fn transaction_coordinator(
    env: &DynEnv,
    config: &BrokerConfig,
) -> Arc<TransactionCoordinator> {
    let at_least_0 = |ms: i32| ms.max(0) as u64;
    let machine = TransactionConfig {
        id_expiration_ms: config.transactional_id_expiration_ms.into(),
        expiration_interval_ms: at_least_0(
            config.transaction_remove_expired_transaction_cleanup_interval_ms,
        ),
        timeout_interval_ms: at_least_0(
            config.transaction_abort_timed_out_transaction_cleanup_interval_ms,
        ),
        wait_for_end_ms: at_least_0(config.add_partitions_to_txn_retry_backoff_max_ms),
    };
    Arc::new(Coordinator::new(
        env,
        Options {
            topic: transaction::TOPIC,
            machine,
            compression: Compression::default(),
            commit_timeout: env.duration(Bound::TransactionCommit),
            load_bytes: config.transaction_state_log_load_buffer_size.max(1) as u32,
            memory_bytes_max: config.coordinator_memory_max_bytes as usize,
        },
    ))
}

/// The request that adds partitions to a transaction of another coordinator, or checks that they are in it.
pub struct JoinCall;

impl BatchedCall for JoinCall {
    type Key = Text;
    /// The partition of `__transaction_state`.
    type Logs = i32;
    type Item = AddPartitionsToTxnTransaction;
    type Result = AddPartitionsToTxnResult;
    type Request = AddPartitionsToTxnRequest;
    const PURPOSE: &'static str = "join-transactions";

    fn key(transaction: &AddPartitionsToTxnTransaction) -> Text {
        transaction.transactional_id.clone()
    }

    fn request(transactions: Vec<AddPartitionsToTxnTransaction>) -> AddPartitionsToTxnRequest {
        AddPartitionsToTxnRequest { transactions, ..AddPartitionsToTxnRequest::default() }
    }

    fn results(
        _: &Self::Request,
        response: AddPartitionsToTxnResponse,
    ) -> Vec<(Text, AddPartitionsToTxnResult)> {
        let results = response.results_by_transaction.into_iter();
        results.map(|result| (result.transactional_id.clone(), result)).collect()
    }

    /// A coordinator of Kafka 3.5 cannot be asked, and the leaders of its own cluster take the
    /// records unchecked. So no partition counts as missing.
    fn results_of_older_broker(
        request: &AddPartitionsToTxnRequest,
    ) -> Option<Vec<(Text, AddPartitionsToTxnResult)>> {
        let unchecked = |transaction: &AddPartitionsToTxnTransaction| {
            let id = transaction.transactional_id.clone();
            transaction.verify_only.then(|| (id, AddPartitionsToTxnResult::default()))
        };
        request.transactions.iter().map(unchecked).collect()
    }
}

/// What the leader of a partition asks the coordinator before it appends records of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Join {
    /// Add the partitions to the transaction.
    Add,
    /// Check that the client has added the partitions.
    Verify,
}

impl Join {
    /// The question that fits the transaction version of the client.
    pub fn by(transaction_version: i16) -> Join {
        if transaction_version >= EPOCHS_RAISED_SINCE { Join::Add } else { Join::Verify }
    }
}

impl Coordinators {
    pub fn transactions(&self) -> &Arc<TransactionCoordinator> {
        &self.transactions
    }

    /// The partition that stores the transactional id. `None` while the topic does not exist.
    pub fn partition_of_transaction(&self, id: &str) -> Option<i32> {
        self.coordinating_partition(transaction::TOPIC, id)
    }

    pub(super) fn transaction_version(&self) -> i16 {
        self.cluster.image().feature(TRANSACTION_VERSION)
    }

    /// Runs `decide` in the coordinator of `id`, if that is on this broker. If the decision needs a new
    /// producer id, it is repeated with one. One that succeeds without a record is repeated when this broker has
    /// confirmed that it leads: a former coordinator would take a commit for a retry of the one before.
    pub async fn decide_transaction<T>(
        &self,
        id: &str,
        decide: impl Fn(
            &mut Transactions,
            Option<ProducerId>,
            &mut TransactionContext<'_>,
        ) -> Result<T, Refusal>,
    ) -> Result<T, ErrorCode> {
        let (partition, version) = (self.partition_of_transaction(id), self.transaction_version());
        let (mut spare, mut is_confirmed) = (None, false);
        loop {
            let decided = self.transactions.decide(partition, |transactions, ctx| {
                transactions.set_version(version);
                let end = ctx.log_end();
                decide(transactions, spare, ctx).map(|done| (done, ctx.log_end() > end))
            });
            match decided.await.map_err(|unavailable| unavailable.to_code())? {
                Ok((done, has_record)) if has_record || is_confirmed => return Ok(done),
                Ok(_) => {
                    let no_change = transaction::record::no_change();
                    let confirmed =
                        self.transactions.confirm_leadership(partition, no_change).await;
                    confirmed.map_err(|unavailable| unavailable.to_code())?;
                    is_confirmed = true;
                }
                Err(Refusal::Code(code)) => return Err(code),
                Err(Refusal::NeedsProducerId) => spare = Some(self.next_producer_id().await?),
            }
        }
    }

    /// Adds partitions to a transaction, or checks them. Returns those that are not in the transaction.
    pub async fn join_transaction(
        &self,
        requested: AddPartitions,
        join: Join,
    ) -> Result<TopicPartitions, ErrorCode> {
        if requested.id.is_empty() {
            return Err(ErrorCode::InvalidRequest);
        }
        let image = self.cluster.image();
        let topic = image.topic(transaction::TOPIC).ok_or(ErrorCode::CoordinatorNotAvailable)?;
        let index = partition_of(&requested.id, topic.partition_count());
        let leader = topic.partition(index).and_then(|partition| partition.leader);
        let leader = leader.ok_or(ErrorCode::CoordinatorNotAvailable)?;
        if leader == self.cluster.node {
            return self.join_transaction_here(requested, join).await;
        }
        let address = self.cluster.address_of(leader).ok_or(ErrorCode::CoordinatorNotAvailable)?;
        let (clock, config) = (self.cluster.env.clock(), self.transactions.options().machine);
        let (begun, wait_max) = (clock.now(), Duration::from_millis(config.wait_for_end_ms));
        loop {
            let result = self.join_calls.call(&address, index, to_request(&requested, join)).await;
            let missing = read_missing(&result.map_err(|_| ErrorCode::NetworkException)?);
            let waited = clock.now().since(begun);
            if missing != Err(ErrorCode::ConcurrentTransactions) || waited >= wait_max {
                return missing;
            }
            // The request to the coordinator is shared with other producers, so this one waits here.
            clock.sleep((waited / 2).clamp(JOIN_BACKOFF_MIN, JOIN_BACKOFF_MAX)).await;
        }
    }

    /// Decides at once, for a request that has other transactions, too. The coordinator is on this broker.
    pub fn begin_join(
        &self,
        requested: &AddPartitions,
        join: Join,
    ) -> Result<BegunJoin, ErrorCode> {
        let partition = self.partition_of_transaction(&requested.id);
        let version = self.transaction_version();
        let begun = self.transactions.begin(partition, |transactions, ctx| {
            transactions.set_version(version);
            match join {
                Join::Add => transactions.add_partitions(requested, ctx).map(|()| BTreeMap::new()),
                Join::Verify => transactions.missing_partitions(requested),
            }
        });
        match begun.map_err(|unavailable| unavailable.to_code())? {
            // It only means "ask again", so it need not wait for a commit.
            (Err(code @ ErrorCode::ConcurrentTransactions), _) => Err(code),
            begun => Ok(begun),
        }
    }

    /// As `join_transaction`, if the coordinator is on this broker.
    pub async fn join_transaction_here(
        &self,
        requested: AddPartitions,
        join: Join,
    ) -> Result<TopicPartitions, ErrorCode> {
        let partition = self.partition_of_transaction(&requested.id);
        if join == Join::Verify {
            let missing = self
                .transactions
                .decide(partition, |transactions, _| transactions.missing_partitions(&requested));
            return missing.await.unwrap_or_else(|unavailable| Err(unavailable.to_code()));
        }
        let version = self.transaction_version();
        let submitted = self.transactions.submit(partition, |transactions, request, ctx| {
            transactions.set_version(version);
            transactions.on_add_partitions(requested, request, ctx);
        });
        let submitted = submitted.map_err(|unavailable| unavailable.to_code())?;
        let added = self.transactions.response(submitted).await;
        added.map_err(|unavailable| unavailable.to_code())??;
        Ok(TopicPartitions::new())
    }
}

fn to_request(requested: &AddPartitions, join: Join) -> AddPartitionsToTxnTransaction {
    let topics = requested.partitions.iter().map(|(name, partitions)| AddPartitionsToTxnTopic {
        name: name.clone(),
        partitions: partitions.iter().copied().collect(),
    });
    AddPartitionsToTxnTransaction {
        transactional_id: requested.id.clone(),
        producer_id: requested.producer.id.0,
        producer_epoch: requested.producer.epoch,
        verify_only: join == Join::Verify,
        topics: topics.collect(),
    }
}

/// Returns the partitions that are not in the transaction. These have an error code of their own; any other
/// error is about the whole request.
fn read_missing(result: &AddPartitionsToTxnResult) -> Result<TopicPartitions, ErrorCode> {
    let mut missing: TopicPartitions = BTreeMap::new();
    for topic in &result.topic_results {
        for partition in &topic.results_by_partition {
            match ErrorCode::from_code(partition.partition_error_code) {
                Some(ErrorCode::None) => {}
                Some(ErrorCode::TransactionAbortable | ErrorCode::InvalidTxnState) => {
                    let partitions: &mut BTreeSet<i32> =
                        missing.entry(topic.name.detach()).or_default();
                    partitions.insert(partition.partition_index);
                }
                error => return Err(error.unwrap_or(ErrorCode::UnknownServerError)),
            }
        }
    }
    Ok(missing)
}

#[cfg(test)]
mod tests;
