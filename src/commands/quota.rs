//! `ottla quota`: what `kafka-configs` does for the quotas of users, client ids and addresses.

use clap::{Args, Subcommand};
use ottla_admin::quotas;
use ottla_base::types::cold::ColdSort;
use ottla_config::values::unit::Unit;
use ottla_metadata::quotas::{CLIENT_ID, IP, QuotaEntity, QuotaKind, USER};
use serde::Serialize;
use serde_json::Value;

use super::escape::quoted;
use super::failure::Failure;
use super::refusal::{NOT_FOUND, OrFail};
use super::session::{Flags, Session};
use super::user;

const EXAMPLES: &str = "\
Examples:
  ottla quota set --user alice producer_byte_rate=10MiB consumer_byte_rate=20MiB
  ottla quota set --default-user request_percentage=50       for each user without a quota of its own
  ottla quota set --ip 10.0.0.7 connection_creation_rate=20
  ottla quota list
  ottla quota delete --user alice

Quotas, each for one broker and one second:
  producer_byte_rate        bytes produced
  consumer_byte_rate        bytes fetched
  request_percentage        time of requests; 100 is one thread
  controller_mutation_rate  partitions created or deleted
  connection_creation_rate  new connections; only for --ip and --default-ip";

const NOT_READ: &str = "quotas cannot be read";
const DEFAULT: &str = "<default>";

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
    /// List all quotas, or those of the entities that have the named parts
    #[command(after_help = "Examples:\n  ottla quota list\n  ottla quota list --user alice --json")]
    #[command(alias = "describe")]
    List {
        #[command(flatten)]
        entity: Entity,
    },
    /// Set quotas of a user, a client id, both together, or an address
    #[command(after_help = EXAMPLES, alias = "create")]
    Set {
        #[command(flatten)]
        entity: Entity,
        /// The quotas, by Kafka's names; bytes may have a unit, such as 10MiB
        #[arg(required = true, value_name = "QUOTA=VALUE", value_parser = assignment)]
        assignments: Vec<(QuotaKind, f64)>,
        /// Validate the request, and change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Delete quotas of an entity
    #[command(after_help = "Examples:\n  ottla quota delete --user alice producer_byte_rate")]
    Delete {
        #[command(flatten)]
        entity: Entity,
        /// The quotas to delete [default: all of the entity]
        #[arg(value_name = "QUOTA", value_parser = kind)]
        kinds: Vec<QuotaKind>,
        /// Validate the request, and change nothing
        #[arg(long)]
        dry_run: bool,
    },
}

/// Whose quotas are meant.
#[derive(Args, Clone, Debug)]
struct Entity {
    /// The name of a user, without "User:"
    #[arg(long, value_name = "NAME", conflicts_with = "default_user", value_parser = super::user::name)]
    user: Option<String>,
    /// Each user that has no quota of its own
    #[arg(long)]
    default_user: bool,
    /// The client.id of clients
    #[arg(long, value_name = "ID", conflicts_with = "default_client_id")]
    client_id: Option<String>,
    /// Each client id that has no quota of its own
    #[arg(long)]
    default_client_id: bool,
    /// The address that clients connect from
    #[arg(long, value_name = "ADDRESS", conflicts_with = "default_ip")]
    #[arg(conflicts_with_all = ["user", "default_user", "client_id", "default_client_id"])]
    ip: Option<String>,
    /// Each address that has no quota of its own
    #[arg(long, conflicts_with_all = ["user", "default_user", "client_id", "default_client_id"])]
    default_ip: bool,
}

impl Entity {
    fn parts(&self) -> QuotaEntity {
        let parts = [
            (USER, &self.user, self.default_user),
            (CLIENT_ID, &self.client_id, self.default_client_id),
            (IP, &self.ip, self.default_ip),
        ];
        let named = parts.into_iter().filter(|(_, name, is_default)| name.is_some() || *is_default);
        QuotaEntity::new(named.map(|(kind, name, _)| (kind, name.as_deref())))
    }

    fn required(&self) -> Result<QuotaEntity, Failure> {
        let line = "say whose quotas: --user, --client-id, --ip, or --default-user and the like";
        Some(self.parts()).filter(|it| !it.0.is_empty()).ok_or(Failure::Usage(line.to_owned()))
    }
}

fn kind(text: &str) -> Result<QuotaKind, String> {
    QuotaKind::of_key(&text.trim().replace(['-', '.'], "_")).ok_or_else(|| {
        format!("{} is none of {}", quoted(text), QuotaKind::ALL.map(QuotaKind::key).join(", "))
    })
}

