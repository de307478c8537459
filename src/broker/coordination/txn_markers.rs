//! Ends transactions that are committed or aborted. It sends a marker to the leader of each partition; then
//! the coordinator records that the transaction has ended.
//!
//! A marker is sent again until it is in its partition. The decision is in the coordinator's log, so the
//! next coordinator continues this work. In partitions of `__consumer_offsets` the group coordinator writes
//! the marker, because it must know which offsets are committed.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::limits::bound::Bound;
use ottla_base::limits::retry_warning::RetryWarning;
use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{Instant, NodeId, Offset};
use ottla_coordinator::driver::{CoordinatorError, Uncommitted};
use ottla_coordinator::group::{self, Groups};
use ottla_coordinator::runtime::WriteError;
use ottla_coordinator::transaction::{TopicPartitions, Transactions, Work};
use ottla_metadata::image::MetadataImage;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};
use ottla_protocol::messages::write_txn_markers_response::{
    WritableTxnMarkerResult, WriteTxnMarkersResponse,
};
use ottla_protocol::wire::Text;
use ottla_storage::log::append::AppendError;
use ottla_storage::log::producer_state::ProducerError;
use ottla_storage::log::txn_marker::TxnMarker;
use ottla_storage::partition::led_partition::LedPartition;
use ottla_storage::partition::produce::ProduceError;
use tokio::sync::oneshot;
use tracing::{debug, info, warn};

use crate::coordination::coordinators::Coordinators;
use crate::peers::batched_calls::BatchedCall;
use crate::to_code::ToCode;

/// The pause before a marker is sent again.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
/// Thousands of transactions may wait for one partition. At most one of them is logged in this time.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
/// The transaction version since which the end of a transaction raises the producer epoch.
const RAISES_EPOCH: i8 = 2;

/// The request that sends markers to other brokers.
pub struct MarkerCall;

impl BatchedCall for MarkerCall {
    /// The producer's id.
    type Key = i64;
    type Logs = TopicPartitions;
    type Item = WritableTxnMarker;
    type Result = WritableTxnMarkerResult;
    type Request = WriteTxnMarkersRequest;
    const PURPOSE: &'static str = "end-transactions";

    fn key(marker: &WritableTxnMarker) -> i64 {
        marker.producer_id
    }

    fn request(markers: Vec<WritableTxnMarker>) -> WriteTxnMarkersRequest {
        WriteTxnMarkersRequest { markers }
    }

    fn results(
        _: &Self::Request,
        response: WriteTxnMarkersResponse,
    ) -> Vec<(i64, WritableTxnMarkerResult)> {
        response.markers.into_iter().map(|result| (result.producer_id, result)).collect()
    }
}

/// A marker in a log of this broker, not yet committed.
pub enum WrittenMarker {
    Records { led: LedPartition, end: Offset, code: ErrorCode },
    Offsets { decision: Uncommitted<Groups, LedPartition>, code: ErrorCode },
}

/// A later coordinator has taken over the transaction.
struct Fenced;

/// Why a transaction that is decided has not ended yet.
#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error("the commit of its decision: {0}")]
    Decision(CoordinatorError),
    #[error("its marker in {topic}-{index}: {code}")]
    Marker { topic: Text, index: i32, code: ErrorCode },
    #[error("the record of its end: {0}")]
    End(WriteError),
}

/// The partitions that could not take their marker yet.
#[derive(Default)]
struct Unmarked {
    partitions: TopicPartitions,
    first: Option<Obstacle>,
}

impl Unmarked {
    fn add(&mut self, topic: &Text, index: i32, code: ErrorCode) {
        add(&mut self.partitions, topic, index);
        self.first.get_or_insert_with(|| Obstacle::Marker { topic: topic.clone(), index, code });
    }
}

/// When a transaction of this broker was last logged.
#[derive(Default)]
struct LastWarning(Mutex<Option<Instant>>);

impl LastWarning {
    fn is_due(&self, now: Instant) -> bool {
        let mut last = self.0.lock().expect("nobody panics while holding the time");
        let is_due = last.is_none_or(|at| now.since(at) >= WARNING_INTERVAL);
        if is_due {
            *last = Some(now);
        }
        is_due
    }
}

impl Coordinators {
    /// Does the work that the transaction coordinator leaves to others: writes markers, and aborts
    /// transactions that take too long. Never returns.
    pub(super) async fn end_transactions(self: Arc<Self>) {
        let warned = Arc::new(LastWarning::default());
        loop {
            self.transactions().wait_for_work().await;
            for partition in self.transactions().responsive() {
                let taken = self.transactions().begin(Some(partition), |it, _| it.take_work());
                let Ok((work, taken)) = taken else { continue };
                let taken = Arc::new(taken);
                for work in work {
                    let (this, taken, warned) = (self.clone(), taken.clone(), warned.clone());
                    self.cluster.env.spawn("end-transaction", async move {
                        match work {
                            Work::End(id) => this.end_transaction(&taken, &id, &warned).await,
                            Work::Abort(id) => this.abort_late_transaction(&id, &warned).await,
                        }
                    });
                }
            }
        }
    }

