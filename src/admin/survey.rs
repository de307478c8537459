//! Finds out which nodes of a cluster are up right now.
//!
//! The metadata calls a killed broker active until it is fenced, and a leader of the quorum goes on for some
//! seconds after it has lost its followers. So each broker is asked itself, and each voter must have fetched.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_base::types::cold::ColdCollect;
use ottla_protocol::messages::describe_quorum_response::ReplicaState;

use super::cluster::{self, RegisteredBroker};
use super::quorum::{self, Quorum};
use super::{Admin, Error};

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
    pub undisclosed: Option<Error>,
    /// The voters that fetch from the leader, and the leader.
    pub live_voters: BTreeSet<i32>,
    /// The age of the last restore point, if there is a backup.
    pub backup_age_ms: Option<u64>,
    pub is_backup_behind: bool,
}

impl Survey {
    pub async fn take(admin: &Admin) -> Result<Survey, Error> {
        cluster::active_ids(admin).await?;

        // This may wait for a failover, so the brokers are described after it.
        let quorum = quorum::describe(admin).await;
        Survey::with_quorum(admin, quorum).await
    }

    /// For a caller that knows the result of `quorum::describe` already.
    pub async fn with_quorum(
        admin: &Admin,
        quorum: Result<Option<Quorum>, Error>,
    ) -> Result<Survey, Error> {
        let mut undisclosed = None;
        let quorum = match quorum {
            Err(error) if quorum::is_undisclosed(&error) => {
                undisclosed = Some(error);
                None
            }
            quorum => quorum?,
        };
        let described = cluster::describe(admin).await?;

        let probe = cluster::metadata_request(Some(&[]));
        let probes =
            Vec::from_iter(cluster::active(&described.brokers).map(|node| (node, probe.clone())));
        let mut unreachable = BTreeMap::new();
        for (node, response) in admin.within(PROBE_TIMEOUT).call_each(probes).await {
            unreachable.extend(response.err().map(|error| (node, error.to_string())));
        }

        let mut survey = Survey {
            cluster_id: described.cluster_id,
            brokers: described.brokers,
            unreachable,
            quorum,
            undisclosed,
            live_voters: BTreeSet::new(),
            backup_age_ms: described.backup_age_ms,
            is_backup_behind: described.is_backup_behind,
        };
        survey.find_live_voters(&admin.within(FETCH_INTERVAL_MAX)).await;
        Ok(survey)
    }

    /// A voter is live if it responds as a broker and has fetched lately, or if it is seen to fetch again.
    async fn find_live_voters(&mut self, admin: &Admin) {
        let Some(leader) = self.leader() else { return };
        let first = self.voters().to_vec();
        self.live_voters = first
            .iter()
            .filter(|voter| voter.replica_id == leader || self.answers_as_broker(voter))
            .map(|voter| voter.replica_id)
            .cold_collect();

        let deadline = admin.now().after(FETCH_INTERVAL_MAX);
        while admin.now() < deadline && !first.iter().all(|voter| self.is_settled(voter.replica_id))
        {
            admin.sleep(POLL_INTERVAL).await;
            let Ok(Some(later)) = quorum::describe(admin).await else { return };

            for voter in &later.state.current_voters {
                let before = first.iter().find(|before| before.replica_id == voter.replica_id);
                if before
                    .is_none_or(|before| voter.last_fetch_timestamp > before.last_fetch_timestamp)
                {
                    self.live_voters.insert(voter.replica_id);
                }
            }
            self.quorum = Some(later);
        }
    }

    /// A node that has come back on a new disk answers under the id of the voter, and has no vote.
    fn answers_as_broker(&self, voter: &ReplicaState) -> bool {
        let mut observers = self.quorum.iter().flat_map(|quorum| &quorum.state.observers);
        let has_successor = observers.any(|observer| {
            observer.replica_id == voter.replica_id
                && observer.last_fetch_timestamp >= voter.last_fetch_timestamp
        });
        self.is_up(voter.replica_id) && self.has_fetched_lately(voter) && !has_successor
    }

    fn is_settled(&self, voter: i32) -> bool {
        self.live_voters.contains(&voter) || (self.has_majority() && self.is_down(voter))
    }

