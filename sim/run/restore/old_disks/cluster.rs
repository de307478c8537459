//! The nodes of the plan on the disks of a snapshot, in a network of their own. No state checker watches them.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use ottla_base::env::erased::DynEnv;
use ottla_sim_check::stored_records::StoredRecords;
use ottla_sim_plan::Plan;
use ottla_sim_world::env::SimEnv;
use ottla_sim_world::net::link::Link;
use ottla_sim_world::world::{Kill, Running, World, client_program};

use super::Outcome;
use super::operator::Operator;
use super::snapshot::Snapshot;
use crate::broker;
use crate::restore::{run_to_end, wait_until};

pub(super) struct CopiedCluster {
    pub world: World,
    plan: Arc<Plan>,
    /// The host of the producer, while that runs.
    writer: Mutex<Option<usize>>,
}

/// A shrunk plan may lack some of the times.
pub(super) fn start_ms(starts_ms: &[u64], node: usize) -> u64 {
    starts_ms.get(node).copied().unwrap_or(0)
}

impl CopiedCluster {
    pub fn new(world: World, plan: &Arc<Plan>, name: &str, snapshot: &Snapshot) -> CopiedCluster {
        world.network.with_links(|links| links.set_usual(Link::FAST));
        for (node, disk) in snapshot.disks.iter().enumerate() {
            let given = plan.clone();
            let is_replaced = disk.is_replaced;
            let program = move |env: SimEnv| -> Running {
                let plan = given.clone();
                Box::pin(async move { Box::pin(broker::run(env, &plan, node, is_replaced)).await })
            };

            world.add_node(
                &format!("{name}-{node}"),
                &plan.nodes[node].hardware,
                Arc::new(program),
            );
            world.disk(node).restore(disk.volume.clone());
        }
        CopiedCluster { world, plan: plan.clone(), writer: Mutex::default() }
    }

    pub fn start(&self, starts_ms: &[u64]) {
        for node in 0..self.plan.nodes.len() {
            let world = self.world.clone();
            let delay = Duration::from_millis(start_ms(starts_ms, node));
            self.world.scheduler.run_after(delay, move || world.start(node));
        }
    }

    pub async fn wait_until_serving(&self) -> Outcome {
        let serves = || self.plan.brokers().all(|node| self.world.is_serving(node));
        let waited = wait_until(&self.world, self.plan.nodes.len(), "the start", serves).await;
        waited.map_err(|violation| violation.evidence)
    }

    pub fn kill(&self) {
        (0..self.plan.nodes.len()).for_each(|node| self.world.kill(node, Kill::Process));
    }

    pub fn begin_writing(&self, value: &'static [u8]) {
        let plan = self.plan.clone();
        let program = client_program(move |env| Operator::new(&env, &plan).write(value));
        let host = self.world.add_node("writer", &self.plan.nodes[0].hardware, program);
        self.world.start(host);
        *self.writer.lock().unwrap() = Some(host);
    }

    pub fn end_writing(&self) {
        if let Some(host) = self.writer.lock().unwrap().take() {
            self.world.kill(host, Kill::Process);
        }
    }

    /// Whether the health check says that the store has seen later metadata.
    pub async fn is_refused(&self) -> Outcome<bool> {
        self.operate(|operator| async move { operator.is_refused().await }).await
    }

    pub async fn accept_disks(&self) -> Outcome {
        let plan = self.plan.clone();
        self.operate(move |operator| {
            let bucket = broker::source(operator.env(), &plan);
            async move {
                bucket?.accept_older_cluster().await.map_err(|error| error.to_string())?;
                operator.wait_until_accepted().await
            }
        })
        .await
    }

    /// Fails for a partition that lacks some of these records, unless the health check names it.
    pub async fn count_served(&self, records: StoredRecords) -> Outcome<usize> {
        self.operate(move |operator| operator.count_served(records.clone())).await
    }

    async fn operate<T: Send + 'static, F: Future<Output = Outcome<T>> + Send + 'static>(
        &self,
        work: impl Fn(Operator) -> F + Send + Sync + 'static,
    ) -> Outcome<T> {
        let result = Arc::new(Mutex::new(None));
        let plan = self.plan.clone();
        let slot = result.clone();
        let program = client_program(move |env: DynEnv| {
            let working = work(Operator::new(&env, &plan));
            let slot = slot.clone();
            async move {
                let outcome = working.await;
                *slot.lock().unwrap() = Some(outcome);
            }
        });

        let ended = run_to_end(&self.world, &self.plan, "operator", program).await;
        ended.map_err(|violation| violation.evidence)?;
        result.lock().unwrap().take().expect("it has ended by itself")
    }
}
