//! The operator: stops brokers in order, and starts a broker again that stopped by itself over its
//! disk.
//!
//! A broker may stop only over a fault of its disk: a call that failed, or no file descriptors
//! left. A full disk is no reason to stop. The operator starts such a broker again as the fault's
//! plan says, after a power cycle or without one, and waits longer each time. A broker that stops
//! without a reason ends the run. A broker that served, was asked to stop and has a sound disk must
//! leave the marker of a clean shutdown.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ottla_base::env::probe::Event;
use ottla_base::types::{TopicId, TopicIdPartition};
use ottla_metadata::image::MetadataImage;
use ottla_sim_invariants::{Invariant, Violation};
use ottla_sim_plan::fault::{PlannedFault, Repair};
use ottla_sim_plan::{DATA_DIR, Plan, SECOND_DIR};
use ottla_sim_world::disk::faults::FailureReason;
use ottla_sim_world::disk::power_loss::SurvivingWrites;
use ottla_sim_world::disk::volume::Volume;
use ottla_sim_world::prng::Prng;
use ottla_sim_world::world::{Kill, World, id_of};
use ottla_storage::directory::reserve::FILE_PREFIX;

use crate::leaks::NodeGauges;

/// What Kafka leaves in a log directory, too.
const CLEAN_SHUTDOWN: &str = ".kafka_cleanshutdown";

const RESTART_DELAY_MS_MAX: u64 = 10_000;

/// A broker may refuse to start after its data was destroyed. Then so many attempts are enough.
const DAMAGED_STARTS_MAX: u32 = 5;

#[derive(Default)]
pub struct Operator {
    pub gauges: NodeGauges,
    brokers: Mutex<BTreeMap<usize, BrokerState>>,
    unexpected_stop: Mutex<Option<String>>,
    options: Mutex<Vec<(&'static str, &'static str)>>,
}

/// What happens after a broker has stopped as requested.
#[derive(Clone)]
pub struct Restart {
    pub down_ms: u64,
    pub power: Option<SurvivingWrites>,
    /// The fault that asked for it, and the random numbers that are left to it.
    pub fault_id: u64,
    pub prng: Prng,
}

struct StopRequest {
    /// Of the process that was asked.
    incarnation: u64,
    /// How far the clocks had leaped by then.
    leaped: Duration,
    restart: Restart,
}

/// What is known of one broker.
#[derive(Default)]
struct BrokerState {
    /// How to repair the broker after its latest fault, and that fault.
    repair: Option<(Repair, PlannedFault)>,
    /// Stops since then.
    stops: u32,
    /// The process that did not serve a log, by its incarnation.
    log_refused_by: Option<u64>,
    stop_requested: Option<StopRequest>,
    /// The logs that the latest process has opened.
    opened: BTreeSet<TopicIdPartition>,
    /// All that it kept may be gone.
    data_lost: bool,
    is_registered: bool,
}

impl Operator {
    /// From now on nodes start with these options on top of those of the plan.
    pub fn set_options(&self, options: &[(&'static str, &'static str)]) {
        *self.options.lock().unwrap() = options.to_vec();
    }

    pub fn with_options(&self, plan: &Arc<Plan>) -> Arc<Plan> {
        let mut plan = plan.clone();
        for &(name, value) in self.options.lock().unwrap().iter() {
            // The options of a node go before those that all share.
            for node in &mut Arc::make_mut(&mut plan).nodes {
                node.options.insert(name.to_string(), value.to_string());
            }
        }
        plan
    }

    /// From now on a broker that stops is not started again.
    pub fn forget_repairs(&self) {
        self.brokers.lock().unwrap().values_mut().for_each(|state| state.repair = None);
    }

    /// A fault is about to strike that may make the broker stop.
    pub fn on_fault(&self, broker: usize, repair: Repair, planned: &PlannedFault) {
        let state = &mut *self.brokers.lock().unwrap();
        let state = state.entry(broker).or_default();
        state.repair = Some((repair, planned.clone()));
        state.stops = 0;
    }

    /// Asks a broker to stop, if it runs; when `patience_ms` is over it is killed.
    pub fn stop(&self, world: &World, broker: usize, patience_ms: u64, restart: Restart) {
        if !world.request_stop(broker) {
            return;
        }
        let incarnation = world.incarnation(broker);
        let leaped = world.scheduler.leaped();
        let asked = Some(StopRequest { incarnation, leaped, restart: restart.clone() });
        self.brokers.lock().unwrap().entry(broker).or_default().stop_requested = asked;
        let killing = world.clone();
        world.scheduler.run_after(Duration::from_millis(patience_ms), move || {
            if killing.incarnation(broker) == incarnation && killing.is_running(broker) {
                killing.kill_with(broker, Kill::Process, restart.fault_id, restart.prng.fork(1));
                start_later(&killing, broker, &restart);
            }
        });
    }

