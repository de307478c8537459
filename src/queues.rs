//! Queues (KIP-932) on this broker: the sessions of members, the share partitions that it leads, and the changes
//! of a group's state. `delivery` decides about each record.

use std::sync::Arc;

use self::share_partitions::SharePartitions;
use crate::coordination::coordinators::Coordinators;
use crate::env::Env;
use crate::peers::cluster::ClusterView;
use crate::storage::Storage;
use crate::tiers::tiering::Tiering;

pub(crate) mod log_ends;
pub(crate) mod share_groups;
pub mod share_partitions;
pub(crate) mod share_sessions;

pub(crate) struct Queues<E: Env> {
    cluster: Arc<ClusterView<E>>,
    storage: Arc<Storage<E>>,
    coordinators: Arc<Coordinators<E>>,
    tiering: Arc<Tiering<E>>,
    share_partitions: SharePartitions,
}

impl<E: Env> Queues<E> {
    pub fn new(
        cluster: &Arc<ClusterView<E>>,
        storage: &Arc<Storage<E>>,
        coordinators: &Arc<Coordinators<E>>,
        tiering: &Arc<Tiering<E>>,
    ) -> Arc<Queues<E>> {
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

    fn env(&self) -> &E {
        &self.cluster.env
    }
}
