//! The options of a running broker.

use crate::layers::Layers;
use crate::tables::broker::BrokerConfig;
use crate::tables::quota::ReplicationQuotas;

/// The current options. The dynamic ones follow the metadata log.
pub struct Settings {
    pub layers: Layers,
    pub config: BrokerConfig,
    pub quotas: ReplicationQuotas,
}
