//! An answered DeleteRecords holds on each replica that was live, so it also outlasts a failover
//! to one of them (`RetentionFollowsRules`).

use ottla_base::types::Offset;
use ottla_sim_world::world::node_of;

use super::{Log, State, Verdict};

impl State {
    /// The `leader` tells a client that the records below `start` are gone.
    pub(super) fn check_deletion(&mut self, leader: Log, start: Offset) -> Verdict {
        self.log_state(leader).replica.on_records_deleted(start)?;

        // A leader with old metadata may not know yet that a replica is live.
        if self.metadata.published(leader.node) < self.metadata.end() {
            return Ok(());
        }

        let image = self.metadata.image().clone();
        let Some(partition) = image.partition(leader.topic, leader.partition) else {
            return Ok(());
        };
        for &id in partition.replicas.iter().filter(|id| image.active_epoch(**id).is_some()) {
            // A replica whose disk was replaced has nothing to bring back.
            let Some(follower) = self.logs.get_mut(&Log { node: node_of(id), ..leader }) else {
                continue;
            };

            // The leader knows only the start in the follower's last fetch, as in Kafka. Until the
            // follower is in sync, it may have begun again at an earlier offset since.
            let may_have_begun_again =
                !partition.isr.contains(&id) && start <= follower.replica.abandoned_start;
            if !may_have_begun_again {
                follower.replica.on_records_deleted(start)?;
            }
        }
        Ok(())
    }
}
