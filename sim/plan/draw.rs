//! From a seed to a plan: the swarm. Each part draws from a stream of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_base::types::cold::ColdCollect;
use ottla_sim_world::disk::DiskLatency;
use ottla_sim_world::net::link::Link;
use ottla_sim_world::prng::{Prng, Subsystem};
use ottla_sim_world::world::{Hardware, Kill};

use self::clients::Swarm;
use self::stories::{STORIES, STORY_MS, Story};
use super::fault::{Class, Fault};
use super::features::Feature;
use super::{
    DATA_DIR, FORMAT, LOG_DIRS, LastKill, Move, NodePlan, NodeRole, Plan, PlannedMove, SECOND_DIR,
    VoterChange,
};
use crate::drills::DRILLS_PER_RUN;

mod addresses;
mod age;
mod calm;
mod cleanup;
mod clients;
mod faults;
pub mod gate;
pub mod interruptions;
mod lasting;
mod limits;
mod machine;
mod mirror;
mod no_budget;
mod options;
mod overtaken_reads;
mod partitions;
mod script;
mod small;
pub mod stories;
mod tenants;
pub(crate) mod tiny;
mod transactors;
mod unreliable;

/// Runs that end with a stop in order, and then with the power.
const STOPS_AT_END: f64 = 0.3;

/// Runs that are idle before the last power loss, which then finds nothing unsynced.
const IDLES_AT_END: f64 = 0.12;
/// Of the others, those that wait for background work after the last reading.
const RESTS_AT_END: f64 = 0.15;

/// One in so many seeds has the proxy of `ottla chaos`.
const PROXY_EVERY: u64 = 10;
/// Runs with all features at once.
const WITH_EVERYTHING: f64 = 0.1;
/// Of the runs without a story, those in which the nodes have production's timeouts and sizes.
const WITH_DEFAULTS: f64 = 0.12;

/// Each audit replays whole logs, so a long run has no more than a short one.
const AUDITS_MAX: u64 = 20;
const AUDIT_EVERY_MS: u64 = 1200;

/// Runs in which nobody waits for the syncs of topics.
const WITHOUT_FLUSH: f64 = 0.15;

/// One in so many short runs has many drills instead of faults. Who asks for long runs wants faults.
const DRILLS_ALONE_EVERY: u64 = 16;
const SHORT_RUN_MS_MAX: u64 = 60_000;

/// One in so many runs has faults at the rare steps of its disks, too.
const RARE_STEPS_EVERY: u64 = 5;

/// One in so many runs has faults that cause retries, and faults just after them.
const AFTER_RETRIES_EVERY: u64 = 5;

/// One in so many runs has reads and syncs that outlast a change of leaders.
const ACROSS_HANDOVER_EVERY: u64 = 5;

/// The share of runs in which producers begin near their last epoch.
const NEAR_LAST_EPOCH: f64 = 0.3;

/// The shares of runs that begin with a story.
const CLUSTERS_WITH_STORY: f64 = 0.4;
const SINGLE_NODES_WITH_STORY: f64 = 0.03;

/// Options that no client should notice, with values that make rare work common.
const RARE_OPTIONS: [(&str, &[&str]); 14] = [
    ("metadata.log.segment.ms", &["300", "3000", "20000"]),
    ("metadata.log.max.snapshot.interval.ms", &["0", "10000"]),
    ("metadata.max.retention.ms", &["-1", "5000"]),
    ("controller.quorum.fetch.snapshot.max.bytes", &["1000"]),
    ("replica.fetch.max.bytes", &["1000"]),
    ("replica.fetch.response.max.bytes", &["3000"]),
    ("replica.high.watermark.checkpoint.interval.ms", &["500"]),
    ("offsets.load.buffer.size", &["1", "300"]),
    ("transaction.state.log.load.buffer.size", &["1", "300"]),
    ("offsets.topic.compression.codec", &["1", "2", "3", "4"]),
    ("log.roll.jitter.ms", &["300"]),
    ("log.cleaner.io.max.bytes.per.second", &["100000"]),
    ("log.segment.delete.delay.ms", &["0", "1000"]),
    ("num.recovery.threads.per.data.dir", &["1", "8"]),
];
const WITH_RARE_OPTION: f64 = 0.25;

