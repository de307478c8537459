//! Tells the story of the first record of a violation, and names the likely mistake. Pure.

use std::collections::BTreeSet;

use ottla::admin::words::plural;
use ottla::chaos::fault::{Action, Moment, Point};
use ottla::chaos::history::{Call, Event, Position, ProcessNumber, Produce, Reply, Step};
use serde::Serialize;

use super::baseline::Baseline;
use super::hazards::{self, Hazard, Hazards};
use super::narration;
use super::plan::{Comparison, Disturbance, Plan, Promise};
use super::run::Outcome;
use super::verdict::{Kind, Name, Swap, Violation, by_id, by_key, swaps};

const STEPS_MAX: usize = 12;
const STEPS_BEFORE_FAULT: usize = 4;
const IDS_MAX: usize = 100;

#[derive(Serialize)]
pub struct Explanation {
    pub kind: Kind,
    pub summary: String,
    /// The first ones.
    pub ids: Vec<String>,
    pub steps: Vec<String>,
    pub mistake: String,
    /// The indexes in the history of all steps of the story.
    #[serde(skip)]
    pub indexes: BTreeSet<usize>,
}

/// The steps that concern one record.
struct Story<'a> {
    plan: &'a Plan,
    run: &'a Outcome,
    ids: BTreeSet<String>,
    positions: Vec<Position>,
    indexes: Vec<usize>,
}

pub fn explain(
    plan: &Plan,
    baseline: &Baseline,
    run: &Outcome,
    violation: &Violation,
) -> Explanation {
    let first_input =
        |name: &&Name| run.inputs.iter().position(|fed| fed.id == name.id).unwrap_or(usize::MAX);
    let first = violation.names.iter().min_by_key(first_input);
    let mut summary = summary(plan, baseline, run, violation, first);
    let mut ids: BTreeSet<String> = first.iter().map(|name| name.id.clone()).collect();

    let is_of_first = |swap: &Swap| violation.kind == Kind::Reordered && Some(&swap.key) == first;
    if let Some(Swap { late, early, .. }) =
        swaps(baseline, &run.outputs).into_iter().find(is_of_first)
        && late != early
    {
        summary += &format!(", where {late} comes after {early}");
        ids = BTreeSet::from([late, early]);
    }
    let story = Story::new(plan, run, ids);

    Explanation {
        kind: violation.kind,
        summary,
        ids: violation.names.iter().take(IDS_MAX).map(|name| name.id.clone()).collect(),
        steps: story.lines(),
        mistake: story.mistake(violation.kind, &hazards::find(&run.steps)).to_owned(),
        indexes: story.indexes.iter().copied().collect(),
    }
}

fn summary(
    plan: &Plan,
    baseline: &Baseline,
    run: &Outcome,
    violation: &Violation,
    first: Option<&Name>,
) -> String {
    let Some(Name { topic, id }) = first else {
        return format!("the check fails: {}", run.check_failure.as_deref().unwrap_or_default());
    };
    let is_by_key =
        violation.kind == Kind::Reordered || plan.setup.compare == Comparison::LastValue;
    let all = if is_by_key { by_key(&baseline.outputs) } else { by_id(&baseline.outputs) };
    let total = all.keys().filter(|name| name.topic == *topic).count();
    let count = violation.names.iter().filter(|name| name.topic == *topic).count();

    let is_unique = all.values().all(|outputs| outputs.len() == 1);
    let some = format!("{count} of {}", plural(total, if is_unique { "record" } else { "id" }));
    let what = match violation.kind {
        Kind::BrokerLoss => {
            format!("{topic} lacks {} that a broker has acknowledged", plural(count, "record"))
        }
        Kind::Lost => format!("{topic} has lost {some}"),
        Kind::Doubled => format!("{topic} has duplicates of {some}"),
        Kind::Reordered => {
            format!("{topic} is out of order in {count} of {}", plural(total, "key"))
        }
        Kind::WrongValue => {
            format!("{topic} ends with another value in {count} of {}", plural(total, "key"))
        }
        Kind::Unexpected | Kind::CheckFailed => {
            format!("{topic} has {} that the run without faults lacks", plural(count, "record"))
        }
    };

    let inputs: Vec<&Position> =
        run.inputs.iter().filter(|fed| fed.id == *id).map(|fed| &fed.position).collect();
    match inputs[..] {
        [position] => format!("{what}; the first is {id} ({position})"),
        _ => format!("{what}; the first is {id}"),
    }
}

