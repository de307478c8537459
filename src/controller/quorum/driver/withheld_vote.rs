//! Tells the operator why a voter with an empty log does not vote, and ends that wait in one case.

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use tracing::warn;

use crate::quorum::driver::Shared;
use crate::quorum::snapshot::SnapshotId;

/// How long a replacement of a static voter waits for the other voters, in fetch timeouts.
const REPLACEMENT_WAIT: u32 = 5;

impl Shared {
    /// Whether this replica stopped cleanly, and has not been current since. The others went on without it.
    pub(super) fn has_left_quorum(&self) -> bool {
        self.options.clean && !self.replica().has_been_current
    }

    /// To be called after each vote request.
    ///
    /// Static voters have no command that replaces one of them. So, as with Kafka, a new directory that the
    /// operator has formatted takes the old one's vote; but only after a wait, and not for a candidate that is
    /// known to be behind.
    pub(super) fn on_vote_requested(&self, candidate_has_left: bool) {
        let (now, replica) = (self.env.clock().now(), &mut *self.replica());
        let Some((awaited, since)) = replica.raft.awaited_voters() else {
            replica.vote_warning.on_success();
            return;
        };
        let awaited: Vec<String> = awaited.iter().map(|id| id.0.to_string()).collect();
        let awaited = awaited.join(", ");
        let is_replacement = replica.raft.control().kraft_version() == 0
            && replica.snapshots.first() == Some(&SnapshotId::BOOTSTRAP);
        let has_waited = now.since(since) >= self.options.raft.fetch_timeout * REPLACEMENT_WAIT;
        if is_replacement && has_waited && !candidate_has_left {
            warn!(%awaited, "this newly formatted controller votes without the awaited voters: \
                metadata that only they have is not in the new leader's log");
            replica.raft.end_wait_for_voters();
        } else if replica.vote_warning.on_failure(now).is_some() {
            warn!(%awaited, "this controller started with an empty metadata log, and does not vote \
                before the awaited voters run: they may have metadata that the candidate lacks. If \
                their disks are lost, see `ottla storage recover-quorum --help`");
        }
    }
}
