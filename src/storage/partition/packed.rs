//! An idle partition is kept serialized, in a fraction of the memory (decision 0030).
//!
//! Nothing is lost by that, and requests do not know of it: `Partition::lock` unpacks the state.
//! Once a second the broker packs the partitions that nobody has locked since the last time.
//!
//! **Invariant.** A packed partition has no open file, and no work for the tasks that run every few seconds.
//! So these skip it (`lock_if_unpacked`).

use std::ops::{Deref, DerefMut};
use std::sync::{Arc, MutexGuard};

use ottla_base::limits::work_count::WorkCount;
use ottla_config::tables::topic::TopicConfig;

use super::gauges::Gauges;
use crate::log::Log;
use crate::log::packed::{Packer, Unpacker};
use crate::partition::changes::ChangedPartitions;
use crate::partition::isr_changes::IsrChanges;
use crate::partition::waiters::Waiters;
use crate::partition::{Partition, State};

/// A state with more producers or segments than fit is not packed, because unpacking it would take long.
const PACKED_BYTES_MAX: usize = 2048;

pub(super) enum StoredState {
    Unpacked(Box<State>, Usage),
    Packed(PackedState),
}

/// Whether an unpacked partition is a candidate for packing (`ChangedPartitions::take_used`).
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Usage {
    /// It is not. It becomes one when it is locked again.
    Unlisted,
    /// It was locked since the last attempt to pack it.
    Used,
    Unused,
}

/// What is shared with others stays as it is.
pub(super) struct PackedState {
    bytes: Box<[u8]>,
    waiters: Waiters,
    config: Arc<TopicConfig>,
    changes: Arc<ChangedPartitions>,
    isr_changes: Arc<IsrChanges>,
}

/// The locked state of a partition, which is unpacked.
pub(super) struct StateGuard<'a>(MutexGuard<'a, StoredState>);

