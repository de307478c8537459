//! Topics, their partitions and their options.

use std::collections::BTreeMap;

use ottla_admin::cluster::{Partition, of_topics};
use ottla_admin::health::Adding;
use ottla_admin::options::Resource;
use ottla_admin::topics::{self, Creation};
use ottla_admin::{offsets, safeguards};
use ottla_base::types::cold::ColdSort;
use ottla_client::fetch::{EARLIEST, LATEST};
use ottla_client::offsets::Isolation;
use ottla_config::checks::alter::ResourceType;
use ottla_protocol::messages::create_partitions_request::{
    CreatePartitionsRequest, CreatePartitionsTopic,
};
use ottla_protocol::messages::delete_topics_request::{DeleteTopicState, DeleteTopicsRequest};
use ottla_protocol::messages::metadata_response::MetadataResponseTopic;
use ottla_protocol::wire::Text;
use serde::{Deserialize, Serialize};

use super::brokers::sizes;
use super::cluster::{CHANGE_MS, Cluster};
use super::options::{self, Options, without_unit};
use super::page::{Done, Named, Page, Paging};
use super::problem::{Outcome, check, only};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NewTopic {
    name: String,
    partitions: Option<i32>,
    replication_factor: Option<i16>,
    #[serde(default)]
    options: BTreeMap<String, String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "snake_case")]
pub(super) enum Change {
    Partitions(i32),
    /// `None` removes an option.
    Options(BTreeMap<String, Option<String>>),
}

#[derive(Serialize)]
pub(super) struct TopicRow {
    name: String,
    is_internal: bool,
    partitions: usize,
    replication_factor: usize,
    under_replicated: usize,
    offline: usize,
    size_bytes: Option<i64>,
    /// By the offsets, so with markers and what compaction has removed.
    records: Option<i64>,
    /// The sum of the end offsets. Two of them give a rate.
    written: Option<i64>,
    #[serde(skip)]
    all: Vec<Partition>,
}

#[derive(Serialize)]
pub(super) struct PartitionRow {
    partition: i32,
    leader: Option<i32>,
    replicas: Vec<i32>,
    isr: Vec<i32>,
    is_under_replicated: bool,
    #[serde(flatten)]
    log: Log,
}

#[derive(Serialize)]
struct Log {
    start: Option<i64>,
    end: Option<i64>,
    /// Of the largest replica.
    size_bytes: Option<i64>,
}

pub(super) async fn list(cluster: &Cluster, paging: Paging) -> Outcome<Page<TopicRow>> {
    let mut topics = cluster.metadata(None).await?.topics;
    topics.retain(|topic| paging.matches(topic.name.as_deref().unwrap_or_default()));
    topics.cold_sort_by_key(|topic| topic.is_internal);
    let mut rows = rows_of(cluster, &topics).await;

    if ["size_bytes", "records", "written"].into_iter().any(|field| paging.sorts_by(field)) {
        measure(cluster, &mut rows).await?;
        return paging.page(rows, cluster.warnings());
    }

    let mut page = paging.page(rows, Vec::new())?;
    measure(cluster, &mut page.items).await?;
    page.warnings = cluster.warnings();
    Ok(page)
}

pub(super) async fn summary(cluster: &Cluster, Named { name }: Named) -> Outcome<TopicRow> {
    let topics = [cluster.topic(&name).await?];
    let mut rows = rows_of(cluster, &topics).await;

    measure(cluster, &mut rows).await?;
    only(rows)
}

pub(super) async fn describe(
    cluster: &Cluster,
    Named { name }: Named,
    paging: Paging,
) -> Outcome<Page<PartitionRow>> {
    let mut partitions = of_topics(&[cluster.topic(&name).await?]);
    partitions.retain(|partition| paging.matches(&partition.index.to_string()));
    let adding = Adding::list(&cluster.admin(), &partitions).await;
    let logs = logs_of(cluster, &partitions).await?;

    let rows = partitions.into_iter().zip(logs).map(|(partition, log)| PartitionRow {
        is_under_replicated: adding.is_under_replicated(&partition),
        partition: partition.index,
        leader: partition.leader,
        replicas: partition.replicas,
        isr: partition.isr,
        log,
    });
    paging.page(rows.collect(), cluster.warnings())
}

pub(super) async fn options(cluster: &Cluster, Named { name }: Named) -> Outcome<Options> {
    options::describe(cluster, ResourceType::Topic, Resource::Topic(name)).await
}

