//! The one list of kept plans: those that found a bug, those that catch the planted bugs, and the
//! stories. All of them must pass, for ever.
//!
//! A plan says what is done to the broker; how its tasks and its disk's answers fall into place
//! changes with every change of the code. So a plan of the corpus does not reproduce its bug to the
//! byte, but goes where it was.

use std::fs;
use std::path::{Path, PathBuf};

use clap::Args;
use ottla_base::types::cold::ColdSort;
use ottla_sim_invariants::{Invariant, Kind};
use ottla_sim_plan::Plan;
use ottla_sim_plan::draw::stories::{STORIES, Story};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::stories::run_story;
use super::{artifacts, in_parallel, process, run};
use crate::mutants::kept;

pub const CASES_DIR: &str = "sim/data/corpus";

#[derive(Args)]
pub struct Arguments {
    /// Only the plans of fixed bugs that are in this folder, such as sim/data/corpus
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Processes at once
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..))]
    jobs: u64,
}

/// A file of the corpus.
#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Case {
    /// What was wrong with the broker, in a sentence.
    bug: String,
    failed: Failed,
    /// The commit that mended it.
    mended_by: String,
    plan: Value,
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Failed {
    kind: Kind,
    invariant: Option<Invariant>,
}

enum Entry {
    Plan(Box<Kept>),
    /// Its plan is drawn, because a story must still come about when the broker's timing changes.
    Story(&'static Story),
}

struct Kept {
    path: PathBuf,
    /// `None` for the plan of a planted bug.
    case: Option<Case>,
    plan: Plan,
}

pub fn replay(arguments: &Arguments) -> i32 {
    let entries = match &arguments.dir {
        Some(dir) => cases(dir).map(distinct),
        None => all_entries(Path::new("")),
    };
    let entries = match entries {
        Ok(entries) => entries,
        Err(error) => return super::complain(&error),
    };

    let ended = in_parallel(arguments.jobs, &entries, |entry| match entry {
        Entry::Plan(kept) => replay_kept(kept),
        Entry::Story(story) => run_story(story, 1..2, &|seed| story.lean_plan(seed)),
    });

    let passed = ended.iter().filter(|ended| ended.is_ok()).count();
    println!("{passed} of {} plans of the corpus pass", entries.len());
    for (entry, _) in entries.iter().zip(&ended).filter(|(_, ended)| ended.is_err()) {
        match entry {
            Entry::Plan(kept) => println!("  {} fails: see above", kept.path.display()),
            Entry::Story(story) => println!("  the story {} fails: see above", story.name),
        }
    }
    ended.into_iter().filter_map(Result::err).min().unwrap_or(0)
}

/// The error is an exit code.
fn replay_kept(Kept { path, case, plan }: &Kept) -> Result<(), i32> {
    let report = process::run(plan, None, process::limit_of(plan));
    let headline = format!("{}: {}", path.display(), artifacts::headline(&report));

    if report.is_bad() {
        // Only now are the remains kept, because that takes longer than a short run.
        let dir = Path::new(artifacts::FAILURES_DIR).join(path.file_stem().unwrap_or_default());
        let explained = process::run(plan, Some(&dir), process::limit_of(plan));
        let command = artifacts::replay_command(plan, &dir.join(artifacts::PLAN_FILE));
        let past = case.iter().map(|case| format!("fixed by {}: {}\n", case.mended_by, case.bug));
        let text = artifacts::failure_text(&explained, &command, &dir);
        println!("{headline}\n{}{text}", past.collect::<String>());
        return Err(run::exit_code(&[report], false));
    }

    println!("{headline}");
    // The plan of a planted bug may be vacuous, because `mutants` shows that it proves something.
    if report.failure.is_some() && case.is_some() {
        println!("  it proves nothing: give it a producer with acks -1, which needs no bursts");
        return Err(run::exit_code(&[], true));
    }
    Ok(())
}

fn all_entries(repository: &Path) -> Result<Vec<Entry>, String> {
    let mut plans = cases(&repository.join(CASES_DIR))?;
    plans.extend(read_all(&repository.join(kept::PLANS_DIR), |text| {
        Ok((None, Plan::parse(text)?))
    })?);

    let mut entries = distinct(plans);
    entries.extend(STORIES.iter().map(Entry::Story));
    Ok(entries)
}

/// Several bugs may have the same plan. The first file stands for them all.
fn distinct(all: Vec<Kept>) -> Vec<Entry> {
    let mut plans: Vec<Kept> = vec![];
    for kept in all {
        if plans.iter().all(|earlier| earlier.plan != kept.plan) {
            plans.push(kept);
        }
    }
    plans.into_iter().map(|kept| Entry::Plan(Box::new(kept))).collect()
}

fn cases(dir: &Path) -> Result<Vec<Kept>, String> {
    read_all(dir, |text| parse(text).map(|(case, plan)| (Some(case), plan)))
}

fn read_all(
    dir: &Path,
    parse: impl Fn(&str) -> Result<(Option<Case>, Plan), String>,
) -> Result<Vec<Kept>, String> {
    let cannot = |error| format!("{} cannot be read: {error}", dir.display());
    let mut paths = fs::read_dir(dir)
        .and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>, _>>())
        .map_err(cannot)?;
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "json"));
    paths.cold_sort();
    let cases = paths.into_iter().map(|path| {
        let (case, plan) = fs::read_to_string(&path)
            .map_err(|error| error.to_string())
            .and_then(|text| parse(&text))
            .map_err(|error| format!("{}: {error}", path.display()))?;
        Ok(Kept { path, case, plan })
    });
    cases.collect()
}

fn parse(text: &str) -> Result<(Case, Plan), String> {
    let case: Case = serde_json::from_str(text).map_err(|error| error.to_string())?;
    let plan = Plan::parse(&case.plan.to_string())?;
    Ok((case, plan))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_corpus_has_the_plans_of_fixed_and_of_planted_bugs_and_the_stories() {
        let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let entries = all_entries(&repository).unwrap_or_else(|error| panic!("{error}"));

        let has = |is_wanted: fn(&Entry) -> bool| entries.iter().any(is_wanted);
        assert!(has(|entry| matches!(entry, Entry::Plan(kept) if kept.case.is_some())));
        assert!(has(|entry| matches!(entry, Entry::Plan(kept) if kept.case.is_none())));
        assert!(has(|entry| matches!(entry, Entry::Story(_))));
    }

    #[test]
    fn a_case_of_an_older_format_or_without_its_story_is_refused() {
        let case = |plan: Plan| Case {
            bug: "It lost a record.".to_string(),
            failed: Failed {
                kind: Kind::Safety,
                invariant: Some(Invariant::AcknowledgedNeverLost),
            },
            mended_by: "1a2b3c4".to_string(),
            plan: serde_json::to_value(plan).unwrap(),
        };
        let plan = Plan::draw(7, 1000);
        let json = |plan: &Plan| serde_json::to_string(&case(plan.clone())).unwrap();
        assert!(parse(&json(&plan)).is_ok_and(|(_, read)| read == plan));
        let older = json(&Plan { format: 0, ..plan.clone() });
        assert!(parse(&older).is_err_and(|error| error.contains("`format` is 0")));
        let silent = json(&plan).replace("\"bug\"", "\"gub\"");
        assert!(parse(&silent).is_err());
    }
}
