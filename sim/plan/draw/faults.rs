//! Which faults strike a run, when, and how hard.
//!
//! Each class of faults is on or off for a whole run, so that a run without power losses shows what
//! crashes alone do. Rates and lengths are drawn anew for each run, over orders of magnitude. Where
//! a node is easily hurt faults weigh more: about half of those that may wait for such a moment
//! do, which is ten times their share where a tenth of the time is sensitive.
//!
//! In four runs of five the faults come in waves of 20 to 60 s, with 15 s between them. Without
//! such pauses long faults add up, and a cluster acknowledges hardly any record that could be
//! checked.
//!
//! Nearly all syncs are those of appends, so a fault at a random moment hardly ever meets a
//! truncation, a move, or the start that completes one. Every fifth seed therefore has additional
//! faults that wait for a rare step (`world/disk/steps.rs`). A step is a sync with the changes of
//! its directory before it, and the more often a kind of step has occurred, the less likely it is
//! struck. These faults come in pairs: the second often meets the start that cleans up after the
//! first.
//!
//! One run in five has faults around retries. The first one loses the response to a request that
//! changes something. The second one strikes when a node receives such a request again
//! (`run/traffic.rs`), in half of the cases while its disk stalls.

use std::ops::Range;
use std::time::Duration;

use ottla_base::types::cold::ColdSort;
use ottla_sim_world::disk::device::StalledCalls;
use ottla_sim_world::disk::faults::Fault as DiskFault;
use ottla_sim_world::disk::power_loss::SurvivingWrites;
use ottla_sim_world::prng::Prng;
use ottla_sim_world::triggers::{LONG_WORK, Milestone, Window};
use ottla_sim_world::world::Kill;

use super::partitions;
use crate::fault::{Class, Damage, Fault, PlannedFault, Repair, Trigger};
use crate::features::Feature;
use crate::{CONTROLLER_PORT, EARLY_SNAPSHOTS, Plan};

/// Runs without any fault, and runs with one class alone.
const NO_FAULTS: f64 = 0.1;
const SINGLE_CLASS: f64 = 0.1;

/// Runs in which a last copy may be destroyed.
const OVER_BUDGET: f64 = 0.1;

/// Clusters in which replicas lose synced records that their peers have.
const DAMAGED_REPLICAS: f64 = 0.15;

/// Runs whose faults come in waves.
const IN_WAVES: f64 = 0.8;
/// How long a wave lasts, and the time without faults after it.
const WAVE_MS: Range<u64> = 20_000..60_000;
const BETWEEN_WAVES_MS: u64 = 15_000;

/// How many of the faults that can wait for a trigger do.
const AT_TRIGGER: f64 = 0.5;
/// The share of faults in a cluster that wait for something to happen between its nodes.
const AT_MILESTONE: f64 = 0.25;

/// How many faults of a class may be drawn as one: a crash loop, a swizzle.
const TOGETHER_MAX: u64 = 5;

/// The classes that any plan may have.
fn swarm() -> impl Iterator<Item = Class> {
    Class::ALL.into_iter().filter(|class| !matches!(class, Class::Damage | Class::Addresses))
}

