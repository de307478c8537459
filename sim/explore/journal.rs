//! Random walks of three real logs with the flusher and the journal of their directory.
//!
//! Each life ends with a kill or a power loss, and some meet a failed sync. Between two lives the
//! journal may be damaged, and some lives are those of a program that knows no journal, as in a
//! directory that was never locked. After each start each log must equal a list of its batches,
//! unless that start has reported a loss. Two logs are partitions of one topic, and the topic of
//! the third one is deleted and created again.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use ottla_base::env::erased::DynEnv;
use ottla_sim_world::disk::damage::FileDamage;
use ottla_sim_world::disk::faults::Fault;
use ottla_sim_world::disk::{NodeDisk, files_below};
use ottla_sim_world::prng::{Prng, Subsystem};
use ottla_sim_world::world::{Hardware, Running, World};
use ottla_storage::directory::journal::frame::{BLOCK_BYTES, HEADER_BYTES, UncheckedFrame};
use ottla_storage::directory::journal::{MARKER, generation_of};

use super::log::{Walked, draw_kill, until_violation};
use super::search::without_panic;
use super::walk::Walks;

mod owner;

const DIRECTORY: &str = "/data";
const LOGS: [&str; 3] = ["orders-0", "orders-1", "refunds-0"];

/// On so small a disk, a file of the journal is recycled after 13 flushes, and after each void.
const SMALL_DISK_BYTES: u64 = 4 << 20;
/// Every fifth walk has this disk, on which a replay meets voids.
const LARGE_DISK_BYTES: u64 = 256 << 20;

const LIVES_PER_WALK: usize = 12;
/// The shortest lives end inside the replay.
const LIFETIME: Range<Duration> = Duration::from_millis(4)..Duration::from_millis(300);

/// These are shares of the lives.
const FAILS_SYNC: f64 = 0.2;
const DAMAGES_JOURNAL: f64 = 0.15;
const IS_FOREIGN: f64 = 0.1;

/// All that outlives a process, beside the disk.
#[derive(Default)]
struct Memory {
    logs: [KnownLog; LOGS.len()],
    /// The running process knows no journal.
    is_foreign: bool,
    is_damaged: bool,
    /// Damage or a foreign program may have left batches in the journal that fit no log.
    may_have_strays: bool,
    violation: Option<String>,
    steps: Vec<String>,
    counts: BTreeMap<&'static str, usize>,
}

#[derive(Default)]
struct KnownLog {
    /// The batches that the log may have, each with one record.
    batches: Vec<Bytes>,
    /// The log must have so many of them.
    durable: usize,
    /// The journal may bring back batches that a foreign program missed, or whose void is lost.
    may_grow: bool,
    /// How often its topic was deleted.
    deletions: u8,
    /// The files of the deleted topic may still exist.
    is_deleting: bool,
}

#[derive(Clone, Default)]
struct Shared(Arc<Mutex<Memory>>);

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Memory> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Memory {
    fn note(&mut self, what: &'static str) {
        let logs = self.logs.iter().map(|log| format!("{} of {}", log.durable, log.batches.len()));
        self.steps.push(format!("{what}, with {} durable", Vec::from_iter(logs).join(", ")));
        *self.counts.entry(what).or_default() += 1;
    }

    /// A start has found these batches in the log at `place`.
    fn on_opened(&mut self, place: usize, found: Vec<Bytes>) {
        let log = &mut self.logs[place];
        let name = LOGS[place];
        let equal = found.iter().zip(&log.batches).take_while(|(found, known)| found == known);
        let equal = equal.count();

        if !self.is_foreign && equal < log.durable {
            self.violation = Some(format!("{name}: the durable batch {equal} is lost or changed"));
        } else if !log.may_grow && equal < found.len() {
            self.violation = Some(format!("{name}: the batch {equal} has come back"));
        }

        log.durable = found.len();
        log.batches = found;
        log.may_grow = self.is_foreign;
        self.is_damaged &= self.is_foreign;
        self.note(if self.is_foreign { "foreign starts" } else { "starts" });
    }
}

pub fn walk_all(seeds: Range<u64>) -> Walks {
    until_violation(seeds, |seed| {
        let shared = Shared::default();
        let outcome = without_panic(|| World::run(seed, |world| walk(world, seed, shared.clone())));

        let Memory { steps, counts, .. } = std::mem::take(&mut *shared.lock());
        Walked { outcome, steps, counts }
    })
}

