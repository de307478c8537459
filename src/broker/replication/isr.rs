//! Asks the controller to change in-sync sets, for all partitions that this broker leads.
//!
//! There is one request at a time, with all changes since the last one. Until the controller responds, a
//! leader waits for every replica that may be in the set.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::env::clock::Clock;
use ottla_base::env::{Branches, Env};
use ottla_base::limits::bound::Bound;
use ottla_base::limits::retry_warning::RetryWarning;
use ottla_base::types::{LeaderEpoch, NodeId, TopicIdPartition};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::alter_partition_request::{
    self, AlterPartitionRequest, BrokerState, TopicData,
};
use ottla_protocol::messages::alter_partition_response::{self, AlterPartitionResponse};
use ottla_storage::partition::Partition;
use ottla_storage::partition::replica::{IsrProposal, IsrProposalResult};
use ottla_storage::replicas::Storage;
use tracing::{debug, warn};

use crate::peers::cluster::ClusterView;

const RETRY_BACKOFF: Duration = Duration::from_millis(50);

type Proposals = BTreeMap<TopicIdPartition, (Arc<Partition>, IsrProposal)>;

pub(crate) struct IsrUpdates {
    pub cluster: Arc<ClusterView>,
    pub storage: Arc<Storage>,
}

impl IsrUpdates {
    pub(crate) async fn alter_partitions(self: Arc<Self>) {
        let mut warning = RetryWarning::default();
        loop {
            let env = &self.cluster.env;
            let partitions =
                self.storage.isr_changes.take(env.bound(Bound::PartitionChanges)).await;
            env.note_amount(Bound::PartitionChanges, partitions.len());

            let mut proposals = Proposals::new();
            let mut blocked = Vec::new();
            for partition in partitions {
                if !partition.is_responsive().await {
                    blocked.push(partition);
                } else if let Some(proposal) = partition.isr_proposal() {
                    proposals.insert((partition.topic_id, partition.index), (partition, proposal));
                }
            }
            self.requeue_later(blocked);

            match proposals.is_empty() {
                true => _ = warning.on_success(),
                false => self.alter(proposals, &mut warning).await,
            }
        }
    }

    /// Queues the proposals of partitions again when their disk responds.
    fn requeue_later(&self, blocked: Vec<Arc<Partition>>) {
        for partition in blocked {
            let clock = self.cluster.env.clock().clone();
            self.cluster.env.spawn("requeue-proposal", async move {
                while !partition.is_responsive().await {
                    clock.sleep(RETRY_BACKOFF).await;
                }
                if let Some(proposal) = partition.isr_proposal() {
                    partition.on_isr_proposal_result(&proposal, &IsrProposalResult::Unknown);
                }
            });
        }
    }

    async fn on_result(
        &self,
        partition: Arc<Partition>,
        proposal: &IsrProposal,
        result: &IsrProposalResult,
    ) {
        match partition.is_responsive().await {
            true => partition.on_isr_proposal_result(proposal, result),
            false => self.requeue_later(vec![partition]),
        }
    }

    async fn alter(&self, mut proposals: Proposals, warning: &mut RetryWarning) {
        let begun = self.cluster.env.clock().now();
        let answer = self.cluster.controller.commit(self.alter_request(&proposals)).await;
        let error = match answer.map(|(response, _)| read_results(&response)) {
            Ok(Ok(results)) => {
                for (id, result) in results {
                    if let Some((leader, proposal)) = proposals.remove(&id) {
                        log_result(&leader, &proposal, &result);
                        self.on_result(leader, &proposal, &result).await;
                    }
                }
                "its response has no result for the partition".to_owned()
            }
            Ok(Err(error)) => error.to_string(),
            Err(error) => error.to_string(),
        };
        let Some((partition, _)) = proposals.values().next() else {
            warning.on_success();
            return;
        };
        let now = self.cluster.env.clock().now();
        if let Some(time) = warning.on_failed_attempt(begun, now) {
            warn!(
                %partition,
                partitions = proposals.len(),
                %error,
                seconds = time.as_secs(),
                "ISR changes keep failing at the controller: writes with acks=all may wait"
            );
        }
        self.cluster.env.clock().sleep(RETRY_BACKOFF).await;
        for (partition, proposal) in proposals.into_values() {
            self.on_result(partition, &proposal, &IsrProposalResult::Unknown).await;
        }
    }

