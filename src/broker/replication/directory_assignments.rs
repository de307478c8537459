//! Reports to the controller which log directory has each replica (KIP-858). So when a directory fails, the
//! controller knows which replicas are lost.
//!
//! If the broker does not have a replica's directory any more, the disk was replaced, and the new log is
//! empty. The new directory is reported only when another broker leads the partition without the replica,
//! or the replica has caught up again. So an empty log leads only if an operator elects it.
//!
//! A damaged replica is reported as lost, if another one can lead (`damaged_replicas`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ottla_base::env::clock::Clock;
use ottla_base::env::{Branches, Env};
use ottla_base::limits::bound::Bound;
use ottla_base::limits::retry_warning::RetryWarning;
use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{DirectoryId, NodeId, TopicId, Uuid};
use ottla_metadata::record::MetadataVersion;
use ottla_metadata::topic::{
    DIRECTORY_LOST, DIRECTORY_MIGRATING, DIRECTORY_UNASSIGNED, PartitionRegistration,
};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::assign_replicas_to_dirs_request::{
    AssignReplicasToDirsRequest, DirectoryData, PartitionData, TopicData,
};
use tracing::warn;

use crate::replication::damaged_replicas::{ReplicaRepair, is_replaceable};

/// While a replica waits for its new directory to be known.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

type Assignments = BTreeMap<DirectoryId, BTreeMap<TopicId, Vec<i32>>>;

/// What the controller should do about the directory of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Nothing,
    Assign,
    /// The controller still relies on the old records of the replica.
    Wait,
}

impl ReplicaRepair {
    /// `had_elr` says whether eligible leader replicas were enabled at the registration, because that has decided
    /// whether a lost replica left the ISR.
    pub async fn assign_directories(self: Arc<Self>, had_elr: bool) {
        if self.storage.directories.len() > 1 || self.cluster.image().brokers.len() > 1 {
            self.report_directories(had_elr).await;
        }
    }

    /// Ends when all is said: with one directory there is nothing to choose.
    async fn report_directories(&self, had_elr: bool) {
        let interval = self.cluster.env.duration(Bound::DirectoryReportInterval);
        let mut has_reported_loss = false;
        let mut warning = RetryWarning::default();
        loop {
            while !MetadataVersion::of(&self.cluster.image()).has_directories() {
                self.cluster.env.clock().sleep(interval).await;
            }
            // First, because a log may be opened in between.
            let has_unopened = self.storage.partitions.unopened_count() > 0;
            let (mut assignments, mut is_waiting) = self.unknown_directories(had_elr);
            is_waiting |= has_unopened;
            let lost = self.lost_replicas().await;
            if !lost.is_empty() {
                assignments.insert(DIRECTORY_LOST, lost);
                has_reported_loss = true;
            }
            let is_complete = assignments.is_empty() && !is_waiting;
            // An attempt to report a loss may arrive when the replica is whole again.
            if is_complete && self.storage.directories.len() == 1 && !has_reported_loss {
                return;
            }
            match assignments.is_empty() {
                true => _ = warning.on_success(),
                false => self.assign(assignments, &mut warning).await,
            }
            let is_calm = is_complete
                && self.storage.directories.iter().all(|directory| directory.is_healthy());
            tokio::select! {
                biased;
                () = self.cluster.env.clock().sleep(if is_calm { interval } else { RETRY_INTERVAL }) => {}
                () = self.health_changed.notified() => {}
            }
        }
    }

    /// Replicas to tell of, and whether others have to wait.
    fn unknown_directories(&self, had_elr: bool) -> (Assignments, bool) {
        let image = self.cluster.image();
        let own: BTreeSet<DirectoryId> =
            self.storage.directories.iter().map(|it| it.files.id()).cold_collect();
        let (mut assignments, mut count, mut is_waiting) = (Assignments::new(), 0, false);
        for ((id, index), actual) in self.storage.partitions.directories() {
            let topic = image.topic_by_id(id);
            let Some(partition) = topic.and_then(|topic| topic.partition(index)) else { continue };
            match next_step(partition, self.cluster.node, actual, &own, had_elr) {
                Step::Nothing => {}
                Step::Assign if !self.cluster.env.reaches(Bound::DirectoryAssignments, count) => {
                    count += 1;
                    let topics = assignments.entry(actual).or_default();
                    topics.entry(id).or_default().push(index);
                }
                Step::Assign | Step::Wait => is_waiting = true,
            }
        }
        (assignments, is_waiting)
    }

