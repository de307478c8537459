//! The sweep over a node's files: one file is damaged at a time, and clients ask what they asked before.
//!
//! 1. No answer differs.
//! 2. A node that refuses an answer, or its start, has named the file.
//! 3. In a cluster every question is answered in the end, also after the damaged node has died.
//!
//! The sweep fails if the node has a file that `FileKind` does not know, or lacks a usual kind.
//!
//! The sweep gives a file of each kind a flipped bit, a bad sector or zeros, shortens it, or
//! removes it. It does so after a stop, after a crash and while the node runs, on a single node and
//! on the leader in a cluster of three. `--seed` chooses other files and places. Clients must get
//! the same answers as before, or the node must have named the file. A cluster must answer
//! everything, also after the damaged node has died. Only a start with a missing or empty
//! `log-start-offset-checkpoint` is not judged.
//!
//! A file that `FileKind` in `src/storage/directory/file_kinds.rs` does not know fails the sweep,
//! and so does a usual kind that the node lacks. `ci/tests/operations/test_damaged_files.py` reads the
//! same table, and damages the files of real processes.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use madsim::runtime::Runtime;
use ottla_base::env::erased::DynEnv;
use ottla_config::layers::Origin;
use ottla_config::sources::builder::{ConfigBuilder, ExpectedCluster};
use ottla_protocol::records::batch::BatchHeader;
use ottla_server::monitor::Supervisor;
use ottla_server::node;
use ottla_sim_plan::{CONTROLLER_PORT, DATA_DIR};
use ottla_sim_workload::BROKER_PORT;
use ottla_sim_world::disk::damage::{FileDamage, FileKind};
use ottla_sim_world::disk::files_below;
use ottla_sim_world::disk::power_loss::SurvivingWrites;
use ottla_sim_world::disk::volume::Volume;
use ottla_sim_world::env::SimEnv;
use ottla_sim_world::net::address_of;
use ottla_sim_world::net::link::Link;
use ottla_sim_world::prng::{Prng, Subsystem};
use ottla_sim_world::world::{Hardware, Kill, Running, World, client_program};

use self::clients::{Answers, Clients};

mod clients;

const HARDWARE: Hardware = Hardware { drift_ppm: 0, wall_offset_ms: 0, disk_bytes: 1 << 30 };

/// All background work comes by within `SETTLED`.
const OPTIONS: [(&str, &str); 11] = [
    ("log.dirs", DATA_DIR),
    ("log.retention.check.interval.ms", "1000"),
    ("log.flush.offset.checkpoint.interval.ms", "1000"),
    ("replica.high.watermark.checkpoint.interval.ms", "1000"),
    ("log.cleaner.backoff.ms", "1000"),
    ("log.scrub.interval.ms", "3000"),
    ("log.segment.delete.delay.ms", "0"),
    ("metadata.log.max.record.bytes.between.snapshots", "3000"),
    ("controller.quorum.restart.wait.ms", "1000"),
    ("offsets.topic.num.partitions", "1"),
    ("transaction.state.log.num.partitions", "1"),
];
const SETTLED: Duration = Duration::from_secs(5);
const PATIENCE: Duration = Duration::from_secs(90);

/// The error is the evidence.
type Outcome<T = ()> = Result<T, String>;

/// The warnings and errors of all nodes.
#[derive(Default)]
pub struct BrokerLog(Mutex<String>);

#[derive(Default)]
pub struct Tally {
    pub right: usize,
    pub refused: usize,
    pub failed: Vec<FailedCase>,
}

pub struct FailedCase {
    pub evidence: String,
    pub log: String,
}

