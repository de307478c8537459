//! One plan, one run, one report.
//!
//! The run has a thread of its own, so that nothing the process did before can leak into it, and a
//! process of its own, because two runs in one process are not the same run (tokio keeps counters).

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use madsim::runtime::Runtime;
use ottla_base::types::TopicId;
use ottla_base::types::cold::ColdCollect;
use ottla_sim_check::budget::Budget;
use ottla_sim_check::damage;
use ottla_sim_check::history::{self, Conditions, Summary};
use ottla_sim_check::last_copy::LastCopyChecker;
use ottla_sim_check::mirror::MirrorChecker;
use ottla_sim_check::state::StateChecker;
use ottla_sim_invariants::{Invariant, Kind, Violation};
use ottla_sim_plan::fault::{Class, Fault, PlannedFault};
use ottla_sim_plan::{LastKill, Plan, bounds, library, queue};
use ottla_sim_workload::transact::copies;
use ottla_sim_workload::{Role, Workload};
use ottla_sim_world::disk::NodeDisk;
use ottla_sim_world::history::{Entry, HistoryEvent};
use ottla_sim_world::prng::{Prng, Subsystem};
use ottla_sim_world::trace;
use ottla_sim_world::world::{Hardware, Kill, Running, World, client_program};
use serde::{Deserialize, Serialize};

use self::failure::{
    VACUOUS, excuse_in_gate, failure, panic_failure, record_first_panic, violation_failure,
};
use self::hooks::Observers;
use crate::deadline::Deadline;
use crate::drills::tally::Tally;
use crate::lasting::{self, Scene};
use crate::nemesis::Nemesis;
use crate::operator::{Operator, Restart};
use crate::traffic::Traffic;
use crate::{broker, coverage, drills, error_lines, expiry, idle, proxy, restore};

mod calm_stretch;
mod damaged_objects;
mod failure;
mod history_watch;
mod hooks;
mod last_resort;
mod no_budget;
mod two_clusters;

/// Once healed, everything that was begun must end within this.
const SETTLE_MAX: Duration = Duration::from_secs(90);
/// Followers and the copying client may take longer for their backlog, if they never pause for so long.
const BACKLOG_PAUSE_MAX: Duration = Duration::from_secs(10);
/// A repaired segment has its name on the disk a few syncs before its broker reads from it.
const REPAIR_SWAP_MAX: Duration = Duration::from_secs(1);

/// Longer than any run.
const FOREVER_MS: u64 = 1 << 40;

/// There is a checkpoint each minute.
const IDLE_WAIT: Duration = Duration::from_secs(70);

/// In a cluster without faults no record takes longer than this.
const PATIENCE_MS_MIN: u64 = 2000;

/// Created when the first member of a group comes, and the first transactional producer.
const GROUP_TOPIC: &str = "__consumer_offsets";
const TRANSACTION_TOPIC: &str = "__transaction_state";

const STACK_BYTES: usize = 16 << 20;

