//! Drills: one thing at a time happens to a healthy cluster, and must have the documented outcome in time.
//!
//! Under random faults nearly any delay or refusal has an excuse. Here none has. The drills come at the end of a
//! run, so the cluster has a past, and the state checkers still watch.
//!
//! `cargo sim drill --all` runs each drill once, and so does CI. One large plan in 16 has no
//! faults, and instead all drills that fit one node, or 12 on a cluster. Those that look for lost
//! records come first. With `--with`, and in runs of more than 60 s, no seed has drills alone.
//!
//! `plan/drills/table.rs` has one row for each drill: its name, what it requires of a plan, and its
//! function. `cargo sim drill NAME` runs one on the first seed whose plan meets the requirements;
//! `--seeds`, `--seed` and `--nodes` choose others, and `--save-plan FILE` keeps the plan.
//!
//! A planned drill is skipped if the plan does not meet its requirements, if the faults destroyed
//! data, or if the drill finds the cluster unfit and calls `skip`. Runs and batches print each
//! skipped drill with the reason, and `--json` has them under `drills`. `cargo sim drill` exits
//! with 24 if every seed skipped the drill.

use std::fmt::Debug;
use std::ops::Range;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use ottla_base::env::erased::DynEnv;
use ottla_base::types::TopicId;
use ottla_client::{Client, ClientOptions};
use ottla_metadata::topic::PartitionRegistration;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::alter_replica_log_dirs_request::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic, AlterReplicaLogDirsRequest,
};
use ottla_protocol::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use ottla_protocol::messages::produce_request::{
    PartitionProduceData, ProduceRequest, TopicProduceData,
};
use ottla_protocol::messages::produce_response::PartitionProduceResponse;
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord, Producer};
use ottla_protocol::wire::{Records, Request, Text};
use ottla_sim_check::state::StateChecker;
use ottla_sim_invariants::{Invariant, Violation};
use ottla_sim_plan::Plan;
use ottla_sim_plan::drills::Drill;
use ottla_sim_plan::drills::table::drill_table;
use ottla_sim_plan::fault::ReplicatedLog;
use ottla_sim_workload::BROKER_PORT;
use ottla_sim_world::disk::DiskLatency;
use ottla_sim_world::net::address_of;
use ottla_sim_world::net::link::{Link, LinkFault};
use ottla_sim_world::prng::{Prng, Subsystem};
use ottla_sim_world::world::{World, id_of, node_of};

use self::refusals::Target;
use self::tally::Tally;
use crate::operator::{Operator, Restart};

/// Waits until the condition holds, and returns an error if that takes longer than so many milliseconds.
macro_rules! within {
    ($drills:expr, $ms:expr, $condition:expr) => {{
        let begun = $drills.now_ms();
        loop {
            let (holds, took_ms) = ($condition, $drills.now_ms() - begun);
            if took_ms > $ms {
                return Err(format!("not within {} ms: {}", $ms, stringify!($condition)));
            } else if holds {
                break;
            }
            $drills.sleep(20 + took_ms / 20).await;
        }
    }};
}

mod admin;
mod backup;
mod commands;
mod controllers;
mod directories;
mod disk_errors;
mod durability;
mod elections;
mod failovers;
mod followers;
mod groups;
mod limits;
mod logs;
mod lost_controllers;
mod lost_directories;
mod mixed_group;
mod node;
mod options;
mod queues;
mod reassignments;
mod refusals;
mod replicas;
mod requests;
mod restored;
mod segments;
pub mod tally;
mod tiers;
mod transactions;

/// For a step whose speed is not what a drill is about.
const PATIENCE_MS: u64 = 60_000;
/// For a step that waits for no timer, only for some syncs of a slow disk.
const PROMPT_MS: u64 = 1500;
/// A broker reports the directories of its replicas every ten seconds.
const MOVE_REPORTED_MS: u64 = 15_000;
/// Longer than `log.retention.check.interval.ms`.
const RETENTION_PASS_MS: u64 = 360_000;

const FREQUENT_RETENTION: [(&str, &str); 1] = [("log.retention.check.interval.ms", "1000")];

/// A segment is closed after a batch or two.
const SMALL_SEGMENTS: [(&str, &str); 2] =
    [("segment.index.bytes", "24"), ("index.interval.bytes", "1")];

