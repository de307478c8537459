//! Faults that last: one node of three stays full, slow, dead or cut off, and the other two must go on meanwhile
//! (`ProgressDuringFault`). All other checks demand progress only when everything is healed.
//!
//! The earlier faults are healed first. Then a client changes the metadata and writes with acks=all, round after
//! round, while the clients of the plan go on. Each of its operations has a time limit.
//!
//! The limit depends on what is wrong with the node:
//!
//! - It is killed, frozen, or cut off from the other nodes: `broker.session.timeout.ms` + 15 s.
//! - It has a full disk, or one where another program takes every free byte: the same. Without
//!   `log.dir.impaired.ms`: 1.5 × `replica.lag.time.max.ms` + 15 s, and partitions that it leads
//!   are excused.
//! - It has a directory whose syncs take 2 s, or hang, for the whole run: the same. After 6 s its
//!   replicas are out of the ISR and writes are quick; those of its other directory stay. If all
//!   nodes are slow, none leaves.
//! - It is cut off from the controllers alone: the same. It finds out that it leads no more
//!   (`DeposedLeaderStops`), as must a node with a sick disk. One that is cut off from all must
//!   refuse records.
//! - It pauses for a second, again and again: nobody is fenced.
//! - It has corrupt batches in two partitions that get a new replica: as for a killed node. In one,
//!   each batch is intact on some replica: all replicas must become whole, and the median write to
//!   another topic takes under 0.5 s.
//!
//! Some small worlds end with a node that is cut off or has a hanging disk, and half of those have
//! no silence timeout.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::DynEnv;
use ottla_base::types::cold::{ColdCollect, ColdSort};
use ottla_client::{CallError, Client, ClientOptions};
use ottla_metadata::topic::PartitionRegistration;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::alter_partition_reassignments_request::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use ottla_protocol::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use ottla_protocol::messages::produce_request::{
    PartitionProduceData, ProduceRequest, TopicProduceData,
};
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord};
use ottla_protocol::wire::{Records, Text};
use ottla_sim_check::state::StateChecker;
use ottla_sim_invariants::{Invariant, Violation};
use ottla_sim_plan::fault::{Fault, Lasting, PlannedFault};
use ottla_sim_plan::{CONTROLLER_PORT, Plan};
use ottla_sim_workload::BROKER_PORT;
use ottla_sim_world::net::address_of;
use ottla_sim_world::net::link::LinkFault;
use ottla_sim_world::world::{Kill, World, id_of, node_of};

use crate::nemesis::Nemesis;

mod corruption;
mod deposed;
mod health;

const IMPAIRED: &str = "log.dir.impaired.ms";
const SILENCE: &str = "broker.silence.timeout.ms";
const SLOW_SYNC: Duration = Duration::from_secs(2);

/// The operator may still restart a node for an earlier fault.
const CALM: Duration = Duration::from_secs(12);
/// For each operation before the fault, while the cluster recovers from the earlier ones.
const RECOVERY_MAX: Duration = Duration::from_secs(120);
/// An election, and a few requests that time out. The timeouts that the plan sets come on top.
const FAILOVER_MAX: Duration = Duration::from_secs(15);
/// For half of the writes beside a partition that cannot be copied. `replica.fetch.backoff.ms` is a second.
const WRITE_MAX: Duration = Duration::from_millis(500);
const REQUEST_MS_MAX: u64 = 3000;
const RETRY: Duration = Duration::from_millis(100);

/// Enough to use up a disk reserve.
const QUICK_ROUNDS: u32 = 15;
const ROUND_INTERVAL: Duration = Duration::from_secs(3);

/// Has three replicas. Partition `n` is led by node `n` at first.
const WRITTEN: &str = "lasting";
const ONLY_COPY: &str = "lasting-only-copy";

#[derive(Clone)]
pub struct Scene {
    pub world: World,
    pub plan: Arc<Plan>,
    pub checker: Arc<StateChecker>,
    pub nemesis: Nemesis,
}

