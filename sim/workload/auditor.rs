//! At random moments, asks each coordinator about all that its log names, and compares that with a replay of the log.
//!
//! A response counts if neither the log nor the metadata of its node has changed since the replay.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{NodeId, Offset, TopicIdPartition};
use ottla_client::Client;
use ottla_coordinator::group::consumer::assignor::Assignor;
use ottla_coordinator::group::kind::GroupKind;
use ottla_coordinator::group::{self, Groups};
use ottla_coordinator::share::{self, ShareKey, ShareStates};
use ottla_coordinator::transaction::{self, Transactions};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::consumer_group_describe_request::ConsumerGroupDescribeRequest;
use ottla_protocol::messages::describe_groups_request::DescribeGroupsRequest;
use ottla_protocol::messages::describe_transactions_request::DescribeTransactionsRequest;
use ottla_protocol::messages::offset_fetch_request::{OffsetFetchRequest, OffsetFetchRequestGroup};
use ottla_protocol::messages::read_share_group_state_summary_request::{
    PartitionData, ReadShareGroupStateSummaryRequest, ReadStateSummaryData,
};
use ottla_protocol::messages::share_group_describe_request::ShareGroupDescribeRequest;
use ottla_protocol::messages::streams_group_describe_request::StreamsGroupDescribeRequest;
use ottla_protocol::messages::streams_group_describe_response::DescribedGroup;
use ottla_protocol::wire::{Request, Text};
use ottla_sim_invariants::Violation;
use ottla_sim_invariants::cases::Rule;
use ottla_sim_invariants::coordinators::{CommittedOffsets, ReplicaLog, compare};
use ottla_sim_world::prng::{Prng, Subsystem};

use super::Workload;

pub async fn run<E: Env>(env: &E, workload: &Workload, name: &str) {
    workload.wait_for_topics(env).await;
    let plan = &workload.plan;
    let mut prng = Prng::stream(plan.seed, Subsystem::Workload, u64::MAX - 1, 0);
    let mut client = workload.client(env, name);
    let pause_max = Duration::from_millis(2 * plan.lasts_ms / plan.audits + 1);

    loop {
        let pause = prng.duration(Duration::ZERO..pause_max);
        if Duration::from_nanos(workload.now()) + pause > Duration::from_millis(plan.lasts_ms) {
            return;
        }
        env.clock().sleep(pause).await;

        let Ok(topics) = client.topics().await else { continue };
        let names = [group::TOPIC, transaction::TOPIC, share::TOPIC];
        for topic in topics.iter().filter(|topic| names.contains(&topic.name.as_str())) {
            for (index, leader) in (0..).zip(&topic.leaders) {
                let Some(node) = *leader else { continue };
                let partition = (topic.id, index);
                let Some(log) = workload.harness.replica_log(node, partition, Offset(0)) else {
                    continue;
                };
                let mut audit = Audit { workload, client: &mut client, node, partition, log: &log };
                if let Err(Violation { invariant, evidence }) = audit.run(&topic.name).await {
                    let place = format!("{}-{index} on {node:?}", topic.name);
                    workload.broken(invariant, format!("{place}, below {}: {evidence}", log.end));
                }
            }
        }
    }
}

struct Audit<'a, E: Env> {
    workload: &'a Workload,
    client: &'a mut Client<E>,
    node: NodeId,
    partition: TopicIdPartition,
    log: &'a ReplicaLog,
}

type Verdict = Result<(), Violation>;

