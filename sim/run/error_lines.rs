//! An ERROR line calls an operator, so it needs a cause (`ErrorLinesHaveCause`). This judges each
//! such line of a node when it is logged.
//!
//! A line that names no `cause` has none but damage. So a new line is checked by
//! default. After damage, and during the drills, no line is judged.

use std::cell::RefCell;
use std::fmt::{self, Write};

use ottla_base::cause;
use ottla_sim_check::budget::Budget;
use ottla_sim_invariants::{Invariant, Violation};
use ottla_sim_plan::fault::{Class, Fault, Lasting};
use ottla_sim_world::disk::faults::FailureReason;
use ottla_sim_world::world::World;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::{LevelFilter, filter_fn};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;

use crate::nemesis::Nemesis;

/// What tells whether a line has a cause.
pub struct Judge {
    pub world: World,
    pub nodes: usize,
    pub nemesis: Nemesis,
    pub budget: Budget,
    pub may_lose_relaxed_records: bool,
}

thread_local! {
    /// The judge of the run that has this thread.
    static JUDGE: RefCell<Option<Judge>> = const { RefCell::new(None) };
}

/// Subscribes to ERROR lines, unless `print_log` has done that. Lower levels, and the spans of
/// madsim's tasks, stay disabled and cost nothing.
pub(crate) fn subscribe() {
    let only_errors = filter_fn(|line| line.is_event() && *line.level() == Level::ERROR);
    let only_errors = only_errors.with_max_level_hint(LevelFilter::ERROR);
    let _subscribed_before =
        tracing_subscriber::registry().with(only_errors).with(ErrorLines).try_init();
}

/// Prints the log of the run that follows. Its ERROR lines are judged all the same.
pub fn print_log() {
    let printer = tracing_subscriber::fmt().with_max_level(LevelFilter::DEBUG);
    printer.with_writer(std::io::stderr).finish().with(ErrorLines).init();
}

pub(crate) fn set_judge(judge: Option<Judge>) {
    JUDGE.set(judge);
}

impl Judge {
    fn check(&self, cause: &str, line: &Line) -> Result<(), Violation> {
        let node = self.world.current_node().filter(|node| *node < self.nodes);
        let Some(node) = node else { return Ok(()) };
        if self.nemesis.struck().contains_key(&Class::Damage) || !self.budget.is_intact() {
            return Ok(());
        }

        if self.has_met(node, cause) {
            return Ok(());
        }

        let name = self.world.name(node);
        let Line { message, fields } = line;
        let evidence = format!("{name} logs ERROR {message}{fields}\nand no fault explains that");
        Err(Violation::new(Invariant::ErrorLinesHaveCause, evidence))
    }

    fn has_met(&self, node: usize, cause: &str) -> bool {
        let reasons = self.world.disk(node).reasons();
        match cause {
            cause::FAILED_CALL => reasons.contains(&FailureReason::Error),
            cause::FAILED_OR_REFUSED_CALL => !reasons.is_empty(),
            cause::SLOW_DISK => self.has_struck(|fault| match fault {
                // A leap of the clocks ends each timeout of that moment.
                Fault::Lasting { kind: Lasting::AllDisksSlow, .. } | Fault::Leap { .. } => true,
                _ => fault.class() == Class::SlowDisk && fault.node() == Some(node),
            }),
            cause::LOST_RELAXED_RECORDS => self.may_lose_relaxed_records,
            cause::TWIN => self.has_struck(|fault| matches!(fault, Fault::Twin { .. })),
            _ => false,
        }
    }

    fn has_struck(&self, is_wanted: impl Fn(&Fault) -> bool) -> bool {
        let now_ms = self.world.now().as_millis() as u64;
        let faults = self.nemesis.faults();
        faults.iter().any(|planned| planned.at_ms <= now_ms && is_wanted(&planned.fault))
    }
}

struct ErrorLines;

impl<S: Subscriber> Layer<S> for ErrorLines {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        if *event.metadata().level() != Level::ERROR {
            return;
        }

        let mut line = Line::default();
        event.record(&mut line);
        let check = |judge: &Judge| judge.check(event.metadata().name(), &line);
        let verdict = JUDGE.with_borrow(|judge| judge.as_ref().map(check));
        if let Some(Err(violation)) = verdict {
            violation.raise();
        }
    }
}

#[derive(Default)]
struct Line {
    message: String,
    fields: String,
}

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let written = match field.name() {
            "message" => write!(self.message, "{value:?}"),
            name => write!(self.fields, " {name}={value:?}"),
        };
        written.expect("a string takes any text");
    }
}
