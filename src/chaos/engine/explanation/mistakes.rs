//! The mistake that most likely explains a story.

use super::story::Story;
use crate::engine::hazards::{Hazard, Hazards};
use crate::engine::plan::{Disturbance, Promise};
use crate::engine::verdict::Kind;
use crate::fault::{Action, Fault, Moment, Point};
use crate::history::{Call, Event, ProcessNumber, Produce, Reply, Step};

const WRONG_OFFSETS: &str = "The transaction lacks the right offsets: those after the last processed record of each partition.";

impl<'a> Story<'a> {
    fn has_fault(&self, wanted: &Disturbance) -> bool {
        self.plan.faults.iter().any(|planned| planned.fault == *wanted)
    }

    fn reads_uncommitted(&self) -> bool {
        let topics = self.plan.setup.input_topics();
        self.run.steps.iter().any(|step| match &step.event {
            Event::Reading { place, is_read_committed, .. } => {
                !is_read_committed && topics.contains(place.topic.as_str())
            }
            _ => false,
        })
    }

    fn fired(&self) -> impl Iterator<Item = &'a Fault> {
        self.steps().filter_map(|step| match &step.event {
            Event::Fired { fault, .. } => Some(fault),
            _ => None,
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

    pub fn mistake(&self, kind: Kind, hazards: &Hazards) -> &'static str {
        match kind {
            Kind::BrokerLoss => {
                "This is Ottla's fault, unless the topic is compacted or the program deletes records. Please report it with the plan."
            }
            Kind::Stalled => self.mistake_of_stall(),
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
            Kind::CheckFailed => self.mistake_in_database(),
        }
    }

    /// The calls of the whole run, also those for other records.
    fn sent(&self) -> impl Iterator<Item = &'a Call> {
        self.run.steps.iter().filter_map(|step| match &step.event {
            Event::Sent(call) => Some(&**call),
            _ => None,
        })
    }

    fn has_input(&self) -> bool {
        !self.plan.setup.waves.is_empty()
    }

    fn has_restart(&self) -> bool {
        self.steps().any(|step| matches!(step.event, Event::Started { .. }))
    }

    fn mistake_of_stall(&self) -> &'static str {
        let starts = self.steps().filter(|step| matches!(step.event, Event::Started { .. }));
        let has_transactions = self.sent().any(|call| call.transaction().is_some());
        let mut after_fault =
            self.steps().skip_while(|step| !matches!(step.event, Event::Fired { .. }));
        let has_abort = after_fault
            .any(|step| matches!(&step.event, Event::Replied(call, _) if is_abort(call)));

