//! What brokers report in their heartbeats: the health of their disks, and which peers they hear. Pure.
//!
//! Reports are not in the metadata log. Each heartbeat repeats them, so a new controller has them at once.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_base::types::DirectoryId;
use ottla_base::types::cold::ColdCollect;
use ottla_metadata::image::BrokerRegistration;
use ottla_metadata::topic::PartitionRegistration;
use ottla_protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use ottla_storage::directory::health::Health;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BrokerReport {
    /// `None` for a broker that does not watch its disks, such as Kafka's.
    directories: Option<BTreeMap<DirectoryId, Health>>,
    /// The impaired directories that are full or hang. The others are only slow.
    stalled: Vec<DirectoryId>,
    /// The directories that have failed since the start of the broker.
    pub(crate) offline: Vec<DirectoryId>,
    /// Zero for a broker that may be silent for a whole session.
    pub(crate) silence_timeout: Duration,
    pub(crate) heard: Vec<i32>,
    pub(crate) silent: Vec<i32>,
}

impl BrokerReport {
    pub(crate) fn of(request: &BrokerHeartbeatRequest) -> BrokerReport {
        let directories = request.suspect_log_dirs.as_ref().map(|suspect| {
            let impaired = request.impaired_log_dirs.iter().map(|id| (*id, Health::Impaired));
            let mut all: BTreeMap<_, _> =
                suspect.iter().map(|id| (*id, Health::Suspect)).cold_collect();
            all.extend(impaired);
            all
        });
        let suspect = request.suspect_log_dirs.as_deref().unwrap_or_default();
        BrokerReport {
            directories,
            stalled: request
                .impaired_log_dirs
                .iter()
                .filter(|id| !suspect.contains(id))
                .copied()
                .collect(),
            offline: request.offline_log_dirs.clone(),
            silence_timeout: Duration::from_millis(request.silence_timeout_ms.max(0) as u64),
            heard: request.heard_brokers.clone(),
            silent: request.silent_brokers.clone(),
        }
    }

    /// Without the peers that it hears, on which no election depends.
    pub(crate) fn of_disks_only(&self) -> BrokerReport {
        BrokerReport {
            directories: self.directories.clone(),
            stalled: self.stalled.clone(),
            ..BrokerReport::default()
        }
    }

    /// Another leader would add an impaired follower to the ISR again at once.
    pub(crate) fn knows_impairment(&self) -> bool {
        self.directories.is_some()
    }

    pub(crate) fn is_stalled(
        &self,
        broker: &BrokerRegistration,
        partition: &PartitionRegistration,
    ) -> bool {
        match partition.directory_of(broker.id).filter(|id| broker.directories.contains(id)) {
            Some(id) => self.stalled.contains(&id),
            None => broker.directories.iter().all(|id| self.stalled.contains(id)),
        }
    }

    /// A replica whose directory is not known yet is as healthy as the best one of its broker.
    pub(crate) fn health(
        &self,
        broker: &BrokerRegistration,
        partition: &PartitionRegistration,
    ) -> Health {
        let Some(unhealthy) = &self.directories else { return Health::Healthy };
        let of = |id: &DirectoryId| unhealthy.get(id).copied().unwrap_or_default();
        match partition.directory_of(broker.id).filter(|id| broker.directories.contains(id)) {
            Some(id) => of(&id),
            None => broker.directories.iter().map(of).min().unwrap_or_default(),
        }
    }
}
