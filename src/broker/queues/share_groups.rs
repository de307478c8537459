//! What share groups need from other brokers: changes of their state at the share coordinators, and their lag.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::TopicIdPartition;
use ottla_base::types::cold::ColdCollect;
use ottla_coordinator::driver::Uncommitted;
use ottla_coordinator::group::share::state::{StateChange, StateOutcome};
use ottla_coordinator::group::{GroupContext, GroupError, Groups};
use ottla_coordinator::share::ShareKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::wire::Text;
use ottla_storage::partition::led_partition::LedPartition;
use tokio::sync::oneshot;

use crate::coordination::share_state::{self, Initialize};
use crate::queues::{Queues, log_ends};

/// An operator's request waits so long for an earlier change of its group. Then the client repeats it.
const BUSY_WAIT_MAX: Duration = Duration::from_secs(2);
const BUSY_BACKOFF: Duration = Duration::from_millis(20);

type Decision = Uncommitted<Groups, LedPartition>;

/// How far a group has come in a partition.
#[derive(Clone, Copy)]
pub(crate) struct Progress {
    /// -1 until the leader has chosen it.
    pub start_offset: i64,
    pub leader_epoch: i32,
    /// The records that are still to be processed. -1 without a start offset.
    pub lag: i64,
}

impl Progress {
    pub const NONE: Progress = Progress { start_offset: -1, leader_epoch: 0, lag: -1 };
}

/// Carries out the change that `begin` decides for an operator.
pub(crate) async fn change_state(
    queues: &Arc<Queues>,
    group_id: &str,
    begin: impl Fn(&mut Groups, &mut GroupContext<'_>) -> Result<StateChange, GroupError>,
) -> Result<(StateChange, StateOutcome), GroupError> {
    let clock = queues.env().clock();
    let deadline = clock.now().after(BUSY_WAIT_MAX);
    let (change, decision) = loop {
        let partition = queues.coordinators.partition_of_group(group_id);
        match queues.coordinators.groups().begin(partition, &begin)? {
            (Ok(change), decision) => break (change, decision),
            (Err(error), _)
                if error.code == ErrorCode::CoordinatorLoadInProgress && clock.now() < deadline =>
            {
                clock.sleep(BUSY_BACKOFF).await
            }
            (Err(error), decision) => {
                queues.coordinators.groups().committed(&decision).await?;
                return Err(error);
            }
        }
    };
    // The group waits for the end of the change, also if the client closes its connection.
    let ((sender, result), own) = (oneshot::channel(), queues.clone());
    queues.env().spawn("share-state-change", async move {
        let _ = sender.send(carry_out(&own, &change, &decision).await.map(|it| (change, it)));
    });
    result.await.map_err(|_| GroupError::new(ErrorCode::NotCoordinator, "The broker stops."))?
}

pub(crate) async fn carry_out(
    queues: &Arc<Queues>,
    change: &StateChange,
    decision: &Decision,
) -> Result<StateOutcome, GroupError> {
    let (groups, mut outcome) = (queues.coordinators.groups(), StateOutcome::default());
    let deleted = change.delete.iter().flat_map(|(&id, &count)| (0..count).map(move |i| (id, i)));
    let deleted: Vec<TopicIdPartition> = deleted.collect();
    let committed = groups.committed(decision).await;
    if committed.is_ok() {
        delete(queues, &change.group_id, deleted, &mut outcome).await;
        initialize(queues, change, &mut outcome).await;
    } else {
        let all = deleted.iter().chain(change.initialize.keys());
        outcome.errors.extend(all.map(|&it| (it, ErrorCode::CoordinatorNotAvailable)));
    }
    let (stored, end) =
        groups.begin_after(decision, |it, ctx| it.on_state_changed(change, &outcome, ctx))?;
    committed?;
    stored?;
    groups.committed(&end).await?;
    Ok(outcome)
}

async fn delete(
    queues: &Arc<Queues>,
    group: &Text,
    partitions: Vec<TopicIdPartition>,
    outcome: &mut StateOutcome,
) {
    let keys = partitions.iter().map(|it| key(group, *it)).collect();
    let results = share_state::delete(&queues.coordinators, keys).await;
    // A topic that the share coordinator does not know may be new. If it was deleted, the next attempt leaves it out.
    let failed = partitions.into_iter().zip(results).filter(|(_, result)| result.is_err());
    outcome.errors.extend(failed.map(|(it, _)| (it, ErrorCode::CoordinatorNotAvailable)));
}

async fn initialize(queues: &Arc<Queues>, change: &StateChange, outcome: &mut StateOutcome) {
    let StateChange { group_id, state_epoch, initialize, .. } = change;
    let item = |(&partition, &start_offset)| {
        (key(group_id, partition), Initialize { state_epoch: *state_epoch, start_offset })
    };
    let items = initialize.iter().map(item).collect();
    let results = share_state::initialize(&queues.coordinators, items).await;
    let mut fenced = Vec::new();
    for (&partition, result) in initialize.keys().zip(results) {
        let Err(mut code) = result else { continue };
        if code == ErrorCode::FencedStateEpoch {
            // The next attempt has a higher epoch.
            fenced.push(key(group_id, partition));
            code = ErrorCode::CoordinatorNotAvailable;
        }
        outcome.errors.insert(partition, code);
    }
    let summaries = share_state::summarize(&queues.coordinators, fenced).await;
    outcome.fenced_by = summaries.into_iter().flatten().map(|it| it.state_epoch).max();
}

pub(crate) fn key(group: &Text, (topic, partition): TopicIdPartition) -> ShareKey {
    ShareKey { group: group.clone(), topic, partition }
}

/// Asks the share coordinators, and then the leaders of the partitions.
pub(crate) async fn progress(
    queues: &Arc<Queues>,
    keys: Vec<ShareKey>,
) -> BTreeMap<ShareKey, Result<Progress, ErrorCode>> {
    let summaries = share_state::summarize(&queues.coordinators, keys.clone()).await;
    let partitions = keys.iter().map(|key| (key.topic, key.partition)).cold_collect();
    let ends = log_ends::of_leaders(queues, partitions).await;
    let all = keys.into_iter().zip(summaries).map(|(key, summary)| {
        let progress = summary.and_then(|it| {
            let (start_offset, complete) = (it.start_offset, i64::from(it.delivery_complete_count));
            let lag = match ends.get(&(key.topic, key.partition)) {
                _ if start_offset < 0 || complete < 0 => -1,
                // A reset may have put the start offset behind the end.
                Some(end) => (end - complete).saturating_sub(start_offset).max(0),
                None => return Err(ErrorCode::LeaderNotAvailable),
            };
            Ok(Progress { start_offset, leader_epoch: it.leader_epoch, lag })
        });
        (key, progress)
    });
    all.cold_collect()
}
