//! Computes the next leader, ISR and ELR of one partition, as Kafka's PartitionChangeBuilder does. Pure.
//!
//! The order of the steps matters: first the eligible leader replicas, then the election among the
//! ISR and these, then the record that says what changed.
//!
//! A broker deletes a replica that is removed here. Unlike Kafka's, our ISR keeps fenced brokers,
//! whose disks may be gone, so a name in it does not prove that another copy exists. A replica is
//! therefore removed only while a live leader stays. Even one that lags may have the last copy of
//! the older records.

use ottla_base::types::{DirectoryId, NodeId, TopicId};
use ottla_metadata::apply::NO_LEADER_CHANGE;
use ottla_metadata::topic::{LeaderRecoveryState, PartitionRegistration};
use ottla_protocol::messages::partition_change_record::PartitionChangeRecord;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Election {
    /// The leader stays if it can.
    Online,
    /// The first replica leads if it can.
    Preferred,
    /// Any active replica leads if no complete one can. Acknowledged records may be lost.
    Unclean,
}

/// A partition, and what should become of it.
pub struct PartitionChangeBuilder<'a> {
    pub partition: &'a PartitionRegistration,
    pub target: Target,
    pub election: Election,
    /// The broker is active, and the replica's directory is online.
    pub is_acceptable_leader: &'a dyn Fn(NodeId) -> bool,
    /// This controller has heard the broker lately. An acceptable leader may only be presumed alive.
    pub is_live: &'a dyn Fn(NodeId) -> bool,
    /// `min.insync.replicas`
    pub isr_min: usize,
    pub elr_enabled: bool,
    /// Before metadata.version 12 (3.6-IV0) a smaller ISR has a new leader epoch.
    pub shrink_bumps_epoch: bool,
    /// A replica that restarted after a crash, and may have lost records that it acknowledged.
    pub unclean_shutdown_replica: Option<NodeId>,
}

/// The wanted state of a partition, before a leader is elected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    pub replicas: Vec<NodeId>,
    /// One for each replica.
    pub directories: Vec<DirectoryId>,
    pub adding_replicas: Vec<NodeId>,
    pub removing_replicas: Vec<NodeId>,
    pub isr: Vec<NodeId>,
    pub leader_recovery_state: LeaderRecoveryState,
    /// The user has asked for these replicas even if committed records are lost.
    pub allows_loss: bool,
}

/// The change would remove a replica, and no live leader would stay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoLiveLeader;

impl Target {
    /// Everything but the ISR stays as it is.
    pub fn with_isr(partition: &PartitionRegistration, isr: Vec<NodeId>) -> Target {
        Target {
            replicas: partition.replicas.clone(),
            directories: partition.directories.clone(),
            adding_replicas: partition.adding_replicas.clone(),
            removing_replicas: partition.removing_replicas.clone(),
            isr,
            leader_recovery_state: partition.leader_recovery_state,
            allows_loss: false,
        }
    }

    /// Completes a reassignment when all target replicas are in sync. Then the others are removed.
    fn complete_reassignment(&mut self) {
        if self.adding_replicas.is_empty() && self.removing_replicas.is_empty() {
            return;
        }
        let stays = |id: &NodeId| !self.removing_replicas.contains(id);
        let is_in_sync = |id: &NodeId| self.isr.contains(id);
        let shrinks = self.adding_replicas.len() < self.removing_replicas.len();
        let has_all = match shrinks {
            true => self.replicas.iter().filter(|id| stays(id)).all(is_in_sync),
            false => self.adding_replicas.iter().all(is_in_sync),
        };
        if !has_all || !self.isr.iter().any(stays) {
            return;
        }
        let placed = self.replicas.iter().copied().zip(self.directories.iter().copied());
        let placed = placed.filter(|(id, _)| stays(id)).unzip();
        self.isr = self.isr.iter().copied().filter(stays).collect();
        (self.replicas, self.directories) = placed;
        self.adding_replicas.clear();
        self.removing_replicas.clear();
    }
}

const NO_LEADER: i32 = -1;

struct ElectionResult {
    leader: Option<NodeId>,
    isr: Vec<NodeId>,
    elr: Vec<NodeId>,
    unclean: bool,
}

