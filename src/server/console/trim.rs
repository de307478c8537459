//! Deletes the first records of partitions. The deletion takes the offsets of its preview, so it spares what was
//! written after the user has looked.

use std::collections::BTreeMap;

use ottla_admin::words::plural;
use ottla_client::fetch::EARLIEST;
use ottla_client::offsets::Position;
use ottla_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use ottla_protocol::wire::Text;
use serde::{Deserialize, Serialize};

use super::cluster::{CHANGE_MS, Cluster, leaders_of};
use super::page::{Done, Named};
use super::problem::{Outcome, Problem, check};
use super::records::{position, resolve};

#[derive(Deserialize)]
pub(super) struct Selection {
    name: String,
    partition: Option<i32>,
    before: String,
}

#[derive(Serialize)]
pub(super) struct Preview {
    items: Vec<Cut>,
}

#[derive(Serialize)]
struct Cut {
    partition: i32,
    from: i64,
    to: i64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Trim {
    /// The first offset to keep, by partition.
    before: BTreeMap<i32, i64>,
}

pub(super) async fn preview(cluster: &Cluster, selection: Selection) -> Outcome<Preview> {
    let before = position(&selection.before)?;
    let mut leaders = leaders_of(&[cluster.topic(&selection.name).await?]);
    leaders.retain(|(_, index), _| selection.partition.is_none_or(|wanted| wanted == *index));
    if leaders.is_empty() {
        return Err(Problem::not_found("the topic has no such partition"));
    }

    let starts = cluster.offsets(&leaders, EARLIEST, false).await;
    let resolved = resolve(cluster, &leaders, before, false).await;

    let mut items = Vec::new();
    for place in leaders.keys() {
        let partition = place.1;
        let (Some(&from), Some(&(to, end))) = (starts.get(place), resolved.get(place)) else {
            return Err(Problem::unavailable(format!(
                "no leader answers for partition {partition}"
            )));
        };
        if matches!(before, Position::At(offset) if offset.0 > end) {
            return Err(Problem::invalid(format!(
                "partition {partition} ends at {end}: choose the end to delete all"
            )));
        }
        items.extend((from < to).then_some(Cut { partition, from, to }));
    }
    Ok(Preview { items })
}

pub(super) async fn delete(cluster: &Cluster, Named { name }: Named, trim: Trim) -> Outcome<Done> {
    let leaders = leaders_of(&[cluster.topic(&name).await?]);
    let name = Text::new(&name);

    let mut by_leader = BTreeMap::<i32, Vec<DeleteRecordsPartition>>::new();
    for (&partition_index, &offset) in &trim.before {
        match leaders.get(&(name.clone(), partition_index)).copied() {
            None => {
                return Err(Problem::not_found(format!(
                    "the topic has no partition {partition_index}"
                )));
            }
            Some(..0) => {
                return Err(Problem::unavailable(format!(
                    "partition {partition_index} has no leader"
                )));
            }
            // Kafka takes -1 for the end.
            Some(_) if offset < 0 => return Err(Problem::invalid("an offset is 0 or more")),
            Some(leader) => by_leader
                .entry(leader)
                .or_default()
                .push(DeleteRecordsPartition { partition_index, offset }),
        }
    }

    let mut results = Vec::new();
    for (leader, partitions) in by_leader {
        let topics = vec![DeleteRecordsTopic { name: name.clone(), partitions }];
        match cluster
            .change(Some(leader), &DeleteRecordsRequest { topics, timeout_ms: CHANGE_MS })
            .await
        {
            Ok(response) => {
                let partitions = response.topics.into_iter().flat_map(|topic| topic.partitions);
                results.extend(partitions.map(|partition| check(partition.error_code, None)));
            }
            Err(problem) => results.push(Err(problem)),
        }
    }

    let done = results.iter().filter(|result| result.is_ok()).count();
    match results.into_iter().find_map(Result::err) {
        None => Ok(Done {}),
        Some(problem) => {
            let all = plural(trim.before.len(), "partition");
            Err(Problem::new(
                problem.status,
                format!("the deletion is confirmed for {done} of {all}: {}", problem.line),
            ))
        }
    }
}
