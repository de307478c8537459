//! What `cargo test` says of changes that the simulator missed. The tests, too, are built once for all
//! of them.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use ottla_weaver::weave::{REACHED_VARIABLE, VARIABLE};
use ottla_weaver::workshop::Workshop;

use super::pool::Pool;
use super::reached::Reached;
use super::report::Noticed;
use super::simulated::time_limit;
use crate::commands::in_parallel;

const UNCHANGED_TEST_MAX: Duration = Duration::from_secs(120);

/// Tests that start nodes wait for much of their time.
const TESTS_PER_JOB: u64 = 2;

/// Runs each test in a process of its own: without a change, and then with those that it comes by.
pub fn judge(pool: &Pool, workshop: &Workshop, jobs: u64) -> Result<(), String> {
    println!("{} go to the ordinary tests", pool.unnoticed());
    for program in workshop.compile_tests()? {
        let listed = Command::new(&program).args(["--list", "--format", "terse"]).output();
        let listed = listed.map_err(|error| format!("{}: {error}", program.display()))?;
        let listed = String::from_utf8_lossy(&listed.stdout).into_owned();
        let names = listed.lines().filter_map(|line| line.strip_suffix(": test"));
        let judged =
            in_parallel(TESTS_PER_JOB * jobs, &(0..).zip(names).collect::<Vec<_>>(), |test| {
                judge_with(*test, pool, &program, workshop)
            });
        judged.into_iter().collect::<Result<(), _>>()?;
    }
    Ok(())
}

fn judge_with(
    (index, name): (u64, &str),
    pool: &Pool,
    program: &Path,
    workshop: &Workshop,
) -> Result<(), String> {
    let passes = |variable: &str, value: &str, limit: Duration| {
        let mut command = Command::new("timeout");
        command.arg(limit.as_secs().to_string()).arg(program).args(["--exact", name]);
        command.env(variable, value).current_dir(workshop.tree());
        // A property test would first shrink its input, and then keep it for the next change.
        command.env("PROPTEST_MAX_SHRINK_ITERS", "0");
        command.env("PROPTEST_DISABLE_FAILURE_PERSISTENCE", "1");
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        command.status().is_ok_and(|status| status.success())
    };
    let written = workshop.runs().join(format!("reached-by-test-{index}"));
    let _ = std::fs::remove_file(&written);
    let begun = Instant::now();
    // The woven copy itself breaks some rules of `tests/repository/tidy.rs`.
    if !passes(REACHED_VARIABLE, &written.to_string_lossy(), UNCHANGED_TEST_MAX) {
        println!("fails unchanged: {name}");
        return Ok(());
    }
    let limit = time_limit(begun.elapsed());
    pool.judge(&Reached::read(&written)?, index, |numbers| {
        (!passes(VARIABLE, numbers, limit)).then(|| Noticed::Tests { first_failed: name.into() })
    });
    Ok(())
}
