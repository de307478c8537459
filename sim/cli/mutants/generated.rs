//! Bugs that nobody chose. Rules make small changes of `src/`, and for each the verdict is whether
//! something notices it. Planted bugs tend to be those for which there is a checker already.
//!
//! All changes are woven into one copy of the source, each behind a number that the environment
//! names, and are compiled together. What the compiler refuses is taken out again.
//!
//! `--worklist` tries the changes of the core, which each woven build holds. It prints the score of
//! each area and the survivors, and fails for none of them.
//!
//! `simulated` has the trials, and `pool` decides which changes run together.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use clap::Args;
use ottla_sim_world::prng::{Prng, Subsystem};
use ottla_weaver::generated::{Changes, area_of, is_area, words};
use ottla_weaver::weave::Numbered;
use ottla_weaver::workshop::Workshop;

use self::equivalent::Equivalents;
use self::pool::Pool;
use self::report::{Judged, Summary};
use self::simulated::Bench;
use super::planted::Planted;

mod equivalent;
mod pool;
mod reached;
mod report;
mod simulated;

/// The crates of the core, each of which holds several layers.
const LAYERED_CRATES: [&str; 3] = ["broker", "controller", "storage"];

#[derive(Args, Clone)]
pub struct Generated {
    /// Try the generated changes of the core, and print the scores and the survivors
    #[arg(long, conflicts_with = "patch")]
    worklist: bool,
    /// Only so many of each area, which --seed draws
    #[arg(long, requires = "worklist")]
    per_area: Option<usize>,
    /// Seeds that judge them, beside as many of the gate, the walks, the drills and the corpus
    #[arg(long, requires = "worklist", default_value_t = 300)]
    generated_seeds: u64,
    /// Minutes after which no further run begins to judge them
    #[arg(long, requires = "worklist", default_value_t = 10)]
    generated_minutes: u64,
    /// Only in the functions that have changed since this commit
    #[arg(long, requires = "worklist")]
    since: Option<String>,
    /// Only in these folders and files below src/, with or without the crate: storage/log, or log
    #[arg(long, requires = "worklist", value_delimiter = ',')]
    within: Vec<String>,
    /// The `--json` of an earlier run: what the simulator noticed there is not tried again
    #[arg(long, requires = "worklist")]
    resume: Option<PathBuf>,
}

impl Generated {
    pub fn is_wanted(&self) -> bool {
        self.worklist
    }

    pub fn run(&self, workshop: &Workshop, seed: u64, jobs: u64) -> Result<Summary, String> {
        let changes = self.choose_worklist(workshop, seed)?;
        self.judge(changes, &Planted::current(workshop)?, workshop, seed, jobs)
    }

    fn choose_worklist(&self, workshop: &Workshop, seed: u64) -> Result<Vec<Numbered>, String> {
        let mut all = shuffled(Changes::of_core(workshop)?.all, seed);
        let is_in = |each: &Numbered, place: &String| match is_area(place) {
            true => area_of(&each.path) == Some(place.as_str()),
            false => is_within(&each.path, place),
        };
        let is_empty = |place: &&String| !all.iter().any(|each| is_in(each, place));
        if let Some(place) = self.within.iter().find(is_empty) {
            let expected = "an area, a folder or a file of the core";
            return Err(format!("--within {place} has no code to change: name {expected}"));
        }
        all.retain(|each| self.within.is_empty() || self.within.iter().any(|it| is_in(each, it)));

        if let Some(revision) = &self.since {
            let changed = changed_lines(revision)?;
            all.retain(|Numbered { path, change, .. }| {
                let function = &change.function_lines;
                let touches = |lines: &RangeInclusive<usize>| {
                    lines.start() <= function.end() && function.start() <= lines.end()
                };
                changed.get(path).is_some_and(|hunks| hunks.iter().any(touches))
            });
        }

        let mut taken: BTreeMap<_, usize> = BTreeMap::new();
        all.retain(|each| {
            let count = taken.entry(area_of(&each.path)).or_default();
            *count += 1;
            self.per_area.is_none_or(|per_area| *count <= per_area)
        });
        Ok(all)
    }