impl<'a> Story<'a> {
    fn new(plan: &'a Plan, run: &'a Outcome, mut ids: BTreeSet<String>) -> Story<'a> {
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
                    has_begun
                        && self
                            .run
                            .inputs
                            .iter()
                            .any(|fed| self.ids.contains(&fed.id) && fed.position.place == *place)
                }
                Event::Delivered(delivery)
                    if input_topics.contains(delivery.place.topic.as_str()) =>
                {
                    let own =
                        delivery.records.iter().filter(|record| self.ids.contains(&record.id));
                    let found: Vec<Position> = own
                        .map(|record| Position {
                            place: delivery.place.clone(),
                            offset: record.offset,
                        })
                        .collect();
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

    fn is_own(&self, produce: &Produce) -> bool {
        self.plan.setup.output_topics().contains(produce.place.topic.as_str())
            && produce.ids.iter().any(|id| self.ids.contains(id))
    }

    fn steps(&self) -> impl Iterator<Item = &'a Step> {
        self.indexes.iter().map(|index| &self.run.steps[*index])
    }

    fn lines(&self) -> Vec<String> {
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

    fn has_fault(&self, wanted: &Disturbance) -> bool {
        self.plan.faults.iter().any(|planned| planned.fault == *wanted)
    }

    fn reads_uncommitted(&self) -> bool {
        let topics = self.plan.setup.input_topics();
        self.run.steps.iter().any(|step| {
            matches!(&step.event, Event::Reading { place, is_read_committed: false, .. } if topics.contains(place.topic.as_str()))
        })
    }

    fn has_fired(&self, is_wanted: impl Fn(Action, Point, Moment) -> bool) -> bool {
        self.steps().any(|step| {
            matches!(&step.event, Event::Fired { fault, .. } if is_wanted(fault.action, fault.when.point, fault.when.moment))
        })
    }

    fn writes(&self) -> Vec<Write<'a>> {
        let write = |step: &'a Step| match &step.event {
            Event::Sent(call) => Write::new(step, call, Reply::Lost),
            Event::Replied(call, reply) => Write::new(step, call, *reply),
            _ => None,
        };
        self.steps().filter_map(write).collect()
    }

    fn mistake(&self, kind: Kind, hazards: &Hazards) -> &'static str {
        match kind {
            Kind::BrokerLoss => {
                "This is Ottla's fault, unless the topic is compacted or the program deletes records. Please report it with the plan."
            }
            _ if self.has_fault(&Disturbance::AbortedInput)
                && self.reads_uncommitted()
                && (kind != Kind::Lost || self.plan.faults.len() == 1) =>
            {
                "It processes records of aborted transactions. Set isolation.level=read_committed."
            }
            _ if self.has_fault(&Disturbance::DuplicateInput) => {
                "It does not recognize an input that it has processed. Remember the ids with the output."
            }
            Kind::Lost => self.mistake_of_loss(hazards),
            Kind::Doubled => self.mistake_of_duplicate(hazards),
            Kind::Reordered if hazards.contains_key(&Hazard::NoIdempotence) => {
                "A retry has come after a later request. Set enable.idempotence=true."
            }
            Kind::Reordered => {
                "It sends a failed record again after later ones, or handles one key on several threads. Stop at the first failure."
            }
            Kind::WrongValue | Kind::Unexpected => {
                "Its state is not kept with its offsets, so a restart or a repeated record changes the result."
            }
            Kind::CheckFailed if self.has_fired(|action, _, _| action == Action::Zombie) => {
                "A frozen process goes on after another one has taken over. Make the write idempotent, or store it only if the stored offset is still the expected one."
            }
            Kind::CheckFailed
                if self.has_fired(|action, point, moment| {
                    action == Action::Crash && point == Point::Commit && moment == Moment::Response
                }) =>
            {
                "It commits before it has stored the record. Store first."
            }
            Kind::CheckFailed
                if self
                    .positions
                    .iter()
                    .enumerate()
                    .any(|(index, position)| self.positions[..index].contains(position)) =>
            {
                "A record that comes again is stored again. Make the write idempotent, or store the offset with it."
            }
            Kind::CheckFailed => {
                "What it stores does not match what it commits. Store first, and make the write idempotent."
            }
        }
    }

    fn mistake_of_loss(&self, hazards: &Hazards) -> &'static str {
        let writes = self.writes();
        let has_failure = writes.iter().any(|write| matches!(write.reply, Reply::Error(_)));
        let is_transactional = writes.iter().any(|write| write.produce.transaction.is_some());
        let has_abort = self.steps().any(|step| {
            matches!(&step.event, Event::Replied(call, _) if matches!(**call, Call::EndTransaction { is_commit: false, .. }))
        });
        let has_restart = self.steps().any(|step| matches!(step.event, Event::Started { .. }));

        if writes.iter().any(|write| write.produce.acks == 0) {
            "With acks=0 it cannot learn that a write has failed. Set acks=all."
        } else if hazards.contains_key(&Hazard::CommitSkips) {
            "It commits past records that it has not fetched. Commit the last processed offset plus one."
        } else if self.is_skipped_by_reset() {
            "A consumer without a committed offset begins at the end. Set auto.offset.reset=earliest."
        } else if is_transactional && hazards.contains_key(&Hazard::OffsetsOutsideTransaction) {
            "The offsets are committed outside the transaction. Send them with it."
        } else if is_transactional && (has_abort || !has_restart) {
            "After a failed transaction it goes on reading. Seek back to the committed offsets, or exit."
        } else if has_failure {
            "It goes on after a delivery has failed. Check each delivery, and do not commit past a failed one."
        } else {
            "It commits the input before the output is acknowledged. Commit afterwards, and not automatically."
        }
    }

    /// Whether a consumer has begun behind the record before anybody had committed it.
    fn is_skipped_by_reset(&self) -> bool {
        let is_commit = |step: &Step| matches!(&step.event, Event::Replied(call, _) if call.point() == Point::Commit);
        let own: Vec<&Position> = self
            .run
            .inputs
            .iter()
            .filter(|fed| self.ids.contains(&fed.id))
            .map(|fed| &fed.position)
            .collect();

        self.steps().take_while(|step| !is_commit(step)).any(|step| match &step.event {
            Event::Reading { place, offset: Some(offset), .. } => {
                own.iter().any(|position| position.place == *place && position.offset < *offset)
            }
            _ => false,
        })
    }

    fn mistake_of_duplicate(&self, hazards: &Hazards) -> &'static str {
        let writes = self.writes();
        let is_retry = |pair: &[Write<'_>]| pair[0].process == pair[1].process;
        let was_fetched_once = self.positions.len() <= 1;
        let has_retry = was_fetched_once && writes.windows(2).any(is_retry);
        let is_transactional = writes.iter().any(|write| write.produce.transaction.is_some());

        if has_retry && writes.iter().any(|write| !write.produce.is_idempotent) {
            "The producer has retried a write that was done. Set enable.idempotence=true."
        } else if has_retry && !is_transactional {
            "It sends a record again after a timeout, although the outcome is unknown. Leave retries to the producer, or use transactions."
        } else if hazards.contains_key(&Hazard::OffsetsOutsideTransaction) {
            "The offsets are committed outside the transaction. Send them with it."
        } else if hazards.contains_key(&Hazard::OffsetsWithoutMember) {
            "A member that was removed can still commit. Send the offsets with the consumer's group metadata."
        } else if self.plan.setup.expect == Promise::AtMostOnce {
            "It writes before its commit has succeeded. Commit first."
        } else if is_transactional && was_fetched_once {
            "It repeats a transaction whose outcome it does not know. Retry the commit itself, or exit."
        } else if is_transactional {
            "The transaction lacks the right offsets: those after the last processed record of each partition."
        } else {
            "A record that comes again is written again. Exactly-once needs a transaction with the output and the offsets."
        }
    }
}

struct Write<'a> {
    process: Option<ProcessNumber>,
    produce: &'a Produce,
    reply: Reply,
}

impl<'a> Write<'a> {
    fn new(step: &Step, call: &'a Call, reply: Reply) -> Option<Write<'a>> {
        let Call::Produce(produce) = call else { return None };
        Some(Write { process: step.process, produce, reply })
    }
}