struct Sweep {
    env: DynEnv,
    world: World,
    nodes: usize,
    log: Arc<BrokerLog>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Moment {
    AfterStop,
    AfterCrash,
    WhileRunning,
}

enum Verdict {
    Right,
    RefusedByName,
    OutsideFaultModel,
}

/// What each case begins with.
struct Prepared {
    /// The node whose files are damaged. It is the preferred leader of the topics and of the group.
    victim: usize,
    answers: Answers,
    after_crash: Vec<Volume>,
    after_stop: Vec<Volume>,
}

struct Case {
    path: PathBuf,
    damage: FileDamage,
    moment: Moment,
    prng: Prng,
}

/// Each kind has a world of its own, so that it can be repeated alone.
pub fn run(seed: u64, nodes: usize, kind: FileKind, log: Arc<BrokerLog>) -> Tally {
    // Tasks that are left may panic when they are dropped.
    let runtime =
        std::mem::ManuallyDrop::new(Runtime::with_seed_and_config(seed, madsim::Config::default()));
    runtime.block_on(async move {
        let world = World::new(seed);
        add_nodes(&world, nodes);

        let tally = Arc::new(Mutex::new(None));
        let shared = (world.clone(), tally.clone());
        let program = client_program(move |env| {
            let (world, tally) = shared.clone();
            let sweep = Sweep { env, world, nodes, log: log.clone() };
            async move {
                let found = sweep.run(kind, seed).await.unwrap_or_else(Tally::of_failure);
                *tally.lock().expect("no panic holds it") = Some(found);
            }
        });
        let client = world.add_node("sweep", &HARDWARE, program);
        world.start(client);
        while world.is_running(client) {
            world.sleep(Duration::from_secs(1)).await;
        }
        tally.lock().expect("no panic holds it").take().expect("the sweep has ended by itself")
    })
}

fn add_nodes(world: &World, nodes: usize) {
    world.network.with_links(|links| links.set_usual(Link::FAST));
    for node in 0..nodes {
        let program = move |env: SimEnv| -> Running { Box::pin(run_node(env, node, nodes)) };
        world.add_node(&format!("node-{}", node + 1), &HARDWARE, Arc::new(program));
    }
}

async fn run_node(env: SimEnv, host: usize, nodes: usize) -> Outcome {
    let mut config = ConfigBuilder::default();
    let mut set = |name: &str, value: &str| config.set(name, value, Origin::CommandLine);
    OPTIONS.iter().for_each(|(name, value)| set(name, value));
    set("node.id", &(host + 1).to_string());
    for topic in ["offsets.topic", "transaction.state.log"] {
        set(&format!("{topic}.replication.factor"), &nodes.to_string());
    }
    set("transaction.state.log.min.isr", &nodes.min(2).to_string());

    let address = address_of(host).to_string();
    let mut listeners = format!("PLAINTEXT://{address}:{BROKER_PORT}");
    if nodes > 1 {
        listeners += &format!(",CONTROLLER://{address}:{CONTROLLER_PORT}");
        let voter = |node| format!("{}@{}:{CONTROLLER_PORT}", node + 1, address_of(node));
        set("controller.quorum.voters", &Vec::from_iter((0..nodes).map(voter)).join(","));
        set("process.roles", "broker,controller");
        set("controller.listener.names", "CONTROLLER");
    }
    set("listeners", &listeners.replace(&address, "0.0.0.0"));
    set("advertised.listeners", &listeners);

    let mut start = config.build(&address, true).map_err(|errors| errors[0].to_string())?;
    start.cluster = ExpectedCluster::ExistingOrNew("swept-cluster".to_string());
    let stop = env.stop_requested();
    let serving = env.clone();
    let on_ready = |_| serving.set_serving();
    let ended = node::run(env, start, Supervisor::default(), on_ready, stop).await;
    ended.map_err(|error| error.to_string())
}

impl Sweep {
    async fn run(&self, kind: FileKind, seed: u64) -> Outcome<Tally> {
        let prepared = self.prepare().await?;
        let mut prng = Prng::stream(seed, Subsystem::Fault, kind as u64, self.nodes as u64);
        let mut tally = Tally::default();

        for moment in [Moment::AfterStop, Moment::AfterCrash, Moment::WhileRunning] {
            let disk = &prepared.disks(moment)[prepared.victim];
            for damage in FileDamage::ALL {
                let mut paths = files_of_kind(disk, kind)?;
                paths.retain(|path| {
                    damage == FileDamage::Missing
                        || disk.find(path).is_some_and(|file| disk.len(file) > 0)
                });
                if paths.is_empty() {
                    continue;
                }

                let path = prng.pick(&paths).clone();
                let name = format!("{damage:?} in {}, {moment:?}", path.display());
                let case = Case {
                    path,
                    damage,
                    moment,
                    prng: prng.fork(8 * moment as u64 + damage as u64),
                };
                match self.play(&prepared, case).await {
                    Ok(Verdict::Right) => tally.right += 1,
                    Ok(Verdict::RefusedByName) => tally.refused += 1,
                    Ok(Verdict::OutsideFaultModel) => {}
                    Err(evidence) => tally.failed.push(FailedCase {
                        evidence: format!("{name}: {evidence}"),
                        log: self.log.text().clone(),
                    }),
                }
            }
        }

        match tally.right + tally.refused + tally.failed.len() {
            0 => Err("the node has no such file".to_string()),
            _ => Ok(tally),
        }
    }