    /// `built` must have the changes woven in.
    fn judge(
        &self,
        mut changes: Vec<Numbered>,
        built: &Planted,
        workshop: &Workshop,
        first_seed: u64,
        jobs: u64,
    ) -> Result<Summary, String> {
        let equivalents = Equivalents::read()?;
        let earlier = self.resume.as_deref().map(Summary::read).transpose()?;
        let refused = changes.extract_if(.., |each| built.refused.contains(&each.number)).count();
        println!("{} changes built, {refused} refused by the compiler", changes.len());

        let judged = changes.into_iter().map(|each| {
            let judged = Judged::new(each, &equivalents);
            let noticed = earlier.as_ref().and_then(|it| it.noticed_by_simulator(&judged.key));
            Judged { noticed, ..judged }
        });
        let pool = Pool::new(judged.collect());

        let bench = Bench { program: built.path.clone(), runs: workshop.runs() };
        let seeds = first_seed..first_seed.saturating_add(self.generated_seeds);
        let limit = Duration::from_secs(self.generated_minutes.min(1 << 30) * 60);
        let seeds = simulated::judge(&pool, &bench, seeds, limit, jobs)?;
        Ok(Summary { first_seed, seeds, refused, judged: pool.into_judged() })
    }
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

/// The lines of each file of `src/` that differ from `revision`.
fn changed_lines(revision: &str) -> Result<ChangedLines, String> {
    let options = ["diff", "--unified=0", "--no-prefix", "--no-color", "--end-of-options"];
    Ok(hunks_of(&git(&[&options[..], &[revision, "--", "src"]].concat())?))
}

type ChangedLines = BTreeMap<String, Vec<RangeInclusive<usize>>>;

/// A hunk that only removes lines counts as the line before them.
fn hunks_of(diff: &str) -> ChangedLines {
    let mut changed = ChangedLines::new();
    let mut path = "";
    for line in diff.lines() {
        path = line.strip_prefix("+++ ").unwrap_or(path);

        let new_side = line.strip_prefix("@@ ").and_then(|header| header.split([' ', '+']).nth(2));
        let mut numbers =
            new_side.into_iter().flat_map(|side| side.split(',')).flat_map(str::parse);
        if let Some(first) = numbers.next() {
            let count: usize = numbers.next().unwrap_or(1);
            changed.entry(path.to_owned()).or_default().push(first..=first + count.max(1) - 1);
        }
    }
    changed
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

/// The changes in the order of `seed`. The place of a change depends on its own words alone, so a
/// seed chooses the same ones when other code changes.
fn shuffled(all: Vec<Numbered>, seed: u64) -> Vec<Numbered> {
    let prng = Prng::stream(seed, Subsystem::Plan, u64::MAX, 0);
    let mut streams = BTreeMap::new();
    let mut drawn = Vec::new();
    for each in all {
        let name = words(&each.path, &each.change, &each.change.original);
        let stream = streams.entry(name).or_insert_with_key(|name: &String| {
            name.bytes().fold(prng.fork(0), |stream, byte| stream.fork(byte.into()))
        });
        drawn.push((stream.next_u64(), each));
    }

    drawn.sort_by_key(|(draw, _)| *draw);
    drawn.into_iter().map(|(_, each)| each).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_diff_names_the_changed_lines() {
        let diff = "--- src/a.rs\n+++ src/a.rs\n@@ -3 +3 @@ fn f() {\n-a\n+b\n@@ -9,2 +8,0 @@\n-c\n\
                    +++ src/b.rs\n@@ -0,0 +1,20 @@\n";

        let changed = hunks_of(diff);

        assert_eq!(changed["src/a.rs"], [3..=3, 8..=8]);
        assert_eq!(changed["src/b.rs"].first(), Some(&(1..=20)));
    }

    #[test]
    fn a_place_is_named_with_or_without_its_crate() {
        let path = "src/storage/log/read.rs";
        for place in ["log", "src/log.rs", "log/read.rs", "storage", "src/storage/log/", path] {
            assert!(is_within(path, place), "{place}");
        }
        for place in ["lo", "read", "storage/replicas", "log/read/more.rs"] {
            assert!(!is_within(path, place), "{place}");
        }

        assert!(!is_within("src/protocol/api.rs", "api"));
    }
}
