//! A copy of all disks and of the store, taken at one instant while the cluster runs.

use std::path::Path;

use ottla_base::types::Offset;
use ottla_config::values::store::STORE_ID;
use ottla_metadata::image::ConfigResource;
use ottla_sim_check::state::{StateChecker, image};
use ottla_sim_plan::{DATA_DIR, Plan};
use ottla_sim_world::disk::power_loss::SurvivingWrites;
use ottla_sim_world::disk::volume::Volume;
use ottla_sim_world::prng::{Prng, Subsystem};
use ottla_sim_world::store::Objects;
use ottla_sim_world::world::World;

pub struct Snapshot {
    pub(super) disks: Vec<CopiedDisk>,
    pub(super) objects: Objects,
    /// No disk has metadata from here on, committed or not.
    pub(super) metadata_end: Offset,
    pub(super) knows_store: bool,
}

pub(super) struct CopiedDisk {
    pub volume: Volume,
    pub is_replaced: bool,
}

impl Snapshot {
    pub fn take(world: &World, plan: &Plan, checker: &StateChecker) -> Snapshot {
        let mut disks = Vec::new();
        for (node, planned) in plan.nodes.iter().enumerate() {
            let mut volume = world.disk(node).with_volume(Volume::clone);
            let mut prng = Prng::stream(plan.seed, Subsystem::Fault, 0, 0);
            volume.power_loss(SurvivingWrites::Everything, &mut prng);
            volume.set_capacity(planned.hardware.disk_bytes);
            volume.limit_files(None);
            disks.push(CopiedDisk { volume, is_replaced: world.disk(node).is_replaced() });
        }

        let ends = disks.iter().filter_map(|disk| metadata_end(&disk.volume));
        Snapshot {
            objects: world.store.with_objects(|all| all.clone()),
            metadata_end: ends.fold(checker.metadata_end(), Offset::max),
            knows_store: checker
                .image()
                .config(&ConfigResource::all_brokers())
                .contains_key(STORE_ID),
            disks,
        }
    }
}

fn metadata_end(volume: &Volume) -> Option<Offset> {
    let dir = Path::new(DATA_DIR).join("__cluster_metadata-0");
    let segment = image::segments(volume, &dir).pop()?;
    let file = image::View::Cache.file(volume, &image::segment_path(&dir, segment))?;

    let first = image::read(file, segment, 0);
    let batches =
        std::iter::successors(first, |batch| image::read(file, segment, batch.position_end()));
    Some(batches.last().map_or(segment, |last| last.end))
}
