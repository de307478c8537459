//! A disk that keeps only what it promised: see the contract in `src/base/env/disk.rs`.
//!
//! `volume` is the file system as data; here it meets time, processes and faults. Broken on
//! purpose: syncs take time and cover only what was written before, reads of cold files wait,
//! short reads where they are allowed, any call may fail or stall. A process that was killed finds
//! its handles dead: what it left behind cannot reach the disk of its successor.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ottla_base::env::disk::{Disk, Entry, Open, Space};
use serde::{Deserialize, Serialize};

use self::bulk::BulkWork;
use self::damage::FileKind;
use self::device::StalledCalls;
use self::faults::{FailureReason, Fault, Faults, eio};
use self::file::{Handle, SimFile};
use self::lock::SimLock;
use self::power_loss::SurvivingWrites;
use self::removals::{Call, RemovalObserver};
use self::volume::Volume;
use crate::clock::NodeClock;
use crate::prng::Prng;
use crate::scheduler::Scheduler;
use crate::trace::{Trace, TraceEvent};
use crate::triggers::{Triggers, Window};

mod answers;
pub mod bulk;
pub mod damage;
pub mod device;
pub mod faults;
pub mod file;
pub mod image;
pub mod lock;
pub mod power_loss;
pub mod removals;
mod sizes;
mod steps;
pub mod tree;
pub mod volume;

#[cfg(test)]
mod tests;

/// One node's disk hardware with its kernel. It outlives processes.
#[derive(Clone)]
pub struct NodeDisk {
    name: Arc<str>,
    scheduler: Scheduler,
    trace: Arc<Trace>,
    clock: NodeClock,
    triggers: Triggers,
    state: Arc<Mutex<State>>,
}

/// The extensions of files that are written under one name, and count under another.
const TEMPORARY: [&str; 3] = ["tmp", "part", "cleaned"];

struct State {
    volume: Volume,
    /// The process that may use the disk; handles of another are dead.
    incarnation: Option<u64>,
    last_incarnation: u64,
    prng: Prng,
    latency: DiskLatency,
    device: device::Device,
    sickness: Option<device::Sickness>,
    /// Of the writes of the task that is running.
    write_time: Duration,
    stalled_until: Duration,
    /// A call that met a stall waits to its end, also if the disk is healed before.
    calls_held_until: Duration,
    /// The end of the latest read that has taken time because of its size.
    long_reads_until: Duration,
    segments_stalled_at: Duration,
    segments_stalled_until: Duration,
    stalled_calls: StalledCalls,
    stalled_below: PathBuf,
    /// It is slow, or was until then.
    slow_until: Duration,
    power_losses: u64,
    /// The disks that its node has had before.
    replacements: u64,
    faults: Faults,
    steps: steps::Steps,
    /// A sync of everything reports a failure that happened while it ran.
    failed_syncs: u64,
    /// The first file that was renamed with unsynced writes, or written in place although it must be replaced.
    unsafe_replacement: Option<PathBuf>,
    removal_observer: Option<RemovalObserver>,
}

/// How fast the disk answers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DiskLatency {
    pub sync_micros: Range<u64>,
    pub read_micros: Range<u64>,
    /// 1 is healthy.
    pub slowness: u32,
}

impl Default for DiskLatency {
    fn default() -> DiskLatency {
        DiskLatency { sync_micros: 100..3000, read_micros: 20..500, slowness: 1 }
    }
}

impl NodeDisk {
    pub fn new(
        name: &str,
        scheduler: Scheduler,
        trace: Arc<Trace>,
        clock: NodeClock,
        capacity_bytes: u64,
        prng: Prng,
    ) -> NodeDisk {
        let state = State {
            volume: Volume::new(capacity_bytes),
            incarnation: None,
            last_incarnation: 0,
            prng,
            latency: DiskLatency::default(),
            device: Default::default(),
            sickness: None,
            write_time: Duration::ZERO,
            stalled_until: Duration::ZERO,
            calls_held_until: Duration::ZERO,
            long_reads_until: Duration::ZERO,
            segments_stalled_at: Duration::ZERO,
            segments_stalled_until: Duration::ZERO,
            stalled_calls: StalledCalls::All,
            stalled_below: PathBuf::new(),
            slow_until: Duration::ZERO,
            power_losses: 0,
            replacements: 0,
            faults: Faults::default(),
            steps: Default::default(),
            failed_syncs: 0,
            unsafe_replacement: None,
            removal_observer: None,
        };
        let state = Arc::new(Mutex::new(state));
        let triggers = Triggers::default();
        NodeDisk { name: name.into(), scheduler, trace, clock, triggers, state }
    }

