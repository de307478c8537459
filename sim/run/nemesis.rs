//! Carries out a plan's faults, and in the end takes them all back.
//!
//! A fault strikes at its time, or at the first sensitive moment after it; what destroys a copy
//! asks the budget before. Nothing here is left to chance but what a fault draws from its own
//! stream.
//!
//! A fault in a plan has an `id`, and its random values come from a stream with this name. So if
//! some faults are removed from a plan, the others do not change. A fault with a `trigger` waits
//! until the broker is in a certain state (unsynced bytes, a sync, a recovery, a rename, the
//! replacement of a small file or of compacted segments), or for a milestone. It is dropped if that
//! never happens.
//!
//! Four in ten plans with random faults have late tasks, and four in ten have echoes. Neither fault
//! knows of any feature, so new code meets both.
//!
//! - `late_tasks`: On each node, three in ten kinds of tasks wait for up to 200 ms before one poll
//!   in twenty (`world/lateness.rs`). The rules about times count from the end of the last delay.
//! - `echo`: A node gets a request again on a new connection, up to 10 s later, also after a
//!   restart of either side. The requests of clients and of other nodes are echoed, and those of
//!   rare APIs most often.
//!
//! An echo does not log in, so a listener with logins closes its connection.
//!
//! Two more faults copy requests, in many plans that have the clients for them. The response to
//! such a copy must have an error for the whole request, or for each of its items. If the copy has
//! an effect all the same, the checkers of the original's client notice that.
//!
//! - `stale_clients`: A member or a transactional producer goes on with an earlier epoch, as soon
//!   as its coordinator has shown that it stored a later one. `run/nemesis/stale.rs` says for each
//!   API which epochs are fenced.
//! - `one_right_less`: A request of any client or node also comes from a user who lacks one of the
//!   rights in its row of `src/broker/api/table.rs`. The fault needs a plan with logins.
//!   `run/nemesis/rights.rs` lists the exceptions, such as requests within a fetch session.
//!
//! The test in `run/nemesis/tests.rs` runs the faults of a cluster against a number that a majority
//! keeps on its disks, as the smallest thing that needs a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ottla_base::types::Offset;
use ottla_base::types::cold::ColdCollect;
use ottla_sim_check::budget::{Budget, Copies, Partition};
use ottla_sim_check::damage::recovery_point;
use ottla_sim_check::state::image::{segment_path, segments};
use ottla_sim_check::state::{StateChecker, log_dir};
use ottla_sim_plan::fault::{Class, Damage, Fault, PlannedFault, Roles};
use ottla_sim_plan::{DATA_DIR, Plan, SECOND_DIR};
use ottla_sim_world::disk::device::StalledCalls;
use ottla_sim_world::disk::faults::Fault as DiskFault;
use ottla_sim_world::disk::power_loss::SurvivingWrites;
use ottla_sim_world::disk::volume::Volume;
use ottla_sim_world::disk::{NodeDisk, files_below};
use ottla_sim_world::net::link::LinkFault;
use ottla_sim_world::prng::{Prng, Subsystem};
use ottla_sim_world::triggers::Window;
use ottla_sim_world::world::{Kill, World};

use self::copies::{CopyKind, Copying};
use crate::operator::{Operator, Restart};

mod addresses;
pub mod copies;
pub mod echo;
mod files;
mod rights;
mod rollback;
mod stale;

const METADATA_LOG: &str = "__cluster_metadata-0";
const METADATA_OFFSET: &str = "metadata-offset-checkpoint";

/// How often a flipped bit is in a log file, not in an index or another derived file.
const DAMAGES_RECORDS: f64 = 0.6;

#[derive(Clone)]
pub struct Nemesis {
    world: World,
    plan: Arc<Plan>,
    operator: Arc<Operator>,
    budget: Budget,
    checker: Arc<StateChecker>,
    progress: Arc<Mutex<Progress>>,
}