/// Options of all nodes that are drawn only to make more happen in less time. So are all of a single node's own.
const TUNED_OPTIONS: [&str; 9] = [
    "log.segment.bytes",
    "log.index.size.max.bytes",
    "log.index.interval.bytes",
    "broker.session.timeout.ms",
    "broker.heartbeat.interval.ms",
    "replica.lag.time.max.ms",
    "controller.quorum.election.timeout.ms",
    "controller.quorum.fetch.timeout.ms",
    "metadata.max.idle.interval.ms",
];

/// How many nodes the cluster of a run has, one as likely as the other.
const SIZES: [usize; 10] = [1, 1, 1, 1, 3, 3, 3, 3, 3, 5];

impl Plan {
    /// Of one node.
    pub fn draw(seed: u64, lasts_ms: u64) -> Plan {
        Plan::draw_without_story(seed, lasts_ms, 1)
    }

    /// Of one node or several.
    pub fn draw_any(seed: u64, lasts_ms: u64) -> Plan {
        Plan::draw_with(seed, lasts_ms, None, &[])
    }

    /// Of so many nodes, if that is given, and with at least these features.
    pub fn draw_with(seed: u64, lasts_ms: u64, nodes: Option<usize>, with: &[Feature]) -> Plan {
        let is_free = nodes.is_none() && with.is_empty();
        if is_free && Plan::has_two_clusters(seed, lasts_ms) {
            return Plan::draw_two_clusters(seed);
        }
        if is_free && Plan::is_tiny_world(seed, lasts_ms) {
            return Plan::draw_short_without_budget(seed)
                .unwrap_or_else(|| Plan::draw_tiny_world(seed));
        }
        if is_free && Plan::is_small_world(seed, lasts_ms) {
            return match Plan::is_small_without_budget(seed, lasts_ms) {
                true => Plan { is_small: true, ..Plan::draw_without_budget(seed, lasts_ms) },
                false => Plan::draw_small_world(seed, lasts_ms),
            };
        }
        Plan::draw_large(seed, lasts_ms, nodes, with)
    }

    /// As `draw_with`, but never a small world.
    pub fn draw_large(seed: u64, lasts_ms: u64, nodes: Option<usize>, with: &[Feature]) -> Plan {
        let stream = |number| Prng::stream(seed, Subsystem::Plan, number, 0);
        let size = *stream(12).pick(&SIZES);
        let is_short = lasts_ms <= SHORT_RUN_MS_MAX;
        if seed.is_multiple_of(DRILLS_ALONE_EVERY) && is_short && with.is_empty() {
            return Plan::draw_drills_alone(seed, nodes.unwrap_or(size), &mut stream(44));
        }

        if with.is_empty() && Plan::is_interrupted(seed, lasts_ms, nodes) {
            return Plan::draw_interrupted(seed, lasts_ms, &stream);
        }

        let with = if stream(46).happens(WITH_EVERYTHING) { Feature::all() } else { with };
        if with.is_empty() && Plan::has_overtaken_reads(seed, lasts_ms, nodes.unwrap_or(size)) {
            return Plan::draw_overtaken_reads(seed, lasts_ms, stream(214));
        }

        if with.is_empty() && nodes.is_none() && Plan::is_without_budget(seed, lasts_ms, size) {
            return Plan::draw_without_budget(seed, lasts_ms);
        }

        let wanted: BTreeSet<Feature> = with.iter().copied().cold_collect();
        let size = if wanted.len() == Feature::all().len() { size.max(3) } else { size };
        let base = Plan::draw_base(seed, lasts_ms, nodes.unwrap_or(size), wanted);
        let mut plan = base.with_story(&stream).unwrap_or_else(|| base.without_story(&stream));

        plan.draw_bounds(&mut stream(210));
        plan.draw_machine(&mut stream(390));
        if seed % PROXY_EVERY == PROXY_EVERY - 3 {
            let proxied = Plan { has_proxy: true, core: vec![], ..plan.clone() };
            plan = if proxied.suits_proxy() { proxied } else { plan };
        }
        plan.ends_early = !plan.idles && !stream(47).happens(RESTS_AT_END);
        if plan.ends_early {
            // They begin when the cluster is at rest.
            plan.drills.clear();
        }
        plan.draw_lifetimes();
        plan.draw_leak_check(&mut stream(331));
        plan
    }