pub fn draw(prng: &mut Prng, plan: &Plan) -> Vec<PlannedFault> {
    let mut classes: Vec<Class> = if prng.happens(NO_FAULTS) && plan.wanted.is_empty() {
        vec![]
    } else if prng.happens(SINGLE_CLASS) {
        vec![*prng.pick(&swarm().collect::<Vec<_>>())]
    } else {
        swarm().filter(|_| prng.happens(0.5)).collect()
    };
    let damage_share = if plan.nodes.len() == 1 { OVER_BUDGET } else { DAMAGED_REPLICAS };
    // With `min.insync.replicas` 1 the damaged replica may be the last one that anybody knows to be complete.
    let has_one_copy = plan.topics[0].configs.get("min.insync.replicas").is_some_and(|n| n == "1");
    // No feature is drawn beside the loss of a last copy.
    let may_damage = if plan.nodes.len() > 1 { !has_one_copy } else { plan.wanted.is_empty() };
    if prng.happens(damage_share) && !classes.is_empty() && may_damage {
        classes.push(Class::Damage);
    }
    let mut drawn = FaultDraw { plan, faults: vec![] };
    for class in classes {
        let every = match class {
            Class::Damage => Duration::from_secs(5)..Duration::from_secs(120),
            _ => Duration::from_secs(1)..Duration::from_secs(40),
        };
        let every = prng.log_duration(every);
        let mut at = prng.duration(Duration::from_millis(1)..every);
        while at.as_millis() < u128::from(plan.lasts_ms) {
            drawn.add(prng, class, at.as_millis() as u64);
            at += prng.duration(Duration::ZERO..every * 2);
        }
    }
    let mut faults = drawn.faults;
    if prng.happens(IN_WAVES) {
        into_waves(&mut faults, prng.between(WAVE_MS));
    }
    faults.cold_sort_by_key(|planned| planned.at_ms);
    for (id, planned) in (1..).zip(&mut faults) {
        planned.id = id;
    }
    faults
}

/// When the faults of a small or tiny world strike, and for how long at most.
pub struct Rhythm {
    pub first_at_ms: u64,
    pub pause_ms: Range<u64>,
    pub lasts_ms: Range<u64>,
}

/// Adds the faults of a small world. Most of them cause a failover, and a kill may follow at some
/// step of that.
pub fn add_in_rhythm(prng: &mut Prng, plan: &mut Plan, rhythm: &Rhythm) {
    const FAILOVERS: [Class; 5] =
        [Class::Crash, Class::PowerLoss, Class::Stop, Class::Pause, Class::Partition];
    const STEPS: [Window; 6] = [
        Window::RareStep,
        Window::RareStep,
        Window::After(Milestone::ReplicaTruncated),
        Window::After(Milestone::LeaderChanged),
        Window::After(Milestone::IsrGrown),
        Window::After(Milestone::ControllerElected),
    ];

    let mut classes: Vec<Class> = swarm().filter(|_| prng.happens(0.2)).collect();
    classes.extend((0..3).map(|_| *prng.pick(&FAILOVERS)));

    let mut drawn = FaultDraw { plan, faults: vec![] };
    let mut at_ms = rhythm.first_at_ms;
    while at_ms < plan.lasts_ms {
        let first = drawn.faults.len();
        let class = *prng.pick(&classes);
        drawn.add(prng, class, at_ms);

        if prng.happens(0.25) {
            let node = prng.index(plan.nodes.len());
            let class = *prng.pick(&[Class::Crash, Class::PowerLoss]);
            // A single node has no failover.
            let step = if plan.nodes.len() > 1 { *prng.pick(&STEPS) } else { Window::RareStep };
            drawn.push(at_ms, Some(trigger_in(prng, step)), kills(prng, class, node));
        }

        let lasts_ms_max = prng.between(rhythm.lasts_ms.clone());
        for lasts_ms in drawn.faults[first..].iter_mut().filter_map(|new| new.fault.lasts_ms()) {
            *lasts_ms = lasts_ms_max.min(*lasts_ms);
        }
        at_ms += prng.between(rhythm.pause_ms.clone());
    }

    let mut added = drawn.faults;
    added.retain(|planned| planned.at_ms < plan.lasts_ms);
    add(plan, added);
}

/// Adds late tasks and late requests to some plans.
pub fn add_lateness(prng: &mut Prng, plan: &mut Plan) {
    const SHARE: f64 = 0.4;

    if prng.happens(SHARE) {
        add_on_all_nodes(plan, |node, ms| Fault::LateTasks { node, ms });
    }
    if prng.happens(SHARE) {
        add_on_all_nodes(plan, |node, ms| Fault::Echo { node, ms });
    }
}