#[derive(Default)]
struct Progress {
    /// How often each class struck: a run whose faults never came tested nothing.
    struck: BTreeMap<Class, u64>,
    /// Faults whose moment never came, or that found nothing to destroy.
    missed: u64,
    /// Everything is healed: nothing strikes any more.
    healed: bool,
    /// The nodes that had the roles.
    numberings: BTreeMap<Roles, Vec<usize>>,
    /// By kind and node.
    copying: BTreeMap<(CopyKind, usize), Copying>,
    past_requests: stale::PastRequests,
    /// How many forbidden copies were refused. A large batch fails if none of a kind got a response.
    refusals: BTreeMap<String, u64>,
}

impl Nemesis {
    pub fn new(
        world: World,
        plan: Arc<Plan>,
        operator: Arc<Operator>,
        budget: Budget,
        checker: Arc<StateChecker>,
    ) -> Nemesis {
        Nemesis { world, plan, operator, budget, checker, progress: Arc::default() }
    }

    /// Returns when the plan's time is over, or that of a lasting fault has come. Nothing is healed then.
    pub async fn run(&self) {
        let begun = self.world.scheduler.now();
        for change in self.plan.voter_changes.iter().filter(|change| change.loses_disk) {
            let (nemesis, node) = (self.clone(), change.node);
            self.run_after(change.at_ms, move |_| nemesis.replace_disk(node));
        }
        for planned in &self.plan.faults {
            self.world.scheduler.sleep_until(begun + Duration::from_millis(planned.at_ms)).await;
            if matches!(planned.fault, Fault::Lasting { .. }) {
                return;
            }
            let planned = self.with_nodes(planned);
            let Some(trigger) = planned.trigger else {
                self.strike(&planned);
                continue;
            };
            let disk = self.world.disk(match (trigger.window, &planned.fault) {
                (Window::Change | Window::Retry, Fault::Reset { host, .. }) => *host,
                // Other faults of the network wait for a milestone, and all nodes hear of those.
                (_, fault) => fault.node().unwrap_or(0),
            });
            let (nemesis, scheduler) = (self.clone(), self.world.scheduler.clone());
            disk.triggers().on_next(trigger.window, move || {
                scheduler.run_after(trigger.delay(), move || nemesis.strike(&planned));
            });
        }
        self.world.scheduler.sleep_until(begun + Duration::from_millis(self.plan.lasts_ms)).await;
    }

    /// The fault with the nodes that have its roles.
    fn with_nodes(&self, planned: &PlannedFault) -> PlannedFault {
        let mut planned = planned.clone();
        if let Some(roles) = planned.roles {
            let by_role = || self.checker.nodes_by_role(&self.plan, roles.of);
            let numberings = &mut self.progress.lock().unwrap().numberings;
            planned.fault.renumber(numberings.entry(roles).or_insert_with(by_role));
        }
        planned
    }

    /// Counts a lasting fault, which the caller carries out. Returns its node.
    pub fn on_lasting(&self, planned: &PlannedFault) -> usize {
        let PlannedFault { id, fault, .. } = self.with_nodes(planned);
        *self.progress.lock().unwrap().struck.entry(fault.class()).or_default() += 1;
        self.world.record("nemesis", format!("#{id} {fault:?}"));
        fault.node().expect("it strikes a node")
    }

    pub fn struck(&self) -> BTreeMap<Class, u64> {
        self.progress.lock().unwrap().struck.clone()
    }

    pub fn refusals(&self) -> BTreeMap<String, u64> {
        self.progress.lock().unwrap().refusals.clone()
    }

    pub fn missed(&self) -> u64 {
        self.progress.lock().unwrap().missed
    }

    /// The faults of the plan, with the nodes that their roles stood for.
    pub fn faults(&self) -> Vec<PlannedFault> {
        let (numberings, mut faults) =
            (&self.progress.lock().unwrap().numberings, self.plan.faults.clone());
        for planned in &mut faults {
            if let Some(nodes) = planned.roles.and_then(|roles| numberings.get(&roles)) {
                planned.fault.renumber(nodes);
            }
        }
        faults
    }