impl<E: Env> Audit<'_, E> {
    async fn run(&mut self, topic: &str) -> Verdict {
        match topic {
            group::TOPIC => {
                let groups = self.log.replay()?;
                for id in self.log.names() {
                    self.members(&groups, &id).await?;
                    self.offsets(&groups, &id).await?;
                }
            }
            transaction::TOPIC => {
                let transactions = self.log.replay()?;
                for id in self.log.names() {
                    self.transaction(&transactions, &id).await?;
                }
            }
            _ => {
                let states = self.log.replay()?;
                for key in self.log.share_keys() {
                    self.share_state(&states, &key).await?;
                }
            }
        }
        Ok(())
    }

    async fn members(&mut self, groups: &Groups, id: &Text) -> Verdict {
        let group_ids = vec![id.clone()];
        let image = &self.log.image;
        match groups.get(id).map(|group| &group.kind) {
            None | Some(GroupKind::Classic(_)) => {
                let request = DescribeGroupsRequest { groups: group_ids, ..Default::default() };
                let told = self.ask(&request).await.and_then(|mut told| told.groups.pop());
                // A rebalance is stored when it ends, and a group without members need not be stored at all.
                let told = told.filter(|told| told.group_state == "Stable");
                let stored = groups.describe(id, 0);
                self.judge(Rule::ClassicGroupReplay, id, told, stored)
            }
            Some(GroupKind::Consumer(_)) => {
                let request = ConsumerGroupDescribeRequest { group_ids, ..Default::default() };
                let told = self.ask(&request).await.and_then(|mut told| told.groups.pop());
                let told = told.filter(|told| is_decided(told.error_code));
                // Where the members name none, the assignor is an option of the broker.
                let default = told.as_ref().and_then(|told| Assignor::find(&told.assignor_name));
                let stored =
                    groups.describe_consumer(id, image, default.unwrap_or(Assignor::ALL[0]));
                self.judge(Rule::ConsumerGroupReplay, id, told, stored)
            }
            Some(GroupKind::Share(_)) => {
                let request = ShareGroupDescribeRequest { group_ids, ..Default::default() };
                let told = self.ask(&request).await.and_then(|mut told| told.groups.pop());
                let told = told.filter(|told| is_decided(told.error_code));
                let stored = groups.describe_share(id, image).expect("it is of this kind");
                self.judge(Rule::ShareGroupReplay, id, told, stored)
            }
            Some(GroupKind::Streams(_)) => {
                let request = StreamsGroupDescribeRequest { group_ids, ..Default::default() };
                let told = self.ask(&request).await.and_then(|mut told| told.groups.pop());
                let told = told.filter(|told| is_decided(told.error_code)).map(stored_part);
                let stored = groups.describe_streams(id, false, image).expect("it is of this kind");
                self.judge(Rule::StreamsGroupReplay, id, told, stored_part(stored))
            }
        }
    }

    async fn offsets(&mut self, groups: &Groups, id: &Text) -> Verdict {
        let group =
            OffsetFetchRequestGroup { group_id: id.clone(), topics: None, ..Default::default() };
        let request = OffsetFetchRequest { groups: vec![group], ..Default::default() };
        let told = self.ask(&request).await.and_then(|mut told| told.groups.pop());
        // OffsetFetch answers as of the high watermark.
        let told =
            told.filter(|told| told.error_code == 0 && self.log.high_watermark == self.log.end);
        let told = told.map(|told| -> CommittedOffsets {
            let offsets = told.topics.into_iter().flat_map(|topic| {
                topic.partitions.into_iter().map(move |partition| {
                    let metadata = partition.metadata.unwrap_or_default();
                    let value =
                        (partition.committed_offset, partition.committed_leader_epoch, metadata);
                    ((topic.topic_id, partition.partition_index), value)
                })
            });
            offsets.cold_collect()
        });
        self.judge(Rule::OffsetsReplay, id, told, self.log.offsets_of(groups.get(id)))
    }

    async fn transaction(&mut self, transactions: &Transactions, id: &Text) -> Verdict {
        let request = DescribeTransactionsRequest { transactional_ids: vec![id.clone()] };
        let told = self.ask(&request).await.and_then(|mut told| told.transaction_states.pop());
        let told = told.filter(|told| is_decided(told.error_code));
        self.judge(Rule::TransactionReplay, id, told, transactions.describe(id))
    }

    async fn share_state(&mut self, states: &ShareStates, key: &ShareKey) -> Verdict {
        let partitions = vec![PartitionData { partition: key.partition, leader_epoch: -1 }];
        let topics = vec![ReadStateSummaryData { topic_id: key.topic, partitions }];
        let request = ReadShareGroupStateSummaryRequest { group_id: key.group.clone(), topics };
        let told =
            self.ask(&request).await.and_then(|mut told| told.results.pop()?.partitions.pop());
        let told = told.filter(|told| told.error_code == 0).map(|told| share::state::Summary {
            state_epoch: told.state_epoch,
            leader_epoch: told.leader_epoch,
            start_offset: told.start_offset,
            delivery_complete_count: told.delivery_complete_count,
        });
        self.judge(Rule::ShareStateReplay, &key.to_string(), told, states.summary(key))
    }

    /// `None`: there is no response about the state that was replayed.
    async fn ask<R: Request>(&mut self, request: &R) -> Option<R::Response> {
        if !self.is_unchanged() || self.workload.is_healed() {
            return None;
        }
        let response = self.client.call(Some(self.node), request).await.ok()?;
        self.is_unchanged().then_some(response)
    }

    fn is_unchanged(&self) -> bool {
        let now = self.workload.harness.replica_log(self.node, self.partition, self.log.end);
        now.is_some_and(|now| now.end == self.log.end && Arc::ptr_eq(&now.image, &self.log.image))
    }

    fn judge<T: Debug + PartialEq>(
        &self,
        rule: Rule,
        name: &str,
        told: Option<T>,
        stored: T,
    ) -> Verdict {
        self.workload.judges(rule, told.is_none());
        told.map_or(Ok(()), |told| compare(name, &told, &stored))
    }
}

/// Members' offsets are only in memory. So are the partition counts, which follow the metadata with the next heartbeat.
fn stored_part(mut group: DescribedGroup) -> DescribedGroup {
    for member in &mut group.members {
        member.task_offsets.clear();
        member.task_end_offsets.clear();
    }

    let subtopologies =
        group.topology.iter_mut().flat_map(|topology| topology.subtopologies.iter_mut().flatten());
    for part in subtopologies {
        let topics =
            part.state_changelog_topics.iter_mut().chain(&mut part.repartition_source_topics);
        topics.for_each(|topic| topic.partitions = 0);
    }
    group
}

/// Whether a coordinator has looked at its state for this response.
fn is_decided(code: i16) -> bool {
    let codes = [ErrorCode::None, ErrorCode::GroupIdNotFound, ErrorCode::TransactionalIdNotFound];
    codes.iter().any(|known| known.code() == code)
}
