//! `cargo sim fields`: makes the list of fields by running seeds, without and with lies.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use clap::Args;
use ottla_base::types::cold::ColdCollect;
use ottla_broker::api::table::APIS;
use ottla_sim_run::runner::Report;
use ottla_sim_world::fields::{Seen, Tables, Watch};

use self::table::{Reasons, Said, markdown, measured, rows};
use crate::commands::{in_parallel, process};
use crate::invariants::Kind;
use crate::plan::Plan;

mod table;

const REASONS: &str = "sim/fields.txt";
const LIST: &str = "target/fields.md";

#[derive(Args)]
pub struct Arguments {
    /// Seeds to see which values requests have
    #[arg(long, default_value_t = 100)]
    seeds: u64,
    /// Seeds for each lie, until one is noticed
    #[arg(long, default_value_t = 20)]
    lies_max: u64,
    /// The first of them
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Simulated seconds of faults per seed
    #[arg(long, default_value_t = 60)]
    time: u64,
    /// Processes at once
    #[arg(long, default_value_t = 2)]
    jobs: u64,
    /// Only lies in fields that begin so, such as `Fetch.responses`
    #[arg(long)]
    only: Option<String>,
    /// Keep what target/fields.md lists as varied or checked, and measure the other fields
    #[arg(long)]
    new: bool,
    /// Write target/fields.md
    #[arg(long)]
    write: bool,
}

pub fn run(arguments: &Arguments) -> i32 {
    let reasons = fs::read_to_string(REASONS).map_err(|error| error.to_string());
    let reasons = match reasons.and_then(|text| Reasons::parse(&text)) {
        Ok(reasons) => reasons,
        Err(error) => {
            eprintln!("{REASONS}: {error}");
            return 2;
        }
    };
    let seeds: Vec<u64> = (0..arguments.seeds).map(|number| arguments.seed + number).collect();
    let reports =
        in_parallel(arguments.jobs, &seeds, |seed| one(arguments, *seed, Watch::default()));
    let mut seen = Seen::default();
    reports.iter().filter_map(|report| report.fields.as_ref()).for_each(|fields| seen.add(fields));
    let sound: Vec<&Report> = reports.iter().filter(|report| !report.is_bad()).collect();
    println!("{} fields of requests, {} of answers seen", seen.requests.len(), seen.answers.len());

    let begins = arguments.only.as_deref().unwrap_or_default();
    let list = arguments.new.then(|| fs::read_to_string(LIST).ok()).flatten();
    let mut kept = measured(&list.unwrap_or_default());
    let is_asked = |field: &&String| {
        field.starts_with(begins)
            && reasons.of(field).is_none()
            && !kept.contains_key(&(field.to_string(), false))
    };
    let lies: Vec<&String> = seen.answers.keys().filter(is_asked).collect();
    let noticed = in_parallel(arguments.jobs, &lies, |field| {
        let has_it = |report: &&&Report| {
            report.fields.as_ref().is_some_and(|seen| seen.answers.contains_key(*field))
        };
        let noticed = sound.iter().filter(has_it).take(arguments.lies_max as usize).enumerate();
        let noticed = noticed.map(|(at, report)| {
            let every = if at % 2 == 0 { 1 } else { 3 };
            checker(&one(arguments, report.seed, Watch { lie: Some(field.to_string()), every }))
        });
        let noticed = noticed.flatten().next();
        println!("{field}: {}", noticed.as_deref().unwrap_or("NOBODY"));
        Some(((*field).clone(), noticed?))
    });
    let checkers: BTreeMap<String, String> = noticed.into_iter().flatten().cold_collect();
    let served: Vec<_> = APIS.iter().map(|api| (api.key.code(), api.versions.clone())).collect();
    let mut rows = rows(&Tables::read(), &served, &seen, &checkers, &reasons);
    for row in &mut rows {
        if let Some(said) = kept.remove(&(row.field.clone(), row.is_request)) {
            row.said = said;
        }
    }
    let count = |is: fn(&Said) -> bool| rows.iter().filter(|row| is(&row.said)).count();
    println!(
        "{} fields: {} varied, {} checked, {} excused, {} nobody's",
        rows.len(),
        count(|said| matches!(said, Said::Varied(_))),
        count(|said| matches!(said, Said::Checked(_))),
        count(|said| matches!(said, Said::Excused(_))),
        count(|said| matches!(said, Said::Nobody)),
    );
    if arguments.write
        && let Err(error) = fs::write(Path::new(LIST), markdown(&rows))
    {
        eprintln!("{LIST}: {error}");
        return 2;
    }
    let nobodys: Vec<&str> = rows
        .iter()
        .filter(|row| matches!(row.said, Said::Nobody) && row.field.starts_with(begins))
        .map(|row| row.field.as_str())
        .collect();
    if nobodys.is_empty() {
        return 0;
    }
    println!("nobody varies or checks:\n  {}", nobodys.join("\n  "));
    Kind::Harness as i32
}

fn one(arguments: &Arguments, seed: u64, watch: Watch) -> Report {
    let watch = Some(watch);
    let plan = Plan { watch, ..Plan::draw_large(seed, arguments.time * 1000, None, &[]) };
    process::run(&plan, None, process::limit_of(&plan))
}

/// Who noticed that something is wrong.
fn checker(report: &Report) -> Option<String> {
    let failure = report.failure.as_ref().filter(|_| report.is_bad())?;
    Some(match failure.invariant {
        Some(invariant) => format!("{invariant:?}"),
        None => format!("{:?}", failure.kind).to_lowercase(),
    })
}
