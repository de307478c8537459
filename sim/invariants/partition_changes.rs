//! The rules for one change of a partition in the metadata, for random runs and for `explore`.

use ottla::metadata::image::MetadataImage;
use ottla::metadata::topic::PartitionRegistration;
use ottla::types::NodeId;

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
    // The last complete replica may come back from a crash with this change. Then the last leader is taken.
    let is_last_resort = |id| old.isr.len() + old.elr.len() <= 1 && old.last_known_elr == [id];
    // The change that adds the last new replica to the in-sync set also ends the reassignment.
    let is_eligible = |id: &NodeId| {
        old.isr.contains(id) || old.elr.contains(id) || is_last_resort(*id) || old.is_reassigning()
    };
    let is_completed =
        !new.is_reassigning() && old.removing_replicas.iter().any(|id| !new.replicas.contains(id));
    let lags = |id: &NodeId| new.replicas.contains(id) && !new.isr.contains(id);
    let rules = [
        (elected.iter().all(is_eligible), "only an in-sync or eligible replica is elected"),
        (elected.iter().all(is_active), "only an active broker is elected"),
        (
            new.isr.iter().all(|id| old.isr.contains(id) || is_active(id)),
            "only an active broker joins the in-sync set",
        ),
        (
            !is_completed || !old.adding_replicas.iter().any(lags),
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
