//! What a run will do: configuration, workload and faults as explicit data.
//!
//! A seed becomes a plan before anything runs, a plan is JSON, and a run is a function of its plan.
//! So a failing run can be kept, read and shrunk. What remains to the seed while the run lasts are
//! the small things (latencies, torn sectors, the order of tasks), each from a stream of its own.
//! There are no fractions in a plan: they would not survive JSON to the last bit.
//!
//! Start at [`Plan`]. `draw` makes one from a seed, `fault` lists what can go wrong, `clients` has
//! the common clients, and `drills` chooses how the run ends. Most other files hold the part of one
//! feature. Plans are kept for years, so a new field needs a default.
//!
//! Old plans remain valid when the format changes: a new field gets `#[serde(default)]` with a
//! default that keeps the old behaviour. If this is impossible, `crate::FORMAT` is raised, and the
//! kept plans are rewritten. A plan with another format or an unknown field is refused, because a
//! plan that has silently lost a field no longer tests its bug.
//!
//! # What a seed draws
//!
//! One seed in 29 draws two clusters with a mirror between them (`plan/draw/mirror.rs`). A batch
//! with `--nodes`, `--with` or a `--time` outside of 10 to 60 has none.
//!
//! Of 100 other seeds, 88 draw a tiny world (`plan/draw/tiny.rs`): one subsystem on one node or three, a
//! few clients that hurry, and five seconds of faults. A batch with `--nodes`, `--with` or a `--time`
//! outside of 5 to 60 has none.
//!
//! One in three of the others draw a small world (`plan/draw/small.rs`). It has three nodes, one partition,
//! at most one feature (or a backup with transactions), and sessions of 0.9 s. A short fault
//! strikes about every second, and a kill may follow at a step of the failover. Its run ends
//! without the wait for background work. A batch with `--nodes`, `--with` or a `--time` below 5 has
//! no small worlds. One in seven of these seeds draws a plan without a budget instead. The other
//! seeds draw a large plan:
//!
//! - 6 in 10: a cluster of three or five nodes; four of ten clusters begin with a story.
//! - 3 to 7 in 10, each: `tiers`, `backup`, `logins`, `queues`, `streams`, `transactions`,
//!   `groups`, `compaction`, `monitoring`, `schemas`. `--with` asks for them.
//! - 1 in 10: all of these at once, in a cluster.
//! - 1 in 20: three brokers, each of which is deposed while its reads, syncs or threads wait
//!   (`plan/draw/interruptions.rs`).
//! - 1 in 28: one node on which a few reads hang, while retention and compaction take their
//!   segments (`plan/draw/overtaken_reads.rs`).
//! - 1 in 10: if it has faults that all heal, and no logins: the proxy of `ottla chaos` before the
//!   applications, so that the invariants judge its faults (`run/proxy.rs`).
//! - 1 in 8 without a story: production's timeouts, segment sizes and safeguards.
//! - 1 in 4: an idle end, for the checks of background work and the store's garbage.
//! - 1 in 22: no budget: any file and any disk of three brokers may be lost. `--no-budget` asks for
//!   these.
//! - 1 in 16: no faults, and many drills.
//!
//! Tiny and small worlds may be old (`plan/draw/age.rs`). In half of them offsets, epochs and
//! producer ids start just below a limit of 16 or 32 bits. In a quarter, files take up to minutes
//! to remove. One tiny seed in 31 draws a short plan without a budget instead.
//!
//! Numbers and switches are also drawn from the broker's table of options (`plan/draw/options.rs`).
//! A small world gets values that no client may notice. In a plan without a budget, one broker gets
//! 0, -1 and the ends of each range. That file lists the options that are left out, with the
//! reasons.
//!
//! Plans without drills in which all nodes heal also get short sessions, lifetimes and intervals,
//! and often leaps of all clocks by hours or days (`plan/lifetimes.rs`).
//!
//! Tiny and small worlds also shrink the limits and pools among the options, as far as their
//! clients can still be served (`plan/draw/limits.rs`).
//!
//! Simulated records are few and small, so plans also shrink the bounds on one step of long work
//! (`src/base/limits/bound.rs`), slow down other threads, and strike between two steps. A batch
//! names each bound that it did not reach, and each kind of work that it did not interrupt. That
//! fails a batch with 1,000 large plans, unless `--nodes`, `--with` or a `--time` below 20 rules
//! out the plans that aim at them.
//!
//! Three in four tiny and small worlds also shrink some or most of the broker's constant times,
//! pools and numbers of attempts, each to no less than the least value of its row. Most have a
//! journal that wraps after a few flushes (`plan/bounds.rs`).
//!
//! A test over drawn plans demands that each feature meets a cluster with faults in a fifth of the
//! large plans, and each pair in a twentieth. A batch prints these counts, and its simulated
//! seconds under faults for each CPU second.
//!
//! `log.dir.impaired.ms`, `broker.silence.timeout.ms`, `controller.quorum.restart.wait.ms` and
//! `log.scrub.interval.ms` are 0 unless a plan sets them, because drills and `cargo sim stories`
//! count on slow failovers. Seven in ten drawn plans do. Their writes take time, and half of them
//! have no `syncfs` (`world/disk/device.rs`).
//!
//! A plan has a list of nodes, each with its roles, rack, hardware and options, and options that
//! all of them share. `--nodes N` asks for clusters of one size. Roles are combined or split,
//! topics have one to five replicas, and `min.insync.replicas` may be all of them. An administrator
//! moves partitions to other brokers, takes moves back and asks for elections
//! (`workload/mover.rs`). In some small worlds the code of `ottla cluster reassign`, `balance`,
//! `moves` and `decommission` does that, also for the coordinators' logs. Such a command may be
//! interrupted, but if it succeeds, its moves must be complete. If `can-stop` passes while the
//! metadata stands still, no partition may need that broker for its minimum ISR. A quarter of all
//! plans, also of single nodes, have two log directories, between which replicas move, also those
//! of compacted and of internal topics. Between nodes the network falls apart in the shapes that
//! break quorums (`plan/draw/partitions.rs`): one node is cut off, two halves, halves that meet in
//! one node, a ring in which all majorities differ, one direction only; for everything or for what
//! controllers say to each other. Links between nodes also become slow, and their connects hang.
//! Several nodes lose their power at the same moment, or are restarted in turn.