impl Report {
    /// Something was wrong. A run that proved nothing is none of these: a batch counts them.
    pub fn is_bad(&self) -> bool {
        self.failure.as_ref().is_some_and(|failure| !failure.is_vacuous())
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Failure {
    pub kind: Kind,
    pub invariant: Option<Invariant>,
    pub evidence: String,
    /// The last of what happened, oldest first.
    pub events: Vec<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    pub seed: u64,
    /// The plan is a small world.
    #[serde(default)]
    pub is_small: bool,
    pub hash: u64,
    pub events: u64,
    pub simulated_ms: u64,
    /// Of its process, as the parent has measured it.
    #[serde(skip)]
    pub cpu_ms: u64,
    /// The parent has run the seed's plan without the checks of hygiene.
    #[serde(skip)]
    pub lacks_hygiene: bool,
    pub acknowledged: u64,
    pub unknown: u64,
    pub refused: u64,
    pub faults: BTreeMap<Class, u64>,
    /// What else came about, and how often. What could have and did not is there with 0.
    pub coverage: BTreeMap<String, u64>,
    #[serde(default)]
    pub drills: Tally,
    pub failure: Option<Failure>,
    /// The events that concern the failure, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub explanation: Vec<String>,
}

/// What outlives a run that panics.
#[derive(Clone, Default)]
struct RunState {
    world: Arc<Mutex<Option<World>>>,
    workload: Arc<Mutex<Option<Arc<Workload>>>>,
    nemesis: Arc<Mutex<Option<Nemesis>>>,
    checker: Arc<Mutex<Option<Arc<StateChecker>>>>,
    last_copy: Arc<OnceLock<Arc<LastCopyChecker>>>,
    mirror: Arc<OnceLock<Arc<MirrorChecker>>>,
    drills: Arc<Mutex<Tally>>,
    panic: Arc<Mutex<String>>,
}

/// All that a run leaves.
pub struct RunOutcome {
    pub report: Report,
    pub history: Vec<Entry>,
    /// The last of it.
    pub trace: Vec<trace::Entry>,
    /// Some of what came before that.
    pub earlier: Vec<trace::Entry>,
    pub topics: BTreeMap<TopicId, String>,
    /// Those of the plan, with nodes instead of roles.
    pub faults: Vec<PlannedFault>,
}

/// Keeps that many of the last entries of the trace.
pub fn run_with_trace(plan: Plan, kept_max: usize) -> RunOutcome {
    run_until(plan, kept_max, None)
}

/// A run that reaches the simulated time `until` ends with a panic of madsim. Before that it is the
/// same run as without a limit.
pub fn run_until(plan: Plan, kept_max: usize, until: Option<Duration>) -> RunOutcome {
    error_lines::subscribe();
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
    let running = thread
        .spawn(move || run_on_this_thread(plan, kept_max, until))
        .expect("the system has a thread left");
    running.join().expect("a run catches its panics")
}

fn run_on_this_thread(plan: Plan, kept_max: usize, until: Option<Duration>) -> RunOutcome {
    let remains = RunState::default();
    record_first_panic(remains.panic.clone());
    let seed = plan.seed;
    let mut runtime = Runtime::with_seed_and_config(seed, madsim::Config::default());
    runtime.set_time_limit(until.unwrap_or(Duration::MAX));
    let plan = Arc::new(plan);
    let scenario = scenario(plan.clone(), remains.clone(), kept_max);
    let ended = catch_unwind(AssertUnwindSafe(|| runtime.block_on(scenario)));
    // Tasks that are left may panic when they are dropped. The process ends soon.
    std::mem::forget(runtime);

    let world = remains.world.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).clone();
    let world = world.expect("a run begins with its world");
    let panic = remains.panic.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).clone();
    let (summary, failure) = match ended {
        Ok(Ok(summary)) => (summary, None),
        Ok(Err(failure)) => (Summary::default(), Some(failure)),
        Err(payload) => (Summary::default(), Some(panic_failure(payload, &panic))),
    };
    let trace = world.trace.kept();
    let failure = failure.map(|failure| {
        let silent = trace.len().saturating_sub(trace::KEPT_MAX);
        let events = trace[silent..].iter().map(trace::Entry::to_string).collect();
        Failure { events, ..failure }
    });
    let nemesis = remains.nemesis.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
    let of_mirror = plan.mirror.as_ref().map(|mirror| mirror.struck(world.now()));
    let faults = nemesis.as_ref().map(Nemesis::struck).or(of_mirror).unwrap_or_default();
    let workload = remains.workload.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
    let history = workload.as_ref().map(|workload| workload.history.entries()).unwrap_or_default();
    let checker = remains.checker.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
    let mut coverage = coverage::count(&history);
    coverage.extend(workload.iter().flat_map(|workload| workload.expiries().coverage()));
    coverage.extend(nemesis.iter().flat_map(Nemesis::refusals));
    coverage.extend(checker.iter().flat_map(|checker| checker.reached()));
    coverage.extend(remains.last_copy.get().into_iter().flat_map(|checker| checker.coverage()));
    coverage.extend(remains.mirror.get().into_iter().flat_map(|checker| checker.coverage()));
    if !plan.faults.is_empty() {
        coverage.extend(bounds::coverage(&world.branches()));
    }
    if plan.nodes.len() > 1 && !plan.faults.is_empty() {
        summary.cases.add_to(&mut coverage);
        workload.iter().for_each(|workload| workload.cases().add_to(&mut coverage));
    }
    let failure = failure.or_else(|| excuse_in_gate(&plan, &coverage));
    let mut drills = remains.drills.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).clone();
    if failure.as_ref().is_none_or(Failure::is_vacuous) {
        drills.skip_remaining(&plan);
    }
    let report = Report {
        seed,
        is_small: plan.is_small,
        hash: world.trace.hash(),
        events: world.trace.events(),
        simulated_ms: world.scheduler.now().as_millis() as u64,
        cpu_ms: 0,
        lacks_hygiene: false,
        acknowledged: summary.acknowledged,
        unknown: summary.unknown,
        refused: summary.refused,
        faults,
        coverage,
        drills,
        failure,
        explanation: vec![],
    };
    let faults = nemesis.as_ref().map(Nemesis::faults).unwrap_or_default();
    let earlier = world.trace.take_earlier();
    RunOutcome { report, history, trace, earlier, topics: world.trace.topics(), faults }
}

