//! `ottla dev -- COMMAND` and `ottla dev --chaos SEED`: a fresh cluster inside this process, which leaves nothing behind.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, ExitStatus};
use std::time::{Duration, Instant};

use ottla_admin::words::plural;
use ottla_chaos::engine::members::Members;
use ottla_chaos::engine::processes::{Orphans, start_failure};
use ottla_chaos::engine::testbed::{Shape, Testbed, set_variables, start_cluster};
use ottla_chaos::engine::{Signals, hazards, in_runtime, narration};
use ottla_chaos::fault::draw_sampled;
use ottla_chaos::history::{Event, Step};
use ottla_chaos::ids::Ids;
use ottla_chaos::proxy::Stage;
use ottla_commands::escape::visible;
use ottla_commands::failure::Failure;
use ottla_commands::output;
use ottla_commands::refusal::INCONCLUSIVE;
use ottla_os::TokioEnv;
use ottla_os::sys::NATIVE;
use ottla_server::Cluster;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{Rng, SeedableRng};
use rustix::process::{Pid, Signal, kill_process};

use super::Arguments;
use super::layout::NODES;

const TICK: Duration = Duration::from_millis(10);
/// For the command to end by itself after a signal.
const GRACE: Duration = Duration::from_secs(10);
/// Between two faults, so that the program recovers from each.
const FAULT_PAUSE: Duration = Duration::from_secs(2);
/// The first of them that fires is the next fault. So one that names an unused request holds up no other.
const ARMED_FAULTS: usize = 12;
const PARTITIONS: u32 = 3;
/// Hazards are looked for in the first steps.
const STEPS_MAX: usize = 200_000;

pub fn run(arguments: &Arguments) -> Result<(), Failure> {
    in_runtime(|env, signals| {
        Box::pin(async move {
            let _orphans = Orphans::adopt();
            match arguments.chaos {
                Some(seed) => run_with_chaos(&env, signals, arguments, seed).await,
                None => {
                    let cluster = start_cluster(
                        Cluster::builder(),
                        arguments.nodes.unwrap_or(NODES),
                        &arguments.define,
                    )?;
                    let child = start(&arguments.command, |command| {
                        set_variables(command, &cluster.bootstrap_servers(), &cluster)
                    })?;
                    wait(child, signals).await
                }
            }
        })
    })
}

/// It keeps the terminal, and so gets Ctrl-C by itself.
fn start(words: &[String], prepare: impl FnOnce(&mut Command)) -> Result<Child, Failure> {
    let mut command = Command::new(&words[0]);
    prepare(command.args(&words[1..]));
    NATIVE.signal_when_orphaned(&mut command, Signal::KILL);
    command.spawn().map_err(|error| start_failure(&command, &error))
}

/// A failure has the exit code of the command, and no line.
async fn wait(mut child: Child, mut signals: Signals) -> Result<(), Failure> {
    let mut kill_at = None;
    let status = loop {
        if let Some(status) = child.try_wait().map_err(|error| Failure::Other(error.to_string()))? {
            break status;
        }

        // It may have ended meanwhile.
        if kill_at.is_some_and(|time| Instant::now() >= time) {
            let _ = child.kill();
        }
        tokio::select! {
            biased;
            signal = signals.next() => {
                if signal.name != "SIGINT" {
                    let _ = kill_process(Pid::from_child(&child), Signal::TERM);
                }
                kill_at = Some(kill_at.map_or(Instant::now() + GRACE, |_| Instant::now()));
            }
            () = tokio::time::sleep(TICK) => {}
        }
    };

    match exit_code(status) {
        0 => Ok(()),
        code => Err(Failure::Several { code, lines: Vec::new() }),
    }
}

/// As a shell gives it.
fn exit_code(status: ExitStatus) -> u8 {
    status.code().or(status.signal().map(|signal| 128 + signal)).map_or(1, |code| code as u8)
}

