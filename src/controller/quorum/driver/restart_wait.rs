//! Finds out whether a voter has kept running, which ends the wait of `raft/restart`. Otherwise it tells the
//! operator what the quorum waits for.

use std::sync::Arc;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_client::pool::Peer;
use ottla_protocol::messages::api_versions_request::ApiVersionsRequest;
use ottla_protocol::wire::Text;
use tracing::warn;

use crate::quorum::driver::Shared;

impl Shared {
    /// To be called after each vote request to `voter`.
    pub(super) async fn check_restart_wait(self: &Arc<Self>, voter: Peer) {
        let awaited = self.replica().raft.awaited_after_restart();
        if awaited.is_empty() || awaited.contains(&voter.id) {
            return;
        }

        if self.has_loaded_metadata(&voter).await {
            return self.with_replica(|replica, now| {
                if !replica.is_closed {
                    replica.raft.end_restart_wait(now, &mut replica.effects);
                }
            });
        }

        if self.replica().restart_warning.on_failure(self.env.clock().now()).is_some() {
            let awaited: Vec<String> = awaited.iter().map(|id| id.0.to_string()).collect();
            warn!(awaited = %awaited.join(", "), seconds_max = self.options.restart_wait.as_secs(),
                "the controllers that run have all restarted, and wait for the others before they \
                elect a leader: those may have newer metadata (controller.quorum.restart.wait.ms)");
        }
    }

    /// A node has finalized features only once it has caught up with a leader.
    async fn has_loaded_metadata(&self, voter: &Peer) -> bool {
        let request = ApiVersionsRequest {
            client_software_name: Text::new("ottla"),
            client_software_version: Text::new(env!("CARGO_PKG_VERSION")),
            ..ApiVersionsRequest::default()
        };
        let answer =
            self.pool.call_node(voter, "vote", &request, self.options.request_timeout).await;
        answer.is_ok_and(|(_, response)| response.finalized_features_epoch > 0)
    }
}