    /// Without faults, clients are held to times that the proxy would break. Logins have a port of their own. And
    /// the proxy accepts connections for a dead node, so a client would not go on to the next one.
    pub fn suits_proxy(&self) -> bool {
        !self.faults.is_empty() && self.logins.is_none() && self.heals_all_nodes()
    }

    fn draw_interrupted(seed: u64, lasts_ms: u64, stream: &dyn Fn(u64) -> Prng) -> Plan {
        let wanted = BTreeSet::from([Feature::Queues]);
        let mut plan = Plan::draw_base(seed, lasts_ms, interruptions::NODES, wanted);
        plan.draw_interruptions();
        // More features would keep a deposed broker busy until its calls have ended.
        plan.draw_queue(&mut stream(160));
        plan.draw_store(&mut stream(190));
        plan.keep_queue_behind();
        plan.shrink_bounds(&mut stream(210), |_, prng| prng.happens(0.8));
        plan.ends_early = !plan.idles;
        plan
    }

    /// `None` if it draws none, or one that leaves no room for a wanted feature.
    fn with_story(&self, stream: &dyn Fn(u64) -> Prng) -> Option<Plan> {
        let prng = &mut stream(40);
        let nodes = self.nodes.len();
        let fitting: Vec<&Story> = STORIES.iter().filter(|story| story.nodes == nodes).collect();
        let share = if nodes > 1 { CLUSTERS_WITH_STORY } else { SINGLE_NODES_WITH_STORY };
        if self.lasts_ms < STORY_MS || fitting.is_empty() || !prng.happens(share) {
            return None;
        }

        let mut plan = prng.pick(&fitting).told_in(self.clone());
        plan.draw_disk_health(&mut stream(140));
        plan.draw_features(stream);
        self.wanted.iter().all(|feature| plan.has(*feature)).then_some(plan)
    }

    fn without_story(mut self, stream: &dyn Fn(u64) -> Prng) -> Plan {
        let is_damaged = self.faults.iter().any(|planned| planned.fault.class() == Class::Damage);
        if !is_damaged && stream(48).happens(WITH_DEFAULTS) {
            self.use_defaults();
        } else {
            self.draw_unreliable_node(&mut stream(90));
            addresses::add(&mut stream(70), &mut self);
            self.draw_disk_health(&mut stream(140));
            self.draw_sick_node(&mut stream(141));
        }
        faults::add_lateness(&mut stream(242), &mut self);
        self.draw_features(stream);
        faults::add_refused_requests(&mut stream(245), &mut self);
        self
    }

    /// Those that fit beside any faults, so they are drawn after them.
    fn draw_features(&mut self, stream: &dyn Fn(u64) -> Prng) {
        tenants::add(&mut stream(150), self);
        if self.queue.is_none() {
            self.draw_queue(&mut stream(160));
        }
        self.draw_streams(&mut stream(188));
        if self.store.is_none() {
            self.draw_store(&mut stream(190));
        }
        self.draw_logins(&mut stream(154));
        self.draw_monitor(&mut stream(200));
        self.draw_schemas(&mut stream(220));
    }

