//! What the nodes run on: how many cores, and a kernel with rare answers or without.

use ottla_sim_world::prng::Prng;

use crate::Plan;

/// The defaults for fetchers and threads differ between all of these.
const CORES: [usize; 9] = [2, 3, 4, 6, 8, 12, 16, 32, 96];

const WITH_RARE_ANSWERS: f64 = 0.3;

impl Plan {
    pub(super) fn draw_machine(&mut self, prng: &mut Prng) {
        self.cores = Some(*prng.pick(&CORES));
        self.device.has_rare_answers = prng.happens(WITH_RARE_ANSWERS);
    }
}
