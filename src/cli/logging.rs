//! The format of the log, readable text on a terminal and JSON elsewhere, and its levels.

use std::env;
use std::fmt::Debug;
use std::io::{self, IsTerminal};
use std::sync::OnceLock;

use clap::ValueEnum;
use ottla_base::env::loggers::Loggers;
use tracing::field::Field;
use tracing::{Level, warn};
use tracing_subscriber::field::MakeExt;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::format::{Writer, debug_fn};
use tracing_subscriber::layer::{Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Registry, fmt, reload};

use super::journal::PrioritizedOutput;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// human on a terminal, json elsewhere
    #[default]
    Auto,
    /// Text with colours
    Human,
    /// Text without colours
    Plain,
    /// One JSON object a line
    Json,
}

/// Whether standard error is a terminal.
pub fn is_terminal() -> bool {
    io::stderr().is_terminal()
}

/// Begins logging to standard error. `RUST_LOG` says how much; without it, `info`.
pub fn start(format: LogFormat) {
    let requested = env::var("RUST_LOG").ok().filter(|requested| !requested.trim().is_empty());
    let parsed = requested.as_deref().map(str::parse::<Targets>).transpose();
    let everything = Targets::new().with_default(LevelFilter::INFO);
    let (filter, error) = match parsed {
        Ok(filter) => (filter.unwrap_or(everything), None),
        Err(error) => (everything, Some(error)),
    };
    let log = fmt::layer().with_writer(PrioritizedOutput);
    let format = match format {
        LogFormat::Auto if is_terminal() => LogFormat::Human,
        LogFormat::Auto => LogFormat::Json,
        chosen => chosen,
    };
    let fields = debug_fn(write_field).delimited(" ");
    let log = match format {
        LogFormat::Json => log.json().flatten_event(true).boxed(),
        LogFormat::Plain => log.with_ansi(false).fmt_fields(fields).boxed(),
        LogFormat::Human | LogFormat::Auto => {
            log.with_ansi(is_terminal()).with_target(false).compact().fmt_fields(fields).boxed()
        }
    };
    let (filter, handle) = reload::Layer::new(filter);
    ottla_os::loggers::install(LEVELS.get_or_init(|| Levels(handle)));
    tracing_subscriber::registry().with(filter).with(log).init();
    if let Some(error) = error {
        warn!(%error, "RUST_LOG is invalid, using `info`");
    }
}

/// Names come from clients. With their control characters escaped they cannot forge a line or steer a terminal.
fn write_field(writer: &mut Writer<'_>, field: &Field, value: &dyn Debug) -> std::fmt::Result {
    if field.name() != "message" {
        write!(writer, "{field}=")?;
    }
    format!("{value:?}").chars().try_for_each(|char| match char.is_control() {
        true => write!(writer, "{}", char.escape_default()),
        false => writer.write_char(char),
    })
}

static LEVELS: OnceLock<Levels> = OnceLock::new();

struct Levels(reload::Handle<Targets, Registry>);

impl Loggers for Levels {
    fn level(&self, target: &str) -> Option<Level> {
        let levels = [Level::TRACE, Level::DEBUG, Level::INFO, Level::WARN, Level::ERROR];
        let lowest =
            |filter: &Targets| levels.into_iter().find(|it| filter.would_enable(target, it));
        self.0.with_current(lowest).expect("the log lives as long as the process")
    }

    fn set_level(&self, target: &str, level: Option<Level>) {
        let change = |filter: &mut Targets| {
            let others = filter.iter().filter(|(other, _)| *other != target);
            let changed = Targets::new().with_targets(others);
            let (root, own) = if target.is_empty() { (level, None) } else { (None, level) };
            let root = root.map(LevelFilter::from).or(filter.default_level());
            *filter = changed
                .with_default(root.unwrap_or(LevelFilter::OFF))
                .with_targets(own.map(|it| (target, it)));
        };
        self.0.modify(change).expect("the log lives as long as the process");
    }
}
