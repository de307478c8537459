//! A fault from its arming to its end: what sets it off, and what ends it. Pure.

use std::collections::BTreeMap;
use std::hash::Hasher;
use std::sync::Arc;

use ottla_base::types::Instant;
use siphasher::sip::SipHasher13;

use super::{ConnectionId, Target};
use crate::fault::{Action, Fault, Moment, Point, Until};
use crate::history::{Call, Delivery, Event, Place, Position, ProcessNumber, Produce};

pub(super) struct Armed {
    pub number: usize,
    pub fault: Fault,
    /// What was delivered before the arming does not count: an earlier record may have the same id.
    old_ends: BTreeMap<Place, i64>,
    /// Of the trigger's input record.
    position: Option<Position>,
    /// The one that has the trigger's output record.
    transaction: Option<String>,
    /// A transaction that would commit the input record.
    committing: Option<String>,
    is_committed: bool,
}

pub(super) struct Active {
    pub armed: Armed,
    pub connection: ConnectionId,
    pub target: Target,
    pub ends_at: Instant,
    /// Whether its `until` has come true.
    pub is_over: bool,
    /// It has ended, and waits for the driver.
    pub is_striking: bool,
}

impl Armed {
    pub fn new(number: usize, fault: Fault, old_ends: BTreeMap<Place, i64>) -> Armed {
        Armed {
            number,
            fault,
            old_ends,
            position: None,
            transaction: None,
            committing: None,
            is_committed: false,
        }
    }

    pub fn observe(&mut self, event: &Event) {
        match event {
            Event::Delivered(delivery) if self.position.is_none() => {
                self.position = self.find_input(delivery);
            }
            Event::Sent(call) => {
                if let Call::Produce(produce) = &**call
                    && self.transaction.is_none()
                    && self.names_output(produce)
                {
                    self.transaction = produce.transaction.clone();
                }
            }
            Event::Applied(call) => self.on_applied(call),
            _ => {}
        }
    }

    fn on_applied(&mut self, call: &Call) {
        if let Call::EndTransaction { transaction, is_commit } = call {
            let had_input = self.committing.take_if(|open| open == transaction).is_some();
            self.is_committed |= had_input && *is_commit;
        } else if call.point() == Point::Commit && self.passes_input(call) {
            match call.transaction() {
                Some(transaction) => self.committing = Some(transaction.to_owned()),
                None => self.is_committed = true,
            }
        }
    }

    pub fn fires_at_call(&self, moment: Moment, call: &Call) -> bool {
        if self.fault.when.moment != moment || self.fault.when.point != call.point() {
            return false;
        }

        let fits_action = match (self.fault.action, call) {
            // Under transaction version 1 a late request can tear a correct application's transaction.
            (Action::Late, Call::Produce(produce)) => {
                produce.transaction.is_none() && produce.acks != 0
            }
            (Action::Fence, call) => call.transaction().is_some(),
            _ => true,
        };
        let is_named = match call {
            Call::Produce(produce) => self.names_output(produce),
            Call::Commit(commit) => self.passes_input(call) && self.is_sampled(commit.offset),
            Call::Acknowledge(acknowledge) => {
                let first = acknowledge.finished.first().map_or(0, |offsets| *offsets.start());
                self.passes_input(call) && self.is_sampled(first)
            }
            Call::EndTransaction { transaction, is_commit } => {
                let by_input = self.committing.iter().filter(|_| self.fault.when.topic.is_none());
                let mut named = self.transaction.iter().chain(by_input);
                *is_commit && named.any(|named| named == transaction)
            }
        };
        fits_action && is_named
    }

    /// `event` is in a response that the client does not have yet.
    pub fn fires_at_event(&self, event: &Event) -> bool {
        match (self.fault.when.point, event) {
            _ if self.fault.action == Action::Fence => false,
            (Point::Fetch, Event::Delivered(delivery)) if self.fault.when.input.is_some() => {
                self.find_input(delivery).is_some()
            }
            (Point::Fetch, Event::Delivered(delivery)) => {
                delivery.records.first().is_some_and(|record| self.is_sampled(record.offset))
            }
            (Point::Assignment, Event::Assigned { .. }) => true,
            _ => false,
        }
    }