impl PartitionChangeBuilder<'_> {
    /// Builds the record with the changes. `None` if nothing changes.
    ///
    /// Fails only if the target itself lacks a replica. A reassignment that cannot end yet waits.
    pub fn build(
        &self,
        topic_id: TopicId,
        partition_id: i32,
    ) -> Result<Option<PartitionChangeRecord>, NoLiveLeader> {
        let was = self.partition;
        let mut target = self.target.clone();
        target.complete_reassignment();
        let mut elected = self.elect(&target);

        if self.risks_last_copy(&target, &elected) {
            target = self.target.clone();
            elected = self.elect(&target);
            if self.risks_last_copy(&target, &elected) && !target.allows_loss {
                return Err(NoLiveLeader);
            }
        }

        let is_in_sync = |leader| elected.isr.contains(&leader);
        assert!(elected.leader.is_none_or(is_in_sync), "a leader is in its own ISR");
        assert!(!elected.elr.iter().copied().any(is_in_sync), "the ELR is outside the ISR");
        let ends_wait = elected.leader != was.leader || elected.isr.len() + elected.elr.len() == 1;
        let recovery = match elected.unclean {
            true => LeaderRecoveryState::Recovering,
            false if was.awaits_peer() && ends_wait => LeaderRecoveryState::Recovered,
            false => target.leader_recovery_state,
        };
        let unchanged =
            PartitionChangeRecord { topic_id, partition_id, ..PartitionChangeRecord::default() };
        assert_eq!(unchanged.leader, NO_LEADER_CHANGE);
        let has_new_epoch = elected.leader != was.leader || self.bumps_epoch(&target, &elected);
        let has_moved = target.directories != was.directories || target.replicas != was.replicas;
        let is_recovery_new = recovery != was.leader_recovery_state;
        let record = PartitionChangeRecord {
            leader: match elected.leader {
                _ if !has_new_epoch => NO_LEADER_CHANGE,
                leader => leader.map_or(NO_LEADER, |leader| leader.0),
            },
            isr: changed(&was.isr, &elected.isr),
            replicas: changed(&was.replicas, &target.replicas),
            directories: has_moved.then(|| target.directories.clone()),
            adding_replicas: changed(&was.adding_replicas, &target.adding_replicas),
            removing_replicas: changed(&was.removing_replicas, &target.removing_replicas),
            eligible_leader_replicas: changed(&was.elr, &elected.elr),
            last_known_elr: changed(&was.last_known_elr, &self.last_known_elr(&target, &elected)),
            leader_recovery_state: if is_recovery_new { recovery.to_wire() } else { -1 },
            ..unchanged.clone()
        };
        Ok((record != unchanged).then_some(record))
    }

    /// Whether `target` removes a replica although no live, complete leader stays.
    fn risks_last_copy(&self, target: &Target, elected: &ElectionResult) -> bool {
        let was = self.partition;
        if was.replicas.iter().all(|id| target.replicas.contains(id)) {
            return false;
        }

        // A restarted leader that waits for a peer does not know yet whether its log is complete.
        let is_unconfirmed = elected.leader == was.leader
            && target.leader_recovery_state == LeaderRecoveryState::Recovering;
        let stays_alive = |leader| target.replicas.contains(&leader) && (self.is_live)(leader);
        elected.unclean || is_unconfirmed || !elected.leader.is_some_and(stays_alive)
    }

    /// Whether the record must raise the leader epoch: replicas were removed, and must not be taken for
    /// leaders any more.
    fn bumps_epoch(&self, target: &Target, elected: &ElectionResult) -> bool {
        let leaves = |was: &[NodeId], is: &[NodeId]| was.iter().any(|id| !is.contains(id));
        leaves(&self.partition.replicas, &target.replicas)
            || (self.shrink_bumps_epoch && leaves(&self.partition.isr, &elected.isr))
    }

    /// Remembers the last leader while there is none. If a reassignment has removed that one, its log is
    /// deleted, and a complete replica takes its place.
    fn last_known_elr(&self, target: &Target, elected: &ElectionResult) -> Vec<NodeId> {
        let last = match (elected.leader, self.partition.leader) {
            _ if !self.elr_enabled => return self.partition.last_known_elr.clone(),
            (Some(_), _) => vec![],
            (None, Some(last)) => vec![last],
            (None, _) => self.partition.last_known_elr.clone(),
        };
        match last.iter().all(|id| target.replicas.contains(id)) {
            true => last,
            false => elected.isr.iter().chain(&elected.elr).take(1).copied().collect(),
        }
    }

    fn elect(&self, target: &Target) -> ElectionResult {
        let partition = self.partition;
        let mut isr = target.isr.clone();
        if isr.is_empty() && !self.elr_enabled {
            isr = partition.isr.clone();
        }
        let mut elr = self.target_elr(target, &isr);
        let valid = |replica: NodeId| {
            let complete = isr.contains(&replica) || (isr.is_empty() && elr.contains(&replica));
            complete && (self.is_acceptable_leader)(replica)
        };
        let current = partition.leader.filter(|&leader| valid(leader));
        let first_valid = target.replicas.iter().copied().find(|&replica| valid(replica));
        let preferred = target.replicas.first().copied().filter(|&replica| valid(replica));
        let clean = match self.election {
            Election::Preferred => preferred.or(current).or(first_valid),
            Election::Online | Election::Unclean => current.or(first_valid),
        };
        if let Some(leader) = clean {
            if isr.is_empty() {
                isr = vec![leader];
                elr.retain(|&replica| replica != leader);
            }
            if self.can_commit(target, &isr) {
                elr.clear();
            }
            return ElectionResult { leader: Some(leader), isr, elr, unclean: false };
        }
        match self.unclean_leader(target, &isr, &elr) {
            Some(leader) => ElectionResult {
                leader: Some(leader),
                isr: vec![leader],
                elr: vec![],
                unclean: true,
            },
            None => ElectionResult { leader: None, isr, elr, unclean: false },
        }
    }

    fn can_commit(&self, target: &Target, isr: &[NodeId]) -> bool {
        isr.len() >= self.isr_min.min(target.replicas.len())
    }

    /// Replicas outside the ISR that hold every committed record. While there is no leader, or the ISR is smaller
    /// than `min.insync.replicas`, the high watermark does not move, so they stay complete.
    fn target_elr(&self, target: &Target, isr: &[NodeId]) -> Vec<NodeId> {
        if !self.elr_enabled || (self.partition.leader.is_some() && self.can_commit(target, isr)) {
            return vec![];
        }
        let mut elr = self.partition.elr.clone();
        let candidates = self.partition.isr.iter().copied();
        elr.extend(candidates.filter(|candidate| !self.partition.elr.contains(candidate)));
        elr.retain(|replica| {
            let is_complete = Some(*replica) != self.unclean_shutdown_replica;
            target.replicas.contains(replica) && !isr.contains(replica) && is_complete
        });
        elr
    }

    fn unclean_leader(&self, target: &Target, isr: &[NodeId], elr: &[NodeId]) -> Option<NodeId> {
        let acceptable = |replica: &NodeId| (self.is_acceptable_leader)(*replica);
        if isr.is_empty()
            && elr.is_empty()
            && let [last] = self.partition.last_known_elr[..]
            && target.replicas.contains(&last)
            && acceptable(&last)
        {
            return Some(last);
        }

        // A replica that a reassignment adds comes first in the list, and may still be empty.
        let candidates = target.replicas.iter().copied().filter(acceptable);
        let any = || candidates.min_by_key(|replica| target.adding_replicas.contains(replica));
        (self.election == Election::Unclean).then(any).flatten()
    }
}

