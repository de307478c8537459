//! The end of a run with an object store: it settles, and its backup gives a second cluster that keeps all promises
//! which the first had made by then.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::disk::Disk;
use ottla_base::env::erased::DynEnv;
use ottla_base::types::cold::{ColdCollect, ColdFromIter};
use ottla_server::node::format::FirstVoters;
use ottla_server::restore::layout::RestoreOptions;
use ottla_sim_check::budget::Budget;
use ottla_sim_check::history;
use ottla_sim_check::state::StateChecker;
use ottla_sim_invariants::{Invariant, Violation};
use ottla_sim_plan::clients::TransactorPlan;
use ottla_sim_plan::store::RestorePlan;
use ottla_sim_plan::{DATA_DIR, NodePlan, NodeRole, Plan};
use ottla_sim_workload::{Role, Workload};
use ottla_sim_world::env::SimEnv;
use ottla_sim_world::history::Entry;
use ottla_sim_world::net::link::Link;
use ottla_sim_world::store::Objects;
use ottla_sim_world::world::{Kill, Program, Running, World, client_program, id_of};
use ottla_storage::remote::bucket::{Bucket, RemoteError};
use ottla_storage::remote::format::point_key;
use ottla_storage::remote::point::RestorePoint;
use ottla_storage::remote::point_reader::{PointReader, StoredLog};

use self::old_disks::snapshot::Snapshot;
use crate::broker::{self, source};
use crate::harness::SimHarness;

mod committed;
mod forms;
mod interrupted;
mod lost_points;
mod old_disks;

/// The restore points expire, and a full sweep follows.
const SETTLE_MAX: Duration = Duration::from_secs(400);
const CLIENT_MAX: Duration = Duration::from_secs(300);
/// After the faults, an operator looks so often for gaps between the store and the disks.
const GAP_LOOKS: u32 = 12;
const GAP_PATIENCE: Duration = Duration::from_secs(10);
/// All nodes are restored within this time, and start only then.
const RESTORE_TIME: Duration = Duration::from_secs(30);
const FORGOTTEN_FOR: Duration = Duration::from_secs(15);
const SECOND_URL: &str = "s3://bucket/second";
const SECOND_CLUSTER_ID: &str = "restored-cluster";

/// What is copied during a run, for its end.
#[derive(Clone, Default)]
pub struct Remains {
    /// At the time of the planned disaster.
    objects: Arc<Mutex<Option<Objects>>>,
    snapshots: Arc<Mutex<Vec<Snapshot>>>,
}

pub fn watch_store(world: &World, plan: &Arc<Plan>, checker: &Arc<StateChecker>) -> Remains {
    let remains = Remains::default();
    let Some(planned) = &plan.store else { return remains };
    checker.allow_thinning(plan);
    for look in 1..=GAP_LOOKS {
        let later = world.clone();
        let checker = checker.clone();
        let at = Duration::from_millis(plan.lasts_ms) + GAP_PATIENCE * look;
        world.scheduler.run_at(at, move || checker.trim_gaps(&later));
    }

    for at_ms in planned.old_disks.iter().flat_map(|old| [old.at_ms, old.at_ms + old.after_ms]) {
        let later = world.clone();
        let plan = plan.clone();
        let checker = checker.clone();
        let snapshots = remains.snapshots.clone();
        world.scheduler.run_at(Duration::from_millis(at_ms), move || {
            snapshots.lock().unwrap().push(Snapshot::take(&later, &plan, &checker));
        });
    }

    world.store.set_faults(planned.faults.clone());
    if let Some(restore) = &planned.restore {
        let (later, remains) = (world.clone(), remains.clone());
        world
            .scheduler
            .run_at(Duration::from_millis(restore.at_ms), move || keep_remains(&later, &remains));
    }
    remains
}

/// The disaster comes before the last reader at the latest, because later clients write records that no history has.
pub fn keep_remains(world: &World, remains: &Remains) {
    remains
        .objects
        .lock()
        .unwrap()
        .get_or_insert_with(|| world.store.with_objects(|it| it.clone()));
}

pub async fn wait_until_settled(
    world: &World,
    plan: &Plan,
    checker: &StateChecker,
) -> Result<(), Violation> {
    if plan.store.is_none() {
        return Ok(());
    }
    world.scheduler.sleep_until(world.store.landed_at()).await;
    let (until, since) = (
        world.now() + SETTLE_MAX,
        plan.has_backup().then_some(Duration::from_millis(plan.lasts_ms)),
    );
    while let Some(evidence) = checker.unsettled_store(world, since) {
        if world.now() > until {
            return Err(Violation::new(Invariant::StoreCatchesUp, evidence));
        }
        world.sleep(Duration::from_secs(3)).await;
    }
    Ok(())
}