struct Prober {
    env: DynEnv,
    scene: Scene,
    /// The nodes that the client asks, in turn.
    nodes: Vec<usize>,
    /// Without `log.dir.impaired.ms` a node with a full disk goes on leading its partitions, and refuses their records.
    full: Option<usize>,
    limit: Duration,
    /// What is broken if an operation takes longer.
    invariant: Invariant,
}

pub fn planned(plan: &Plan) -> Option<(&PlannedFault, Lasting)> {
    plan.faults.iter().find_map(|planned| match planned.fault {
        Fault::Lasting { kind, .. } => Some((planned, kind)),
        _ => None,
    })
}

/// The program of a client. It raises what it finds, and leaves the fault to the next healing.
pub async fn run(env: DynEnv, scene: Scene) {
    let Scene { world, plan, nemesis, .. } = scene.clone();
    let Some((planned, kind)) = planned(&plan).filter(|_| plan.can_spare_any_node()) else {
        return;
    };
    nemesis.heal(&(0..3).cold_collect());
    world.sleep(CALM).await;
    let (nodes, invariant) = (vec![0, 1, 2], Invariant::ServesOnceHealed);
    let mut prober = Prober { env, scene, nodes, full: None, limit: RECOVERY_MAX, invariant };
    prober.prepare().await;

    let node = nemesis.on_lasting(planned);
    prober.nodes.retain(|other| *other != node);
    prober.full = matches!(kind, Lasting::Full | Lasting::KeptFull)
        .then_some(node)
        .filter(|_| !is_on(&plan, IMPAIRED));
    (prober.limit, prober.invariant) = (limit(&plan, kind), Invariant::ProgressDuringFault);
    match kind {
        Lasting::Full | Lasting::KeptFull => world.disk(node).limit_space(0, None),
        Lasting::Dead => world.kill(node, Kill::Process),
        Lasting::Frozen => world.pause(node),
        Lasting::CutOff | Lasting::WithoutMetadata => world.network.with_links(|links| {
            let port = (kind == Lasting::WithoutMetadata).then_some(CONTROLLER_PORT);
            for (from, to) in prober.nodes.iter().flat_map(|it| [(node, *it), (*it, node)]) {
                links.add_fault(planned.id, from, to, LinkFault::Cut { port });
            }
        }),
        Lasting::SlowDisk => prober.sick_disk(node, planned, SLOW_SYNC).await,
        Lasting::HangingDisk => prober.sick_disk(node, planned, Duration::MAX).await,
        Lasting::AllDisksSlow => return prober.all_disks_slow().await,
        Lasting::Pauses => return prober.pauses(node).await,
        Lasting::CorruptBatches => prober.corrupt_batches(node, planned).await,
    }
    if matches!(kind, Lasting::Frozen | Lasting::CutOff) && is_on(&plan, SILENCE) {
        prober.expect_early_fencing(node).await;
    }
    let keep_full = async {
        loop {
            world.sleep(RETRY).await;
            world.disk(node).limit_space(0, None);
        }
    };
    tokio::select! {
        biased;
        () = prober.run_rounds() => {}
        () = keep_full, if kind == Lasting::KeptFull => {}
    }
    if !matches!(kind, Lasting::Frozen | Lasting::Dead) {
        prober.expect_no_former_leader(node, kind).await;
    }
    if kind == Lasting::CorruptBatches {
        prober.delete(ONLY_COPY).await;
    }
}

/// A silent node is fenced after a session. A full one sends heartbeats, and leaves the in-sync sets for its lag.
fn limit(plan: &Plan, kind: Lasting) -> Duration {
    let option = |name: &str, default_ms| {
        Duration::from_millis(
            plan.options.get(name).map_or(default_ms, |it| it.parse().expect(name)),
        )
    };
    FAILOVER_MAX
        + match kind {
            Lasting::Full | Lasting::KeptFull if !is_on(plan, IMPAIRED) => {
                option("replica.lag.time.max.ms", 30_000) * 3 / 2
            }
            _ => option("broker.session.timeout.ms", 9000),
        }
}

