//! One run in a process of its own: the plan goes in at one end, the report comes out at the other.
//!
//! Whatever the run does, its parent gets a report within a limit of CPU time, so a busy machine changes no verdict.
//! A run that dies or hangs is a failure of the harness, until somebody has looked.

use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use ottla_sim_invariants::Kind;
use ottla_sim_plan::Plan;
use ottla_sim_run::runner::{Failure, Report, RunOutcome};
use ottla_sim_world::trace;

use super::artifacts;
use crate::report::explanation::{complete, explain};

/// Between two looks at the CPU time of a run.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A run that gets no CPU at all for so long is deadlocked.
const STALL_MAX: Duration = Duration::from_secs(120);
/// The unit of the times in `/proc`.
const TICK: Duration = Duration::from_millis(10);

#[derive(Args)]
pub struct Arguments {
    /// The plan, or - to read it from the standard input
    #[arg(long)]
    plan: PathBuf,
    /// Where its remains go if it fails
    #[arg(long)]
    keep: Option<PathBuf>,
    /// Give the run up at this simulated time
    #[arg(long)]
    until_ms: Option<u64>,
}

/// The process's own side.
pub fn one(arguments: &Arguments) -> i32 {
    let plan = match read(&arguments.plan) {
        Ok(plan) => plan,
        Err(error) => return super::complain(&error),
    };
    let until = arguments.until_ms.map(Duration::from_millis);
    let mut outcome = ottla_sim_run::runner::run_until(plan.clone(), trace::KEPT_MAX, until);
    match arguments.keep {
        Some(_) => explain(&mut outcome),
        None => complete(&mut outcome),
    }
    let RunOutcome { mut report, history, .. } = outcome;
    if report.failure.is_some()
        && let Some(dir) = &arguments.keep
        && let Err(error) = artifacts::write_artifacts(dir, &plan, &report, &history)
    {
        eprintln!("the remains of the run are not kept: {error}");
    }
    if let Some(failure) = &mut report.failure {
        // They are in the files.
        failure.events.clear();
    }
    println!("{}", serde_json::to_string(&report).expect("a report is plain data"));
    0
}

/// A plan from a file, or from the standard input.
pub fn read(path: &Path) -> Result<Plan, String> {
    let name = path.display();
    let text = if path == Path::new("-") {
        std::io::read_to_string(std::io::stdin())
    } else {
        std::fs::read_to_string(path)
    };
    let text = text.map_err(|error| format!("{name} cannot be read: {error}"))?;

    Plan::parse(&text).map_err(|error| format!("{name} is no plan: {error}"))
}

/// As much CPU time as a run that is no faster than the real world would take.
pub fn limit_of(plan: &Plan) -> Duration {
    Duration::from_secs(60) + Duration::from_millis(plan.lasts_ms)
}

/// Runs a plan in a process of its own. The remains of a failure go to `keep`.
pub fn run(plan: &Plan, keep: Option<&Path>, limit: Duration) -> Report {
    let json = serde_json::to_string(plan).expect("a plan is plain data");
    run_json(json, keep, limit, None).unwrap_or_else(|evidence| {
        let failure = Failure { kind: Kind::Harness, invariant: None, evidence, events: vec![] };
        let report = Report { seed: plan.seed, failure: Some(failure), ..Report::default() };
        if let Some(dir) = keep
            && let Err(error) = artifacts::write_artifacts(dir, plan, &report, &[])
        {
            eprintln!("the remains of the run are not kept: {error}");
        }
        report
    })
}

/// The same for a plan that may be none. `Err` says why there is no report.
pub fn run_json(
    plan: String,
    keep: Option<&Path>,
    limit: Duration,
    until_ms: Option<u64>,
) -> Result<Report, String> {
    let program = this_program().map_err(|error| format!("no program: {error}"))?;
    run_program(&Program { until_ms, ..Program::at(program) }, plan, keep, limit)
}

/// A build may replace the program's file during a long batch. The link in `/proc` outlasts that.
pub fn this_program() -> std::io::Result<PathBuf> {
    let link = PathBuf::from(format!("/proc/{}/exe", std::process::id()));
    if link.exists() { Ok(link) } else { std::env::current_exe() }
}

/// A simulator, and what it is started with.
pub struct Program {
    pub path: PathBuf,
    pub variables: Vec<(&'static str, String)>,
    pub memory_kib_max: Option<u64>,
    /// The simulated time at which its runs are given up.
    pub until_ms: Option<u64>,
}

impl Program {
    pub fn at(path: PathBuf) -> Program {
        Program { path, variables: vec![], memory_kib_max: None, until_ms: None }
    }