    /// A process starts. Incarnations count from 1.
    pub fn boot(&self, incarnation: u64) -> SimDisk {
        let mut state = self.state();
        assert!(state.last_incarnation < incarnation, "an incarnation is never used twice");
        state.last_incarnation = incarnation;
        state.incarnation = Some(incarnation);
        state.calls_held_until = Duration::ZERO;
        state.faults.boot();
        drop(state);
        SimDisk { node: self.clone(), incarnation, bulk: BulkWork::new(self.scheduler.clone()) }
    }

    pub fn process_crash(&self) {
        let mut state = self.state();
        state.incarnation = None;
        state.volume.process_crash();
    }

    pub fn power_loss(&self, surviving: SurvivingWrites, prng: &mut Prng) {
        let mut state = self.state();
        state.power_losses += 1;
        state.incarnation = None;
        state.volume.power_loss(surviving, prng);
    }

    /// The disk was replaced by an empty one. The node must be down.
    pub fn wipe(&self) {
        let mut state = self.state();
        assert!(state.incarnation.is_none(), "a disk is not pulled from under a process");
        state.volume.wipe();
        state.replacements += 1;
    }

    /// The disk was replaced by a copy. The node must be down.
    pub fn restore(&self, volume: Volume) {
        let mut state = self.state();
        assert!(state.incarnation.is_none(), "a disk is not pulled from under a process");
        state.volume = volume;
    }

    /// Whether the node has had another disk before.
    pub fn is_replaced(&self) -> bool {
        self.replacements() > 0
    }

    pub fn replacements(&self) -> u64 {
        self.state().replacements
    }

    /// Strikes the next call that it fits, of a file in the directory `below`. `chance` decides
    /// what is left to decide then.
    pub fn arm(&self, fault: Fault, below: Option<&Path>, prng: Prng) {
        self.arm_later(fault, below, 0, prng);
    }

    /// The same after so many calls that fit.
    pub fn arm_later(&self, fault: Fault, below: Option<&Path>, calls_before: u32, prng: Prng) {
        self.state().faults.arm(fault, below.map(Path::to_owned), calls_before, prng);
    }

    /// Nothing is armed, short or slow any more; what was damaged stays so.
    pub fn heal(&self, latency: DiskLatency, capacity_bytes: u64) {
        let mut state = self.state();
        state.faults.heal();
        state.sickness = None;
        state.stalled_until = Duration::ZERO;
        state.segments_stalled_until = Duration::ZERO;
        state.slow_until = self.scheduler.now();
        state.latency = latency;
        state.volume.set_capacity(capacity_bytes);
        state.volume.limit_files(None);
    }

    /// Why the process that runs, or ran last, may have stopped.
    pub fn reasons(&self) -> BTreeSet<FailureReason> {
        self.state().faults.reasons().clone()
    }

    /// Files and directories that the process that runs was told it could not sync.
    pub fn failed_syncs(&self) -> BTreeSet<PathBuf> {
        self.state().faults.failed_syncs().clone()
    }

    /// Whether a sync of the process that runs has failed, of one file or of all.
    pub fn has_failed_sync(&self) -> bool {
        !self.state().faults.failed_syncs().is_empty()
    }

    pub fn unsafe_replacement(&self) -> Option<PathBuf> {
        self.state().unsafe_replacement.clone()
    }

    /// Where faults wait for a moment of this disk.
    pub fn triggers(&self) -> &Triggers {
        &self.triggers
    }

    /// From now on chance is drawn from this: what came before has no influence.
    pub fn set_prng(&self, prng: Prng) {
        self.state().prng = prng;
    }

    /// Calls that wait for the device wait until then.
    pub fn stall(&self, wait: Duration) {
        self.state().stalled_until = self.scheduler.now() + wait;
    }