async fn scenario(plan: Arc<Plan>, remains: RunState, kept_max: usize) -> Result<Summary, Failure> {
    let world = World::new(plan.seed);
    world.trace.keep(kept_max);
    *remains.world.lock().unwrap() = Some(world.clone());
    world.network.with_links(|links| links.set_usual(plan.link.clone()));
    if plan.mirror.is_some() {
        return two_clusters::run(&world, &plan, &remains).await;
    }

    let observers = Observers::install(&world, &plan);
    let Observers { workload, budget, checker, last_copy, operator, .. } = observers.clone();
    *remains.checker.lock().unwrap() = Some(checker.clone());
    *remains.workload.lock().unwrap() = Some(workload.clone());
    remains.last_copy.get_or_init(|| last_copy.clone());
    let backup = restore::watch_store(&world, &plan, &checker);

    let nemesis = Nemesis::new(
        world.clone(),
        plan.clone(),
        operator.clone(),
        budget.clone(),
        checker.clone(),
    );
    *remains.nemesis.lock().unwrap() = Some(nemesis.clone());
    observers.judge_error_lines(&world, &nemesis);
    start_nodes(&world, &plan, &observers, &nemesis);
    damaged_objects::schedule(&world, &plan, &observers);
    nemesis.run().await;
    if plan.has_no_budget {
        return no_budget::finish(&world, &nemesis, &observers).await;
    }

    let check_last_copies = || last_copy.verdict().map_err(violation_failure);
    run_lasting_fault(&world, &plan, &checker, &nemesis, &operator).await?;
    let nodes: BTreeSet<usize> = (0..plan.nodes.len()).cold_collect();
    if !recover(&world, &nodes, &nemesis, &operator, &budget, &checker, &workload).await? {
        return check_last_copies().map(|()| Summary::default());
    }
    if budget.is_intact() {
        settle(&world, &plan, &observers).await?;
    }
    if plan.last_stop {
        stop_nodes(&world, &operator, &nodes).await?;
    }
    kill_at_end(&world, &plan);
    nodes.iter().for_each(|node| world.start(*node));
    wait_for_metadata(&world, &operator, &checker, &plan).await?;
    wait_for_ports(&world, &plan).await;
    wait_for_commits(&world, &checker).await;
    restore::keep_remains(&world, &backup);
    observers.history_watch.end();
    start_client(&world, &workload, Role::LastReader);
    wait_for_clients(&world, &operator, &budget, &workload, || true).await?;
    check_unexpected_stop(&operator)?;

    let entries = judged_history(&plan, &observers)?;
    if !workload.running().is_empty() {
        // A client still waits for destroyed records, so the history is not complete.
        return check_last_copies().map(|()| Summary::default());
    }
    let summary = history::check(&entries, &conditions(&plan)).map_err(violation_failure)?;
    if !budget.is_intact() {
        return check_last_copies().map(|()| summary);
    }

    inspect(&world, &plan, &observers).await?;
    // The drills come later: they act on disks and objects as an operator does, without requests.
    check_last_copies()?;
    check_not_vacuous(&plan, &checker, &summary, &nemesis)?;
    let cluster = drills::Cluster { world, plan, checker, operator, tally: remains.drills };
    run_last_steps(cluster, &backup, &workload).await?;
    Ok(summary)
}