/// The field of a record for a list: `None` if it did not change.
fn changed(was: &[NodeId], is: &[NodeId]) -> Option<Vec<i32>> {
    (was != is).then(|| is.iter().map(|node| node.0).collect())
}

#[cfg(test)]
mod tests {
    use ottla_base::types::LeaderEpoch;

    use super::*;

    const REPLICAS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    fn subset(bits: u32) -> Vec<NodeId> {
        REPLICAS.into_iter().filter(|id| bits & (1 << (id.0 - 1)) != 0).collect()
    }

    fn partition(isr: u32, elr: u32, leader: Option<NodeId>) -> PartitionRegistration {
        PartitionRegistration {
            replicas: REPLICAS.to_vec(),
            isr: subset(isr),
            elr: subset(elr & !isr),
            leader,
            leader_epoch: LeaderEpoch(5),
            ..PartitionRegistration::default()
        }
    }

    /// Every ISR, ELR, leader, set of live brokers and wanted ISR of three replicas.
    fn every_case(
        mut check: impl FnMut(
            &PartitionRegistration,
            &[NodeId],
            &[NodeId],
            Election,
            bool,
            ElectionResult,
        ),
    ) {
        for case in 0..8u32 * 8 * 8 * 8 * 4 * 2 * 3 {
            let mut rest = case;
            let mut take = |count| {
                let taken = rest % count;
                rest /= count;
                taken
            };
            let (isr, elr, alive, wanted) = (take(8), take(8), take(8), take(8));
            let leader = take(4);
            let elr_enabled = take(2) == 1;
            let election =
                [Election::Online, Election::Preferred, Election::Unclean][take(3) as usize];
            let elr = if elr_enabled { elr } else { 0 };
            let leader = REPLICAS.into_iter().find(|id| id.0 as u32 == leader);
            let leader = leader.filter(|leader| subset(isr).contains(leader));
            if isr == 0 && !elr_enabled {
                continue;
            }
            let partition = partition(isr, elr, leader);
            let (alive, isr) = (subset(alive), subset(wanted & isr));
            let acceptable = |replica| alive.contains(&replica);
            let change = PartitionChangeBuilder {
                partition: &partition,
                target: Target::with_isr(&partition, isr.clone()),
                election,
                is_acceptable_leader: &acceptable,
                is_live: &acceptable,
                isr_min: 2,
                elr_enabled,
                shrink_bumps_epoch: false,
                unclean_shutdown_replica: None,
            };
            let target = change.elect(&change.target);
            check(&partition, &isr, &alive, election, elr_enabled, target);
        }
    }