    fn use_defaults(&mut self) {
        for name in RARE_OPTIONS.map(|(name, _)| name).into_iter().chain(TUNED_OPTIONS) {
            self.options.remove(name);
        }
        self.nodes.iter_mut().for_each(|node| node.options.clear());
        self.has_default_safeguards = true;
        // The checkers look for it in the plan.
        self.options.insert("log.cleaner.enable".to_string(), true.to_string());
        self.drills.clear();
    }

    /// Without the features of `draw_features`, too.
    pub fn draw_without_story(seed: u64, lasts_ms: u64, nodes: usize) -> Plan {
        Plan::draw_base(seed, lasts_ms, nodes, BTreeSet::new())
    }

    fn draw_base(seed: u64, lasts_ms: u64, nodes: usize, wanted: BTreeSet<Feature>) -> Plan {
        let stream = |node, number| Prng::stream(seed, Subsystem::Plan, node, number);
        let configuration = &mut stream(0, 0);
        let mut plan = Plan { wanted, ..Plan::draw_nodes(seed, lasts_ms, nodes, configuration) };
        plan.draw_workload(configuration, &stream);
        plan.draw_around_faults(&stream);
        plan
    }

    /// Without topics, clients and faults.
    fn draw_nodes(seed: u64, lasts_ms: u64, nodes: usize, configuration: &mut Prng) -> Plan {
        assert!(nodes > 0, "somebody must serve");
        let stream = |node, number| Prng::stream(seed, Subsystem::Plan, node, number);
        let (first, options) = node(configuration);
        let others = (1..nodes as u64).map(|number| node(&mut stream(7, number)).0);
        Plan {
            format: FORMAT,
            seed,
            lasts_ms,
            wanted: BTreeSet::new(),
            is_small: false,
            is_gate: false,
            focus: None,
            nodes: [first].into_iter().chain(others).collect(),
            options,
            options_during_faults: BTreeMap::new(),
            has_default_safeguards: false,
            bounds: BTreeMap::new(),
            first_values: Default::default(),
            offload_ms: 0,
            cores: None,
            link: link(configuration),
            device: Default::default(),
            topics: vec![],
            producers: vec![],
            consumers: vec![],
            admins: vec![],
            peers: vec![],
            members: vec![],
            committer: vec![],
            voter_changes: vec![],
            moves: vec![],
            models: vec![],
            tables: vec![],
            consumer_members: vec![],
            transactors: vec![],
            tenants: vec![],
            logins: None,
            access_changes: vec![],
            queue: None,
            store: None,
            streams: None,
            monitor: None,
            schemas: None,
            lifetimes: None,
            mirror: None,
            audits: 0,
            operations: vec![],
            has_proxy: false,
            has_no_budget: false,
            has_last_resort: false,
            faults: vec![],
            core: vec![],
            calm_ms: None,
            misstep_percent: 0,
            leak_check: None,
            last_stop: configuration.happens(STOPS_AT_END),
            idles: stream(16, 0).happens(IDLES_AT_END),
            last_kill: Some(last_power_loss(configuration)),
            ends_early: false,
            skips_inspection: false,
            judges_error_lines: true,
            drills: vec![],
        }
    }

    /// Topics, their clients, and the random faults.
    fn draw_workload(&mut self, configuration: &mut Prng, stream: &dyn Fn(u64, u64) -> Prng) {
        let nodes = self.nodes.len();
        let swarm = Swarm::draw(configuration);
        self.options.append(&mut swarm.options(configuration));
        self.topics = swarm.topics(configuration);
        if nodes > 1 {
            self.draw_cluster_options(&mut stream(11, 0));
            self.draw_voter_changes(&mut stream(13, 0));
        }
        self.producers = clients::producers(&|number| stream(1, number), self);
        self.consumers = clients::consumers(&|number| stream(3, number), self);
        if nodes > 1 {
            self.draw_racks(&mut stream(12, 0));
            self.draw_throttles(&mut stream(13, 0));
        }
        self.draw_moves(&mut stream(14, 0), &mut stream(15, 0));
        self.admins = swarm.admins(&|number| stream(4, number), self);
        self.peers = swarm.peers(&|number| stream(5, number), self);
        self.models = clients::models(&|number| stream(7, number), self);
        self.faults = faults::draw(&mut stream(2, 0), self);
        if nodes > 1 {
            self.draw_ends(&mut stream(8, 0));
        }
    }

