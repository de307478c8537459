//! The records of one partition that are in flight for one share group.
//!
//!   Available -> Acquired -> Acknowledged
//!                         -> Available, until the delivery limit; through Delayed if the group has a backoff
//!                         -> Archived, through Archiving if the group has a dead-letter topic
//!
//! A change counts in memory at once, and is never rolled back: a write that has failed may have been stored all
//! the same. The driver repeats each write until it succeeds, or drops the window. Three things wait for a write:
//! the response to an acknowledgement, a dead letter, and room for new records.

use std::ops::Range;
use std::time::Duration;

use ottla_base::types::Instant;
use ottla_protocol::acknowledge::AcknowledgeType;
use ottla_protocol::wire::Text;

use crate::delivery::acknowledgement::{AcknowledgeError, Acknowledgement};
use crate::delivery::ranges::RangeMap;
use crate::delivery::stored::{self, Outcome, StoredState};

pub mod acquire;
#[cfg(test)]
mod tests;

/// How many delayed records and runs of complete ones take no room in the window of a group with a backoff. Each may
/// need a range in the coordinator's record.
const EXEMPT_MAX: u64 = 10_000;

/// The options of the group. They may differ from one event to the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules {
    pub delivery_limit: i16,
    /// Bounds the length of the window, whatever the states in it are.
    pub locks_max: i64,
    pub lock_duration: Duration,
    pub may_renew: bool,
    pub has_dead_letters: bool,
    pub backoff: Option<Backoff>,
}

/// The delay before a retry. It doubles with each failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    pub first: Duration,
    pub max: Duration,
}

/// Numbers the writes of one window.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WriteId(u64);

/// Why a record gets a dead letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Cause {
    Rejected,
    DeliveryLimit,
}

/// Records whose dead letters are to be written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DueLetters {
    pub offsets: Range<i64>,
    pub delivery_count: i16,
    pub cause: Cause,
}

/// Numbers of records, for the metrics and the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Counts {
    /// By the codes of Kafka's `AcknowledgeType`s.
    pub acknowledged: [u64; 5],
    pub expired: u64,
    /// They were given up in a group without a dead-letter topic.
    pub dropped: Loss,
    /// Retention or DeleteRecords has removed them before they were finished.
    pub deleted: Loss,
    /// Compaction has done that.
    pub compacted: Loss,
}

/// Records that nobody will process, and the lowest and the highest of their offsets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Loss {
    pub records: u64,
    pub first: i64,
    pub last: i64,
}

impl Loss {
    fn of(offsets: &Range<i64>) -> Loss {
        Loss { records: length(offsets), first: offsets.start, last: offsets.end - 1 }
    }

    pub fn add(&mut self, more: Loss) {
        if self.records == 0 {
            *self = more;
        } else if more.records > 0 {
            self.records += more.records;
            self.first = self.first.min(more.first);
            self.last = self.last.max(more.last);
        }
    }
}

