//! `ottla config`: what `kafka-configs` does for topics, groups and brokers.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use clap::{Args, Subcommand};
use ottla_admin::options::effect::{TopicChange, questions_about_defaults};
use ottla_admin::options::freeing::{self, Excess};
use ottla_admin::options::{self, Resource, Source};
use ottla_admin::queues::letters;
use ottla_admin::words::plural;
use ottla_config::checks::durability;
use ottla_config::option::find;
use ottla_config::suggest;
use ottla_config::tables::broker::BROKER_OPTIONS;
use ottla_config::tables::group::GROUP_OPTIONS;
use ottla_config::tables::topic::TOPIC_OPTIONS;
use ottla_config::values::schemas::OF_TOPICS;
use ottla_config::values::unit::Unit;
use ottla_protocol::error::ErrorCode;
use serde::Serialize;

use super::escape::quoted;
use super::failure::Failure;
use super::output;
use super::refusal::OrFail;
use super::session::{Caution, Flags, Session};
use super::table::size;

pub mod offline;

const EXCESS_WAIT_MAX: Duration = Duration::from_secs(1);

const EXAMPLES: &str = "\
Examples:
  ottla config get --topic orders                       the options set on the topic
  ottla config get --topic orders --all                 all options, with the source of each value
  ottla config set --topic orders retention.ms=7d max.message.bytes=2MiB
  ottla config unset --topic orders retention.ms
  ottla config set --all-brokers min.insync.replicas=2
  ottla config set --group workers share.auto.offset.reset=earliest
  ottla config check server.properties
  ottla config explain retention.ms";

#[derive(Args, Clone, Debug)]
#[command(after_help = EXAMPLES)]
pub struct Arguments {
    #[command(flatten)]
    pub flags: Flags,
    #[command(subcommand)]
    command: Command,
}

#[derive(Clone, Debug, Subcommand)]
enum Command {
    /// Show the options that are set, or the named ones
    #[command(
        after_help = "Examples:\n  ottla config get --topic orders\n  ottla config get --broker 1 log.dirs"
    )]
    Get {
        #[command(flatten)]
        resource: ResourceFlags,
        /// The options to show [default: all that are set]
        #[arg(value_name = "KEY")]
        names: Vec<String>,
        /// Include options that have their default value
        #[arg(short, long)]
        all: bool,
    },
    /// Set dynamic options; they apply without a restart
    #[command(after_help = "Examples:\n  ottla config set --topic orders retention.ms=7d")]
    Set {
        #[command(flatten)]
        resource: ResourceFlags,
        /// The options, by Kafka's names; times and sizes may have units, such as 7d or 1GiB
        #[arg(required = true, value_name = "KEY=VALUE")]
        assignments: Vec<String>,
        /// Do not ask on a terminal before a change that may delete records
        #[arg(short, long)]
        yes: bool,
        /// Validate the request, and change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Check the configuration of a node as its start would, and show each value with its source
    #[command(
        after_help = "Examples:\n  ottla config check server.properties\n  ottla config check node.toml --all"
    )]
    Check(Box<offline::Check>),
    /// Say what options do, with their defaults and ranges
    #[command(after_help = "Examples:\n  ottla config explain retention.ms min.insync.replicas")]
    Explain {
        /// The options, by Kafka's names
        #[arg(required = true, value_name = "KEY")]
        names: Vec<String>,
    },
    /// Remove dynamic options, so that the static value or the default applies
    #[command(after_help = "Examples:\n  ottla config unset --topic orders retention.ms")]
    Unset {
        #[command(flatten)]
        resource: ResourceFlags,
        /// The options to remove
        #[arg(required = true, value_name = "KEY")]
        names: Vec<String>,
        /// Do not ask on a terminal before a change that may delete records
        #[arg(short, long)]
        yes: bool,
        /// Validate the request, and change nothing
        #[arg(long)]
        dry_run: bool,
    },
}

/// The resource that the options belong to.
#[derive(Args, Clone, Debug)]
#[group(required = true, multiple = false)]
struct ResourceFlags {
    /// The options of this topic
    #[arg(short, long, value_name = "TOPIC")]
    topic: Option<String>,
    /// The options of this group
    #[arg(short, long, value_name = "GROUP")]
    group: Option<String>,
    /// The options of this broker, by its node id
    #[arg(long, value_name = "N")]
    broker: Option<i32>,
    /// The cluster-wide defaults of all brokers
    #[arg(long)]
    all_brokers: bool,
}