    async fn assign(&self, assignments: Assignments, warning: &mut RetryWarning) {
        let topic = |(topic_id, partitions): (TopicId, Vec<i32>)| TopicData {
            topic_id,
            partitions: partitions
                .into_iter()
                .map(|partition_index| PartitionData { partition_index })
                .collect(),
        };
        let directories = assignments.into_iter().map(|(directory, topics)| DirectoryData {
            id: Uuid(directory.0),
            topics: topics.into_iter().map(topic).collect(),
        });
        let request = AssignReplicasToDirsRequest {
            broker_id: self.cluster.node.0,
            broker_epoch: self.cluster.epoch().0,
            directories: directories.collect(),
        };
        // Whatever fails is still unknown at the next look.
        let error = match self.cluster.controller.commit(request).await {
            Ok((response, _)) if response.error_code == 0 => {
                warning.on_success();
                return;
            }
            Ok((response, _)) => {
                let code = ErrorCode::from_code(response.error_code);
                code.unwrap_or(ErrorCode::UnknownServerError).to_string()
            }
            Err(error) => error.to_string(),
        };
        if let Some(time) = warning.on_failure(self.cluster.env.clock().now()) {
            warn!(%error, seconds = time.as_secs(),
                "cannot report the log directories of replicas to the controller");
        }
    }
}

fn next_step(
    partition: &PartitionRegistration,
    node: NodeId,
    actual: DirectoryId,
    own: &BTreeSet<DirectoryId>,
    had_elr: bool,
) -> Step {
    let Some(known) = partition.directory_of(node) else { return Step::Nothing };
    if known == actual {
        return Step::Nothing;
    }
    if [DIRECTORY_UNASSIGNED, DIRECTORY_MIGRATING].contains(&known) || own.contains(&known) {
        return Step::Assign;
    }
    // The loss took it out of the in-sync set; without eligible replicas only if it was not the last member. It may
    // be quick to join again.
    let has_rejoined = (had_elr || partition.isr.len() > 1) && partition.isr.contains(&node);
    if has_rejoined || is_replaceable(partition, node) { Step::Assign } else { Step::Wait }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: DirectoryId = DirectoryId([7; 16]);
    const NEW: DirectoryId = DirectoryId([8; 16]);

    fn partition(known: DirectoryId, isr: &[i32], leader: Option<i32>) -> PartitionRegistration {
        PartitionRegistration {
            replicas: vec![NodeId(1), NodeId(2)],
            directories: vec![known, OLD],
            isr: isr.iter().copied().map(NodeId).collect(),
            leader: leader.map(NodeId),
            ..PartitionRegistration::default()
        }
    }

    #[test]
    fn a_replica_that_began_anew_is_told_of_once_others_have_its_records() {
        let own = BTreeSet::from([NEW]);
        let step =
            |partition: &PartitionRegistration| next_step(partition, NodeId(1), NEW, &own, false);
        assert_eq!(step(&partition(NEW, &[1, 2], Some(1))), Step::Nothing);
        assert_eq!(step(&partition(DIRECTORY_UNASSIGNED, &[1], Some(1))), Step::Assign);
        assert_eq!(step(&partition(OLD, &[2], Some(2))), Step::Assign);
        assert_eq!(step(&partition(OLD, &[1, 2], Some(2))), Step::Assign, "it has caught up");
        assert_eq!(step(&partition(OLD, &[1], None)), Step::Wait, "it was the last member");
        assert_eq!(step(&partition(OLD, &[], None)), Step::Wait, "nobody else has the records");
        let is_left = next_step(&partition(OLD, &[1], None), NodeId(1), NEW, &own, true);
        assert_eq!(is_left, Step::Assign, "it has caught up, and the others have left");
        let eligible =
            PartitionRegistration { elr: vec![NodeId(1)], ..partition(OLD, &[2], Some(2)) };
        assert_eq!(step(&eligible), Step::Wait);
        let moved =
            next_step(&partition(OLD, &[1], Some(1)), NodeId(1), NEW, &[OLD, NEW].into(), false);
        assert_eq!(moved, Step::Assign, "its files were moved, and are all there");
    }
}
