//! What an operator's tools do during the faults: probes, scrapes, searches, health checks and reloads.

use ottla_sim_world::prng::Prng;
use serde::{Deserialize, Serialize};

use super::Plan;
use super::features::Feature;

pub const HTTP_PORT: u16 = 8092;
const WITH_MONITOR: f64 = 0.35;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MonitorPlan {
    /// The mean pause between two looks.
    pub pause_ms: u64,
    /// So often each node reads its configuration again, and finds another number of fetchers.
    pub reload_ms: Option<u64>,
}

impl Plan {
    /// The checker must know which node responds, and that acknowledged records stay.
    pub(super) fn draw_monitor(&mut self, prng: &mut Prng) {
        if self.has_wrong_addresses()
            || self.may_destroy_last_copy()
            || !self.draws(Feature::Monitoring, WITH_MONITOR, prng)
        {
            return;
        }

        self.monitor = Some(MonitorPlan {
            pause_ms: prng.between(100..800),
            reload_ms: prng.happens(0.5).then(|| prng.between(300..4000)),
        });
    }
}