/// Ends the first cluster, and starts others from what is left of it. Returns what was compared.
pub async fn check_remains(
    first: &World,
    plan: &Plan,
    checker: &Arc<StateChecker>,
    remains: &Remains,
    history: &[Entry],
) -> Result<Vec<String>, Violation> {
    let mut compared = Vec::new();
    let snapshots = std::mem::take(&mut *remains.snapshots.lock().unwrap());
    if let Some(planned) = plan.store.as_ref().and_then(|store| store.old_disks.as_ref())
        && let Ok(snapshots) = snapshots.try_into()
    {
        end_cluster(first, plan);
        let checks = Box::pin(old_disks::check(first, plan, checker, planned, &snapshots)).await?;
        compared.extend(checks.into_iter().map(str::to_owned));
    }

    compared.extend(Box::pin(restore_and_check(first, plan, checker, remains, history)).await?);
    Ok(compared)
}

fn end_cluster(world: &World, plan: &Plan) {
    for node in 0..plan.nodes.len() {
        world.set_frozen(node, true);
        world.kill(node, Kill::Process);
    }
}

/// Returns what was compared, which is nothing without a complete point.
async fn restore_and_check(
    first: &World,
    plan: &Plan,
    checker: &Arc<StateChecker>,
    remains: &Remains,
    history: &[Entry],
) -> Result<Vec<String>, Violation> {
    let objects = remains.objects.lock().unwrap().take();
    let (Some(planned), Some(objects)) =
        (plan.store.as_ref().and_then(|it| it.restore.as_ref()), objects)
    else {
        return Ok(Vec::new());
    };
    end_cluster(first, plan);
    checker.check_points(&objects, &checker.sample_points(&objects))?;

    let second = SecondCluster::new(first, plan, planned, objects.clone());
    let SecondCluster { world, plan, chosen, .. } = second.clone();
    let (verifying, found, given) = (checker.clone(), chosen.clone(), plan.clone());
    run_to_end(
        &world,
        &plan,
        "verifier",
        Arc::new(move |env| -> Running {
            let (checker, found, plan) = (verifying.clone(), found.clone(), given.clone());
            Box::pin(async move {
                let point = verify_and_choose(&source(&DynEnv::new(env), &plan)?, &checker)
                    .await
                    .map_err(|it| it.to_string())?;
                point.into_iter().for_each(|point| _ = found.set(point));
                Ok(())
            })
        }),
    )
    .await?;
    let Some(instant) = chosen.get().and_then(|it| checker.instant_of(it.id.number)) else {
        return Ok(Vec::new());
    };
    second.start().await?;
    let earlier = history.iter().take_while(|it| u128::from(it.at) < instant.as_nanos()).cloned();

    let whole: Vec<Entry> = earlier.chain(run_clients(&world, &plan, history).await?).collect();
    history::check_restored(&whole).map_err(|it| {
        inconsistent(format!("restored as of {instant:?}: {:?}: {}", it.invariant, it.evidence))
    })?;

    let mut compared = Box::pin(forms::check(&second, &objects)).await?;
    compared.push("restored cluster".to_owned());
    Ok(compared)
}

/// In a world of its own, with a copy of the store.
#[derive(Clone)]
pub struct SecondCluster {
    pub world: World,
    pub plan: Arc<Plan>,
    /// To be set before the start.
    pub chosen: Arc<OnceLock<RestorePoint>>,
    variation: Variation,
    /// The logs whose holes the restores have reported.
    damaged: Arc<Mutex<Vec<StoredLog>>>,
}

/// How a restore differs from that of a whole cluster.
#[derive(Clone, Default)]
struct Variation {
    options: RestoreOptions,
    forgotten_node: Option<usize>,
}

impl SecondCluster {
    pub fn new(
        first: &World,
        plan: &Plan,
        planned: &RestorePlan,
        objects: Objects,
    ) -> SecondCluster {
        SecondCluster::varied(first, second_plan(plan, planned), objects, Variation::default())
    }

