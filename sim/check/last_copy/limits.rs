//! The cases in which Ottla cannot know that it holds the last copy. `docs/durability.md` has a row
//! for each, and a run counts how often it has met them.

use super::Source;
use super::ledger::{Ledger, RecordId, Records};
use crate::budget::Budget;
use crate::check::damage::recovery_point;
use crate::disk::removals::Call;
use crate::world::World;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// Damage after the recovery point looks like a write that a power loss has torn.
    TornEnd,
    /// A log that cannot be opened cannot be compared with its peers. Its files are kept.
    UnopenedLog,
    /// A leader has lost the end of its log without a trace, and its followers truncate to it.
    ShortLeader,
}

impl Limit {
    /// The limit that explains the loss of all these records.
    pub(super) fn of(
        world: &World,
        budget: &Budget,
        ledger: &Ledger,
        lost: &Records,
        source: Source,
    ) -> Option<Limit> {
        let is_behind_leader = |record: &RecordId| {
            let mut leaders = ledger.short_leaders.iter();
            leaders.any(|leader| record.offset >= leader.base && record.batch.epoch < leader.epoch)
        };
        if lost.iter().all(is_behind_leader) {
            return Some(Limit::ShortLeader);
        }

        let Source::Disk { node, removal } = source else { return None };
        let name = &ledger.name;
        let is_open = ledger.replicas.get(&node)?.opened_by == world.incarnation(node);
        if is_open || !budget.is_copy_damaged(node, &name.topic, name.partition as u32) {
            return None;
        }

        if let Call::Rename { to } = &removal.call {
            return to.to_str()?.ends_with("-stray").then_some(Limit::UnopenedLog);
        }
        let disk = world.disk(node);
        let point = disk.with_volume(|volume| recovery_point(volume, &name.topic, name.partition));
        (lost.first()?.offset >= point).then_some(Limit::TornEnd)
    }

    pub fn name(self) -> &'static str {
        match self {
            Limit::TornEnd => "last copies lost behind a torn end",
            Limit::UnopenedLog => "last copies quarantined with an unopened log",
            Limit::ShortLeader => "last copies lost to a short leader",
        }
    }
}
