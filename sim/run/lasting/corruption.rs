//! Corrupt batches that last. Replicas become whole if each batch is intact on one of them, and a
//! partition that cannot be repaired delays no other.

use std::path::PathBuf;

use bytes::Bytes;
use ottla_base::types::Offset;
use ottla_sim_check::state::image::segment_path;
use ottla_sim_check::state::log_dir;
use ottla_sim_plan::fault::PlannedFault;
use ottla_sim_world::prng::Prng;
use ottla_sim_world::world::id_of;

use super::{ONLY_COPY, Prober, is_on};

const REPAIRED: &str = "lasting-repaired";
const OLD_BATCHES: u64 = 8;

impl Prober {
    pub(super) async fn corrupt_batches(&self, node: usize, planned: &PlannedFault) {
        let prng = &mut planned.prng(self.scene.plan.seed);
        let all = [node, self.nodes[0], self.nodes[1]];

        self.create_with_batches(ONLY_COPY, &all[..1]).await;
        // Not the last batch: only the next one shows that its offset is wrong.
        self.flip_bit(node, ONLY_COPY, prng.between(0..OLD_BATCHES - 1), prng);
        self.reassign(ONLY_COPY, &all).await;
        self.expect_quick_writes(node as i32, "a corrupt batch").await;

        self.expect_repair(all, prng).await;
    }

    /// Corrupts the first two replicas in different batches, and adds the third one.
    async fn expect_repair(&self, all: [usize; 3], prng: &mut Prng) {
        self.create_with_batches(REPAIRED, &all[..2]).await;
        let intact = &self.segment(all[0], REPAIRED);

        // Nothing but the scrubber reads a follower.
        let is_scrubbed = is_on(&self.scene.plan, "log.scrub.interval.ms");
        let leader = self.partition(REPAIRED, 0).leader;
        for batch in 0..intact.len() / self.batch().len() {
            let node = all[prng.index(2)];
            if (is_scrubbed || leader == Some(id_of(node))) && prng.happens(0.7) {
                self.flip_bit(node, REPAIRED, batch as u64, prng);
            }
        }
        self.reassign(REPAIRED, &all).await;

        for node in all {
            self.within_limit(format!("repair {REPAIRED}-0"), |_| async move {
                let is_whole = self.segment(node, REPAIRED).starts_with(intact);
                is_whole.then_some(()).ok_or(format!("its replica on node {node} is not whole"))
            })
            .await;
        }
        self.wait_for_isr(REPAIRED, 0..1, 3).await;
        self.write(REPAIRED, 0).await;
    }

    async fn create_with_batches(&self, topic: &str, nodes: &[usize]) {
        self.create(topic, &[nodes.to_vec()]).await;
        for _ in 0..OLD_BATCHES {
            self.write(topic, 0).await;
        }
    }

    fn flip_bit(&self, node: usize, topic: &str, batch: u64, prng: &mut Prng) {
        let world = &self.scene.world;
        let size = self.batch().len() as u64;
        let at = batch * size + prng.between(0..size);
        let path = self.segment_path(node, topic);

        world.disk(node).flip_bit(&path, at, prng.index(8) as u8);
        world.record(
            "nemesis",
            format!("a bit flips in byte {at} of {} on node {node}", path.display()),
        );
    }

    /// It is empty while the file is missing.
    fn segment(&self, node: usize, topic: &str) -> Bytes {
        let path = self.segment_path(node, topic);
        self.scene.world.disk(node).with_volume(|volume| {
            if volume.exists(&path) { volume.get(&path) } else { Bytes::new() }
        })
    }

    fn segment_path(&self, node: usize, topic: &str) -> PathBuf {
        let disk = self.scene.world.disk(node);
        segment_path(&disk.with_volume(|volume| log_dir(volume, &format!("{topic}-0"))), Offset(0))
    }
}
