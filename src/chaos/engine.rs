//! `ottla chaos`: runs a user's program under faults, and says what it gets wrong.
//!
//! `search` leads: `baseline` learns what the program does without faults, `seeds` draws each `plan`, and `run`
//! executes it with `processes` on a `testbed`. `verdict`, `hazards` and `explanation` are pure functions of a run.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::path::PathBuf;
use std::pin::Pin;
use std::time::Duration;

use clap::{Args, Subcommand};
use ottla_commands::failure::Failure;
use ottla_commands::signals::StopSignals;
use ottla_config::values::unit::duration;
use ottla_os::TokioEnv;
use tokio::signal::unix::{SignalKind, signal};

use self::input::InputFlags;
use self::plan::{Comparison, Plan, Promise, Setup};
use self::report::Destinations;
use self::schema_flags::SchemaFlags;
use self::search::Search;

mod baseline;
mod coverage;
mod explanation;
pub mod hazards;
mod input;
mod letters;
pub mod members;
pub mod narration;
mod paths;
mod plan;
pub mod processes;
mod progress;
mod report;
mod run;
mod schema_flags;
mod search;
mod seeds;
mod shrink;
pub mod testbed;
#[cfg(test)]
mod tests;
mod values;
mod verdict;

pub const EXAMPLES: &str = "\
Examples:
  ottla chaos run --input orders=orders.jsonl --output invoices --expect exactly-once -- python billing.py
  ottla chaos run --input orders=orders.jsonl --reset 'rm -f shop.db' --check './count-rows' -- ./loader
  ottla chaos replay chaos/7.json

The program finds the cluster in BOOTSTRAP_SERVERS, and its number in INSTANCE. It is started again when it exits.
The exit code is 0 if it has passed, 10 if it has violated its promise, and 11 if the runs were inconclusive.";

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a program against a local cluster, once for each seed, under faults that Kafka may have.
    #[command(after_help = EXAMPLES)]
    Run(Box<RunArguments>),
    /// Run a saved plan again, and count how often it fails.
    #[command(after_help = EXAMPLES)]
    Replay(ReplayArguments),
}

#[derive(Args, Debug)]
pub struct RunArguments {
    #[command(flatten)]
    input: InputFlags,
    #[command(flatten)]
    schemas: SchemaFlags,
    /// A topic that the program writes to; may be repeated
    #[arg(long, value_name = "TOPIC", required_unless_present = "check")]
    output: Vec<String>,
    /// A topic for the records that the program gives up; one there is not lost
    #[arg(long, value_name = "TOPIC", requires = "output")]
    dead_letters: Option<String>,
    /// What the program promises
    #[arg(long, value_name = "PROMISE", default_value = "at-least-once")]
    expect: Promise,
    /// It also promises the order of the outputs of each key
    #[arg(long, requires = "output", conflicts_with = "compare")]
    ordered: bool,
    /// What is compared with the run without faults
    #[arg(long, value_name = "WHAT", default_value = "counts", requires = "output")]
    compare: Comparison,
    /// What identifies an input record, in CEL, such as value.id [default: found in the run without faults]
    #[arg(long, value_name = "EXPRESSION", requires = "input")]
    input_id: Option<String>,
    /// The same for an output record
    #[arg(long, value_name = "EXPRESSION", requires = "output")]
    output_id: Option<String>,
    /// A shell command that clears the program's database before each run
    #[arg(long, value_name = "COMMAND")]
    reset: Option<String>,
    /// A shell command that fails after a run if the database is wrong
    #[arg(long, value_name = "COMMAND")]
    check: Option<String>,
    /// The number of copies of the program that run at the same time
    #[arg(long, value_name = "N", default_value_t = 1)]
    instances: u32,
    /// The partitions of each topic
    #[arg(long, value_name = "N", default_value_t = 3)]
    partitions: u32,
    /// The port of the first of three brokers, for a program with a fixed address [default: free ports]
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,
    /// The password of a program that logs in with SCRAM; saved plans have it. PLAIN and OAUTHBEARER need no flag
    #[arg(long, value_name = "TEXT")]
    scram_password: Option<String>,
    /// Set an option on all brokers, by Kafka's name
    #[arg(short = 'D', value_name = "KEY=VALUE")]
    define: Vec<String>,
    /// The first seed
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u32,
    /// The number of seeds. The first violation ends the search, and a pass also needs the seeds that try each write and commit [default: 20, and more for further topics]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    seeds: Option<u32>,
    /// Some seeds feed records twice, as a producer without idempotence may
    #[arg(long, requires = "input")]
    duplicate_input: bool,
    /// The longest time for which requests fail
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = duration)]
    outage: Duration,
    /// A run without progress for this long has stalled
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration)]
    patience: Duration,
    /// No smaller plan is tried after this time
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = duration)]
    shrink_time: Duration,
    /// Where the plan, the timeline and the program's output of a failed seed go
    #[arg(long, value_name = "DIR", default_value = "chaos")]
    save_dir: PathBuf,
    #[command(flatten)]
    common: Common,
    /// The program and its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<String>,
}