impl ResourceFlags {
    fn named(&self) -> Resource {
        let topic = self.topic.clone().map(Resource::Topic);
        let group = self.group.clone().map(Resource::Group);
        topic.or(group).or(self.broker.map(Resource::Broker)).unwrap_or(Resource::AllBrokers)
    }
}

/// Options with their new values; those without one are unset.
pub struct Changes(pub BTreeMap<String, Option<String>>);

impl Changes {
    pub fn parse(assignments: &[String], unset: &[String]) -> Result<Changes, Failure> {
        let mut changes = BTreeMap::new();
        for text in assignments {
            let (name, value) = text
                .split_once('=')
                .ok_or_else(|| Failure::Usage(format!("{} is not KEY=VALUE", quoted(text))))?;
            changes.insert(name.trim().to_owned(), Some(plain(name.trim(), value)?));
        }
        changes.extend(unset.iter().map(|name| (name.clone(), None)));
        Ok(Changes(changes))
    }

    /// Names the option that a mistyped key of a topic resembles, for the error `code`.
    pub fn hint(&self, code: ErrorCode) -> String {
        let names = || TOPIC_OPTIONS.iter().chain(OF_TOPICS).map(|option| option.name);
        let mut unknown = self.0.keys().filter(|key| names().all(|name| name != *key));
        let known = unknown.find_map(|key| suggest::nearest_of(key, names()));
        let known = known.filter(|_| code == ErrorCode::InvalidConfig);
        known.map(|known| format!(" (did you mean {known}?)")).unwrap_or_default()
    }
}

/// To be called by each command that sets options.
pub(crate) fn warn_of_risks(owner: &dyn Display, options: &BTreeMap<String, Option<String>>) {
    for (name, value) in options {
        let value = value.as_deref().unwrap_or_default();
        if let Some(risk) = durability::risk(name, value) {
            output::warn(&format!("{name}={value} (set for {owner}) weakens durability: {risk}"));
        }
    }
}

/// The number that brokers take for "7d" or "1GiB".
fn plain(name: &str, value: &str) -> Result<String, Failure> {
    let option =
        [TOPIC_OPTIONS, BROKER_OPTIONS, GROUP_OPTIONS].iter().find_map(|it| find(it, name));
    let Some(unit) = option.and_then(Unit::of) else { return Ok(value.to_owned()) };
    match unit.number(value) {
        Ok(Some(number)) => Ok(number.to_string()),
        Ok(None) => Ok(value.to_owned()),
        Err(problem) => Err(Failure::Usage(format!("{name}={value}: {problem}"))),
    }
}

impl Arguments {
    pub fn only_shows(&self) -> bool {
        matches!(self.command, Command::Get { .. })
    }
}

pub async fn run(
    session: Session,
    arguments: Arguments,
    run_check: offline::RunCheck,
) -> Result<(), Failure> {
    match arguments.command {
        Command::Get { resource, names, all } => get(session, &resource.named(), &names, all).await,
        Command::Check(check) => run_check(*check, session).await,
        Command::Explain { names } => offline::explain(session, &names),
        Command::Set { resource, assignments, yes, dry_run } => {
            let changes = Changes::parse(&assignments, &[])?;
            change(session, &resource.named(), &changes, Caution { yes, dry_run }).await
        }
        Command::Unset { resource, names, yes, dry_run } => {
            let changes = Changes::parse(&[], &names)?;
            change(session, &resource.named(), &changes, Caution { yes, dry_run }).await
        }
    }
}

#[derive(Serialize)]
struct ConfigRow {
    name: String,
    /// `None` if the value is null or secret.
    value: Option<String>,
    source: &'static str,
    read_only: bool,
    sensitive: bool,
}

async fn get(
    mut session: Session,
    resource: &Resource,
    names: &[String],
    all: bool,
) -> Result<(), Failure> {
    let keys = Vec::from_iter(names.iter().map(String::as_str));
    let described =
        options::describe(&session.admin, resource, (!keys.is_empty()).then_some(&keys[..])).await;
    let mut settings = described.or_fail(&format!("options of {resource} cannot be read"))?;
    settings.retain(|setting| match resource {
        _ if all || !names.is_empty() => true,
        Resource::Topic(_) => setting.source == Source::Topic,
        _ => setting.source != Source::Default,
    });

    let rows = Vec::from_iter(settings.into_iter().map(|setting| ConfigRow {
        name: setting.name,
        value: setting.value,
        source: setting.source.name(),
        read_only: setting.is_read_only,
        sensitive: setting.is_sensitive,
    }));
    let unknown = names.iter().find(|name| rows.iter().all(|row| row.name != **name));
    session.output.rows(&["name", "value", "source"], &rows)?;
    match unknown {
        None => Ok(()),
        Some(name) => Err(Failure::Request {
            code: 3,
            line: match resource {
                // Brokers describe only the options that a group has set.
                Resource::Group(_) => format!("{resource} does not set {name}"),
                _ => format!("{resource} has no option {name}"),
            },
        }),
    }
}

