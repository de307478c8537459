//! Shows, saves and runs a plan, and `ottla cluster moves`.

use std::path::PathBuf;

use clap::Args;
use indicatif::ProgressBar;
use ottla_admin::Admin;
use ottla_admin::reassignment::layout::Layout;
use ottla_admin::reassignment::load::{self, BrokerLoad};
use ottla_admin::reassignment::running::Running;
use ottla_admin::reassignment::throttle::{self, Rates};
use ottla_admin::reassignment::{self, Move, Plan, Progress, Report};
use ottla_admin::words::plural;
use ottla_config::values::unit::Unit;
use serde::Serialize;

use crate::failure::Failure;
use crate::refusal::{OrFail, Tally, not_done};
use crate::session::Session;
use crate::table::{Printer, size};
use crate::{output, plan_file, progress};

const UNFINISHED: &str = "not finished (`ottla cluster moves --wait` ends what has begun)";

#[derive(Args, Clone, Debug)]
pub struct Pace {
    /// The most bytes a second that each broker sends or receives for the moves, such as 50MiB
    #[arg(long, value_name = "SIZE", value_parser = rate)]
    throttle: Option<i64>,
    /// Start the moves and exit; `cluster moves --wait` follows them and removes the throttle
    #[arg(long)]
    pub no_wait: bool,
    /// Show the moves and the load of each broker, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Write the plan in Kafka's JSON, and change nothing; `cluster reassign --file` runs it
    #[arg(long, value_name = "FILE", conflicts_with_all = ["throttle", "no_wait"])]
    save: Option<PathBuf>,
}

#[derive(Args, Clone, Debug)]
pub struct Arguments {
    /// Wait until all have ended
    #[arg(long)]
    wait: bool,
    /// Change the most bytes a second of each broker, such as 50MiB
    #[arg(long, value_name = "SIZE", value_parser = rate, conflicts_with = "no_throttle")]
    throttle: Option<i64>,
    /// Let them run at full speed
    #[arg(long)]
    no_throttle: bool,
    /// Return each partition to the brokers and disks that it had
    #[arg(long, conflicts_with_all = ["wait", "throttle"])]
    cancel: bool,
    /// Show them, and change nothing
    #[arg(long)]
    dry_run: bool,
}

#[derive(Serialize)]
struct LoadRow {
    broker: i32,
    rack: Option<String>,
    replicas: String,
    size: String,
    leaders: String,
    led_size: String,
}

fn rate(text: &str) -> Result<i64, String> {
    let bytes = Unit::Bytes.number(text.trim_end_matches("/s"))?.or_else(|| text.parse().ok());
    bytes
        .filter(|&bytes| bytes > 0)
        .ok_or_else(|| "write a size above zero, such as 50MiB".to_owned())
}

impl Pace {
    pub fn only_plans(&self) -> bool {
        self.dry_run || self.save.is_some()
    }

    pub fn show(&self, session: &mut Session, layout: &Layout, plan: &Plan) -> Result<(), Failure> {
        plan.warnings.iter().for_each(|warning| output::warn(warning));
        match &self.save {
            Some(path) if plan_file::is_standard_stream(path) => {
                return session.output.write(plan_file::render(plan).as_bytes());
            }
            Some(path) => plan_file::write(path, plan)?,
            None => {}
        }

        print_changes(&mut session.output, &plan.changes)?;
        if session.output.json {
            return Ok(());
        }

        session.output.text(&match plan.changes.len() {
            0 => "nothing to move\n".to_owned(),
            count => format!(
                "\n{} to change, {} to copy\n",
                plural(count, "partition"),
                size(to_copy(&plan.changes))
            ),
        })?;
        let loads = load::of_brokers(layout, plan).into_iter();
        let rows: Vec<LoadRow> = loads.map(|(broker, load)| LoadRow::new(broker, load)).collect();
        session.output.rows(&["broker", "rack", "replicas", "size", "leaders", "led_size"], &rows)
    }

