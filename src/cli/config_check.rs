//! `ottla config check`, which reads a configuration as the start of a node does.

use ottla_base::env::erased::DynEnv;
use ottla_commands::config::offline::Check;
use ottla_commands::failure::Failure;
use ottla_commands::output;
use ottla_commands::session::{Running, Session};
use ottla_config::describe::describe_broker;
use ottla_config::layers::Source;
use ottla_server::node::security;
use serde::Serialize;

use crate::logging::{self, LogFormat};
use crate::{load, serve};

#[derive(Serialize)]
struct Value {
    name: String,
    /// `None` if the value is null or secret.
    value: Option<String>,
    source: String,
    sensitive: bool,
}

pub fn run(check: Check, session: Session) -> Running {
    Box::pin(check_and_print(check, session))
}

async fn check_and_print(check: Check, mut session: Session) -> Result<(), Failure> {
    let Check { file: config, define, strict_config, all } = check;
    let start =
        load::load(&serve::Arguments { config, define, strict_config, ..Default::default() })?;
    start.warnings.iter().for_each(|warning| output::warn(warning));
    logging::start(LogFormat::Plain);
    let checked = security::check(&DynEnv::new(session.client.env().clone()), &start).await;
    checked.map_err(|error| Failure::Config(vec![error.to_string()]))?;
    let entries = describe_broker(&start.layers).into_iter();
    let rows = entries.filter(|it| all || it.source == Source::StaticBroker).map(|entry| {
        let origin = start.layers.startup(&entry.name).map(|setting| setting.origin.to_string());
        let other = if entry.source == Source::StaticBroker { "other options" } else { "default" };
        let source = origin.unwrap_or(other.to_owned());
        Value { name: entry.name, value: entry.value, source, sensitive: entry.is_sensitive }
    });
    session.output.rows(&["name", "value", "source"], &rows.collect::<Vec<_>>())
}