/// Waits for all that a healed cluster must do by itself. The last kill would hide what is stuck.
async fn settle(world: &World, plan: &Plan, observers: &Observers) -> Result<(), Failure> {
    let Observers { checker, operator, .. } = observers;
    wait_until_replicated(world, checker).await?;
    operator.gauges.wait_until_idle(world, plan).await.map_err(violation_failure)?;
    expiry::wait(world, checker, plan).await.map_err(violation_failure)?;

    if plan.idles {
        stay_idle(world, checker, plan).await?;
    }
    Ok(())
}

/// Has the healed cluster describe itself, and come to rest.
async fn inspect(world: &World, plan: &Plan, observers: &Observers) -> Result<(), Failure> {
    let Observers { workload, budget, checker, operator, .. } = observers;
    wait_for_votes(world, checker, plan).await?;
    if !plan.skips_inspection {
        start_client(world, workload, Role::Inspector);
        wait_for_clients(world, operator, budget, workload, || true).await?;
    }

    if !plan.ends_early {
        check_at_rest(world, checker, plan).await.map_err(violation_failure)?;
    }
    Ok(())
}

/// Without clients the background work must end. Then all files are compared once more.
async fn check_at_rest(
    world: &World,
    checker: &StateChecker,
    plan: &Plan,
) -> Result<(), Violation> {
    wait_until_idle(world, plan).await;
    idle::wait_for_background_work(world, checker, plan).await?;
    restore::wait_until_settled(world, plan, checker).await?;

    checker.finish(world);
    Ok(())
}

fn kill_at_end(world: &World, plan: &Plan) {
    if let Some(LastKill { how, nodes }) = &plan.last_kill {
        nodes.iter().for_each(|node| world.kill(*node, *how));
    }
}

/// The drills, and the starts from old disks and from the backup, which end the cluster.
async fn run_last_steps(
    cluster: drills::Cluster,
    backup: &restore::Remains,
    workload: &Workload,
) -> Result<(), Failure> {
    error_lines::set_judge(None);
    run_drills(cluster.clone()).await?;
    let drills::Cluster { world, plan, checker, .. } = &cluster;
    let history = workload.history.entries();
    let compared = restore::check_remains(world, plan, checker, backup, &history).await;
    for action in compared.map_err(violation_failure)? {
        let event = HistoryEvent::Compared { action };
        workload.history.add(world.now().as_nanos() as u64, "restore", event);
    }
    Ok(())
}

/// Each step of a drill has a time limit, so this ends.
async fn run_drills(cluster: drills::Cluster) -> Result<(), Failure> {
    let (world, operator) = (cluster.world.clone(), cluster.operator.clone());
    let program = client_program(move |env| drills::run(env, cluster.clone()));
    let client = world.add_node("drills", &client_hardware(), program);
    world.start(client);
    while world.is_running(client) {
        world.sleep(Duration::from_secs(1)).await;
        check_unexpected_stop(&operator)?;
    }
    Ok(())
}