async fn change(
    mut session: Session,
    resource: &Resource,
    changes: &Changes,
    caution: Caution,
) -> Result<(), Failure> {
    if let Resource::Topic(topic) = resource {
        confirm(
            &session,
            &TopicChange { topic, options: &changes.0, adds_partitions: false },
            caution,
        )
        .await?;
    } else if session.is_interactive && !caution.dry_run {
        let questions = questions_about_defaults(&changes.0);
        session.confirm(&questions.join(" "), caution.yes || questions.is_empty())?;
    }
    alter_and_explain(&mut session, resource, changes, caution.dry_run).await?;

    if let Resource::Group(group) = resource
        && let Some(Some(topic)) = changes.0.get(letters::TOPIC_OPTION)
        && !topic.trim().is_empty()
        && let Some(line) = letters::obstacle(&session.admin, group, topic.trim()).await
    {
        output::warn(&line);
    }
    Ok(())
}

/// Asks only on a terminal: a script has named the change itself, and must keep working without `--yes`.
pub async fn confirm(
    session: &Session,
    change: &TopicChange<'_>,
    caution: Caution,
) -> Result<(), Failure> {
    if !session.is_interactive || caution.yes || caution.dry_run {
        return Ok(());
    }

    let topic = change.topic;
    let questions = match options::of_topics(&session.admin, &[topic], None).await {
        Ok(current) => {
            current.get(topic).map(|current| change.questions(current)).unwrap_or_default()
        }
        Err(ottla_admin::Error::Refused { .. }) => {
            vec![format!("Change topic '{topic}', whose options cannot be read?")]
        }
        Err(error) => return Err(error).or_fail(&format!("topic '{topic}' not changed")),
    };
    session.confirm(&questions.join(" "), questions.is_empty())
}

/// As `alter`, and says what the change risks, and what a new retention of a topic frees.
pub async fn alter_and_explain(
    session: &mut Session,
    resource: &Resource,
    changes: &Changes,
    dry_run: bool,
) -> Result<(), Failure> {
    // The records are counted first, because the change deletes them. The note needs further
    // rights and all leaders, and the change must not fail or wait long for it.
    let mut excess = Excess::default();
    if let Resource::Topic(topic) = resource {
        let admin = session.admin.within(EXCESS_WAIT_MAX);
        excess = freeing::excess(&admin, topic, &changes.0).await.unwrap_or_default();
    }
    alter(session, resource, changes, dry_run).await?;

    warn_of_risks(resource, &changes.0);
    if excess.bytes > 0 {
        output::print_line(&format!(
            "retention.bytes frees at most {} of each copy of the topic, in whole segments. A \
             partition with only one segment keeps it: retention.ms or `ottla topic trim` frees that, too",
            size(excess.bytes)
        ));
    }
    if excess.records > 0 {
        output::print_line(&format!(
            "retention.ms deletes at most {} now. A segment goes when its newest record is that old",
            plural(excess.records as usize, "record")
        ));
    }
    Ok(())
}

pub async fn alter(
    session: &mut Session,
    resource: &Resource,
    changes: &Changes,
    dry_run: bool,
) -> Result<(), Failure> {
    let altered = match dry_run {
        true => options::validate(&session.admin, resource, &changes.0).await,
        false => options::alter(&session.admin, resource, &changes.0).await,
    };
    altered.or_fail(&format!("options of {resource} not changed"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_may_have_units_where_the_option_has_one() {
        let changes = |text: &str| Changes::parse(&[text.to_owned()], &[]).map(|it| it.0);
        let value = |text: &str| changes(text).unwrap().into_values().next().unwrap().unwrap();
        assert_eq!(value("retention.ms=7d"), "604800000");
        assert_eq!(value("max.message.bytes=2MiB"), "2097152");
        assert_eq!(value("cleanup.policy=compact,delete"), "compact,delete");
        assert_eq!(value("of.somebody.else=1=2"), "1=2");
        for wrong in ["retention.ms", "retention.ms=5m"] {
            assert_eq!(changes(wrong).unwrap_err().code(), 2, "{wrong}");
        }
    }
}
