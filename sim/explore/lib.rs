//! `cargo sim explore`: walks every state that the production cores can reach in a small world.
//!
//! Random runs find what happens often. Here nothing is left to chance: within the limits of a scope, every
//! order of messages, timeouts, syncs and power losses is tried. `search` does the walking, `network` and
//! `steps` keep the number of states and their cost low, and most other files are worlds.
//! `walk` takes random paths through the same worlds, in scopes that no search could finish.
//!
//! Start at `search`, then read `elections`, a small world. The search needs no scheduler and no
//! simulated disk, and shares only `sim/invariants` and the random numbers with the random runs.
//! Only `log` and `journal`, whose walks need a disk, run in the simulated world. `aging` has walks
//! of the coordinators in which time passes, and their state expires. The walks of `specification`
//! ask whether each decision had its reason, and came when it was due.
//!
//! The search takes the cores out of the cluster. They are the types that run in production. Their
//! drivers are not: the search has small ones of its own, with a list for a log and a set of
//! messages for a network. Whatever may happen next is an event: a message arrives, a timer fires,
//! a disk has synced, the power fails with any part of the unsynced records, also between two
//! effects of one event.
//!
//! - `--quorum` has three voters of the metadata quorum (`quorum/raft`). One leader for each epoch,
//!   and it has all committed records. What is committed is durable on a majority, and never
//!   changes.
//! - `--replicas` has two or three replicas of a partition (`partition/replica`), and the decisions
//!   of the controller about in-sync sets, sessions, controlled shutdowns and leaders. Each replica
//!   that may be elected has everything that consumers could read. What they read never changes. No
//!   fenced broker leads or joins, and no proposal waits for ever. Peers tell a leader with old
//!   metadata that its epoch is over. A follower that holds a commit up leaves the ISR, and each
//!   response with records lowers its lag.
//! - `--elections` has the builder of partition changes (`controller/partition_change`), with every
//!   in-sync set, set of eligible replicas, leader, set of active brokers, minimum and kind of
//!   election. Only replicas with all committed records stay electable, and none of them is
//!   forgotten while they are few. One is elected if it can be. An unclean election is asked for,
//!   or the last resort.
//! - `--groups` has the group coordinator, and members of both protocols that share two partitions.
//!   Only the latest owner of a partition can commit it. Offsets stay. The log alone gives the same
//!   group. From each state the group comes to rest, also without one of its members.
//! - `--queue` has the window of a share partition on a leader and on its successor, the share
//!   coordinator, and two members. The invariants of queues, I100 to I107. The pruned log gives the
//!   same state. From each state the queue drains.
//! - `--store` has a tiered partition (`remote/reconcile`, `remote/rebuild`, `remote/deletion`),
//!   with manifests that are put back and unclean elections. No consumer skips a record. An object
//!   goes only after DeleteRecords or the quarantine.
//! - `--transactions` has the transaction coordinator, the producer states and verifications of two
//!   partitions, and producers with one transactional id. An EndTxn decides only its own
//!   transaction. Each record is appended once, ends as its transaction was decided, and never
//!   hangs.
//!
//! A scope says how much may happen on a path, such as `--replicas
//! writes=2,crashes=1,lags=1,isr_min=2`. Without one, the usual scopes and those of the planted
//! bugs share `--minutes 5`. Each of them gets a minimum of states, however slow the machine is:
//! 1.5 million for `--quorum epochs=3,timeouts=3`. The search goes breadth first. So if an
//! invariant breaks, or an assertion of a core fails, the events that it prints are the shortest
//! way to the error.
//!
//! In the worlds of the quorum and the replicas each message may be lost or arrive many times, and
//! a voter may lose its power any number of times, whatever the scope is. With `overtaking=1` an
//! old request may also arrive after newer ones. Decision 0038 says how the number of states is
//! kept low, what that assumes, and what these worlds lack.
//!
//! Some numbers of a scope add a kind of fault:
//!
//! - `--replicas rollbacks=N`: A replica loses synced records.
//! - `--replicas narrow=1`: One record fills a response, and followers fetch ahead of their syncs.
//! - `--quorum rollbacks=1`: All lose their power, and one voter returns with an old disk. The wait
//!   for absent voters never expires.
//! - `--quorum twins=1`: A second process fetches with the id of a follower. It acknowledges
//!   records once the leader has heard both.
//!
//! To search a scope to its end, run `cargo soak explore --minutes 30 SCOPE`. It prints `all
//! states` if it got there, and how far the states came: elections won, records committed, epochs
//! reached. These larger scopes are worth it after a change of a core:
//!
//! - `--quorum`: `epochs=2,timeouts=2,writes=1,voter_changes=1`;
//!   `epochs=2,timeouts=3,voter_changes=1`; `epochs=1,timeouts=1,voter_changes=2`;
//!   `epochs=3,timeouts=3`.
//! - `--replicas`: `writes=1,crashes=1,restarts=1,fencings=1,isr_min=2`;
//!   `writes=1,crashes=1,restarts=1,relaxed=1,isr_min=2`;
//!   `writes=1,fencings=2,overtaking=1,isr_min=2`;
//!   `writes=1,crashes=1,lags=1,overtaking=1,isr_min=1`; `writes=2,crashes=1,fencings=1,isr_min=2`;
//!   `writes=1,crashes=1,fencings=1,lags=1,isr_min=2`.
//! - `--elections`: `replicas=5`.

