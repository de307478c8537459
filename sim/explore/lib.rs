//! `cargo sim explore`: walks every state that the production cores can reach in a small world.
//!
//! Random runs find what happens often. Here nothing is left to chance: within the limits of a scope, every
//! order of messages, timeouts, syncs and power losses is tried. `search` does the walking, `network` and
//! `steps` keep the number of states and their cost low, and most other files are worlds.
//! `walk` takes random paths through the same worlds, in scopes that no search could finish.
//!
//! Start at `search`, then read `elections`, a small world. The search needs no scheduler and no
//! simulated disk, and shares only `sim/invariants` and the random numbers with the random runs.
//! Only `log`, whose walks need a disk, runs in the simulated world.

#![cfg(madsim)]
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::num::NonZeroU32;
use std::time::{Duration, Instant};

use clap::Args;
use ottla_sim_invariants as invariants;

use self::elections::Elections;
use self::groups::Group;
use self::queue::Queue;
use self::quorum::Quorum;
use self::replicas::Partition;
use self::search::{Limits, Outcome, Violation, World, search};
use self::store::TieredLog;
use self::transactions::Cluster;
use crate as explore;
use crate::invariants::Kind;

/// Sets of brokers are the bits of a byte. Few searches with larger numbers would end anyway.
const SCOPE_NUMBER_MAX: u8 = 7;

