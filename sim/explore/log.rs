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
//! In some lives a call of the disk fails, or the disk is full. After each recovery and truncation,
//! `crashed_copy` judges what a power cut at that moment would leave.
//!
//! These walks are among the usual ones. They never empty a log that has records, and the
//! checkpoint files of the log directory are not real.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use ottla_base::env::erased::DynEnv;
use ottla_sim_world::disk::damage::{FileDamage, FileKind};
use ottla_sim_world::disk::faults::Fault;
use ottla_sim_world::disk::power_loss::SurvivingWrites;
use ottla_sim_world::disk::{DiskLatency, NodeDisk, files_below};
use ottla_sim_world::prng::{Prng, Subsystem};
use ottla_sim_world::world::{Hardware, Kill, Running, World};

use self::owner::{LOG_DIR, Memory, Shared};
use super::search::{Violation, without_panic};
use super::walk::Walks;

mod comparison;
mod crashed_copy;
mod list;
mod owner;

const HARDWARE: Hardware = Hardware { drift_ppm: 0, wall_offset_ms: 0, disk_bytes: 64 << 20 };

const LIVES_PER_WALK: usize = 30;
/// The shortest lives end inside the recovery.
const LIFETIME: Range<Duration> = Duration::from_millis(1)..Duration::from_millis(400);

/// The share of the lives after which a producer snapshot is damaged.
const DAMAGES_SNAPSHOT: f64 = 0.2;
const REMOVES_INDEXES: f64 = 0.05;

/// These are shares of the lives, too.
const FAILS_SYNC: f64 = 0.2;
const FAILS_CALL: f64 = 0.1;
const HAS_FULL_DISK: f64 = 0.1;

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
    let node = add_node(&world, "log", {
        let shared = shared.clone();
        move |env, disk| Box::pin(owner::run(env, disk, shared.clone()))
    });

    // The process of the second node judges the first copy that waits.
    let copy_node = add_node(&world, "copy", {
        let shared = shared.clone();
        move |env, disk| {
            let copy = shared.lock().copies.remove(0);
            Box::pin(async { copy.judge(env, disk).await.map_err(|error| error.to_string()) })
        }
    });

    for life in 0..LIVES_PER_WALK {
        draw_fault(&world.disk(node), &mut shared.lock(), &mut prng.fork(life as u64));
        world.start(node);
        world.sleep(prng.log_duration(LIFETIME)).await;
        world.exits(node).pop().transpose()?;

        let how = draw_kill(prng);
        world.kill(node, how);
        world.disk(node).heal(DiskLatency::default(), HARDWARE.disk_bytes);
        judge_copies(&world, copy_node, &shared, prng).await?;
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

/// Adds a node whose processes also get its disk.
fn add_node(
    world: &World,
    name: &'static str,
    program: impl Fn(DynEnv, NodeDisk) -> Running + Send + Sync + 'static,
) -> usize {
    let disk = Arc::new(OnceLock::<NodeDisk>::new());
    let own_disk = disk.clone();
    let running = move |env| program(DynEnv::new(env), own_disk.get().expect("it is set").clone());

    let node = world.add_node(name, &HARDWARE, Arc::new(running));
    disk.get_or_init(|| world.disk(node));
    node
}

/// Prepares the fault of the next life, if it has one.
fn draw_fault(disk: &NodeDisk, memory: &mut Memory, prng: &mut Prng) {
    if prng.happens(HAS_FULL_DISK) {
        let spare_bytes = *prng.pick(&[0, 4096, 16_384]);
        disk.limit_space(spare_bytes, None);
        return memory.steps.push(format!("the disk has {spare_bytes} free bytes"));
    }

    let fault = if prng.happens(FAILS_SYNC) { Fault::FailSync } else { *prng.pick(&Fault::ERRORS) };
    if fault != Fault::FailSync && !prng.happens(FAILS_CALL) {
        return;
    }

    // The first calls are those of the recovery.
    let calls_max = *prng.pick(&[5, 30]);
    let calls_before = prng.index(calls_max) as u32;
    disk.arm_later(fault, None, calls_before, prng.fork(0));
    memory.steps.push(format!("{fault:?} after {calls_before} such calls"));
}

async fn judge_copies(
    world: &World,
    node: usize,
    shared: &Shared,
    prng: &mut Prng,
) -> Result<(), String> {
    while !shared.lock().copies.is_empty() {
        let (steps, harm) = {
            let copy = &mut shared.lock().copies[0];
            copy.crash_on(&world.disk(node), prng);
            (copy.steps, copy.harm.clone())
        };

        world.start(node);
        while world.is_running(node) {
            world.sleep(LIFETIME.end).await;
        }
        shared.count("crashed copies");

        if let Some(Err(why)) = world.exits(node).pop() {
            shared.lock().steps.truncate(steps);
            return Err(format!("in a copy that crashes here, with {harm}: {why}"));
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
        let of_log = ["recoveries", "truncations", "deletions", "swaps", "clean stops", "expiries"];
        for step in of_log.into_iter().chain(["crashed copies", "errors of the disk"]) {
            assert!(walks.counts_max.contains_key(step), "no {step}");
        }
    }

    #[test]
    fn the_walks_that_have_found_defects_pass() {
        for seed in [30, 295, 310, 1373, 1743, 2073, 2236, 2485, 2486] {
            let violation = walk_all(seed..seed + 1).violation;
            assert!(violation.is_none(), "{seed}: {violation:?}");
        }
    }

    #[test]
    fn a_log_that_lacks_the_records_of_its_list_is_a_violation() {
        let shared = Shared(Arc::new(Mutex::new(Memory::draw(1))));
        World::run(1, |world| walk(world, 1, shared.clone())).unwrap();

        // The second world has an empty disk, and no checkpoint lets the log notice that.
        shared.lock().durable.checkpoints = Default::default();
        let why = World::run(1, |world| walk(world, 1, shared.clone())).unwrap_err();

        assert!(why.contains("was durable"), "{why}");
    }
}