/// Each of its operations has a time limit, so this ends.
async fn run_lasting_fault(
    world: &World,
    plan: &Arc<Plan>,
    checker: &Arc<StateChecker>,
    nemesis: &Nemesis,
    operator: &Operator,
) -> Result<(), Failure> {
    if lasting::planned(plan).is_none() {
        return Ok(());
    }
    let (plan, checker, nemesis) = (plan.clone(), checker.clone(), nemesis.clone());
    let scene = Scene { world: world.clone(), plan, checker, nemesis };
    let program = client_program(move |env| lasting::run(env, scene.clone()));
    let client = world.add_node("prober", &client_hardware(), program);
    world.start(client);
    while world.is_running(client) {
        world.sleep(Duration::from_millis(200)).await;
        check_unexpected_stop(operator)?;
    }
    Ok(())
}

async fn stay_idle(world: &World, checker: &StateChecker, plan: &Plan) -> Result<(), Failure> {
    idle::wait_for_rare_tasks(world, plan).await;
    idle::replace_disk(world, checker, plan).await;
    wait_until_replicated(world, checker).await?;
    idle::wait_for_background_work(world, checker, plan).await.map_err(violation_failure)?;
    idle::fail_over(world, checker, plan).await.map_err(violation_failure)?;
    wait_until_replicated(world, checker).await
}

/// Ends the faults, and waits until the clients were served. False: the data of the cluster is damaged.
async fn recover(
    world: &World,
    nodes: &BTreeSet<usize>,
    nemesis: &Nemesis,
    operator: &Arc<Operator>,
    budget: &Budget,
    checker: &StateChecker,
    workload: &Workload,
) -> Result<bool, Failure> {
    // To create a topic takes as many brokers as it has replicas.
    let Plan { members, committer, consumer_members, transactors, .. } = &*workload.plan;
    let has_no_groups = members.is_empty()
        && committer.is_empty()
        && consumer_members.is_empty()
        && !transactors.iter().any(|it| it.copies);
    let has_groups = has_no_groups || checker.has_topic(GROUP_TOPIC);
    // The topics of a Streams application may be missing at any time.
    let has_groups = has_groups && workload.plan.streams.is_none();
    let has_transactions = transactors.is_empty()
        || (checker.has_topic(TRANSACTION_TOPIC) && checker.has_topic(&copies(&workload.plan)));
    let of_queue = [queue::TOPIC, GROUP_TOPIC, TRANSACTION_TOPIC, ottla_coordinator::share::TOPIC];
    let has_queue =
        workload.plan.queue.is_none() || of_queue.iter().all(|it| checker.has_topic(it));
    let has_library = workload.plan.library().is_none() || checker.has_topic(library::TOPIC);
    let has_topics = has_groups && has_transactions && has_queue && has_library;
    // Without faults none is cut off at the end either.
    let has_faults = !workload.plan.faults.is_empty();
    let mut core = match has_faults && workload.is_prepared() && has_topics {
        true => nemesis.core(),
        false => nodes.clone(),
    };
    nemesis.heal(&core);
    workload.heal();
    if budget.is_cluster_damaged() {
        // The broker may refuse everything now, but it must not serve records that nobody sent.
        world.sleep(SETTLE_MAX).await;
        check_unexpected_stop(operator)?;
        damage::without_damaged(budget, workload.history.entries()).map_err(violation_failure)?;
        return Ok(false);
    }
    // A broker that restarted after a crash may lack records, and leaves the in-sync sets: then others must
    // come back.
    let is_enough = |core: &BTreeSet<usize>| checker.core_with(core.clone()) == *core;
    while !calm_stretch::run(world, operator, checker, workload, &core).await?
        || !wait_for_clients(world, operator, budget, workload, || is_enough(&core)).await?
    {
        core = checker.core_with(core);
        nemesis.heal(&core);
    }
    if core != *nodes {
        nemesis.heal(nodes);
    }
    Ok(true)
}

