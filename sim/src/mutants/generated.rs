//! `cargo sim mutants --generated N`: bugs that nobody chose. Rules make small changes of `src/`; for
//! each the verdict is whether the simulator, the ordinary tests or nothing noticed it.
//!
//! Building each change by itself would take a minute of it. So all of them are woven into one copy
//! of the source, each behind a number that the environment names, and are compiled together;
//! what the compiler refuses is taken out again.
//!
//! Planted bugs tend to be those for which there is a checker. So `--generated N` makes N small
//! changes of the broker by rule: another comparison, bound or condition, a removed statement, two
//! swapped ones, a function that returns at once. All are compiled into one binary, together with
//! the planted bugs. The report says for each one whether the simulator, the ordinary tests or
//! nothing has noticed it. If nothing has, either the change has no effect, and belongs in
//! `sim/mutants/equivalent.txt` with the reason, or a checker is missing. Until one of the two is
//! added, the command exits with 24. `--within storage/log,quorum` limits the changes to these
//! folders and files. Each change is tried only in the runs and tests that come by the changed
//! code.
//!
//! Changes that have passed some runs are tried many at a time, and a group that fails is halved.
//! Only a change that fails alone counts. `--json FILE` keeps the verdicts. With `--resume FILE` a
//! later run takes those that the simulator has caught from there, and tries only the others.
//!
//! Expect the simulator to notice about two thirds of a new sample's changes that are not
//! equivalent, and the ordinary tests some more. A large new sample will therefore fail. The checks
//! of a release use a small sample with a fixed seed, in the core of replication. Some equivalent
//! changes cost time or system calls.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use clap::Args;
use ottla_weaver::sites::{self, Change};
use ottla_weaver::weave::{self, Numbered, Woven};
use ottla_weaver::workshop::Workshop;

use self::equivalent::Equivalents;
use self::pool::Pool;
use self::report::{Judged, Summary};
use super::planted::Planted;
use crate::prng::{Prng, Subsystem};

mod cargo_test;
mod equivalent;
mod pool;
mod reached;
mod report;
mod simulated;

/// The layers whose behaviour the simulator sees.
const LAYERS: [&str; 12] = [
    "quorum",
    "metadata",
    "controller",
    "partition",
    "log",
    "peers",
    "replication",
    "coordination",
    "tiers",
    "queues",
    "broker",
    "api",
];

/// The crates of `src/` that hold several layers. Each other crate is one layer.
const LAYERED_CRATES: [&str; 8] =
    ["base", "broker", "client", "config", "controller", "schema", "server", "storage"];

#[derive(Args, Clone)]
pub struct Generated {
    /// So many small changes by rule. Planted bugs run after them only if some are chosen
    #[arg(long, conflicts_with = "patch")]
    generated: Option<usize>,
    /// Seeds that judge them
    #[arg(long, requires = "generated", default_value_t = 300)]
    generated_seeds: u64,
    /// Minutes after which no further seed begins to judge them
    #[arg(long, requires = "generated", default_value_t = 10)]
    generated_minutes: u64,
    /// Files that changed since this commit come first
    #[arg(long, requires = "generated")]
    since: Option<String>,
    /// Only in these folders and files below src/, with or without the crate: storage/log, or log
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
    pub fn is_wanted(&self) -> bool {
        self.generated.is_some()
    }
}

/// The changes that a seed has chosen, and the files that they are for.
#[derive(Default)]
pub struct Sample {
    sources: BTreeMap<String, String>,
    changes: Vec<Numbered>,
}

impl Sample {
    pub fn draw(arguments: &Generated, seed: u64) -> Result<Sample, String> {
        let Some(count) = arguments.generated else { return Ok(Sample::default()) };
        let sources = sources(&arguments.within)?;
        let first = match &arguments.since {
            Some(revision) => changed_since(revision)?,
            None => BTreeSet::new(),
        };
        let candidates = candidates(&sources, &first, seed)?;
        if candidates.is_empty() {
            let within = arguments.within.join(",");
            return Err(format!(
                "--within {within} has no code to change: name a folder or a file below src/"
            ));
        }

        let (places, files) = (candidates.len(), sources.len());
        println!("{count} changes by rule, of {places} in {files} files, seed {seed}");
        Ok(Sample { changes: weave::choose(candidates.into_iter(), count), sources })
    }

