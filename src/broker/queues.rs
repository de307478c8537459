//! Queues (KIP-932) on this broker: the sessions of members, the share partitions that it leads, and the changes
//! of a group's state. `delivery` decides about each record.

use std::sync::Arc;

use ottla_base::env::erased::DynEnv;
use ottla_storage::replicas::Storage;

use self::share_partitions::SharePartitions;
use crate::coordination::coordinators::Coordinators;
use crate::peers::cluster::ClusterView;
use crate::tiers::tiering::Tiering;

pub(crate) mod log_ends;
pub(crate) mod share_groups;
pub mod share_partitions;
pub(crate) mod share_sessions;

pub(crate) struct Queues {
    cluster: Arc<ClusterView>,
    storage: Arc<Storage>,
    coordinators: Arc<Coordinators>,
    tiering: Arc<Tiering>,
    share_partitions: SharePartitions,
}

impl Queues {
    pub fn new(
        cluster: &Arc<ClusterView>,
        storage: &Arc<Storage>,
        coordinators: &Arc<Coordinators>,
        tiering: &Arc<Tiering>,
    ) -> Arc<Queues> {
        Arc::new(Queues {
            cluster: cluster.clone(),
            storage: storage.clone(),
            coordinators: coordinators.clone(),
            tiering: tiering.clone(),
            share_partitions: SharePartitions::default(),
        })
    }

    pub fn share_partitions(&self) -> &SharePartitions {
        &self.share_partitions
    }

    fn env(&self) -> &DynEnv {
        &self.cluster.env
    }
}
