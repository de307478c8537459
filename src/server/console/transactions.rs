//! Transactions: first those that hang, then the open ones, then the rest.

use std::time::Duration;

use ottla_admin::cluster::partitions;
use ottla_admin::transactions::{self, hanging};
use ottla_base::types::cold::ColdSort;
use serde::Serialize;

use super::cluster::Cluster;
use super::groups::details::TopicPartitions;
use super::page::{Page, Paging};
use super::problem::{Outcome, Problem};

/// A transaction that has written more recently may only be ending.
const IDLE_MIN: Duration = Duration::from_secs(5);

#[derive(Serialize)]
pub(super) struct Row {
    /// `None` for one that hangs.
    id: Option<String>,
    state: String,
    producer_id: i64,
    age_ms: Option<i64>,
    topics: Vec<TopicPartitions>,
    /// Where one that hangs begins.
    offset: Option<i64>,
}

pub(super) async fn list(cluster: &Cluster, paging: Paging) -> Outcome<Page<Row>> {
    let admin = cluster.admin();
    let mut listing = transactions::list(&admin, None).await?;
    listing.items.retain(|listed| paging.matches(&listed.transactional_id));
    let mut open = transactions::describe_open(&admin, &listing.items).await;
    listing.items.cold_sort_by_key(|listed| !open.contains_key(&listed.transactional_id));

    let mut warnings = listing.warnings();
    let mut rows = hanging_rows(cluster, &mut warnings).await?;
    for listed in listing.items {
        let details = open.remove(&listed.transactional_id);
        let age_ms = details.as_ref().and_then(|details| details.age_ms(admin.wall_ms()));
        let topics = details.into_iter().flat_map(|details| details.partitions);
        rows.push(Row {
            id: Some(listed.transactional_id),
            state: listed.state,
            producer_id: listed.producer_id,
            age_ms,
            topics: topics
                .map(|(topic, partitions)| TopicPartitions { topic, partitions })
                .collect(),
            offset: None,
        });
    }
    paging.page(rows, warnings)
}

async fn hanging_rows(cluster: &Cluster, warnings: &mut Vec<String>) -> Outcome<Vec<Row>> {
    let admin = cluster.admin();
    let mut all = partitions(&admin, None).await?;
    if all.iter().any(|partition| partition.leader.is_none()) {
        warnings.push(
            "partitions without a leader were not searched for hanging transactions".to_owned(),
        );
        all.retain(|partition| partition.leader.is_some());
    }

    let search = hanging::find(&admin, &all, IDLE_MIN).await.unwrap_or_else(|error| {
        warnings.push(format!("hanging transactions are not shown: {}", Problem::from(error).line));
        hanging::Search::default()
    });
    warnings.extend(search.doubt);

    let rows = search.found.into_iter().map(|open| Row {
        id: None,
        state: "Hanging".to_owned(),
        producer_id: open.producer_id,
        age_ms: Some(open.idle_ms),
        topics: vec![TopicPartitions { topic: open.topic, partitions: vec![open.partition] }],
        offset: Some(open.offset),
    });
    Ok(rows.collect())
}
