//! Reaches a voter at a configured address when the one in the metadata log does not answer.
//!
//! Only a leader can correct the log, and without addresses that work no leader is elected.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::NodeId;
use ottla_client::CallError;
use ottla_client::pool::{Address, Peer};
use ottla_protocol::api::ApiKey;
use tracing::warn;

use crate::quorum::driver::{Replica, Shared};
use crate::quorum::voters::VoterEndpoint;

#[derive(Debug, Default)]
pub(super) struct Fallbacks {
    /// For a voter: the address that failed, and the one that is used instead.
    found: BTreeMap<NodeId, (Address, Address)>,
    searching: BTreeSet<NodeId>,
}

impl Fallbacks {
    pub(super) fn instead_of(&self, id: NodeId, stored: Address) -> Address {
        let found = self.found.get(&id).filter(|(failed, _)| *failed == stored);
        found.map_or(stored, |(_, fallback)| fallback.clone())
    }
}

impl Shared {
    /// Connects to a node. Fails also if the process there says that it is another node.
    pub(super) async fn try_address(&self, peer: &Peer) -> Result<(), CallError> {
        let limit = self.options.request_timeout;
        let timed_out = CallError::TimedOut { api: ApiKey::ApiVersions, limit };
        let connected = self.env.clock().timeout(limit, self.pool.connect(peer)).await;
        connected.unwrap_or(Err(timed_out)).map(drop)
    }

    /// Whether the process there denies a wrong id. Kafka's controllers accept any, which then proves nothing.
    pub(super) async fn checks_identity(&self, peer: &Peer) -> bool {
        let wrong = Peer { id: NodeId(peer.id.0 ^ 1), address: peer.address.clone() };
        self.try_address(&wrong).await.is_err_and(|error| error.is_other_node())
    }

    /// To be called when a request to `failed` got no response. Requests do not wait for the search.
    pub(super) fn look_for_fallback(self: &Arc<Self>, replica: &mut Replica, failed: &Peer) {
        let address = |at: &VoterEndpoint| (at.host.clone(), at.port);
        let listener = &self.options.listener;
        let stored = self.endpoint_of(replica, failed.id, listener).map(address);
        let Some(stored) = stored else { return };
        let named = self.options.voters.get(failed.id).and_then(|voter| voter.endpoint(listener));
        let named = named.map(address).filter(|named| *named != stored);
        // A bootstrap server may be any voter, unless the log says whose address it is.
        let taken = replica.raft.voters().iter().flat_map(|voter| &voter.endpoints);
        let taken: Vec<Address> = taken.map(address).chain([stored.clone()]).collect();
        let servers = self.options.bootstrap_servers.iter().filter(|at| !taken.contains(at));
        let candidates: Vec<Address> = named.iter().chain(servers).cloned().collect();
        if candidates.is_empty() || !replica.fallbacks.searching.insert(failed.id) {
            return;
        }
        let (shared, id) = (self.clone(), failed.id);
        self.env.spawn("find-voter", async move {
            let found = shared.find_voter(id, candidates, named).await;
            shared.use_fallback(id, stored, found);
            shared.env.clock().sleep(shared.options.raft.election_timeout).await;
            shared.replica().fallbacks.searching.remove(&id);
        });
    }

    async fn find_voter(
        &self,
        id: NodeId,
        candidates: Vec<Address>,
        named: Option<Address>,
    ) -> Option<Peer> {
        for address in candidates {
            let peer = Peer { id, address };
            let is_named = named.as_ref() == Some(&peer.address);
            if self.try_address(&peer).await.is_ok()
                && (is_named || self.checks_identity(&peer).await)
            {
                return Some(peer);
            }
        }
        None
    }

    fn use_fallback(&self, id: NodeId, stored: Address, found: Option<Peer>) {
        let fallbacks = &mut self.replica().fallbacks.found;
        let Some(found) = found else {
            fallbacks.remove(&id);
            return;
        };
        let pair = (stored.clone(), found.address.clone());
        if fallbacks.insert(id, pair.clone()) != Some(pair) {
            let stored = Peer { id, address: stored };
            warn!(voter = id.0, %stored, configured = %found,
                "a voter does not answer at its address in the metadata log, so the configured one \
                 is used; put its controller listener into its advertised.listeners");
        }
    }
}
