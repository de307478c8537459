//! Recording what clients see of a real process.
//!
//! The clients are those of the simulation, on the real clock and the real network. The broker may
//! be any that speaks the protocol. Outside a simulation madsim leaves the system alone.
//!
//! ```text
//! cargo sim record --address localhost:9092 --seconds 20 --to history.jsonl
//! cargo sim record --address localhost:9092 --kill 'kill -9 $(cat broker.pid)' --kills 5
//! cargo sim judge history.jsonl            # 0: sound, 20: broken, and what
//! ```
//!
//! `--address` takes all brokers of a cluster, and with `--groups` the members of groups take part.
//! `--kill` is a shell command that kills the broker. A supervisor must start it again. Without
//! one, `judge --calm` also holds the broker to `NoErrorsWithoutFaults`.
//! `ci/tests/clients/test_history.py` does both with Ottla, and `--calm` with a real Kafka.
//!
//! Transactional producers take part, too. A real Kafka passes with three exceptions. Each is a
//! known weakness, which Ottla does not have:
//!
//! - `--excuse stale-metadata`: a broker uses the metadata that it has read so far. Just after a
//!   topic was created, extended or deleted, responses may still have the old state, and requests
//!   may fail at first: NOT_LEADER_OR_FOLLOWER, or COORDINATOR_LOAD_IN_PROGRESS for a producer id.
//!   Up to 5 s are excused.
//! - `--excuse start-forgotten`: the new start of a log after DeleteRecords is stored only once a
//!   minute, so deleted records may come back after kill -9. `record` needs `--start-forgotten`
//!   then, because clients check the starts of logs while they run.
//! - `--excuse watermark-behind`: Kafka reads the high watermark before the records of a response,
//!   and the high watermark may move in between. So a response may have records above its high
//!   watermark. A moment after kill -9, a search by time may also miss a record.
//!
//! By default Kafka also acknowledges records before it syncs them. kill -9 does not show this,
//! because the page cache survives the process. A power loss would show it, and there is no
//! exception for that: `judge --power-failed` covers only acks=1.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use clap::Args;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::DynEnv;
use ottla_os::TokioEnv;
use ottla_sim_invariants::{Kind, Violation};
use ottla_sim_plan::Plan;
use ottla_sim_workload::{Harness, Role, Workload};
use ottla_sim_world::history;

use crate::commands::judge;

/// What was begun must end within this once nothing is broken any more.
const SETTLE_MAX: Duration = Duration::from_secs(120);

/// Plans are drawn for simulated minutes; real ones hold so many times as much.
const TIME_FACTOR: u64 = 10;

#[derive(Args, Clone)]
pub struct Arguments {
    /// Where the brokers are: HOST:PORT, one for each
    #[arg(long, required = true, value_delimiter = ',')]
    address: Vec<String>,
    /// How long the clients work
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// What the clients do is drawn from this
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The history, one JSON object a line
    #[arg(long, default_value = "history.jsonl")]
    to: PathBuf,
    /// A shell command that kills the broker. Something must start it again, on the same address
    #[arg(long)]
    kill: Option<String>,
    /// How often
    #[arg(long, default_value_t = 3)]
    kills: u32,
    /// Deleted records may come back after a kill, as with Kafka
    #[arg(long)]
    start_forgotten: bool,
    /// Members of groups take part. No earlier recording may have left its groups in the broker
    #[arg(long)]
    groups: bool,
}

pub fn record(arguments: &Arguments) -> i32 {
    match run_recording(arguments) {
        Ok(None) => {
            println!("{} is recorded: cargo sim judge {0}", arguments.to.display());
            0
        }
        Ok(Some(violation)) => judge::print_violation(&violation),
        Err(error) => {
            eprintln!("{error}");
            Kind::Harness as i32
        }
    }
}

/// Keeps the real time.
struct RealHarness {
    begun: Instant,
    /// What a client found broken by itself, first.
    broken: Arc<Mutex<Option<Violation>>>,
    start_forgotten: bool,
}

impl Harness for RealHarness {
    fn now_nanos(&self) -> u64 {
        self.begun.elapsed().as_nanos() as u64
    }

    /// What matters of it is in the history.
    fn note(&self, _: &str, _: String) {}

    fn broken(&self, violation: Violation) {
        let mut broken = self.broken.lock().expect("nobody panics with it");
        broken.get_or_insert(violation);
    }

    fn disk_bytes(&self, _: usize) -> Option<(i64, i64)> {
        None
    }

    fn is_synced(&self, _: &str) -> bool {
        true
    }

    fn log_bytes(&self, _: usize) -> BTreeMap<String, i64> {
        BTreeMap::new()
    }

    fn forgets_log_starts(&self) -> bool {
        self.start_forgotten
    }
}

