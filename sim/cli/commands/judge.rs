//! Judging a recorded history, of any broker.

use std::path::PathBuf;
use std::{fs, io};

use clap::Args;
use ottla_base::types::cold::ColdCollect;
use ottla_sim_check::history::{self as checkers, Conditions, Excuse};
use ottla_sim_invariants::{Kind, Violation};
use ottla_sim_world::history;

#[derive(Args, Clone)]
pub struct Arguments {
    /// A recorded history
    history: PathBuf,
    /// Nothing was broken: then nothing may have gone wrong
    #[arg(long)]
    calm: bool,
    /// Power failed, or may have
    #[arg(long)]
    power_failed: bool,
    /// The broker's wall clock jumped, or may have
    #[arg(long)]
    clock_jumped: bool,
    /// Partitions had several leaders, or may have had
    #[arg(long)]
    leaders_change: bool,
    /// What this broker is known not to promise
    #[arg(long, value_enum)]
    excuse: Vec<Excuse>,
}

pub fn judge(arguments: &Arguments) -> i32 {
    let rules = Conditions {
        fault_free: arguments.calm,
        power_failed: arguments.power_failed,
        clock_jumped: arguments.clock_jumped,
        leaders_change: arguments.leaders_change,
        excuses: arguments.excuse.iter().copied().cold_collect(),
        ..Conditions::default()
    };
    let entries = fs::read_to_string(&arguments.history)
        .and_then(|text| history::parse(&text).map_err(io::Error::from));
    let entries = match entries {
        Ok(entries) => entries,
        Err(error) => {
            eprintln!("{} is no history: {error}", arguments.history.display());
            return Kind::Harness as i32;
        }
    };
    match checkers::check(&entries, &rules) {
        Ok(summary) if summary.acknowledged == 0 || summary.read + summary.consumed == 0 => {
            eprintln!("a vacuous history: nothing was acknowledged or read");
            Kind::Harness as i32
        }
        Ok(summary) => {
            println!("{}", serde_json::to_string(&summary).expect("a summary is plain data"));
            0
        }
        Err(violation) => print_violation(&violation),
    }
}

pub fn print_violation(violation: &Violation) -> i32 {
    println!("{}\n{}", violation.invariant, violation.evidence);
    if violation.invariant.is_liveness() { Kind::Liveness as i32 } else { Kind::Safety as i32 }
}
