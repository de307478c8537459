//! The cases in which Ottla cannot know that it holds the last copy. `docs/durability.md` has a row
//! for each, and a run counts how often it has met them.

use ottla_base::types::Offset;
use ottla_sim_world::disk::removals::Call;
use ottla_sim_world::disk::volume::Volume;
use ottla_sim_world::world::World;
use ottla_storage::directory::name::TopicPartition;
use ottla_storage::directory::offset_checkpoint::{OffsetCheckpoint, parse_offsets};

use super::Source;
use super::ledger::{Ledger, RecordId, Records};
use crate::budget::Budget;
use crate::state::log_dir;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// Damage that no checkpoint has reached looks like a write that a power loss has torn.
    TornEnd,
    /// A leader has lost the end of its log without a trace, and its followers truncate to it.
    ShortLeader,
    /// A first segment has vanished without a trace, which looks like the work of retention.
    VanishedStart,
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

        let name = &ledger.name;
        let is_damaged = |node| budget.is_copy_damaged(node, &name.topic, name.partition as u32);
        let damaged = ledger.replicas.iter().filter(|(node, _)| is_damaged(**node));
        if Some(lost.last()?.offset) < damaged.map(|(_, replica)| replica.vanished_end).max() {
            return Some(Limit::VanishedStart);
        }

        let Source::Disk { node, removal } = source else { return None };
        let is_recovery = ledger.is_unopened(world, node) && is_damaged(node);
        if !is_recovery || matches!(removal.call, Call::Rename { .. }) {
            return None;
        }

        let point = world.disk(node).with_volume(|volume| synced_end(volume, name));
        (lost.first()?.offset >= point).then_some(Limit::TornEnd)
    }

    pub fn name(self) -> &'static str {
        match self {
            Limit::TornEnd => "last copies lost behind a torn end",
            Limit::ShortLeader => "last copies lost to a short leader",
            Limit::VanishedStart => "last copies lost to a vanished first segment",
        }
    }
}

/// How far the checkpoints that are intact say that the log was synced.
fn synced_end(volume: &Volume, name: &TopicPartition) -> Offset {
    let dir = log_dir(volume, &name.to_string());
    let entry = |which: OffsetCheckpoint| {
        let file = volume.find(&dir.with_file_name(which.file_name()))?;
        let offsets = parse_offsets(str::from_utf8(&volume.readable(file)).ok()?).ok()?;
        offsets.get(name).copied()
    };
    entry(OffsetCheckpoint::RecoveryPoint)
        .max(entry(OffsetCheckpoint::Replication))
        .unwrap_or_default()
}
