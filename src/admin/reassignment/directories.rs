//! Moves between the log directories of one broker. The broker makes a copy, which then replaces the replica.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::types::Instant;
use ottla_base::types::cold::ColdCollect;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::alter_replica_log_dirs_request::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic, AlterReplicaLogDirsRequest,
};
use ottla_protocol::wire::Text;

use super::running::Running;
use super::{Move, POLL_INTERVAL, PROPAGATION_MAX, Report};
use crate::cluster::PartitionId;
use crate::disks::LogDirs;
use crate::{Admin, Error, check, only};

/// The directory of each replica, by its partition and its broker.
#[derive(Default)]
pub struct Places {
    replicas: BTreeMap<(PartitionId, i32), Place>,
    pub(super) copies: BTreeMap<(PartitionId, i32), Place>,
}

pub(super) struct Place {
    pub directory: Text,
    pub bytes: u64,
}

impl Places {
    pub(super) fn of(described: &LogDirs) -> Places {
        let mut places = Places::default();
        for (&broker, dirs) in &described.dirs {
            for (dir, topic) in
                dirs.iter().flat_map(|dir| dir.topics.iter().map(move |topic| (dir, topic)))
            {
                for log in &topic.partitions {
                    let id = (topic.name.to_string(), log.partition_index);
                    let place = Place {
                        directory: dir.log_dir.clone(),
                        bytes: log.partition_size.max(0) as u64,
                    };
                    let known =
                        if log.is_future_key { &mut places.copies } else { &mut places.replicas };
                    known.insert((id, broker), place);
                }
            }
        }
        places
    }

    /// Asks only the brokers for which `changes` name a directory.
    pub(super) async fn read(admin: &Admin, changes: &[Move]) -> Places {
        let brokers: BTreeSet<i32> =
            changes.iter().flat_map(|change| change.log_dirs.keys().copied()).cold_collect();
        Places::of(&LogDirs::describe(admin, &Vec::from_iter(brokers), None).await)
    }

    pub fn current(&self, id: &PartitionId, broker: i32) -> Option<&str> {
        self.replicas.get(&(id.clone(), broker)).map(|place| place.directory.as_str())
    }

    /// Where the replica is being copied to.
    pub fn future(&self, id: &PartitionId, broker: i32) -> Option<&str> {
        self.copies.get(&(id.clone(), broker)).map(|place| place.directory.as_str())
    }

    pub fn rests_in(&self, id: &PartitionId, broker: i32, directory: &str) -> bool {
        self.current(id, broker).is_some_and(|current| is_same(current, directory))
            && self.future(id, broker).is_none()
    }

    pub(super) fn has_arrived(&self, change: &Move) -> bool {
        change
            .log_dirs
            .iter()
            .all(|(&broker, directory)| self.rests_in(&change.id(), broker, directory))
    }
}

/// A shell completes the name of a directory with a slash.
pub(super) fn is_same(one: &str, other: &str) -> bool {
    one.trim_end_matches('/') == other.trim_end_matches('/')
}

pub(super) async fn start(
    admin: &Admin,
    changes: &[Move],
    report: &mut Report,
) -> Result<(), Error> {
    let deadline = admin.now().after(PROPAGATION_MAX);

    for change in changes {
        for (&broker, directory) in &change.log_dirs {
            send(admin, change, broker, directory, deadline, report).await?;
        }
    }
    Ok(())
}

/// A move to the directory that has the replica discards its copy.
pub(super) async fn cancel(
    admin: &Admin,
    running: &Running,
    report: &mut Report,
) -> Result<(), Error> {
    for change in &running.changes {
        for &broker in change.log_dirs.keys() {
            if let Some(directory) = running.places.current(&change.id(), broker) {
                send(admin, change, broker, directory, admin.now(), report).await?;
            }
        }
    }
    Ok(())
}

/// Until `deadline`, the broker may not have heard that it gets the replica.
async fn send(
    admin: &Admin,
    change: &Move,
    broker: i32,
    directory: &str,
    deadline: Instant,
    report: &mut Report,
) -> Result<(), Error> {
    let topic = AlterReplicaLogDirTopic {
        name: Text::new(&change.topic),
        partitions: vec![change.partition],
    };
    let dir = AlterReplicaLogDir { path: Text::new(directory), topics: vec![topic] };
    let request = AlterReplicaLogDirsRequest { dirs: vec![dir] };

    loop {
        let response = admin.ask(Some(broker), &request).await?;
        let code = only(only(response.results)?.partitions)?.error_code;

        let is_early = [ErrorCode::ReplicaNotAvailable, ErrorCode::NotLeaderOrFollower]
            .map(ErrorCode::code)
            .contains(&code);
        if !is_early || admin.now() >= deadline {
            let not_done = format!("not moved to {directory} on broker {broker}");
            report.add(change.id(), &not_done, check(code, None));
            return Ok(());
        }
        admin.sleep(POLL_INTERVAL).await;
    }
}