fn is_on(plan: &Plan, option: &str) -> bool {
    plan.options.get(option).is_some_and(|ms| ms != "0")
}

/// An error says what the client was told.
fn accepted(code: Option<i16>, also: ErrorCode) -> Result<(), String> {
    match code.and_then(ErrorCode::from_code) {
        Some(code) if code == ErrorCode::None || code == also => Ok(()),
        code => Err(format!("{code:?}")),
    }
}

impl Prober {
    async fn prepare(&self) {
        self.create(WRITTEN, &[vec![0, 1, 2], vec![1, 2, 0], vec![2, 0, 1]]).await;
        for index in 0..3 {
            self.write(WRITTEN, index).await;
        }
        self.wait_for_isr(WRITTEN, 0..3, 3).await;
    }

    async fn run_rounds(&self) {
        let Scene { world, plan, .. } = &self.scene;
        for round in 0.. {
            let topic = format!("lasting-{round}");
            self.create(&topic, std::slice::from_ref(&self.nodes)).await;
            self.write(&topic, 0).await;
            self.delete(&topic).await;
            for index in 0..3 {
                self.write(WRITTEN, index).await;
            }
            if round >= QUICK_ROUNDS && world.now() >= Duration::from_millis(plan.lasts_ms) {
                return;
            }
            world.sleep(if round < QUICK_ROUNDS { RETRY } else { ROUND_INTERVAL }).await;
        }
    }

    async fn expect_quick_writes(&self, index: i32, beside: &str) {
        let (world, mut times) = (&self.scene.world, vec![]);
        for _ in 0..QUICK_ROUNDS {
            let begun = world.now();
            self.write(WRITTEN, index).await;
            times.push(world.now() - begun);
            world.sleep(RETRY).await;
        }
        times.cold_sort();
        if times[times.len() / 2] > WRITE_MAX {
            Violation::new(
                self.invariant,
                format!("beside {beside}, writes to {WRITTEN}-{index} take {times:?}"),
            )
            .raise();
        }
    }

    /// Repeats an operation until it succeeds, each time with the next node.
    async fn within_limit<F>(&self, what: String, attempt: impl Fn(usize) -> F)
    where
        F: Future<Output = Result<(), String>>,
    {
        let (world, begun) = (&self.scene.world, self.scene.world.now());
        for &node in self.nodes.iter().cycle() {
            let (result, took) = (attempt(node).await, world.now() - begun);
            if took > self.limit {
                let (limit, nodes) = (self.limit, &self.nodes);
                let evidence =
                    format!("the nodes {nodes:?} do not {what} within {limit:?}: {result:?}");
                Violation::new(self.invariant, evidence).raise();
            }
            if result.is_ok() {
                return;
            }
            world.sleep(RETRY).await;
        }
    }

    async fn wait_for_isr(&self, topic: &str, indexes: std::ops::Range<i32>, len: usize) {
        for index in indexes {
            self.within_limit(format!("have {topic}-{index} in sync"), |_| async move {
                let partition = self.partition(topic, index);
                if partition.isr.len() == len { Ok(()) } else { Err(format!("{partition:?}")) }
            })
            .await;
        }
    }

