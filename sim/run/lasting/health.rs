//! Sick disks and silent nodes: who must be replaced within seconds, and who must not.

use std::time::Duration;

use ottla_metadata::record::MetadataVersion;
use ottla_metadata::topic::DIRECTORY_UNASSIGNED;
use ottla_sim_check::state::log_dir;
use ottla_sim_invariants::Violation;
use ottla_sim_plan::fault::{PlannedFault, ReplicatedLog};
use ottla_sim_plan::{DATA_DIR, SECOND_DIR};
use ottla_sim_world::disk::device::Sickness;
use ottla_sim_world::world::id_of;

use super::{Prober, QUICK_ROUNDS, RETRY, SLOW_SYNC, Scene, WRITTEN};

/// From the beginning of the fault. The simulated network and disks are slower than real ones.
const REPLACED_WITHIN: Duration = Duration::from_secs(6);
const FENCED_WITHIN: Duration = Duration::from_secs(4);
const PAUSE: Duration = Duration::from_secs(1);
/// Until followers have settled, and brokers have begun to report the directories of new replicas.
const SETTLING: Duration = Duration::from_secs(11);
/// A seed may shrink a report to one replica, and a broker sends two reports a second.
const DIRECTORIES_KNOWN_WITHIN: Duration = Duration::from_secs(120);

impl Prober {
    /// Writes go on at their usual speed. The replicas in the node's other directory stay in sync.
    pub(super) async fn sick_disk(&self, node: usize, planned: &PlannedFault, sync_time: Duration) {
        let Scene { world, plan, checker, .. } = &self.scene;
        let is_second = plan.has_second_dir() && planned.prng(plan.seed).happens(0.5);
        // Older metadata does not say which directory has a replica.
        let dir = match MetadataVersion::of(&checker.image()).has_directories() {
            true if is_second => SECOND_DIR,
            true => DATA_DIR,
            false => "/",
        };
        let sick = [0, 1, 2].map(|index| self.is_below(node, index, dir));
        let begun = world.now();
        world.disk(node).make_sick(Sickness { dir: dir.into(), sync_time });
        for index in 0..3 {
            self.write(WRITTEN, index).await;
        }
        world.sleep((begun + REPLACED_WITHIN).saturating_sub(world.now())).await;
        for (index, is_sick) in (0..).zip(sick) {
            let before = self.partition(WRITTEN, index);
            self.expect_quick_writes(index, "a sick disk").await;
            for partition in [before, self.partition(WRITTEN, index)] {
                let is_member = partition.isr.contains(&id_of(node));
                let is_right = if is_sick { !is_member } else { is_member || dir == DATA_DIR };
                self.expect(is_right, || format!("{dir} of node {node} is sick, and {WRITTEN}-{index} is there: {is_sick}; {partition:?}"));
            }
        }
    }

    pub(super) async fn all_disks_slow(&self) {
        let world = &self.scene.world;
        world.sleep(SETTLING).await;
        self.wait_for_directories().await;

        for node in 0..3 {
            world.disk(node).make_sick(Sickness { dir: SECOND_DIR.into(), sync_time: SLOW_SYNC });
        }
        for _ in 0..QUICK_ROUNDS {
            world.sleep(PAUSE).await;
            for index in 0..3 {
                let healthy =
                    (0..3).filter(|node| !self.is_below(*node, index, SECOND_DIR)).count();
                let partition = self.partition(WRITTEN, index);
                self.expect(healthy == 2 || partition.isr.len() == 3, || {
                    format!("{healthy} replicas are healthy, and one has left: {partition:?}")
                });
            }
        }
    }

    /// Until then the controller takes a replica for as healthy as the best directory of its broker.
    async fn wait_for_directories(&self) {
        let world = &self.scene.world;
        let deadline = world.now() + DIRECTORIES_KNOWN_WITHIN;

        for index in 0..3 {
            while self.partition(WRITTEN, index).directories.contains(&DIRECTORY_UNASSIGNED) {
                self.expect(world.now() < deadline, || {
                    format!("a broker has not reported its directory for {WRITTEN}-{index}")
                });
                world.sleep(PAUSE).await;
            }
        }
    }

    pub(super) async fn pauses(&self, node: usize) {
        let Scene { world, checker, .. } = &self.scene;
        for round in 0..QUICK_ROUNDS {
            world.pause(node);
            world.sleep(PAUSE).await;
            world.resume(node);
            for _ in 0..10 + round {
                self.expect(!(0..3).any(|it| checker.is_fenced(it)), || {
                    format!("a broker is fenced after node {node} has paused for {PAUSE:?}")
                });
                world.sleep(RETRY).await;
            }
        }
    }

    /// If the node was the active controller, an election comes first, whose time has no such bound.
    pub(super) async fn expect_early_fencing(&self, node: usize) {
        let Scene { world, plan, checker, .. } = &self.scene;
        let controller = || checker.nodes_by_role(plan, ReplicatedLog::Metadata)[0];
        let before = controller();
        world.sleep(FENCED_WITHIN).await;
        let has_same_controller = before != node && before == controller();
        self.expect(!has_same_controller || checker.is_fenced(node), || {
            format!("node {node} is silent for {FENCED_WITHIN:?}, and not fenced")
        });
    }

    fn is_below(&self, node: usize, index: i32, dir: &str) -> bool {
        self.scene
            .world
            .disk(node)
            .with_volume(|volume| log_dir(volume, &format!("{WRITTEN}-{index}")))
            .starts_with(dir)
    }

    fn expect(&self, holds: bool, evidence: impl FnOnce() -> String) {
        if !holds {
            Violation::new(self.invariant, evidence()).raise();
        }
    }
}