    /// Data of the broker was destroyed. From now on it may refuse to start.
    pub fn on_data_lost(&self, broker: usize) {
        self.brokers.lock().unwrap().entry(broker).or_default().data_lost = true;
    }

    /// Says which broker stopped without a reason, if one did.
    pub fn unexpected_stop(&self) -> Option<String> {
        self.unexpected_stop.lock().unwrap().clone()
    }

    /// A process of `broker` ended by itself. `image` is the committed metadata.
    pub fn on_exit(
        &self,
        world: &World,
        seed: u64,
        broker: usize,
        exit: &Result<(), String>,
        image: &MetadataImage,
    ) {
        let reasons = world.disk(broker).reasons();
        let damaged = self.has_lost_data(broker);
        if exit.is_ok()
            && let Some(request) = self.take_stop_request(broker, world.incarnation(broker))
        {
            let refused = self.has_refused_log(broker, world.incarnation(broker));
            // A leap ends the time that a stop gives its disks.
            let has_leaped = world.scheduler.leaped() != request.leaped;
            let is_excused = !reasons.is_empty() || damaged || refused || has_leaped;
            let should_be_clean = world.is_serving(broker) && !is_excused;
            if should_be_clean && !is_clean(world, broker) {
                let name = world.name(broker);
                let unopened = self.unopened_logs(broker, image);
                let why =
                    format!("{name} stopped in order, and not cleanly. Unopened logs: {unopened}");
                self.unexpected_stop.lock().unwrap().get_or_insert(why);
            }
            start_later(world, broker, &request.restart);
            return;
        }
        if exit.is_ok() || (reasons_to_stop(world, broker).is_empty() && !damaged) {
            let why = format!("{} stopped by itself: {exit:?}", world.name(broker));
            self.unexpected_stop.lock().unwrap().get_or_insert(why);
            return;
        }
        self.restart(world, seed, broker);
    }

    /// An unregistered broker stays away until its next start, as in Kafka. So it is restarted.
    pub fn restart_unregistered(&self, world: &World, plan: &Plan, image: &MetadataImage) {
        let brokers = &mut *self.brokers.lock().unwrap();
        for broker in plan.brokers() {
            let state = brokers.entry(broker).or_default();
            let was_registered = state.is_registered;
            state.is_registered = image.broker(id_of(broker)).is_some();
            if state.is_registered || !was_registered {
                continue;
            }

            let restarting = world.clone();
            world.scheduler.run_after(Duration::ZERO, move || {
                if restarting.is_running(broker) {
                    restarting.kill(broker, Kill::Process);
                    restarting.start(broker);
                }
            });
        }
    }

    /// The process could not open a log.
    pub fn on_log_refused(&self, world: &World, broker: usize) {
        let brokers = &mut *self.brokers.lock().unwrap();
        brokers.entry(broker).or_default().log_refused_by = Some(world.incarnation(broker));
    }

    /// A log directory goes offline, or a log is not served, only over a fault of its disk. Then
    /// the broker is started again.
    pub fn on_probe(&self, world: &World, seed: u64, node: usize, event: &Event) {
        let what = match event {
            Event::LogOpened { topic, partition, .. } => {
                return self.on_log_opened(node, (*topic, *partition));
            }
            Event::DirectoryOffline { directory } => format!("takes {directory} offline"),
            Event::LogNotOpened { topic, partition, why, .. } => {
                format!("does not serve {topic}-{partition}: {why}")
            }
            _ => return,
        };
        // Too few open files are no reason: a broker that serves waits for them.
        if reasons_to_stop(world, node).iter().all(|reason| *reason == FailureReason::NoFiles) {
            if !self.has_lost_data(node) {
                let evidence = format!("{} {what}, and its disk is sound", world.name(node));
                Violation::new(Invariant::NoFailureWithoutCause, evidence).raise();
            }
        } else if matches!(event, Event::LogNotOpened { .. }) || has_second_dir(world, node) {
            // With one directory only the process ends by itself.
            self.restart(world, seed, node);
        }
    }

    fn on_log_opened(&self, broker: usize, log: TopicIdPartition) {
        let brokers = &mut *self.brokers.lock().unwrap();
        let opened = &mut brokers.entry(broker).or_default().opened;

        // Each process opens the metadata log first.
        if log.0 == TopicId::METADATA {
            opened.clear();
        }
        opened.insert(log);
    }