/// The error is the evidence.
type Outcome<T = ()> = Result<T, String>;

/// Without the box the compiler makes one function of all drills, and needs a quarter of an hour for it.
type Boxed<'a, T> = Pin<Box<dyn Future<Output = Outcome<T>> + Send + 'a>>;

#[derive(Clone)]
pub struct Cluster {
    pub world: World,
    pub plan: Arc<Plan>,
    pub checker: Arc<StateChecker>,
    pub operator: Arc<Operator>,
    pub tally: Arc<Mutex<Tally>>,
}

#[derive(Clone)]
struct Drills {
    env: DynEnv,
    world: World,
    plan: Arc<Plan>,
    checker: Arc<StateChecker>,
    operator: Arc<Operator>,
    prng: Prng,
    /// Of the current drill.
    topic: Text,
    skip_reason: Option<String>,
}

/// The program of a client. It raises what it finds.
pub async fn run(env: DynEnv, Cluster { world, plan, checker, operator, tally }: Cluster) {
    let mut prng = Prng::stream(plan.seed, Subsystem::Workload, u64::MAX, 1);
    operator.forget_repairs();
    // A connection keeps the window that it was made with.
    world.network.with_links(|links| links.set_usual(Link::FAST));
    for node in 0..plan.nodes.len() {
        world.network.reset_connections(node, 1.0, &mut prng);
    }
    let topic = Text::default();
    let mut drills = Drills {
        env,
        world,
        plan: plan.clone(),
        checker,
        operator,
        prng,
        topic,
        skip_reason: None,
    };
    for &drill in plan.drills.iter().filter(|drill| drill.fits(&plan)) {
        if let Err(evidence) = drills.carry_out(drill).await {
            Violation::new(Invariant::DrillsSucceed, format!("{drill:?}: {evidence}")).raise();
        }
        tally.lock().expect("no panic holds it").record(drill, drills.skip_reason.take());
    }
}

fn text(error: impl ToString) -> String {
    error.to_string()
}

fn expect<T: PartialEq + Debug>(what: &str, got: T, wanted: T) -> Outcome {
    if got == wanted { Ok(()) } else { Err(format!("{what}: {got:?} instead of {wanted:?}")) }
}

fn expect_code(what: &str, got: i16, wanted: ErrorCode) -> Outcome {
    expect(what, ErrorCode::from_code(got), Some(wanted))
}

/// A batch with one record.
fn batch(producer: Option<Producer>, timestamp_ms: i64, value_bytes: usize) -> Bytes {
    let mut batch = BatchBuilder::new(BatchOptions { producer, ..BatchOptions::default() });
    let value = Some(Bytes::from(vec![7; value_bytes]));
    batch.push(NewRecord { timestamp_ms, value, ..NewRecord::default() });
    batch.build()
}

macro_rules! define_begin {
    ($($name:ident [$($requirement:ident),*] $method:ident,)*) => {
        fn begin(&mut self, drill: Drill) -> Boxed<'_, ()> {
            match drill {
                $(Drill::$name => Box::pin(self.$method()),)*
            }
        }
    };
}

impl Drills {
    drill_table!(define_begin);

    async fn carry_out(&mut self, drill: Drill) -> Outcome {
        within!(self, PATIENCE_MS, self.is_healthy());
        // Each log makes the starts of later drills slower.
        if self.checker.has_topic(&self.topic) {
            // A broker that the last drill has cut off may still be fenced, and close the connection.
            let node = self.any_broker();
            within!(self, PATIENCE_MS, {
                let deleted = self.client(node).delete_topic(&self.topic).await;
                deleted.is_ok() || !self.checker.has_topic(&self.topic)
            });
        }
        self.topic = Text::new(&format!("{drill:?}"));
        // While nodes are starting, the controller takes a death for a part of a restart of all.
        self.sleep(if self.plan.nodes.len() > 1 { 10_000 } else { 1000 }).await;
        within!(self, PATIENCE_MS, self.is_healthy());
        self.world.record("drills", format!("{drill:?}"));
        self.begin(drill).await
    }

    /// Ends a drill that the state of the cluster does not allow. The report counts it as skipped.
    fn skip(&mut self, reason: &str) -> Outcome {
        self.skip_reason = Some(reason.to_string());
        Ok(())
    }

    fn now_ms(&self) -> u64 {
        self.world.now().as_millis() as u64
    }