    pub fn set_latency(&self, latency: DiskLatency) {
        let is_slow = latency.slowness > 1;
        let mut state = self.state();
        state.slow_until = if is_slow { Duration::MAX } else { self.scheduler.now() };
        state.latency = latency;
    }

    /// When it was neither stalled nor slow any more; in the future while it is.
    pub fn healthy_since(&self) -> Duration {
        let state = self.state();
        let stalled_until = state.stalled_until.max(state.segments_stalled_until);
        stalled_until.max(state.calls_held_until).max(state.slow_until)
    }

    /// When the latest read of a large file has ended; in the future while one is under way.
    pub fn long_reads_until(&self) -> Duration {
        self.state().long_reads_until
    }

    /// There is room for so many bytes and any number of files.
    pub fn set_capacity(&self, bytes: u64) {
        let mut state = self.state();
        state.volume.set_capacity(bytes);
        state.volume.limit_files(None);
    }

    /// No more than so many bytes can be stored beside those that are, and no more than so many
    /// files be made.
    pub fn limit_space(&self, spare_bytes: u64, spare_files: Option<usize>) {
        let mut state = self.state();
        let used = state.volume.used_bytes();
        state.volume.set_capacity(used + spare_bytes);
        state.volume.limit_files(spare_files);
    }

    /// No more than so many files can be opened beside those that are.
    pub fn limit_files(&self, spare: Option<u32>) {
        let mut state = self.state();
        let open = state.volume.open_files() as u32;
        state.faults.limit_files(spare.map(|spare| open + spare));
    }

    /// Everything that was written is on the disk now.
    pub fn sync_everything(&self) {
        let volume = &mut self.state().volume;
        let upto = volume.begin_sync();
        volume.finish_sync_all(upto);
    }

    /// Flips a drawn bit of what is durable of the file at `path`, for good. Says which byte it was
    /// in; `None` when there is nothing to flip.
    pub fn rot(&self, path: &Path, prng: &mut Prng) -> Option<u64> {
        let mut state = self.state();
        let volume = &mut state.volume;
        let len = volume.durable(path)?.len();
        let ino = volume.find(path).filter(|_| len > 0)?;
        let at = prng.between(0..len);
        volume.flip_bit(ino, at, prng.between(0..8) as u8);
        Some(at)
    }

    /// Flips this bit of the file at `path`, for good.
    pub fn flip_bit(&self, path: &Path, at: u64, bit: u8) {
        let volume = &mut self.state().volume;
        let ino = volume.find(path).expect("the file is there");
        volume.flip_bit(ino, at, bit);
    }

    /// Breaks a promise: the second half of the file at `path` is gone, synced or not.
    pub fn lose_second_half(&self, path: &Path) {
        let mut state = self.state();
        if let Some(ino) = state.volume.find(path) {
            state.volume.lose_second_half(ino);
        }
    }

    /// The file at `path` is gone, as if somebody had removed it.
    pub fn remove_file(&self, path: &Path) {
        // It may have gone by itself.
        let _ = self.state().volume.remove(path);
    }

    /// The same for a directory, with all that is in it.
    pub fn remove_dir(&self, path: &Path) {
        let _ = self.state().volume.remove_dir_all(path);
    }

    pub fn put_empty_file(&self, path: &Path) {
        self.state().volume.put(path, "");
    }

    /// How often what was not synced may have been lost: with the power, or because a process was
    /// told of an error and gave it up.
    pub fn losses(&self) -> u64 {
        let state = self.state();
        state.power_losses + state.faults.errors_reported()
    }

    /// What checkers may know: the volume as it is now.
    pub fn with_volume<R>(&self, look: impl FnOnce(&Volume) -> R) -> R {
        look(&self.state().volume)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // Handles are dropped while a failed run unwinds.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn record(&self, what: impl Into<TraceEvent>) {
        self.trace.record(self.scheduler.now(), &self.name, what);
    }
}

/// The disk as one process sees it.
#[derive(Clone)]
pub struct SimDisk {
    node: NodeDisk,
    incarnation: u64,
    bulk: Arc<BulkWork>,
}