async fn run_with_chaos(
    env: &TokioEnv,
    mut signals: Signals,
    arguments: &Arguments,
    seed: u64,
) -> Result<(), Failure> {
    let port = arguments.command.is_empty().then_some(arguments.port);
    let shape = Shape {
        nodes: arguments.nodes.unwrap_or(NODES),
        partitions: PARTITIONS,
        port,
        options: &arguments.define,
        scram_password: None,
    };
    let testbed = Testbed::start(env, &shape, Ids::default(), Box::new(|_| None)).await?;
    let mut chaos = Chaos::default();

    let ended = async {
        if !arguments.command.is_empty() {
            return wait(
                start(&arguments.command, |command| testbed.set_variables(command))?,
                signals,
            )
            .await;
        }

        output::print_line(&format!(
            "A cluster with the faults of seed {seed}. Ctrl-C ends it, and deletes its data. Its addresses:"
        ));
        output::finish();
        output::print_data(&testbed.bootstrap_servers())?;
        signals.next().await;
        Ok(())
    };
    let ended = tokio::select! {
        biased;
        ended = ended => ended,
        () = chaos.inject(&testbed, seed) => unreachable!("faults do not end by themselves"),
    };

    chaos.observe(testbed.relay.take_news().steps);
    chaos.report();
    match ended {
        Ok(()) if chaos.fired == chaos.void.len() => Err(Failure::Request {
            code: INCONCLUSIVE,
            line: "no fault has fired, so nothing was tested".to_owned(),
        }),
        ended => ended,
    }
}

#[derive(Default)]
struct Chaos {
    members: Members,
    steps: Vec<Step>,
    fired: usize,
    /// Which of those have had no effect.
    void: BTreeSet<usize>,
    errors: BTreeMap<&'static str, usize>,
}

impl Chaos {
    async fn inject(&mut self, testbed: &Testbed, seed: u64) {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
        loop {
            let faults: Vec<_> =
                (0..ARMED_FAULTS).map(|_| draw_sampled(&mut || random.next_u64())).collect();
            let fired = self.fired;
            testbed
                .relay
                .with(|proxy| faults.into_iter().for_each(|fault| proxy.arm(fired, fault)));
            while self.fired == fired {
                self.tick(testbed).await;
            }

            testbed.relay.with(|proxy| proxy.disarm());
            let mut next = Instant::now() + FAULT_PAUSE;
            while Instant::now() < next {
                self.tick(testbed).await;
                if testbed.relay.with(|proxy| proxy.has_active_fault()) {
                    next = Instant::now() + FAULT_PAUSE;
                }
            }
        }
    }

    async fn tick(&mut self, testbed: &Testbed) {
        tokio::time::sleep(TICK).await;
        let news = testbed.relay.take_news();
        self.observe(news.steps);

        for strike in news.strikes {
            if let Err(error) = testbed.strike(&strike, &self.members).await {
                self.void.insert(self.fired);
                output::print_line(&visible(&format!("the fault has no effect: {error}")));
            }
            if strike.stage == Stage::End {
                testbed.relay.with(|proxy| proxy.on_strike_done());
            }
        }
    }

    fn observe(&mut self, steps: Vec<Step>) {
        for step in steps {
            self.members.observe(&step);
            match &step.event {
                Event::Fired { .. } => {
                    self.fired += 1;
                    output::print_line(&visible(&narration::step(&step, &|_| false)));
                }
                Event::Replied(_, ottla_chaos::history::Reply::Error(code)) => {
                    *self.errors.entry(code.name()).or_default() += 1
                }
                _ => {}
            }
            self.steps.extend((self.steps.len() < STEPS_MAX).then_some(step));
        }
    }

    fn report(&self) {
        let errors =
            Vec::from_iter(self.errors.iter().map(|(name, count)| format!("{count} {name}")));
        let errors = if errors.is_empty() { "no error".to_owned() } else { errors.join(", ") };
        output::print_line(&format!(
            "{} fired; the writes and commits got {errors}",
            plural(self.fired - self.void.len(), "fault")
        ));

        for (hazard, example) in hazards::find(&self.steps) {
            output::print_line(&visible(&format!("hazard: {example}. {}", hazard.advice())));
        }
    }
}