    async fn sleep(&self, ms: u64) {
        self.world.sleep(Duration::from_millis(ms)).await;
    }

    fn is_healthy(&self) -> bool {
        self.plan.brokers().all(|node| self.world.is_serving(node) && !self.checker.is_fenced(node))
            && self.checker.under_replicated().is_none()
    }

    /// An option of the first node, if the plan sets it.
    fn option(&self, name: &str) -> Option<u64> {
        self.plan.options_of(0).get(name)?.parse().ok()
    }

    /// Each node may have an interval of its own.
    async fn wait_for_checkpoints(&self) {
        let interval_ms = |node| {
            let options = self.plan.options_of(node);
            let text = options.get("log.flush.offset.checkpoint.interval.ms");
            text.and_then(|text| text.parse().ok()).unwrap_or(60_000)
        };

        let longest: Option<u64> = self.plan.brokers().map(interval_ms).max();
        self.sleep(longest.expect("each plan has a broker") + 3000).await;
    }

    /// The latest leader of the quorum.
    fn controller(&self) -> usize {
        self.checker.nodes_by_role(&self.plan, ReplicatedLog::Metadata)[0]
    }

    /// Each sync of these nodes takes so long; `None`: as long as the plan says.
    fn set_sync_ms(&self, nodes: &[usize], ms: Option<u64>) {
        for &node in nodes {
            let usual = self.plan.nodes[node].latency.clone();
            let sync_micros = ms.map_or(usual.sync_micros.clone(), |ms| ms * 1000..ms * 1000 + 1);
            self.world.disk(node).set_latency(DiskLatency { sync_micros, ..usual });
        }
    }

    /// Breaks the links from all other nodes to this one, until `heal_links`.
    fn break_links(&self, node: usize, fault: &LinkFault, both_ways: bool) {
        self.world.network.with_links(|links| {
            for other in (0..self.plan.nodes.len()).filter(|other| *other != node) {
                links.add_fault(0, other, node, fault.clone());
                if both_ways {
                    links.add_fault(0, node, other, fault.clone());
                }
            }
        });
    }

    fn heal_links(&self) {
        self.world.network.with_links(|links| links.remove_fault(0));
    }

    /// Two brokers that the quorum can do without, one at a time.
    fn two_brokers(&mut self) -> [usize; 2] {
        let mut spare = self.plan.spare_brokers();
        [(); 2].map(|()| spare.remove(self.prng.index(spare.len())))
    }

    fn third_broker(&self, two: [usize; 2]) -> Outcome<usize> {
        Ok(self.plan.brokers().find(|node| !two.contains(node)).ok_or("no third broker")?)
    }

    fn any_broker(&mut self) -> usize {
        *self.prng.pick(&self.plan.brokers().collect::<Vec<_>>())
    }

    /// The first partition of the topic, as the committed metadata has it.
    fn partition(&self) -> Arc<PartitionRegistration> {
        let image = self.checker.image();
        image.topic(&self.topic).and_then(|topic| topic.partition(0)).cloned().unwrap_or_default()
    }

    /// The partitions of the topic.
    fn indexes(&self) -> Range<i32> {
        0..self.checker.image().topic(&self.topic).map_or(0, |topic| topic.partition_count())
    }

    fn topic_id(&self) -> Outcome<TopicId> {
        Ok(self.checker.image().topic(&self.topic).ok_or("no topic")?.id)
    }

    fn leader(&self) -> Option<usize> {
        self.partition().leader.map(node_of)
    }

    fn client(&self, node: usize) -> Client<DynEnv> {
        let bootstrap = vec![(address_of(node).to_string(), BROKER_PORT)];
        Client::new(self.env.clone(), ClientOptions { bootstrap, ..ClientOptions::default() })
    }

    async fn call<R: Request>(&self, node: usize, request: &R) -> Outcome<R::Response> {
        self.call_at(Target::broker(node), request).await
    }

    /// Waits until all brokers that run know what is committed now.
    async fn propagate(&self) -> Outcome {
        let end = self.checker.metadata_end();
        let knows = |node| !self.world.is_running(node) || self.checker.published(node) >= end;
        within!(self, PATIENCE_MS, self.plan.brokers().all(knows));
        Ok(())
    }

    /// Creates the topic with one partition, which the first of `nodes` leads.
    async fn create(&self, nodes: &[usize], configs: &[(&str, &str)]) -> Outcome {
        self.create_partitions(1, nodes, configs).await
    }