impl SimDisk {
    /// Fails when this process was killed: nothing of it may reach the disk any more.
    fn state_if_alive(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = self.node.state();
        if state.incarnation == Some(self.incarnation) {
            Ok(state)
        } else {
            Err(io::Error::other("the process that opened this was killed"))
        }
    }

    async fn wait_for_device(&self, micros: fn(&DiskLatency) -> &Range<u64>) -> io::Result<()> {
        let wait = self.state_if_alive()?.device_wait(self.node.scheduler.now(), micros);
        self.node.scheduler.sleep(wait).await;
        Ok(())
    }

    /// Of `dir`, or of a file in it.
    fn begin_sync(&self, dir: &Path) -> io::Result<u64> {
        let upto = self.state_if_alive()?.volume.begin_sync();
        self.node.triggers.fire(Window::Syncing);
        if self.node.triggers.is_awaited(Window::RareStep) {
            let is_chosen = {
                let State { steps, prng, .. } = &mut *self.node.state();
                steps.on_sync(dir, prng)
            };
            if is_chosen {
                self.node.triggers.fire(Window::RareStep);
            }
        }
        Ok(upto)
    }

    fn add_to_step(&self, call: &'static str, path: &Path) {
        if self.node.triggers.is_awaited(Window::RareStep) {
            self.node.state().steps.on_call(call, path);
        }
    }

    /// Names change.
    fn names_changed(&self, path: &Path) {
        let is_whole = path.extension().is_some_and(|kind| kind == "tmp" || kind == "part");
        let window = if is_whole { Window::Replacing } else { Window::Renaming };
        self.node.triggers.fire(window);
    }
}

impl Disk for SimDisk {
    type File = SimFile;
    type Lock = SimLock;