/// Adds requests that the nodes must refuse to most plans that have the clients for them.
pub fn add_refused_requests(prng: &mut Prng, plan: &mut Plan) {
    const SHARE: f64 = 0.7;
    const WITH_EPOCHS: [Feature; 4] =
        [Feature::Groups, Feature::Transactions, Feature::Queues, Feature::Streams];

    if prng.happens(SHARE) && WITH_EPOCHS.into_iter().any(|feature| plan.has(feature)) {
        add_on_all_nodes(plan, |node, ms| Fault::StaleClients { node, ms });
    }
    if prng.happens(SHARE) && plan.logins.is_some() {
        add_on_all_nodes(plan, |node, ms| Fault::OneRightLess { node, ms });
    }
}

/// Keeps a fault going from the first of the plan's other faults on.
fn add_on_all_nodes(plan: &mut Plan, kind: fn(usize, u64) -> Fault) {
    /// Each fault strikes other kinds of tasks, and counts the requests anew.
    const LASTS_MS: u64 = 10_000;

    // A lasting fault ends all others, and its plan may have none before it.
    let is_lasting = |planned: &&PlannedFault| matches!(planned.fault, Fault::Lasting { .. });
    let end_ms = plan.faults.iter().find(is_lasting).map_or(plan.lasts_ms, |last| last.at_ms);
    let Some(first) = plan.faults.first().filter(|_| !plan.keeps_brokers_healthy()) else { return };

    let mut drawn = FaultDraw { plan, faults: vec![] };
    for at_ms in (first.at_ms..end_ms).step_by(LASTS_MS as usize) {
        (0..plan.nodes.len()).for_each(|node| drawn.push(at_ms, None, kind(node, LASTS_MS)));
    }

    let added = drawn.faults;
    add(plan, added);
}

/// Adds short faults that wait for rare steps of the disks. They wait in line, so the second of a pair often meets
/// the start that cleans up after the first.
pub fn add_at_rare_steps(prng: &mut Prng, plan: &mut Plan) {
    for node in &mut plan.nodes {
        node.options.insert(EARLY_SNAPSHOTS.0.to_owned(), EARLY_SNAPSHOTS.1.to_owned());
    }
    let every_ms = *prng.pick(&[2000, 6000]);
    let mut drawn = FaultDraw { plan, faults: vec![] };
    for at_ms in (every_ms..plan.lasts_ms).step_by(every_ms as usize) {
        let node = prng.index(plan.nodes.len());
        let first = *prng.pick(&[Class::Crash, Class::Crash, Class::DiskErrors, Class::Shortage]);
        for class in [first, *prng.pick(&[Class::PowerLoss, Class::PowerLoss, Class::DiskErrors])] {
            let mut fault = drawn.fault(prng, class, node);
            if let Some(lasts_ms) = fault.lasts_ms() {
                *lasts_ms %= every_ms / 2;
            }
            drawn.push(at_ms, Some(Trigger { window: Window::RareStep, into_micros: 0 }), fault);
        }
    }
    let added = drawn.faults;
    add(plan, added);
}

/// Adds short faults on any node, each of which waits until some long work is between two steps.
pub fn add_between_steps(prng: &mut Prng, plan: &mut Plan) {
    const EVERY_MS: u64 = 1500;
    let mut drawn = FaultDraw { plan, faults: vec![] };
    for at_ms in (EVERY_MS..plan.lasts_ms).step_by(EVERY_MS as usize) {
        let node = prng.index(plan.nodes.len());
        let class = *prng.pick(&[Class::Crash, Class::PowerLoss, Class::Pause]);
        let mut fault = drawn.fault(prng, class, node);
        if let Some(lasts_ms) = fault.lasts_ms() {
            *lasts_ms %= 2 * EVERY_MS;
        }

        let window = Window::Step(*prng.pick(&LONG_WORK));
        drawn.push(at_ms, Some(trigger_in(prng, window)), fault);
    }
    let added = drawn.faults;
    add(plan, added);
}

