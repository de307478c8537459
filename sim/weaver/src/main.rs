//! `cargo weave`: see `sim/data/mutants/README.md`.

use std::process::ExitCode;

use ottla_weaver::planted::Bugs;
use ottla_weaver::programs;
use ottla_weaver::workshop::{Goal, Workshop};

const USAGE: &str = "\
Builds ottla and ottla-sim with all planted bugs behind a switch, into target/mutants/bin

Usage: cargo weave [--features LIST] [--check | --test [--no-run] [-- ARGUMENTS]]

  --features LIST  Features of ottla. --check and --test take those of the last build by default
  --check          Only check that the woven copy compiles
  --test           Run the tests of the simulator and the weaver, on the woven library
  --no-run         Only build these tests
  -- ARGUMENTS     For the test programs, such as a filter";

const MISUSED: u8 = 2;

#[derive(Default)]
struct Arguments {
    features: Option<String>,
    check: bool,
    test: bool,
    no_run: bool,
    help: bool,
    for_tests: Vec<String>,
}

fn main() -> ExitCode {
    let arguments = match parse(std::env::args().skip(1)) {
        Ok(arguments) => arguments,
        Err(error) => {
            eprintln!("error: {error}; see `cargo weave --help`");
            return ExitCode::from(MISUSED);
        }
    };

    if arguments.help {
        println!("{USAGE}");
    } else if let Err(error) = run(&arguments) {
        eprintln!("error: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn parse(mut words: impl Iterator<Item = String>) -> Result<Arguments, String> {
    let mut arguments = Arguments::default();
    while let Some(word) = words.next() {
        match word.as_str() {
            "--features" => {
                arguments.features = Some(words.next().ok_or("--features needs a list")?)
            }
            "--check" => arguments.check = true,
            "--test" => arguments.test = true,
            "--no-run" => arguments.no_run = true,
            "--help" | "-h" => arguments.help = true,
            "--" => arguments.for_tests.extend(&mut words),
            _ => match word.strip_prefix("--features=") {
                Some(list) => arguments.features = Some(list.to_string()),
                None => return Err(format!("unknown argument {word:?}")),
            },
        }
    }

    if arguments.check && arguments.test {
        return Err("--check and --test exclude each other".to_string());
    }
    if !arguments.test && (arguments.no_run || !arguments.for_tests.is_empty()) {
        return Err("--no-run and arguments for the tests need --test".to_string());
    }
    Ok(arguments)
}

fn run(arguments: &Arguments) -> Result<(), String> {
    let mut workshop = Workshop::open()?;
    let _lock = workshop.lock()?;

    if !arguments.check && !arguments.test {
        workshop.set_features(arguments.features.as_deref().unwrap_or_default());
        programs::build(&workshop)?;
        println!("the woven programs are in {}", workshop.bin().display());
        return workshop.keep_features();
    }

    if let Some(features) = &arguments.features {
        workshop.set_features(features);
    }
    let goal = if arguments.test { Goal::Tests } else { Goal::Check };
    Bugs::read(&workshop)?.compile(&workshop, goal)?;

    if arguments.test && !arguments.no_run {
        workshop.run_tests(&arguments.for_tests)?;
    }
    Ok(())
}