    /// The parts that depend on the random faults.
    fn draw_around_faults(&mut self, stream: &dyn Fn(u64, u64) -> Prng) {
        self.draw_coordinated(stream);
        self.draw_aimed_faults(stream);
        self.draw_rare_settings(stream);
        self.draw_drills(&mut stream(42, 0), DRILLS_PER_RUN);
        self.draw_relaxed_topics(&mut stream(6, 0));
        self.draw_lasting_fault(&mut stream(135, 0));
    }

    fn draw_rare_settings(&mut self, stream: &dyn Fn(u64, u64) -> Prng) {
        self.draw_first_epochs(&mut stream(72, 0));
        self.draw_transactor_versions(&mut stream(73, 0));
        self.draw_rare_options(&mut stream(43, 0));
    }

    fn draw_aimed_faults(&mut self, stream: &dyn Fn(u64, u64) -> Prng) {
        if self.seed % RARE_STEPS_EVERY == 1 && !self.faults.is_empty() {
            faults::add_at_rare_steps(&mut stream(45, 0), self);
        }
        if self.seed % AFTER_RETRIES_EVERY == 2 && !self.faults.is_empty() {
            faults::add_after_retries(&mut stream(71, 0), self);
        }
        if self.has_faults_between_steps() {
            faults::add_between_steps(&mut stream(211, 0), self);
        }
        if self.seed % ACROSS_HANDOVER_EVERY == 4
            && self.brokers().count() > 1
            && !self.faults.is_empty()
        {
            faults::add_across_handover(&mut stream(212, 0), self);
        }
    }

    fn draw_relaxed_topics(&mut self, prng: &mut Prng) {
        if prng.happens(WITHOUT_FLUSH) {
            self.disable_flush(*prng.pick(&[2, 100, i64::MAX]));
            for topic in self.topics.iter_mut().filter(|_| prng.happens(0.5)) {
                topic.configs.insert("flush.ms".to_string(), "700".to_string());
            }
        }
    }

    /// A transactional producer of version 2 takes an epoch for each transaction, the others only now and then.
    fn draw_first_epochs(&mut self, prng: &mut Prng) {
        if !prng.happens(NEAR_LAST_EPOCH) {
            return;
        }
        for producer in self.producers.iter_mut().filter(|it| it.first_sequence == 0) {
            producer.first_epoch = i16::MAX - prng.between(0..3) as i16;
        }
        for transactor in &mut self.transactors {
            let left_max = if transactor.version == 2 { 10 } else { 3 };
            transactor.first_epoch = i16::MAX - 1 - prng.between(0..left_max) as i16;
        }
    }

    fn draw_rare_options(&mut self, prng: &mut Prng) {
        for (name, values) in RARE_OPTIONS {
            if prng.happens(WITH_RARE_OPTION) {
                self.options.insert(name.to_string(), prng.pick(values).to_string());
            }
        }
    }

    /// Groups, transactions, and compacted topics.
    fn draw_coordinated(&mut self, stream: &dyn Fn(u64, u64) -> Prng) {
        self.draw_classic_groups(stream);
        self.draw_transactions(stream);
        self.draw_compaction(stream);
        self.draw_consumer_members(&|number| stream(32, number));
        self.draw_cleanup(&|number| stream(136, number));
        self.audits = (self.lasts_ms / AUDIT_EVERY_MS).min(AUDITS_MAX);
    }