/// The history as the checkers take it. Only an early answer in the run excuses a batch with acks=1.
fn judged_history(plan: &Plan, observers: &Observers) -> Result<Vec<Entry>, Failure> {
    let Observers { workload, budget, checker, .. } = observers;
    let mut entries =
        damage::without_damaged(budget, workload.history.entries()).map_err(violation_failure)?;
    if plan.is_gate || !checker.has_answered_early() {
        history::hold_acks_1_to_acks_all(&mut entries);
    }
    Ok(entries)
}

/// What the plan allows that the history does not tell.
fn conditions(plan: &Plan) -> Conditions {
    let faults = || plan.faults.iter().map(|planned| &planned.fault);
    let power = |kill: &Kill| matches!(kill, Kill::Power(_));
    // A sync that fails takes from memory what a power loss would.
    let is_power = |fault: &Fault| match fault {
        Fault::Kill { how, .. } => power(how),
        Fault::Stop { power, .. } => power.is_some(),
        Fault::DiskError { .. } | Fault::RollBack { .. } => true,
        Fault::DiskFull { repair, .. } | Fault::FewFiles { repair, .. } => repair.power.is_some(),
        _ => false,
    };
    let link = &plan.link;
    let is_cluster = plan.nodes.len() > 1;
    // Between several nodes, or through a tiny window, a record takes longer than the most impatient producers wait.
    let is_patient = (!is_cluster && link.tiny_window_ppm == 0)
        || plan.producers.iter().all(|it| it.delivery_ms >= PATIENCE_MS_MIN);

    // A single node that syncs each record keeps those with acks=1, too.
    let is_relaxed = plan.topics.iter().any(|topic| topic.configs.contains_key("flush.messages"));
    let has_lost_power =
        plan.last_kill.as_ref().is_some_and(|last| power(&last.how)) || faults().any(is_power);

    Conditions {
        // Who moves away is no leader any more, and clients hear of it.
        fault_free: plan.is_fault_free() && plan.moves.is_empty() && is_patient,
        power_failed: has_lost_power && (is_cluster || is_relaxed),
        clock_jumped: plan.has_wall_jumps(),
        is_gate: plan.is_gate,
        replicas_keep_up: plan.faults.is_empty()
            && plan.moves.is_empty()
            && !plan.has_dynamic_voters()
            && plan.link.loss_ppm == 0,
        ..Conditions::default()
    }
}

/// Ends all clients, and waits for the next checkpoint.
async fn wait_until_idle(world: &World, plan: &Plan) {
    // The last reader comes behind all hosts of the plan.
    (plan.nodes.len()..=plan.hosts()).for_each(|client| world.kill(client, Kill::Process));
    world.sleep(IDLE_WAIT).await;
}

/// Brokers, producers, reader, in the order of their host numbers.
fn start_nodes(world: &World, plan: &Arc<Plan>, observers: &Observers, nemesis: &Nemesis) {
    let Observers { workload, last_copy, operator, .. } = observers;
    let traffic = Traffic::reporting_to(last_copy.clone(), nemesis.clone());
    for (index, planned) in plan.nodes.iter().enumerate() {
        let (given, disk) = (plan.clone(), Arc::new(OnceLock::<NodeDisk>::new()));
        let (own_disk, operator, hosts) = (disk.clone(), operator.clone(), world.clone());
        let running = move |env| -> Running {
            let plan = operator.with_options(&given);
            let is_replaced = own_disk.get().is_some_and(NodeDisk::is_replaced);
            let (operator, hosts) = (operator.clone(), hosts.clone());
            Box::pin(async move {
                let gauges = operator.gauges.on_start(&hosts);
                broker::run_with_gauges(env, &plan, index, is_replaced, gauges).await
            })
        };
        let node = world.add_node(&format!("broker-{index}"), &planned.hardware, Arc::new(running));
        world.disk(node).set_latency(planned.latency.clone());
        let _ = disk.set(world.disk(node));
        last_copy.watch_disk(node);
        world.watch_connections(node, traffic.watchers(world.disk(node).triggers().clone()));
        world.start(node);
    }
    for role in ottla_sim_workload::roles(plan) {
        start_client(world, workload, role);
    }
    if plan.has_proxy && plan.suits_proxy() {
        proxy::start(world, plan, workload, &client_hardware());
    }
}

