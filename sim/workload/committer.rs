//! A consumer without group membership, and its administrator: it commits offsets, also earlier ones, deletes
//! them, and deletes the group. Nobody else uses its group, so it knows what each OffsetFetch may return.
//!
//! Some changes meet a transaction that commits the same offset. The later record wins, whenever the transaction
//! ends.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::Offset;
use ottla_client::group::Committer;
use ottla_client::{CallError, Client, Topic, check_error_code};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::delete_groups_request::DeleteGroupsRequest;
use ottla_protocol::messages::offset_delete_request::{
    OffsetDeleteRequest, OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use ottla_protocol::wire::Text;
use ottla_sim_invariants::causes::Standing;
use ottla_sim_invariants::{Invariant, Violation};
use ottla_sim_plan::clients::{CommitterAction, CommitterStep};
use ottla_sim_world::history::HistoryEvent;

use self::transaction::Transaction;
use super::{RETRY, Workload};

mod transaction;

pub const GROUP: &str = "committer";

/// The committed offset of one partition. `None`: it has none.
#[derive(Debug, Default)]
struct Register {
    acknowledged: Option<Offset>,
    /// The acknowledged change was sent then, or later. An expiry since then may have undone it.
    sent_at: u64,
    /// These had no response, so they may take effect at any time.
    in_doubt: BTreeSet<Option<Offset>>,
}

pub async fn run<E: Env>(env: &E, workload: &Workload, name: &str) {
    workload.wait_for_topics(env).await;
    let mut client = workload.client(env, name);
    let planned = &workload.plan.topics[0];
    let topic = loop {
        match client.topic(&planned.name).await {
            Ok(topic) => break topic,
            Err(_) => env.clock().sleep(RETRY).await,
        }
    };
    let mut registers: BTreeMap<u32, Register> = BTreeMap::new();
    for step in workload.plan.committer.iter().take_while(|_| !workload.is_healed()) {
        env.clock().sleep(Duration::from_millis(step.after_ms)).await;
        // It waits for a coordinator, so that few changes are in doubt.
        compare(workload, name, &mut client, &topic, &registers).await;
        registers.entry(step.partition).or_default();
        let transaction = match step.transaction {
            Some(planned) => Transaction::begin(env, workload, name).await.ok().zip(Some(planned)),
            None => None,
        };
        let Some((mut transaction, planned)) = transaction else {
            act(workload, name, &mut client, &topic, step, &mut registers).await;
            continue;
        };
        let mut is_written = planned.is_first
            && transaction.commit_offset(&topic, step.partition, planned.offset).await;
        let is_acknowledged = act(workload, name, &mut client, &topic, step, &mut registers).await;
        if !planned.is_first {
            is_written = transaction.commit_offset(&topic, step.partition, planned.offset).await;
        }
        // The offset of an open transaction is not visible.
        compare(workload, name, &mut client, &topic, &registers).await;
        let commits = planned.commits && is_written;
        let ended = transaction.end(&topic, step.partition, commits).await;
        workload.note(name, format!("ends its transaction, commits {commits}: {ended:?}"));
        let register = registers.entry(step.partition).or_default();
        match ended {
            _ if !commits || planned.is_first && is_acknowledged => {}
            Ok(()) => register.acknowledged = Some(Offset(planned.offset)),
            Err(_) => drop(register.in_doubt.insert(Some(Offset(planned.offset)))),
        }
    }
    compare(workload, name, &mut client, &topic, &registers).await;
}

/// Makes the change of a step, and notes its effect. Returns whether that is certain.
async fn act<E: Env>(
    workload: &Workload,
    name: &str,
    client: &mut Client<E>,
    topic: &Topic,
    step: &CommitterStep,
    registers: &mut BTreeMap<u32, Register>,
) -> bool {
    let asked = workload.now();
    let result = change(client, topic, step).await;
    workload.note(name, format!("{step:?}: {result:?}"));
    let value = match step.action {
        CommitterAction::Commit { offset } => Some(Offset(offset)),
        CommitterAction::DeleteOffset | CommitterAction::DeleteGroup => None,
    };
    // A former coordinator that knows no such offset deletes it without writing.
    let is_current = workload.plan.nodes.len() == 1
        || matches!(workload.coordinator_standing(name, GROUP, asked), Standing::Leader { .. });
    let is_certain = result.is_ok() && (value.is_some() || is_current);
    for (partition, register) in registers {
        match result {
            _ if *partition != step.partition && step.action != CommitterAction::DeleteGroup => {}
            Err(CallError::ErrorResponse { code: ErrorCode::GroupIdNotFound }) => {}
            _ if is_certain => (register.acknowledged, register.sent_at) = (value, asked),
            _ => drop(register.in_doubt.insert(value)),
        }
    }
    is_certain
}

async fn change<E: Env>(
    client: &mut Client<E>,
    topic: &Topic,
    step: &CommitterStep,
) -> Result<(), CallError> {
    match step.action {
        CommitterAction::Commit { offset } => {
            let offsets = [(topic.clone(), [(step.partition, Offset(offset))].into())];
            client.commit_offsets(GROUP, &Committer::administrator(), &offsets).await
        }
        CommitterAction::DeleteOffset => {
            let partitions =
                vec![OffsetDeleteRequestPartition { partition_index: step.partition as i32 }];
            let topics =
                vec![OffsetDeleteRequestTopic { name: Text::new(&topic.name), partitions }];
            let node = client.coordinator(GROUP).await?;
            let response = client
                .call(Some(node), &OffsetDeleteRequest { group_id: GROUP.into(), topics })
                .await?;
            check_error_code(response.error_code)?;
            let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
            partitions.try_for_each(|partition| check_error_code(partition.error_code))
        }
        CommitterAction::DeleteGroup => {
            let node = client.coordinator(GROUP).await?;
            let response = client
                .call(Some(node), &DeleteGroupsRequest { groups_names: vec![GROUP.into()] })
                .await?;
            check_error_code(
                response.results.first().ok_or(CallError::IncompleteResponse)?.error_code,
            )
        }
    }
}

/// Asks until the offsets are right. During faults a former coordinator may answer with old ones.
async fn compare<E: Env>(
    workload: &Workload,
    name: &str,
    client: &mut Client<E>,
    topic: &Topic,
    registers: &BTreeMap<u32, Register>,
) {
    let clock = client.env().clock().clone();
    let mut patience = workload.former_coordinator_max();
    loop {
        let asked = workload.now();
        if let Ok(mut topics) = client.committed_offsets(GROUP, Some(topic)).await {
            let offsets = topics.pop().map(|(_, offsets)| offsets).unwrap_or_default();
            let is_right = |(partition, register): (&u32, &Register)| {
                let found = offsets.get(partition).copied();
                let has_expired = || {
                    let expiries = workload.expiries();
                    expiries.has_offset_expired(GROUP, &topic.name, *partition, register.sent_at)
                };
                found == register.acknowledged
                    || register.in_doubt.contains(&found)
                    || found.is_none() && has_expired()
            };
            let is_right = registers.iter().all(is_right);
            let verdict = is_right.then_some(()).ok_or_else(|| {
                let evidence = format!("{name} finds {offsets:?} after {registers:?}");
                Violation::new(Invariant::CommittedOffsetKept, evidence)
            });
            let coordinator = workload.coordinator_standing(name, GROUP, asked);
            if let Err(lost) = workload.check_offsets(verdict, coordinator, !patience.is_zero()) {
                return workload.harness.broken(lost);
            }
            if is_right {
                return workload
                    .add(name, HistoryEvent::Compared { action: "offsets".to_string() });
            }
            if workload.is_healed() {
                patience = patience.saturating_sub(RETRY);
            }
        }
        clock.sleep(RETRY).await;
    }
}