    fn strike(&self, planned: &PlannedFault) {
        let mut progress = self.progress.lock().unwrap();
        if progress.healed {
            return;
        }
        *progress.struck.entry(planned.fault.class()).or_default() += 1;
        drop(progress);
        self.world.record("nemesis", format!("#{} {:?}", planned.id, planned.fault));
        self.strike_process(planned);
        self.strike_disk(planned);
        self.strike_network(planned);
        self.strike_address(planned);
    }

    fn strike_process(&self, planned: &PlannedFault) {
        let world = &self.world;
        match planned.fault {
            Fault::Kill { node, how, down_ms } => {
                world.kill_with(node, how, planned.id, planned.prng(self.plan.seed));
                self.run_after(down_ms, move |world| world.start(node));
            }
            Fault::Stop { node, patience_ms, down_ms, power } => {
                let fate = planned.prng(self.plan.seed);
                let restart = Restart { down_ms, power, fault_id: planned.id, prng: fate };
                self.operator.stop(world, node, patience_ms, restart);
            }
            Fault::Pause { node, ms } => {
                world.pause(node);
                self.run_after(ms, move |world| world.resume(node));
            }
            Fault::LateTasks { node, ms } => {
                let until = world.now() + Duration::from_millis(ms);
                world.lateness(node).begin(until, planned.prng(self.plan.seed));
            }
            Fault::WallJump { node, by_ms } => world.clock(node).jump_wall(by_ms),
            Fault::Leap { ms } => world.scheduler.leap(ms),
            Fault::Drift { node, ppm } => world.clock(node).set_drift(ppm),
            _ => {}
        }
    }

    fn strike_disk(&self, planned: &PlannedFault) {
        let world = &self.world;
        match planned.fault {
            Fault::DiskStall { node, ms } => world.disk(node).stall(Duration::from_millis(ms)),
            Fault::SegmentsStall { node, ms, calls } => {
                // The metadata log could wait behind a flush of the first directory.
                let below = if calls == StalledCalls::Syncs { SECOND_DIR } else { "/" };
                world.disk(node).stall_segments(calls, Path::new(below), Duration::from_millis(ms))
            }
            Fault::ThreadsStall { node, ms } => {
                world.stall_threads(node, Duration::from_millis(ms))
            }
            Fault::DiskSlow { node, slowness, ms } => {
                let usual = self.plan.nodes[node].latency.clone();
                let mut slow = usual.clone();
                slow.slowness = slowness;
                world.disk(node).set_latency(slow);
                self.run_after(ms, move |world| world.disk(node).set_latency(usual));
            }
            Fault::DiskError { node, error, calls_before, repair } => {
                self.operator.on_fault(node, repair, planned);
                world.disk(node).arm_later(error, None, calls_before, planned.prng(self.plan.seed));
            }
            Fault::DiskFull { node, spare_bytes, spare_files, ms, repair } => {
                self.operator.on_fault(node, repair, planned);
                world.disk(node).limit_space(spare_bytes, spare_files);
                let capacity = self.plan.nodes[node].hardware.disk_bytes;
                self.run_after(ms, move |world| world.disk(node).set_capacity(capacity));
            }
            Fault::FewFiles { node, spare, ms, repair } => {
                self.operator.on_fault(node, repair, planned);
                world.disk(node).limit_files(Some(spare));
                self.run_after(ms, move |world| world.disk(node).limit_files(None));
            }
            Fault::DamageReplica { node, down_ms } => {
                world.kill_with(node, Kill::Process, planned.id, planned.prng(self.plan.seed));
                self.damage_replica(node);
                self.run_after(down_ms, move |world| world.start(node));
            }
            Fault::FlipBatch { node } => {
                let prng = &mut planned.prng(self.plan.seed);
                let flipped = self.checker.flip_batch(world, &self.plan, node, prng);
                world
                    .record("nemesis", flipped.unwrap_or(format!("#{} finds nothing", planned.id)));
            }
            Fault::RollBack { node, how, after_ms, down_ms } => {
                self.roll_back(planned, (node, how), (after_ms, down_ms));
            }
            Fault::DamageFile { node, kind, damage } => {
                self.damage_file(planned, node, kind, damage)
            }
            Fault::LoseDisk { node, down_ms } => self.lose_disk(planned, node, down_ms),
            Fault::ReplaceDisk { node } => replace_unneeded_disk(world, &self.checker, node),
            Fault::Damage { node, damage, repair } => {
                self.operator.on_fault(node, repair, planned);
                if !self.strike_data(planned, node, damage) {
                    world.record("nemesis", format!("#{} finds nothing", planned.id));
                }
            }
            _ => {}
        }
    }

