//! The faults of runs without a budget: they damage any file and take any disk, whatever is left.

use std::path::{Path, PathBuf};

use ottla_sim_plan::fault::PlannedFault;
use ottla_sim_world::disk::damage::{FileDamage, FileKind};
use ottla_sim_world::disk::files_below;
use ottla_sim_world::world::Kill;
use ottla_storage::directory::name::TopicPartition;

use super::Nemesis;

impl Nemesis {
    /// Damages a drawn file of this kind.
    pub(super) fn damage_file(
        &self,
        planned: &PlannedFault,
        node: usize,
        kind: FileKind,
        damage: FileDamage,
    ) {
        let disk = self.world.disk(node);
        let all = disk.with_volume(|volume| files_below(volume, Path::new("/")));
        let fitting: Vec<&PathBuf> =
            all.iter().filter(|path| FileKind::of(path) == Some(kind)).collect();

        let mut prng = planned.prng(self.plan.seed);
        let Some(path) = fitting.get(prng.index(fitting.len().max(1))) else { return };
        let Some(bytes) = disk.damage(path, damage, &mut prng) else { return };
        self.world.record("nemesis", format!("{damage:?} in {} at {bytes:?}", path.display()));

        // A file beside the logs concerns all of them.
        let dir = path.parent().expect("a file is in a directory");
        let concerned = all.iter().filter(|other| other.starts_with(dir));
        for name in concerned.filter_map(|other| log_of(other)) {
            let partition = (name.topic, name.partition as u32);
            let is_permitted = self.budget.permit_partition(node, &(partition, [].into()));
            assert!(is_permitted, "only a plan without a budget has this fault");
        }
    }

    pub(super) fn lose_disk(&self, planned: &PlannedFault, node: usize, down_ms: u64) {
        let prng = planned.prng(self.plan.seed);
        self.world.kill_with(node, Kill::Process, planned.id, prng);
        self.world.disk(node).wipe();
        self.run_after(down_ms, move |world| world.start(node));
    }
}

fn log_of(file: &Path) -> Option<TopicPartition> {
    TopicPartition::parse(file.parent()?.file_name()?.to_str()?)
}