#![cfg(madsim)]
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::num::NonZeroU32;
use std::ops::Range;
use std::time::{Duration, Instant};

use clap::Parser;
use ottla_sim_invariants::Kind;

use self::elections::Elections;
use self::groups::Group;
use self::queue::Queue;
use self::quorum::Quorum;
use self::replicas::Partition;
use self::search::{Limits, Outcome, Violation, World, search};
use self::store::TieredLog;
use self::transactions::Cluster;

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

mod aging;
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
mod specification;
mod steps;
mod store;
mod transactions;
mod walk;
mod walk_command;

#[derive(Parser)]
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
    /// Only the walks of the coordinators with running clocks, in which their state expires
    #[arg(long, requires = "walks")]
    coordinators: bool,
    /// Only the walks of one real log on the simulated disk
    #[arg(long, requires = "walks")]
    log: bool,
    /// Only the walks of three real logs with the flusher and the journal of their directory
    #[arg(long, requires = "walks")]
    journal: bool,
    /// Only the walks that compare the controller, a leader and a voter with their specification
    #[arg(long, requires = "walks")]
    specification: bool,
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

/// How many states of a world's scopes are searched, however slow the machine is.
#[derive(Clone, Copy)]
struct StatesMin {
    usual: usize,
    /// For a scope that a planted bug or the command line names. Each bug must show within these.
    named: usize,
}

struct Task {
    /// The arguments that choose its scope.
    name: String,
    is_chosen: bool,
    states_min: usize,
    search: Box<dyn Fn(Limits) -> Outcome>,
}

impl Arguments {
    /// Reads the arguments that a planted bug names, such as `--groups classic=2`.
    pub fn of_planted_bug(text: &str) -> Result<Arguments, String> {
        let words = ["explore"].into_iter().chain(text.split_whitespace());
        let arguments = Arguments::try_parse_from(words).map_err(|error| error.to_string())?;
        match arguments.has_scope() {
            true => Ok(arguments),
            false => Err(format!("`{text}` names no scope")),
        }
    }

    pub fn has_scope(&self) -> bool {
        self.coordinators
            || self.log
            || self.journal
            || self.specification
            || all_tasks(self).iter().any(|task| task.is_chosen)
    }

    /// How many states of the chosen scope a search without a scope covers. `None` for walks.
    pub fn states_covered(&self) -> Option<usize> {
        let tasks = all_tasks(self);
        let chosen = tasks.iter().find(|task| task.is_chosen && self.walks.is_none())?;
        tasks.iter().filter(|task| task.name == chosen.name).map(|task| task.states_min).max()
    }

    fn seeds(&self) -> Option<Range<u64>> {
        Some(self.seed..self.seed + u64::from(self.walks?.get()))
    }
}