    fn draw_classic_groups(&mut self, stream: &dyn Fn(u64, u64) -> Prng) {
        self.members = clients::members(&|number| stream(9, number), self);
        if !self.members.is_empty() {
            self.options.append(&mut clients::group_options(&mut stream(10, 0)));
            // An empty group without offsets expires, also one that an inspector is about to describe.
            let interval_ms = (self.lasts_ms + 300_000).max(600_000).to_string();
            self.options.insert("offsets.retention.check.interval.ms".to_string(), interval_ms);
            self.committer = clients::committer(&mut stream(10, 1), self);
        }
    }

    fn draw_transactions(&mut self, stream: &dyn Fn(u64, u64) -> Prng) {
        self.transactors = transactors::draw(&|number| stream(20, number), self);
        if !self.transactors.is_empty() {
            self.draw_transaction_options(&mut stream(21, 0));
            clients::committer_transactions(&mut stream(10, 2), &mut self.committer);
        }
    }

    fn draw_compaction(&mut self, stream: &dyn Fn(u64, u64) -> Prng) {
        self.draw_tables(&|number| stream(31, number));
        self.draw_compacted_transactions(&mut stream(22, 0));
    }

    /// Who commits the metadata, how many replicas there are, and how soon a silent node is given up.
    fn draw_cluster_options(&mut self, prng: &mut Prng) {
        let nodes = self.nodes.len();
        // The first ones decide. The others, if there are any, have one role alone, or only serve.
        let controllers = *prng.pick(&[nodes, nodes, nodes.div_ceil(2) | 1, 1]);
        let are_apart = controllers < nodes && prng.happens(0.5);
        for (node, planned) in self.nodes.iter_mut().enumerate() {
            planned.roles = match node < controllers {
                true if are_apart => vec![NodeRole::Controller],
                true => NodeRole::both(),
                false => vec![NodeRole::Broker],
            };
        }
        let brokers = self.brokers().count();
        let replication = brokers.min(*prng.pick(&[1, 2, 3, 3, 3, 4, 5]));
        for topic in &mut self.topics {
            let isr_min = replication.min(*prng.pick(&[1, 1, 2, 2, 2, 3, 5]));
            let name = "min.insync.replicas".to_string();
            topic.configs.insert(name, isr_min.to_string());
        }
        let mut set = |name: &str, value: usize| {
            self.options.insert(name.to_string(), value.to_string());
        };
        set("default.replication.factor", replication);
        set("offsets.topic.replication.factor", brokers.min(3));
        set("broker.session.timeout.ms", *prng.pick(&[3000, 9000]));
        set("broker.heartbeat.interval.ms", *prng.pick(&[500, 2000]));
        set("replica.lag.time.max.ms", *prng.pick(&[3000, 10_000, 30_000]));
        set("controller.quorum.election.timeout.ms", *prng.pick(&[300, 1000]));
        set("controller.quorum.fetch.timeout.ms", *prng.pick(&[1500, 2000]));
        // Records that say nothing are most of the work of an idle cluster.
        set("metadata.max.idle.interval.ms", *prng.pick(&[500, 5000, 5000, 0]));
    }

    /// Nodes and consumers in two racks: a consumer may read the replica that is near.
    fn draw_racks(&mut self, prng: &mut Prng) {
        if prng.happens(0.5) {
            return;
        }
        let selector = "org.apache.kafka.common.replica.RackAwareReplicaSelector";
        self.options.insert("replica.selector.class".to_string(), selector.to_string());
        for node in &mut self.nodes {
            node.rack = Some(prng.pick(&["a", "b"]).to_string());
        }
        for consumer in &mut self.consumers {
            consumer.rack = Some(prng.pick(&["a", "b"]).to_string());
        }
    }

    /// Replicas that are behind are copied slowly.
    fn draw_throttles(&mut self, prng: &mut Prng) {
        if prng.happens(0.7) {
            return;
        }
        for role in ["leader", "follower"] {
            let rate = *prng.pick(&[200_000, 1 << 20, 1 << 30]);
            let name = format!("{role}.replication.throttled.rate");
            self.options.insert(name, rate.to_string());
            for topic in &mut self.topics {
                let name = format!("{role}.replication.throttled.replicas");
                topic.configs.insert(name, "*".to_string());
            }
        }
    }