    fn find_input(&self, delivery: &Delivery) -> Option<Position> {
        let trigger = &self.fault.when;
        let is_elsewhere = trigger.point == Point::Commit && !self.names_topic(&delivery.place);
        if !self.awaits_input() || is_elsewhere {
            return None;
        }

        let is_named = |id: &String| trigger.input.as_ref().is_none_or(|named| named == id);
        let old_end = self.old_ends.get(&delivery.place).copied().unwrap_or(0);

        let mut records = delivery.records.iter();
        let record = records.find(|record| record.offset >= old_end && is_named(&record.id))?;
        Some(Position { place: delivery.place.clone(), offset: record.offset })
    }

    /// The commit of a topic counts only if it passes a record: without an id, the first one.
    fn awaits_input(&self) -> bool {
        let trigger = &self.fault.when;
        trigger.input.is_some() || (trigger.point == Point::Commit && trigger.topic.is_some())
    }

    fn names_topic(&self, place: &Place) -> bool {
        self.fault.when.topic.as_ref().is_none_or(|topic| *topic == place.topic)
    }

    fn names_output(&self, produce: &Produce) -> bool {
        let trigger = &self.fault.when;
        let has_input = trigger.input.is_none() || self.position.is_some();
        let has_output = trigger.output.as_ref().is_none_or(|id| produce.ids.contains(id));
        has_input
            && has_output
            && self.names_topic(&produce.place)
            && self.is_sampled(produce.checksum.into())
    }

    fn passes_input(&self, call: &Call) -> bool {
        let group = self.fault.when.group.as_deref();
        match &self.position {
            _ if group.is_some() && group != call.group() => false,
            Some(position) => call.passes(position),
            None => !self.awaits_input(),
        }
    }

    fn is_sampled(&self, content: i64) -> bool {
        self.fault.when.sample.is_none_or(|sample| {
            let mut hasher = SipHasher13::new_with_keys(sample.salt, 0);
            hasher.write(&content.to_le_bytes());
            hasher.finish().is_multiple_of(sample.one_in)
        })
    }
}

impl Active {
    pub fn new(
        mut armed: Armed,
        connection: ConnectionId,
        target: Target,
        ends_at: Instant,
    ) -> Active {
        // Without an input record, only a later commit says anything.
        armed.is_committed &= armed.fault.when.input.is_some();

        let is_over = match armed.fault.until {
            Until::Now => true,
            Until::Committed => armed.is_committed,
            _ => false,
        };
        Active { armed, connection, target, ends_at, is_over, is_striking: false }
    }

    pub fn fault(&self) -> &Fault {
        &self.armed.fault
    }

    pub fn observe(&mut self, process: Option<ProcessNumber>, event: &Event) {
        let was_committed = self.armed.is_committed;
        self.armed.observe(event);
        let is_own = process == self.target.process;

        self.is_over |= match (self.fault().until, event) {
            (_, Event::Exited { .. }) => is_own,
            (Until::Committed, _) => self.armed.is_committed,
            // After a denial a library takes a new id before the program has seen the failure.
            (Until::ClientGivesUp, Event::InitProducer { .. }) => {
                is_own && self.fault().action != Action::Deny
            }
            (Until::ClientGivesUp, Event::Sent(call)) => {
                is_own && matches!(**call, Call::EndTransaction { is_commit: false, .. })
            }
            (Until::ClientGivesUp, _) => self.armed.is_committed && !was_committed,
            (Until::RetrySucceeds, Event::Applied(call)) => self.is_retry(call),
            _ => false,
        };
    }

    fn is_retry(&self, call: &Call) -> bool {
        match (self.target.call.as_deref(), call) {
            (Some(Call::Produce(first)), Call::Produce(again)) => {
                first.place == again.place && first.checksum == again.checksum
            }
            _ => false,
        }
    }

    /// Whether one of these calls gets the fault's error, as the first one did.
    pub fn fails(&self, moment: Moment, calls: &[Arc<Call>]) -> bool {
        let action = self.fault().action;
        let Some(first) = &self.target.call else { return false };

        let is_alike = |call: &Arc<Call>| match (action, &**call) {
            (Action::Deny, Call::Produce(produce)) => self.armed.names_topic(&produce.place),
            _ => call.point() == first.point() && call.place() == first.place(),
        };
        action.gives_errors() && self.fault().when.moment == moment && calls.iter().any(is_alike)
    }
}
