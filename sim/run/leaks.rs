//! Reads the gauges of the nodes after the clients have gone, until each has shown its idle value
//! (`check/gauges.rs`). This comes before the last kill, which would free all that has leaked.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use ottla_server::monitor::gauges::Gauges;
use ottla_sim_check::gauges::{Busy, Reading, Surroundings};
use ottla_sim_invariants::{Invariant, Violation};
use ottla_sim_plan::operations::{Operation, PlannedOperation};
use ottla_sim_plan::{DATA_DIR, LeakCheck, Plan, SECOND_DIR};
use ottla_sim_world::disk::files_below;
use ottla_sim_world::disk::volume::Volume;
use ottla_sim_world::world::World;

/// A fetch or a commit may wait for half of this after its client has gone.
const PROMPT_MAX: Duration = Duration::from_secs(60);
/// A session ends, then a checkpoint follows, then the removal of its files: a minute each.
const LATE_MAX: Duration = Duration::from_secs(300);

/// The pause between two readings doubles within this range.
const PAUSE_MIN: Duration = Duration::from_millis(30);
const PAUSE_MAX: Duration = Duration::from_secs(4);

/// With at most this `connections.max.idle.ms`, the connection of a lost client must end in time.
const SHORT_IDLE_MS: usize = 10_000;

/// The gauges of the latest process of each node.
#[derive(Default)]
pub struct NodeGauges(Mutex<BTreeMap<usize, Gauges>>);

impl NodeGauges {
    /// To be called by the process that starts. A twin runs a node's program on another host.
    pub fn on_start(&self, world: &World) -> Gauges {
        let gauges = Gauges::default();
        self.0.lock().unwrap().extend(world.current_node().map(|host| (host, gauges.clone())));
        gauges
    }

    pub async fn wait_until_idle(&self, world: &World, plan: &Plan) -> Result<(), Violation> {
        let Some(check) = plan.leak_check else { return Ok(()) };
        let begun = world.now();
        for node in 0..plan.nodes.len() {
            self.wait_for_node(world, plan, node, check, begun).await?;
        }
        Ok(())
    }

    /// Background work never ends, so one reading at its idle value is enough for a series.
    async fn wait_for_node(
        &self,
        world: &World,
        plan: &Plan,
        node: usize,
        check: LeakCheck,
        begun: Duration,
    ) -> Result<(), Violation> {
        let first_read = world.now();
        let mut pending: Option<BTreeMap<String, Busy>> = None;
        let mut pause = PAUSE_MIN;
        loop {
            if let Some(reading) = self.read(world, node).await {
                let mut busy = reading.busy(&surroundings(world, plan, node));
                busy.retain(|_, series| check == LeakCheck::Patient || !series.is_late);
                busy.retain(|name, _| pending.as_ref().is_none_or(|old| old.contains_key(name)));
                if busy.is_empty() {
                    return Ok(());
                }
                pending = Some(busy);
            }

            let are_all_late = pending.as_ref().is_some_and(|all| all.values().all(is_late));
            if world.now() - first_read > if are_all_late { LATE_MAX } else { PROMPT_MAX } {
                return Err(leak(world, node, world.now() - begun, pending));
            }
            world.sleep(pause).await;
            pause = PAUSE_MAX.min(pause * 2);
        }
    }

    /// `None` while the node does not serve.
    async fn read(&self, world: &World, node: usize) -> Option<Reading> {
        let gauges = self.0.lock().unwrap().get(&node).cloned()?;
        if !world.intends_to_serve(node) {
            return None;
        }

        // The scrape has a task of its own, so the tasks are counted first.
        let tasks = world.tasks(node);
        let text = gauges.read().await?;
        let mut reading = Reading::parse(&text);
        for (name, count) in tasks {
            reading.add(format!("tasks{{{name}}}"), count);
        }
        reading.add("open_files".to_owned(), world.disk(node).with_volume(Volume::open_files));
        Some(reading)
    }
}

fn is_late(series: &Busy) -> bool {
    series.is_late
}

fn surroundings(world: &World, plan: &Plan, node: usize) -> Surroundings {
    let nodes = plan.nodes.len();
    let lost = world.network.accepted_from(node, 0..0);
    let must_time_out = plan.idle_ms_max() <= SHORT_IDLE_MS;
    let makes_orphan = |planned: &&PlannedOperation| {
        matches!(planned.operation, Operation::AbortHanging | Operation::AbortOrphan)
    };

    Surroundings {
        nodes,
        peers: world.network.accepted_from(node, 0..nodes) - lost,
        lost: if must_time_out { 0 } else { lost },
        segments: world.disk(node).with_volume(count_segments),
        orphans: plan.operations.iter().filter(makes_orphan).count(),
        fetch_sessions_max: plan.limit("max.incremental.fetch.session.cache.slots"),
        store_cache_bytes_max: plan.limit("object.store.cache.bytes"),
    }
}

/// Closed segments of the metadata log must not stay open, so they do not count.
fn count_segments(volume: &Volume) -> usize {
    let files = [DATA_DIR, SECOND_DIR].map(|dir| files_below(volume, Path::new(dir)));
    let names = files.iter().flatten().map(|path| path.to_string_lossy());
    names.filter(|name| name.ends_with(".log") && !name.contains("__cluster_metadata")).count()
}

fn leak(
    world: &World,
    node: usize,
    waited: Duration,
    pending: Option<BTreeMap<String, Busy>>,
) -> Violation {
    let name = world.name(node);
    let Some(pending) = pending else {
        let evidence = format!("{name} does not serve {waited:.0?} after the clients have gone");
        return Violation::new(Invariant::ServesOnceHealed, evidence);
    };

    let lines = pending.iter().map(|(series, busy)| format!("\n{series} {}", busy.value));
    let lines: String = lines.collect();
    let evidence = format!("{name} is not idle {waited:.0?} after the clients have gone:{lines}");
    Violation::new(Invariant::NothingLeaked, evidence)
}
