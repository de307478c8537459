//! Habits in the traffic that lose or double records when a fault comes. They only warn. Pure.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use crate::fault::Action;
use crate::history::{Call, Commit, Event, Place, Position, ProcessNumber, Produce, Reply, Step};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Hazard {
    EarlyCommit,
    OffsetsOutsideTransaction,
    OffsetsWithoutMember,
    NoIdempotence,
    WeakAcks,
    CommitBackwards,
    CommitSkips,
    OutputAfterRevocation,
    /// By the outputs, and not by the traffic.
    OtherValue,
}

/// Each with its first example.
pub type Hazards = BTreeMap<Hazard, String>;

impl Hazard {
    pub fn advice(self) -> &'static str {
        match self {
            Hazard::EarlyCommit => {
                "A crash in between loses the record. Commit only after the output is acknowledged, and not automatically"
            }
            Hazard::OffsetsOutsideTransaction => {
                "A crash in between doubles or loses records. Send the offsets with the transaction"
            }
            Hazard::OffsetsWithoutMember => {
                "The group cannot refuse a member that it has removed. Pass the consumer's group metadata"
            }
            Hazard::NoIdempotence => {
                "A retry can double or reorder records. Set enable.idempotence=true"
            }
            Hazard::OtherValue => "That is right only if the value says where or when it was made",
            Hazard::WeakAcks => "A failover can lose acknowledged records. Set acks=all",
            Hazard::CommitBackwards => "The records in between are read again. Commit in order",
            Hazard::CommitSkips => {
                "Those records are never processed. Commit the last processed offset plus one"
            }
            Hazard::OutputAfterRevocation => {
                "Two members then work on one partition. Finish or drop its records when it is revoked"
            }
        }
    }
}

#[derive(Default)]
struct Watch {
    found: Hazards,
    /// The topics that the program reads at any time of the run.
    read_topics: BTreeSet<String>,
    /// Where the input with each id is. An id that several inputs have says nothing about one of them.
    inputs: BTreeMap<String, Option<Position>>,
    /// The inputs that are neither committed nor have an acknowledged output.
    waiting: BTreeMap<Place, BTreeMap<i64, String>>,
    /// Committed without an acknowledged output. They may have none.
    committed_early: BTreeSet<String>,
    acknowledged: BTreeSet<String>,
    /// By the end of what was fetched, or by where a consumer has begun.
    fetched_ends: BTreeMap<Place, i64>,
    committed: BTreeMap<String, BTreeMap<Place, i64>>,
    transactional: BTreeSet<Option<ProcessNumber>>,
    assignments: BTreeMap<ProcessNumber, Vec<Place>>,
    /// The proxy has removed a member behind its back.
    has_zombie: bool,
}

pub fn find(steps: &[Step]) -> Hazards {
    let mut watch = Watch::default();
    for step in steps {
        if let Event::Delivered(delivery) = &step.event {
            watch.read_topics.insert(delivery.place.topic.clone());
        }
    }

    steps.iter().for_each(|step| watch.observe(step));
    watch.found
}

impl Watch {
    fn warn(&mut self, hazard: Hazard, example: impl FnOnce() -> String) {
        self.found.entry(hazard).or_insert_with(example);
    }

    fn observe(&mut self, step: &Step) {
        match &step.event {
            Event::Delivered(delivery) => {
                self.raise_end(&delivery.place, delivery.offset_end);
                for record in &delivery.records {
                    self.on_input(
                        &record.id,
                        Position { place: delivery.place.clone(), offset: record.offset },
                    );
                }
            }
            Event::Reading { place, offset: Some(offset), .. } => self.raise_end(place, *offset),
            Event::Assigned { places, .. } => {
                self.assignments.extend(step.process.map(|process| (process, places.clone())))
            }
            Event::Fired { fault, .. } => {
                self.has_zombie |= matches!(fault.action, Action::Zombie | Action::Rebalance)
            }
            Event::Sent(call) => self.on_sent(step.process, call),
            Event::Replied(call, Reply::Ok) => {
                if let Call::Produce(produce) = &**call {
                    self.on_acknowledged(produce);
                }
            }
            Event::Applied(call) => {
                if let Call::Commit(commit) = &**call {
                    self.on_committed(commit);
                }
            }
            _ => {}
        }
    }

    fn raise_end(&mut self, place: &Place, offset: i64) {
        let end = self.fetched_ends.entry(place.clone()).or_default();
        *end = offset.max(*end);
    }