/// A broker loses its partitions while their reads and syncs are under way. These end after it has heard of that.
pub fn add_across_handover(prng: &mut Prng, plan: &mut Plan) {
    let session_ms = plan.options.get("broker.session.timeout.ms").and_then(|ms| ms.parse().ok());
    let pause_ms = session_ms.unwrap_or(9000) + 1000;
    let stall_ms = pause_ms + 3000;
    let brokers: Vec<usize> = plan.brokers().collect();

    let mut drawn = FaultDraw { plan, faults: vec![] };
    let first_ms = prng.between(3000..6000);
    for at_ms in (first_ms..plan.lasts_ms.saturating_sub(stall_ms)).step_by(stall_ms as usize) {
        let node = *prng.pick(&brokers);
        let calls = *prng.pick(&[StalledCalls::All, StalledCalls::Reads, StalledCalls::FirstReads]);
        drawn.push(at_ms, None, Fault::SegmentsStall { node, ms: stall_ms, calls });
        drawn.push(at_ms + prng.between(100..1000), None, Fault::Pause { node, ms: pause_ms });
    }
    let added = drawn.faults;
    add(plan, added);
}

/// Adds pairs of short faults. The first one loses the response to a change, so that it is sent again. The second
/// one strikes when a retry has arrived, perhaps while the first attempt still waits for the disk.
pub fn add_after_retries(prng: &mut Prng, plan: &mut Plan) {
    let every_ms = *prng.pick(&[2000, 5000]);
    let mut drawn = FaultDraw { plan, faults: vec![] };
    for at_ms in (every_ms..plan.lasts_ms).step_by(every_ms as usize) {
        let node = prng.index(plan.nodes.len());
        let reset = Fault::Reset { host: node, percent: 100 };
        let crash = Fault::Kill { node, how: Kill::Process, down_ms: prng.between(0..300) };
        let first = if prng.happens(0.7) { reset.clone() } else { crash };
        drawn.push(at_ms, Some(trigger_in(prng, Window::Change)), first);
        if prng.happens(0.5) {
            let stall = Fault::DiskStall { node, ms: ms(prng, 200, every_ms / 2) };
            drawn.push(at_ms, Some(Trigger { window: Window::Change, into_micros: 0 }), stall);
        }
        let classes = [Class::PowerLoss, Class::PowerLoss, Class::Crash, Class::DiskErrors];
        let class = *prng.pick(&classes);
        let mut second = if prng.happens(0.2) { reset } else { drawn.fault(prng, class, node) };
        if let Some(lasts_ms) = second.lasts_ms() {
            *lasts_ms %= every_ms / 2;
        }
        drawn.push(at_ms, Some(trigger_in(prng, Window::Retry)), second);
    }
    let added = drawn.faults;
    add(plan, added);
}

fn add(plan: &mut Plan, faults: Vec<PlannedFault>) {
    let ids = plan.faults.iter().map(|planned| planned.id).max().unwrap_or(0) + 1..;
    let added = ids.zip(faults).map(|(id, planned)| PlannedFault { id, ..planned });
    plan.faults.extend(added);
    plan.faults.cold_sort_by_key(|planned| planned.at_ms);
}

/// Frequent and long faults add up: without a pause a cluster may serve nobody for the rest of the run, and
/// then nothing is checked. So all faults end with their wave, and the cluster recovers before the next one.
fn into_waves(faults: &mut Vec<PlannedFault>, wave_ms: u64) {
    faults.retain_mut(|planned| {
        let left_ms = wave_ms.saturating_sub(planned.at_ms % (wave_ms + BETWEEN_WAVES_MS));
        if let Some(lasts_ms) = planned.fault.lasts_ms() {
            *lasts_ms = left_ms.min(*lasts_ms);
        }
        left_ms > 0
    });
}