    fn varied(first: &World, plan: Plan, objects: Objects, variation: Variation) -> SecondCluster {
        let world = first.beside();
        world.network.with_links(|links| links.set_usual(Link::FAST));
        world.store.with_objects(|all| *all = objects);
        world.store.set_observer(Some(Arc::new(|url, _, _| {
            if !url.starts_with(SECOND_URL) {
                inconsistent(format!("the restored cluster changes {url}")).raise();
            }
        })));

        let plan = Arc::new(plan);
        let second = SecondCluster {
            world,
            plan,
            chosen: Arc::default(),
            variation,
            damaged: Arc::default(),
        };
        for (node, planned) in second.plan.nodes.iter().enumerate() {
            let given = second.clone();
            let program =
                move |env| -> Running { Box::pin(given.clone().restore_and_serve(env, node)) };
            second.world.add_node(
                &format!("restored-{node}"),
                &planned.hardware,
                Arc::new(program),
            );
        }
        second
    }

    /// Restores all nodes, and waits until they serve.
    pub async fn start(&self) -> Result<(), Violation> {
        for &micros in &self.planned().interruptions_micros {
            self.interrupt_restore(Duration::from_micros(micros)).await?;
        }

        self.start_nodes().await
    }

    async fn start_nodes(&self) -> Result<(), Violation> {
        let SecondCluster { world, plan, .. } = self;
        (0..plan.nodes.len()).for_each(|node| world.start(node));
        wait_until(world, plan.nodes.len(), "the start", || {
            plan.brokers().all(|node| world.is_serving(node))
        })
        .await
    }

    pub async fn run_client(&self, name: &str, program: Program) -> Result<(), Violation> {
        run_to_end(&self.world, &self.plan, name, program).await
    }

    fn planned(&self) -> &RestorePlan {
        self.plan
            .store
            .as_ref()
            .and_then(|store| store.restore.as_ref())
            .expect("it was made for that")
    }

    async fn restore_and_serve(self, env: SimEnv, node: usize) -> Result<(), String> {
        let env = env.with_bounds(self.plan.bounds.clone());
        let begun = env.scheduler().now();
        if self.variation.forgotten_node == Some(node) {
            // The restored nodes would refuse a cluster that an empty one has begun.
            env.scheduler().sleep(RESTORE_TIME + FORGOTTEN_FOR).await;
        } else if !env.disk().exists(&Path::new(DATA_DIR).join("meta.properties")).unwrap_or(false)
        {
            self.restore(&DynEnv::new(env.clone()), node).await?;
            env.scheduler().sleep_until(begun + RESTORE_TIME).await;
        }

        Box::pin(broker::run(env, &self.plan, node, false)).await
    }

    async fn open_point(&self, env: &DynEnv) -> Result<PointReader, String> {
        let point = self.chosen.get().cloned().expect("it is chosen first");
        PointReader::open(&source(env, &self.plan)?, point).await.map_err(|error| error.to_string())
    }

    async fn restore(&self, env: &DynEnv, node: usize) -> Result<(), String> {
        let reader = self.open_point(env).await?;
        let options = RestoreOptions {
            brokers: self.plan.brokers().map(id_of).cold_collect(),
            downloads: self.planned().downloads,
            starts_fast: !self.planned().downloads,
            ..self.variation.options.clone()
        };

        let start = broker::settings(&self.plan, node)?;
        let restored = ottla_server::restore::restore(
            &reader,
            (&start, &FirstVoters::Configured),
            &options,
            &|_, _| (),
        )
        .await
        .map_err(|error| error.to_string())?;

        self.damaged.lock().unwrap().extend(restored.damaged);
        Ok(())
    }
}

fn inconsistent(evidence: String) -> Violation {
    Violation::new(Invariant::RestoreIsConsistent, evidence)
}

/// Of another size, without faults. Its last transactor takes over from the one that copied.
fn second_plan(first: &Plan, restore: &RestorePlan) -> Plan {
    let node =
        NodePlan { roles: NodeRole::both(), options: BTreeMap::new(), ..first.nodes[0].clone() };
    let mut plan = Plan {
        nodes: vec![node; restore.nodes],
        faults: vec![],
        voter_changes: vec![],
        ..first.clone()
    };
    plan.options.retain(|name, _| {
        !["replication.factor", "min.isr", "object.store.url", "backup.enable", "system.enable"]
            .iter()
            .any(|it| name.ends_with(it))
    });
    plan.options.insert(broker::CLUSTER_ID_FLAG.to_string(), SECOND_CLUSTER_ID.to_string());
    let store = [("object.store.url", SECOND_URL), ("backup.enable", "true")];
    plan.options.extend(
        store.iter().filter(|_| restore.has_store).map(|it| (it.0.to_string(), it.1.to_string())),
    );
    let successor = first.transactors.iter().max_by_key(|it| it.copies).cloned();
    plan.transactors.iter_mut().for_each(|it| it.copies = false);
    plan.transactors.extend(successor.map(|it| TransactorPlan { configs: BTreeMap::new(), ..it }));
    plan
}