    pub fn command(&self) -> Command {
        let mut command = match self.memory_kib_max {
            None => Command::new(&self.path),
            Some(kib) => {
                let mut shell = Command::new("sh");
                shell.arg("-c").arg(format!("ulimit -v {kib}; exec \"$0\" \"$@\"")).arg(&self.path);
                shell
            }
        };
        command.envs(self.variables.iter().map(|(name, value)| (name, value)));
        command
    }
}

/// The same in another simulator than this one.
pub fn run_program(
    program: &Program,
    plan: String,
    keep: Option<&Path>,
    limit: Duration,
) -> Result<Report, String> {
    let mut command = program.command();
    command.args(["one", "--plan", "-"]).stdin(Stdio::piped()).stdout(Stdio::piped());
    if let Some(dir) = keep {
        command.arg("--keep").arg(dir);
    }
    if let Some(until_ms) = program.until_ms {
        // These are the candidates of a shrink. Hundreds of them are expected to panic.
        command.arg("--until-ms").arg(until_ms.to_string()).stderr(Stdio::null());
    }
    let mut child = command.spawn().map_err(|error| format!("no process: {error}"))?;
    let begun = Instant::now();
    let told = listen(&mut child, plan);
    let used = || cpu_time(&child).unwrap_or_else(|| begun.elapsed());
    let told = wait_within(&told, limit, &used);
    let cpu_ms = used().as_millis() as u64;
    if told.is_err() {
        // It may have ended between the two calls.
        let _ = child.kill();
    }

    let status = child.wait().map_err(|error| format!("its process is lost: {error}"))?;
    let report =
        serde_json::from_slice(&told?).map_err(|error| format!("no report ({status}): {error}"))?;
    Ok(Report { cpu_ms, ..report })
}

fn wait_within(
    told: &mpsc::Receiver<Vec<u8>>,
    limit: Duration,
    used: &dyn Fn() -> Duration,
) -> Result<Vec<u8>, String> {
    let mut last_used = Duration::ZERO;
    let mut advanced_at = Instant::now();
    loop {
        match told.recv_timeout(POLL_INTERVAL) {
            Err(RecvTimeoutError::Timeout) => {}
            received => return received.map_err(|_| "its output cannot be read".to_string()),
        }

        let used = used();
        if used > limit {
            return Err(format!("no report within {limit:?} of CPU time"));
        } else if used > last_used {
            last_used = used;
            advanced_at = Instant::now();
        } else if advanced_at.elapsed() > STALL_MAX {
            return Err(format!("no report, and no CPU time for {STALL_MAX:?}"));
        }
    }
}

/// User and system time. It can be read until the child is waited for.
fn cpu_time(child: &Child) -> Option<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", child.id())).ok()?;
    // The name of the program comes before, and may have spaces.
    let ticks = stat.rsplit_once(") ")?.1.split(' ').skip(11).take(2);
    ticks.map(|ticks| Some(TICK * ticks.parse::<u32>().ok()?)).sum()
}

/// Tells the process its plan, and hears it to the end.
fn listen(child: &mut Child, plan: String) -> mpsc::Receiver<Vec<u8>> {
    let mut stdin = child.stdin.take().expect("it is piped");
    let mut stdout = child.stdout.take().expect("it is piped");
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || {
        // A process that does not listen will not give a report either.
        let _ = stdin.write_all(plan.as_bytes());
        drop(stdin);
        let mut told = vec![];
        if stdout.read_to_end(&mut told).is_ok() {
            // Nobody listens any more when the limit has passed.
            let _ = sender.send(told);
        }
    });
    receiver
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_cpu_time_counts_against_the_limit() {
        let run = |script: &str| {
            let mut shell = Command::new("sh");
            shell.args(["-c", script]).stdin(Stdio::piped()).stdout(Stdio::piped());
            let mut child = shell.spawn().unwrap();
            let told = listen(&mut child, String::new());
            let told = wait_within(&told, 10 * TICK, &|| cpu_time(&child).unwrap());
            let _ = child.kill();
            child.wait().unwrap();
            told
        };
        assert_eq!(run("sleep 0.5; echo done"), Ok(b"done\n".to_vec()));
        assert!(run("while :; do :; done").unwrap_err().contains("CPU time"));
    }
}
