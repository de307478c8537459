//! The rules for one change of a partition in the metadata, for random runs and for `explore`.

use ottla_base::types::NodeId;
use ottla_metadata::image::MetadataImage;
use ottla_metadata::topic::{LeaderRecoveryState, PartitionRegistration};

/// Who may lead, join the in-sync set, and be dropped. `image` has the change already.
pub fn broken_rule(
    image: &MetadataImage,
    old: &PartitionRegistration,
    new: &PartitionRegistration,
) -> Option<&'static str> {
    // Where one batch changes a partition several times, the steps in between are not known.
    if old.partition_epoch + 1 != new.partition_epoch {
        return None;
    }
    let is_active = |id: &NodeId| image.active_epoch(*id).is_some();
    let elected = new.leader.filter(|leader| old.leader != Some(*leader));
    let lags = |id: &NodeId| new.replicas.contains(id) && !new.isr.contains(id);
    let rules = [
        (
            elected.is_none_or(|id| is_eligible(old, new, id)),
            "only an in-sync or eligible replica is elected",
        ),
        (elected.iter().all(is_active), "only an active broker is elected"),
        (
            new.isr.iter().all(|id| old.isr.contains(id) || is_active(id)),
            "only an active broker joins the in-sync set",
        ),
        (
            !completes_removal(old, new) || !old.adding_replicas.iter().any(lags),
            "a reassignment waits for its new replicas",
        ),
        (
            new.replicas
                .iter()
                .all(|id| old.replicas.contains(id) || new.adding_replicas.contains(id)),
            "a new replica is being added until it is in sync",
        ),
        (
            new.leader_epoch > old.leader_epoch
                || old.replicas.iter().all(|id| new.replicas.contains(id)),
            "a new leader epoch fences a replica that is removed",
        ),
        (
            new.isr
                .iter()
                .chain(&new.elr)
                .chain(&new.last_known_elr)
                .all(|id| new.replicas.contains(id)),
            "only a replica may be elected later",
        ),
    ];
    rules.into_iter().find(|(holds, _)| !holds).map(|(_, rule)| rule)
}

fn is_eligible(old: &PartitionRegistration, new: &PartitionRegistration, id: NodeId) -> bool {
    // The last complete replica may come back from a crash with this change. Then the last leader
    // is taken.
    let is_last_resort = old.isr.len() + old.elr.len() <= 1 && old.last_known_elr == [id];

    // The change by which a leader adds the last new replica to the in-sync set also ends the
    // reassignment. If that removes the leader, the replica that has just joined may succeed it.
    let succeeds_on_joining = completes_removal(old, new)
        && old.leader.is_some_and(|leader| !new.replicas.contains(&leader))
        && new.isr.contains(&id)
        && new.leader_recovery_state == LeaderRecoveryState::Recovered;

    old.isr.contains(&id) || old.elr.contains(&id) || is_last_resort || succeeds_on_joining
}

fn completes_removal(old: &PartitionRegistration, new: &PartitionRegistration) -> bool {
    !new.is_reassigning() && old.removing_replicas.iter().any(|id| !new.replicas.contains(id))
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: NodeId = NodeId(1);
    const NEW: NodeId = NodeId(2);

    #[test]
    fn a_new_replica_is_elected_only_by_the_change_that_completes_its_move() {
        let moving = PartitionRegistration {
            replicas: vec![NEW, OLD],
            adding_replicas: vec![NEW],
            removing_replicas: vec![OLD],
            isr: vec![OLD],
            leader: Some(OLD),
            ..PartitionRegistration::default()
        };
        let moved = PartitionRegistration {
            replicas: vec![NEW],
            isr: vec![NEW],
            leader: Some(NEW),
            ..PartitionRegistration::default()
        };
        assert!(is_eligible(&moving, &moved, NEW));

        let midway = PartitionRegistration { isr: vec![NEW], leader: Some(NEW), ..moving.clone() };
        assert!(!is_eligible(&moving, &midway, NEW));

        let leaderless = PartitionRegistration { leader: None, ..moving.clone() };
        assert!(!is_eligible(&leaderless, &moved, NEW), "only a leader knows who has caught up");

        let leader_recovery_state = LeaderRecoveryState::Recovering;
        let unclean = PartitionRegistration { leader_recovery_state, ..moved };
        assert!(!is_eligible(&moving, &unclean, NEW));
    }
}