    pub async fn execute(&self, session: &Session, plan: &Plan) -> Result<(), Failure> {
        if self.only_plans() {
            return Ok(());
        }

        let rates = Rates::of(&plan.changes, self.throttle);
        let mut report = Report::default();
        let mut outcome = plan.start(&session.admin, rates, &mut report).await;

        if outcome.is_ok() && !self.no_wait {
            let bar = progress::bytes(to_copy(&plan.changes));
            let show = |remaining: &[Move]| advance(&bar, remaining);
            outcome =
                plan.follow(&session.admin, rates, if_visible(&bar, &show), &mut report).await;
        }
        conclude(report, outcome.or_fail(UNFINISHED))
    }
}

impl LoadRow {
    fn new(broker: i32, BrokerLoad { rack, before, after }: BrokerLoad) -> LoadRow {
        let change = |before: String, after: String| {
            if before == after { before } else { format!("{before} -> {after}") }
        };

        LoadRow {
            broker,
            rack,
            replicas: change(before.replicas.to_string(), after.replicas.to_string()),
            size: change(size(before.bytes), size(after.bytes)),
            leaders: change(before.leaders.to_string(), after.leaders.to_string()),
            led_size: change(size(before.led_bytes), size(after.led_bytes)),
        }
    }
}

impl Arguments {
    pub async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let running =
            Running::read(&session.admin).await.or_fail("reassignments cannot be listed")?;
        print_changes(&mut session.output, &running.changes)?;

        for node in &running.silent {
            output::warn(&format!(
                "the sizes on broker {node} and the moves between its disks are unknown"
            ));
        }
        if running.changes.is_empty() && self.throttle.is_some() {
            output::warn("no move is under way, so no throttle is set");
        } else if self.throttle.is_some() && !self.wait && !self.dry_run {
            output::print_line(
                "`ottla cluster moves --wait` removes the throttle when the moves have ended.",
            );
        }
        if self.dry_run {
            return Ok(());
        }

        let mut report = Report::default();
        let outcome = self.apply(&session.admin, &running, &mut report).await;
        conclude(report, outcome.or_fail("not finished"))
    }

    async fn apply(
        &self,
        admin: &Admin,
        running: &Running,
        report: &mut Report,
    ) -> Result<(), ottla_admin::Error> {
        throttle::set(admin, &[], Rates::of(&running.changes, self.throttle), report).await?;

        if self.cancel {
            reassignment::cancel(admin, running, report).await?;
        }
        if self.no_throttle
            || (self.cancel && reassignment::may_remove_throttle(admin, report).await?)
        {
            throttle::remove_all(admin, report).await?;
        }

        if self.wait {
            let bar = progress::bytes(to_copy(&running.changes));
            let show = |remaining: &[Move]| advance(&bar, remaining);
            reassignment::finish(admin, &running.changes, if_visible(&bar, &show), report).await?;
        }
        Ok(())
    }
}

/// Prints the warnings of an operation, and fails if any part of it has.
pub fn conclude(report: Report, outcome: Result<(), Failure>) -> Result<(), Failure> {
    report.warnings.iter().for_each(|warning| output::warn(warning));

    let mut tally = Tally::default();
    report.done.iter().for_each(|_| tally.add(Ok(())));
    for refusal in report.refusals {
        tally.add(Err(not_done(&refusal.what, refusal.error)));
    }
    if outcome.is_err() {
        tally.add(outcome);
    }
    tally.finish()
}

fn print_changes(printer: &mut Printer, changes: &[Move]) -> Result<(), Failure> {
    let mut columns = vec!["topic", "partition", "from", "to", "to_copy_bytes"];
    if changes.iter().any(|change| !change.log_dirs.is_empty()) {
        columns.push("log_dirs");
    }
    printer.rows(&columns, changes)
}

fn to_copy(changes: &[Move]) -> u64 {
    changes.iter().map(|change| change.to_copy_bytes).sum()
}

fn if_visible<'a>(bar: &ProgressBar, show: &'a (dyn Fn(&[Move]) + Sync)) -> Progress<'a> {
    (!bar.is_hidden()).then_some(show)
}

fn advance(bar: &ProgressBar, remaining: &[Move]) {
    bar.set_message(format!("{} to go", plural(remaining.len(), "partition")));
    bar.set_position(bar.length().unwrap_or(0).saturating_sub(to_copy(remaining)));
}
