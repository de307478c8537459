//! The share coordinators, as this broker sees them. It is the coordinator for the partitions of
//! `__share_group_state` that it leads, and calls other brokers, which may be Kafka's, for the others.

use std::sync::Arc;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::DynEnv;
use ottla_base::limits::bound::Bound;
use ottla_base::types::NodeId;
use ottla_client::pool::ConnectionPool;
use ottla_config::tables::broker::BrokerConfig;
use ottla_coordinator::driver::{Coordinator, Options};
use ottla_coordinator::runtime::partition_of;
use ottla_coordinator::share::state::Summary;
use ottla_coordinator::share::{ShareKey, ShareStateConfig, ShareStates, TOPIC};
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::wire::Request;
use ottla_storage::partition::led_partition::LedPartition;

use self::calls::{Batched, Delete, Read, StateCall, Summarize, Write};
use crate::coordination::coordinators::{Coordinators, compression};
use crate::peers::batched_calls::BatchedCalls;

pub(crate) mod calls;

const BACKOFF_MIN: Duration = Duration::from_millis(10);
const BACKOFF_MAX: Duration = Duration::from_millis(250);
/// The result of an item whose outcome is unknown.
const UNAVAILABLE: ErrorCode = ErrorCode::CoordinatorNotAvailable;

pub(crate) type ShareCoordinator = Coordinator<ShareStates, LedPartition>;
/// One for each item, in their order.
pub(crate) type Results<T> = Vec<Result<T, ErrorCode>>;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Initialize {
    pub state_epoch: i32,
    /// With -1 the leader chooses it.
    pub start_offset: i64,
}

/// The requests to other coordinators.
pub(crate) struct RemoteCalls {
    initialize: Arc<BatchedCalls<Batched<Initialize>>>,
    read: Arc<BatchedCalls<Batched<Read>>>,
    write: Arc<BatchedCalls<Batched<Write>>>,
    delete: Arc<BatchedCalls<Batched<Delete>>>,
    summarize: Arc<BatchedCalls<Batched<Summarize>>>,
}

impl RemoteCalls {
    pub(super) fn new(env: &DynEnv, pool: &ConnectionPool<DynEnv>) -> RemoteCalls {
        RemoteCalls {
            initialize: BatchedCalls::new(env, pool),
            read: BatchedCalls::new(env, pool),
            write: BatchedCalls::new(env, pool),
            delete: BatchedCalls::new(env, pool),
            summarize: BatchedCalls::new(env, pool),
        }
    }
}

pub(super) fn share_coordinator(env: &DynEnv, config: &BrokerConfig) -> Arc<ShareCoordinator> {
    let machine = ShareStateConfig {
        updates_per_snapshot: config.share_coordinator_snapshot_update_records_per_snapshot as u32,
        prune_interval_ms: config.share_coordinator_state_topic_prune_interval_ms as u64,
    };
    let options = Options {
        topic: TOPIC,
        machine,
        compression: compression(config.share_coordinator_state_topic_compression_codec),
        commit_timeout: Duration::from_millis(config.share_coordinator_write_timeout_ms as u64),
        load_bytes: config.share_coordinator_load_buffer_size as u32,
        memory_bytes_max: config.coordinator_memory_max_bytes as usize,
    };
    Arc::new(Coordinator::new(env, options))
}

pub(crate) async fn initialize(
    node: &Coordinators,
    items: Vec<(ShareKey, Initialize)>,
) -> Results<()> {
    call(node, &node.share_calls.initialize, items).await
}

pub(crate) async fn delete(node: &Coordinators, keys: Vec<ShareKey>) -> Results<()> {
    let items = keys.into_iter().map(|key| (key, Delete)).collect();
    call(node, &node.share_calls.delete, items).await
}

pub(crate) async fn summarize(node: &Coordinators, keys: Vec<ShareKey>) -> Results<Summary> {
    let items = keys.into_iter().map(|key| (key, Summarize)).collect();
    call(node, &node.share_calls.summarize, items).await
}

pub(crate) async fn read(
    node: &Coordinators,
    item: (ShareKey, Read),
) -> Result<<Read as StateCall>::Output, ErrorCode> {
    call(node, &node.share_calls.read, vec![item]).await.remove(0)
}

pub(crate) async fn write(node: &Coordinators, item: (ShareKey, Write)) -> Result<(), ErrorCode> {
    call(node, &node.share_calls.write, vec![item]).await.remove(0)
}

