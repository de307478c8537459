//! How far the program has come, by its traffic. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use ottla_base::types::Instant;

use crate::history::{Call, Event, Place, Position, ProcessNumber, Step};

pub struct Progress {
    pub connected_at: Option<Instant>,
    /// The time that a process needs to start does not count as a silence once it has connected.
    connected: BTreeSet<ProcessNumber>,
    /// Why the latest login was refused.
    pub login_refusal: Option<&'static str>,
    /// When it has first asked for a partition.
    pub reading_at: Option<Instant>,
    /// When it has last fetched, written or committed something, or a fault has begun or ended.
    pub active_at: Instant,
    /// The same for something that it had not done before.
    pub advanced_at: Instant,
    pub read_places: BTreeSet<Place>,
    pub readers: BTreeSet<ProcessNumber>,
    /// They have got an assignment, which may be empty.
    pub assigned: BTreeSet<ProcessNumber>,
    /// The topics that each group has been assigned, or has committed.
    pub groups: BTreeMap<String, BTreeSet<String>>,
    delivered_ends: BTreeMap<Place, i64>,
    /// Also in transactions that have not ended.
    committed: BTreeMap<Place, i64>,
    acknowledged: BTreeMap<Place, Vec<RangeInclusive<i64>>>,
    written_ids: BTreeSet<String>,
}

impl Progress {
    pub fn new(now: Instant) -> Progress {
        Progress {
            connected_at: None,
            connected: BTreeSet::new(),
            login_refusal: None,
            reading_at: None,
            active_at: now,
            advanced_at: now,
            read_places: BTreeSet::new(),
            readers: BTreeSet::new(),
            assigned: BTreeSet::new(),
            groups: BTreeMap::new(),
            delivered_ends: BTreeMap::new(),
            committed: BTreeMap::new(),
            acknowledged: BTreeMap::new(),
            written_ids: BTreeSet::new(),
        }
    }

    pub fn observe(&mut self, step: &Step) {
        let is_new = match &step.event {
            Event::Connected if self.connected_at.is_none() => {
                self.connected_at = Some(step.at);
                self.connected.extend(step.process);
                true
            }
            Event::Connected if step.process.is_some_and(|new| self.connected.insert(new)) => false,
            Event::LoginRefused(why) => {
                self.login_refusal = Some(why);
                return;
            }
            Event::Reading { place, .. } => {
                self.reading_at.get_or_insert(step.at);
                self.readers.extend(step.process);
                self.read_places.insert(place.clone())
            }
            Event::Assigned { group, places } => {
                self.assigned.extend(step.process);
                places.iter().for_each(|place| self.add_topic(group, place));
                false
            }
            Event::Delivered(delivery) => {
                raise(&mut self.delivered_ends, &delivery.place, delivery.offset_end)
            }
            Event::Sent(call) => match &**call {
                Call::Produce(produce) => {
                    let known = self.written_ids.len();
                    self.written_ids.extend(produce.ids.iter().cloned());
                    self.written_ids.len() > known
                }
                _ => return,
            },
            Event::Applied(call) if self.on_applied(call) => true,
            Event::Fired { .. } | Event::Ended { .. } | Event::Note(_) => true,
            Event::Started { .. } => false,
            _ => return,
        };

        self.active_at = self.active_at.max(step.at);
        if is_new {
            self.advanced_at = self.advanced_at.max(step.at);
        }
    }

    fn on_applied(&mut self, call: &Call) -> bool {
        match call {
            Call::Commit(commit) => {
                self.add_topic(&commit.group, &commit.place);
                raise(&mut self.committed, &commit.place, commit.offset)
            }
            Call::Acknowledge(acknowledge) => {
                self.add_topic(&acknowledge.group, &acknowledge.place);
                let ranges = self.acknowledged.entry(acknowledge.place.clone()).or_default();
                ranges.extend(acknowledge.finished.iter().cloned());
                true
            }
            Call::Produce(_) | Call::EndTransaction { .. } => false,
        }
    }

    fn add_topic(&mut self, group: &str, place: &Place) {
        self.groups.entry(group.to_owned()).or_default().insert(place.topic.clone());
    }

    pub fn has_written(&self) -> bool {
        !self.written_ids.is_empty()
    }

    pub fn is_delivered(&self, position: &Position) -> bool {
        self.delivered_ends.get(&position.place).is_some_and(|end| *end > position.offset)
    }

    pub fn is_committed(&self, position: &Position) -> bool {
        let mut ranges = self.acknowledged.get(&position.place).into_iter().flatten();
        self.committed.get(&position.place).is_some_and(|end| *end > position.offset)
            || ranges.any(|range| range.contains(&position.offset))
    }
}

/// Whether the offset is higher than all before.
fn raise(ends: &mut BTreeMap<Place, i64>, place: &Place, offset: i64) -> bool {
    let end = ends.entry(place.clone()).or_default();
    offset > std::mem::replace(end, offset.max(*end))
}