    fn alter_request(&self, proposals: &Proposals) -> AlterPartitionRequest {
        let own_epoch = self.cluster.epoch();
        let mut topics: Vec<TopicData> = Vec::new();
        for (&(topic_id, partition_index), (_, proposal)) in proposals {
            if topics.last().is_none_or(|last| last.topic_id != topic_id) {
                topics.push(TopicData { topic_id, ..TopicData::default() });
            }
            let member = |&(id, epoch): &(NodeId, _)| {
                let epoch = if id == self.cluster.node { Some(own_epoch) } else { epoch };
                BrokerState { broker_id: id.0, broker_epoch: epoch.map_or(-1, |epoch| epoch.0) }
            };
            let topic = topics.last_mut().expect("it was just pushed");
            topic.partitions.push(alter_partition_request::PartitionData {
                partition_index,
                leader_epoch: proposal.leader_epoch.0,
                new_isr_with_epochs: proposal.isr.iter().map(member).collect(),
                partition_epoch: proposal.partition_epoch,
                successor_id: proposal.successor.map_or(-1, |successor| successor.0),
                ..alter_partition_request::PartitionData::default()
            });
        }
        AlterPartitionRequest { broker_id: self.cluster.node.0, broker_epoch: own_epoch.0, topics }
    }

    /// Proposes to remove replicas that have fallen behind.
    pub(crate) async fn check_replicas_periodically(self: Arc<Self>) {
        let lag_max_ms = self.cluster.settings().config.replica_lag_time_max_ms.max(0) as u64;
        let lag_max = Duration::from_millis(lag_max_ms);
        loop {
            self.cluster.env.clock().sleep(lag_max / 2).await;
            let mut partitions = 0;
            for hosted in self.storage.partitions.all() {
                if hosted.partition.is_responsive().await && hosted.partition.on_tick(lag_max) {
                    partitions += 1;
                }
            }
            if partitions > 0 {
                warn!(
                    partitions,
                    "no other complete replica has answered since the restart; leading without one"
                );
            }
        }
    }
}

fn log_result(leader: &Partition, proposal: &IsrProposal, result: &IsrProposalResult) {
    let isr: Vec<String> = proposal.isr.iter().map(|(id, _)| id.0.to_string()).collect();
    let result = match result {
        IsrProposalResult::Committed { .. } => "committed",
        IsrProposalResult::NotApplied => "not applied",
        IsrProposalResult::Outdated => "outdated",
        IsrProposalResult::Unknown => "unknown",
    };
    debug!(partition = %leader, isr = %isr.join(","), result, "ISR change");
}

/// The result for each partition, or the error for the whole request.
fn read_results(
    response: &AlterPartitionResponse,
) -> Result<Vec<(TopicIdPartition, IsrProposalResult)>, ErrorCode> {
    if response.error_code != 0 {
        return Err(error_of(response.error_code));
    }
    let results = response.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|it| ((topic.topic_id, it.partition_index), read_result(it)))
    });
    Ok(results.collect())
}

fn error_of(code: i16) -> ErrorCode {
    ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError)
}

fn read_result(partition: &alter_partition_response::PartitionData) -> IsrProposalResult {
    match error_of(partition.error_code) {
        ErrorCode::None => IsrProposalResult::Committed {
            leader_epoch: LeaderEpoch(partition.leader_epoch),
            partition_epoch: partition.partition_epoch,
            isr: partition.isr.iter().copied().map(NodeId).collect(),
        },
        ErrorCode::OperationNotAttempted | ErrorCode::IneligibleReplica => {
            IsrProposalResult::NotApplied
        }
        ErrorCode::UnknownServerError | ErrorCode::NotController => IsrProposalResult::Unknown,
        _ => IsrProposalResult::Outdated,
    }
}

#[cfg(test)]
mod tests {
    use ottla_base::types::TopicId;
    use ottla_protocol::messages::alter_partition_response::{PartitionData, TopicData};

    use super::*;

    /// No metadata follows a refusal. A leader that missed it would wait for the refused replica for ever.
    #[test]
    fn a_refusal_of_one_partition_is_read_unless_the_whole_request_failed() {
        let (topic_id, error_code) = (TopicId([1; 16]), ErrorCode::IneligibleReplica.code());
        let refused = PartitionData { partition_index: 3, error_code, ..PartitionData::default() };
        let topics = vec![TopicData { topic_id, partitions: vec![refused] }];
        let mut response = AlterPartitionResponse { topics, ..AlterPartitionResponse::default() };
        assert_eq!(
            read_results(&response),
            Ok(vec![((topic_id, 3), IsrProposalResult::NotApplied)])
        );
        response.error_code = ErrorCode::StaleBrokerEpoch.code();
        assert_eq!(read_results(&response), Err(ErrorCode::StaleBrokerEpoch));
    }
}