    async fn abort_late_transaction(&self, id: &Text, warned: &LastWarning) {
        let aborted = self.decide_transaction(id, |transactions, spare, ctx| {
            transactions.on_timeout(id, spare, ctx)
        });
        match aborted.await {
            Ok(()) => debug!(
                transactional_id = %id,
                "transaction aborted after its timeout"
            ),
            // The coordinator reports the transaction again after the next interval.
            Err(error) if warned.is_due(self.cluster.env.clock().now()) => {
                warn!(
                    transactional_id = &**id,
                    %error,
                    "cannot abort a transaction that has timed out"
                );
            }
            Err(_) => {}
        }
    }

    /// Returns when the transaction has ended, or when the shard from which this work was `taken` has.
    async fn end_transaction(
        &self,
        taken: &Uncommitted<Transactions, LedPartition>,
        id: &Text,
        warned: &LastWarning,
    ) {
        let (clock, mut warning) = (self.cluster.env.clock(), RetryWarning::default());
        let (mut remaining, mut has_warned) = (None, false);
        // The first attempt may take long, and counts from its start.
        warning.on_failure(clock.now());
        while !self.storage.is_stopping() {
            let Some(obstacle) = self.try_to_end(taken, id, &mut remaining).await else { break };
            if let Some(waiting_for) = warning.on_failure(clock.now())
                && warned.is_due(clock.now())
            {
                has_warned = true;
                let seconds = waiting_for.as_secs();
                warn!(
                    transactional_id = &**id,
                    seconds, "a transaction cannot end: it waits for {obstacle}"
                );
            }
            clock.sleep(RETRY_BACKOFF).await;
        }
        if has_warned && !self.storage.is_stopping() {
            info!(transactional_id = &**id, "a transaction is no longer blocked here");
        }
    }

    /// `remaining` has the partitions without a marker, after the first attempt. `None`: nothing is left to do
    /// for this shard.
    async fn try_to_end(
        &self,
        taken: &Uncommitted<Transactions, LedPartition>,
        id: &Text,
        remaining: &mut Option<TopicPartitions>,
    ) -> Option<Obstacle> {
        let (transactions, version) = (self.transactions(), self.transaction_version());
        let found = transactions.begin_after(taken, |transactions, _| transactions.ending(id));
        let Ok((Some(ending), decision)) = found else { return None };
        // No marker is written before the decision is committed.
        match transactions.committed(&decision).await {
            Ok(()) => {}
            Err(
                error @ CoordinatorError::Write(WriteError::TimedOut | WriteError::Unavailable),
            ) => {
                return Some(Obstacle::Decision(error));
            }
            Err(_) => return None,
        }
        let marker = TxnMarker {
            producer: ending.producer,
            aborts: ending.aborts,
            coordinator_epoch: decision.epoch().0,
            raises_epoch: ending.raises_epoch,
            decided_ms: Some(ending.decided_ms),
        };
        let partitions = remaining.take().unwrap_or(ending.partitions);
        let unmarked = self.write_markers(&marker, partitions).await.ok()?;
        *remaining = Some(unmarked.partitions);
        if unmarked.first.is_some() {
            return unmarked.first;
        }
        let ended = transactions.begin_after(taken, |transactions, ctx| {
            transactions.set_version(version);
            transactions.on_ended(id, ending.producer, ctx)
        });
        ended.ok()?.0.err().map(Obstacle::End)
    }

    /// Writes markers to all partitions. Returns those that could not take their marker yet.
    async fn write_markers(
        &self,
        marker: &TxnMarker,
        partitions: TopicPartitions,
    ) -> Result<Unmarked, Fenced> {
        let image = self.cluster.image();
        let (mut local, mut remote) = (Vec::new(), BTreeMap::<NodeId, TopicPartitions>::new());
        let mut unmarked = Unmarked::default();
        for (name, indexes) in partitions {
            // In a deleted topic there is nothing to end.
            let Some(topic) = image.topic(&name) else { continue };
            for index in indexes.into_iter().filter(|index| topic.partition(*index).is_some()) {
                let leader = topic.partition(index).and_then(|partition| partition.leader);
                match leader {
                    Some(leader) if leader == self.cluster.node => {
                        local.push((
                            name.clone(),
                            index,
                            self.write_marker(&image, &name, index, marker),
                        ));
                    }
                    Some(leader) => add(remote.entry(leader).or_default(), &name, index),
                    None => unmarked.add(&name, index, ErrorCode::LeaderNotAvailable),
                }
            }
        }
        // All requests are sent before this waits for the first response.
        let mut calls = Vec::with_capacity(remote.len());
        for (leader, partitions) in remote {
            let called = self.call_with_marker(leader, marker, &partitions);
            calls.push((partitions, called));
        }
        for (name, index, written) in local {
            let code = match written {
                Ok(written) => self.marker_committed(written).await,
                Err(code) => code,
            };
            if !is_marked(code)? {
                unmarked.add(&name, index, code);
            }
        }
        for (partitions, called) in calls {
            let result = match called {
                Some(called) => called.await.ok(),
                None => None,
            };
            let codes = result.map(|result| codes_by_partition(&result)).unwrap_or_default();
            for (name, indexes) in partitions {
                for index in indexes {
                    let code = codes.get(&(name.clone(), index)).copied();
                    let code = code.unwrap_or(ErrorCode::NetworkException);
                    if !is_marked(code)? {
                        unmarked.add(&name, index, code);
                    }
                }
            }
        }
        Ok(unmarked)
    }