struct FaultDraw<'a> {
    plan: &'a Plan,
    faults: Vec<PlannedFault>,
}

impl FaultDraw<'_> {
    fn push(&mut self, at_ms: u64, trigger: Option<Trigger>, fault: Fault) {
        self.faults.push(PlannedFault { id: 0, at_ms, trigger, roles: None, fault });
    }

    /// Mostly one fault, sometimes several that belong together.
    fn add(&mut self, prng: &mut Prng, class: Class, at_ms: u64) {
        let nodes = self.plan.nodes.len();
        let node = prng.index(nodes);
        match class {
            Class::PowerLoss if nodes > 1 && prng.happens(0.3) => {
                let size = 1 + prng.index(nodes);
                for node in partitions::subset(prng, nodes, size) {
                    let fault = kills(prng, class, node);
                    self.push(at_ms, None, fault);
                }
            }
            Class::Stop if nodes > 1 && prng.happens(0.3) => self.restart_in_turn(prng, at_ms),
            Class::Partition if nodes > 1 && prng.happens(0.6) => self.part_nodes(prng, at_ms),
            Class::Crash | Class::PowerLoss if prng.happens(0.05) => {
                self.crash_loop(prng, class, node, at_ms);
            }
            Class::Crash | Class::PowerLoss if prng.happens(0.2) => {
                // The first one only makes it recover.
                let first = Fault::Kill { node, how: kill(prng, class), down_ms: 0 };
                self.push(at_ms, None, first);
                let trigger = trigger_in(prng, Window::Recovering);
                let fault = kills(prng, class, node);
                self.push(at_ms, Some(trigger), fault);
            }
            Class::Partition if prng.happens(0.1) => self.swizzle(prng, node, at_ms),
            Class::Partition if prng.happens(0.4) => {
                let client = self.client(prng);
                let (there, back) = cut_both(prng, client, node);
                self.push(at_ms, None, there);
                self.push(at_ms, None, back);
            }
            _ => {
                let fault = self.fault(prng, class, node);
                let trigger = match nodes > 1 && prng.happens(AT_MILESTONE) {
                    true => {
                        let window = Window::After(*prng.pick(&Milestone::ALL));
                        Some(trigger_in(prng, window))
                    }
                    false => trigger(prng, &fault),
                };
                self.push(at_ms, trigger, fault);
            }
        }
    }

    fn crash_loop(&mut self, prng: &mut Prng, class: Class, node: usize, at_ms: u64) {
        for _ in 0..TOGETHER_MAX {
            let fault = Fault::Kill { node, how: kill(prng, class), down_ms: 0 };
            self.push(at_ms + prng.between(0..10_000), None, fault);
        }
    }

    /// As for an upgrade: each node is stopped and started again before the next one.
    fn restart_in_turn(&mut self, prng: &mut Prng, at_ms: u64) {
        let every_ms = ms(prng, 1000, 20_000);
        for (turn, node) in (0..).zip(0..self.plan.nodes.len()) {
            let down_ms = ms(prng, 1, every_ms);
            let fault = Fault::Stop { node, patience_ms: every_ms, down_ms, power: None };
            self.push(at_ms + turn * every_ms, None, fault);
        }
    }

    /// The network between the nodes falls apart; sometimes only for what controllers say, and
    /// sometimes until everything is healed.
    fn part_nodes(&mut self, prng: &mut Prng, at_ms: u64) {
        let port = prng.happens(0.2).then_some(CONTROLLER_PORT);
        let ms = if prng.happens(0.05) { self.plan.lasts_ms } else { ms(prng, 200, 60_000) };
        for (from, to) in partitions::draw(prng, self.plan.nodes.len()) {
            self.push(at_ms, None, Fault::Cut { from, to, port, ms });
        }
    }

    /// The links to all other hosts are cut one after another, and come back in another order.
    fn swizzle(&mut self, prng: &mut Prng, node: usize, at_ms: u64) {
        let step_ms = ms(prng, 10, 2000);
        let others = (0..self.plan.hosts()).filter(|host| *host != node);
        for (step, client) in (0..).zip(others) {
            let lasts_ms = step_ms * self.plan.hosts() as u64 + prng.between(0..step_ms * 8);
            for (from, to) in [(client, node), (node, client)] {
                let at_ms = at_ms + step_ms * step;
                self.push(at_ms, None, Fault::Cut { from, to, port: None, ms: lasts_ms });
            }
        }
    }

    fn client(&self, prng: &mut Prng) -> usize {
        let brokers = self.plan.nodes.len() as u64;
        prng.between(brokers..self.plan.hosts() as u64) as usize
    }

    /// Another node, or a client.
    fn peer_of(&self, prng: &mut Prng, node: usize) -> usize {
        let nodes = self.plan.nodes.len();
        match nodes > 1 && prng.happens(0.6) {
            true => (node + 1 + prng.index(nodes - 1)) % nodes,
            false => self.client(prng),
        }
    }

    fn fault(&self, prng: &mut Prng, class: Class, node: usize) -> Fault {
        match class {
            Class::Crash | Class::PowerLoss => kills(prng, class, node),
            Class::Stop => Fault::Stop {
                node,
                patience_ms: ms(prng, 100, 60_000),
                down_ms: ms(prng, 1, 10_000),
                power: prng.happens(0.3).then(|| surviving_writes(prng)),
            },
            Class::Pause => Fault::Pause { node, ms: ms(prng, 100, 60_000) },
            Class::SlowDisk if prng.happens(0.5) => {
                Fault::DiskStall { node, ms: ms(prng, 100, 30_000) }
            }
            Class::SlowDisk => {
                let slowness = prng.between(2..100) as u32;
                Fault::DiskSlow { node, slowness, ms: ms(prng, 100, 20_000) }
            }
            Class::DiskErrors => {
                // A failed sync is the one that lies.
                let usual = [DiskFault::FailSync, DiskFault::FailSync];
                let all = [&usual[..], &DiskFault::ERRORS].concat();
                let error = *prng.pick(&all);
                let calls_before = *prng.pick(&[0, 0, 0, 1, 2, 3, 5, 8, 20]);
                Fault::DiskError { node, error, calls_before, repair: repair(prng) }
            }
            Class::Shortage if prng.happens(0.4) => {
                let spare = prng.between(0..20) as u32;
                let ms = ms(prng, 1000, 600_000);
                Fault::FewFiles { node, spare, ms, repair: repair(prng) }
            }
            Class::Shortage => {
                let spare_bytes = *prng.pick(&[0, 0, 0, 4096, 64 << 10, 1 << 20]);
                let spare_files = prng.happens(0.3).then(|| prng.index(4));
                let ms = ms(prng, 1000, 600_000);
                let repair = repair(prng);
                Fault::DiskFull { node, spare_bytes, spare_files, ms, repair }
            }
            Class::Damage if self.plan.nodes.len() > 1 => {
                Fault::DamageReplica { node, down_ms: ms(prng, 1, 5000) }
            }
            Class::Damage => {
                let damage = damage(prng);
                Fault::Damage { node, damage, repair: repair(prng) }
            }
            Class::Connections => self.connection(prng),
            Class::Addresses => unreachable!("addresses.rs draws them"),
            Class::Partition => {
                let peer = self.peer_of(prng, node);
                let (from, to) = either_way(prng, node, peer);
                let ms = ms(prng, 200, 60_000);
                if prng.happens(0.3) {
                    Fault::ConnectsHang { from: peer, to: node, ms }
                } else {
                    Fault::Cut { from, to, port: None, ms }
                }
            }
            Class::SlowLinks => {
                let peer = self.peer_of(prng, node);
                let (from, to) = either_way(prng, node, peer);
                let latency_ms = ms(prng, 1, 10_000);
                let bytes_per_second = *prng.pick(&[1 << 10, 16 << 10, 1 << 20]);
                let ms = ms(prng, 500, 30_000);
                Fault::SlowLink { from, to, latency_ms, bytes_per_second, ms }
            }
            Class::Clock => clock(prng, node),
        }
    }

    fn connection(&self, prng: &mut Prng) -> Fault {
        let host = prng.index(self.plan.hosts());
        match prng.index(10) {
            0..5 => {
                let percent = if prng.happens(0.3) { 100 } else { prng.between(1..100) as u32 };
                Fault::Reset { host, percent }
            }
            5..7 => Fault::Hold { host, ms: ms(prng, 100, 60_000) },
            7..9 => Fault::Sever { host, after_bytes: prng.between(1..300) as u32 },
            // A node that forgets is one that lost its power.
            _ => Fault::Forget { host: self.client(prng) },
        }
    }
}