    pub fn has_fetched_lately(&self, replica: &ReplicaState) -> bool {
        self.fetched_ms_ago(replica).is_some_and(|ms| ms <= FETCH_INTERVAL_MAX.as_millis() as i64)
    }

    /// The active controller.
    pub fn leader(&self) -> Option<i32> {
        self.quorum.as_ref().map(|quorum| quorum.state.leader_id)
    }

    pub fn voters(&self) -> &[ReplicaState] {
        self.quorum.as_ref().map_or(&[], |quorum| &quorum.state.current_voters)
    }

    /// By the leader's clock. `None` if it has not fetched from this leader.
    pub fn fetched_ms_ago(&self, replica: &ReplicaState) -> Option<i64> {
        let leader = self.leader()?;
        let now =
            self.voters().iter().find(|voter| voter.replica_id == leader)?.last_fetch_timestamp;
        (replica.last_fetch_timestamp >= 0).then(|| (now - replica.last_fetch_timestamp).max(0))
    }

    /// Whether some voters are brokers, and others are not. At a cluster's first start, those others
    /// may be brokers that have not registered yet.
    pub fn has_mixed_voters(&self) -> bool {
        let is_broker =
            |voter: &ReplicaState| self.brokers.iter().any(|broker| broker.id == voter.replica_id);
        self.voters().iter().any(is_broker) && !self.voters().iter().all(is_broker)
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
        cluster::active(&self.brokers).any(|id| id == node) && !self.unreachable.contains_key(&node)
    }

    pub fn is_fenced(&self, node: i32) -> bool {
        self.brokers.iter().any(|broker| broker.id == node && broker.is_fenced)
    }

    /// Whether it is a broker, a voter or an observer of the quorum.
    pub fn has_node(&self, node: i32) -> bool {
        let observers = self.quorum.iter().flat_map(|quorum| &quorum.state.observers);
        self.brokers.iter().any(|broker| broker.id == node)
            || observers.chain(self.voters()).any(|replica| replica.replica_id == node)
    }

    /// Whether `node` is up as a broker, or follows or leads the quorum.
    pub(super) fn is_running(&self, node: i32) -> bool {
        let mut observers = self.quorum.iter().flat_map(|quorum| &quorum.state.observers);
        self.is_up(node)
            || self.live_voters.contains(&node)
            || observers
                .any(|observer| observer.replica_id == node && self.has_fetched_lately(observer))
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

#[cfg(test)]
mod tests {
    use ottla_protocol::messages::describe_quorum_response::PartitionData;

    use super::*;

    fn fetched(replica_id: i32, last_fetch_timestamp: i64) -> ReplicaState {
        ReplicaState { replica_id, last_fetch_timestamp, ..ReplicaState::default() }
    }

    fn with_observer(observer: ReplicaState) -> Survey {
        let state = PartitionData {
            leader_id: 1,
            current_voters: vec![fetched(1, 9000), fetched(2, 8000)],
            observers: vec![observer],
            ..PartitionData::default()
        };
        let broker = RegisteredBroker { id: 2, address: "b".into(), rack: None, is_fenced: false };
        Survey {
            cluster_id: String::new(),
            brokers: vec![broker],
            unreachable: BTreeMap::new(),
            quorum: Some(Quorum { state, nodes: Vec::new() }),
            undisclosed: None,
            live_voters: BTreeSet::new(),
            backup_age_ms: None,
            is_backup_behind: false,
        }
    }

    #[test]
    fn voters_are_mixed_until_all_or_none_of_them_are_brokers() {
        let mut survey = with_observer(fetched(3, 0));
        assert!(survey.has_mixed_voters());

        survey.brokers.push(RegisteredBroker { id: 1, ..survey.brokers[0].clone() });
        assert!(!survey.has_mixed_voters());
        survey.brokers.clear();
        assert!(!survey.has_mixed_voters());
    }

    #[test]
    fn a_broker_on_a_new_disk_does_not_stand_for_the_voter_of_its_old_one() {
        let voter = fetched(2, 8000);

        assert!(!with_observer(fetched(2, 8900)).answers_as_broker(&voter));
        assert!(with_observer(fetched(2, 100)).answers_as_broker(&voter), "a former disk");
        assert!(with_observer(fetched(3, 8900)).answers_as_broker(&voter));
    }
}
