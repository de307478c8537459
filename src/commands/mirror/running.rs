//! `ottla mirror run`: its flags, and what it shows to people and to Prometheus.

use std::collections::{BTreeSet, VecDeque};
use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use clap::Args;
use indicatif::HumanDuration;
use ottla_admin::Admin;
use ottla_admin::mirror::run::{Event, Mirror, Progress};
use ottla_admin::mirror::{Settings, following};
use ottla_admin::words::{examples, plural};
use ottla_base::env::Env;
use ottla_base::env::net::Net;
use ottla_base::metrics::exposition::Exposition;
use ottla_base::types::Instant;
use ottla_client::web::metrics_page;
use ottla_config::values::listener::parse_address;
use ottla_config::values::unit::Unit;
use ottla_os::TokioEnv;
use serde::Serialize;

use super::{abort_line, connect, failed, patterns};
use crate::escape::visible;
use crate::failure::Failure;
use crate::session::Session;
use crate::signals::StopSignals;
use crate::table::{Printer, size};
use crate::{output, progress};

const TICK: Duration = Duration::from_secs(1);
/// The rate and the remaining time are those of so many ticks. Without a terminal, a line is printed
/// as often.
const WINDOW_TICKS: usize = 10;

#[derive(Args, Clone, Debug)]
pub struct Run {
    /// The profile of the source
    #[arg(long, value_name = "PROFILE")]
    from: String,
    /// The topics to copy, also those that are created later
    #[arg(long, value_name = "TOPIC,...", value_delimiter = ',', required = true)]
    topics: Vec<String>,
    /// The groups whose offsets are copied
    #[arg(long, value_name = "GROUP,...", value_delimiter = ',', default_value = "*")]
    groups: Vec<String>,
    /// Copy at most so many bytes a second, for example 50MiB
    #[arg(long, value_name = "SIZE", value_parser = rate)]
    rate_max: Option<u64>,
    /// Go on behind records that the source has deleted before they were copied
    #[arg(long)]
    accept_loss: bool,
    /// Serve /metrics for Prometheus at this address
    #[arg(long, value_name = "HOST:PORT")]
    metrics: Option<String>,
}

/// A line of progress.
#[derive(Serialize)]
struct Report {
    partitions: usize,
    /// The offsets that the copy lacks. `None` until all partitions have answered.
    lag: Option<i64>,
    copied_bytes: u64,
    bytes_per_second: u64,
    /// `None` unless the lag shrinks.
    remaining_ms: Option<u64>,
    round_age_ms: Option<i64>,
    problems: BTreeSet<String>,
}

#[derive(Clone, Copy)]
struct Sample {
    at: Instant,
    lag: Option<i64>,
    copied_bytes: u64,
}

fn rate(text: &str) -> Result<u64, String> {
    let bytes = Unit::Bytes.number(text)?.or_else(|| text.trim().parse().ok());
    let bytes = bytes.and_then(|bytes| u64::try_from(bytes).ok()).filter(|bytes| *bytes > 0);
    bytes.ok_or_else(|| "write a number of bytes above 0, for example 50MiB".to_owned())
}

impl Run {
    pub async fn run(self, mut session: Session) -> Result<(), Failure> {
        let mut signals = StopSignals::listen()
            .map_err(|error| Failure::Other(format!("signals cannot be caught: {error}")))?;

        tokio::select! {
            biased;
            _ = signals.next_signal() => Ok(()),
            ended = self.mirror(&mut session) => ended.map(|never| match never {}),
        }
    }

    async fn mirror(self, session: &mut Session) -> Result<Infallible, Failure> {
        let settings = Settings {
            topics: patterns(&self.topics),
            groups: patterns(&self.groups),
            bytes_per_second_max: self.rate_max,
            accepts_loss: self.accept_loss,
            ..Settings::default()
        };
        let mirror =
            Mirror::new(connect(session, &self.from).await?, settings, Box::new(print_event));

        let env = session.client.env();
        let serving = async {
            match &self.metrics {
                Some(address) => serve_metrics(env, address, &mirror, &session.admin).await,
                None => pending().await,
            }
        };
        // The metrics come first, so that a port that is taken fails before anything is created.
        tokio::select! {
            biased;
            ended = serving => ended,
            ended = mirror.run() => ended.map_err(failed("the mirror does not start")),
            ended = show_progress(&mirror, &session.admin, &mut session.output) => ended,
        }
    }
}

fn print_event(event: Event) {
    match event {
        Event::Created { topic, partitions } => {
            let line = format!("{topic} is mirrored, with {}", plural(partitions, "partition"));
            output::print_line(&visible(&line));
        }
        Event::OptionsChanged { topic, changes } => {
            let line = format!("{topic} follows its source: {}", following::listed(&changes));
            output::print_line(&visible(&line));
        }
        Event::LeftOut { topic, why } => {
            output::warn(&format!(
                "the offsets of groups are copied without waiting for {topic} ({why})"
            ));
        }
        Event::Warning(line) => output::warn(&line),
        Event::LossAccepted { partition: (topic, index), offsets, aborted } => {
            output::warn(&format!(
                "{topic}-{index} lacks the offsets from {} to {}, which the source has deleted",
                offsets.start, offsets.end
            ));
            aborted.iter().for_each(|transaction| output::warn(&abort_line(transaction)));
        }
    }
}