    fn open(&self, path: &Path, how: Open) -> io::Result<SimFile> {
        let mut state = self.state_if_alive()?;
        let State { volume, faults, .. } = &mut *state;
        self.fail_if_armed(faults, Fault::FailOpen, path)?;
        if faults.take(Fault::NoSpace, path).is_some() {
            faults.on_disk_full();
            return Err(self.failed("open", path, ErrorKind::StorageFull.into()));
        }
        let has_room = faults.check_open_files(|| volume.open_files());
        has_room.map_err(|error| self.failed("open", path, error))?;
        let is_new = !matches!(how, Open::Existing) && !volume.exists(path);
        let ino = volume.open(path, how, self.node.clock.wall_ms()).inspect_err(|error| {
            if error.kind() == ErrorKind::StorageFull {
                faults.on_disk_full();
                self.failed("open", path, error.kind().into());
            }
        })?;
        drop(state);
        self.node.record(TraceEvent::Open { path: text(path).into(), is_new });
        if is_new {
            self.add_to_step("create", path);
            self.names_changed(path);
        }
        let (disk, path) = (self.clone(), path.to_owned());
        Ok(SimFile { handle: Arc::new(Handle { disk, ino, path }) })
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.node.record(format!("mkdir {}", path.display()));
        self.state_if_alive()?.volume.create_dir_all(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.node.record(["rename ", text(from), " to ", text(to)].concat());
        self.fail_if_armed(&mut self.state_if_alive()?.faults, Fault::FailRename, from)?;
        let mut removals = self.node.before_removal(&Call::Rename { to: to.to_owned() }, from);
        removals.extend(self.node.before_removal(&Call::Overwrite, to));
        let mut state = self.state_if_alive()?;
        state.volume.rename(from, to)?;
        let is_temporary =
            from.extension().is_some_and(|it| TEMPORARY.iter().any(|end| it == *end));
        if is_temporary && state.volume.has_unsynced_writes(to) {
            state.unsafe_replacement.get_or_insert_with(|| from.to_owned());
        }
        drop(state);
        self.node.after_removal(&removals);
        self.add_to_step("rename to", to);
        self.names_changed(from);
        if to.extension().is_some_and(|kind| kind == "swap") {
            self.node.triggers.fire(Window::Swapping);
        }
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.node.record(["remove ", text(path)].concat());
        self.fail_if_armed(&mut self.state_if_alive()?.faults, Fault::FailRemove, path)?;
        let removals = self.node.before_removal(&Call::Remove, path);
        self.state_if_alive()?.volume.remove(path)?;
        if let Some(root) = path.parent()
            && FileKind::of(path) == Some(FileKind::Journal)
        {
            self.state_if_alive()?.faults.on_journal_removed(root);
        }
        self.node.after_removal(&removals);
        self.add_to_step("remove", path);
        self.names_changed(path);
        Ok(())
    }

    async fn remove_large(&self, path: &Path) -> io::Result<()> {
        self.remove_in_turn(path).await
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.node.record(format!("remove all {}", path.display()));
        self.fail_if_armed(&mut self.state_if_alive()?.faults, Fault::FailRemove, path)?;
        let removals = self.node.before_removal(&Call::Remove, path);
        self.state_if_alive()?.volume.remove_dir_all(path)?;
        self.node.after_removal(&removals);
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<Entry>> {
        self.state_if_alive()?.volume.list(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        Ok(self.state_if_alive()?.volume.exists(path))
    }

    fn modified_ms(&self, path: &Path) -> io::Result<i64> {
        self.state_if_alive()?.volume.modified_ms(path)
    }

    fn space(&self, _dir: &Path) -> io::Result<Space> {
        let mut state = self.state_if_alive()?;
        if state.answers_rarely() {
            return Err(ErrorKind::Unsupported.into());
        }

        let (total_bytes, usable_bytes) = state.volume.space();
        Ok(Space { total_bytes, usable_bytes, usable_files: state.volume.usable_files() })
    }

    fn foreign_dirs(&self, _dir: &Path) -> io::Result<Vec<PathBuf>> {
        Ok(self.state_if_alive()?.volume.mounts.clone())
    }

    fn lock(&self, path: &Path) -> io::Result<SimLock> {
        let file = self.open(path, Open::OrCreate)?;
        self.state_if_alive()?.volume.lock(file.handle.ino)?;
        self.node.record(format!("lock {}", path.display()));
        Ok(SimLock { file })
    }

    async fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let ino = self.state_if_alive()?.volume.dir(dir)?;
        let upto = self.begin_sync(dir)?;
        self.wait_for_sync(dir).await?;
        let mut state = self.state_if_alive()?;
        self.fail_if_armed(&mut state.faults, Fault::FailSyncDir, dir)?;
        state.volume.finish_sync_dir(ino, upto);
        drop(state);
        self.node.record(["sync dir ", text(dir)].concat());
        Ok(())
    }

    fn has_syncfs(&self, _dir: &Path) -> bool {
        !self.node.state().device.lacks_syncfs
    }

    async fn sync_all(&self, dir: &Path) -> io::Result<()> {
        self.state_if_alive()?.volume.dir(dir)?;
        let (upto, failures) = (self.begin_sync(dir)?, self.state_if_alive()?.failed_syncs);
        self.wait_for_sync(dir).await?;
        let mut state = self.state_if_alive()?;
        let State { volume, faults, device, failed_syncs, .. } = &mut *state;
        let struck = faults.take(Fault::FailSync, dir);
        if struck.is_some() || failures != *failed_syncs {
            faults.sync_failed(dir);
            if let Some(mut prng) = struck {
                volume.fail_sync_all(dir, upto, &mut prng);
                *failed_syncs += 1;
            }
            drop(state);
            return Err(self.failed("sync all", dir, eio()));
        }
        self.fail_if_armed(faults, Fault::FailSyncDir, dir)?;
        match device.lacks_syncfs {
            true => volume.finish_sync_below(dir, upto),
            false => volume.finish_sync_all(upto),
        }
        drop(state);
        self.node.record(format!("sync all {}", dir.display()));
        Ok(())
    }
}

fn text(path: &Path) -> &str {
    path.to_str().expect("the names of simulated files are text")
}

/// Where a test or a nemesis looks for files of one kind.
pub fn files_below(volume: &Volume, dir: &Path) -> Vec<PathBuf> {
    let mut found = vec![];
    for entry in volume.list(dir).unwrap_or_default() {
        let path = dir.join(&entry.name);
        if entry.is_dir { found.extend(files_below(volume, &path)) } else { found.push(path) }
    }
    found
}