    /// Which controllers lose their votes. Those that only decide may lose their disks, too, but no more than a
    /// minority of them.
    fn draw_voter_changes(&mut self, prng: &mut Prng) {
        let controllers: Vec<usize> = self.controllers().collect();
        if controllers.len() < 3 || prng.happens(0.5) {
            return;
        }
        let every = prng.log_duration(Duration::from_secs(2)..Duration::from_secs(40));
        let mut at = prng.duration(Duration::from_secs(1)..every);
        // Not both in one run: then a majority might be gone for good.
        let only_decides = self.nodes[controllers[0]].roles == [NodeRole::Controller];
        let loses_disk = only_decides && prng.happens(0.7);
        while at.as_millis() < u128::from(self.lasts_ms) {
            let node = *prng.pick(&controllers);
            let at_ms = at.as_millis() as u64;
            self.voter_changes.push(VoterChange { at_ms, node, loses_disk });
            at += prng.duration(Duration::ZERO..every * 2);
        }
    }

    /// Whether nodes have two log directories, and what is moved.
    fn draw_moves(&mut self, prng: &mut Prng, directories: &mut Prng) {
        if directories.happens(0.25) {
            self.options.insert(LOG_DIRS.to_string(), format!("{DATA_DIR},{SECOND_DIR}"));
        }
        if prng.happens(0.5) || (self.nodes.len() == 1 && !self.has_second_dir()) {
            return;
        }
        let brokers: Vec<usize> = self.brokers().collect();
        let every = prng.log_duration(Duration::from_secs(1)..Duration::from_secs(20));
        let mut at = prng.duration(Duration::from_secs(1)..every * 2);
        while at.as_millis() < u128::from(self.lasts_ms) {
            let in_directories = self.has_second_dir() && (brokers.len() == 1 || prng.happens(0.4));
            let what = match prng.index(6) {
                _ if in_directories => Move::ToDirectory { second: prng.happens(0.5) },
                0 => Move::Cancel,
                1 => Move::Elect,
                _ => {
                    let mut left = brokers.clone();
                    let mut brokers = vec![];
                    while !left.is_empty() {
                        brokers.push(left.remove(prng.index(left.len())));
                    }
                    Move::To { brokers }
                }
            };
            let topic = prng.index(self.topics.len());
            let partition = prng.index(self.topics[topic].partitions as usize) as i32;
            let planned = PlannedMove { at_ms: at.as_millis() as u64, topic, partition, what };
            self.moves.push(planned.clone());
            if let Move::ToDirectory { second } = planned.what
                && directories.happens(0.5)
            {
                // At once, so that the copy is still under way.
                self.moves
                    .push(PlannedMove { what: Move::ToDirectory { second: !second }, ..planned });
            }
            at += prng.duration(Duration::ZERO..every * 2);
        }
    }

    /// Which nodes are enough when the faults are over, and which lose their power in the end.
    fn draw_ends(&mut self, prng: &mut Prng) {
        let nodes = self.nodes.len();
        let controllers: Vec<usize> = self.controllers().collect();
        let majority = partitions::subset(prng, controllers.len(), controllers.len() / 2 + 1);
        self.core = match self.has_dynamic_voters() {
            // Any majority may be asked for.
            true => controllers.clone(),
            false => majority.into_iter().map(|at| controllers[at]).collect(),
        };
        let size = if prng.happens(0.5) { nodes } else { 1 + prng.index(nodes) };
        if let Some(last) = &mut self.last_kill {
            last.nodes = partitions::subset(prng, nodes, size);
        }
    }

