//! Finds out which nodes of a cluster are up right now.
//!
//! The metadata calls a killed broker active until it is fenced, and a leader of the quorum goes on for some
//! seconds after it has lost its followers. So each broker is asked itself, and each voter must have fetched.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla::client::{CallError, Client};
use ottla::env::tokio::TokioEnv;
use ottla::protocol::messages::describe_quorum_response::ReplicaState;
use ottla::protocol::messages::metadata_request::MetadataRequest;
use ottla::types::cold::ColdCollect;
use tokio::time::{Instant, sleep};

use super::fanout::Fanout;
use super::freshness::{self, Quorum};
use super::partitions::{self, RegisteredBroker};

const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// A follower fetches at least twice a second. One that has not for this long is down.
const FETCH_INTERVAL_MAX: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub struct Survey {
    pub cluster_id: String,
    pub brokers: Vec<RegisteredBroker>,
    /// The brokers that are not fenced and do not respond, with the reason.
    pub unreachable: BTreeMap<i32, String>,
    /// `None` if no leader responds.
    pub quorum: Option<Quorum>,
    /// Why the quorum cannot be described to this client. `quorum` then says nothing.
    pub undisclosed: Option<CallError>,
    /// The voters that fetch from the leader, and the leader.
    pub live_voters: BTreeSet<i32>,
}

impl Survey {
    pub async fn take(
        client: &mut Client<TokioEnv>,
        fanout: &mut Fanout,
        timeout: Duration,
    ) -> Result<Survey, CallError> {
        client.retry(async |client| client.describe_topics(Some(&[])).await).await?;
        // This may wait for a failover, so the brokers are described after it.
        let (quorum, undisclosed) = match freshness::quorum(client, timeout).await {
            Err(error) if freshness::is_undisclosed(&error) => (None, Some(error)),
            quorum => (quorum?, None),
        };
        let (cluster_id, brokers) = partitions::brokers(client).await?;
        let probe = MetadataRequest { topics: Some(Vec::new()), ..MetadataRequest::default() };
        let probes = partitions::active(&brokers).map(|node| (node, probe.clone()));
        let responses = fanout.call(client, probes, timeout.min(PROBE_TIMEOUT)).await;
        let errors = responses.into_iter().filter_map(|(node, it)| Some((node, it.err()?)));
        let unreachable = errors.map(|(node, error)| (node, error.to_string())).cold_collect();
        let live_voters = BTreeSet::new();
        let mut survey =
            Survey { cluster_id, brokers, unreachable, quorum, undisclosed, live_voters };
        survey.find_live_voters(client).await;
        Ok(survey)
    }

    /// A voter is live if it responds as a broker and has fetched lately, or if it is seen to fetch again.
    async fn find_live_voters(&mut self, client: &mut Client<TokioEnv>) {
        let Some(Quorum { state, .. }) = &self.quorum else { return };
        let (leader, first) = (state.leader_id, state.current_voters.clone());
        let is_recent = |voter: &ReplicaState| {
            self.fetched_ms_ago(voter).is_some_and(|ms| ms <= FETCH_INTERVAL_MAX.as_millis() as i64)
        };
        let live = first.iter().filter(|it| self.is_up(it.replica_id) && is_recent(it));
        self.live_voters = live.map(|voter| voter.replica_id).chain([leader]).cold_collect();
        let deadline = Instant::now() + FETCH_INTERVAL_MAX;
        while Instant::now() < deadline {
            let is_settled = |id: i32| {
                self.live_voters.contains(&id) || (self.has_majority() && self.is_down(id))
            };
            if first.iter().all(|voter| is_settled(voter.replica_id)) {
                return;
            }
            sleep(POLL_INTERVAL).await;
            let Ok(Some(later)) = freshness::quorum(client, FETCH_INTERVAL_MAX).await else {
                return;
            };
            let has_fetched = |voter: &&ReplicaState| {
                let before = first.iter().find(|it| it.replica_id == voter.replica_id);
                before.is_none_or(|it| voter.last_fetch_timestamp > it.last_fetch_timestamp)
            };
            let fetched = later.state.current_voters.iter().filter(has_fetched);
            self.live_voters.extend(fetched.map(|voter| voter.replica_id));
            self.quorum = Some(later);
        }
    }

    pub fn voters(&self) -> &[ReplicaState] {
        self.quorum.as_ref().map_or(&[], |quorum| &quorum.state.current_voters)
    }

    /// By the leader's clock. `None` if it has not fetched from this leader.
    pub fn fetched_ms_ago(&self, replica: &ReplicaState) -> Option<i64> {
        let leader = self.quorum.as_ref()?.state.leader_id;
        let now = self.voters().iter().find(|it| it.replica_id == leader)?.last_fetch_timestamp;
        (replica.last_fetch_timestamp >= 0).then(|| (now - replica.last_fetch_timestamp).max(0))
    }

    pub fn has_majority(&self) -> bool {
        self.live_voters.len() * 2 > self.voters().len()
    }

    /// Whether the metadata may be out of date.
    pub fn is_stale(&self) -> bool {
        self.undisclosed.is_none() && !self.has_majority()
    }

    /// Whether `node` is a broker that is not fenced, and responds.
    pub fn is_up(&self, node: i32) -> bool {
        partitions::active(&self.brokers).any(|id| id == node)
            && !self.unreachable.contains_key(&node)
    }

    fn is_down(&self, node: i32) -> bool {
        self.brokers.iter().any(|broker| broker.id == node) && !self.is_up(node)
    }

    pub fn up(&self) -> impl Iterator<Item = i32> + '_ {
        self.brokers.iter().map(|broker| broker.id).filter(|&node| self.is_up(node))
    }

    pub fn state_of(&self, broker: &RegisteredBroker) -> &'static str {
        match (broker.is_fenced, self.unreachable.contains_key(&broker.id)) {
            (true, _) => "fenced",
            (false, true) => "unreachable",
            (false, false) => "active",
        }
    }
}