        if starts.count() > self.plan.faults.len() + self.plan.setup.instances as usize {
            "It fails again after each restart. Let it start from whatever a crash leaves behind, and take a record that comes again."
        } else if has_transactions && !self.has_restart() && !has_abort {
            "It does not recover from a failed transaction. Abort it and seek back to the committed offsets, or exit."
        } else {
            "It does not go on after the fault. Retry what has failed, or exit. If it only waits for a timer, raise --patience."
        }
    }

    fn mistake_in_database(&self) -> &'static str {
        let is_crash_after_commit = |fault: &Fault| {
            fault.action == Action::Crash
                && fault.when.point == Point::Commit
                && fault.when.moment == Moment::Response
        };
        let was_fetched_before =
            |index: usize| self.positions[..index].contains(&self.positions[index]);

        if !self.has_input() {
            "Its database does not match what it has sent. Mark a record as sent only when its delivery has succeeded."
        } else if self.fired().any(|fault| fault.action == Action::Zombie) {
            "A frozen process goes on after another one has taken over. Make the write idempotent, or store it \
             only if the stored offset is still the expected one."
        } else if self.fired().any(is_crash_after_commit) {
            "It commits before it has stored the record. Store first."
        } else if (0..self.positions.len()).any(was_fetched_before) {
            "A record that comes again is stored again. Make the write idempotent, or store the offset with it."
        } else {
            "What it stores does not match what it commits. Store first, and make the write idempotent."
        }
    }

    fn mistake_of_loss(&self, hazards: &Hazards) -> &'static str {
        let writes = self.writes();
        let has_failure = writes.iter().any(|write| matches!(write.reply, Reply::Error(_)))
            || self.fired().any(|fault| fault.action == Action::Deny);
        // The record itself may never have been sent.
        let is_transactional = match writes.is_empty() {
            true => self.sent().any(|call| call.transaction().is_some()),
            false => writes.iter().any(|write| write.produce.transaction.is_some()),
        };

        if writes.iter().any(|write| write.produce.acks == 0) {
            "With acks=0 it cannot learn that a write has failed. Set acks=all."
        } else if !self.has_input() && has_failure {
            "It goes on after a delivery has failed. Check each delivery, and send a failed record again."
        } else if !self.has_input() {
            "It marks a record as sent before the delivery is acknowledged. Mark it afterwards."
        } else if hazards.contains_key(&Hazard::CommitSkips) {
            "It commits past records that it has not fetched. Commit the last processed offset plus one."
        } else if self.is_skipped_by_reset() {
            "A consumer without a committed offset begins at the end. Set auto.offset.reset=earliest."
        } else if is_transactional && hazards.contains_key(&Hazard::OffsetsOutsideTransaction) {
            "The offsets are committed outside the transaction. Send them with it."
        } else if is_transactional && self.is_committed_by_earlier_transaction() {
            WRONG_OFFSETS
        } else if is_transactional && (self.sent().any(is_abort) || !self.has_restart()) {
            "After a failed transaction it goes on reading. Seek back to the committed offsets, or exit."
        } else if is_transactional {
            WRONG_OFFSETS
        } else if has_failure {
            "It goes on after a delivery has failed. Check each delivery, and do not commit past a failed one."
        } else {
            "It commits the input before the output is acknowledged. Commit afterwards, and not automatically."
        }
    }

    /// Whether a transaction has committed the record's offset before its write and any abort.
    fn is_committed_by_earlier_transaction(&self) -> bool {
        let is_own_write =
            |call: &Call| matches!(call, Call::Produce(produce) if self.is_own(produce));
        let mut before = self.sent().take_while(|call| !is_own_write(call) && !is_abort(call));

        let commit = before.find(|call| self.inputs().any(|position| call.passes(position)));
        commit.is_some_and(|commit| {
            before.any(|call| {
                call.point() == Point::EndTransaction && call.transaction() == commit.transaction()
            })
        })
    }

    /// Whether a consumer has begun behind the record before anybody had committed it.
    fn is_skipped_by_reset(&self) -> bool {
        let is_commit = |step: &Step| matches!(&step.event, Event::Replied(call, _) if call.point() == Point::Commit);

        self.steps().take_while(|step| !is_commit(step)).any(|step| match &step.event {
            Event::Reading { place, offset: Some(offset), .. } => {
                self.inputs().any(|position| position.place == *place && position.offset < *offset)
            }
            _ => false,
        })
    }

    fn mistake_of_duplicate(&self, hazards: &Hazards) -> &'static str {
        let writes = self.writes();
        let is_retry = |pair: &[Write<'_>]| {
            pair[0].process == pair[1].process
                && pair[0].produce.place.topic == pair[1].produce.place.topic
        };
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
        } else if !self.has_input() && self.plan.setup.expect == Promise::AtMostOnce {
            "It sends a record before it has marked it as sent. Mark it first."
        } else if !self.has_input() && self.has_restart() {
            "After a restart it sends again what it has not marked as sent. Exactly-once needs a transaction with the output and the position."
        } else if self.plan.setup.expect == Promise::AtMostOnce {
            "It writes before its commit has succeeded. Commit first."
        } else if is_transactional && was_fetched_once {
            "It repeats a transaction whose outcome it does not know. Retry the commit itself, or exit."
        } else if is_transactional {
            WRONG_OFFSETS
        } else {
            "A record that comes again is written again. Exactly-once needs a transaction with the output and the offsets."
        }
    }
}

fn is_abort(call: &Call) -> bool {
    matches!(call, Call::EndTransaction { is_commit: false, .. })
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
