//! Keeps clusters apart: those with different ids, and those that share an id but not their metadata log.
//!
//! Requests between them are refused before their epochs count. A node stops only if so many voters refuse it
//! that it cannot be part of a majority, so one wrong node never stops the others.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{Instant, LeaderEpoch, NodeId, Offset};
use ottla_client::pool::Peer;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::describe_cluster_request::DescribeClusterRequest;
use ottla_protocol::records::batch::Batch;
use ottla_storage::log::read::ReadRequest;
use tracing::warn;

use crate::quorum::control::LogId;
use crate::quorum::driver::{Quorum, Replica, Shared, read_fully};
use crate::quorum::raft::fetch::CommittedDiverges;

const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// A peer that was not asked for so long may have been repaired.
const REFUSAL_AGE_MAX: Duration = Duration::from_secs(10);
/// The endpoint type of DescribeCluster that a controller's listener answers.
pub const CONTROLLER_ENDPOINTS: i8 = 2;

const REJOIN: &str = "Do not empty this node's disks: they may have the only copy of some records. To \
    join the others instead, move all its log directories aside, keep them, and start with new ones";

/// Why a replica does not belong to the quorum that it has found.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Mismatch {
    #[error(
        "this node has cluster id {ours}, but its controllers have cluster id {theirs}. To join \
         them, start it with new log directories and their id; otherwise correct \
         controller.quorum.voters or controller.quorum.bootstrap.servers"
    )]
    Cluster { ours: String, theirs: String },
    #[error(
        "the other controllers have a different metadata log with the same cluster id {cluster}: \
         one side began a new cluster on empty disks. This node's log is unchanged. If it is the \
         right one, stop the other controllers, move their log directories aside, and run `ottla \
         storage recover-quorum` here. {REJOIN}"
    )]
    Log { cluster: String },
    #[error(
        "the leader of the quorum lacks committed metadata: its log differs from offset {} on, and \
         this node has committed everything below {}. This node's log is unchanged. To keep it, \
         stop the other controllers and run `ottla storage recover-quorum` here. {REJOIN}", .0.end, .0.committed
    )]
    Committed(CommittedDiverges),
}

/// The peers that refused this replica's latest request as one of another cluster.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    /// With the cluster id that each has, and the time of its latest refusal.
    peers: BTreeMap<NodeId, (String, Instant)>,
    warned_at: Option<Instant>,
}

impl Refusals {
    pub(super) fn forget(&mut self, peer: NodeId) {
        self.peers.remove(&peer);
    }

    fn is_warning_due(&mut self, now: Instant) -> bool {
        let is_due = self.warned_at.is_none_or(|at| now.since(at) >= WARNING_INTERVAL);
        if is_due {
            self.warned_at = Some(now);
        }
        is_due
    }

    /// The cluster ids of those among `voters` that refuse, if they are enough to stop this replica. One with an
    /// empty log also gives way to exactly half of them.
    fn outvoted_by(&self, voters: &BTreeSet<NodeId>, is_empty: bool) -> Option<BTreeSet<&str>> {
        let refusing: Vec<_> = self.peers.iter().filter(|(id, _)| voters.contains(id)).collect();
        let needed = if is_empty { voters.len().div_ceil(2) } else { voters.len() / 2 + 1 };
        let clusters = refusing.iter().map(|(_, (cluster, _))| cluster.as_str());
        (refusing.len() >= needed.max(1)).then(|| clusters.cold_collect())
    }
}

impl Quorum {
    /// Whether this log shows that `epoch` has ended before it reached `end`.
    pub fn has_ended_before(&self, epoch: LeaderEpoch, end: Offset) -> bool {
        self.shared.replica().log.end_offset_for(epoch).is_some_and(|found| found.end < end)
    }

    /// The checksum of the batch with the last offset below `end`. `None` if this log cannot give that batch.
    pub async fn crc_before(&self, end: Offset) -> Option<u32> {
        let plan = {
            let log = &self.shared.replica().log;
            let wanted = ReadRequest {
                from: Offset(end.0.saturating_sub(1)),
                limit: log.end(),
                bytes_max: 1,
                at_least_one: true,
                include_aborted_txns: false,
            };
            log.read(&wanted).ok()?
        };

        let slice = plan.resolve().await.ok()?;
        let mut bytes = read_fully(&slice.file?, slice.at, slice.len).await.ok()?;
        let batch = Batch::split(&mut bytes).ok()??;
        let has_offset = batch.base_offset() < end && end <= batch.next_offset();
        (has_offset && batch.verify_crc().is_ok()).then(|| batch.crc())
    }

    /// Why this replica has stopped, if it does not belong to the others.
    pub fn mismatch(&self) -> Option<Mismatch> {
        self.shared.status.borrow().mismatch.clone()
    }
}