fn ms(prng: &mut Prng, low: u64, high: u64) -> u64 {
    let range = Duration::from_millis(low)..Duration::from_millis(high);
    prng.log_duration(range).as_millis() as u64
}

fn either_way(prng: &mut Prng, a: usize, b: usize) -> (usize, usize) {
    if prng.happens(0.5) { (a, b) } else { (b, a) }
}

fn cut_both(prng: &mut Prng, client: usize, node: usize) -> (Fault, Fault) {
    let ms = ms(prng, 200, 60_000);
    let cut = |from, to| Fault::Cut { from, to, port: None, ms };
    (cut(client, node), cut(node, client))
}

fn kills(prng: &mut Prng, class: Class, node: usize) -> Fault {
    let down_ms = match prng.index(20) {
        // Some restart at once, and may be killed again while they recover.
        0..6 => 0,
        // Some stay down for a long time.
        6 => ms(prng, 10_000, 1_800_000),
        _ => ms(prng, 1, 5000),
    };
    Fault::Kill { node, how: kill(prng, class), down_ms }
}

fn clock(prng: &mut Prng, node: usize) -> Fault {
    if prng.happens(0.5) {
        let by_ms = ms(prng, 1000, 86_400_000) as i64;
        return Fault::WallJump { node, by_ms: if prng.happens(0.5) { by_ms } else { -by_ms } };
    }
    let most = if prng.happens(0.1) { 50_000 } else { 500 };
    Fault::Drift { node, ppm: prng.between(0..2 * most + 1) as i64 - most as i64 }
}

