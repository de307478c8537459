//! Keeps what the voters say about this replica true: its addresses and versions, and with
//! `controller.quorum.auto.join.enable` its vote.

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::limits::retry_warning::RetryWarning;
use ottla_base::types::LeaderEpoch;
use ottla_client::CallError;
use ottla_protocol::error::ErrorCode;
use tracing::{info, warn};

use crate::quorum::control::ControlState;
use crate::quorum::driver::{Options, Quorum, Shared};
use crate::quorum::raft::voter_changes::VoterChange;
use crate::quorum::voters::{Voter, VoterEndpoint};
use crate::quorum::wire::voter_changes as messages;

/// The pause between two looks, in fetch timeouts.
const PERIOD: u32 = 3;

impl Options {
    /// This replica as a voter. A guessed address never replaces the one by which the others know it.
    pub(super) fn own_voter(&self, control: &ControlState) -> Voter {
        let mut endpoints = self.endpoints.clone();
        // With a new disk it is removed first, and then added again.
        let sets = [control.voters(), control.previous_voters()];
        let known = sets.into_iter().find_map(|voters| voters.get(self.me.id));
        // A node without a controller listener has stored this for want of any address.
        let is_placeholder =
            |at: &VoterEndpoint| at.host == "localhost" && sets[0].is_only(self.me);
        let guess =
            self.endpoints.first().filter(|_| self.is_address_guessed).map(|first| &first.host);
        for own in endpoints.iter_mut().filter(|own| Some(&own.host) == guess) {
            let stored = known.and_then(|voter| voter.endpoint(&own.name));
            let Some(stored) = stored.filter(|at| !is_placeholder(at)) else { continue };
            own.host.clone_from(&stored.host);
            // A new listener is on the known host, with a port of its own.
            if stored.name.eq_ignore_ascii_case(&own.name) {
                own.port = stored.port;
            }
        }
        Voter { key: self.me, endpoints, kraft_versions: 0..=1 }
    }
}

impl Quorum {
    /// The addresses of this replica for other controllers.
    pub fn own_endpoints(&self) -> Vec<VoterEndpoint> {
        self.shared.options.own_voter(self.shared.replica().raft.control()).endpoints
    }

    /// Asks the leader for the changes that concern this replica, again and again.
    pub(super) async fn keep_own_voter(self) {
        let Shared { env, options, .. } = &*self.shared;
        let mut described_in = None;
        let mut refusals = RetryWarning::default();
        loop {
            env.clock().sleep(options.raft.fetch_timeout * PERIOD).await;
            let (change, epoch) = {
                let replica = self.shared.replica();
                if replica.is_closed {
                    return;
                }
                let me = options.own_voter(replica.raft.control());
                (replica.raft.own_change(&me, options.auto_join), replica.raft.epoch())
            };
            // With kraft.version 0 only the current leader remembers the description.
            let is_known = described_in == Some(epoch) && self.kraft_version().level == 0;
            let Some(change) = change.filter(|_| !is_known) else { continue };
            match self.ask_for(&change, epoch).await {
                Some(ErrorCode::None) => {
                    info!(%change, "the leader changes the voters");
                    refusals.on_success();
                    described_in = Some(epoch);
                }
                // Kafka 3 keeps no description of static voters, and needs none.
                Some(ErrorCode::UnsupportedVersion) if self.kraft_version().level == 0 => {
                    described_in = Some(epoch);
                }
                answer => {
                    let answer = answer.map_or("none".to_owned(), |code| code.to_string());
                    if refusals.on_failure(env.clock().now()).is_some() {
                        warn!(%change, %answer, "the leader does not change the voters; it must \
                            reach this controller at its advertised address");
                    }
                }
            }
        }
    }

    async fn ask_for(&self, change: &VoterChange, epoch: LeaderEpoch) -> Option<ErrorCode> {
        let cluster = &*self.shared.options.cluster_id;
        let timeout_ms = self.shared.options.request_timeout.as_millis() as i32;
        let code = match change {
            VoterChange::Add(voter) => {
                let request = messages::add_request(cluster, voter, timeout_ms);
                self.ask_leader("voters", &request).await?.error_code
            }
            VoterChange::Remove(voter) => {
                let request = messages::remove_request(cluster, *voter);
                self.ask_leader("voters", &request).await?.error_code
            }
            VoterChange::Update(voter) => {
                let request = messages::update_request(cluster, voter, epoch);
                match self.call_leader("voters", &request).await? {
                    Err(CallError::Unsupported { .. }) => ErrorCode::UnsupportedVersion.code(),
                    answer => answer.ok()?.error_code,
                }
            }
        };
        ErrorCode::from_code(code)
    }
}
