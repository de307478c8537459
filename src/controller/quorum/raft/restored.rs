//! A voter that `ottla restore` has written. Its log is empty, and its bootstrap snapshot has the
//! metadata of a whole cluster. Only the first leader's snapshot gets into the log, so a voter that
//! was not restored must not become that leader.
//!
//! In elections the empty log of a restored voter therefore counts as one that ends in epoch 1.
//! That ranks it above other empty logs, and below each log with a record, because no record has
//! an epoch below 1. So the rule cannot cost a committed record.

use ottla_base::types::LeaderEpoch;

use crate::quorum::raft::Raft;
use crate::quorum::state::QuorumState;

const RESTORED_EPOCH: LeaderEpoch = LeaderEpoch(1);

impl Raft {
    /// To be called before the start, with the state that [`Raft::on_start`] will get.
    pub(crate) fn on_restored(&mut self, state: &mut QuorumState) {
        self.is_restored = true;

        // Voters refuse a request whose log is newer than its epoch. Epoch 0 has no vote to forget.
        state.epoch = state.epoch.max(RESTORED_EPOCH);
    }

    /// The last epoch of the log, as elections compare it.
    pub(super) fn last_epoch_in_votes(&self) -> LeaderEpoch {
        if self.is_restored { self.log.last_epoch.max(RESTORED_EPOCH) } else { self.log.last_epoch }
    }
}