pub fn kill(prng: &mut Prng, class: Class) -> Kill {
    match class {
        Class::PowerLoss => Kill::Power(surviving_writes(prng)),
        _ => Kill::Process,
    }
}

fn surviving_writes(prng: &mut Prng) -> SurvivingWrites {
    let scattered = prng.happens(0.5);
    if scattered { SurvivingWrites::Scattered } else { *prng.pick(&SurvivingWrites::ALL) }
}

pub fn repair(prng: &mut Prng) -> Repair {
    let power = prng.happens(0.4).then(|| surviving_writes(prng));
    Repair { after_ms: ms(prng, 10, 5000), power }
}

fn damage(prng: &mut Prng) -> Damage {
    match prng.index(20) {
        0..6 => Damage::Rot,
        6..9 => Damage::Flip,
        9..11 => Damage::LoseWrite,
        11..13 => Damage::LoseSegment,
        13..17 => Damage::RotMetadata,
        17..19 => Damage::CutMetadata,
        _ => Damage::Wipe,
    }
}

/// The trigger that the fault waits for, if it does.
fn trigger(prng: &mut Prng, fault: &Fault) -> Option<Trigger> {
    let windows: &[Window] = match fault {
        Fault::Kill { .. } | Fault::Stop { .. } | Fault::Pause { .. } => &Window::ALL,
        Fault::DiskStall { .. } | Fault::DiskError { .. } | Fault::FewFiles { .. } => {
            &[Window::Recovering, Window::Renaming, Window::Replacing, Window::Unsynced]
        }
        Fault::DiskFull { .. } => &[Window::Recovering, Window::Renaming, Window::Replacing],
        _ => return None,
    };
    prng.happens(AT_TRIGGER).then(|| {
        let window = *prng.pick(windows);
        trigger_in(prng, window)
    })
}

