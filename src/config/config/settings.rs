//! The options of a running broker.

use crate::config::broker::BrokerConfig;
use crate::config::layers::Layers;
use crate::config::quota::ReplicationQuotas;

/// The current options. The dynamic ones follow the metadata log.
pub struct Settings {
    pub layers: Layers,
    pub config: BrokerConfig,
    pub quotas: ReplicationQuotas,
}
