//! Finds out that another process has the id of a voter.

use std::time::Duration;

use ottla_base::cause;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::Instant;
use ottla_client::pool::Peer;
use tracing::error;

use crate::quorum::driver::{Quorum, Replica};
use crate::quorum::raft::Role;

/// The address may still be that of a machine that is gone, and each start waits for this.
const ANSWER_WAIT_MAX: Duration = Duration::from_millis(500);

impl Quorum {
    /// Whether another process answers as this voter at its address. To be called before this one listens.
    pub async fn has_twin_at_address(&self) -> bool {
        let id = self.shared.options.me.id;
        let address = self.shared.address_of(&self.shared.replica(), id);
        let Some(address) = address.filter(|_| self.shared.options.is_reachable) else {
            return false;
        };

        let voter = Peer { id, address };
        let answer =
            self.shared.env.clock().timeout(ANSWER_WAIT_MAX, self.pool().is_running(&voter));
        answer.await.unwrap_or(false)
    }
}

impl Replica {
    pub(super) fn report_doubled_voters(&mut self, now: Instant) {
        if let Role::Leader { progress, .. } = self.raft.role()
            && let Some(voter) = progress.doubled_voters().first()
            && self.twin_warning.on_failure(now).is_some()
        {
            error!(
                name: cause::TWIN,
                node = voter.0,
                "two processes have fetched with the id of this controller: stop one. Neither \
                counts for a majority before the next election"
            );
        }
    }
}
