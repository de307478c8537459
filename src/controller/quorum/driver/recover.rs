//! Makes a stopped replica the only voter, after a majority of the voters was lost for good.
//!
//! Its whole log is kept, also records that it does not know to be committed: the lost voters may have had them.

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::DynEnv;
use ottla_base::types::{LeaderEpoch, NodeId, Offset};
use ottla_client::pool::Address;
use ottla_protocol::messages::describe_cluster_request::DescribeClusterRequest;
use ottla_protocol::records::build::{BatchBuilder, BatchOptions};
use ottla_protocol::records::control::ControlType;
use ottla_storage::directory::flusher::Flusher;
use ottla_storage::log::producer_state::AppendOrigin;

use crate::quorum::control;
use crate::quorum::driver::error::QuorumError;
use crate::quorum::driver::mismatch::CONTROLLER_ENDPOINTS;
use crate::quorum::driver::{Options, Quorum, Shared, disk_full, probes};
use crate::quorum::state::QuorumState;
use crate::quorum::voters::VoterSet;

/// The lost voters may have led epochs that this replica has not heard of. A node that has records of these must
/// see that they differ, so no such number is used again.
const EPOCHS_SKIPPED: i32 = 1000;

/// The metadata log of a stopped controller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredQuorum {
    pub last_epoch: LeaderEpoch,
    pub end: Offset,
    /// The voters but this replica.
    pub other_voters: Vec<NodeId>,
}

/// A replica that is open, and takes part in nothing.
pub struct StoppedReplica {
    quorum: Quorum,
    state: QuorumState,
}

impl StoppedReplica {
    pub async fn open(
        env: &DynEnv,
        flusher: Flusher,
        options: Options,
    ) -> Result<Self, QuorumError> {
        let (quorum, _, state) = Quorum::load(env, flusher, options).await?;
        Ok(StoppedReplica { quorum, state })
    }

    pub fn stored(&self) -> StoredQuorum {
        let raft = &self.quorum.shared.replica().raft;
        let others = raft.voters().keys().filter(|voter| !voter.matches(raft.me()));
        let other_voters = others.map(|voter| voter.id).collect();
        StoredQuorum { last_epoch: raft.log().last_epoch, end: raft.log().end, other_voters }
    }

    /// The leader of a quorum with this cluster id, if one is running.
    pub async fn find_leader(&self) -> Option<NodeId> {
        let Shared { options, pool, .. } = &*self.quorum.shared;
        let stored = self.quorum.shared.replica().raft.voters().clone();
        let mut addresses: Vec<Address> = Vec::new();
        for voter in stored.iter().chain(options.voters.iter()) {
            addresses
                .extend(voter.endpoint(&options.listener).map(|at| (at.host.clone(), at.port)));
        }
        addresses.extend_from_slice(&options.bootstrap_servers);
        addresses.sort_unstable();
        addresses.dedup();
        let endpoint_type = CONTROLLER_ENDPOINTS;
        let request = DescribeClusterRequest { endpoint_type, ..DescribeClusterRequest::default() };
        let (mut named, mut answering) = (Vec::new(), Vec::new());
        for address in addresses {
            let answer = pool.call(&address, "vote", &request, options.request_timeout).await;
            if let Ok((_, response)) = answer
                && *response.cluster_id == *options.cluster_id
            {
                named.push(NodeId(response.controller_id));
                answering.push(address);
            }
        }
        // A follower may still name a leader that is dead.
        let is_silent = |voters: &VoterSet, leader| {
            let at = voters.get(leader).and_then(|voter| voter.endpoint(&options.listener));
            at.is_some_and(|at| !answering.contains(&(at.host.clone(), at.port)))
        };
        named.into_iter().find(|&leader| leader.0 >= 0 && !is_silent(&stored, leader))
    }

    /// Appends a set of voters with this replica alone, in a new epoch. Returns when that is durable.
    pub async fn make_sole_voter(&self) -> Result<(), QuorumError> {
        let shared = &self.quorum.shared;
        let Shared { env, options, flusher, .. } = &**shared;
        let known = self.state.epoch.max(self.stored().last_epoch);
        let epoch = LeaderEpoch(known.0.saturating_add(EPOCHS_SKIPPED));
        // The state is never behind the log. It names this replica as the leader, as the log will.
        let state = QuorumState { epoch, leader: Some(options.me.id), ..QuorumState::default() };
        while let Err(error) = shared.persist(&state).await {
            disk_full::use_reserve(flusher, error)?;
        }
        let own = options.own_voter(shared.replica().raft.control());
        let voters: VoterSet = [own].into_iter().collect();
        let now_ms = env.clock().wall_ms();
        let mut batch =
            BatchBuilder::new(BatchOptions { control: true, ..BatchOptions::default() });
        let change = control::leader_change(options.me.id, &voters, &[options.me.id]);
        batch.push_control(ControlType::LeaderChange, now_ms, change);
        batch.push_control(ControlType::KRaftVersion, now_ms, control::kraft_version(1));
        batch.push_control(ControlType::KRaftVoters, now_ms, control::voters(&voters));
        let batch = batch.build_batch();
        let appended = loop {
            let log = &mut shared.replica().log;
            match log.append_as_leader(&batch, epoch, AppendOrigin::Coordinator, now_ms) {
                Ok(appended) => break appended,
                Err(error) => disk_full::use_reserve(flusher, error.into())?,
            }
        };
        probes::appended(env, (appended.base, appended.end), epoch);
        flusher.request_flush(shared)?;
        shared.wait_until_flushed(|log| log.durable_end() >= appended.end).await
    }

    pub async fn close(self) -> Result<(), QuorumError> {
        self.quorum.close().await
    }
}