/// Reads the two oldest points, the newest, and a random complete one, which it returns.
async fn verify_and_choose(
    bucket: &Bucket,
    checker: &StateChecker,
) -> Result<Option<RestorePoint>, RemoteError> {
    let (catalog, _) = bucket.catalog().await?;
    let mut kept = Vec::new();
    for number in catalog.first..catalog.end {
        // The checker of the store has judged the thinning.
        if bucket.exists(&point_key(number)).await? {
            kept.push(number);
        }
    }
    let complete: Vec<u64> =
        kept.iter().copied().filter(|it| checker.instant_of(*it).is_some()).collect();
    let complete = with_open_transactions(bucket, complete).await?;
    let (number, mut chosen) =
        (complete.get(bucket.env.random_u64() as usize % complete.len().max(1)).copied(), None);
    for at in
        BTreeSet::cold_from_iter(kept.iter().take(2).copied().chain(catalog.last()).chain(number))
    {
        let reader = PointReader::open(bucket, bucket.point(at).await?).await?;
        for log in reader.logs(&|_| true).await? {
            let (mut batches, mut all) = (reader.batches(&log, log.cut.start), Vec::new());
            while let Some(some) = batches.next().await? {
                all.extend(some);
            }
            let checked = checker.check_restored(log.id, log.cut.start..log.cut.end, &all);
            checked.unwrap_or_else(|violation| violation.raise());
        }
        chosen = chosen.or((Some(at) == number).then_some(reader.point));
    }
    Ok(chosen)
}

/// These points are the hardest to restore. If there are none, all `numbers` are returned.
async fn with_open_transactions(
    bucket: &Bucket,
    numbers: Vec<u64>,
) -> Result<Vec<u64>, RemoteError> {
    let mut open = Vec::new();
    for &number in &numbers {
        let point = bucket.point(number).await?;
        if point.partitions.values().any(|partition| partition.cut.has_open_transaction()) {
            open.push(number);
        }
    }
    Ok(if open.is_empty() { numbers } else { open })
}

async fn run_clients(
    world: &World,
    plan: &Arc<Plan>,
    first: &[Entry],
) -> Result<Vec<Entry>, Violation> {
    let harness =
        SimHarness { world: world.clone(), budget: Budget::of(plan), checker: Arc::default() };
    let workload = Workload::new(plan.clone(), broker::addresses(plan), Box::new(harness));
    workload.on_restored();
    workload.remember_schema_ids(first);

    // Nobody watches the coordinators of this cluster, so a short-lived id may expire at any time.
    if Duration::from_millis(plan.transactional_ids_lifetime_ms()) < CLIENT_MAX {
        workload.on_unjudged_deletion(u64::MAX);
    }

    for role in plan
        .transactors
        .len()
        .checked_sub(1)
        .map(Role::Transactor)
        .into_iter()
        .chain(plan.schemas.as_ref().map(|_| Role::RestoredSchemaClient))
        .chain([Role::LastReader])
    {
        let workload = workload.clone();
        run_to_end(
            world,
            plan,
            &role.to_string(),
            client_program(move |env| ottla_sim_workload::run_client(env, workload.clone(), role)),
        )
        .await?;
    }
    Ok(workload.history.entries())
}

async fn run_to_end(
    world: &World,
    plan: &Plan,
    name: &str,
    program: Program,
) -> Result<(), Violation> {
    let client = world.add_node(name, &plan.nodes[0].hardware, program);
    world.start(client);
    wait_until(world, client + 1, name, || !world.is_running(client)).await
}

/// Fails as soon as one of the first `hosts` does.
async fn wait_until(
    world: &World,
    hosts: usize,
    what: &str,
    is_done: impl Fn() -> bool,
) -> Result<(), Violation> {
    let until = world.now() + CLIENT_MAX;
    loop {
        (0..hosts)
            .flat_map(|host| world.exits(host))
            .try_for_each(|exit| exit.map_err(inconsistent))?;
        match is_done() {
            true => return Ok(()),
            false if world.now() > until => {
                return Err(inconsistent(format!("in the second cluster {what} does not end")));
            }
            false => world.sleep(Duration::from_millis(100)).await,
        }
    }
}