fn start_client(world: &World, workload: &Arc<Workload>, role: Role) {
    workload.on_start(role);
    let workload = workload.clone();
    let playing =
        client_program(move |env| ottla_sim_workload::run_client(env, workload.clone(), role));
    let node = world.add_node(&role.to_string(), &client_hardware(), playing);
    world.start(node);
}

fn client_hardware() -> Hardware {
    Hardware { drift_ppm: 0, wall_offset_ms: 0, disk_bytes: 1 << 20 }
}

/// Waits until all clients have finished. Nothing is broken any more, so they must. False: the nodes that
/// were healed are not enough any more.
async fn wait_for_clients(
    world: &World,
    operator: &Operator,
    budget: &Budget,
    workload: &Workload,
    is_enough: impl Fn() -> bool,
) -> Result<bool, Failure> {
    let mut deadline = Deadline::new(world.now() + SETTLE_MAX, BACKLOG_PAUSE_MAX);
    while let [first, ..] = &workload.running()[..] {
        check_unexpected_stop(operator)?;
        let is_late = deadline.has_passed(world.now(), workload.copied_offsets());
        if is_late && !budget.is_intact() {
            // It may wait for destroyed records.
            return Ok(true);
        }
        if !is_enough() {
            return Ok(false);
        }
        if is_late {
            let evidence = format!("{first} did not end within {SETTLE_MAX:?} of healing");
            return Err(violation_failure(Violation::new(Invariant::ServesOnceHealed, evidence)));
        }
        world.sleep(Duration::from_millis(50)).await;
    }
    Ok(true)
}

/// Waits until all replicas are in sync, and all reassignments have ended. A restart would hide a leader that is stuck.
async fn wait_until_replicated(world: &World, checker: &StateChecker) -> Result<(), Failure> {
    let mut deadline = Deadline::new(world.now() + SETTLE_MAX, BACKLOG_PAUSE_MAX);
    while let Some(partition) = checker.under_replicated().or_else(|| checker.unrepaired(world)) {
        if deadline.has_passed(world.now(), checker.replicated_offsets()) {
            let evidence = format!("not in sync within {SETTLE_MAX:?} of healing: {partition}");
            return Err(violation_failure(Violation::new(Invariant::ServesOnceHealed, evidence)));
        }
        world.sleep(Duration::from_millis(50)).await;
    }

    if checker.has_flipped_batches() {
        world.sleep(REPAIR_SWAP_MAX).await;
    }
    Ok(())
}

