//! The high watermarks of all partitions at one instant, for a restore point.
//!
//! While the gate of a broker is held, appends, syncs and replication go on, but no leader moves its high watermark.
//! Nothing is read then: each partition notes its offsets before its next change.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard};

use super::{Partition, State};
use crate::remote::point::CutOffsets;

pub struct CutGate {
    /// Twice the number of the last cut, and 1 more during its hold. It changes under the lock of `held`.
    phase: AtomicU64,
    held: Mutex<Vec<Arc<Partition>>>,
}

impl CutGate {
    pub fn new() -> CutGate {
        CutGate { phase: AtomicU64::new(0), held: Mutex::default() }
    }

    /// Returns the number of the new cut. `None` during the hold of another one.
    pub fn hold(&self) -> Option<u64> {
        let _held = self.held();
        let before =
            self.phase.try_update(SeqCst, SeqCst, |it| it.is_multiple_of(2).then_some(it + 3));
        before.ok().map(|phase| phase / 2 + 1)
    }

    /// Returns whether the hold of this cut has lasted until now.
    pub fn release(&self, cut: u64) -> bool {
        let mut held = self.held();
        if self.phase.compare_exchange(cut << 1 | 1, cut << 1, SeqCst, SeqCst).is_err() {
            return false;
        }
        let partitions = std::mem::take(&mut *held);
        drop(held);
        for partition in partitions {
            partition
                .apply(&mut partition.lock(), |replica, effects| replica.advance_and_wake(effects));
        }
        true
    }

    fn held(&self) -> MutexGuard<'_, Vec<Arc<Partition>>> {
        self.held.lock().expect("nothing panics while it holds them")
    }
}

impl Partition {
    /// The partition takes part from the next cut on.
    pub(crate) fn join_cuts(&self, gate: &Arc<CutGate>) {
        let mut state = self.lock();
        state.remote.get_or_insert_default().cut = (gate.phase.load(SeqCst) / 2, None);
        self.cut_gate.get_or_init(|| gate.clone());
    }

    /// To be called before each event that may move the high watermark or the start.
    pub(super) fn pass_gate(self: &Arc<Self>, state: &mut State) {
        let Some(gate) = self.cut_gate.get() else { return };
        let mut phase = gate.phase.load(SeqCst);
        if phase % 2 == 1 {
            let mut held = gate.held();
            phase = gate.phase.load(SeqCst);
            let is_listed = state.replica.is_held
                && state.remote.as_ref().is_some_and(|it| it.cut.0 == phase / 2);
            held.extend((phase % 2 == 1 && !is_listed).then(|| self.clone()));
        }
        state.replica.is_held = phase % 2 == 1;
        if state.remote.as_ref().is_none_or(|it| it.cut.0 != phase / 2) {
            state.remote.get_or_insert_default().cut = (phase / 2, state.cut_offsets());
        }
    }

    /// `None` if this replica did not know all that was committed then, or if there was a later cut.
    pub fn offsets_at_cut(self: &Arc<Self>, cut: u64) -> Option<CutOffsets> {
        let mut state = self.lock();
        self.pass_gate(&mut state);
        state.remote.as_ref().filter(|it| it.cut.0 == cut)?.cut.1
    }
}

impl State {
    fn cut_offsets(&self) -> Option<CutOffsets> {
        let (leader_epoch, end) = (self.replica.leader_epoch(), self.replica.high_watermark());
        let is_known =
            self.check_readable(leader_epoch).is_ok() && !self.replica.is_behind_epoch_start();
        let start = self.known_start().filter(|_| is_known && self.check_store_end().is_ok())?;
        Some(CutOffsets { leader_epoch, start, stable_end: self.log.last_stable_offset(end), end })
    }
}
