//! The loop that copies: it reads what is committed in one topic, writes it into another, and commits its
//! own offsets in the same transaction. So each record is copied once, whatever happens to the loop.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::cold::ColdCollect;
use ottla_client::CallError;
use ottla_client::fetch::LATEST;
use ottla_client::group::Committer;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::offset_fetch_request::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use ottla_protocol::wire::{Request, Text};
use ottla_sim_plan::clients::TransactionPlan;

use super::membership::Membership;
use super::producer::{Recipient, TransactionalProducer, Written};
use super::read::{TopicReader, Visibility};
use super::{PARTITIONS, Transactor, copies, group, originals};
use crate::calm::News;
use crate::{RETRY, Role, Workload};

/// Offsets that are committed with a transaction.
pub struct Offsets {
    pub group: String,
    pub topic: String,
    pub next: BTreeMap<u32, i64>,
    pub committer: Committer,
}

pub async fn run<E: Env>(transactor: &mut Transactor<'_, E>, index: usize) {
    let plan = &transactor.workload.plan;
    let (group, from, to) = (group(plan), originals(plan), copies(plan));
    // When all is over one of them goes on.
    let goes_on = plan.transactors.iter().position(|it| it.copies) == Some(index);
    let mut planned = transactor.ours.transactions.iter();
    let mut reader = TopicReader::new(transactor.workload, transactor.name, &from);
    let mut membership =
        Membership::new(transactor.ours.group_protocol, &group, &from, plan.session_ms() as i32);
    let mut knows_position = false;
    loop {
        let is_healed = transactor.workload.is_healed();
        if is_healed && !goes_on {
            return;
        }
        let next = planned.next().filter(|_| !is_healed).cloned().unwrap_or_default();
        match membership.refresh(&mut transactor.producer, transactor.name).await {
            Ok(is_changed) => knows_position &= !is_changed,
            Err(_) => {
                transactor.env.clock().sleep(RETRY).await;
                continue;
            }
        }
        // Meanwhile it may lose its partitions.
        transactor.sleep_ms(next.after_ms).await;
        // Its predecessor may have committed offsets until `init` fenced it.
        if !transactor.producer.is_ready() {
            knows_position = false;
            if let Err(code) = transactor.producer.init().await {
                transactor.recover(code).await;
                continue;
            }
        }
        if !knows_position {
            match committed_offsets(&mut transactor.producer, &group, &from).await {
                Ok(mut offsets) => {
                    offsets.retain(|partition, _| membership.partitions.contains(partition));
                    reader.seek(&offsets);
                }
                Err(code) => {
                    transactor.recover(code).await;
                    continue;
                }
            }
        }
        knows_position = match copy(
            transactor,
            &mut reader,
            (&group, &to),
            &membership.committer,
            &next,
        )
        .await
        {
            Ok(Copied::Some) => {
                let offsets = reader.positions().values().sum();
                transactor.workload.copied_offsets.store(offsets, Ordering::Relaxed);
                transactor.workload.report(transactor.name, News::Advanced);
                true
            }
            Ok(Copied::Nothing) if is_at_end(transactor, &reader).await => return,
            Ok(Copied::Nothing) => {
                transactor.env.clock().sleep(RETRY).await;
                true
            }
            Err(_) => false,
        };
    }
}

enum Copied {
    Some,
    Nothing,
}

async fn copy<E: Env>(
    transactor: &mut Transactor<'_, E>,
    reader: &mut TopicReader<'_>,
    (group, to): (&str, &str),
    committer: &Committer,
    planned: &TransactionPlan,
) -> Result<Copied, ErrorCode> {
    let read = match reader.read(&mut transactor.producer.client, Visibility::Committed).await {
        Ok(read) => read,
        Err(error) => {
            transactor.workload.note(transactor.name, format!("is told: {error}"));
            return Ok(Copied::Nothing);
        }
    };
    let mut by_partition: BTreeMap<u32, Vec<u64>> = BTreeMap::new();
    // Compaction leaves batches without records.
    for batch in read.iter().filter(|batch| !batch.records.is_empty()) {
        by_partition.entry(batch.partition).or_default().extend(&batch.records);
    }
    if by_partition.is_empty() {
        return Ok(Copied::Nothing);
    }
    let written = by_partition.into_iter().map(|(partition, copied)| {
        let records = transactor.next_records(copied.len());
        Written { topic: to, partition, records, copied }
    });
    let written: Vec<_> = written.collect();
    let (group, topic) = (group.to_string(), reader.topic.to_string());
    let offsets = Offsets { group, topic, next: reader.positions(), committer: committer.clone() };
    let copied = transactor.transact(&written, Some(&offsets), planned).await;
    if let Err(code) = copied {
        transactor.recover(code).await;
        return Err(code);
    }
    match planned.end.commits() {
        true => Ok(Copied::Some),
        false => Err(ErrorCode::None),
    }
}

/// Nobody writes any more, and all is copied.
async fn is_at_end<E: Env>(transactor: &mut Transactor<'_, E>, reader: &TopicReader<'_>) -> bool {
    let workload = transactor.workload;
    if !workload.is_healed() || is_written_to(workload) {
        return false;
    }
    let client = &mut transactor.producer.client;
    let mut ends = async || -> Result<BTreeMap<u32, i64>, CallError> {
        let topic = client.topic(reader.topic).await?;
        let mut ends = BTreeMap::new();
        for partition in 0..PARTITIONS {
            let end = client.list_offset(&topic, partition, LATEST).await?;
            ends.insert(partition, end.ok_or(CallError::IncompleteResponse)?.offset.0);
        }
        Ok(ends)
    };
    ends().await.is_ok_and(|ends| ends == reader.positions())
}

fn is_written_to(workload: &Workload) -> bool {
    let writes = |role: &Role| match role {
        Role::Transactor(index) => !workload.plan.transactors[*index].copies,
        _ => false,
    };
    workload.running().iter().any(writes)
}

/// Without those that an open transaction may replace: the brokers let the client wait for its end.
pub async fn committed_offsets<E: Env>(
    producer: &mut TransactionalProducer<'_, E>,
    group: &str,
    topic: &str,
) -> Result<BTreeMap<u32, i64>, ErrorCode> {
    let topics = vec![OffsetFetchRequestTopics {
        name: Text::new(topic),
        topic_id: producer.topic_id(topic).await,
        partition_indexes: (0..PARTITIONS as i32).collect(),
    }];
    let group_id = Text::new(group);
    let request = OffsetFetchRequest {
        groups: vec![OffsetFetchRequestGroup {
            group_id,
            topics: Some(topics),
            ..Default::default()
        }],
        require_stable: true,
        ..OffsetFetchRequest::default()
    };
    let code = |response: &<OffsetFetchRequest as Request>::Response| {
        let Some(group) = response.groups.first() else {
            return ErrorCode::UnknownServerError.code();
        };
        let partitions = group.topics.iter().flat_map(|topic| &topic.partitions);
        let mut codes = [group.error_code].into_iter().chain(partitions.map(|it| it.error_code));
        codes.find(|code| *code != 0).unwrap_or_default()
    };
    let to = Recipient::GroupCoordinator(group);
    let response = producer.ask(to, &request, u32::MAX, code).await?;
    let partitions = response.groups.iter().flat_map(|group| &group.topics);
    let partitions = partitions.flat_map(|topic| &topic.partitions);
    // -1: nothing was committed.
    let offsets = partitions.map(|it| (it.partition_index as u32, it.committed_offset.max(0)));
    Ok(offsets.cold_collect())
}