impl Shared {
    /// Refuses a request of another cluster, or of another log. An id that one side does not know matches any.
    pub(super) fn check_sender(&self, cluster: Option<&str>, log_id: i64) -> Result<(), ErrorCode> {
        let (ours, now) = (&*self.options.cluster_id, self.env.clock().now());
        let replica = &mut *self.replica();
        let logs = replica.raft.log_id().zip(LogId::from_wire(log_id));
        let other_cluster = cluster.filter(|theirs| *theirs != ours);
        if other_cluster.is_none() && logs.is_none_or(|(own, theirs)| own == theirs) {
            return Ok(());
        }
        if replica.refusals.is_warning_due(now) {
            match other_cluster {
                Some(theirs) => warn!(ours, theirs, "refused a node with another cluster id"),
                None => warn!("refused a node with this cluster id and another metadata log"),
            }
        }
        Err(ErrorCode::InconsistentClusterId)
    }

    /// A sole voter asks no other node, so it is never refused. It has been formatted a second time if the leader
    /// of an older log with its cluster id counts it as a voter.
    pub(super) fn on_leader_announced(&self, cluster: Option<&str>, log_id: i64) {
        let (ours, replica) = (&self.options.cluster_id, &mut *self.replica());
        let logs = replica.raft.log_id().zip(LogId::from_wire(log_id));
        let is_younger =
            cluster == Some(ours.as_str()) && logs.is_some_and(|(own, theirs)| own > theirs);
        if is_younger && replica.raft.voters().is_only(self.options.me) {
            self.stop_for(replica, Mismatch::Log { cluster: ours.clone() });
        }
    }

    /// Handles a peer's INCONSISTENT_CLUSTER_ID.
    pub(super) async fn on_refused(&self, peer: &Peer) {
        let known = self.replica().refusals.peers.get(&peer.id).map(|(theirs, _)| theirs.clone());
        let theirs = if known.is_some() { known } else { self.ask_cluster_id(peer).await };
        let Some(theirs) = theirs else { return };
        let (ours, now) = (&self.options.cluster_id, self.env.clock().now());
        let why = match theirs == *ours {
            true => format!("{peer} has another metadata log with this cluster id"),
            false => format!("{peer} has cluster id {theirs}, this node has {ours}"),
        };
        let replica = &mut *self.replica();
        replica.refusals.peers.retain(|_, (_, at)| now.since(*at) < REFUSAL_AGE_MAX);
        replica.refusals.peers.insert(peer.id, (theirs, now));
        replica.unreachable.insert(peer.id, why.clone());
        self.publish_view(replica);
        match self.mismatch_with_majority(replica) {
            Some(mismatch) => self.stop_for(replica, mismatch),
            None if replica.refusals.is_warning_due(now) => {
                warn!(why, "a controller refuses this node");
            }
            None => {}
        }
    }

    /// `None` if the peer does not answer. The next refusal asks again.
    async fn ask_cluster_id(&self, peer: &Peer) -> Option<String> {
        let endpoint_type = CONTROLLER_ENDPOINTS;
        let request = DescribeClusterRequest { endpoint_type, ..DescribeClusterRequest::default() };
        let limit = self.options.request_timeout;
        let (_, response) = self.pool.call(&peer.address, "vote", &request, limit).await.ok()?;
        Some(match response.cluster_id.is_empty() {
            true => "(unknown)".to_owned(),
            false => response.cluster_id.to_string(),
        })
    }

    fn mismatch_with_majority(&self, replica: &Replica) -> Option<Mismatch> {
        let mut voters: BTreeSet<NodeId> =
            replica.raft.voters().keys().map(|key| key.id).cold_collect();
        if voters.is_empty() {
            voters.extend((0..self.options.raft.bootstrap_servers).map(|nth| NodeId(-2 - nth)));
        }
        let clusters = replica.refusals.outvoted_by(&voters, replica.log.end() == Offset(0))?;
        let ours = self.options.cluster_id.clone();
        let theirs: Vec<&str> = clusters.into_iter().filter(|theirs| *theirs != ours).collect();
        match theirs[..] {
            [] => Some(Mismatch::Log { cluster: ours }),
            // Its id was right, so the addresses lead to other nodes now. That may pass.
            _ if replica.has_been_current => None,
            _ => Some(Mismatch::Cluster { ours, theirs: theirs.join(" and ") }),
        }
    }

    /// Stops this replica. It changes its log no more, and the node ends with the error.
    pub(super) fn stop_for(&self, replica: &mut Replica, mismatch: Mismatch) {
        replica.is_closed = true;
        replica.effects.clear();
        replica.requests.clear();
        self.status.send_modify(|status| status.mismatch = Some(mismatch));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_replica_that_cannot_be_in_a_majority_is_outvoted() {
        // Voters, those that refuse, whether the own log is empty, and the verdict.
        let table = [
            (3, &[2][..], true, false),
            (3, &[2, 3], false, true),
            (3, &[2, 9], false, false),
            (2, &[2], false, false),
            (2, &[2], true, true),
            (4, &[2, 3], false, false),
            (5, &[2, 3], true, false),
            (5, &[2, 3, 4], false, true),
            (0, &[], true, false),
        ];
        for (voters, refusing, is_empty, is_outvoted) in table {
            let peers = refusing.iter().map(|id| (NodeId(*id), Default::default())).collect();
            let refusals = Refusals { peers, warned_at: None };
            let verdict = refusals.outvoted_by(&(1..=voters).map(NodeId).collect(), is_empty);
            assert_eq!(verdict.is_some(), is_outvoted, "{refusing:?} of {voters}");
        }
    }
}