async fn show_progress(
    mirror: &Mirror,
    clock: &Admin,
    printer: &mut Printer,
) -> Result<Infallible, Failure> {
    let bar = progress::waiting();
    let mut samples = VecDeque::new();
    let mut problems = BTreeSet::new();
    let mut last_line = String::new();
    let mut ticks = 0;

    loop {
        clock.sleep(TICK).await;
        let report = Report::of(&mirror.progress(), clock, &mut samples);
        report.problems.difference(&problems).for_each(|line| output::warn(line));
        if report.problems.is_empty() && !problems.is_empty() {
            output::print_line("all partitions are being copied again");
        }

        let line = report.line();
        ticks += 1;
        if printer.json && ticks % WINDOW_TICKS == 0 {
            printer.object(&report)?;
        } else if !bar.is_hidden() {
            bar.set_message(line);
        } else if ticks % WINDOW_TICKS == 0 && line != last_line {
            output::print_line(&line);
            last_line = line;
        }
        problems = report.problems;
    }
}

impl Report {
    /// `samples` are those of the last ticks.
    fn of(progress: &Progress, clock: &Admin, samples: &mut VecDeque<Sample>) -> Report {
        let lag =
            progress.lags.values().try_fold(0_i64, |sum, lag| Some(sum.saturating_add((*lag)?)));
        let now = Sample { at: clock.now(), lag, copied_bytes: progress.copied_bytes };
        samples.push_back(now);
        if samples.len() > WINDOW_TICKS {
            samples.pop_front();
        }

        let first = samples[0];
        let seconds = now.at.since(first.at).max(TICK).as_secs_f64();
        let gained =
            first.lag.zip(lag).map(|(before, lag)| before - lag).filter(|gained| *gained > 0);
        let remaining = lag.zip(gained).map(|(lag, gained)| lag as f64 / gained as f64 * seconds);

        let stopped = progress.stopped.iter();
        let stopped =
            stopped.map(|(why, names)| format!("{}: {why}", examples(names.iter().cloned())));
        Report {
            partitions: progress.partitions,
            lag,
            copied_bytes: now.copied_bytes,
            bytes_per_second: ((now.copied_bytes - first.copied_bytes) as f64 / seconds) as u64,
            remaining_ms: remaining.map(|seconds| (seconds * 1000.0) as u64),
            round_age_ms: progress.round_ms.map(|began_ms| clock.wall_ms() - began_ms),
            problems: stopped.chain(progress.failures.iter().cloned()).collect(),
        }
    }

    fn line(&self) -> String {
        let mut parts = vec![plural(self.partitions, "partition")];
        parts.push(match self.lag {
            Some(lag) => format!("{} behind", plural(lag as usize, "offset")),
            None => "the lag is unknown".to_owned(),
        });
        parts.push(format!(
            "{} copied, {}/s",
            size(self.copied_bytes),
            size(self.bytes_per_second)
        ));

        if let Some(ms) = self.remaining_ms.filter(|ms| *ms > 0) {
            parts.push(format!("{} to go", HumanDuration(Duration::from_millis(ms))));
        }
        if self.round_age_ms.is_none() {
            parts.push("no offsets of groups yet".to_owned());
        }
        if !self.problems.is_empty() {
            parts.push(plural(self.problems.len(), "problem"));
        }
        parts.join(", ")
    }
}

async fn serve_metrics(
    env: &TokioEnv,
    address: &str,
    mirror: &Mirror,
    clock: &Admin,
) -> Result<Infallible, Failure> {
    let not_served = |why: String| Failure::Usage(format!("--metrics {address}: {why}"));
    let (host, port) =
        parse_address(address).ok_or_else(|| not_served("write HOST:PORT".to_owned()))?;

    let listening = async {
        let found = env.net().resolve(host, port).await?;
        let at = found.iter().find(|at| at.is_ipv4()).or(found.first());
        env.net().listen(*at.ok_or(std::io::ErrorKind::NotFound)?).await
    };
    let listener = listening.await.map_err(|error| not_served(error.to_string()))?;

    let started_ms = clock.wall_ms();
    let render = || metrics(&mirror.progress(), started_ms, clock.wall_ms());
    metrics_page::serve(env.clock(), listener, &render).await
}

fn metrics(progress: &Progress, started_ms: i64, now_ms: i64) -> Vec<u8> {
    let mut out = Exposition::with_capacity(4 << 10);
    out.gauge(
        "ottla_mirror_partitions",
        "Partitions that this process mirrors.",
        progress.partitions,
    );
    out.gauge(
        "ottla_mirror_stopped",
        "Topics and partitions that are not being copied.",
        progress.stopped.values().map(Vec::len).sum::<usize>(),
    );
    out.counter(
        "ottla_mirror_copied_bytes_total",
        "Bytes that were appended.",
        progress.copied_bytes,
    );
    out.gauge(
        "ottla_mirror_round_age_seconds",
        "The age of the groups' offsets in the copy. Before the first round, that of the process.",
        (now_ms - progress.round_ms.unwrap_or(started_ms)) as f64 / 1000.0,
    );

    // This page has no login, so it names no topic. An unknown lag is no sample.
    if let Some(lag) = progress.lags.values().copied().sum::<Option<i64>>() {
        out.gauge("ottla_mirror_lag_offsets", "Offsets that the copies lack, in all topics.", lag);
    }
    out.finish()
}
