//! What must still hold after the last copy of something was destroyed.
//!
//! The usual checks pass over damaged partitions. Here they must be honest instead: what is read
//! was sent (`NoFailureWithoutCause`), a log that was damaged below its recovery point is refused,
//! not cut, and nobody is led past what is missing (`DamageReported`). Everything else is checked
//! as ever.
//!
//! A broker whose metadata log was damaged may refuse to start. If it starts it knows all that it
//! knew (`SnapshotMatchesLog`), and topics, records and answers are checked as if nothing had
//! happened.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Mutex;

use ottla_base::env::probe::Event;
use ottla_base::types::{Offset, TopicId};
use ottla_sim_invariants::{Invariant, Violation};
use ottla_sim_world::disk::volume::Volume;
use ottla_sim_world::history::{Entry, HistoryEvent, topic_name};
use ottla_sim_world::world::World;

use super::state::image::{self, View};
use super::state::log_dir;
use crate::budget::Budget;

const RECOVERY_POINTS: &str = "recovery-point-offset-checkpoint";

pub struct DamageChecker {
    budget: Budget,
    /// By node, topic and partition: the topic's name, from before it was damaged.
    names: Mutex<BTreeMap<(usize, TopicId, i32), String>>,
    /// How far the metadata went that a node served from a disk, also before it was damaged.
    published: Mutex<BTreeMap<DiskId, Offset>>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct DiskId {
    node: usize,
    replacements: u64,
}

impl DamageChecker {
    pub fn new(budget: Budget) -> DamageChecker {
        DamageChecker { budget, names: Mutex::default(), published: Mutex::default() }
    }

