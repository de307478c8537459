//! What a share partition reports to the simulator.

use crate::delivery::acknowledgement::Acknowledgement;
use crate::delivery::stored::StoredState;
use crate::delivery::window::Rules;
use crate::delivery::window::acquire::Acquired;
use crate::env::probe::{ShareEvent, ShareState};
use crate::types::Instant;

pub fn state(stored: &StoredState) -> ShareState {
    let outcomes = stored.outcomes().map(|(at, it)| (at, (it.delivery_count, it.state))).collect();
    ShareState { start: stored.start(), complete_count: stored.complete_count(), outcomes }
}

pub fn acquired(member: &str, ranges: &[Acquired], rules: &Rules, now: Instant) -> ShareEvent {
    ShareEvent::Acquired {
        member: member.to_owned(),
        ranges: ranges.iter().map(|it| (it.offsets.clone(), it.delivery_count)).collect(),
        limit: rules.delivery_limit,
        lock: now..now.after(rules.lock_duration),
    }
}

pub fn acknowledged(
    member: &str,
    all: &[Acknowledgement],
    (start, is_applied): (i64, bool),
    rules: &Rules,
    now: Instant,
) -> ShareEvent {
    let runs = all.iter().flat_map(|it| it.runs()).map(|(at, kind)| (at, kind as i8)).collect();
    let lock = now..now.after(rules.lock_duration);
    ShareEvent::Acknowledged { member: member.to_owned(), runs, start, is_applied, lock }
}