/// How much may happen in a world. Each number is a bound for a whole path.
macro_rules! scope {
    (pub struct $name:ident { $($(#[$doc:meta])* pub $field:ident: u8,)+ }) => {
        #[derive(Clone, Copy, Debug, Default)]
        pub struct $name { $($(#[$doc])* pub $field: u8,)+ }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                let fields = [$((stringify!($field), self.$field),)+];
                let used = fields.into_iter().filter(|(_, number)| *number > 0);
                let used: Vec<String> = used.map(|(field, number)| format!("{field}={number}")).collect();
                f.write_str(&used.join(","))
            }
        }

        impl std::str::FromStr for $name {
            type Err = String;

            fn from_str(text: &str) -> Result<$name, String> {
                let mut scope = $name::default();
                for part in text.split(',') {
                    let (field, number) =
                        part.split_once('=').ok_or(format!("FIELD=NUMBER, not `{part}`"))?;
                    let number = number.parse().map_err(|error| format!("`{part}`: {error}"))?;
                    if number > super::SCOPE_NUMBER_MAX {
                        return Err(format!("`{part}`: use at most {}", super::SCOPE_NUMBER_MAX));
                    }
                    match field {
                        $(stringify!($field) => scope.$field = number,)+
                        _ => return Err(format!("this world has no {field}")),
                    }
                }
                Ok(scope)
            }
        }
    };
}

mod coordinator;
mod elections;
mod groups;
mod journal;
mod log;
mod network;
mod queue;
mod quorum;
mod replicas;
mod search;
mod steps;
mod store;
mod transactions;
mod walk;
mod walk_command;

#[derive(Args)]
pub struct Arguments {
    /// Minutes for all scopes together; each usual scope gets its minimum of states in any case
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    minutes: u64,
    /// States that fit into memory, about 60 bytes each
    #[arg(long, default_value_t = 200_000_000)]
    states_max: usize,
    /// Take so many random walks in each scope instead of the search; their usual scopes are larger
    #[arg(long, conflicts_with_all = ["minutes", "states_max", "elections"])]
    walks: Option<NonZeroU32>,
    /// The seed of the first walk
    #[arg(long, default_value_t = 1, requires = "walks", value_parser = clap::value_parser!(u64).range(..u64::MAX / 2))]
    seed: u64,
    /// Only the walks of one real log on the simulated disk
    #[arg(long, requires = "walks")]
    log: bool,
    /// Only the walks of one real log with the flusher and the journal of its directory
    #[arg(long, requires = "walks")]
    journal: bool,
    /// Only this scope of the quorum, such as `epochs=2,timeouts=3,writes=1`
    #[arg(long)]
    quorum: Option<quorum::Scope>,
    /// Only this scope of a partition, such as `writes=2,crashes=1,lags=1,isr_min=2`
    #[arg(long)]
    replicas: Option<replicas::Scope>,
    /// Only this scope of single changes of a partition, such as `replicas=5`
    #[arg(long)]
    elections: Option<elections::Scope>,
    /// Only this scope of a group, such as `classic=1,consumers=2,leaves=1,failovers=1`
    #[arg(long)]
    groups: Option<groups::Scope>,
    /// Only this scope of a share partition, such as `records=2,releases=1,failovers=1`
    #[arg(long)]
    queue: Option<queue::Scope>,
    /// Only this scope of transactions, such as `version=2,producers=2,transactions=2,repeats=1`
    #[arg(long)]
    transactions: Option<transactions::Scope>,
    /// Only this scope of a tiered partition, such as `writes=3,elections=1,put_backs=1`
    #[arg(long)]
    store: Option<store::Scope>,
}

/// Each of them looks closely at one thing. The last one has it all, and takes minutes.
const SCOPES_OF_QUORUM: [&str; 6] = [
    "epochs=1,timeouts=1,writes=1,twins=1",
    "epochs=1,timeouts=1,writes=1,overtaking=1",
    "epochs=1,timeouts=1,voter_changes=1,overtaking=1",
    "epochs=2,timeouts=2",
    "epochs=2,timeouts=2,writes=1,rollbacks=1",
    "epochs=2,timeouts=2,voter_changes=1,overtaking=1",
];
/// Raft's classic mistakes, such as to commit the records of a former leader by counting replicas, need three
/// elections.
const SCOPES_OF_THREE_ELECTIONS: [&str; 1] = ["epochs=3,timeouts=3"];
const SCOPES_OF_REPLICAS: [&str; 9] = [
    "brokers=2,writes=2,lags=1,crashes=1,narrow=1,isr_min=1",
    "writes=1,lags=1,overtaking=1,isr_min=1",
    "brokers=2,writes=2,crashes=1,fencings=1,isr_min=1",
    "writes=1,fencings=1,terms=1,isr_min=2",
    "writes=1,crashes=2,isr_min=2",
    "brokers=2,writes=2,rollbacks=1,crashes=1,isr_min=2",
    "writes=1,rollbacks=1,crashes=1,isr_min=2",
    "brokers=2,writes=1,crashes=1,restarts=1,fencings=1,relaxed=1,isr_min=2",
    "writes=1,crashes=1,restarts=1,fencings=1,isr_min=2",
];
const SCOPES_OF_GROUPS: [&str; 4] = [
    "consumers=3,leaves=1,failovers=1",
    "classic=3,timeouts=1",
    "classic=2,leaves=1,commits=1,failovers=1",
    "classic=1,consumers=1,leaves=1,timeouts=1,failovers=1",
];
const SCOPES_OF_QUEUE: [&str; 3] = [
    "records=2,rejects=1,failovers=1,prunings=2",
    "records=2,releases=1,timeouts=1,failovers=1",
    "records=3,releases=1,compactions=1,failovers=1",
];
/// Before version 2 a message that arrives twice can end the next transaction: the protocol has that hole.
const SCOPES_OF_TRANSACTIONS: [&str; 4] = [
    "version=1,producers=2,transactions=2,timeouts=1,failovers=1",
    "version=2,producers=2,transactions=2,timeouts=1,failovers=1,epochs=2",
    "version=2,producers=2,transactions=2,aborts=1",
    "version=2,producers=2,transactions=2,repeats=1,timeouts=1",
];
const SCOPES_OF_STORE: [&str; 3] = [
    "writes=3,put_backs=1,trims=1",
    "writes=2,elections=1,losses=1,failures=1,days=1",
    "writes=3,merges=1,put_backs=1",
];

/// A scope to explore: its name, its minimum of states, and how.
type Task = (String, usize, Box<dyn Fn(Limits) -> Outcome>);

/// `program` begins the command that repeats a failure.
pub fn run(arguments: &Arguments, program: &str) -> i32 {
    // The search reports panics itself.
    std::panic::set_hook(Box::new(|_| {}));
    if let Some(walks) = arguments.walks {
        return walk_command::run(
            arguments,
            program,
            arguments.seed..arguments.seed + u64::from(walks.get()),
        );
    }

    let ends_at = Instant::now() + Duration::from_secs(arguments.minutes * 60);
    let tasks = tasks(arguments);
    let count = tasks.len();
    for (at, (name, states_min, explore)) in tasks.into_iter().enumerate() {
        let begun = Instant::now();
        // What a scope leaves of its share is for those after it.
        let time_max = ends_at.saturating_duration_since(begun) / (count - at) as u32;
        let outcome = explore(Limits { states_max: arguments.states_max, states_min, time_max });
        println!("{name}: {}", describe(&outcome, begun.elapsed()));
        if let Some(violation) = outcome.violation {
            print_violation(&violation, program, &name);
            return Kind::Safety as i32;
        }
    }
    0
}

fn print_violation(violation: &Violation, program: &str, arguments: &str) {
    println!("\n  {}\n\nafter", violation.why);
    violation.path.iter().for_each(|event| println!("  {event}"));
    println!("\n{program} explore {arguments}");
}

fn tasks(arguments: &Arguments) -> Vec<Task> {
    let Arguments { quorum, replicas, elections, groups, queue, transactions, .. } = *arguments;
    // The minimums of states take about a minute together. They make a short search the same on every machine.
    let worlds = [
        tasks_of("--elections", elections, (&["replicas=3"], usize::MAX), Elections::new),
        tasks_of("--transactions", transactions, (&SCOPES_OF_TRANSACTIONS, 50_000), Cluster::new),
        tasks_of("--store", arguments.store, (&SCOPES_OF_STORE, 25_000), TieredLog::new),
        tasks_of("--groups", groups, (&SCOPES_OF_GROUPS, 25_000), Group::new),
        tasks_of("--queue", queue, (&SCOPES_OF_QUEUE, 25_000), Queue::new),
        tasks_of("--quorum", quorum, (&SCOPES_OF_QUORUM, 100_000), Quorum::new),
        tasks_of("--quorum", None, (&SCOPES_OF_THREE_ELECTIONS, 1_500_000), Quorum::new),
        tasks_of("--replicas", replicas, (&SCOPES_OF_REPLICAS, 220_000), Partition::new),
    ];
    let (chosen, usual): (Vec<_>, Vec<_>) = worlds.into_iter().unzip();
    let chosen: Vec<Task> = chosen.into_iter().flatten().collect();
    if chosen.is_empty() { usual.into_iter().flatten().collect() } else { chosen }
}

/// The chosen scope of a world, and its usual ones.
fn tasks_of<S, W>(
    option: &str,
    chosen: Option<S>,
    (usual, states_min): (&[&str], usize),
    world: fn(S) -> W,
) -> (Option<Task>, Vec<Task>)
where
    S: Copy + std::fmt::Display + std::str::FromStr<Err = String> + 'static,
    W: World + 'static,
{
    let task = |scope: S, states_min: usize| -> Task {
        (
            format!("{option} {scope}"),
            states_min,
            Box::new(move |limits| search(world(scope), limits)),
        )
    };
    let usual = usual.iter().map(|scope| scope.parse().expect("the usual scopes can be read"));
    (chosen.map(|scope| task(scope, 0)), usual.map(|scope| task(scope, states_min)).collect())
}

fn describe(outcome: &Outcome, took: Duration) -> String {
    let Outcome { states, events, depth, counts_max, is_complete, violation } = outcome;
    let verdict = match (violation, is_complete) {
        (Some(_), _) => "VIOLATION",
        (None, true) => "all states",
        (None, false) => "not all states",
    };
    let seconds = took.as_secs_f64();
    let counts: String =
        counts_max.iter().map(|(what, max)| format!("; {what} up to {max}")).collect();
    format!(
        "{verdict}: {states} states by {events} events, {depth} deep, in {seconds:.1} s{counts}"
    )
}