pub fn trigger_in(prng: &mut Prng, window: Window) -> Trigger {
    let most = match window {
        Window::Recovering => Duration::from_millis(500),
        _ => Duration::from_millis(5),
    };
    let into = prng.log_duration(Duration::from_micros(1)..most);
    Trigger { window, into_micros: into.as_micros() as u64 }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn all() -> Vec<PlannedFault> {
        (0..200).flat_map(|seed| Plan::draw(seed, 60_000).faults).collect()
    }

    #[test]
    fn every_class_and_every_window_is_drawn() {
        let faults = all();
        let classes: BTreeSet<_> = faults.iter().map(|planned| planned.fault.class()).collect();
        assert_eq!(classes, Class::ALL.into_iter().filter(|it| *it != Class::Addresses).collect());
        let windows: BTreeSet<_> = faults.iter().filter_map(|p| Some(p.trigger?.window)).collect();
        assert_eq!(
            windows,
            Window::ALL
                .into_iter()
                .chain([Window::Swapping, Window::RareStep, Window::Change, Window::Retry])
                .chain(LONG_WORK.map(Window::Step))
                .collect()
        );
    }

    #[test]
    fn few_runs_are_over_budget_and_some_are_quiet() {
        let plans: Vec<_> = (0..200).map(|seed| Plan::draw(seed, 60_000)).collect();
        let over = |plan: &&Plan| plan.faults.iter().any(|p| p.fault.class() == Class::Damage);
        let (over, quiet) = (
            plans.iter().filter(over).count(),
            plans.iter().filter(|plan| plan.faults.is_empty()).count(),
        );
        assert!((5..40).contains(&over), "{over} of 200 are over budget");
        assert!((6..60).contains(&quiet), "{quiet} of 200 are quiet");
    }

    #[test]
    fn lateness_of_a_node_that_the_plan_lacks_is_refused() {
        for fault in [Fault::Echo { node: 1, ms: 5 }, Fault::LateTasks { node: 1, ms: 5 }] {
            let faults = vec![PlannedFault { id: 7, at_ms: 0, trigger: None, roles: None, fault }];
            let json = serde_json::to_string(&Plan { faults, ..Plan::draw(1, 1000) }).unwrap();

            assert!(Plan::parse(&json).err().unwrap().starts_with("fault 7 has the `node` 1"));
        }
    }

    #[test]
    fn faults_end_with_their_wave() {
        let pause = |(at_ms, ms)| PlannedFault {
            id: 0,
            at_ms,
            trigger: None,
            roles: None,
            fault: Fault::Pause { node: 0, ms },
        };
        let mut faults =
            [(1000, 5), (19_000, 5000), (20_000, 5), (36_000, 60_000)].map(pause).into();
        into_waves(&mut faults, 20_000);
        assert_eq!(faults, [(1000, 5), (19_000, 1000), (36_000, 19_000)].map(pause));
    }

    #[test]
    fn ids_are_unique_and_a_moment_has_its_broker() {
        for seed in 0..50 {
            let faults = Plan::draw(seed, 60_000).faults;
            let ids: BTreeSet<_> = faults.iter().map(|planned| planned.id).collect();
            assert_eq!(ids.len(), faults.len());
            for planned in faults {
                let is_reset = matches!(planned.fault, Fault::Reset { .. });
                assert!(planned.trigger.is_none() || planned.fault.node().is_some() || is_reset);
            }
        }
    }
}
