//! An operator's mistake with copies: the disks are older than the store, the store is older than the disks, or a clone
//! runs beside its original. It comes after the run, in worlds of their own that share one store (`StoreOutlivesOldDisks`).
//!
//! 1. A cluster whose store has seen later metadata changes nothing there, and fails its health check. Of a clone and its
//!    original, at least one does.
//! 2. The operator stops the clone, and accepts the disks if the health check asks for that.
//! 3. Each tiered partition is served whole then, or the health check names it.
//! 4. The store still has all tiered records, and its restore points.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ottla_base::types::Offset;
use ottla_sim_check::objects::format::Mark;
use ottla_sim_check::objects::{Key, StoreReader};
use ottla_sim_check::state::StateChecker;
use ottla_sim_check::stored_records::StoredRecords;
use ottla_sim_invariants::{Invariant, Violation};
use ottla_sim_plan::Plan;
use ottla_sim_plan::store::{Mistake, OldDisksPlan, STORE_URL};
use ottla_sim_world::store::{StoreFault, StoreFaultKind};
use ottla_sim_world::world::{World, id_of};

use self::cluster::CopiedCluster;
use self::snapshot::Snapshot;

mod cluster;
mod operator;
pub(super) mod snapshot;

/// Several sweeps.
const OBSERVED: Duration = Duration::from_secs(12);
/// Longer than all leaps of a run together.
const YEAR_MS: u64 = 365 * 86_400_000;

/// The error is the evidence.
type Outcome<T = ()> = Result<T, String>;

struct Scene {
    /// It has the store, and no node.
    world: World,
    plan: Arc<Plan>,
    planned: OldDisksPlan,
    records: Arc<Mutex<StoredRecords>>,
    /// For the coverage.
    compared: Vec<&'static str>,
}

/// Returns what was compared.
pub async fn check(
    first: &World,
    plan: &Plan,
    checker: &StateChecker,
    planned: &OldDisksPlan,
    [earlier, later]: &[Snapshot; 2],
) -> Result<Vec<&'static str>, Violation> {
    // Disks from before the cluster had its store are refused for good.
    if !earlier.knows_store {
        return Ok(Vec::new());
    }

    let (disks, objects) = match planned.mistake {
        Mistake::OldDisks | Mistake::Clone => (earlier, &later.objects),
        Mistake::OldStore => (later, &earlier.objects),
    };
    let points = checker.sample_points(objects);
    checker.check_points(objects, &points)?;

    let broken = |evidence| violation(format!("{:?}: {evidence}", planned.mistake));
    let records = StoredRecords::of(StoreReader(objects), &checker.lasting_partitions());
    let mut scene = Scene {
        world: first.beside(),
        plan: Arc::new(with_long_retention(plan)),
        planned: planned.clone(),
        records: Arc::new(Mutex::new(records.map_err(broken)?)),
        compared: Vec::new(),
    };
    scene.world.store.with_objects(|all| *all = objects.clone());
    let original = (planned.mistake == Mistake::Clone).then_some(later);
    scene.play(disks, original).await.map_err(broken)?;

    let objects = scene.world.store.with_objects(|all| all.clone());
    scene.records.lock().unwrap().check_kept(StoreReader(&objects)).map_err(broken)?;
    checker.check_points(&objects, &points).map_err(|found| broken(found.evidence))?;
    Ok(scene.compared)
}

fn violation(evidence: String) -> Violation {
    Violation::new(Invariant::StoreOutlivesOldDisks, evidence)
}

/// So no time gives a reason to delete, as in the first hours of a real cluster. The metadata log stays, too: a broker
/// compares the marks with it.
fn with_long_retention(plan: &Plan) -> Plan {
    let mut plan = plan.clone();
    let of_nodes = plan.nodes.iter_mut().map(|node| &mut node.options);
    for options in of_nodes.chain([&mut plan.options]) {
        options.retain(|name, _| {
            !name.starts_with("backup.thin.") && !name.starts_with("metadata.max.retention.")
        });
    }

    for name in ["backup.retention.ms", "object.store.quarantine.ms", "metadata.max.retention.ms"] {
        plan.options.insert(name.to_string(), YEAR_MS.to_string());
    }
    plan
}

