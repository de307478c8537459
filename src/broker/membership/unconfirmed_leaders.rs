//! Reports which partitions wait for a peer before their restarted leader serves them: to the controller, so that
//! they count as offline, and in the log, with what ends the wait.
//!
//! Also reports when the leader of an unclean election serves. The controller removes no replica
//! before that, and a leader without a live follower has no change of its ISR to say it with.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::env::clock::Clock;
use ottla_base::env::{Branches, Env};
use ottla_base::limits::bound::Bound;
use ottla_base::types::NodeId;
use ottla_metadata::topic::{LeaderRecoveryState, PartitionRegistration};
use ottla_protocol::messages::alter_partition_request::{
    AlterPartitionRequest, BrokerState, PartitionData, TopicData,
};
use ottla_storage::replicas::table::HostedPartition;
use tracing::{info, warn};

use crate::Broker;

/// The usual wait is one fetch of a follower.
const FIRST_REPORT_AFTER: Duration = Duration::from_secs(3);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Default)]
struct Waits {
    partitions: usize,
    first: Option<String>,
    peers: BTreeSet<NodeId>,
    /// The waits that have begun or ended, unknown to the metadata.
    unreported: Vec<TopicData>,
    /// The leader of an unclean election does not serve yet, as while it reads the object store.
    is_any_recovering: bool,
}

pub(crate) async fn report_unconfirmed_leaders(broker: Arc<Broker>) {
    let mut gained = broker.leadership_gained();
    loop {
        tokio::select! {
            biased;
            _ = gained.changed() => broker.env().clock().sleep(FIRST_REPORT_AFTER).await,
            // A report may arrive at the controller when its wait is over.
            () = broker.wait_recorded.notified() => {}
        }
        report_until_confirmed(&broker).await;
    }
}

async fn report_until_confirmed(broker: &Broker) {
    let clock = broker.env().clock();
    let mut warned_at = None;
    loop {
        let waits = find_waits(broker).await;
        if waits.partitions == 0 && waits.unreported.is_empty() && !waits.is_any_recovering {
            break;
        }

        if waits.partitions > 0
            && warned_at.is_none_or(|at| clock.now().since(at) >= WARNING_INTERVAL)
        {
            warned_at = Some(clock.now());
            warn_of(&waits);
        }
        if !waits.unreported.is_empty() {
            let has_more = broker.env().reaches(Bound::PartitionChanges, waits.unreported.len());
            let request = AlterPartitionRequest {
                broker_id: broker.node().0,
                broker_epoch: broker.epoch().0,
                topics: waits.unreported,
            };
            // What fails is still unreported in the next round.
            let response = broker.controller().handle(request).await;
            let is_accepted = response
                .topics
                .iter()
                .flat_map(|topic| &topic.partitions)
                .any(|result| result.error_code == 0);
            if has_more && is_accepted {
                continue;
            }
        }
        clock.sleep(CHECK_INTERVAL).await;
    }

    if warned_at.is_some() {
        info!("no partition waits for another replica any more");
    }
}

async fn find_waits(broker: &Broker) -> Waits {
    let image = broker.image();
    let mut waits = Waits::default();
    for HostedPartition { partition, .. } in broker.storage.partitions.all() {
        let Some(known) = image.partition(partition.topic_id, partition.index) else { continue };
        if known.leader != Some(broker.node()) {
            continue;
        }

        let peers =
            if partition.is_responsive().await { partition.awaited_peers() } else { Vec::new() };
        let is_waiting = !peers.is_empty();

        let is_unclean =
            known.leader_recovery_state == LeaderRecoveryState::Recovering && !known.awaits_peer();
        let has_recovered = is_unclean && partition.has_recovered(known.leader_epoch);
        waits.is_any_recovering |= is_unclean && !has_recovered;

        if (has_recovered || is_waiting != known.awaits_peer())
            && !broker.env().reaches(Bound::PartitionChanges, waits.unreported.len())
        {
            let state = if is_waiting {
                LeaderRecoveryState::Recovering
            } else {
                LeaderRecoveryState::Recovered
            };
            let partitions = vec![proposal(partition.index, known, state)];
            waits.unreported.push(TopicData { topic_id: partition.topic_id, partitions });
        }
        if is_waiting {
            waits.partitions += 1;
            waits.first.get_or_insert_with(|| partition.to_string());
            waits.peers.extend(peers);
        }
    }
    waits
}

/// The ISR stays as it is. If the replica proposes another one meanwhile, the partition epoch lets only one pass.
fn proposal(
    partition_index: i32,
    known: &PartitionRegistration,
    state: LeaderRecoveryState,
) -> PartitionData {
    let member = |id: &NodeId| BrokerState { broker_id: id.0, broker_epoch: -1 };
    PartitionData {
        partition_index,
        leader_epoch: known.leader_epoch.0,
        partition_epoch: known.partition_epoch,
        new_isr_with_epochs: known.isr.iter().map(member).collect(),
        leader_recovery_state: state.to_wire(),
        ..PartitionData::default()
    }
}

fn warn_of(waits: &Waits) {
    let brokers: Vec<String> = waits.peers.iter().map(|id| id.0.to_string()).collect();
    warn!(
        partitions = waits.partitions,
        first = %waits.first.as_deref().unwrap_or_default(),
        brokers = %brokers.join(","),
        "partitions wait for another replica: this broker has restarted, and may lack records that \
         those brokers have. Start them. If one will not return, `ottla cluster unregister NODE` or an \
         unclean election ends the wait, and gives up records that only it has. Consumers then wait \
         until min.insync.replicas replicas are in sync"
    );
}