/// Without a scope it takes the usual ones, and those that the `planted` bugs name: what has caught
/// a planted bug would also catch the same mistake in the real code.
///
/// `program` begins the command that repeats a failure.
pub fn run(arguments: &Arguments, planted: &[Arguments], program: &str) -> i32 {
    // The search reports panics itself.
    std::panic::set_hook(Box::new(|_| {}));
    if arguments.walks.is_some() {
        return walk_command::run(arguments, planted, program);
    }

    let ends_at = Instant::now() + Duration::from_secs(arguments.minutes * 60);
    let tasks = tasks(arguments, planted);
    let count = tasks.len();
    for (at, Task { name, states_min, search, .. }) in tasks.into_iter().enumerate() {
        let begun = Instant::now();
        // What a scope leaves of its share is for those after it.
        let time_max = ends_at.saturating_duration_since(begun) / (count - at) as u32;
        let outcome = search(Limits { states_max: arguments.states_max, states_min, time_max });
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

fn tasks(arguments: &Arguments, planted: &[Arguments]) -> Vec<Task> {
    let mut tasks = all_tasks(arguments);
    if arguments.has_scope() {
        tasks.retain(|task| task.is_chosen);
        return tasks;
    }

    let searches = planted.iter().filter(|bug| bug.walks.is_none());
    for named in searches.flat_map(all_tasks).filter(|task| task.is_chosen) {
        match tasks.iter_mut().find(|task| task.name == named.name) {
            Some(task) => task.states_min = task.states_min.max(named.states_min),
            None => tasks.push(named),
        }
    }
    tasks
}

/// The chosen scopes and the usual ones. The minimums of states make a short search the same on
/// every machine.
fn all_tasks(arguments: &Arguments) -> Vec<Task> {
    let Arguments { quorum, replicas, elections, groups, queue, transactions, store, .. } =
        *arguments;
    let min = |usual, named| StatesMin { usual, named };
    let worlds = [
        tasks_of("--elections", elections, &["replicas=3"], min(usize::MAX, 5000), Elections::new),
        tasks_of(
            "--transactions",
            transactions,
            &SCOPES_OF_TRANSACTIONS,
            min(50_000, 3000),
            Cluster::new,
        ),
        tasks_of("--store", store, &SCOPES_OF_STORE, min(25_000, 3000), TieredLog::new),
        tasks_of("--groups", groups, &SCOPES_OF_GROUPS, min(25_000, 3000), Group::new),
        tasks_of("--queue", queue, &SCOPES_OF_QUEUE, min(25_000, 3000), Queue::new),
        tasks_of("--quorum", quorum, &SCOPES_OF_QUORUM, min(100_000, 50_000), Quorum::new),
        tasks_of("--quorum", None, &SCOPES_OF_THREE_ELECTIONS, min(1_500_000, 0), Quorum::new),
        tasks_of(
            "--replicas",
            replicas,
            &SCOPES_OF_REPLICAS,
            min(220_000, 280_000),
            Partition::new,
        ),
    ];
    worlds.into_iter().flatten().collect()
}

/// The chosen scope of a world, and its usual ones.
fn tasks_of<S, W>(
    option: &str,
    chosen: Option<S>,
    usual: &[&str],
    states_min: StatesMin,
    world: fn(S) -> W,
) -> Vec<Task>
where
    S: Copy + std::fmt::Display + std::str::FromStr<Err = String> + 'static,
    W: World + 'static,
{
    let task = |scope: S, is_chosen| Task {
        name: format!("{option} {scope}"),
        is_chosen,
        states_min: if is_chosen { states_min.named } else { states_min.usual },
        search: Box::new(move |limits| search(world(scope), limits)),
    };

    let usual = usual.iter().map(|scope| scope.parse().expect("the usual scopes can be read"));
    let chosen = chosen.map(|scope| task(scope, true));
    chosen.into_iter().chain(usual.map(|scope| task(scope, false))).collect()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_without_a_scope_has_those_of_the_planted_bugs_once() {
        let planted = [
            "--groups classic=2,failovers=1",
            "--groups failovers=1,classic=2",
            "--quorum epochs=3,timeouts=3",
            "--queue records=7 --walks 10",
        ];
        let planted = planted.map(|text| Arguments::of_planted_bug(text).unwrap());
        let unscoped = Arguments::parse_from(["explore"]);

        let all = tasks(&unscoped, &planted);

        assert_eq!(all.len(), tasks(&unscoped, &[]).len() + 1);
        assert_eq!(all.last().unwrap().name, "--groups classic=2,failovers=1");
        assert_eq!(planted[0].states_covered(), Some(all.last().unwrap().states_min));
        assert_eq!(planted[2].states_covered(), Some(1_500_000));
        assert_eq!(planted[3].states_covered(), None);
        assert!(Arguments::of_planted_bug("--minutes 1").is_err());
    }
}
