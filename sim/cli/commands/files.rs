//! `cargo sim files`: damages each kind of file in each way, on a single node and in a cluster.

use std::process::{Command, Stdio};
use std::sync::Arc;

use ottla_sim_invariants::Kind;
use ottla_sim_run::file_sweep::{self, BrokerLog, Tally};
use ottla_sim_world::disk::damage::FileKind;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::util::SubscriberInitExt;

/// The futures of an unoptimized broker are large.
const STACK_BYTES: usize = 64 << 20;

#[derive(clap::Args)]
pub struct Arguments {
    /// The kinds of files, such as `txn_index`; without any, all kinds
    #[arg(value_parser = parse_kind)]
    kinds: Vec<FileKind>,
    /// Chooses the files and the places in them
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Only the single node, or only the cluster
    #[arg(long, value_parser = ["1", "3"])]
    nodes: Option<String>,
    /// Sweeps at once
    #[arg(long, default_value_t = 2)]
    jobs: u64,
    /// Print the warnings and errors of the nodes for each case that fails
    #[arg(long)]
    log: bool,
}

fn parse_kind(name: &str) -> Result<FileKind, String> {
    serde_json::from_value(name.into()).map_err(|error| error.to_string())
}

pub fn run(arguments: &Arguments) -> i32 {
    let usual = FileKind::usual();
    let kinds = if arguments.kinds.is_empty() { &usual } else { &arguments.kinds };
    let sizes = arguments.nodes.as_deref().map_or(vec!["1", "3"], |nodes| vec![nodes]);
    let sweeps: Vec<(FileKind, &str)> =
        sizes.iter().flat_map(|nodes| kinds.iter().map(|kind| (*kind, *nodes))).collect();

    // A run can only be repeated if it is the first in its process.
    let has_passed = match sweeps[..] {
        [(kind, nodes)] => run_here(arguments, kind, nodes),
        _ => {
            let results = super::in_parallel(arguments.jobs, &sweeps, |&(kind, nodes)| {
                run_in_process(arguments, kind, nodes)
            });
            let passed = results.iter().filter(|has_passed| **has_passed).count();
            println!("sweeps: {passed} passed, {} failed", sweeps.len() - passed);
            passed == sweeps.len()
        }
    };
    if has_passed { 0 } else { Kind::Safety as i32 }
}

fn name_of(kind: FileKind) -> String {
    serde_json::json!(kind).as_str().expect("a kind has no fields").to_string()
}

fn run_in_process(arguments: &Arguments, kind: FileKind, nodes: &str) -> bool {
    let status = super::process::this_program().and_then(|program| {
        Command::new(program)
            .args([
                "files",
                &name_of(kind),
                "--nodes",
                nodes,
                "--seed",
                &arguments.seed.to_string(),
            ])
            .args(arguments.log.then_some("--log"))
            .stdin(Stdio::null())
            .status()
    });
    status
        .inspect_err(|error| eprintln!("cannot start a sweep: {error}"))
        .is_ok_and(|status| status.success())
}

fn run_here(arguments: &Arguments, kind: FileKind, nodes: &str) -> bool {
    if !FileKind::usual().contains(&kind) {
        println!("files {}: skipped, because a node in ordinary use has none", name_of(kind));
        return true;
    }

    let seed = arguments.seed;
    let nodes = nodes.parse().expect("the command line allows only numbers");
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
    let running = thread.spawn(move || sweep(seed, nodes, kind));
    let ended = running.expect("the system has a thread left").join();
    let Tally { right, refused, failed } =
        ended.unwrap_or_else(|_| Tally::of_failure("a panic".to_string()));

    let command = format!("files {} --nodes {nodes} --seed {seed}", name_of(kind));
    println!("{command}: {right} right, {refused} refused by name");
    for failure in &failed {
        println!("{command}: FAILED {}", failure.evidence);
        if arguments.log {
            println!("{}", failure.log);
        }
    }
    failed.is_empty()
}

fn sweep(seed: u64, nodes: usize, kind: FileKind) -> Tally {
    let log = Arc::new(BrokerLog::default());
    let subscriber = tracing_subscriber::fmt().with_max_level(LevelFilter::WARN).without_time();
    let _logging = subscriber.with_writer(log.clone()).finish().set_default();

    file_sweep::run(seed, nodes, kind, log)
}
