//! Random walks of one real log on the simulated disk, which is compared with a list.
//!
//! There is no network and no request, so a step costs little, and crashes meet the short moments
//! inside a truncation, a deletion or a compaction. `owner` does to the log what a broker does,
//! `list` knows what the log must hold, and `comparison` reads it back.
//!
//! `cargo sim explore --log --walks 1000` runs one real `Log` on the simulated disk, without a
//! network. A walk appends, flushes, writes checkpoints, truncates, deletes, compacts and stops,
//! through 30 lives that each end with a kill or a power loss at a random moment. Some lives leave
//! a producer snapshot within a segment corrupt or missing, or all indexes removed. Time leaps,
//! producers expire and raise their epochs, and offsets and sequences start near their limits.
//!
//! After each step, and so after each recovery, the offsets, the leader epochs and all that is
//! known of each producer are compared with a list of all batches. Retention must delete exactly
//! what is due. Some steps also read the records back, with both isolation levels and by time. A
//! violation is printed with its last 60 steps.
//!
//! These walks are among the usual ones. Their disk never fails, they never empty a log that has
//! records, and the checkpoint files of the log directory are not real.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ottla::env::erased::DynEnv;
use ottla_sim_world::disk::damage::{FileDamage, FileKind};
use ottla_sim_world::disk::power_loss::SurvivingWrites;
use ottla_sim_world::disk::{NodeDisk, files_below};
use ottla_sim_world::prng::{Prng, Subsystem};
use ottla_sim_world::world::{Hardware, Kill, Running, World};

use self::owner::{LOG_DIR, Memory, Shared};
use super::search::{Violation, without_panic};
use super::walk::Walks;

mod comparison;
mod list;
mod owner;

const HARDWARE: Hardware = Hardware { drift_ppm: 0, wall_offset_ms: 0, disk_bytes: 64 << 20 };

const LIVES_PER_WALK: usize = 30;
/// The shortest lives end inside the recovery.
const LIFETIME: Range<Duration> = Duration::from_millis(1)..Duration::from_millis(400);

/// The share of the lives after which a producer snapshot is damaged.
const DAMAGES_SNAPSHOT: f64 = 0.2;
const REMOVES_INDEXES: f64 = 0.05;

/// A violation is printed with so many of the last steps.
const PRINTED_STEPS_MAX: usize = 60;

/// What happened in one walk on the simulated disk.
pub(super) struct Walked {
    pub outcome: Result<(), String>,
    pub steps: Vec<String>,
    pub counts: BTreeMap<&'static str, usize>,
}

pub fn walk_all(seeds: Range<u64>) -> Walks {
    until_violation(seeds, |seed| {
        let shared = Shared(Arc::new(Mutex::new(Memory::draw(seed))));
        let outcome = without_panic(|| World::run(seed, |world| walk(world, seed, shared.clone())));

        let Memory { steps, counts, .. } = &mut *shared.lock();
        Walked { outcome, steps: std::mem::take(steps), counts: std::mem::take(counts) }
    })
}

/// One walk for each seed, until the first violation.
pub(super) fn until_violation(seeds: Range<u64>, walk: fn(u64) -> Walked) -> Walks {
    let mut walks = Walks::default();
    for Walked { outcome, mut steps, counts } in seeds.map(walk) {
        walks.count += 1;
        walks.steps += steps.len();
        keep_largest(&mut walks.counts_max, &counts);

        if let Err(why) = outcome {
            let path = steps.split_off(steps.len().saturating_sub(PRINTED_STEPS_MAX));
            walks.violation = Some(Violation { why, path });
            break;
        }
    }
    walks
}

fn keep_largest(all: &mut BTreeMap<&'static str, usize>, counts: &BTreeMap<&'static str, usize>) {
    for (what, count) in counts {
        let largest = all.entry(what).or_default();
        *largest = (*largest).max(*count);
    }
}

async fn walk(world: World, seed: u64, shared: Shared) -> Result<(), String> {
    let prng = &mut Prng::stream(seed, Subsystem::Fault, 0, 0);
    let for_owner = shared.clone();
    let program =
        move |env| -> Running { Box::pin(owner::run(DynEnv::new(env), for_owner.clone())) };
    let node = world.add_node("log", &HARDWARE, Arc::new(program));

    for _ in 0..LIVES_PER_WALK {
        world.start(node);
        world.sleep(prng.log_duration(LIFETIME)).await;
        world.exits(node).pop().transpose()?;

        let how = draw_kill(prng);
        world.kill(node, how);
        shared.lock().steps.push(format!("kill: {how:?}"));

        if prng.happens(DAMAGES_SNAPSHOT) {
            shared.lock().steps.extend(damage_snapshot(&world.disk(node), prng));
        }
        if prng.happens(REMOVES_INDEXES) {
            remove_indexes(&world.disk(node), prng);
            shared.lock().steps.push("rm *index".to_owned());
        }
    }
    Ok(())
}

pub(super) fn draw_kill(prng: &mut Prng) -> Kill {
    match prng.index(3) {
        0 => Kill::Process,
        1 => Kill::Power(SurvivingWrites::Scattered),
        _ => Kill::Power(*prng.pick(&SurvivingWrites::ALL)),
    }
}

/// Kafka's operators do that to have the indexes rebuilt.
fn remove_indexes(disk: &NodeDisk, prng: &mut Prng) {
    for path in disk.with_volume(|volume| files_below(volume, Path::new(LOG_DIR))) {
        if path.to_string_lossy().ends_with("index") {
            disk.damage(&path, FileDamage::Missing, prng);
        }
    }
}

/// The log must lose nothing by that. Returns the step, or `None` without a snapshot.
fn damage_snapshot(disk: &NodeDisk, prng: &mut Prng) -> Option<String> {
    let all = disk.with_volume(|volume| files_below(volume, Path::new(LOG_DIR)));

    // Only the snapshot at the base of a segment has the producers of removed batches.
    let is_at_base = |snapshot: &Path| {
        ["log", "log.swap"].iter().any(|ending| all.contains(&snapshot.with_extension(ending)))
    };
    let mut paths = all.clone();
    paths
        .retain(|path| FileKind::of(path) == Some(FileKind::ProducerSnapshot) && !is_at_base(path));
    let path = paths.get(prng.index(paths.len().max(1)))?;

    let damage = *prng.pick(&FileDamage::ALL);
    disk.damage(path, damage, prng)?;
    Some(format!("{damage:?}: {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_walks_take_every_step_and_find_the_log_equal_to_its_list() {
        let walks = walk_all(1..11);

        assert!(walks.violation.is_none(), "{:?}", walks.violation);
        for step in ["recoveries", "truncations", "deletions", "swaps", "clean stops", "expiries"] {
            assert!(walks.counts_max.contains_key(step), "no {step}");
        }
    }

    #[test]
    fn a_log_that_lacks_the_records_of_its_list_is_a_violation() {
        let shared = Shared(Arc::new(Mutex::new(Memory::draw(1))));
        World::run(1, |world| walk(world, 1, shared.clone())).unwrap();

        // The second world has an empty disk, and no checkpoint lets the log notice that.
        shared.lock().checkpoints = Default::default();
        let why = World::run(1, |world| walk(world, 1, shared.clone())).unwrap_err();

        assert!(why.contains("was durable"), "{why}");
    }
}