fn assignment(text: &str) -> Result<(QuotaKind, f64), String> {
    let (key, value) = text.split_once('=').ok_or("write QUOTA=VALUE")?;
    let (kind, value) = (kind(key)?, value.trim().trim_end_matches("/s"));
    let number = match (value.trim_end_matches('%').parse(), kind) {
        (Ok(number), QuotaKind::Request) => Some(number),
        (Ok(_), _) => value.parse().ok(),
        (Err(_), QuotaKind::Produce | QuotaKind::Fetch) => {
            Unit::Bytes.number(value)?.map(|bytes| bytes as f64)
        }
        (Err(_), _) => None,
    };
    let number = number.filter(|number: &f64| number.is_finite() && *number > 0.0);
    Ok((kind, number.ok_or_else(|| format!("{} is not a number above zero", quoted(value)))?))
}

impl Arguments {
    pub fn only_shows(&self) -> bool {
        matches!(self.command, Command::List { .. })
    }
}

pub async fn run(mut session: Session, arguments: Arguments) -> Result<(), Failure> {
    match arguments.command {
        Command::List { entity } => {
            let found =
                quotas::describe(&session.admin, &entity.parts()).await.or_fail(NOT_READ)?;
            let mut found = Vec::from_iter(found);
            found.cold_sort_by_key(|(entity, _)| entity.to_string());

            let rows = found.iter().flat_map(|(entity, held)| {
                held.iter().map(move |(key, value)| row(entity, key, Some(*value)))
            });
            session.output.rows(COLUMNS, &rows.collect::<Vec<_>>())
        }
        Command::Set { entity, assignments, dry_run } => {
            if let Some(name) = &entity.user {
                user::warn_if_unknown(&session.admin, name).await;
            }

            let changes = assignments.iter().map(|(kind, value)| (kind.key(), Some(*value)));
            alter(&mut session, &entity.required()?, &changes.collect::<Vec<_>>(), dry_run).await
        }
        Command::Delete { entity, kinds, dry_run } => {
            let entity = entity.required()?;
            let held = quotas::of_entity(&session.admin, &entity).await.or_fail(NOT_READ)?;
            let mut keys: Vec<&str> = held.keys().map(String::as_str).collect();
            let missing = kinds.iter().map(|kind| kind.key()).find(|key| !keys.contains(key));
            if let Some(what) = missing.or(keys.is_empty().then_some("quota")) {
                let line = format!("{entity} has no {what}: see `ottla quota list`");
                return Err(Failure::Request { code: NOT_FOUND, line });
            }
            keys.retain(|key| kinds.is_empty() || kinds.iter().any(|kind| kind.key() == *key));
            let changes: Vec<_> = keys.into_iter().map(|key| (key, None)).collect();
            alter(&mut session, &entity, &changes, dry_run).await
        }
    }
}

const COLUMNS: &[&str] = &["user", "client_id", "ip", "quota", "value"];

/// A part that the entity does not have is null.
#[derive(Serialize)]
struct QuotaRow<'a> {
    user: Option<&'a str>,
    client_id: Option<&'a str>,
    ip: Option<&'a str>,
    quota: &'a str,
    /// Null after it was deleted.
    value: Value,
}

fn row<'a>(entity: &'a QuotaEntity, quota: &'a str, value: Option<f64>) -> QuotaRow<'a> {
    let part = |kind| entity.0.get(kind).map(|name| name.as_deref().unwrap_or(DEFAULT));
    let value = match value {
        Some(whole) if whole as i64 as f64 == whole => Value::from(whole as i64),
        other => Value::from(other),
    };
    QuotaRow { user: part(USER), client_id: part(CLIENT_ID), ip: part(IP), quota, value }
}

/// A change without a value deletes the quota.
async fn alter(
    session: &mut Session,
    entity: &QuotaEntity,
    changes: &[(&str, Option<f64>)],
    dry_run: bool,
) -> Result<(), Failure> {
    let what = format!("quotas of {entity} not changed");
    if dry_run {
        quotas::validate(&session.admin, entity, changes).await.or_fail(&what)?;
        session.output.text("Nothing was changed. Without --dry-run these would be the quotas:")?;
    } else {
        quotas::alter(&session.admin, entity, changes).await.or_fail(&what)?;
    }

    let rows: Vec<_> = changes.iter().map(|&(key, value)| row(entity, key, value)).collect();
    session.output.rows(COLUMNS, &rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_may_have_the_unit_of_its_quota() {
        for (text, value) in [
            ("producer_byte_rate=1MiB/s", 1_048_576.0),
            ("consumer-byte-rate= 1e6", 1e6),
            ("request_percentage=0.5%", 0.5),
        ] {
            assert_eq!(assignment(text).unwrap().1, value, "{text}");
        }
        for wrong in ["x=1", "producer_byte_rate", "producer_byte_rate=0", "producer_byte_rate=5%"]
        {
            assert!(assignment(wrong).is_err(), "{wrong}");
        }
        assert!(assignment("request_percentage=inf").is_err());
    }
}