#![cfg(madsim)]

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::limits::bound::Bound;
use ottla_controller::topics::check_name;
use ottla_sim_world::disk::DiskLatency;
use ottla_sim_world::disk::device::Device;
use ottla_sim_world::first_values::FirstValues;
use ottla_sim_world::net::link::Link;
use ottla_sim_world::world::{Hardware, Kill};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use self::clients::{
    AdminPlan, CommitterStep, ConsumerPlan, MemberPlan, ModelPlan, PeerPlan, ProducerPlan,
    TopicPlan, TransactorPlan,
};
use self::consumer_members::ConsumerMemberPlan;
use self::fault::{Fault, PlannedFault};
use self::tables::TablePlan;
use self::tenants::{AccessChange, TenantPlan};

pub mod bounds;
pub mod clients;
pub mod commands;
pub mod consumer_members;
pub mod draw;
pub mod drills;
pub mod fault;
pub mod features;
pub mod library;
pub mod lifetimes;
pub mod logins;
pub mod mirror;
pub mod monitor;
pub mod operations;
pub mod queue;
pub mod rights;
pub mod schemas;
pub mod store;
pub mod streams;
pub mod tables;
pub mod tenants;

/// Raised when old plans mean something else.
pub const FORMAT: u32 = 3;

/// On a narrower link a request may time out although nothing is broken.
pub const HEALTHY_BYTES_PER_SECOND: u64 = 1 << 20;

