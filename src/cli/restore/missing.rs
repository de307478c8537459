//! Tells exactly which records a restore has left out.

use std::collections::BTreeSet;

use ottla_base::types::TopicId;
use ottla_commands::failure::Failure;
use ottla_commands::refusal::PARTLY_DONE;
use ottla_server::restore::layout::OFFSET_JUMP;
use ottla_storage::remote::point_reader::{PointReader, StoredLog};
use serde::Serialize;

#[derive(Serialize)]
pub struct MissingRecords {
    topic: String,
    partition: i32,
    start: i64,
    /// The first offset that is not missing.
    end: i64,
    reason: String,
}

/// The holes of these logs.
pub fn damaged_records(reader: &PointReader, logs: &[StoredLog]) -> Vec<MissingRecords> {
    let name = |id: TopicId| {
        reader.image.topic_by_id(id).map(|topic| topic.name.to_string()).unwrap_or_default()
    };

    let mut all = Vec::new();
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

/// The records of topics that come back empty, because of `--exclude` or `backup.exclude.topics`.
pub fn excluded_records(reader: &PointReader, topics: &BTreeSet<&str>) -> Vec<MissingRecords> {
    let PointReader { point, image, .. } = reader;
    let unknown_ends = point.unknown_ends(image);

    let mut all = Vec::new();
    for topic in topics.iter().filter_map(|name| image.topic(name)) {
        let has_backup = !image.is_excluded_from_backup(&topic.name);
        for (&partition, _) in topic.partitions.iter() {
            let id = (topic.id, partition);
            let cut = point.partitions.get(&id).map(|known| known.cut).unwrap_or_default();

            // The point does not know where a partition without a backup began.
            let start = if has_backup { cut.start.0 } else { 0 };
            let mut end = cut.end.0;
            let mut reason =
                if has_backup { "it is excluded" } else { "backup.exclude.topics names it" }
                    .to_owned();
            if unknown_ends.contains(&id) {
                end += i64::from(OFFSET_JUMP);
                reason.push_str(", and its true end is unknown");
            }

            if start < end {
                all.push(MissingRecords {
                    topic: topic.name.to_string(),
                    partition,
                    start,
                    end,
                    reason,
                });
            }
        }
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
