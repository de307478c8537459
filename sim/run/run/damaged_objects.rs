//! Damages objects of the store for good, in runs without a budget.

use std::time::Duration;

use bytes::Bytes;

use super::hooks::Observers;
use crate::check::objects::Key;
use crate::plan::Plan;
use crate::plan::store::{ObjectDamage, PlannedDamage};
use crate::prng::{Prng, Subsystem};
use crate::store::Objects;
use crate::world::World;

struct DamagedObject {
    url: String,
    original: Bytes,
}

pub(super) fn schedule(world: &World, plan: &Plan, observers: &Observers) {
    for &PlannedDamage { at_ms, damage } in plan.store.iter().flat_map(|store| &store.damages) {
        let mut prng = Prng::stream(plan.seed, Subsystem::Store, 1, at_ms);
        let last_copy = observers.last_copy.clone();
        let struck = world.clone();

        world.scheduler.run_after(Duration::from_millis(at_ms), move || {
            let hit = struck.store.with_objects(|objects| damage_one(objects, damage, &mut prng));
            let Some(DamagedObject { url, original }) = hit else { return };

            struck.record("nemesis", format!("{damage:?} in {url}"));
            last_copy.on_object_damaged(url, original);
        });
    }
}

/// `None` if the store has no records yet.
fn damage_one(objects: &mut Objects, how: ObjectDamage, prng: &mut Prng) -> Option<DamagedObject> {
    let has_records = |(url, bytes): &(&String, &Bytes)| {
        matches!(Key::parse(url), Some(Key::Segment(..))) && !bytes.is_empty()
    };
    let fitting = Vec::from_iter(objects.iter().filter(has_records));
    let url = fitting.get(prng.index(fitting.len().max(1)))?.0.clone();

    let original = objects.remove(&url).expect("it was just listed");
    let mut bytes = original.to_vec();
    let at = prng.index(bytes.len());
    match how {
        ObjectDamage::FlippedBit => bytes[at] ^= 1 << prng.index(8),
        ObjectDamage::Shortened => bytes.truncate(at),
        ObjectDamage::Missing => return Some(DamagedObject { url, original }),
    }

    objects.insert(url.clone(), bytes.into());
    Some(DamagedObject { url, original })
}
