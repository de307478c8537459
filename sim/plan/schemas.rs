//! The clients of the schema registry.

use ottla_sim_world::prng::Prng;
use serde::{Deserialize, Serialize};

use super::Plan;
use super::features::Feature;

pub const REGISTRY_PORT: u16 = 8081;
const WITH_SCHEMAS: f64 = 0.35;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SchemasPlan {
    pub clients: usize,
    /// The mean pause between two requests of a client.
    pub pause_ms: u64,
}

impl Plan {
    /// The checker must know that acknowledged records stay.
    pub(super) fn draw_schemas(&mut self, prng: &mut Prng) {
        if self.has_wrong_addresses()
            || self.may_destroy_last_copy()
            || !self.draws(Feature::Schemas, WITH_SCHEMAS, prng)
        {
            return;
        }

        self.schemas = Some(SchemasPlan {
            clients: prng.between(1..4) as usize,
            pause_ms: prng.between(100..500),
        });
        let replicas = self.brokers().count().min(3);
        self.options.insert(
            ottla_config::values::schemas::REPLICATION_FACTOR.to_string(),
            replicas.to_string(),
        );
    }

    pub fn schema_clients(&self) -> usize {
        self.schemas.as_ref().map_or(0, |schemas| schemas.clients)
    }
}