    #[test]
    fn a_clean_election_loses_nothing_that_was_committed() {
        every_case(|partition, _, alive, election, elr_enabled, target| {
            let Some(leader) = target.leader else { return };
            assert!(alive.contains(&leader), "{partition:?} elects the dead {leader:?}");
            assert!(target.isr.contains(&leader));
            let complete = partition.isr.contains(&leader) || partition.elr.contains(&leader);
            if target.unclean {
                assert_eq!(election, Election::Unclean, "{partition:?}");
                assert_eq!(target.isr, [leader]);
            } else {
                assert!(complete, "{partition:?} elects {leader:?} that may lack records");
            }
            assert!(elr_enabled || target.elr.is_empty());
        });
    }

    #[test]
    fn whoever_is_complete_and_alive_gets_elected() {
        every_case(|partition, isr, alive, _, elr_enabled, target| {
            let kept = if isr.is_empty() && !elr_enabled { &partition.isr[..] } else { isr };
            let elr = |id: &NodeId| {
                elr_enabled && (partition.elr.contains(id) || partition.isr.contains(id))
            };
            let eligible = |id: &&NodeId| kept.contains(id) || (kept.is_empty() && elr(id));
            if alive.iter().any(|id| eligible(&id)) {
                assert!(target.leader.is_some(), "{partition:?} to {isr:?} with {alive:?}");
            }
        });
    }

    #[test]
    fn no_complete_replica_is_forgotten_while_the_isr_is_too_small() {
        every_case(|partition, _, _, _, elr_enabled, target| {
            if !elr_enabled || target.unclean || target.isr.len() >= 2 {
                return;
            }
            for id in partition.isr.iter().chain(&partition.elr) {
                let known = target.isr.contains(id) || target.elr.contains(id);
                assert!(known, "{partition:?}: {id:?} is forgotten");
            }
        });
    }

    #[test]
    fn a_leader_that_can_stay_stays() {
        every_case(|partition, isr, alive, election, _, target| {
            let stays = |leader: &NodeId| isr.contains(leader) && alive.contains(leader);
            if let Some(leader) = partition.leader.filter(stays)
                && election != Election::Preferred
            {
                assert_eq!(target.leader, Some(leader));
            }
        });
    }