    /// `replicas` has the nodes of each partition.
    async fn create(&self, topic: &str, replicas: &[Vec<usize>]) {
        let assignment = |(partition_index, nodes): (i32, &Vec<usize>)| {
            let broker_ids = nodes.iter().map(|node| id_of(*node).0).collect();
            CreatableReplicaAssignment { partition_index, broker_ids }
        };
        let config = |(name, value): (&str, &str)| CreatableTopicConfig {
            name: Text::new(name),
            value: Some(Text::new(value)),
        };
        let isr_min = if replicas[0].len() > 1 { "2" } else { "1" };
        let configs = [
            ("min.insync.replicas", isr_min),
            // One segment has all batches.
            ("segment.index.bytes", "1048576"),
        ];
        let topics = vec![CreatableTopic {
            name: Text::new(topic),
            num_partitions: -1,
            replication_factor: -1,
            assignments: (0..).zip(replicas).map(assignment).collect(),
            configs: configs.map(config).into(),
        }];
        let request = &CreateTopicsRequest { topics, ..CreateTopicsRequest::default() };
        self.within_limit(format!("create {topic}"), |node| async move {
            let response =
                self.client(node).call(None, request).await.map_err(|it| it.to_string())?;
            accepted(response.topics.first().map(|it| it.error_code), ErrorCode::TopicAlreadyExists)
        })
        .await;
    }

    async fn delete(&self, topic: &str) {
        self.within_limit(format!("delete {topic}"), |node| async move {
            match self.client(node).delete_topic(topic).await {
                Err(CallError::ErrorResponse { code: ErrorCode::UnknownTopicOrPartition }) => {
                    Ok(())
                }
                deleted => deleted.map_err(|error| error.to_string()),
            }
        })
        .await;
    }

    async fn reassign(&self, topic: &str, nodes: &[usize]) {
        let replicas = Some(nodes.iter().map(|node| id_of(*node).0).collect());
        let partitions = vec![ReassignablePartition { partition_index: 0, replicas }];
        let topics = vec![ReassignableTopic { name: Text::new(topic), partitions }];
        let request = &AlterPartitionReassignmentsRequest { topics, ..Default::default() };
        self.within_limit(format!("reassign {topic}"), |node| async move {
            let response =
                self.client(node).call(None, request).await.map_err(|it| it.to_string())?;
            let partition = response.responses.first().and_then(|it| it.partitions.first());
            accepted(partition.map(|it| it.error_code), ErrorCode::None)
        })
        .await;
    }

    /// One record with acks=all, to the leader that the committed metadata names.
    async fn write(&self, topic: &str, index: i32) {
        self.within_limit(format!("take a record in {topic}-{index}"), |_| async move {
            let partition = self.partition(topic, index);
            let leader = partition.leader.map(node_of).ok_or_else(|| format!("{partition:?}"))?;
            if self.full == Some(leader) {
                return Ok(());
            }
            let records = Some(Records::Bytes(self.batch()));
            let topic_data = vec![TopicProduceData {
                name: Text::new(topic),
                topic_id: self.scene.checker.image().topic(topic).ok_or("no topic")?.id,
                partition_data: vec![PartitionProduceData { index, records }],
            }];
            let request =
                ProduceRequest { acks: -1, timeout_ms: 2000, topic_data, ..Default::default() };
            let response = self.client(leader).call(None, &request).await;
            let response = response.map_err(|error| format!("{error}; {partition:?}"))?;
            let first = response.responses.first().and_then(|it| it.partition_responses.first());
            let written = accepted(first.map(|it| it.error_code), ErrorCode::None);
            written.map_err(|code| format!("{code}; {partition:?}"))
        })
        .await;
    }

    /// All have the same size.
    fn batch(&self) -> Bytes {
        let mut batch = BatchBuilder::new(BatchOptions::default());
        let timestamp_ms = self.env.clock().wall_ms();
        batch.push(NewRecord {
            timestamp_ms,
            value: Some(vec![7; 50].into()),
            ..Default::default()
        });
        batch.build()
    }

    fn partition(&self, topic: &str, index: i32) -> Arc<PartitionRegistration> {
        let image = self.scene.checker.image();
        image.topic(topic).and_then(|topic| topic.partition(index)).cloned().unwrap_or_default()
    }

    fn client(&self, node: usize) -> Client<DynEnv> {
        let bootstrap = vec![(address_of(node).to_string(), BROKER_PORT)];
        let options =
            ClientOptions { bootstrap, request_timeout_ms: REQUEST_MS_MAX, ..Default::default() };
        Client::new(self.env.clone(), options)
    }
}