/// `None` if that of a partition is unknown.
pub(super) async fn topic_sizes(
    cluster: &Cluster,
    partitions: &[Partition],
) -> Outcome<BTreeMap<String, Option<i64>>> {
    let ids = Vec::from_iter(partitions.iter().map(Partition::id));
    let dirs = sizes(cluster, &ids).await?;

    let mut sums = BTreeMap::<String, Option<i64>>::new();
    for id @ (topic, _) in &ids {
        let sum = sums.entry(topic.clone()).or_insert(Some(0));
        *sum = sum.zip(dirs.size(id)).map(|(sum, size)| sum + size.cast_signed());
    }
    Ok(sums)
}

/// With what the metadata tells.
async fn rows_of(cluster: &Cluster, topics: &[MetadataResponseTopic]) -> Vec<TopicRow> {
    let partitions = of_topics(topics);
    let adding = Adding::list(&cluster.admin(), &partitions).await;

    let mut rest = partitions.into_iter();
    let row = |topic: &MetadataResponseTopic| {
        let all = Vec::from_iter(rest.by_ref().take(topic.partitions.len()));
        TopicRow {
            name: topic.name.as_deref().unwrap_or_default().to_owned(),
            is_internal: topic.is_internal,
            partitions: all.len(),
            replication_factor: all.first().map_or(0, |partition| partition.replicas.len()),
            under_replicated: all
                .iter()
                .filter(|partition| adding.is_under_replicated(partition))
                .count(),
            offline: all.iter().filter(|partition| partition.leader.is_none()).count(),
            size_bytes: None,
            records: None,
            written: None,
            all,
        }
    };
    topics.iter().map(row).collect()
}

/// Adds what only the brokers know. A sum that would lack a partition is unknown.
async fn measure(cluster: &Cluster, rows: &mut [TopicRow]) -> Outcome<()> {
    let mut partitions = Vec::new();
    for row in rows.iter_mut() {
        partitions.append(&mut row.all);
    }

    let mut all = logs_of(cluster, &partitions).await?.into_iter();
    for row in rows {
        let logs = Vec::from_iter(all.by_ref().take(row.partitions));
        row.size_bytes = logs.iter().map(|log| log.size_bytes).sum();
        row.records = logs.iter().map(|log| Some(log.end? - log.start?)).sum();
        row.written = logs.iter().map(|log| log.end).sum();
    }
    Ok(())
}

/// In the order of `partitions`.
async fn logs_of(cluster: &Cluster, partitions: &[Partition]) -> Outcome<Vec<Log>> {
    let admin = cluster.admin();
    let leaders = offsets::by_leader(partitions);
    let ids = Vec::from_iter(partitions.iter().map(Partition::id));
    let (starts, ends, dirs) = tokio::join!(
        offsets::list(&admin, &leaders, EARLIEST, Isolation::ReadUncommitted),
        offsets::list(&admin, &leaders, LATEST, Isolation::ReadUncommitted),
        sizes(cluster, &ids),
    );

    let dirs = dirs?;
    let logs = ids.iter().map(|id| Log {
        start: starts.offsets.get(id).copied(),
        end: ends.offsets.get(id).copied(),
        size_bytes: dirs.size(id).map(u64::cast_signed),
    });
    Ok(logs.collect())
}

pub(super) async fn create(cluster: &Cluster, new: NewTopic) -> Outcome<Done> {
    let NewTopic { name, partitions, replication_factor, options } = new;
    let mut topic = topics::NewTopic { name, partitions, replication_factor, ..Default::default() };
    for (key, value) in options {
        let value = without_unit(ResourceType::Topic, &key, &value)?;
        topic.options.insert(key, Some(value));
    }

    Creation::within_ms(CHANGE_MS).create(&cluster.admin(), &topic).await?;
    Ok(Done {})
}

pub(super) async fn alter(
    cluster: &Cluster,
    Named { name }: Named,
    change: Change,
) -> Outcome<Done> {
    match change {
        Change::Partitions(count) => {
            let topics =
                vec![CreatePartitionsTopic { name: Text::new(&name), count, assignments: None }];
            let request =
                CreatePartitionsRequest { topics, timeout_ms: CHANGE_MS, validate_only: false };
            let result = only(cluster.change(None, &request).await?.results)?;
            check(result.error_code, result.error_message.as_ref()).map(|()| Done {})
        }
        Change::Options(changes) => {
            options::alter(cluster, ResourceType::Topic, Resource::Topic(name), changes).await
        }
    }
}

pub(super) async fn delete(cluster: &Cluster, Named { name }: Named) -> Outcome<Done> {
    safeguards::check_not_internal([name.as_str()])?;

    let topics = vec![DeleteTopicState { name: Some(Text::new(&name)), ..Default::default() }];
    let request = DeleteTopicsRequest { topics, timeout_ms: CHANGE_MS, ..Default::default() };
    let result = only(cluster.change(None, &request).await?.responses)?;
    check(result.error_code, result.error_message.as_ref()).map(|()| Done {})
}