    fn strike_network(&self, planned: &PlannedFault) {
        let (network, id) = (&self.world.network, planned.id);
        let mut prng = planned.prng(self.plan.seed);
        let trouble = |from, to, trouble, ms| {
            network.with_links(|links| links.add_fault(id, from, to, trouble));
            self.run_after(ms, move |world| {
                world.network.with_links(|links| links.remove_fault(id))
            });
        };
        match planned.fault {
            Fault::Reset { host, percent } => {
                network.reset_connections(host, f64::from(percent) / 100.0, &mut prng);
            }
            Fault::Hold { host, ms } => {
                network.delay_one(host, Duration::from_millis(ms), &mut prng);
            }
            Fault::Sever { host, after_bytes } => {
                network.cut_one(host, after_bytes as usize, &mut prng);
            }
            Fault::Echo { node, ms } => self.begin_copies(CopyKind::Echo, node, ms, prng),
            Fault::StaleClients { node, ms } => self.begin_copies(CopyKind::Stale, node, ms, prng),
            Fault::OneRightLess { node, ms } => self.begin_copies(CopyKind::Denied, node, ms, prng),
            Fault::Forget { host } => network.forget_one(host, &mut prng),
            Fault::Cut { from, to, port, ms } => trouble(from, to, LinkFault::Cut { port }, ms),
            Fault::ConnectsHang { from, to, ms } => trouble(from, to, LinkFault::ConnectsHang, ms),
            Fault::SlowLink { from, to, latency_ms, bytes_per_second, ms } => {
                let latency = Duration::from_millis(latency_ms);
                trouble(from, to, LinkFault::Slow { latency, bytes_per_second }, ms);
            }
            _ => {}
        }
    }