/// Where brokers listen.
pub const BROKER_PORT: u16 = 9092;
/// Where controllers listen.
pub const CONTROLLER_PORT: u16 = 9093;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Plan {
    pub format: u32,
    pub seed: u64,
    /// How long faults strike, in simulated time. Then everything heals and is read back.
    pub lasts_ms: u64,
    /// The features that were not left to chance when it was drawn. A run does not read this.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub wanted: BTreeSet<features::Feature>,
    /// It was drawn as a small world, which has only the wanted features.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_small: bool,
    /// It is a world of the gate (`plan/draw/gate.rs`), so the run fails if a check uses an excuse.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_gate: bool,
    /// The subsystem of a tiny world, which counts as a small one, too. A run does not read this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub focus: Option<features::Focus>,
    /// In the order of their host numbers; clients come behind them.
    pub nodes: Vec<NodePlan>,
    /// What all nodes are told, by Kafka's names. A node's own options come on top.
    #[serde(default)]
    pub options: BTreeMap<String, String>,
    /// These come on top until `lasts_ms`. Then the nodes reload their options without them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub options_during_faults: BTreeMap<String, String>,
    /// The nodes keep the safeguards that the simulator otherwise turns off (`broker.rs`).
    #[serde(default)]
    pub has_default_safeguards: bool,
    /// Of all nodes. The others are as in production.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub bounds: BTreeMap<Bound, usize>,
    #[serde(default, skip_serializing_if = "FirstValues::is_usual")]
    pub first_values: FirstValues,
    /// During the faults, work on another thread takes up to this time more.
    #[serde(default)]
    pub offload_ms: u64,
    /// Of each node. Plans that do not say have five.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cores: Option<usize>,
    pub link: Link,
    /// Of all nodes.
    #[serde(default)]
    pub device: Device,
    pub topics: Vec<TopicPlan>,
    pub producers: Vec<ProducerPlan>,
    pub consumers: Vec<ConsumerPlan>,
    pub admins: Vec<AdminPlan>,
    pub peers: Vec<PeerPlan>,
    /// Of one group.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<MemberPlan>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub committer: Vec<CommitterStep>,
    #[serde(default)]
    pub models: Vec<ModelPlan>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tables: Vec<TablePlan>,
    /// Of one group, whose coordinator assigns the partitions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub consumer_members: Vec<ConsumerMemberPlan>,
    /// Some write transactions, and others copy them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub transactors: Vec<TransactorPlan>,
    /// They log in. If there are any, the nodes have an authorizer, and clients without a login are super users.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tenants: Vec<TenantPlan>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub access_changes: Vec<AccessChange>,
    /// The nodes and the ordinary clients log in, too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub logins: Option<logins::LoginPlan>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub streams: Option<streams::StreamsPlan>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue: Option<queue::QueuePlan>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store: Option<store::StorePlan>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub monitor: Option<monitor::MonitorPlan>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schemas: Option<schemas::SchemasPlan>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lifetimes: Option<lifetimes::LifetimesPlan>,
    /// The nodes are two clusters, and a mirror copies the topics from one to the other.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mirror: Option<mirror::MirrorPlan>,
    /// About so many times during the faults, each coordinator is compared with its log.
    #[serde(default)]
    pub audits: u64,
    /// The applications reach the brokers through the proxy of `ottla chaos`, which adds its own faults.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_proxy: bool,
    /// Faults may destroy every copy of a record, so the run is checked for safety alone.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_no_budget: bool,
    /// After a run without a budget, an operator holds unclean elections where no leader is left.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_last_resort: bool,
    /// In the order of `at_ms`.
    pub faults: Vec<PlannedFault>,
    /// Controllers lose their votes. If there are any, the voters are in the metadata log, and a controller
    /// without a vote asks for one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub voter_changes: Vec<VoterChange>,
    /// Partitions that move to other brokers, in the order of `at_ms`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub moves: Vec<PlannedMove>,
    /// An operator runs these commands one after the other. The nodes have an authorizer then.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub operations: Vec<operations::PlannedOperation>,
    /// When faults are over these nodes are healed, and must be enough; none stands for all. The
    /// others stay as they are until the clients are served again.
    #[serde(default)]
    pub core: Vec<usize>,
    /// The load goes on after the faults, until all parties have advanced steadily for so long.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub calm_ms: Option<u64>,
    /// How often members, transactional producers and readers with sessions repeat or skip a step.
    #[serde(default)]
    pub misstep_percent: u8,
    /// When the clients have been served, the gauges of the nodes must return to their idle values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leak_check: Option<LeakCheck>,
    /// Whether the nodes are stopped in order, one after the other, before the last kill.
    #[serde(default)]
    pub last_stop: bool,
    /// Whether the cluster must finish its background work before that, and survive the death of a broker.
    #[serde(default)]
    pub idles: bool,
    /// What happens to nodes, at the same moment, before the last reading.
    pub last_kill: Option<LastKill>,
    /// Nobody waits for background work after the last reading. That takes minutes of an idle cluster.
    #[serde(default)]
    pub ends_early: bool,
    /// The inspector does not come. Its questions are a third of the work of a tiny world.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skips_inspection: bool,
    /// Each ERROR line of a node needs a cause (`run/error_lines.rs`).
    #[serde(default)]
    pub judges_error_lines: bool,
    /// After all other checks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub drills: Vec<drills::Drill>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NodePlan {
    #[serde(default = "NodeRole::both")]
    pub roles: Vec<NodeRole>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rack: Option<String>,
    pub hardware: Hardware,
    pub latency: DiskLatency,
    /// By Kafka's names.
    #[serde(default)]
    pub options: BTreeMap<String, String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeRole {
    Broker,
    Controller,
}

impl NodeRole {
    pub fn both() -> Vec<NodeRole> {
        vec![NodeRole::Broker, NodeRole::Controller]
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct VoterChange {
    pub at_ms: u64,
    pub node: usize,
    /// It loses its disk, and comes back as another voter. If not, an administrator takes its vote.
    #[serde(default)]
    pub loses_disk: bool,
}

/// Where the brokers of the simulation keep their data.
pub const DATA_DIR: &str = "/data";

/// Some nodes have this log directory, too, on the same disk. The metadata stays in the first one.
pub const SECOND_DIR: &str = "/more";
/// Until a node has a snapshot of the metadata, each start syncs the whole file system, and so hides a missing sync.
pub const EARLY_SNAPSHOTS: (&str, &str) =
    ("metadata.log.max.record.bytes.between.snapshots", "1000");

/// The option that gives nodes a second log directory.
pub const LOG_DIRS: &str = "log.dirs";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PlannedMove {
    pub at_ms: u64,
    /// Its number among the topics of the plan.
    pub topic: usize,
    pub partition: i32,
    pub what: Move,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Move {
    /// To as many of these brokers as there are replicas.
    To { brokers: Vec<usize> },
    /// To all of these brokers, which may change the replication factor.
    ToExactly { brokers: Vec<usize> },
    /// What is under way is taken back.
    Cancel,
    /// The preferred replica of each partition is to lead it.
    Elect,
    /// The leader's replica, to the other log directory or back.
    ToDirectory { second: bool },
    /// Of all partitions. The command is interrupted if it takes longer.
    ByCommand { command: commands::Command, within_ms: u64 },
    /// `ottla cluster can-stop` for each broker. Its verdicts are judged, and nothing is stopped.
    AskToStop,
    /// An unclean election of the partition. It may cost records, so it is only drawn without a budget.
    ElectUnclean,
    /// The broker is unregistered if it is fenced, whatever replicas it has.
    Unregister { node: usize },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LeakCheck {
    /// Only the gauges that fall as soon as the clients are gone.
    Prompt,
    /// Also those that wait for the end of a session, or for the removal of a file.
    Patient,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LastKill {
    pub how: Kill,
    pub nodes: Vec<usize>,
}

impl Plan {
    /// A field that the text lacks takes its default.
    pub fn parse(text: &str) -> Result<Plan, String> {
        let text = text.trim_start_matches('\u{feff}');
        let mut file: Value = serde_json::from_str(text).map_err(|error| error.to_string())?;
        // The files of the corpus and of the planted bugs have more than their plan.
        let plan = file.get_mut("plan").map(Value::take).unwrap_or(file);
        if plan["format"] != FORMAT {
            return Err(format!("its `format` is {}, and only {FORMAT} runs", plan["format"]));
        }

        let mut unknown = Vec::new();
        let plan: Plan = serde_ignored::deserialize(plan, |path| {
            unknown.push(path.to_string().replace(".?", ""))
        })
        .map_err(|error| error.to_string())?;
        if !unknown.is_empty() {
            return Err(format!("correct or remove the unknown fields {}", unknown.join(", ")));
        }
        if !plan.has_roles() {
            return Err(
                "`nodes` needs a broker and a controller, and a role for each node".to_owned()
            );
        }
        if let Some(topic) = plan.topics.iter().find(|topic| check_name(&topic.name).is_err()) {
            return Err(format!(
                "`topics` has the name {:?}; use up to 249 ASCII letters, digits, '.', '_' and '-'",
                topic.name
            ));
        }
        plan.check_topics()?;
        plan.check_budget()?;
        plan.check_lateness()?;
        plan.check_mirror()?;
        Ok(plan)
    }

    fn check_topics(&self) -> Result<(), String> {
        let uses_first = !(self.members.is_empty()
            && self.committer.is_empty()
            && self.consumer_members.is_empty()
            && self.transactors.is_empty()
            && self.moves.is_empty());

        let mut used = Vec::from_iter(uses_first.then_some(0));
        used.extend(self.producers.iter().map(|producer| producer.topic));
        used.extend(self.consumers.iter().flat_map(|consumer| &consumer.topics));
        used.extend(self.admins.iter().flat_map(|admin| &admin.steps).map(|step| step.topic));

        match used.into_iter().find(|topic| *topic >= self.topics.len()) {
            Some(topic) => Err(format!("a client uses topic {topic}; add it to `topics`")),
            None => Ok(()),
        }
    }

    /// The older faults are left out, because a saved plan may aim them at a client's host.
    fn check_lateness(&self) -> Result<(), String> {
        let count = self.nodes.len();
        for PlannedFault { id, fault, .. } in &self.faults {
            if let Fault::Echo { node, .. }
            | Fault::StaleClients { node, .. }
            | Fault::OneRightLess { node, .. }
            | Fault::LateTasks { node, .. } = *fault
                && node >= count
            {
                return Err(format!("fault {id} has the `node` {node}; use one below {count}"));
            }
            if matches!(fault, Fault::OneRightLess { .. }) && self.logins.is_none() {
                return Err(format!("fault {id} needs `logins`"));
            }
        }
        Ok(())
    }

    fn check_budget(&self) -> Result<(), String> {
        if self.has_no_budget && self.nodes.iter().any(|node| node.roles.len() > 1) {
            return Err("with `has_no_budget`, give each of the `nodes` one role".to_owned());
        }

        let damages_objects = self.store.as_ref().is_some_and(|store| !store.damages.is_empty());
        if damages_objects && !self.has_no_budget {
            return Err("`store.damages` needs `has_no_budget`".to_owned());
        }

        let may_lose_data =
            |node| self.has_no_budget && self.brokers().any(|broker| broker == node);
        for PlannedFault { id, fault, .. } in &self.faults {
            if let Fault::DamageFile { node, .. } | Fault::LoseDisk { node, .. } = *fault
                && !may_lose_data(node)
            {
                return Err(format!(
                    "fault {id} needs `has_no_budget`, and a broker as its `node`"
                ));
            }
        }
        Ok(())
    }

    /// All that a node is told.
    pub fn options_of(&self, node: usize) -> BTreeMap<String, String> {
        let NodePlan { roles, rack, options, .. } = &self.nodes[node];
        let mut all = self.options.clone();
        if let [role] = &roles[..] {
            all.insert("process.roles".to_string(), format!("{role:?}").to_lowercase());
        }
        if let Some(rack) = rack {
            all.insert("broker.rack".to_string(), rack.clone());
        }
        all.extend(options.clone());
        all
    }

    /// The nodes that clients talk to.
    pub fn brokers(&self) -> impl Iterator<Item = usize> + '_ {
        self.nodes_as(NodeRole::Broker)
    }

    /// The nodes that commit the metadata log.
    pub fn controllers(&self) -> impl Iterator<Item = usize> + '_ {
        self.nodes_as(NodeRole::Controller)
    }

    /// Whether there is somebody to serve and to decide, and nobody idle.
    pub fn has_roles(&self) -> bool {
        self.brokers().next().is_some()
            && self.controllers().next().is_some()
            && self.nodes.iter().all(|node| !node.roles.is_empty())
    }

    fn nodes_as(&self, role: NodeRole) -> impl Iterator<Item = usize> + '_ {
        (0..self.nodes.len()).filter(move |node| self.nodes[*node].roles.contains(&role))
    }

    /// Whether the voters are in the metadata log.
    pub fn has_dynamic_voters(&self) -> bool {
        !self.voter_changes.is_empty()
    }

    /// Whether the cluster begins with the feature levels of the newest Kafka. If not, it begins with those of
    /// 4.1, as one that was upgraded.
    pub fn has_newest_features(&self) -> bool {
        let mirrors_queue = self.mirror.as_ref().is_some_and(mirror::MirrorPlan::has_queue);
        self.streams.is_some() || self.queue.is_some() || mirrors_queue
    }

    /// Whether the nodes, the store and the network work throughout.
    pub fn is_fault_free(&self) -> bool {
        self.faults.is_empty()
            && self.store.as_ref().is_none_or(|store| store.faults.is_empty())
            && self.link.loss_ppm == 0
            && self.link.bytes_per_second >= HEALTHY_BYTES_PER_SECOND
    }

    /// Whether no node stays broken after the faults.
    pub fn heals_all_nodes(&self) -> bool {
        self.core.is_empty()
            && !self.faults.iter().any(|planned| matches!(planned.fault, Fault::Lasting { .. }))
    }

    /// Whether nodes have two log directories.
    pub fn has_second_dir(&self) -> bool {
        self.options.contains_key(LOG_DIRS)
    }

    /// Whether a fault may destroy something that no other node has.
    pub fn may_destroy_last_copy(&self) -> bool {
        self.has_no_budget
            || self.faults.iter().any(|planned| matches!(planned.fault, Fault::Damage { .. }))
    }

    /// One of committed records and one of all, where there are transactions.
    pub fn transaction_readers(&self) -> usize {
        if self.transactors.is_empty() { 0 } else { 2 }
    }

    /// The nodes, then the clients by their kinds, then who prepares.
    pub fn hosts(&self) -> usize {
        let Plan { nodes, producers, consumers, admins, peers, models, .. } = self;
        let groups = self.members.len()
            + self.consumer_members.len()
            + usize::from(!self.committer.is_empty());
        let others = peers.len() + models.len() + self.tables.len() + groups;
        let others = others + self.transactors.len() + self.transaction_readers();
        let others = others + usize::from(self.has_dynamic_voters());
        let others = others + usize::from(!self.moves.is_empty());
        let others = others + self.tenants.len() + usize::from(!self.tenants.is_empty());
        let others = others + self.streams_clients();
        let others = others + self.queue_clients() + usize::from(self.library().is_some());
        let others = others + usize::from(self.logins.is_some());
        let others = others + usize::from(self.audits > 0) + usize::from(self.monitor.is_some());
        let others = others + self.schema_clients() + usize::from(!self.operations.is_empty());
        let others = others + usize::from(self.reuses_names());
        nodes.len() + producers.len() + consumers.len() + admins.len() + others + 1
    }
}