    /// Every file, also those without a change: an earlier round may have left one there.
    pub fn weave(&self, refused: &BTreeSet<u32>) -> BTreeMap<String, Woven> {
        let woven = self.sources.iter().map(|(path, source)| {
            let is_here = |each: &&Numbered| each.path == *path && !refused.contains(&each.number);
            let here: Vec<&Numbered> = self.changes.iter().filter(is_here).collect();
            (path.clone(), weave::weave(source, &here))
        });
        woven.collect()
    }

    /// `built` must have this sample woven in.
    pub fn judge(
        mut self,
        built: &Planted,
        workshop: &Workshop,
        arguments: &Generated,
        (first_seed, jobs): (u64, u64),
    ) -> Result<Summary, String> {
        let equivalents = Equivalents::read()?;
        let earlier = arguments.resume.as_deref().map(Summary::read).transpose()?;
        let refused = self.changes.extract_if(.., |it| built.refused.contains(&it.number)).count();
        println!("{} changes built, {refused} refused by the compiler", self.changes.len());
        let judged = self.changes.into_iter().map(|each| {
            let judged = Judged::new(each, &equivalents);
            let noticed = earlier.as_ref().and_then(|it| it.noticed_by_simulator(&judged.key));
            Judged { noticed, ..judged }
        });
        let pool = Pool::new(judged.collect());
        let seeds = first_seed..first_seed + arguments.generated_seeds;
        let limit = Duration::from_secs(60 * arguments.generated_minutes);
        let seeds = simulated::judge(&pool, &built.path, &workshop.runs(), seeds, limit, jobs)?;
        if !arguments.without_tests && pool.unnoticed() > 0 {
            cargo_test::judge(&pool, workshop, jobs)?;
        }
        Ok(Summary { first_seed, seeds, refused, judged: pool.into_judged() })
    }
}

/// Files of `src/`, by their paths below the repository.
fn sources(within: &[String]) -> Result<BTreeMap<String, String>, String> {
    let wanted = match within {
        [] => LAYERS.map(str::to_string).to_vec(),
        some => some.to_vec(),
    };
    let listed = git(&["ls-files", "src/*.rs"])?;
    let is_wanted = |path: &&str| {
        let has_tests = path.ends_with("tests.rs") || path.contains("tests/");
        let is_product =
            !has_tests && !path.ends_with("testing.rs") && !path.ends_with("/build.rs");
        is_product && wanted.iter().any(|place| is_within(path, place))
    };
    let read = |path: &str| {
        let text = std::fs::read_to_string(path).map_err(|error| format!("{path}: {error}"))?;
        Ok((path.to_string(), text))
    };
    listed.lines().filter(is_wanted).map(read).collect()
}

/// The path of a file from its layer on: `log/read.rs` for `src/storage/log/read.rs`.
fn path_from_layer(path: &str) -> &str {
    let below_src = path.trim_start_matches("src/");
    match below_src.split_once('/') {
        Some((folder, rest)) if LAYERED_CRATES.contains(&folder) => rest,
        _ => below_src,
    }
}

/// Whether the file at `path` belongs to `place`, which is a value of `--within`.
fn is_within(path: &str, place: &str) -> bool {
    let place = place.trim_start_matches("src/").trim_end_matches(".rs");
    let module = path.trim_start_matches("src/").trim_end_matches(".rs");
    [module, path_from_layer(module)].iter().any(|name| Path::new(name).starts_with(place))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_named_with_or_without_its_crate() {
        let path = "src/storage/log/read.rs";
        for place in ["log", "src/log.rs", "log/read.rs", "storage", "src/storage/log/", path] {
            assert!(is_within(path, place), "{place}");
        }
        for place in ["lo", "read", "storage/storage", "log/read/more.rs"] {
            assert!(!is_within(path, place), "{place}");
        }

        assert!(!is_within("src/protocol/api.rs", "api"));
    }
}