    async fn create_partitions(
        &self,
        count: i32,
        nodes: &[usize],
        configs: &[(&str, &str)],
    ) -> Outcome {
        let config = |(name, value): &(&str, &str)| CreatableTopicConfig {
            name: Text::new(name),
            value: Some(Text::new(value)),
        };
        let assignment = |partition_index| CreatableReplicaAssignment {
            partition_index,
            broker_ids: nodes.iter().map(|node| id_of(*node).0).collect(),
        };
        let topic = CreatableTopic {
            name: self.topic.clone(),
            num_partitions: -1,
            replication_factor: -1,
            assignments: (0..count).map(assignment).collect(),
            configs: configs.iter().map(config).collect(),
        };
        expect_code("CreateTopics", self.try_create(nodes[0], topic).await?, ErrorCode::None)?;
        self.propagate().await
    }

    async fn try_create(&self, node: usize, topic: CreatableTopic) -> Outcome<i16> {
        let request = CreateTopicsRequest { topics: vec![topic], ..CreateTopicsRequest::default() };
        Ok(self.call(node, &request).await?.topics.first().ok_or("no topic")?.error_code)
    }

    /// Sends one record with acks=all, and returns the error code.
    async fn produce(&self, node: usize, bytes: usize) -> Outcome<i16> {
        Ok(self.send(node, 0, batch(None, self.now_ms() as i64, bytes)).await?.error_code)
    }

    async fn send(
        &self,
        node: usize,
        index: i32,
        batch: Bytes,
    ) -> Outcome<PartitionProduceResponse> {
        let response = self.call(node, &self.produce_request(index, batch)?).await?;
        let mut partitions = response.responses.into_iter().flat_map(|it| it.partition_responses);
        Ok(partitions.next().ok_or("no partition")?)
    }

    /// Leaves records in the log of `node` that its followers may never get. No answer can say that, so
    /// this returns at the commit, or when the request times out after `wait_ms`.
    async fn append(&self, node: usize, request: &ProduceRequest, wait_ms: i32) -> Outcome {
        let request = ProduceRequest { acks: 1, timeout_ms: wait_ms, ..request.clone() };
        self.call(node, &request).await.map(drop)
    }

    fn produce_request(&self, index: i32, batch: Bytes) -> Outcome<ProduceRequest> {
        let records = Some(Records::Bytes(batch));
        let topic = TopicProduceData {
            name: self.topic.clone(),
            topic_id: self.topic_id()?,
            partition_data: vec![PartitionProduceData { index, records }],
        };
        let topic_data = vec![topic];
        Ok(ProduceRequest { acks: -1, timeout_ms: 5000, topic_data, ..ProduceRequest::default() })
    }

    /// Moves the node's replicas of a topic to a log directory, and waits until the controller has heard of it.
    async fn move_topic(&self, node: usize, name: &str, dir: &str) -> Outcome {
        self.begin_move(node, name, dir).await?;
        self.sleep(MOVE_REPORTED_MS).await;
        Ok(())
    }

    async fn begin_move(&self, node: usize, name: &str, dir: &str) -> Outcome {
        let count = self.checker.image().topic(name).ok_or("no topic")?.partition_count();
        let topic =
            AlterReplicaLogDirTopic { name: Text::new(name), partitions: (0..count).collect() };
        let dirs = vec![AlterReplicaLogDir { path: Text::new(dir), topics: vec![topic] }];
        self.call(node, &AlterReplicaLogDirsRequest { dirs }).await.map(drop)
    }

    async fn takes_records(&self, node: usize) -> bool {
        self.produce(node, 10).await == Ok(0)
    }

    async fn fill(&self, node: usize, records: usize, bytes: usize) -> Outcome {
        for _ in 0..records {
            expect_code("Produce", self.produce(node, bytes).await?, ErrorCode::None)?;
        }
        Ok(())
    }

    /// Asks the node to stop in order. Nobody kills it, or starts it again.
    fn stop(&self, node: usize) {
        const NEVER_MS: u64 = 1 << 40;
        let restart =
            Restart { down_ms: NEVER_MS, power: None, fault_id: 0, prng: self.prng.fork(0) };
        self.operator.stop(&self.world, node, NEVER_MS, restart);
    }
}