/// Decides the items in the coordinators of this broker.
pub(crate) async fn decide_here<C: StateCall>(
    node: &Coordinators,
    items: Vec<&(ShareKey, C)>,
) -> Results<C::Output> {
    let (image, coordinator) = (node.cluster.image(), &node.shares);
    let api = <C::Request as Request>::API;
    let needs_state = matches!(api, ApiKey::ReadShareGroupState | ApiKey::WriteShareGroupState);
    let mut begun = Vec::with_capacity(items.len());
    for (key, item) in items {
        let index =
            image.topic(TOPIC).map(|it| partition_of(&key.to_string(), it.partition_count()));
        let decided = coordinator.begin(index, |states, ctx| match key.partition {
            ..0 => Err(ErrorCode::InvalidRequest),
            index if image.partition(key.topic, index).is_some() => item.decide(key, states, ctx),
            _ if needs_state && states.get(key).is_none() => Err(ErrorCode::InvalidRequest),
            _ => Err(ErrorCode::UnknownTopicOrPartition),
        });
        begun.push(decided.map_err(|error| error.to_code()));
    }
    coordinator.all_committed(begun).await.into_iter().map(|result| result?).collect()
}

/// Repeats the items that no coordinator has decided, until the time limit.
async fn call<C: StateCall>(
    node: &Coordinators,
    remote: &Arc<BatchedCalls<Batched<C>>>,
    items: Vec<(ShareKey, C)>,
) -> Results<C::Output> {
    let clock = node.cluster.env.clock();
    let deadline = clock.now().after(node.cluster.env.duration(Bound::ShareStateCall));
    let mut backoff = BACKOFF_MIN;
    let mut results = vec![Err(UNAVAILABLE); items.len()];
    let mut open = Vec::from_iter(0..items.len());
    while !open.is_empty() && clock.now() < deadline {
        let (mut here, mut sent) = (Vec::new(), Vec::new());
        for &at in &open {
            let Some((index, leader)) = find_coordinator(node, &items[at].0) else { continue };
            if leader == node.cluster.node {
                here.push(at);
            } else if let Some(peer) = node.cluster.address_of(leader) {
                sent.push((at, remote.call(&peer, index, items[at].clone())));
            }
        }
        let local = here.iter().map(|at| &items[*at]).collect();
        let mut decided = Vec::from_iter(here.into_iter().zip(decide_here(node, local).await));
        for (at, response) in sent {
            if let Ok(Ok(result)) = clock.timeout(deadline.since(clock.now()), response).await {
                decided.push((at, result));
            }
        }
        for (at, result) in decided {
            results[at] = result.map_err(|code| match code {
                ErrorCode::NotCoordinator | ErrorCode::CoordinatorLoadInProgress => UNAVAILABLE,
                code => code,
            });
        }
        open.retain(|at| matches!(results[*at], Err(UNAVAILABLE)));
        if !open.is_empty() {
            clock.sleep(backoff).await;
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }
    results
}

/// The partition that stores the key, and its leader.
fn find_coordinator(node: &Coordinators, key: &ShareKey) -> Option<(i32, NodeId)> {
    let image = node.cluster.image();
    let Some(topic) = image.topic(TOPIC) else {
        node.on_demand.create_missing_topics_for(None, [TOPIC].into_iter());
        return None;
    };
    let index = partition_of(&key.to_string(), topic.partition_count());
    Some((index, topic.partition(index)?.leader?))
}

/// Runs the coordinators of this broker, for ever.
pub(super) async fn run(node: &Coordinators) {
    let pruning = async {
        loop {
            node.shares.wait_for_work().await;
            prune(node).await;
        }
    };
    tokio::select! {
        biased;
        () = node.shares.run() => {}
        () = pruning => {}
    }
}

/// Deletes the records that no replay needs. What fails is done the next time.
async fn prune(node: &Coordinators) {
    let (coordinator, mut begun) = (&node.shares, Vec::new());
    let Some(topic) = node.cluster.image().topic(TOPIC).cloned() else { return };
    for (index, epoch) in coordinator.led() {
        let decided = coordinator.begin(Some(index), |states, ctx| {
            // An older image than the one that made this broker the coordinator may lack new topics.
            let image = node.cluster.image();
            let is_old = image.partition(topic.id, index).is_none_or(|it| it.leader_epoch != epoch);
            states.prune(|id| is_old || image.topic_by_id(id).is_some(), ctx)
        });
        if let Ok((Some(start), uncommitted)) = decided {
            begun.push(Ok::<_, ErrorCode>(((index, start), uncommitted)));
        }
    }
    let mut pruned = Vec::new();
    for (index, start) in coordinator.all_committed(begun).await.into_iter().flatten() {
        let partition =
            node.storage.partition(&topic, index).ok().filter(|it| it.log_start() < start);
        pruned.extend(partition.filter(|it| it.delete_records(start.0).is_ok()));
    }
    node.storage.make_log_starts_durable(&pruned).await;
}