    /// Destroys what was durable, with a permit. False when there is nothing to destroy.
    fn strike_data(&self, planned: &PlannedFault, node: usize, damage: Damage) -> bool {
        let (world, mut prng) = (&self.world, planned.prng(self.plan.seed));
        let disk = world.disk(node);
        let copies = self.checker.copies(node);
        let drawn = |prng: &mut Prng| {
            let copy = copies.get(prng.index(copies.len().max(1)))?;
            self.budget.permit_partition(node, copy).then(|| dir_of(&disk, &copy.0))
        };
        let all = |prng: &mut Prng, dir: PathBuf| {
            let mut files = disk.with_volume(|volume| files_below(volume, &dir));
            let is_log = |path: &PathBuf| path.extension().is_some_and(|kind| kind == "log");
            if prng.happens(DAMAGES_RECORDS) {
                files.retain(is_log);
            }
            let path = files.get(prng.index(files.len().max(1)))?;
            disk.rot(path, prng).map(|at| (path.clone(), at))
        };
        let rot = |prng: &mut Prng, dir| match all(prng, dir) {
            Some((path, at)) => {
                world.record("nemesis", format!("rot in {} at {at}", path.display()));
                true
            }
            None => false,
        };
        match damage {
            Damage::LoseSegment => self.lose_segment(node, &copies, &mut prng),
            Damage::Rot => drawn(&mut prng).is_some_and(|dir| rot(&mut prng, dir)),
            Damage::Flip | Damage::LoseWrite => {
                let Some(dir) = drawn(&mut prng) else { return false };
                let lost = damage == Damage::LoseWrite;
                let fault = if lost { DiskFault::LoseWrite } else { DiskFault::FlipRead };
                disk.arm(fault, Some(&dir), prng);
                true
            }
            Damage::RotMetadata | Damage::CutMetadata => {
                // After a power loss the broker may remember an end offset that is a second old. So
                // the process is only killed.
                let is_known =
                    disk.with_volume(remembered_metadata) >= self.checker.published(node);
                if !world.is_running(node) || !is_known || !self.budget.permit_metadata(node) {
                    return false;
                }
                self.operator.on_data_lost(node);
                world.kill_with(node, Kill::Process, planned.id, prng.fork(1));
                disk.sync_everything();
                let metadata = Path::new(DATA_DIR).join(METADATA_LOG);
                let mut segments = disk.with_volume(|volume| files_below(volume, &metadata));
                segments.retain(|path| path.extension().is_some_and(|kind| kind == "log"));
                if let Some(newest) = segments.last() {
                    match damage {
                        Damage::CutMetadata => disk.lose_second_half(newest),
                        _ => drop(disk.rot(newest, &mut prng)),
                    }
                    world.record("nemesis", format!("damage in {}", newest.display()));
                }
                world.start(node);
                true
            }
            Damage::Wipe => {
                if !self.budget.permit_node(node, &copies) {
                    return false;
                }
                self.operator.on_data_lost(node);
                world.kill_with(node, Kill::Power(SurvivingWrites::Nothing), planned.id, prng);
                disk.wipe();
                self.checker.forget_node(node);
                self.run_after(1000, move |world| world.start(node));
                true
            }
        }
    }

    /// A controller gets an empty disk, if a majority keeps what it has.
    fn replace_disk(&self, node: usize) {
        let copies = self.checker.copies(node);
        if !self.checker.is_voter(node) || !self.budget.permit_node(node, &copies) {
            return;
        }
        self.world.record("nemesis", format!("node {node} gets another disk"));
        let fate = Prng::stream(self.plan.seed, Subsystem::Fault, 0, node as u64);
        self.world.kill_with(node, Kill::Power(SurvivingWrites::Nothing), 0, fate);
        self.world.disk(node).wipe();
        self.checker.forget_node(node);
        self.run_after(1000, move |world| world.start(node));
    }

    /// Removes the segments from the one that has the last record below the recovery point, or the whole log.
    fn damage_replica(&self, node: usize) {
        let (disk, topic) = (self.world.disk(node), &self.plan.topics[0].name);
        disk.sync_everything();
        let point = disk.with_volume(|volume| recovery_point(volume, topic, 0));
        let Some(dir) = self.checker.give_up_replica(node, topic, point) else { return };
        let bases = disk.with_volume(|volume| segments(volume, &dir));
        for base in &bases[bases.partition_point(|base| *base < point) - 1..] {
            disk.remove_file(&segment_path(&dir, *base));
        }
        if point.0 % 4 == 0 {
            disk.remove_dir(&dir);
        }
        // A power loss must not bring them back.
        disk.sync_everything();
        self.world.record("nemesis", format!("{} is damaged below {point}", dir.display()));
    }

    /// Of the partitions that have closed segments.
    fn lose_segment(&self, node: usize, copies: &[Copies], prng: &mut Prng) -> bool {
        let (disk, mut closed) = (self.world.disk(node), vec![]);
        for copy in copies {
            let dir = dir_of(&disk, &copy.0);
            let mut bases = disk.with_volume(|volume| segments(volume, &dir));
            bases.pop();
            closed.extend(bases.into_iter().map(|base| (copy, segment_path(&dir, base))));
        }
        let Some((copy, path)) = closed.get(prng.index(closed.len().max(1))) else {
            return false;
        };
        if !self.budget.permit_segment(node, copy) {
            return false;
        }
        self.world.record("nemesis", format!("{} is damaged", path.display()));
        if prng.happens(0.5) {
            disk.remove_file(path)
        } else {
            disk.lose_second_half(path)
        }
        true
    }