    /// No topic waits for its syncs. Then nobody can say what a power loss or a failed sync may
    /// lose, so there are none, and everything must be kept.
    fn disable_flush(&mut self, flush_messages: i64) {
        for topic in &mut self.topics {
            topic.configs.insert("flush.messages".to_string(), flush_messages.to_string());
        }
        if let Some(last) = &mut self.last_kill {
            last.how = Kill::Process;
        }
        self.faults.retain(|planned| planned.fault.class() != Class::DiskErrors);
        for planned in &mut self.faults {
            match &mut planned.fault {
                Fault::Kill { how, .. } => *how = Kill::Process,
                Fault::Stop { power, .. } => *power = None,
                Fault::DiskFull { repair, .. }
                | Fault::FewFiles { repair, .. }
                | Fault::Damage { repair, .. } => repair.power = None,
                _ => {}
            }
        }
    }
}

/// A node, and what it and all others are told.
fn node(prng: &mut Prng) -> (NodePlan, BTreeMap<String, String>) {
    let drift = if prng.happens(0.1) { 50_000 } else { 500 };
    let signed = |prng: &mut Prng, max: u64| prng.between(0..2 * max + 1) as i64 - max as i64;
    let hardware = Hardware {
        drift_ppm: signed(prng, drift),
        wall_offset_ms: signed(prng, 10_000),
        disk_bytes: 1 << 30,
    };
    let sync_max = *prng.pick(&[300, 3000, 30_000]);
    let latency = DiskLatency { sync_micros: 100..sync_max, ..DiskLatency::default() };
    // A full index rolls a segment, so that small ones make many segments. `log.segment.bytes` may
    // not be below 1 MiB.
    let segment_bytes = *prng.pick(&[1 << 20, 1 << 30]);
    let index_bytes = *prng.pick(&[48, 120, 1200, 10 << 20]);
    let index_interval = *prng.pick(&[64, 1024, 4096]);
    let checkpoint_ms = *prng.pick(&[500, 5000, 60_000]);
    let snapshot_bytes: u64 = *prng.pick(&[200, 2000, 20 << 20]);
    // Not thousands of snapshots: each new one looks at all others.
    let metadata_bytes = *prng.pick(&[1000, 200 * snapshot_bytes]);
    // So small that the last batch of a read or of a fetch is cut.
    let metadata_fetch_bytes = *prng.pick(&[1, 300, 1 << 20]);
    let own = [
        ("log.flush.offset.checkpoint.interval.ms", checkpoint_ms.to_string()),
        ("metadata.log.max.record.bytes.between.snapshots", snapshot_bytes.to_string()),
        ("metadata.max.retention.bytes", metadata_bytes.to_string()),
        ("controller.quorum.fetch.max.bytes", metadata_fetch_bytes.to_string()),
    ];
    let common = [
        ("log.segment.bytes", segment_bytes.to_string()),
        ("log.index.size.max.bytes", index_bytes.to_string()),
        ("log.index.interval.bytes", index_interval.to_string()),
        ("log.retention.ms", "-1".to_string()),
        // The clocks of brokers and clients are days apart here.
        ("log.message.timestamp.after.max.ms", i64::MAX.to_string()),
    ];
    let owned = |(name, value): (&str, String)| (name.to_string(), value);
    let options = own.into_iter().map(owned).cold_collect();
    let node = NodePlan { roles: NodeRole::both(), rack: None, hardware, latency, options };
    (node, common.into_iter().map(owned).cold_collect())
}

fn last_power_loss(prng: &mut Prng) -> LastKill {
    LastKill { how: faults::kill(prng, Class::PowerLoss), nodes: vec![0] }
}

fn link(prng: &mut Prng) -> Link {
    let latency_max = *prng.pick(&[200, 1500, 50_000]);
    let bytes_per_second = *prng.pick(&[1 << 17, 1 << 23, 1 << 30]);
    let loss_ppm = *prng.pick(&[0, 0, 1000, 20_000]);
    let tiny_window_ppm = *prng.pick(&[0, 0, 20_000, 200_000]);
    let latency_micros = 50..latency_max;
    Link { latency_micros, bytes_per_second, loss_ppm, tiny_window_ppm }
}

#[cfg(test)]
mod tests;