    fn one(isr: &[i32], elr: &[i32], leader: Option<i32>) -> PartitionRegistration {
        let nodes = |ids: &[i32]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
        let (replicas, leader) = (vec![NodeId(1)], leader.map(NodeId));
        let last_known_elr = if leader.is_none() { vec![NodeId(1)] } else { vec![] };
        let (isr, elr) = (nodes(isr), nodes(elr));
        PartitionRegistration {
            replicas,
            isr,
            elr,
            leader,
            last_known_elr,
            ..PartitionRegistration::default()
        }
    }

    fn change<'a>(
        partition: &'a PartitionRegistration,
        isr: &[i32],
        acceptable: &'a dyn Fn(NodeId) -> bool,
    ) -> PartitionChangeBuilder<'a> {
        let (election, isr_min, elr_enabled) = (Election::Online, 1, true);
        let isr = isr.iter().copied().map(NodeId).collect();
        PartitionChangeBuilder {
            partition,
            target: Target::with_isr(partition, isr),
            election,
            is_acceptable_leader: acceptable,
            is_live: acceptable,
            isr_min,
            elr_enabled,
            shrink_bumps_epoch: false,
            unclean_shutdown_replica: None,
        }
    }

    #[test]
    fn the_only_broker_goes_and_comes_back_as_kafka_writes_it() {
        let partition = one(&[1], &[], Some(1));
        let record = change(&partition, &[], &|_| false).build(TopicId::ZERO, 0).unwrap().unwrap();
        assert_eq!((record.leader, record.isr), (-1, Some(vec![])));
        assert_eq!(record.eligible_leader_replicas, Some(vec![1]));
        assert_eq!(record.last_known_elr, Some(vec![1]));

        let partition = one(&[], &[1], None);
        let record = change(&partition, &[], &|_| true).build(TopicId::ZERO, 0).unwrap().unwrap();
        assert_eq!((record.leader, record.isr), (1, Some(vec![1])));
        assert_eq!(record.eligible_leader_replicas, Some(vec![]));
        assert_eq!(record.last_known_elr, Some(vec![]));
        assert_eq!(record.leader_recovery_state, -1);
    }

    #[test]
    fn a_broker_that_lost_data_leads_only_as_the_last_one_known() {
        let partition = one(&[1], &[], Some(1));
        let mut gone = change(&partition, &[], &|_| false);
        gone.unclean_shutdown_replica = Some(NodeId(1));
        let record = gone.build(TopicId::ZERO, 0).unwrap().unwrap();
        assert_eq!((record.leader, record.eligible_leader_replicas), (-1, None));
        assert_eq!(record.last_known_elr, Some(vec![1]));

        let partition = one(&[], &[], None);
        let record = change(&partition, &[], &|_| true).build(TopicId::ZERO, 0).unwrap().unwrap();
        assert_eq!((record.leader, record.leader_recovery_state), (1, 1));
        assert_eq!(change(&partition, &[], &|_| false).build(TopicId::ZERO, 0), Ok(None));
    }
    #[test]
    fn a_reassignment_is_complete_when_the_new_replicas_are_in_sync() {
        let nodes = |ids: &[i32]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
        let partition = PartitionRegistration {
            replicas: nodes(&[3, 4, 1, 2]),
            directories: [3, 4, 1, 2].map(|id| DirectoryId([id; 16])).to_vec(),
            isr: nodes(&[1, 2, 3]),
            adding_replicas: nodes(&[3, 4]),
            removing_replicas: nodes(&[1, 2]),
            leader: Some(NodeId(1)),
            ..PartitionRegistration::default()
        };
        let grown =
            change(&partition, &[1, 3], &|_| true).build(TopicId::ZERO, 0).unwrap().unwrap();
        assert_eq!((grown.replicas, grown.leader), (None, NO_LEADER_CHANGE));

        let done =
            change(&partition, &[1, 2, 3, 4], &|_| true).build(TopicId::ZERO, 0).unwrap().unwrap();
        assert_eq!((done.replicas, done.isr), (Some(vec![3, 4]), Some(vec![3, 4])));
        assert_eq!((done.adding_replicas, done.removing_replicas), (Some(vec![]), Some(vec![])));
        assert_eq!(done.directories, Some([3, 4].map(|id| DirectoryId([id; 16])).to_vec()));
        assert_eq!(done.leader, 3, "the leader was removed");
    }
}