    fn on_input(&mut self, id: &str, position: Position) {
        match self.inputs.get_mut(id) {
            Some(known) => drop(known.take_if(|known| *known != position)),
            None => {
                self.waiting
                    .entry(position.place.clone())
                    .or_default()
                    .insert(position.offset, id.to_owned());
                self.inputs.insert(id.to_owned(), Some(position));
            }
        }
    }

    fn on_sent(&mut self, process: Option<ProcessNumber>, call: &Call) {
        match call {
            Call::Produce(produce) => self.on_produce(process, produce),
            Call::Commit(commit) => self.on_commit(process, commit),
            Call::Acknowledge(_) | Call::EndTransaction { .. } => {}
        }

        let Some(place) = call.place().filter(|_| call.transaction().is_none()) else { return };
        let is_passed = |offset: &i64, _: &mut String| {
            call.passes(&Position { place: place.clone(), offset: *offset })
        };
        let passed = self
            .waiting
            .get_mut(place)
            .into_iter()
            .flat_map(|waiting| waiting.extract_if(.., is_passed));
        self.committed_early
            .extend(passed.map(|(_, id)| id).filter(|id| !self.acknowledged.contains(id)));
    }

    fn on_produce(&mut self, process: Option<ProcessNumber>, produce: &Produce) {
        let topic = &produce.place.topic;
        if produce.acks != -1 {
            self.warn(Hazard::WeakAcks, || {
                format!("it writes to {topic} with acks={}", produce.acks)
            });
        }
        if !produce.is_idempotent {
            self.warn(Hazard::NoIdempotence, || {
                format!("it writes to {topic} without idempotence")
            });
        }
        if produce.transaction.is_some() {
            self.transactional.insert(process);
            return;
        }

        let Some(own) = process.and_then(|process| self.assignments.get(&process)) else { return };
        let is_of_another = |place: &Place| {
            !own.contains(place) && self.assignments.values().flatten().any(|other| other == place)
        };
        let mut inputs = produce.ids.iter().filter_map(|id| self.inputs.get(id)?.as_ref());
        let revoked = inputs.find(|position| {
            is_of_another(&position.place) && self.is_of_consumer_group(&position.place)
        });
        if let Some(position) = revoked.filter(|_| !self.has_zombie).cloned() {
            self.warn(Hazard::OutputAfterRevocation, || {
                format!("it writes the output of {position}, which another member has by then")
            });
        }
    }

    fn is_of_consumer_group(&self, place: &Place) -> bool {
        self.committed.values().any(|offsets| offsets.contains_key(place))
    }

    fn on_commit(&mut self, process: Option<ProcessNumber>, commit: &Commit) {
        let Commit { place, offset, .. } = commit;
        if commit.transaction.is_none()
            && process.is_some()
            && self.transactional.contains(&process)
        {
            self.warn(Hazard::OffsetsOutsideTransaction, || {
                format!("it writes in transactions, and commits {place} outside them")
            });
        }
        if commit.transaction.is_some() && !commit.has_member && !self.assignments.is_empty() {
            self.warn(Hazard::OffsetsWithoutMember, || {
                format!("its transactions commit {place} without naming the member")
            });
        }
        if let Some(end) = self.fetched_ends.get(place).copied().filter(|end| offset > end) {
            self.warn(Hazard::CommitSkips, || {
                format!("it commits offset {offset} of {place}, and has fetched only up to {end}")
            });
        }
    }

    fn on_committed(&mut self, commit: &Commit) {
        let Commit { place, offset, .. } = commit;
        let offsets = self.committed.entry(commit.group.clone()).or_default();

        // The offsets of a transaction may be rolled back.
        if commit.transaction.is_none()
            && let Some(before) =
                offsets.insert(place.clone(), *offset).filter(|before| before > offset)
        {
            self.warn(Hazard::CommitBackwards, || {
                format!("it commits offset {offset} of {place} after {before}")
            });
        }
    }

    fn on_acknowledged(&mut self, produce: &Produce) {
        // A write to a retry topic may have taken over any waiting input, under another id.
        if self.read_topics.contains(&produce.place.topic) {
            self.waiting.clear();
        }

        for id in &produce.ids {
            self.acknowledged.insert(id.clone());

            // Another process can read and commit a record before its own write is acknowledged.
            let position = self.inputs.get(id).cloned().flatten();
            let position = position.filter(|input| input.place != produce.place);
            if let Some(position) = position.filter(|_| self.committed_early.remove(id)) {
                self.warn(Hazard::EarlyCommit, || {
                    format!("it commits {id} ({position}) before the output is acknowledged")
                });
            }
        }
    }
}
