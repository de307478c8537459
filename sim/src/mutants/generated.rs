//! `cargo sim mutants --generated N`: bugs that nobody chose. Rules make small changes of `src/`; for
//! each the verdict is whether the simulator, the ordinary tests or nothing noticed it.
//!
//! Building each change by itself would take a minute of it. So all of them are woven into one copy
//! of the source, each behind a number that the environment names, and are compiled together;
//! what the compiler refuses is taken out again.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::Command;

use clap::Args;

use self::equivalent::Equivalents;
use self::pool::Pool;
use self::report::{Judged, Summary};
use self::sites::Change;
use super::command::Limits;
use super::weave::{self, Numbered, Woven};
use super::workshop::Workshop;
use crate::prng::{Prng, Subsystem};

mod cargo_test;
mod equivalent;
mod pool;
mod reached;
mod report;
mod simulated;
pub mod sites;

/// The layers whose behaviour the simulator sees.
const LAYERS: [&str; 7] = ["quorum", "metadata", "controller", "partition", "log", "broker", "api"];

#[derive(Args, Clone)]
pub struct Generated {
    /// So many small changes by rule, instead of the planted bugs
    #[arg(long, conflicts_with_all = ["only", "third", "share", "patch"])]
    generated: Option<usize>,
    /// Files that changed since this commit come first
    #[arg(long, requires = "generated")]
    since: Option<String>,
    /// Only in these folders and files below src/
    #[arg(long, requires = "generated", value_delimiter = ',')]
    within: Vec<String>,
    /// Do not run the ordinary tests on what the simulator missed
    #[arg(long, requires = "generated")]
    without_tests: bool,
    /// The `--json` of an earlier run: what the simulator noticed there is not tried again
    #[arg(long, requires = "generated")]
    resume: Option<PathBuf>,
}

impl Generated {
    pub fn count(&self) -> Option<usize> {
        self.generated
    }
}

pub fn run(arguments: &Generated, count: usize, limits: &Limits) -> Result<Summary, String> {
    let workshop = Workshop::open()?;
    workshop.restore().map_err(|error| format!("the tree cannot be copied: {error}"))?;
    let equivalents = Equivalents::read()?;
    let earlier = arguments.resume.as_deref().map(Summary::read).transpose()?;
    let sources = sources(&arguments.within)?;
    let first = match &arguments.since {
        Some(revision) => changed_since(revision)?,
        None => BTreeSet::new(),
    };
    let candidates = candidates(&sources, &first, limits.first_seed)?;
    println!("{} places to change in {} files", candidates.len(), sources.len());
    let chosen = weave::choose(candidates.into_iter(), count);
    let (program, chosen, refused) = build(&workshop, &sources, chosen)?;
    println!("{} changes built, {refused} refused by the compiler", chosen.len());
    let judged = chosen.into_iter().map(|each| {
        let judged = Judged::new(each, &equivalents);
        let noticed = earlier.as_ref().and_then(|it| it.noticed_by_simulator(&judged.key));
        Judged { noticed, ..judged }
    });
    let pool = Pool::new(judged.collect());
    let seeds = simulated::judge(&pool, &program, &workshop.runs(), limits)?;
    if !arguments.without_tests && pool.unnoticed() > 0 {
        cargo_test::judge(&pool, &workshop, limits.jobs)?;
    }
    Ok(Summary { first_seed: limits.first_seed, seeds, refused, judged: pool.into_judged() })
}

/// Files of `src/`, by their paths below the repository.
fn sources(within: &[String]) -> Result<BTreeMap<String, String>, String> {
    let wanted = match within {
        [] => LAYERS.map(str::to_string).to_vec(),
        some => some.to_vec(),
    };
    let listed = git(&["ls-files", "src/*.rs"])?;
    let is_wanted = |path: &&str| {
        let below = path.trim_start_matches("src/");
        let has_tests = below.ends_with("tests.rs") || below.contains("tests/");
        let is_in = |place: &String| {
            let place = place.trim_start_matches("src/").trim_end_matches(".rs");
            below.trim_end_matches(".rs") == place || below.starts_with(&format!("{place}/"))
        };
        !has_tests && !below.ends_with("testing.rs") && wanted.iter().any(is_in)
    };
    let read = |path: &str| {
        let text = std::fs::read_to_string(path).map_err(|error| format!("{path}: {error}"))?;
        Ok((path.to_string(), text))
    };
    listed.lines().filter(is_wanted).map(read).collect()
}

fn changed_since(revision: &str) -> Result<BTreeSet<String>, String> {
    let changed = git(&["diff", "--name-only", revision, "--", "src"])?;
    Ok(changed.lines().map(str::to_string).collect())
}

fn git(arguments: &[&str]) -> Result<String, String> {
    let output = Command::new("git").args(arguments).output();
    let output = output.map_err(|error| format!("git does not run: {error}"))?;
    if !output.status.success() {
        let why = String::from_utf8_lossy(&output.stderr).into_owned();
        return Err(format!("git {}: {why}", arguments.join(" ")));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// All changes that may be made, in the order of `seed`; those of the files in `first` come first.
/// The place of a change depends on its own words alone, so a seed chooses the same ones when other code changes.
fn candidates(
    sources: &BTreeMap<String, String>,
    first: &BTreeSet<String>,
    seed: u64,
) -> Result<Vec<(String, Change)>, String> {
    let prng = Prng::stream(seed, Subsystem::Plan, u64::MAX, 0);
    let mut all = vec![];
    for (path, source) in sources {
        let found = sites::find(source).map_err(|error| format!("{path}: {error}"))?;
        let mut streams = BTreeMap::new();
        for change in found {
            let words = equivalent::words(path, &change, &change.original);
            let stream = streams.entry(words).or_insert_with_key(|key| {
                key.bytes().fold(prng.fork(0), |stream, byte| stream.fork(byte.into()))
            });
            all.push((!first.contains(path), stream.next_u64(), path.clone(), change));
        }
    }
    all.sort_by_key(|(is_late, draw, ..)| (*is_late, *draw));
    Ok(all.into_iter().map(|(_, _, path, change)| (path, change)).collect())
}

/// Builds the simulator with all that the compiler takes of `chosen`. Says how many it refused.
fn build(
    workshop: &Workshop,
    sources: &BTreeMap<String, String>,
    mut chosen: Vec<Numbered>,
) -> Result<(PathBuf, Vec<Numbered>, usize), String> {
    let (program, refused) =
        workshop.compile_woven(|refused| weave_all(sources, &chosen, refused))?;
    chosen.retain(|numbered| !refused.contains(&numbered.number));
    Ok((program, chosen, refused.len()))
}

/// Every file, also those without a change: an earlier round may have left one there.
fn weave_all(
    sources: &BTreeMap<String, String>,
    chosen: &[Numbered],
    refused: &BTreeSet<u32>,
) -> BTreeMap<String, Woven> {
    let woven = sources.iter().map(|(path, source)| {
        let is_here = |each: &&Numbered| each.path == *path && !refused.contains(&each.number);
        let here: Vec<&Numbered> = chosen.iter().filter(is_here).collect();
        (path.clone(), weave::weave(source, &here))
    });
    woven.collect()
}
