//! What a share partition reports to the simulator.

use ottla_base::env::probe::{ShareEvent, ShareState};
use ottla_base::types::Instant;
use ottla_coordinator::delivery::acknowledgement::Acknowledgement;
use ottla_coordinator::delivery::stored::StoredState;
use ottla_coordinator::delivery::window::Rules;
use ottla_coordinator::delivery::window::acquire::Acquired;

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