    fn call_with_marker(
        &self,
        leader: NodeId,
        marker: &TxnMarker,
        partitions: &TopicPartitions,
    ) -> Option<oneshot::Receiver<WritableTxnMarkerResult>> {
        let topics = partitions.iter().map(|(name, indexes)| WritableTxnMarkerTopic {
            name: name.clone(),
            partition_indexes: indexes.iter().copied().collect(),
        });
        let item = WritableTxnMarker {
            producer_id: marker.producer.id.0,
            producer_epoch: marker.producer.epoch,
            transaction_result: !marker.aborts,
            topics: topics.collect(),
            coordinator_epoch: marker.coordinator_epoch,
            transaction_version: if marker.raises_epoch { RAISES_EPOCH } else { 0 },
            decided_ms: marker.decided_ms.unwrap_or(-1),
        };
        Some(self.marker_calls.call(&self.cluster.address_of(leader)?, partitions.clone(), item))
    }

    /// Writes a marker into a partition that this broker leads.
    pub fn write_marker(
        &self,
        image: &MetadataImage,
        topic: &str,
        index: i32,
        marker: &TxnMarker,
    ) -> Result<WrittenMarker, ErrorCode> {
        if topic == group::TOPIC {
            let written =
                self.groups.begin(Some(index), |groups, ctx| groups.on_marker(marker, ctx));
            let (written, decision) = written.map_err(|unavailable| match unavailable {
                CoordinatorError::NotCoordinator => ErrorCode::NotLeaderOrFollower,
                unavailable => unavailable.to_code(),
            })?;
            return match written {
                Ok(()) => Ok(WrittenMarker::Offsets { decision, code: ErrorCode::None }),
                Err(WriteError::ProducerFenced) => {
                    let code = ErrorCode::InvalidProducerEpoch;
                    Ok(WrittenMarker::Offsets { decision, code })
                }
                Err(error) => Err(error.code()),
            };
        }
        let topic = image.topic(topic).ok_or(ErrorCode::UnknownTopicOrPartition)?;
        let partition = self.storage.partition(topic, index).map_err(|error| error.to_code())?;
        let led = LedPartition::new(partition).ok_or(ErrorCode::NotLeaderOrFollower)?;
        match led.append_marker(marker) {
            Ok(end) => Ok(WrittenMarker::Records { led, end, code: ErrorCode::None }),
            // An earlier attempt may have written the marker, which may not be committed yet.
            Err(ProduceError::Append(AppendError::Producer(
                ProducerError::InvalidProducerEpoch { .. },
            ))) => {
                let (end, code) = (led.range().1, ErrorCode::InvalidProducerEpoch);
                Ok(WrittenMarker::Records { led, end, code })
            }
            Err(error) => Err(error.to_code()),
        }
    }

    /// Waits until the in-sync replicas have the marker, and returns the error code of the response.
    pub async fn marker_committed(&self, written: WrittenMarker) -> ErrorCode {
        match written {
            WrittenMarker::Records { led, end, code } => {
                let wait_max = self.cluster.env.duration(Bound::MarkerCommit);
                let committed = self.cluster.env.clock().timeout(wait_max, led.committed(end));
                match committed.await {
                    Ok(committed) => committed.map_or_else(|error| error.to_code(), |()| code),
                    Err(_) => ErrorCode::RequestTimedOut,
                }
            }
            WrittenMarker::Offsets { decision, code } => {
                let committed = self.groups.committed(&decision).await;
                committed.map_or_else(|error| error.to_code(), |()| code)
            }
        }
    }
}

fn add(partitions: &mut TopicPartitions, topic: &Text, index: i32) {
    partitions.entry(topic.clone()).or_default().insert(index);
}

fn codes_by_partition(result: &WritableTxnMarkerResult) -> BTreeMap<(Text, i32), ErrorCode> {
    let topics = result.topics.iter();
    let partitions = topics.flat_map(|topic| {
        topic.partitions.iter().map(|partition| {
            let code = ErrorCode::from_code(partition.error_code);
            let code = code.unwrap_or(ErrorCode::UnknownServerError);
            ((topic.name.clone(), partition.partition_index), code)
        })
    });
    partitions.cold_collect()
}

/// Whether the partition has the marker. All other errors are temporary, except that a later coordinator
/// has taken over.
fn is_marked(code: ErrorCode) -> Result<bool, Fenced> {
    match code {
        // The producer has a later epoch already, or an earlier attempt succeeded.
        ErrorCode::None | ErrorCode::InvalidProducerEpoch => Ok(true),
        ErrorCode::TransactionCoordinatorFenced => Err(Fenced),
        _ => Ok(false),
    }
}
