//! `cargo sim files`: damages each kind of file in each way, on a single node and in a cluster.

use std::sync::Arc;

use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::util::SubscriberInitExt;

use crate::disk::damage::FileKind;
use crate::file_sweep::{self, BrokerLog, Tally};
use crate::run::Kind;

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
    /// Print the warnings and errors of the nodes for each case that fails
    #[arg(long)]
    log: bool,
}

fn parse_kind(name: &str) -> Result<FileKind, String> {
    serde_json::from_value(name.into()).map_err(|error| error.to_string())
}

pub fn run(arguments: &Arguments) -> i32 {
    let kinds = if arguments.kinds.is_empty() { FileKind::ALL } else { &arguments.kinds };
    let is_wanted =
        |nodes: &usize| arguments.nodes.as_ref().is_none_or(|only| *only == nodes.to_string());
    let seed = arguments.seed;

    let mut cases = 0;
    let mut failures = 0;
    for nodes in [1, 3].into_iter().filter(is_wanted) {
        for &kind in kinds {
            let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
            let running = thread.spawn(move || sweep(seed, nodes, kind));
            let ended = running.expect("the system has a thread left").join();
            let Tally { right, refused, failed } =
                ended.unwrap_or_else(|_| Tally::of_failure("a panic".to_string()));

            let name = serde_json::json!(kind);
            println!(
                "{name} --nodes {nodes} --seed {seed}: {right} right, {refused} refused by name"
            );
            for failure in &failed {
                println!("  FAILED {}", failure.evidence);
                if arguments.log {
                    println!("{}", failure.log);
                }
            }
            cases += right + refused + failed.len();
            failures += failed.len();
        }
    }

    println!("files: {} passed, {failures} failed", cases - failures);
    if failures == 0 { 0 } else { Kind::Safety as i32 }
}

fn sweep(seed: u64, nodes: usize, kind: FileKind) -> Tally {
    let log = Arc::new(BrokerLog::default());
    let subscriber = tracing_subscriber::fmt().with_max_level(LevelFilter::WARN).without_time();
    let _logging = subscriber.with_writer(log.clone()).finish().set_default();

    file_sweep::run(seed, nodes, kind, log)
}