/// Waits until every controller has its vote again.
async fn wait_for_votes(world: &World, checker: &StateChecker, plan: &Plan) -> Result<(), Failure> {
    let (until, all) = (world.now() + SETTLE_MAX, plan.controllers().collect::<Vec<_>>());
    while plan.has_dynamic_voters() && checker.voters() != all {
        if world.now() > until {
            let voters = checker.voters();
            let evidence = format!("of the controllers {all:?} only {voters:?} have a vote");
            return Err(violation_failure(Violation::new(Invariant::ServesOnceHealed, evidence)));
        }
        world.sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}

/// Waits until every broker of a cluster knows what is committed by now. One that was cut off may answer
/// from what it knew before.
async fn wait_for_metadata(
    world: &World,
    operator: &Operator,
    checker: &StateChecker,
    plan: &Plan,
) -> Result<(), Failure> {
    let (until, end) = (world.scheduler.now() + SETTLE_MAX, checker.metadata_end());
    let mut brokers: Vec<usize> = plan.brokers().filter(|_| plan.nodes.len() > 1).collect();
    loop {
        brokers.retain(|&node| checker.published(node) < end);
        let [first, ..] = brokers[..] else { return Ok(()) };
        check_unexpected_stop(operator)?;
        if world.scheduler.now() > until {
            let evidence = format!(
                "{} does not know of the metadata below {end} within {SETTLE_MAX:?} of healing",
                world.name(first)
            );
            return Err(violation_failure(Violation::new(Invariant::ServesOnceHealed, evidence)));
        }
        world.sleep(Duration::from_millis(50)).await;
    }
}

/// The last reader stops at the high watermark, which may still lie before what a producer with
/// `acks=1` has written last. If it stays there, the check of the history finds them missing.
async fn wait_for_commits(world: &World, checker: &StateChecker) {
    let until = world.now() + SETTLE_MAX;
    while checker.has_uncommitted_acknowledgements() && world.now() < until {
        world.sleep(Duration::from_millis(10)).await;
    }
}

/// A broker refuses connections until it serves, and in a run without faults no client may see an error. One that
/// never serves is found by the next client.
async fn wait_for_ports(world: &World, plan: &Plan) {
    let until = world.now() + SETTLE_MAX;
    let is_starting = || plan.brokers().any(|node| !world.is_serving(node));
    while plan.faults.is_empty() && is_starting() && world.now() < until {
        world.sleep(Duration::from_millis(10)).await;
    }
}

/// Stops all nodes in order, and leaves them so: nothing is broken, and it must not take long.
async fn stop_nodes(
    world: &World,
    operator: &Operator,
    nodes: &BTreeSet<usize>,
) -> Result<(), Failure> {
    let until = world.now() + SETTLE_MAX;
    let asked = nodes.iter().map(|&node| (node, world.incarnation(node)));
    let mut asked: Vec<(usize, u64)> = asked.collect();
    for node in nodes {
        let fate = Prng::stream(0, Subsystem::Fault, 0, 0);
        let restart = Restart { down_ms: FOREVER_MS, power: None, fault_id: 0, prng: fate };
        operator.stop(world, *node, FOREVER_MS, restart);
    }
    loop {
        // An earlier fault may have it started again just then.
        asked.retain(|&(node, asked)| world.is_running(node) && world.incarnation(node) == asked);
        let Some((node, _)) = asked.first() else { return check_unexpected_stop(operator) };
        if world.now() > until {
            let evidence = format!("{} did not stop within {SETTLE_MAX:?}", world.name(*node));
            return Err(violation_failure(Violation::new(Invariant::ServesOnceHealed, evidence)));
        }
        world.sleep(Duration::from_millis(50)).await;
    }
}

/// Fails when a broker stopped and no fault of its disk was the reason.
fn check_unexpected_stop(operator: &Operator) -> Result<(), Failure> {
    operator.unexpected_stop().map_or(Ok(()), |why| {
        Err(failure(Kind::Panic, Some(Invariant::NoFailureWithoutCause), why))
    })
}

/// A run that tried nothing proves nothing.
fn check_not_vacuous(
    plan: &Plan,
    checker: &StateChecker,
    summary: &Summary,
    nemesis: &Nemesis,
) -> Result<(), Failure> {
    let lacks = if plan.has_drills_alone() {
        return Ok(());
    } else if summary.acknowledged == 0 || summary.read + summary.consumed == 0 {
        "nothing was acknowledged or read"
    } else if checker.acknowledged() == 0 {
        "the broker told the checkers of no acknowledgement"
    } else if nemesis.struck().values().sum::<u64>() + nemesis.missed() != plan.faults.len() as u64
    {
        "not every planned fault struck"
    } else {
        return Ok(());
    };
    Err(failure(Kind::Harness, None, format!("{VACUOUS}: {lacks}")))
}