impl Partition {
    pub(super) fn lock(&self) -> StateGuard<'_> {
        let mut stored = self.lock_stored();
        if !matches!(*stored, StoredState::Unpacked(_, Usage::Used)) {
            self.on_used(&mut stored);
        }
        StateGuard(stored)
    }

    /// `None` while another thread has the lock.
    pub(super) fn try_lock(&self) -> Option<StateGuard<'_>> {
        let mut stored = self.state.try_lock().ok()?;
        if !matches!(*stored, StoredState::Unpacked(_, Usage::Used)) {
            self.on_used(&mut stored);
        }
        Some(StateGuard(stored))
    }

    /// For periodic tasks. This does not count as a use of the partition.
    pub(super) fn lock_if_unpacked(&self) -> Option<StateGuard<'_>> {
        let stored = self.lock_stored();
        matches!(*stored, StoredState::Unpacked(..)).then(|| StateGuard(stored))
    }

    /// This does not count as a use of the partition. Without `may_wait` a partition that is locked has none.
    pub fn gauges(&self, may_wait: bool) -> Option<Gauges> {
        let stored = if may_wait { self.lock_stored() } else { self.state.try_lock().ok()? };
        Some(match &*stored {
            StoredState::Unpacked(state, _) => state.gauges(),
            StoredState::Packed(packed) => Unpacker(&packed.bytes).take(),
        })
    }

    /// This does not count as a use of the partition.
    pub fn peek_config(&self) -> Arc<TopicConfig> {
        match &*self.lock_stored() {
            StoredState::Unpacked(state, _) => state.config.clone(),
            StoredState::Packed(packed) => packed.config.clone(),
        }
    }

    /// The tasks and sessions that wait for a change. This does not count as a use of the partition.
    pub fn waiter_count(&self) -> usize {
        match &*self.lock_stored() {
            StoredState::Unpacked(state, _) => state.waiters.count(),
            StoredState::Packed(packed) => packed.waiters.count(),
        }
    }

    pub(super) fn gauges_if_packed(&self) -> Option<Gauges> {
        match &*self.lock_stored() {
            StoredState::Unpacked(..) => None,
            StoredState::Packed(packed) => Some(Unpacker(&packed.bytes).take()),
        }
    }

    /// Packs the partition, unless it was used since the last call. Returns whether to try again later.
    pub fn pack_if_unused(&self) -> bool {
        let mut stored = self.lock_stored();
        if let StoredState::Unpacked(_, usage @ Usage::Used) = &mut *stored {
            *usage = Usage::Unused;
            return true;
        }
        self.try_pack(&mut stored);
        false
    }

    /// Packs the partition now, if it can be. A task that visits all partitions calls this after each, so
    /// that they are not all unpacked at the same time.
    pub fn pack(&self) {
        self.try_pack(&mut self.lock_stored());
    }

    fn lock_stored(&self) -> MutexGuard<'_, StoredState> {
        self.flusher.lock_of_writers(&self.state)
    }

    #[cold]
    fn on_used(&self, stored: &mut StoredState) {
        if let StoredState::Packed(packed) = stored {
            *stored = StoredState::Unpacked(Box::new(self.unpack(packed)), Usage::Unlisted);
        }
        if let StoredState::Unpacked(state, usage) = stored
            && let Some(changes) = &state.changes
            && std::mem::replace(usage, Usage::Used) == Usage::Unlisted
        {
            changes.add_used((self.topic_id, self.index));
        }
    }

    fn try_pack(&self, stored: &mut StoredState) {
        let StoredState::Unpacked(state, usage) = stored else { return };
        *usage = Usage::Unlisted;
        if let Some(packed) = self.packed(state) {
            *stored = StoredState::Packed(packed);
        }
    }

    /// `None` if the partition is not idle. Otherwise this takes the waiters out of `state`.
    fn packed(&self, state: &mut State) -> Option<PackedState> {
        let has_periodic_work = state.may_need_cleaning()
            || state.log.bytes_since_checkpoint() > 0
            || state.replica.pending_log_start().is_some()
            || state.replica.unconfirmed().is_some()
            || state.replica.keeps_out_successor()
            || !state.replica.ignores_ticks();
        let gauges = state.gauges();
        // Every field is named, so that a new one cannot be forgotten.
        let State {
            log,
            replica,
            effects: _,
            waiters,
            verifications,
            unknown_producers,
            config,
            changes: Some(changes),
            is_changed,
            isr_changes: Some(isr_changes),
            directory_in_use,
            segment_changes,
            truncation: None,
            unavailable: None,
            is_under_replicated,
            replacements,
            damage_reported,
            reported,
            remote,
            eviction,
            // The gauges have it.
            unstable: _,
        } = state
        else {
            return None;
        };
        // A task that holds one of these locks, or waits for it, has a clone.
        let is_held =
            Arc::strong_count(directory_in_use) > 1 || Arc::strong_count(segment_changes) > 1;
        if has_periodic_work || is_held || !reported.is_empty() {
            return None;
        }
        let mut buffer = [0; PACKED_BYTES_MAX];
        let mut to = Packer::new(&mut buffer);
        to.put(&gauges)?;
        log.pack(self.flusher.directory(), &mut to)?;
        to.put(&(replica, verifications, unknown_producers, is_changed, is_under_replicated))?;
        to.put(&(replacements, damage_reported, remote, eviction))?;
        waiters.shrink_to_fit();
        Some(PackedState {
            bytes: to.finish(),
            waiters: std::mem::take(waiters),
            config: config.clone(),
            changes: changes.clone(),
            isr_changes: isr_changes.clone(),
        })
    }

    fn unpack(&self, packed: &mut PackedState) -> State {
        WorkCount::UnpackedPartitions.add(1);
        let mut from = Unpacker(&packed.bytes);
        let gauges: Gauges = from.take();
        let state = State {
            log: Log::unpack(&self.env, self.flusher.directory(), &mut from),
            replica: from.take(),
            verifications: from.take(),
            unknown_producers: from.take(),
            is_changed: from.take(),
            is_under_replicated: from.take(),
            replacements: from.take(),
            damage_reported: from.take(),
            remote: from.take(),
            eviction: from.take(),
            unstable: gauges.unstable,
            waiters: std::mem::take(&mut packed.waiters),
            config: packed.config.clone(),
            changes: Some(packed.changes.clone()),
            isr_changes: Some(packed.isr_changes.clone()),
            effects: Vec::new(),
            reported: Default::default(),
            directory_in_use: Arc::default(),
            segment_changes: Arc::default(),
            truncation: None,
            unavailable: None,
        };
        assert!(from.0.is_empty(), "all that was packed is unpacked");
        state
    }
}

impl Deref for StateGuard<'_> {
    type Target = State;

    fn deref(&self) -> &State {
        match &*self.0 {
            StoredState::Unpacked(state, _) => state,
            StoredState::Packed(_) => unreachable!("a guard is made only of an unpacked state"),
        }
    }
}

impl DerefMut for StateGuard<'_> {
    fn deref_mut(&mut self) -> &mut State {
        match &mut *self.0 {
            StoredState::Unpacked(state, _) => state,
            StoredState::Packed(_) => unreachable!("a guard is made only of an unpacked state"),
        }
    }
}

#[cfg(test)]
mod tests;
