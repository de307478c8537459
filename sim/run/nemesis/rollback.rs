//! Takes the disk of one node back to an earlier state, and leaves no trace of that on it.
//!
//! The metadata log of a controller stays as it is, as on a disk of its own: Raft does not survive a voter that
//! goes back.

use std::path::Path;

use ottla_sim_plan::fault::{PlannedFault, Rollback};
use ottla_sim_plan::{DATA_DIR, SECOND_DIR};
use ottla_sim_world::disk::files_below;
use ottla_sim_world::disk::power_loss::SurvivingWrites;
use ottla_sim_world::disk::volume::Volume;
use ottla_sim_world::world::Kill;

use super::{METADATA_LOG, METADATA_OFFSET, Nemesis};

const META_PROPERTIES: &str = "meta.properties";

impl Nemesis {
    /// Notes the state of the disk now. After `after_ms` the power fails, and the disk is in that state again.
    pub(super) fn roll_back(
        &self,
        planned: &PlannedFault,
        (node, how): (usize, Rollback),
        (after_ms, down_ms): (u64, u64),
    ) {
        let Some(earlier) = self.checker.logs_of(node) else { return };
        let mut prng = planned.prng(self.plan.seed);
        let mut volume = self.world.disk(node).with_volume(Volume::clone);
        let surviving = match how {
            Rollback::Snapshot | Rollback::Empty => SurvivingWrites::Everything,
            Rollback::LyingSyncs => *prng.pick(&SurvivingWrites::ALL),
        };
        volume.power_loss(surviving, &mut prng);
        volume.set_capacity(self.plan.nodes[node].hardware.disk_bytes);
        volume.limit_files(None);
        let (nemesis, id) = (self.clone(), planned.id);
        self.run_after(after_ms, move |world| {
            world.kill_with(node, Kill::Power(SurvivingWrites::Everything), id, prng);
            nemesis.run_after(down_ms, move |world| world.start(node));
            if !nemesis.checker.tolerates_rollback(node) {
                return world.record("nemesis", format!("#{id} would take the last copy"));
            }
            let keeps_metadata = nemesis.plan.controllers().any(|it| it == node);
            let disk = world.disk(node);
            if how == Rollback::Empty {
                remove_all_but_identity(&mut volume);
            }
            if keeps_metadata {
                disk.with_volume(|current| copy_metadata(current, &mut volume));
            }
            disk.restore(volume);
            disk.sync_everything();
            let earlier = (how != Rollback::Empty).then_some(earlier);
            nemesis.checker.roll_back(node, earlier, keeps_metadata);
            world.record("nemesis", format!("the disk of node {node} has gone back"));
        });
    }
}

fn remove_all_but_identity(volume: &mut Volume) {
    for dir in [DATA_DIR, SECOND_DIR].map(Path::new) {
        let entries = volume.list(dir).unwrap_or_default();
        for entry in entries.iter().filter(|entry| entry.name != META_PROPERTIES) {
            let path = dir.join(&entry.name);
            let removed =
                if entry.is_dir { volume.remove_dir_all(&path) } else { volume.remove(&path) };
            removed.expect("it was just listed");
        }
    }
}

fn copy_metadata(from: &Volume, to: &mut Volume) {
    let log = Path::new(DATA_DIR).join(METADATA_LOG);
    // An empty disk has none.
    let _ = to.remove_dir_all(&log);
    to.create_dir_all(&log).expect("the disk has space");
    let offsets = [DATA_DIR, SECOND_DIR].map(|dir| Path::new(dir).join(METADATA_OFFSET));
    for path in files_below(from, &log).iter().chain(&offsets).filter(|path| from.exists(path)) {
        to.put(path, from.get(path));
    }
}
