//! `ottla config check` and `explain`, which need no broker.

use std::path::PathBuf;

use clap::Args;
use ottla_config::tables::topic::TOPIC_OPTIONS;
use ottla_config::{docs, suggest};

use crate::failure::Failure;
use crate::refusal::{NOT_FOUND, Tally};
use crate::session::{Running, Session};

#[derive(Args, Clone, Debug)]
pub struct Check {
    /// Kafka's server.properties, or a .toml file; the variables count, too
    #[arg(value_name = "FILE", env = "OTTLA_CONFIG")]
    pub file: Option<PathBuf>,
    /// Set an option, as for `ottla serve`
    #[arg(short = 'D', value_name = "KEY=VALUE")]
    pub define: Vec<String>,
    /// Fail when an option is unknown
    #[arg(long)]
    pub strict_config: bool,
    /// Include options that have their default value
    #[arg(short, long)]
    pub all: bool,
}

/// Runs `ottla config check`. That needs the code of a node, so the crate above supplies it.
pub type RunCheck = fn(Check, Session) -> Running;

pub fn explain(mut session: Session, names: &[String]) -> Result<(), Failure> {
    let (mut tally, mut gap) = (Tally::default(), "");
    for name in names {
        let explained = docs::explain(name);
        if explained.is_empty() {
            let hint = suggest::nearest(name)
                .or_else(|| suggest::nearest_of(name, TOPIC_OPTIONS.iter().map(|it| it.name)));
            let hint = hint.map(|known| format!(": did you mean {known}?"));
            let line = format!("there is no option {name}{}", hint.unwrap_or_default());
            tally.add(Err(Failure::Request { code: NOT_FOUND, line }));
        }
        for it in explained {
            tally.add(Ok(()));
            let facts = it.facts.iter().map(|(fact, value)| format!("\n  {fact:<10} {value}"));
            let scope =
                if it.facts.is_empty() { String::new() } else { format!(" (of a {})", it.scope) };
            let text = format!("{gap}{name}{scope}\n  {}{}", it.text, facts.collect::<String>());
            gap = "\n";
            match session.output.json {
                true => session.output.object(&it)?,
                false => session.output.text(&text)?,
            }
        }
    }
    tally.finish()
}