    /// Names the replicas of `broker` that its latest process has not opened.
    fn unopened_logs(&self, broker: usize, image: &MetadataImage) -> String {
        let brokers = &mut *self.brokers.lock().unwrap();
        let opened = &brokers.entry(broker).or_default().opened;

        let mut names = Vec::new();
        for topic in image.topics.values() {
            for (&index, partition) in topic.partitions.iter() {
                let is_here = partition.replicas.contains(&id_of(broker));
                if is_here && !opened.contains(&(topic.id, index)) {
                    names.push(format!("{}-{index}", topic.name));
                }
            }
        }
        if names.is_empty() { "none".to_owned() } else { names.join(", ") }
    }

    /// What to do next, if this process was asked to stop.
    fn take_stop_request(&self, broker: usize, incarnation: u64) -> Option<StopRequest> {
        let mut brokers = self.brokers.lock().unwrap();
        let requested = &mut brokers.get_mut(&broker)?.stop_requested;
        requested.take_if(|request| request.incarnation == incarnation)
    }

    fn has_refused_log(&self, broker: usize, incarnation: u64) -> bool {
        let brokers = self.brokers.lock().unwrap();
        brokers.get(&broker).is_some_and(|state| state.log_refused_by == Some(incarnation))
    }

    fn has_lost_data(&self, broker: usize) -> bool {
        self.brokers.lock().unwrap().get(&broker).is_some_and(|state| state.data_lost)
    }

    /// Starts the broker again after a while. Further errors until then change nothing.
    fn restart(&self, world: &World, seed: u64, broker: usize) {
        let mut brokers = self.brokers.lock().unwrap();
        let state = brokers.entry(broker).or_default();
        state.stops += 1;
        if state.data_lost && state.stops > DAMAGED_STARTS_MAX {
            return;
        }
        let Some((Repair { after_ms, power }, planned)) = state.repair.clone() else { return };
        let (stops, incarnation) = (state.stops, world.incarnation(broker));
        let after_ms = (after_ms << stops.min(16)).min(RESTART_DELAY_MS_MAX);
        let restarting = world.clone();
        world.scheduler.run_after(Duration::from_millis(after_ms), move || {
            // Another fault has started it already.
            if restarting.incarnation(broker) != incarnation {
                return;
            }
            // Not the stream that the fault itself draws from.
            let fate = planned.prng(seed).fork(u64::from(stops));
            let how = power.map_or(Kill::Process, Kill::Power);
            restarting.kill_with(broker, how, planned.id, fate);
            restarting.start(broker);
        });
    }
}

/// Starts a broker after a while.
fn start_later(world: &World, broker: usize, restart: &Restart) {
    let (incarnation, restart) = (world.incarnation(broker), restart.clone());
    let starting = world.clone();
    world.scheduler.run_after(Duration::from_millis(restart.down_ms), move || {
        // Another fault has started it already.
        if starting.incarnation(broker) != incarnation {
            return;
        }
        if let Some(surviving) = restart.power {
            let fate = restart.prng.fork(2);
            starting.kill_with(broker, Kill::Power(surviving), restart.fault_id, fate);
        }
        starting.start(broker);
    });
}

/// The disk faults for which a broker may stop. A full disk is a reason only when the reserve files
/// are used up.
fn reasons_to_stop(world: &World, broker: usize) -> BTreeSet<FailureReason> {
    let disk = world.disk(broker);
    let is_set_aside = |volume: &Volume| {
        let dir = Path::new(DATA_DIR);
        volume.list(dir).unwrap_or_default().iter().any(|entry| {
            entry.name.starts_with(FILE_PREFIX)
                && volume.find(&dir.join(&entry.name)).is_some_and(|ino| volume.len(ino) > 0)
        })
    };
    let mut reasons = disk.reasons();
    if disk.with_volume(is_set_aside) {
        reasons.remove(&FailureReason::NoSpace);
    }
    reasons
}

fn has_second_dir(world: &World, broker: usize) -> bool {
    let second = Path::new(SECOND_DIR);
    world.disk(broker).with_volume(|volume| volume.list(second).is_ok_and(|all| !all.is_empty()))
}

fn is_clean(world: &World, broker: usize) -> bool {
    let has_sign = |volume: &Volume, dir: &Path| volume.find(&dir.join(CLEAN_SHUTDOWN)).is_some();
    let second = has_second_dir(world, broker);
    world.disk(broker).with_volume(|volume| {
        has_sign(volume, Path::new(DATA_DIR))
            && (!second || has_sign(volume, Path::new(SECOND_DIR)))
    })
}
