//! Tells exactly which records a restore has left out.

use std::collections::BTreeSet;

use ottla_base::types::TopicId;
use ottla_storage::remote::point_reader::{PointReader, StoredLog};
use serde::Serialize;

use crate::failure::Failure;
use crate::refusal::PARTLY_DONE;

#[derive(Serialize)]
pub struct MissingRecords {
    topic: String,
    partition: i32,
    start: i64,
    /// The first offset that is not missing.
    end: i64,
    reason: String,
}

pub fn missing_records(
    reader: &PointReader,
    logs: &[StoredLog],
    excluded: &BTreeSet<String>,
) -> Vec<MissingRecords> {
    let name = |id: TopicId| {
        reader.image.topic_by_id(id).map(|topic| topic.name.to_string()).unwrap_or_default()
    };

    let mut all = Vec::new();
    for (&(id, partition), point) in &reader.point.partitions {
        let topic = name(id);
        if excluded.contains(&topic) && point.cut.start < point.cut.end {
            let reason = "it is excluded".to_owned();
            all.push(MissingRecords {
                topic,
                partition,
                start: point.cut.start.0,
                end: point.cut.end.0,
                reason,
            });
        }
    }
    for log in logs {
        all.extend(log.holes.iter().map(|hole| MissingRecords {
            topic: name(log.id.0),
            partition: log.id.1,
            start: hole.offsets.start.0,
            end: hole.offsets.end.0,
            reason: hole.error.to_string(),
        }));
    }
    all
}

/// The records of the topics that `backup.exclude.topics` names. The point does not know where those began.
pub fn without_backup(reader: &PointReader, topics: &[&str]) -> Vec<MissingRecords> {
    let mut all = Vec::new();
    for topic in topics.iter().filter_map(|name| reader.image.topic(name)) {
        let partitions = reader.point.partitions.range((topic.id, 0)..=(topic.id, i32::MAX));
        let written = partitions.filter(|(_, point)| point.cut.end.0 > 0);
        all.extend(written.map(|(&(_, partition), point)| MissingRecords {
            topic: topic.name.to_string(),
            partition,
            start: 0,
            end: point.cut.end.0,
            reason: "backup.exclude.topics names it".to_owned(),
        }));
    }
    all
}

pub fn fail_if_any(missing: &[MissingRecords]) -> Result<(), Failure> {
    let line = |MissingRecords { topic, partition, start, end, reason }: &MissingRecords| {
        format!("{topic}:{partition} lacks offsets {start} to {}: {reason}", end - 1)
    };
    match missing {
        [] => Ok(()),
        _ => Err(Failure::Several { code: PARTLY_DONE, lines: missing.iter().map(line).collect() }),
    }
}

/// Adds the ways out to an error of damage.
pub fn with_remedy(failure: Failure) -> Failure {
    match failure {
        Failure::Data(line) => Failure::Data(format!(
            "{line}; `ottla backup repair` rebuilds a manifest, `ottla backup list` shows the intact points, and --skip-damaged restores all that can be read"
        )),
        other => other,
    }
}
