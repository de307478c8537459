//! `cargo sim explore --walks N`: the scopes of the random walks, and their report.

use std::fmt::Display;
use std::ops::Range;
use std::str::FromStr;
use std::time::Instant;

use ottla_sim_invariants::Kind;

use super::Arguments;
use super::groups::Group;
use super::queue::Queue;
use super::quorum::Quorum;
use super::replicas::Partition;
use super::search::World;
use super::store::TieredLog;
use super::transactions::Cluster;
use super::walk::{Walks, walk_all};

const QUORUM: &[&str] = &[
    "epochs=7,timeouts=7,writes=5,overtaking=1",
    "epochs=7,timeouts=7,writes=3,voter_changes=3,overtaking=1",
];
const REPLICAS: &[&str] = &[
    "writes=6,crashes=4,restarts=2,fencings=3,lags=3,terms=2,overtaking=1,isr_min=2",
    "brokers=2,writes=6,crashes=3,fencings=3,lags=3,overtaking=1,narrow=1,isr_min=1",
];
const GROUPS: &[&str] =
    &["classic=2,consumers=2,leaves=3,timeouts=3,losses=3,commits=3,failovers=3"];
const QUEUE: &[&str] =
    &["records=5,releases=3,rejects=2,timeouts=3,failovers=3,compactions=1,prunings=3"];
const TRANSACTIONS: &[&str] =
    &["version=2,producers=3,transactions=4,repeats=4,aborts=2,timeouts=3,failovers=3"];
const STORE: &[&str] =
    &["writes=7,elections=3,losses=1,put_backs=1,trims=2,failures=2,merges=2,days=2"];

struct Task {
    /// The arguments that choose its scope.
    name: String,
    is_chosen: bool,
    seeds: Range<u64>,
    walk: Box<dyn Fn(Range<u64>) -> Walks>,
}

pub fn run(arguments: &Arguments, planted: &[Arguments], program: &str) -> i32 {
    for Task { name, seeds, walk, .. } in with_planted(arguments, planted) {
        let begun = Instant::now();
        let Walks { count, steps, counts_max, violation } = walk(seeds.clone());

        let seconds = begun.elapsed().as_secs_f64();
        let counts: String =
            counts_max.iter().map(|(what, max)| format!("; {what} up to {max}")).collect();
        println!("{name}: {count} walks of {steps} steps in all, in {seconds:.1} s{counts}");

        if let Some(violation) = violation {
            let seed = seeds.start + count - 1;
            super::print_violation(&violation, program, &format!("{name} --walks 1 --seed {seed}"));
            return Kind::Safety as i32;
        }
        if steps == 0 {
            println!("nothing can happen in this scope, so nothing was checked: raise its numbers");
            return Kind::Harness as i32;
        }
    }
    0
}

/// Without a scope, the walks that the planted bugs name are taken, too, and each walk only once.
fn with_planted(arguments: &Arguments, planted: &[Arguments]) -> Vec<Task> {
    let mut all = tasks(arguments);
    if arguments.has_scope() {
        return all;
    }

    for named in planted.iter().flat_map(tasks) {
        let begins_alike =
            |task: &&mut Task| task.name == named.name && task.seeds.start == named.seeds.start;
        match all.iter_mut().find(begins_alike) {
            Some(task) => task.seeds.end = task.seeds.end.max(named.seeds.end),
            None => all.push(named),
        }
    }
    all
}

/// The chosen scopes, or else the usual ones. A search has none.
fn tasks(arguments: &Arguments) -> Vec<Task> {
    let Some(seeds) = &arguments.seeds() else { return vec![] };
    let worlds = [
        tasks_of("--transactions", arguments.transactions, TRANSACTIONS, seeds, Cluster::new),
        tasks_of("--store", arguments.store, STORE, seeds, TieredLog::new),
        tasks_of("--groups", arguments.groups, GROUPS, seeds, Group::new),
        tasks_of("--queue", arguments.queue, QUEUE, seeds, Queue::new),
        tasks_of("--quorum", arguments.quorum, QUORUM, seeds, Quorum::new),
        tasks_of("--replicas", arguments.replicas, REPLICAS, seeds, Partition::new),
    ];

    let mut tasks: Vec<Task> = worlds.into_iter().flatten().collect();
    tasks.push(Task {
        name: "--coordinators".to_owned(),
        is_chosen: arguments.coordinators,
        seeds: seeds.clone(),
        walk: Box::new(super::aging::walk_all),
    });
    tasks.push(Task {
        name: "--log".to_owned(),
        is_chosen: arguments.log,
        seeds: seeds.clone(),
        walk: Box::new(super::log::walk_all),
    });
    tasks.push(Task {
        name: "--journal".to_owned(),
        is_chosen: arguments.journal,
        seeds: seeds.clone(),
        walk: Box::new(super::journal::walk_all),
    });
    tasks.push(Task {
        name: "--specification".to_owned(),
        is_chosen: arguments.specification,
        seeds: seeds.clone(),
        walk: Box::new(super::specification::walk_all),
    });

    if tasks.iter().any(|task| task.is_chosen) {
        tasks.retain(|task| task.is_chosen);
    }
    tasks
}

fn tasks_of<S, W>(
    option: &str,
    chosen: Option<S>,
    usual: &[&str],
    seeds: &Range<u64>,
    world: fn(S) -> W,
) -> Vec<Task>
where
    S: Copy + Display + FromStr<Err = String> + 'static,
    W: World + 'static,
{
    let task = |scope: S| Task {
        name: format!("{option} {scope}"),
        is_chosen: chosen.is_some(),
        seeds: seeds.clone(),
        walk: Box::new(move |seeds| walk_all(|| world(scope), seeds)),
    };

    match chosen {
        Some(scope) => vec![task(scope)],
        None => usual.iter().map(|scope| task(scope.parse().expect("it is a scope"))).collect(),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[test]
    fn walks_without_a_scope_go_as_far_as_the_planted_bugs_need() {
        let planted = ["--journal --walks 300", "--journal --walks 1000", "--groups classic=2"];
        let planted = planted.map(|text| Arguments::of_planted_bug(text).unwrap());
        let unscoped = Arguments::parse_from(["explore", "--walks", "100"]);

        let all = with_planted(&unscoped, &planted);

        assert_eq!(all.len(), tasks(&unscoped).len());
        for Task { name, seeds, .. } in all {
            assert_eq!(seeds, if name == "--journal" { 1..1001 } else { 1..101 }, "{name}");
        }
    }
}