    async fn prepare(&self) -> Outcome<Prepared> {
        (0..self.nodes).for_each(|node| self.world.start(node));
        self.wait_until("the first start", || (0..self.nodes).all(|node| self.is_settled(node)))
            .await?;
        if let Some(exit) = self.world.exits(0).pop() {
            exit?;
        }
        let victim = self.clients().create_topics().await?;

        // The restart begins another leader epoch.
        self.clients().write(0).await?;
        self.stop(victim).await?;
        self.world.start(victim);
        self.hand_back(victim).await?;
        self.clients().write(1).await?;
        self.world.sleep(3 * SETTLED).await;

        let answers = self.clients().ask().await;
        clients::check_written(&answers)?;
        let after_crash = self.copy_disks();
        self.stop(victim).await?;
        Ok(Prepared { victim, answers, after_crash, after_stop: self.copy_disks() })
    }

    async fn play(&self, prepared: &Prepared, mut case: Case) -> Outcome<Verdict> {
        let victim = prepared.victim;
        for (node, disk) in prepared.disks(case.moment).iter().enumerate() {
            self.world.kill(node, Kill::Process);
            self.world.disk(node).restore(disk.clone());
        }
        self.log.text().clear();

        if case.moment != Moment::WhileRunning {
            self.damage(victim, &mut case);
        }
        if self.has_lost_log_starts(victim, &case.path) {
            return Ok(Verdict::OutsideFaultModel);
        }
        (0..self.nodes).for_each(|node| self.world.start(node));
        self.hand_back(victim).await?;
        if case.moment == Moment::WhileRunning {
            self.damage(victim, &mut case);
        }

        // Once before the scrubber and retention, and once after them.
        self.first_refusal(prepared).await?;
        self.world.sleep(SETTLED).await;
        let mut refusal = self.first_refusal(prepared).await?;
        if self.nodes > 1 {
            self.expect_all_answers(prepared, "with the damaged node").await?;
            refusal = None;
        }
        if !self.world.is_running(victim) {
            refusal = self.world.exits(victim).pop().map(|exit| exit.err().unwrap_or_default());
        }

        if self.nodes > 1 {
            self.world.kill(victim, Kill::Process);
            self.expect_all_answers(prepared, "without the damaged node").await?;
        }

        let Some(refusal) = refusal else { return Ok(Verdict::Right) };
        let name = case.path.file_name().expect("it is a file").to_string_lossy();
        match refusal.contains(&*name) || self.log.text().contains(&*name) {
            true => Ok(Verdict::RefusedByName),
            false => Err(format!("no message names the file: {refusal}")),
        }
    }

    /// A node that has never trimmed a log looks the same, so trimmed records are served again.
    fn has_lost_log_starts(&self, node: usize, path: &Path) -> bool {
        let is_empty = |volume: &Volume| volume.find(path).is_none_or(|file| volume.len(file) == 0);
        FileKind::of(path) == Some(FileKind::LogStarts)
            && self.world.disk(node).with_volume(is_empty)
    }

    fn damage(&self, node: usize, case: &mut Case) {
        let disk = self.world.disk(node);
        let is_flip_in_segment = case.damage == FileDamage::FlippedBit
            && FileKind::of(&case.path) == Some(FileKind::Segment);
        if !is_flip_in_segment {
            disk.damage(&case.path, case.damage, &mut case.prng);
            return;
        }

        // Fetches send batches unread, and no checksum lets a consumer see a wrong base offset.
        // docs/durability.md has this limit.
        let segment = disk.with_volume(|volume| volume.get(&case.path));
        let batch = case.prng.pick(&batches_without_offsets(&segment)).clone();
        disk.flip_bit(&case.path, case.prng.between(batch), case.prng.between(0..8) as u8);
    }

