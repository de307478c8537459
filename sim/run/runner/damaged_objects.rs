//! Damages objects of the store for good, in runs without a budget.

use std::time::Duration;

use bytes::Bytes;
use ottla_sim_check::objects::Key;
use ottla_sim_plan::Plan;
use ottla_sim_plan::store::{ObjectDamage, PlannedDamage};
use ottla_sim_world::prng::{Prng, Subsystem};
use ottla_sim_world::store::Objects;
use ottla_sim_world::world::World;

use super::hooks::Observers;

struct DamagedObject {
    url: String,
    original: Bytes,
}

pub(super) fn schedule(world: &World, plan: &Plan, observers: &Observers) {
    for &planned in plan.store.iter().flat_map(|store| &store.damages) {
        let PlannedDamage { at_ms, damage, hits_manifest } = planned;
        let mut prng = Prng::stream(plan.seed, Subsystem::Store, 1, at_ms);
        let last_copy = observers.last_copy.clone();
        let struck = world.clone();

        world.scheduler.run_after(Duration::from_millis(at_ms), move || {
            let hit = struck.store.with_objects(|objects| damage_one(objects, planned, &mut prng));
            let Some(DamagedObject { url, original }) = hit else { return };

            struck.record("nemesis", format!("{damage:?} in {url}"));
            // The segments of a lost manifest are intact, so the next manifest must still list them.
            if !hits_manifest {
                last_copy.on_object_damaged(url, original);
            }
        });
    }
}

/// `None` if the store has no such object yet.
fn damage_one(
    objects: &mut Objects,
    planned: PlannedDamage,
    prng: &mut Prng,
) -> Option<DamagedObject> {
    let fits = |(url, bytes): &(&String, &Bytes)| match Key::parse(url) {
        _ if bytes.is_empty() => false,
        Some(Key::Segment(..)) => !planned.hits_manifest,
        Some(Key::Manifest(_)) => planned.hits_manifest,
        _ => false,
    };
    let fitting = Vec::from_iter(objects.iter().filter(fits));
    let url = fitting.get(prng.index(fitting.len().max(1)))?.0.clone();

    let original = objects.remove(&url).expect("it was just listed");
    let mut bytes = original.to_vec();
    let at = prng.index(bytes.len());
    match planned.damage {
        ObjectDamage::FlippedBit => bytes[at] ^= 1 << prng.index(8),
        ObjectDamage::Shortened => bytes.truncate(at),
        ObjectDamage::Missing => return Some(DamagedObject { url, original }),
    }

    objects.insert(url.clone(), bytes.into());
    Some(DamagedObject { url, original })
}