    /// Whether `event` is of something damaged; then it was checked here.
    pub fn observe(&self, world: &World, node: usize, event: &Event) -> bool {
        if self.budget.is_cluster_damaged() {
            return true;
        }
        if let Event::MetadataPublished { end } = event {
            let disk = DiskId { node, replacements: world.disk(node).replacements() };
            let before = self.published.lock().unwrap().insert(disk, *end).unwrap_or_default();
            check_metadata_kept(before, *end).unwrap_or_else(|violation| violation.raise());
        }
        if self.budget.is_metadata_damaged(node) && is_of_metadata(event) {
            return true;
        }
        let Some((topic, partition)) = event.log() else { return false };
        let mut names = self.names.lock().unwrap();
        if let Event::LogOpened { dir, .. } = event
            && let Some((name, _)) =
                dir.file_name().and_then(|name| name.to_str()?.rsplit_once('-'))
        {
            names.insert((node, topic, partition), name.to_string());
        }
        let Some(name) = names.get(&(node, topic, partition)) else { return false };
        let is_damaged = self.budget.is_damaged(name, partition as u32);
        if let (true, Event::LogOpened { start, end, .. }) = (is_damaged, event) {
            let at = |volume: &Volume| recovery_point(volume, name, partition);
            let point = world.disk(node).with_volume(at);
            let checked = check_not_truncated(&format!("{name}-{partition}"), *start, *end, point);
            checked.unwrap_or_else(|violation| violation.raise());
        }
        if let Event::Fetched { from, at, .. } = *event
            && self.budget.lacks_only_segments(name, partition as u32)
        {
            let log = format!("{name}-{partition}");
            let holds = |volume: &_| batch_covers(volume, &log_dir(volume, &log), from, at);
            let holds = world.disk(node).with_volume(holds);
            if !holds {
                let evidence = format!(
                    "{name}-{partition} has lost records, and a fetch from {from} is led past them, \
                     to byte {at} of a segment"
                );
                Violation::new(Invariant::DamageReported, evidence).raise();
            }
        }
        is_damaged
    }
}

fn is_of_metadata(event: &Event) -> bool {
    let is_log = event.log().is_some_and(|(topic, _)| topic == TopicId::METADATA);
    is_log
        || matches!(
            event,
            Event::MetadataPublished { .. }
                | Event::Share { .. }
                | Event::ProducerIdAllocated { .. }
                | Event::DecisionAnswered { .. }
                | Event::VoteGranted { .. }
                | Event::VotersInForce { .. }
                | Event::QuorumLed { .. }
        )
}

/// A node that keeps its disk never serves older metadata than before.
fn check_metadata_kept(before: Offset, end: Offset) -> Result<(), Violation> {
    if end >= before {
        return Ok(());
    }
    let evidence = format!("metadata below {end} is served, and {before} was served before");
    Err(Violation::new(Invariant::SnapshotMatchesLog, evidence))
}

/// A log that lost synced records below its recovery point must not be opened without them.
fn check_not_truncated(
    log: &str,
    start: Offset,
    end: Offset,
    point: Offset,
) -> Result<(), Violation> {
    if end >= point || start >= point {
        return Ok(());
    }
    let evidence = format!("{log} was damaged, and opened up to {end}; it was synced to {point}");
    Err(Violation::new(Invariant::DamageReported, evidence))
}

/// Whether the batch at `at` of some segment, perhaps one that retention is taking away, has the
/// record at `from`.
fn batch_covers(volume: &Volume, dir: &Path, from: Offset, at: u64) -> bool {
    let found = |name: &str| {
        let (base, ending) = name.split_once('.')?;
        let base = Offset(base.parse().ok().filter(|_| ending.starts_with("log"))?);
        image::read(View::Cache.file(volume, &dir.join(name))?, base, at)
    };
    let entries = volume.list(dir).unwrap_or_default();
    let mut batches = entries.iter().filter_map(|entry| found(&entry.name));
    batches.any(|batch| (batch.base..batch.end).contains(&from))
}

pub fn recovery_point(volume: &Volume, topic: &str, partition: i32) -> Offset {
    let path = log_dir(volume, &format!("{topic}-{partition}")).with_file_name(RECOVERY_POINTS);
    let text = volume.find(&path).map(|ino| volume.image(ino).to_vec()).unwrap_or_default();
    let wanted = format!("{topic} {partition} ");
    let offset = String::from_utf8_lossy(&text)
        .lines()
        .find_map(|line| line.strip_prefix(&wanted)?.parse().ok());
    Offset(offset.unwrap_or(0))
}

/// The history without what is damaged, for the usual checks; of that everything that was read was
/// sent.
pub fn without_damaged(budget: &Budget, history: Vec<Entry>) -> Result<Vec<Entry>, Violation> {
    if budget.is_intact() {
        return Ok(history);
    }
    let (mut sent, mut batches) = (BTreeSet::new(), BTreeSet::new());
    let mut kept = vec![];
    for entry in history {
        let damaged = match (partition_of(&entry.what), batch_of(&entry.what)) {
            (Some((topic, partition)), _) => budget.is_damaged(topic_name(topic), partition),
            (None, Some(batch)) => batches.contains(&(entry.process.clone(), batch)),
            (None, None) => false,
        };
        if !damaged {
            kept.push(entry);
            continue;
        }
        match &entry.what {
            HistoryEvent::Produce { batch, records, .. } => {
                sent.extend(records.iter().copied());
                batches.insert((entry.process.clone(), *batch));
            }
            HistoryEvent::Read { topic, partition, base, records, .. } => {
                // 0 is a record that cannot be read, and says so.
                let strange = |record: &&u64| **record != 0 && !sent.contains(*record);
                if let Some(record) = records.iter().find(strange) {
                    let evidence = format!(
                        "{topic}-{partition} was damaged, and served {record:016x} at or after \
                         offset {base}, which was never sent"
                    );
                    return Err(Violation::new(Invariant::NoFailureWithoutCause, evidence));
                }
            }
            _ => {}
        }
    }
    Ok(kept)
}

/// The partition that an entry is about.
fn partition_of(what: &HistoryEvent) -> Option<(&str, u32)> {
    match what {
        HistoryEvent::Produce { topic, partition, .. }
        | HistoryEvent::Position { topic, partition, .. }
        | HistoryEvent::Read { topic, partition, .. }
        | HistoryEvent::OutOfRange { topic, partition, .. }
        | HistoryEvent::Listed { topic, partition, .. }
        | HistoryEvent::Bounds { topic, partition, .. } => Some((topic, *partition)),
        _ => None,
    }
}

/// The batch that an entry is about.
fn batch_of(what: &HistoryEvent) -> Option<u64> {
    match *what {
        HistoryEvent::Produced { batch, .. }
        | HistoryEvent::Refused { batch, .. }
        | HistoryEvent::Unknown { batch, .. }
        | HistoryEvent::Resend { batch }
        | HistoryEvent::Resent { batch, .. } => Some(batch),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use ottla_sim_plan::Plan;
    use ottla_sim_plan::fault::{Damage, Fault, PlannedFault, Repair};

    use super::*;

    fn budget(damaged: &[u32]) -> Budget {
        let repair = Repair { after_ms: 1, power: None };
        let fault = Fault::Damage { node: 0, damage: Damage::Rot, repair };
        let faults = vec![PlannedFault { id: 1, at_ms: 0, trigger: None, roles: None, fault }];
        let budget = Budget::of(&Plan { faults, ..Plan::draw(1, 1000) });
        for index in damaged {
            budget.permit_partition(0, &(("t".to_string(), *index), [0].into()));
        }
        budget
    }

    fn produce(partition: u32, batch: u64, record: u64) -> HistoryEvent {
        HistoryEvent::Produce {
            topic: "t#id".to_string(),
            partition,
            batch,
            records: vec![record],
            acks: -1,
            idempotent: true,
            once: true,
            ordered: true,
            sequence: None,
            bytes: 1,
            times: vec![],
        }
    }

    fn read(record: u64) -> HistoryEvent {
        HistoryEvent::Read {
            topic: "t#id".to_string(),
            partition: 1,
            session: 0,
            base: 0,
            records: vec![record],
            append_ms: None,
            high_watermark: 1,
            asked: 0,
            last: false,
        }
    }

    fn story(record: u64) -> Vec<Entry> {
        let produced =
            |batch| HistoryEvent::Produced { batch, base: None, append_ms: None, attempts: 1 };
        let told = [
            ("p", produce(0, 0, 10)),
            ("p", produced(0)),
            ("p", produce(1, 1, 11)),
            ("p", produced(1)),
            ("c", read(record)),
        ];
        let entry = |(at, (process, what)): (u64, (&str, HistoryEvent))| Entry {
            at,
            process: process.to_string(),
            node: None,
            what,
        };
        (0..).zip(told).map(entry).collect()
    }

    #[test]
    fn what_is_forfeit_is_set_apart_and_nothing_else() {
        assert_eq!(without_damaged(&budget(&[]), story(99)).unwrap(), story(99));
        let kept = without_damaged(&budget(&[1]), story(11)).unwrap();
        assert_eq!(kept, story(11)[..2]);
        assert!(without_damaged(&budget(&[1]), story(0)).is_ok(), "it says that it cannot be read");
    }

    #[test]
    fn what_was_never_sent_is_not_served_from_a_damaged_log_either() {
        let violation = without_damaged(&budget(&[1]), story(99)).unwrap_err();
        assert_eq!(violation.invariant, Invariant::NoFailureWithoutCause);
    }

    #[test]
    fn a_node_that_forgot_decisions_is_caught() {
        check_metadata_kept(Offset(7), Offset(7)).unwrap();
        let violation = check_metadata_kept(Offset(7), Offset(6)).unwrap_err();
        assert_eq!(violation.invariant, Invariant::SnapshotMatchesLog);
    }

    #[test]
    fn a_damaged_log_that_is_cut_below_its_recovery_point_is_caught() {
        let opened = |end| check_not_truncated("t-0", Offset(0), Offset(end), Offset(5));
        assert_eq!(opened(4).unwrap_err().invariant, Invariant::DamageReported);
        opened(5).unwrap();
        check_not_truncated("t-0", Offset(5), Offset(5), Offset(5)).unwrap();
    }
}