/// What a client found broken by itself, if anything. The history is written in any case.
fn run_recording(arguments: &Arguments) -> io::Result<Option<Violation>> {
    let parse = |address: &String| {
        let parsed = address
            .rsplit_once(':')
            .and_then(|(host, port)| Some((host.to_string(), port.parse().ok()?)));
        parsed.ok_or_else(|| io::Error::other(format!("{address} is no HOST:PORT")))
    };
    let bootstrap = arguments.address.iter().map(parse).collect::<io::Result<_>>()?;
    let broken = Arc::new(Mutex::new(None));
    let recorder = RealHarness {
        begun: Instant::now(),
        broken: broken.clone(),
        start_forgotten: arguments.start_forgotten,
    };
    let workload = Workload::new(plan(arguments), bootstrap, Box::new(recorder));
    let runtime = TokioEnv::runtime()?;
    let env = TokioEnv::new(runtime.handle().clone());
    let ended = runtime.block_on(run_workload(&env, &workload, arguments));
    runtime.shutdown_background();
    write(&workload, &arguments.to)?;
    ended?;
    Ok(broken.lock().expect("nobody panics with it").take())
}

/// The clients' part of a plan, in a hurry, under names that no other recording has used.
fn plan(arguments: &Arguments) -> Arc<Plan> {
    let mut plan = Plan::draw_without_story(
        arguments.seed,
        arguments.seconds * 1000 * TIME_FACTOR,
        arguments.address.len(),
    );
    speed_up(&mut plan);
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    let now_ms = now.map_or(0, |now| now.as_millis());
    for topic in &mut plan.topics {
        topic.name = format!("{}-{now_ms}", topic.name);
    }
    // The broker has options of its own.
    plan.options.clear();
    plan.nodes.iter_mut().for_each(|node| node.options.clear());
    plan.faults.clear();
    plan.voter_changes.clear();
    plan.moves.clear();
    plan.operations.clear();
    if !arguments.groups {
        plan.members.clear();
        plan.committer.clear();
        plan.consumer_members.clear();
    }
    plan.tables.clear();
    plan.tenants.clear();
    plan.logins = None;
    plan.queue = None;
    plan.streams = None;
    plan.monitor = None;
    plan.schemas = None;
    plan.audits = 0;
    Arc::new(plan)
}

fn speed_up(plan: &mut Plan) {
    let producers = plan.producers.iter_mut().flat_map(|it| &mut it.bursts);
    producers.for_each(|burst| burst.after_ms /= TIME_FACTOR);
    let consumers = plan.consumers.iter_mut().flat_map(|it| &mut it.turns);
    consumers.for_each(|turn| turn.at_ms /= TIME_FACTOR);
    let admins = plan.admins.iter_mut().flat_map(|it| &mut it.steps);
    admins.for_each(|step| step.after_ms /= TIME_FACTOR);
    let transactors = plan.transactors.iter_mut().flat_map(|it| &mut it.transactions);
    transactors.for_each(|transaction| transaction.after_ms /= TIME_FACTOR);
    let members = plan.members.iter_mut().flat_map(|it| &mut it.interruptions);
    members.for_each(|(at_ms, _)| *at_ms /= TIME_FACTOR);
    let members = plan.consumer_members.iter_mut().flat_map(|it| &mut it.turns);
    members.for_each(|(at_ms, _)| *at_ms /= TIME_FACTOR);
    plan.committer.iter_mut().for_each(|step| step.after_ms /= TIME_FACTOR);
    // It expects answers of a simulated broker.
    plan.models.clear();
    let peers = plan.peers.iter_mut().flat_map(|it| &mut it.visits);
    peers.for_each(|visit| visit.after_ms /= TIME_FACTOR);
}

/// As in a simulated run: work, trouble, then peace, and a last reading.
async fn run_workload(
    env: &TokioEnv,
    workload: &Arc<Workload>,
    arguments: &Arguments,
) -> io::Result<()> {
    for role in ottla_sim_workload::roles(&workload.plan) {
        start_client(env, workload, role);
    }
    let kills = if arguments.kill.is_some() { arguments.kills } else { 0 };
    let pause = Duration::from_secs(arguments.seconds) / (kills + 1);
    for _ in 0..kills {
        env.clock().sleep(pause).await;
        kill(env, arguments).await?;
    }
    env.clock().sleep(pause).await;
    workload.heal();
    wait_for_clients(env, workload).await?;
    kill(env, arguments).await?;
    start_client(env, workload, Role::LastReader);
    wait_for_clients(env, workload).await
}

fn start_client(env: &TokioEnv, workload: &Arc<Workload>, role: Role) {
    workload.on_start(role);
    env.spawn(
        "client",
        ottla_sim_workload::run_client(DynEnv::new(env.clone()), workload.clone(), role),
    );
}

async fn kill(env: &TokioEnv, arguments: &Arguments) -> io::Result<()> {
    let Some(command) = arguments.kill.clone() else { return Ok(()) };
    let run = move || Command::new("sh").args(["-c", &command]).stdin(Stdio::null()).status();
    let status = env.offload(run).await?;
    match status.success() {
        true => Ok(()),
        false => Err(io::Error::other(format!("the command that kills ended with {status}"))),
    }
}

async fn wait_for_clients(env: &TokioEnv, workload: &Workload) -> io::Result<()> {
    let until = env.clock().now().after(SETTLE_MAX);
    while let [first, ..] = &workload.running()[..] {
        if env.clock().now() > until {
            return Err(io::Error::other(format!("{first} did not end within {SETTLE_MAX:?}")));
        }
        env.clock().sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}

fn write(workload: &Workload, to: &Path) -> io::Result<()> {
    let mut file = BufWriter::new(fs::File::create(to)?);
    history::write(&workload.history.entries(), &mut file)?;
    file.flush()
}
