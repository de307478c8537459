//! `--list`, `--verify` and `--cancel` of `kafka-reassign-partitions`.

use std::collections::BTreeSet;

use ottla_admin::Admin;
use ottla_admin::cluster::{self, PartitionId};
use ottla_admin::reassignment::directories::Places;
use ottla_admin::reassignment::file::Assignment;
use ottla_admin::reassignment::running::{self, Running};
use ottla_admin::reassignment::{self, Move, Report, layout, throttle};
use ottla_admin::words::joined;
use ottla_base::types::cold::ColdCollect;

use super::ending;
use crate::cluster::reassignments::conclude;
use crate::kafka::error::Error;
use crate::kafka::{plain, print_line, report};

pub async fn list(admin: &Admin) -> Result<(), Error> {
    let changes = running::between_brokers(admin).await?;
    if changes.is_empty() {
        return print_line("No partition reassignments found.");
    }

    print_line("Current partition reassignments:")?;
    for change in &changes {
        let all = [change.to.clone(), change.removed()].concat();
        let mut line = format!("{}:", change.name());
        for (name, brokers) in
            [("replicas", all), ("adding", change.added()), ("removing", change.removed())]
        {
            if !brokers.is_empty() {
                line += &format!(" {name}: {}.", joined(brokers));
            }
        }
        print_line(&line)?;
    }
    Ok(())
}

/// Returns whether all moves of the file have ended.
pub async fn verify(admin: &Admin, wanted: &[Assignment]) -> Result<bool, Error> {
    let running = running_of(admin, wanted).await?;
    let moving: BTreeSet<PartitionId> = between_brokers(&running).map(Move::id).cold_collect();
    let topics: BTreeSet<String> = wanted.iter().map(|entry| entry.topic.clone()).cold_collect();
    let partitions = cluster::partitions(admin, Some(&Vec::from_iter(topics))).await?;

    report("Status of partition reassignment:")?;
    for entry in wanted {
        let name = plain(&entry.name());
        let found = layout::find(&partitions, &entry.topic, entry.partition);

        report(&match found.map_or(&[][..], |partition| &partition.replicas) {
            _ if moving.contains(&entry.id()) => {
                format!("Reassignment of partition {name} is still in progress.")
            }
            replicas if replicas == entry.replicas => {
                format!("Reassignment of partition {name} is completed.")
            }
            replicas => format!(
                "There is no active reassignment of partition {name}, but replica set is {} rather than {}.",
                joined(replicas),
                joined(&entry.replicas),
            ),
        })?;
    }

    let mut lines = Vec::new();
    let mut has_ended = running.changes.is_empty();
    for entry in wanted {
        for (&broker, directory) in &entry.log_dirs {
            has_ended &= running.places.current(&entry.id(), broker).is_some();
            lines.push(plain(&directory_status(&running.places, entry, broker, directory)));
        }
    }
    report(&lines.join("\n"))?;
    Ok(has_ended)
}

fn directory_status(places: &Places, entry: &Assignment, broker: i32, wanted: &str) -> String {
    let name = entry.name();
    let id = entry.id();

    match (places.current(&id, broker), places.future(&id, broker)) {
        _ if places.rests_in(&id, broker, wanted) => {
            format!("Reassignment of replica {name}-{broker} completed successfully.")
        }
        (None, _) => format!(
            "Partition {name} is not found in any live log dir on broker {broker}. There is likely an offline log \
             directory on the broker."
        ),
        (Some(_), Some(future)) if future == wanted => {
            format!("Reassignment of replica {name}-{broker} is still in progress.")
        }
        (Some(_), Some(future)) => format!(
            "Partition {name} on broker {broker} is being moved to log dir {future} instead of {wanted}."
        ),
        (Some(current), None) => format!(
            "Partition {name} on broker {broker} is not being moved from log dir {current} to {wanted}."
        ),
    }
}

pub async fn cancel(admin: &Admin, wanted: &[Assignment]) -> Result<(), Error> {
    let running = running_of(admin, wanted).await?;
    let mut cancelled = Report::default();
    reassignment::cancel(admin, &running, &mut cancelled).await?;
    conclude(cancelled, Ok(()))?;

    let names = Vec::from_iter(between_brokers(&running).map(Move::name));
    report(&match names.is_empty() {
        true => "None of the specified partition reassignments are active.".to_owned(),
        false => format!(
            "Successfully cancelled partition reassignment{} for: {}",
            ending(&names),
            joined(&names)
        ),
    })?;

    let between_disks = running.changes.iter().filter(|change| !change.log_dirs.is_empty());
    let names = Vec::from_iter(between_disks.map(Move::name));
    report(&match names.is_empty() {
        true => "None of the specified partition moves are active.".to_owned(),
        false => format!(
            "Successfully cancelled log directory move{} for: {}",
            ending(&names),
            joined(&names)
        ),
    })
}

pub async fn clear_throttles(admin: &Admin, wanted: &[Assignment]) -> Result<(), Error> {
    let mut cleared = Report::default();

    if reassignment::may_remove_throttle(admin, &mut cleared).await? {
        let mut topics = Vec::from_iter(wanted.iter().map(|entry| entry.topic.clone()));
        topics.dedup();
        let brokers =
            Vec::from_iter(cluster::describe(admin).await?.brokers.iter().map(|broker| broker.id));

        report(&format!(
            "Clearing broker-level throttles on broker{} {}",
            ending(&brokers),
            joined(&brokers)
        ))?;
        report(&format!(
            "Clearing topic-level throttles on topic{} {}",
            ending(&topics),
            plain(&joined(&topics))
        ))?;
        throttle::remove_from(admin, &topics, &mut cleared).await?;
    }
    Ok(conclude(cleared, Ok(()))?)
}

async fn running_of(admin: &Admin, wanted: &[Assignment]) -> Result<Running, Error> {
    let ids: BTreeSet<PartitionId> = wanted.iter().map(Assignment::id).cold_collect();
    let mut running = Running::read(admin).await?;
    running.changes.retain(|change| ids.contains(&change.id()));
    Ok(running)
}

fn between_brokers(running: &Running) -> impl Iterator<Item = &Move> {
    running.changes.iter().filter(|change| change.from != change.to)
}