async fn walk(world: World, seed: u64, shared: Shared) -> Result<(), String> {
    let prng = &mut Prng::stream(seed, Subsystem::Fault, 0, 0);
    let memory = shared.clone();
    let program = move |env| -> Running { Box::pin(owner::run(DynEnv::new(env), memory.clone())) };
    let disk_bytes = if seed.is_multiple_of(5) { LARGE_DISK_BYTES } else { SMALL_DISK_BYTES };
    let hardware = Hardware { drift_ppm: 0, wall_offset_ms: 0, disk_bytes };
    let node = world.add_node("journal", &hardware, Arc::new(program));
    let disk = world.disk(node);

    for life in 0..LIVES_PER_WALK {
        shared.lock().is_foreign = prng.happens(IS_FOREIGN);
        if prng.happens(FAILS_SYNC) {
            disk.arm_later(Fault::FailSync, None, prng.index(40) as u32, prng.fork(life as u64));
        }

        let exits_before = world.exits(node).len();
        world.start(node);
        world.sleep(prng.log_duration(LIFETIME)).await;

        let memory = &mut *shared.lock();
        memory.violation.take().map_or(Ok(()), Err)?;
        if let Some(Err(error)) = world.exits(node).get(exits_before) {
            on_error(error, &disk, memory, prng)?;
        }

        memory.may_have_strays |= memory.is_foreign;
        if !memory.may_have_strays && has_stray(&disk) {
            return Err("a replay has found batches that fit no log".to_owned());
        }

        let how = draw_kill(prng);
        world.kill(node, how);
        memory.steps.push(format!("kill: {how:?}"));

        if prng.happens(DAMAGES_JOURNAL) && damage_journal(&disk, prng).is_some() {
            memory.is_damaged = true;
            memory.may_have_strays = true;
            memory.note("damaged journals");
        }
    }
    Ok(())
}

fn has_stray(disk: &NodeDisk) -> bool {
    let files = disk.with_volume(|volume| files_below(volume, Path::new(DIRECTORY)));
    files.iter().any(|path| path.to_string_lossy().contains("-stray"))
}

/// An error needs a cause. After a refusal the operator accepts the loss.
fn on_error(
    error: &str,
    disk: &NodeDisk,
    memory: &mut Memory,
    prng: &mut Prng,
) -> Result<(), String> {
    if memory.is_damaged && error.contains(MARKER) {
        disk.damage(&Path::new(DIRECTORY).join(MARKER), FileDamage::Missing, prng);
        for log in &mut memory.logs {
            log.durable = 0;
            log.may_grow = true;
        }
        memory.note("refusals");
    } else if disk.reasons().is_empty() {
        return Err(error.to_owned());
    } else {
        memory.note("errors of the disk");
    }
    Ok(())
}

/// Removes a file, or corrupts a frame that is not the last one. `None` if nothing was damaged.
fn damage_journal(disk: &NodeDisk, prng: &mut Prng) -> Option<()> {
    let generation_in = |path: &PathBuf| generation_of(path.file_name()?.to_str()?);
    let mut files = disk.with_volume(|volume| files_below(volume, Path::new(DIRECTORY)));
    files.iter().find(|path| path.ends_with(MARKER))?;
    files.retain(|path| generation_in(path).is_some());

    let path = files.get(prng.index(2))?;
    if prng.happens(0.3) {
        return disk.damage(path, FileDamage::Missing, prng).map(drop);
    }

    let bytes = disk.with_volume(|volume| Some(volume.durable(path)?.to_vec()))?;
    let first = bytes.get(BLOCK_BYTES..)?;
    let rest = first.get(UncheckedFrame::parse(first)?.padded_bytes()..)?;
    let second = UncheckedFrame::parse(rest)?;
    second.entries(rest).filter(|_| Some(second.header.generation) == generation_in(path))?;

    disk.flip_bit(path, (BLOCK_BYTES + prng.index(HEADER_BYTES + 20)) as u64, prng.index(8) as u8);
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_walks_meet_every_fault_and_lose_nothing_silently() {
        let walks = walk_all(1..41);

        assert!(walks.violation.is_none(), "{:?}", walks.violation);
        for step in ["truncations", "foreign starts", "refusals", "errors of the disk", "stops"] {
            assert!(walks.counts_max.contains_key(step), "no {step}");
        }
    }
}