/// Why offsets have nothing to deliver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Absence {
    /// They never had a record for the group.
    NoRecord,
    Deleted,
    Compacted,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum State {
    Available,
    Delayed { since: Instant },
    Acquired { member: Text, until: Instant },
    Acknowledged,
    Archiving { cause: Cause, stored_by: WriteId },
    Archived,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Delivery {
    state: State,
    count: i16,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Window {
    /// The first record that is not complete.
    start: i64,
    /// From `start` on. A record that is not here is available, and was never delivered.
    deliveries: RangeMap<Delivery>,
    /// What the next write will have, if one is needed.
    unwritten: Option<StoredState>,
    /// Of the write that is under way.
    writing: Option<Progress>,
    written: WriteId,
    written_progress: Progress,
    counts: Counts,
}

/// What makes room for new records once it is stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Progress {
    start: i64,
    /// Records after it that are complete or delayed.
    exempt: u64,
}

impl Backoff {
    fn after(self, failures: i16) -> Duration {
        let factor = 2_u32.saturating_pow(failures.max(1) as u32 - 1);
        self.first.saturating_mul(factor).min(self.max)
    }
}

impl Delivery {
    /// When its lock or its delay ends. A delay follows the present options, so an operator can end it.
    fn deadline(&self, rules: &Rules) -> Option<Instant> {
        match self.state {
            State::Acquired { until, .. } => Some(until),
            State::Delayed { since } => {
                Some(rules.backoff.map_or(since, |backoff| since.after(backoff.after(self.count))))
            }
            _ => None,
        }
    }
}

impl State {
    fn before_retry(rules: &Rules, now: Instant) -> State {
        if rules.backoff.is_some() { State::Delayed { since: now } } else { State::Available }
    }

    fn is_complete(&self) -> bool {
        matches!(self, State::Acknowledged | State::Archived)
    }

    fn is_held_by(&self, holder: &Text) -> bool {
        matches!(self, State::Acquired { member, .. } if member == holder)
    }

    fn stored(&self) -> Option<i8> {
        match self {
            State::Available | State::Delayed { .. } => Some(stored::AVAILABLE),
            State::Acquired { .. } => None,
            State::Acknowledged => Some(stored::ACKNOWLEDGED),
            State::Archiving { .. } => Some(stored::ARCHIVING),
            State::Archived => Some(stored::ARCHIVED),
        }
    }
}

fn length(offsets: &Range<i64>) -> u64 {
    offsets.end.abs_diff(offsets.start)
}

impl Window {
    /// The time of a failure is not stored, so each delay begins again.
    pub fn load(state: &StoredState, rules: &Rules, now: Instant) -> Window {
        assert!(state.start() >= 0, "the start offset is stored before the first delivery");
        let mut window = Window {
            start: state.start(),
            deliveries: RangeMap::default(),
            unwritten: None,
            writing: None,
            written: WriteId::default(),
            written_progress: Progress::default(),
            counts: Counts::default(),
        };
        for (offsets, Outcome { delivery_count: count, state }) in state.outcomes() {
            // The cause is not stored.
            let is_exhausted = count >= rules.delivery_limit;
            let cause = if is_exhausted { Cause::DeliveryLimit } else { Cause::Rejected };
            let state = match state {
                stored::ACKNOWLEDGED => State::Acknowledged,
                stored::ARCHIVING => State::Archiving { cause, stored_by: window.written },
                stored::ARCHIVED => State::Archived,
                _ if count > 0 => State::before_retry(rules, now),
                _ => State::Available,
            };
            window.deliveries.set(offsets, Delivery { state, count: count.max(0) });
        }
        window.written_progress = window.progress();
        // Kafka's leaders store the start offset from before their last write.
        window.advance();
        window
    }

    pub fn start(&self) -> i64 {
        self.start
    }

    /// No record from here on was delivered.
    pub fn end(&self) -> i64 {
        self.deliveries.end().unwrap_or(self.start)
    }

    /// Applies all acknowledgements, or none. They have passed `Acknowledgement::check_all`. The member may be
    /// answered when the returned write is done.
    pub fn acknowledge(
        &mut self,
        member: &Text,
        all: &[Acknowledgement],
        rules: &Rules,
        now: Instant,
    ) -> Result<WriteId, AcknowledgeError> {
        for (offsets, kind, count) in self.held_parts(member, all, rules)? {
            let state = match kind {
                AcknowledgeType::Gap => self.absent(&offsets, Absence::Compacted),
                AcknowledgeType::Accept => State::Acknowledged,
                AcknowledgeType::Release => self.after_failure(&offsets, count, rules, now),
                AcknowledgeType::Reject => self.given_up(&offsets, Cause::Rejected, rules),
                AcknowledgeType::Renew => Window::lock(member, rules, now),
                AcknowledgeType::GiveBack => {
                    self.unlock(offsets, count - 1);
                    continue;
                }
            };
            self.counts.acknowledged[kind as usize] += length(&offsets);
            self.set(offsets, state, count);
        }
        self.advance();
        // A repeated request changes nothing, but what it repeats may not be stored yet.
        Ok(self.last_write())
    }

    fn held_parts(
        &self,
        member: &Text,
        all: &[Acknowledgement],
        rules: &Rules,
    ) -> Result<Vec<(Range<i64>, AcknowledgeType, i16)>, AcknowledgeError> {
        let (mut parts, mut checked_end) = (Vec::new(), self.start);
        for acknowledgement in all {
            if acknowledgement.last < self.start {
                // A repetition: these records are complete.
                continue;
            }
            if acknowledgement.last >= self.end() {
                return Err(match self.end() == self.start {
                    true => AcknowledgeError::NotHeld(acknowledgement.last),
                    false => AcknowledgeError::BeyondWindow(acknowledgement.last),
                });
            }
            for (offsets, kind) in acknowledgement.runs() {
                if kind == AcknowledgeType::Renew && !rules.may_renew {
                    return Err(AcknowledgeError::RenewalDisabled);
                }
                let inside = offsets.start.max(self.start)..offsets.end;
                for (part, delivery) in self.deliveries.cover(inside) {
                    let held = delivery.filter(|it| it.state.is_held_by(member));
                    let held = held.filter(|_| part.start >= checked_end);
                    let count = held.ok_or(AcknowledgeError::NotHeld(part.start))?.count;
                    checked_end = part.end;
                    parts.push((part, kind, count));
                }
            }
        }
        Ok(parts)
    }

    pub fn on_session_ended(&mut self, member: &Text, rules: &Rules, now: Instant) {
        self.release(|it| it.state.is_held_by(member), rules, now);
    }

    /// The offsets that the member holds.
    pub fn held_by(&self, member: &Text) -> impl Iterator<Item = Range<i64>> {
        let held = self.deliveries.iter().filter(|(_, delivery)| delivery.state.is_held_by(member));
        held.map(|(offsets, _)| offsets)
    }

    pub fn extend_locks(&mut self, member: &Text, by: Duration) {
        for (offsets, mut delivery) in self.find(|delivery| delivery.state.is_held_by(member)) {
            if let State::Acquired { until, .. } = &mut delivery.state {
                *until = until.after(by);
            }
            self.deliveries.set(offsets, delivery);
        }
    }

    /// Ends the locks and the delays that have run out.
    pub fn on_time(&mut self, rules: &Rules, now: Instant) {
        let is_over = |delivery: &Delivery| delivery.deadline(rules).is_some_and(|at| at <= now);
        let is_due = |delivery: &Delivery| {
            matches!(delivery.state, State::Delayed { .. }) && is_over(delivery)
        };
        for (offsets, Delivery { count, .. }) in self.find(is_due) {
            self.unlock(offsets, count);
        }
        self.counts.expired += self.release(is_over, rules, now);
    }

    /// When the first lock or delay runs out.
    pub fn next_deadline(&self, rules: &Rules) -> Option<Instant> {
        self.deliveries.iter().filter_map(|(_, delivery)| delivery.deadline(rules)).min()
    }

    /// These offsets have nothing to deliver. Those that are locked can still be acknowledged.
    pub fn skip(&mut self, offsets: Range<i64>, why: Absence) {
        for (part, count) in Vec::from_iter(self.available(offsets)) {
            let state = self.absent(&part, why);
            self.set(part, state, count);
        }
        self.advance();
    }

    /// A letter is due only when no later leader can deliver its record again.
    pub fn due_letters(&self) -> impl Iterator<Item = DueLetters> {
        self.deliveries.iter().filter_map(|(offsets, it)| match it.state {
            State::Archiving { cause, stored_by } if stored_by <= self.written => {
                Some(DueLetters { offsets, delivery_count: it.count, cause })
            }
            _ => None,
        })
    }

    /// The dead-letter topic has acknowledged these letters.
    pub fn on_letters_written(&mut self, letters: &DueLetters) {
        assert!(letters.offsets.start >= self.start, "a record waits for its letter");
        self.set(letters.offsets.clone(), State::Archived, letters.delivery_count);
        self.advance();
    }

    /// The group has no dead-letter topic any more.
    pub fn drop_due_letters(&mut self) {
        for letters in Vec::from_iter(self.due_letters()) {
            self.counts.dropped.add(Loss::of(&letters.offsets));
            self.on_letters_written(&letters);
        }
    }

    /// Asks for a write even if nothing has changed. It fails if the group was reset or deleted meanwhile.
    pub fn request_write(&mut self) -> WriteId {
        self.unwritten();
        self.last_write()
    }

    pub fn wants_write(&self) -> bool {
        self.writing.is_none() && self.unwritten.is_some()
    }

    /// All changes since the last write, unless that one is still under way.
    pub fn begin_write(&mut self) -> Option<StoredState> {
        let changes = self.unwritten.take_if(|_| self.writing.is_none())?;
        let complete = self.count(State::is_complete);
        let mut write = StoredState::new(self.start, complete.try_into().unwrap_or(i32::MAX));
        write.merge(&changes);
        self.writing = Some(self.progress());
        Some(write)
    }

    pub fn on_written(&mut self) {
        self.written_progress = self.writing.take().expect("a write was under way");
        self.written.0 += 1;
    }

    /// The last write that is done.
    pub fn written(&self) -> WriteId {
        self.written
    }

    /// Whether the stored state has everything, and nothing remains to be done.
    pub fn is_idle(&self, rules: &Rules) -> bool {
        // Each load would begin its delay again, and workers that come and go would never get it.
        let awaits_retry =
            |(_, delivery): (_, &Delivery)| delivery.count > 0 && !delivery.state.is_complete();
        if rules.backoff.is_some() && self.deliveries.iter().any(awaits_retry) {
            return false;
        }
        self.written == self.last_write() && self.acquired_count() + self.archiving_count() == 0
    }

    pub fn delayed_count(&self) -> u64 {
        self.count(|state| matches!(state, State::Delayed { .. }))
    }

    pub fn acquired_count(&self) -> u64 {
        self.count(|state| matches!(state, State::Acquired { .. }))
    }

    pub fn archiving_count(&self) -> u64 {
        self.count(|state| matches!(state, State::Archiving { .. }))
    }

    /// Since the last call.
    pub fn take_counts(&mut self) -> Counts {
        std::mem::take(&mut self.counts)
    }

    fn count(&self, matches: impl Fn(&State) -> bool) -> u64 {
        let found = self.deliveries.iter().filter(|(_, it)| matches(&it.state));
        found.map(|(offsets, _)| length(&offsets)).sum()
    }

    /// The write after which all changes so far are stored.
    fn last_write(&self) -> WriteId {
        let pending = u64::from(self.writing.is_some()) + u64::from(self.unwritten.is_some());
        WriteId(self.written.0 + pending)
    }

    fn unwritten(&mut self) -> &mut StoredState {
        self.unwritten.get_or_insert_with(|| StoredState::new(stored::UNSET, 0))
    }

    /// The available parts of `offsets`, with their delivery counts.
    fn available(&self, offsets: Range<i64>) -> impl Iterator<Item = (Range<i64>, i16)> {
        let parts = self.deliveries.cover(offsets.start.max(self.start)..offsets.end);
        parts.filter_map(|(part, delivery)| match delivery {
            None => Some((part, 0)),
            Some(it) => (it.state == State::Available).then_some((part, it.count)),
        })
    }

    fn find(&self, matches: impl Fn(&Delivery) -> bool) -> Vec<(Range<i64>, Delivery)> {
        let found = self.deliveries.iter().filter(|(_, delivery)| matches(delivery));
        found.map(|(offsets, delivery)| (offsets, delivery.clone())).collect()
    }

    fn progress(&self) -> Progress {
        let runs =
            self.deliveries.iter().filter(|(_, delivery)| delivery.state.is_complete()).count();
        let delayed = self.delayed_count();
        let excess = (runs as u64 + delayed).saturating_sub(EXEMPT_MAX);
        Progress { start: self.start, exempt: self.count(State::is_complete) + delayed - excess }
    }

    /// Returns the number of records.
    fn release(&mut self, matches: impl Fn(&Delivery) -> bool, rules: &Rules, now: Instant) -> u64 {
        let mut released = 0;
        for (offsets, Delivery { count, .. }) in self.find(matches) {
            released += length(&offsets);
            let state = self.after_failure(&offsets, count, rules, now);
            self.set(offsets, state, count);
        }
        self.advance();
        released
    }

    fn after_failure(
        &mut self,
        offsets: &Range<i64>,
        count: i16,
        rules: &Rules,
        now: Instant,
    ) -> State {
        if count < rules.delivery_limit {
            return State::before_retry(rules, now);
        }
        self.given_up(offsets, Cause::DeliveryLimit, rules)
    }

    fn given_up(&mut self, offsets: &Range<i64>, cause: Cause, rules: &Rules) -> State {
        if rules.has_dead_letters {
            return State::Archiving { cause, stored_by: self.request_write() };
        }
        self.counts.dropped.add(Loss::of(offsets));
        State::Archived
    }

    fn absent(&mut self, offsets: &Range<i64>, why: Absence) -> State {
        match why {
            Absence::NoRecord => {}
            Absence::Deleted => self.counts.deleted.add(Loss::of(offsets)),
            Absence::Compacted => self.counts.compacted.add(Loss::of(offsets)),
        }
        State::Archived
    }

    fn lock(member: &Text, rules: &Rules, now: Instant) -> State {
        State::Acquired { member: member.clone(), until: now.after(rules.lock_duration) }
    }

    fn set(&mut self, offsets: Range<i64>, state: State, count: i16) {
        if let Some(state) = state.stored() {
            self.unwritten().add(offsets.clone(), Outcome { delivery_count: count, state });
        }
        self.deliveries.set(offsets, Delivery { state, count });
    }

    /// Makes records available with the count that is stored for them already.
    fn unlock(&mut self, offsets: Range<i64>, count: i16) {
        self.deliveries.set(offsets, Delivery { state: State::Available, count });
    }

    /// Moves the start past the records that are complete.
    fn advance(&mut self) {
        let parts = self.deliveries.cover(self.start..self.end());
        let complete = parts.take_while(|(_, it)| it.is_some_and(|it| it.state.is_complete()));
        if let Some(start) = complete.last().map(|(part, _)| part.end) {
            self.start = start;
            self.deliveries.remove_below(start);
            self.request_write();
        }
    }
}
