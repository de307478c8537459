//! Picks the steps of a run that concern one record.

use std::collections::BTreeSet;

use crate::engine::narration;
use crate::engine::plan::{Disturbance, Plan};
use crate::engine::run::Outcome;
use crate::fault::Point;
use crate::history::{Call, Delivery, Event, Position, ProcessNumber, Produce, Reply, Step};

const STEPS_MAX: usize = 12;
const STEPS_BEFORE_FAULT: usize = 4;

/// The steps that concern one record.
pub(super) struct Story<'a> {
    pub plan: &'a Plan,
    pub run: &'a Outcome,
    pub ids: BTreeSet<String>,
    /// Each time that it was fetched.
    pub positions: Vec<Position>,
    /// Of its steps in the history.
    pub indexes: Vec<usize>,
}

impl<'a> Story<'a> {
    pub fn new(plan: &'a Plan, run: &'a Outcome, mut ids: BTreeSet<String>) -> Story<'a> {
        let count = run.inputs.iter().filter(|fed| ids.contains(&fed.id)).count();

        // Without an input of its own, the story is that of the records at which the faults have fired.
        if count == 0 {
            for planned in &plan.faults {
                if let Disturbance::Traffic(fault) = &planned.fault {
                    ids.extend(fault.when.input.iter().chain(&fault.when.output).cloned());
                }
            }
        }

        // Of many records with one id, only those near the first fault.
        let first_fault =
            run.steps.iter().position(|step| matches!(step.event, Event::Fired { .. }));
        let is_note = |step: &Step| matches!(step.event, Event::Note(_));
        let wave_start = first_fault.and_then(|end| run.steps[..end].iter().rposition(is_note));
        let start = wave_start.filter(|_| count > 2).unwrap_or(0);
        let end = run.steps.iter().rposition(is_note).unwrap_or(run.steps.len());

        let mut story = Story { plan, run, ids, positions: Vec::new(), indexes: Vec::new() };
        story.select(start, end);
        story
    }

    /// After `end` the program is being stopped.
    fn select(&mut self, start: usize, end: usize) {
        let mut open_transactions = BTreeSet::<&str>::new();
        let mut uncommitted = Vec::<Position>::new();
        let first_processes = self.plan.setup.instances;
        let input_topics = self.plan.setup.input_topics();
        let mut has_begun = false;

        for (index, step) in self.run.steps.iter().enumerate().skip(start) {
            let is_part = match &step.event {
                Event::Fired { .. } => true,
                Event::Exited { .. } => has_begun && index < end,
                Event::Started { .. } => {
                    has_begun && step.process > Some(ProcessNumber(first_processes))
                }
                Event::Reading { place, offset: Some(_), .. } => {
                    has_begun && self.inputs().any(|position| position.place == *place)
                }
                Event::Delivered(delivery)
                    if input_topics.contains(delivery.place.topic.as_str()) =>
                {
                    let found = self.own_positions(delivery);
                    self.positions.extend(found.iter().cloned());
                    uncommitted.extend(found.iter().cloned());
                    !found.is_empty()
                }
                Event::Sent(call) => {
                    matches!(&**call, Call::Produce(produce) if produce.acks == 0 && self.is_own(produce))
                }
                Event::Replied(call, reply) => {
                    let is_own = match &**call {
                        Call::Produce(produce) => produce.acks != 0 && self.is_own(produce),
                        Call::EndTransaction { transaction, .. } => {
                            open_transactions.contains(transaction.as_str())
                        }
                        Call::Commit(_) | Call::Acknowledge(_) => {
                            uncommitted.iter().any(|position| call.passes(position))
                        }
                    };
                    open_transactions.extend(call.transaction().filter(|_| is_own));

                    if *reply == Reply::Ok && call.point() == Point::EndTransaction {
                        open_transactions.retain(|open| Some(*open) != call.transaction());
                    } else if *reply == Reply::Ok {
                        uncommitted.retain(|position| !call.passes(position));
                    }
                    is_own
                }
                _ => false,
            };

            has_begun |= is_part;
            self.indexes.extend(is_part.then_some(index));
        }
    }

    fn own_positions(&self, delivery: &Delivery) -> Vec<Position> {
        let own = delivery.records.iter().filter(|record| self.ids.contains(&record.id));
        own.map(|record| Position { place: delivery.place.clone(), offset: record.offset })
            .collect()
    }

    /// Where it was fed.
    pub fn inputs(&self) -> impl Iterator<Item = &Position> {
        self.run.inputs.iter().filter(|fed| self.ids.contains(&fed.id)).map(|fed| &fed.position)
    }

    pub fn is_own(&self, produce: &Produce) -> bool {
        produce.ids.iter().any(|id| self.ids.contains(id))
    }

    pub fn steps(&self) -> impl Iterator<Item = &'a Step> {
        self.indexes.iter().map(|index| &self.run.steps[*index])
    }

    pub fn lines(&self) -> Vec<String> {
        let of_input = self
            .plan
            .faults
            .iter()
            .filter(|planned| !matches!(planned.fault, Disturbance::Traffic(_)));
        let mut lines: Vec<String> =
            of_input.map(|planned| format!("FAULT: {}", narration::planned(planned))).collect();
        let sentences: Vec<String> =
            self.steps().map(|step| narration::step(step, &|id| self.ids.contains(id))).collect();

        for same in sentences.chunk_by(|one, other| one == other) {
            let times =
                if same.len() > 1 { format!(" ({} times)", same.len()) } else { String::new() };
            lines.push(format!("{}{times}", same[0]));
        }

        let first_fault = lines.iter().position(|line| line.starts_with("FAULT")).unwrap_or(0);
        let excess = lines.len().saturating_sub(STEPS_MAX);
        lines.drain(..excess.min(first_fault.saturating_sub(STEPS_BEFORE_FAULT)));
        if lines.len() > STEPS_MAX {
            let omitted = format!("... {} more, in the timeline", lines.len() - (STEPS_MAX - 1));
            lines.splice(STEPS_MAX - 3..lines.len() - 2, [omitted]);
        }
        lines
    }
}