impl Scene {
    async fn play(&mut self, disks: &Snapshot, original: Option<&Snapshot>) -> Outcome {
        let OldDisksPlan { starts_ms, outage_ms, writes_early, .. } = self.planned.clone();
        let original = original.map(|disks| self.cluster("original", 1, disks));
        if let Some(original) = &original {
            self.watch(original, None);
            original.start(&[]);
            original.begin_writing(operator::EARLY);
        }

        let first_start_ms =
            (0..self.plan.nodes.len()).map(|node| cluster::start_ms(&starts_ms, node)).min();
        let copy = self.cluster("copy", 2, disks);
        copy.start(&starts_ms);
        self.world.sleep(Duration::from_millis(first_start_ms.unwrap_or(0))).await;

        let later_marks = self.marks_beyond(disks.metadata_end)?;
        self.watch(&copy, (!later_marks.is_empty()).then_some(later_marks.clone()));
        self.cut_off_store(outage_ms);
        if writes_early {
            copy.begin_writing(operator::EARLY);
        }

        let both = || original.iter().chain([&copy]);
        for cluster in both() {
            cluster.wait_until_serving().await?;
        }
        self.world.sleep(Duration::from_millis(outage_ms) + OBSERVED).await;
        both().for_each(CopiedCluster::end_writing);

        let mut is_refused = copy.is_refused().await?;
        if !later_marks.is_empty() && !is_refused {
            return Err(format!(
                "the marks of {later_marks:?} are later, and the health check does not say so"
            ));
        }
        if is_refused {
            self.compared.push("old disks refused");
        }
        if let Some(original) = &original {
            let has_noticed = std::mem::replace(&mut is_refused, original.is_refused().await?);
            if !has_noticed && !is_refused {
                return Err("both clusters use the store".to_string());
            }
            self.compared.push("clone beside its original");
            copy.kill();
        }
        self.go_on_with(original.as_ref().unwrap_or(&copy), is_refused).await
    }

    async fn go_on_with(&mut self, cluster: &CopiedCluster, is_refused: bool) -> Outcome {
        self.watch(cluster, None);
        if is_refused {
            cluster.accept_disks().await?;
        }

        let earlier = self.records.lock().unwrap().clone();
        cluster.begin_writing(operator::LATE);
        self.world.sleep(OBSERVED).await;
        cluster.end_writing();

        if cluster.count_served(earlier).await? > 0 {
            self.compared.push("tiers on other disks");
        }
        cluster.kill();
        Ok(())
    }

    fn cluster(&self, name: &str, number: u64, disks: &Snapshot) -> CopiedCluster {
        CopiedCluster::new(self.world.with_same_store(number), &self.plan, name, disks)
    }

    /// The brokers that have noted metadata which no disk of a snapshot has.
    fn marks_beyond(&self, end: Offset) -> Outcome<BTreeSet<i32>> {
        self.world.store.with_objects(|objects| {
            let store = StoreReader(objects);
            let ids = self.plan.brokers().map(|node| id_of(node).0);

            let mut later = BTreeSet::new();
            for id in ids.filter(|id| store.has(Key::Mark(*id))) {
                let mark: Mark = store.load(Key::Mark(id))?;
                later.extend((mark.metadata_end > end).then_some(id));
            }
            Ok(later)
        })
    }

    /// With `later_marks` the cluster may change nothing but the object by which it tests the store.
    fn watch(&self, cluster: &CopiedCluster, later_marks: Option<BTreeSet<i32>>) {
        let records = self.records.clone();
        let probe = format!("{STORE_URL}/probe");
        cluster.world.store.set_observer(Some(Arc::new(move |url, _, objects| {
            let checked = match (Key::parse(url), &later_marks) {
                (_, Some(ids)) if url != probe => {
                    Err(format!("old disks change it, although the marks of {ids:?} are later"))
                }
                (Some(Key::Manifest(id)), _) if objects.contains_key(url) => {
                    records.lock().unwrap().on_manifest(StoreReader(objects), id)
                }
                _ => Ok(()),
            };
            checked.unwrap_or_else(|evidence| violation(format!("{url}: {evidence}")).raise());
        })));
    }

    fn cut_off_store(&self, ms: u64) {
        let at_ms = self.world.now().as_millis() as u64;
        let kind = StoreFaultKind::SlowDown;
        self.world.store.set_faults(vec![StoreFault { at_ms, ms, node: None, percent: 100, kind }]);
    }
}