#[derive(Args, Debug)]
pub struct ReplayArguments {
    /// A plan that `ottla chaos run` has saved. The commands in it are executed
    #[arg(value_name = "FILE")]
    plan: PathBuf,
    #[command(flatten)]
    common: Common,
    /// Another program than that of the plan, such as the fixed one
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,
}

#[derive(Args, Debug)]
struct Common {
    /// A field of the outputs that may differ from the run without faults, such as value.host; may be repeated
    #[arg(long, value_name = "FIELD")]
    ignore_field: Vec<String>,
    /// How often a failed plan is replayed [default: 5, or 1 after a stall]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1000))]
    replays: Option<u32>,
    #[command(flatten)]
    destinations: Destinations,
}

pub fn run(command: &Command) -> Result<(), Failure> {
    until_signal(|env| match command {
        Command::Run(arguments) => Box::pin(search(env, arguments)),
        Command::Replay(arguments) => Box::pin(replay(env, arguments)),
    })
}

type Work<'a> = Pin<Box<dyn Future<Output = Result<(), Failure>> + 'a>>;

/// A signal drops the work, and with it the processes, the cluster and its directory.
fn until_signal<'a>(work: impl FnOnce(TokioEnv) -> Work<'a>) -> Result<(), Failure> {
    in_runtime(|env, mut signals| {
        Box::pin(async move {
            tokio::select! {
                biased;
                signal = signals.next() => {
                    Err(Failure::Request { code: signal.code, line: format!("interrupted by {}", signal.name) })
                }
                done = work(env) => done,
            }
        })
    })
}

/// The work runs on the calling thread, which may therefore block, and outlives the processes that it starts.
pub fn in_runtime<'a>(work: impl FnOnce(TokioEnv, Signals) -> Work<'a>) -> Result<(), Failure> {
    let failed =
        |error: std::io::Error| Failure::Other(format!("the runtime does not start: {error}"));
    let runtime = TokioEnv::runtime().map_err(failed)?;
    let signals = {
        let _inside = runtime.enter();
        let hangup = signal(SignalKind::hangup()).map_err(failed)?;
        Signals { stop: StopSignals::listen().map_err(failed)?, hangup }
    };

    runtime.block_on(work(TokioEnv::new(runtime.handle().clone()), signals))
}

/// Ctrl-C, SIGTERM, and the end of the terminal.
pub struct Signals {
    stop: StopSignals,
    hangup: tokio::signal::unix::Signal,
}

pub struct Caught {
    pub name: &'static str,
    /// The exit code of a process that it ends.
    pub code: u8,
}

impl Signals {
    pub async fn next(&mut self) -> Caught {
        tokio::select! {
            biased;
            (name, code) = self.stop.next_signal() => Caught { name, code: code as u8 },
            _ = self.hangup.recv() => Caught { name: "SIGHUP", code: 129 },
        }
    }
}

async fn search(env: TokioEnv, arguments: &RunArguments) -> Result<(), Failure> {
    let waves = input::read(&arguments.input, arguments.partitions.max(1)).await?;
    let setup = Setup {
        command: arguments.command.clone(),
        instances: arguments.instances,
        partitions: arguments.partitions,
        port: arguments.port,
        options: arguments.define.clone(),
        outputs: arguments.output.clone(),
        dead_letters: arguments.dead_letters.clone(),
        expect: arguments.expect,
        ordered: arguments.ordered,
        compare: arguments.compare,
        input_id: arguments.input_id.clone(),
        output_id: arguments.output_id.clone(),
        reset: arguments.reset.clone(),
        check: arguments.check.clone(),
        patience_ms: arguments.patience.as_millis().try_into().unwrap_or(u64::MAX),
        ignored_fields: arguments.common.ignore_field.clone(),
        scram_password: arguments.scram_password.clone(),
        schemas: arguments.schemas.read()?,
        decodes_records: true,
        waves,
    };
    let choices =
        seeds::Choices { outage: arguments.outage, duplicates_input: arguments.duplicate_input };
    setup.check().and(choices.check()).map_err(Failure::Usage)?;
    arguments.common.destinations.check()?;
    report::check_directory(&arguments.save_dir)?;

    let search = Search {
        env,
        first_seed: arguments.seed.into(),
        seeds: arguments.seeds,
        choices,
        shrink_time: arguments.shrink_time,
        replays: arguments.common.replays,
        save_dir: &arguments.save_dir,
    };
    search.run(setup).await?.publish(&arguments.common.destinations)
}

async fn replay(env: TokioEnv, arguments: &ReplayArguments) -> Result<(), Failure> {
    let mut plan = ottla_commands::plan_file::read(&arguments.plan, Plan::parse)?;
    if !arguments.command.is_empty() {
        plan.setup.command = arguments.command.clone();
    }
    plan.setup.ignored_fields.extend(arguments.common.ignore_field.iter().cloned());
    arguments.common.destinations.check()?;

    let report = search::replay(&env, plan, &arguments.plan, arguments.common.replays).await?;
    report.publish(&arguments.common.destinations)
}