    /// What was to end by itself stays as it is when the faults are over: healing decides then.
    fn run_after(&self, ms: u64, then: impl FnOnce(&World) + Send + 'static) {
        let (world, progress) = (self.world.clone(), self.progress.clone());
        self.world.scheduler.run_after(Duration::from_millis(ms), move || {
            if !progress.lock().unwrap().healed {
                then(&world);
            }
        });
    }

    /// Nobody hears of these nodes any more: some are off, others go on for themselves.
    fn cut_off(&self, nodes: &BTreeSet<usize>) {
        let cut = LinkFault::Cut { port: None };
        self.world.network.with_links(|links| {
            for &node in nodes {
                for other in (0..self.plan.hosts()).filter(|other| *other != node) {
                    links.add_fault(u64::MAX, node, other, cut.clone());
                    links.add_fault(u64::MAX, other, node, cut.clone());
                }
            }
        });
    }

    /// No fault strikes any more. The nodes of `core` and the links between them are as good as
    /// new; all others are cut off.
    pub fn heal(&self, core: &BTreeSet<usize>) {
        let mut progress = self.progress.lock().unwrap();
        progress.healed = true;
        progress.missed = self.plan.faults.len() as u64 - progress.struck.values().sum::<u64>();
        let missed = progress.missed;
        drop(progress);
        let words = format!("heal {core:?}; the moments of {missed} faults never came");
        self.world.record("nemesis", words);
        let nodes = 0..self.plan.nodes.len();
        let left: BTreeSet<usize> = nodes.filter(|node| !core.contains(node)).cold_collect();
        self.world.network.heal(&left);
        self.cut_off(&left);
        for (node, planned) in self.plan.nodes.iter().enumerate() {
            let disk = self.world.disk(node);
            disk.triggers().clear();
            self.world.set_frozen(node, left.contains(&node));
            if core.contains(&node) {
                disk.heal(planned.latency.clone(), planned.hardware.disk_bytes);
                self.world.stall_threads(node, Duration::ZERO);
                self.world.lateness(node).end();
                self.world.resume(node);
                self.world.start(node);
            }
        }
    }

    /// The nodes that must be enough: those that the plan names, and for each partition who can
    /// serve it.
    pub fn core(&self) -> BTreeSet<usize> {
        match self.plan.core.is_empty() {
            true => (0..self.plan.nodes.len()).cold_collect(),
            false => self.checker.core_with(self.plan.core.iter().copied().cold_collect()),
        }
    }
}

/// Gives a broker that is down an empty disk, if no partition needs it.
pub fn replace_unneeded_disk(world: &World, checker: &StateChecker, node: usize) {
    if !world.is_running(node) && checker.is_replaceable(node) {
        world.record("nemesis", format!("node {node} gets another disk"));
        world.kill(node, Kill::Power(SurvivingWrites::Nothing));
        world.disk(node).wipe();
        checker.forget_node(node);
    }
}

/// The end of the committed metadata that the broker has written down.
fn remembered_metadata(volume: &Volume) -> Offset {
    let file = volume.find(&Path::new(DATA_DIR).join(METADATA_OFFSET));
    let text = file.map(|ino| volume.image(ino).to_vec()).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let offsets = text.lines().filter_map(|line| line.trim().split(' ').next()?.parse().ok());
    Offset(offsets.max().unwrap_or(0))
}

/// Where a partition lies.
fn dir_of(disk: &NodeDisk, (topic, index): &Partition) -> PathBuf {
    disk.with_volume(|volume| log_dir(volume, &format!("{topic}-{index}")))
}

#[cfg(test)]
mod tests;