    /// Fails if an answer is wrong.
    async fn first_refusal(&self, prepared: &Prepared) -> Outcome<Option<String>> {
        let mut refusal = None;
        for (question, answer) in self.clients().ask().await {
            let right = &prepared.answers[&question];
            match &answer {
                Ok(_) if answer == *right => {}
                Ok(_) => return Err(format!("{question:?}: {answer:?} instead of {right:?}")),
                Err(error) => _ = refusal.get_or_insert(format!("{question:?}: {error}")),
            }
        }
        Ok(refusal)
    }

    async fn expect_all_answers(&self, prepared: &Prepared, when: &str) -> Outcome {
        let until = self.world.now() + PATIENCE;
        loop {
            self.world.sleep(Duration::from_secs(1)).await;
            match self.first_refusal(prepared).await.map_err(|wrong| format!("{when}, {wrong}"))? {
                None => return Ok(()),
                Some(refusal) if self.world.now() > until => {
                    return Err(format!("{when}, {refusal}"));
                }
                Some(_) => {}
            }
        }
    }

    /// Waits for the starts, and lets the victim lead where it can.
    async fn hand_back(&self, victim: usize) -> Outcome {
        self.wait_until("the start", || (0..self.nodes).all(|node| self.is_settled(node))).await?;
        let until = self.world.now() + 2 * SETTLED;
        while self.nodes > 1 && self.world.is_running(victim) && self.world.now() < until {
            self.world.sleep(Duration::from_millis(500)).await;
            if self.clients().elect(victim).await {
                break;
            }
        }
        Ok(())
    }

    fn is_settled(&self, node: usize) -> bool {
        self.world.is_serving(node) || !self.world.is_running(node)
    }

    async fn stop(&self, node: usize) -> Outcome {
        self.world.request_stop(node);
        self.wait_until("the stop", || !self.world.is_running(node)).await
    }

    async fn wait_until(&self, what: &str, is_done: impl Fn() -> bool) -> Outcome {
        let until = self.world.now() + PATIENCE;
        while !is_done() {
            if self.world.now() > until {
                return Err(format!("{what} does not end"));
            }
            self.world.sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    }

    fn copy_disks(&self) -> Vec<Volume> {
        let copy = |node| {
            let mut volume = self.world.disk(node).with_volume(Volume::clone);
            volume.power_loss(
                SurvivingWrites::Everything,
                &mut Prng::stream(0, Subsystem::Fault, 0, 0),
            );
            volume
        };
        (0..self.nodes).map(copy).collect()
    }

    fn clients(&self) -> Clients {
        // A killed node counts as serving until its next start, and clients cannot begin there.
        let serving = (0..self.nodes).find(|node| self.world.intends_to_serve(*node));
        Clients::new(&self.env, self.nodes, serving.unwrap_or(0))
    }
}

impl Prepared {
    fn disks(&self, moment: Moment) -> &[Volume] {
        if moment == Moment::AfterStop { &self.after_stop } else { &self.after_crash }
    }
}

impl Tally {
    pub fn of_failure(evidence: String) -> Tally {
        Tally { failed: vec![FailedCase { evidence, log: String::new() }], ..Tally::default() }
    }
}

impl BrokerLog {
    fn text(&self) -> std::sync::MutexGuard<'_, String> {
        self.0.lock().expect("no panic holds it")
    }
}

impl io::Write for &BrokerLog {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.text().push_str(&String::from_utf8_lossy(bytes));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn files_of_kind(disk: &Volume, kind: FileKind) -> Outcome<Vec<PathBuf>> {
    let mut paths = files_below(disk, Path::new(DATA_DIR));
    // A start removes these unread.
    paths.retain(|path| {
        path.extension()
            .is_none_or(|ending| ["tmp", "part", "deleted"].iter().all(|unread| ending != *unread))
    });
    if let Some(unknown) = paths.iter().find(|path| FileKind::of(path).is_none()) {
        return Err(format!("{} is a new kind of file: add it to FileKind", unknown.display()));
    }

    paths.retain(|path| FileKind::of(path) == Some(kind));
    Ok(paths)
}

/// The bytes of each batch after its first field.
fn batches_without_offsets(segment: &[u8]) -> Vec<Range<u64>> {
    let mut batches = Vec::new();
    let mut at = 0;
    while let Ok(header) = BatchHeader::parse(&segment[at as usize..]) {
        let end = at + u64::from(header.size_bytes());
        batches.push(at + size_of::<i64>() as u64..end);
        at = end;
    }
    batches
}
