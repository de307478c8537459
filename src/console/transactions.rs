//! Transactions: first those that hang, then the open ones, then the rest.
//!
//! One hangs if it is open in a partition, and no coordinator will end it (KIP-664).

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::cluster::{Cluster, Leaders, Place, by_leader, leaders_of};
use super::page::Paging;
use super::problem::Outcome;
use crate::client::fetch::LATEST;
use crate::coordinator::transaction::TOPIC;
use crate::protocol::messages::describe_producers_request::{
    DescribeProducersRequest, TopicRequest,
};
use crate::protocol::messages::describe_producers_response::ProducerState;
use crate::protocol::messages::describe_transactions_request::DescribeTransactionsRequest;
use crate::protocol::messages::describe_transactions_response::TransactionState as Described;
use crate::protocol::messages::list_transactions_request::ListTransactionsRequest;
use crate::protocol::messages::list_transactions_response::TransactionState as Listed;
use crate::protocol::wire::Text;
use crate::types::cold::{ColdCollect, ColdFromIter, ColdSort};

/// A transaction that has written more recently may only be ending.
const IDLE_MS_MIN: i64 = 5000;

enum Row {
    Hanging(Place, ProducerState),
    Known(i32, Listed),
}

pub(super) async fn list(cluster: &Cluster, paging: Paging) -> Outcome<Value> {
    let metadata = cluster.metadata(None).await?;
    let leaders = leaders_of(&metadata.topics);
    let open = open_in(cluster, &leaders).await;
    let requests = Vec::from_iter(
        metadata.brokers.iter().map(|it| (it.node_id, ListTransactionsRequest::default())),
    );
    let (mut listed, mut warnings) = (Vec::new(), Vec::new());
    for (node, response) in cluster.call_each(requests).await {
        warnings.extend(
            (response.error_code != 0)
                .then(|| format!("broker {node} is still loading its transactions")),
        );
        listed.extend(response.transaction_states.into_iter().map(|it| (node, it)));
    }
    let has_all = warnings.is_empty()
        && leaders.iter().all(|((topic, _), leader)| **topic != *TOPIC || *leader >= 0);
    let mut rows = Vec::new();
    // Whoever sees only some transactional ids would take the others for unknown.
    if has_all && cluster.backend.sees_all_transactions(cluster.caller()) {
        rows = hanging(cluster, &leaders, open, &listed).await;
    } else if !open.is_empty() {
        warnings.push("hanging transactions are not shown: that needs all coordinators, and Describe on all ids".into());
    }
    listed.retain(|(_, it)| paging.matches(&it.transactional_id));
    listed
        .cold_sort_by_key(|(_, it)| (!is_open(&it.transaction_state), it.transactional_id.clone()));
    rows.extend(listed.into_iter().map(|(node, it)| Row::Known(node, it)));
    let page = paging.cut(rows);
    let known = page
        .items
        .iter()
        .filter_map(|row| if let Row::Known(node, it) = row { Some((*node, it)) } else { None });
    let described = describe(cluster, known.collect()).await;
    warnings.extend(cluster.warnings());
    let now_ms = cluster.backend.now_ms();
    Ok(page.to_json(&warnings, |row| match row {
        Row::Hanging((topic, index), it) => json!({
            "id": null,
            "state": "Hanging",
            "producer_id": it.producer_id,
            "age_ms": now_ms.saturating_sub(it.last_timestamp).max(0),
            "topics": [{ "topic": &**topic, "partitions": [index] }],
            "offset": it.current_txn_start_offset,
        }),
        Row::Known(_, it) => {
            let details = described.get(&it.transactional_id).filter(|it| is_open(&it.transaction_state));
            let topics = details.into_iter().flat_map(|it| &it.topics);
            json!({
                "id": &*it.transactional_id,
                "state": &*it.transaction_state,
                "producer_id": it.producer_id,
                "age_ms": details.map(|it| (now_ms - it.transaction_start_time_ms).max(0)),
                "topics": Vec::from_iter(topics.map(|it| json!({ "topic": &*it.topic, "partitions": it.partitions }))),
                "offset": null,
            })
        }
    }))
}

fn is_open(state: &str) -> bool {
    state == "Ongoing" || state.starts_with("Prepare")
}

/// The transactions that are open in partitions and idle. Only partitions whose last stable offset lags are asked.
async fn open_in(cluster: &Cluster, leaders: &Leaders) -> Vec<(Place, ProducerState)> {
    let (stable, ends) = tokio::join!(
        cluster.offsets(leaders, LATEST, true),
        cluster.offsets(leaders, LATEST, false)
    );
    let is_held =
        |place: &Place| stable.get(place).is_some_and(|stable| Some(stable) < ends.get(place));
    let held: Leaders = leaders
        .iter()
        .filter(|it| is_held(it.0))
        .map(|(place, leader)| (place.clone(), *leader))
        .cold_collect();
    let requests = by_leader(&held).into_iter().map(|(leader, topics)| {
        let topics = topics
            .into_iter()
            .map(|(name, partition_indexes)| TopicRequest { name, partition_indexes });
        (leader, DescribeProducersRequest { topics: topics.collect() })
    });
    let (responses, mut open) = (cluster.call_each(Vec::from_iter(requests)).await, Vec::new());
    let idle_since_ms = cluster.backend.now_ms() - IDLE_MS_MIN;
    for topic in responses.into_iter().flat_map(|(_, it)| it.topics) {
        for partition in topic.partitions {
            let idle = partition
                .active_producers
                .into_iter()
                .filter(|it| it.last_timestamp <= idle_since_ms);
            let place = (topic.name.clone(), partition.partition_index);
            open.extend(
                idle.filter(|it| it.current_txn_start_offset >= 0).map(|it| (place.clone(), it)),
            );
        }
    }
    open
}

async fn describe(cluster: &Cluster, listed: Vec<(i32, &Listed)>) -> BTreeMap<Text, Described> {
    let mut requests = BTreeMap::<i32, DescribeTransactionsRequest>::new();
    for (node, it) in listed {
        requests.entry(node).or_default().transactional_ids.push(it.transactional_id.clone());
    }
    let states =
        cluster.call_each(requests).await.into_iter().flat_map(|(_, it)| it.transaction_states);
    states.map(|it| (it.transactional_id.clone(), it)).cold_collect()
}

/// Those of `open` that no coordinator has, and that are still open after the coordinators were asked.
async fn hanging(
    cluster: &Cluster,
    leaders: &Leaders,
    mut open: Vec<(Place, ProducerState)>,
    listed: &[(i32, Listed)],
) -> Vec<Row> {
    let producers = BTreeSet::cold_from_iter(open.iter().map(|(_, it)| it.producer_id));
    let owners = listed.iter().filter(|(_, it)| producers.contains(&it.producer_id));
    for state in describe(cluster, owners.map(|(node, it)| (*node, it)).collect()).await.values() {
        let has = |(topic, index): &Place| {
            state.topics.iter().any(|it| it.topic == *topic && it.partitions.contains(index))
        };
        open.retain(|(place, it)| {
            state.error_code == 0 && !(it.producer_id == state.producer_id && has(place))
        });
    }
    let still = open_in(
        cluster,
        &open.iter().map(|(place, _)| (place.clone(), leaders[place])).cold_collect(),
    )
    .await;
    open.retain(|it| still.contains(it) && cluster.warnings().is_empty());
    open.into_iter().map(|(place, it)| Row::Hanging(place, it)).collect()
}
