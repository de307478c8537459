//! `kafka-configs`: the flags, and which entity they name. `resources` has the options of topics, brokers,
//! loggers, groups and client metrics; `quotas` and `scram` have those of users, clients and addresses.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::{ArgAction, ArgGroup, ArgMatches, Args, ValueEnum};
use ottla_admin::Admin;
use ottla_base::types::NodeId;
use ottla_base::types::cold::ColdCollect;

use super::connection::AdminFlags;
use super::error::{Error, fail};
use super::properties::Properties;
use super::{arguments, plain, report};
use crate::escape::quoted;
use crate::safeguards::Lockout;

mod quotas;
mod resources;
mod scram;

#[derive(Args, Debug)]
#[command(
    about = "Show and change options, quotas and SCRAM credentials, with the flags of Kafka's tool."
)]
#[command(group = ArgGroup::new("action").required(true))]
#[command(group = ArgGroup::new("changes").multiple(true).conflicts_with("describe"))]
pub struct Arguments {
    /// Print the options of entities
    #[arg(long, group = "action")]
    describe: bool,
    /// Change the options of an entity
    #[arg(long, group = "action", requires = "changes")]
    alter: bool,
    /// With --describe: also the static and default options
    #[arg(long, conflicts_with = "alter")]
    all: bool,
    /// The options to set, such as a=1,b=[x,y]
    #[arg(long, value_name = "KEY=VALUE,...", group = "changes")]
    add_config: Option<String>,
    /// A properties file with the options to set
    #[arg(long, value_name = "FILE", group = "changes", conflicts_with = "add_config")]
    add_config_file: Option<PathBuf>,
    /// The options to remove
    #[arg(long, value_name = "KEY,...", group = "changes", value_delimiter = ',')]
    delete_config: Vec<String>,
    /// The type of the entity; users and clients may be combined
    #[arg(long, value_name = "TYPE", conflicts_with = "Shorthands")]
    entity_type: Vec<Kind>,
    /// The name of the entity
    #[arg(long, value_name = "NAME", conflicts_with = "Shorthands")]
    entity_name: Vec<String>,
    /// The default of all brokers, users, clients or ips
    #[arg(long, action = ArgAction::Append, num_args = 0, default_missing_value = "")]
    #[arg(conflicts_with = "Shorthands")]
    entity_default: Vec<String>,
    #[command(flatten)]
    shorthands: Shorthands,
    #[command(flatten)]
    lockout: Lockout,
    #[command(flatten)]
    flags: AdminFlags,
    /// The controllers to connect to, instead of brokers
    #[arg(long, value_name = "HOST:PORT,...", conflicts_with = "bootstrap_server")]
    bootstrap_controller: Option<String>,
}

#[derive(Args, Debug)]
#[command(next_help_heading = "Instead of --entity-type and --entity-name", about = None)]
struct Shorthands {
    /// A topic
    #[arg(long)]
    topic: Option<String>,
    /// A client id
    #[arg(long)]
    client: Option<String>,
    /// A user
    #[arg(long)]
    user: Option<String>,
    /// The id of a broker
    #[arg(long)]
    broker: Option<String>,
    /// The id of a broker, for its log levels
    #[arg(long, value_name = "BROKER")]
    broker_logger: Option<String>,
    /// An IP address
    #[arg(long)]
    ip: Option<String>,
    /// A subscription to client metrics
    #[arg(long, value_name = "NAME")]
    client_metrics: Option<String>,
    /// A group
    #[arg(long)]
    group: Option<String>,
    /// The default of all clients
    #[arg(long)]
    client_defaults: bool,
    /// The default of all users
    #[arg(long)]
    user_defaults: bool,
    /// The default of all brokers
    #[arg(long)]
    broker_defaults: bool,
    /// The default of all addresses
    #[arg(long)]
    ip_defaults: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Kind {
    Topics,
    Clients,
    Users,
    Brokers,
    BrokerLoggers,
    Ips,
    ClientMetrics,
    Groups,
}

impl Kind {
    fn plural(self) -> String {
        self.to_possible_value().expect("no kind is skipped").get_name().to_owned()
    }

    fn singular(self) -> String {
        self.plural().trim_end_matches('s').to_owned()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Name {
    /// Every entity of the type.
    Any,
    Default,
    Is(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Entity {
    kind: Kind,
    name: Name,
}

/// By key. `None` removes it.
type Changes = BTreeMap<String, Option<String>>;

pub fn run(matches: &ArgMatches) -> Result<(), Error> {
    let arguments: Arguments = arguments(matches);
    let entities = arguments.entities(matches)?;
    entities.iter().try_for_each(|entity| entity.check(arguments.alter))?;
    let changes = arguments.changes()?;
    let connection = arguments.flags.connection(arguments.bootstrap_controller.as_ref())?;
    let first = &entities[0];
    connection.run_at(first.node(), async |client| {
        let admin = &Admin::new(client);
        // The connection to a controller leads to the named node already.
        let is_direct = connection.is_to_controllers;
        match (first.kind, arguments.alter) {
            (Kind::Users | Kind::Clients | Kind::Ips, true) => {
                let lockout = arguments.lockout.unless_at_controllers(is_direct);
                alter_client(admin, &entities, &changes, lockout).await?;
            }
            (Kind::Users | Kind::Clients | Kind::Ips, false) => {
                if !is_direct {
                    quotas::describe(admin, &entities).await?;
                }
                return scram::describe(admin, &entities).await;
            }
            (_, true) => resources::alter(admin, first, &changes).await?,
            (_, false) => {
                return resources::describe(admin, first, arguments.all, is_direct).await;
            }
        }
        report(&match &first.name {
            Name::Is(name) => {
                format!("Completed updating config for {} {}.", first.kind.singular(), plain(name))
            }
            _ => format!(
                "Completed updating default config for {} in the cluster.",
                first.kind.plural()
            ),
        })
    })
}

async fn alter_client(
    admin: &Admin,
    entities: &[Entity],
    changes: &Changes,
    lockout: Lockout,
) -> Result<(), Error> {
    let credentials = changes.keys().filter(|key| scram::is_mechanism(key)).count();
    match entities {
        _ if credentials == 0 => quotas::alter(admin, entities, changes).await,
        _ if credentials < changes.len() => {
            fail("SCRAM credentials and other options must be changed in separate commands")
        }
        [Entity { kind: Kind::Users, name: Name::Is(user) }] => {
            scram::alter(admin, user, changes, lockout).await
        }
        _ => fail("SCRAM credentials need one user with a name, and no other entity"),
    }
}

impl Entity {
    /// The broker that the entity belongs to.
    fn node(&self) -> Option<NodeId> {
        match (self.kind, &self.name) {
            (Kind::Brokers | Kind::BrokerLoggers, Name::Is(id)) => id.parse().ok().map(NodeId),
            _ => None,
        }
    }

    fn check(&self, is_altered: bool) -> Result<(), Error> {
        let plural = self.kind.plural();
        let has_default =
            matches!(self.kind, Kind::Brokers | Kind::Users | Kind::Clients | Kind::Ips);
        match (&self.name, self.kind) {
            // An unset variable of a script must not change the default.
            (Name::Is(name), _) if name.is_empty() => fail("the entity name is empty"),
            (Name::Is(id), Kind::Brokers | Kind::BrokerLoggers) if self.node().is_none() => fail(
                format!("the entity name for {plural} must be a broker id, not {}", quoted(id)),
            ),
            (Name::Default, _) if !has_default => fail(format!("{plural} have no default entity")),
            (Name::Any, kind) if is_altered || kind == Kind::BrokerLoggers => {
                fail(format!("an entity name must be specified for {plural}"))
            }
            _ => Ok(()),
        }
    }
}

impl Arguments {
    /// One entity, or a user and a client.
    fn entities(&self, matches: &ArgMatches) -> Result<Vec<Entity>, Error> {
        // The n-th name or default belongs to the n-th type.
        let places = |id| matches.indices_of(id).into_iter().flatten();
        let named = places("entity_name").zip(self.entity_name.iter().cloned().map(Name::Is));
        let defaults =
            places("entity_default").zip(self.entity_default.iter().map(|_| Name::Default));
        let names: BTreeMap<usize, Name> = named.chain(defaults).cold_collect();
        if names.len() > self.entity_type.len() {
            return fail("each --entity-name and --entity-default needs an --entity-type");
        }
        let names = names.into_values().chain(std::iter::repeat(Name::Any));
        let typed = self.entity_type.iter().zip(names).map(|(&kind, name)| Entity { kind, name });
        let entities: Vec<Entity> = typed.chain(self.shorthands.entities()).collect();
        match entities.iter().map(|entity| entity.kind).collect::<Vec<_>>()[..] {
            [] => fail("at least one entity type must be specified"),
            [_] | [Kind::Users, Kind::Clients] | [Kind::Clients, Kind::Users] => Ok(entities),
            _ => fail("only the entity types users and clients may be specified together"),
        }
    }

    fn changes(&self) -> Result<Changes, Error> {
        let mut added = Properties::load(self.add_config_file.as_deref(), &[])?.0;
        added.extend(self.add_config.as_deref().map(pairs).transpose()?.unwrap_or_default());
        let is_valid = |letter: char| letter.is_ascii_alphanumeric() || "$._-:".contains(letter);
        if let Some(key) = added.keys().find(|key| !key.chars().all(is_valid)) {
            return fail(format!("Invalid character found for config key: {}", plain(key)));
        }
        let mut changes: Changes =
            added.into_iter().map(|(key, it)| (key, Some(it))).cold_collect();
        for key in &self.delete_config {
            if let Some(Some(_)) = changes.insert(key.trim().to_owned(), None) {
                return fail(format!("{} is both added and deleted", quoted(key)));
            }
        }
        Ok(changes)
    }
}

impl Shorthands {
    fn entities(&self) -> impl Iterator<Item = Entity> {
        let named = [
            (Kind::Topics, &self.topic),
            (Kind::Clients, &self.client),
            (Kind::Users, &self.user),
            (Kind::Brokers, &self.broker),
            (Kind::BrokerLoggers, &self.broker_logger),
            (Kind::Ips, &self.ip),
            (Kind::ClientMetrics, &self.client_metrics),
            (Kind::Groups, &self.group),
        ];
        let defaults = [
            (Kind::Clients, self.client_defaults),
            (Kind::Users, self.user_defaults),
            (Kind::Brokers, self.broker_defaults),
            (Kind::Ips, self.ip_defaults),
        ];
        let named = named.map(|(kind, name)| (kind, name.clone().map(Name::Is)));
        let defaults = defaults.map(|(kind, is_set)| (kind, is_set.then_some(Name::Default)));
        named
            .into_iter()
            .chain(defaults)
            .filter_map(|(kind, name)| Some(Entity { kind, name: name? }))
    }
}

/// Splits `a=1,b=[x,y]`. The error does not quote the text, which may hold a password.
fn pairs(text: &str) -> Result<Vec<(String, String)>, Error> {
    let mut is_in_brackets = false;
    let parts = text.trim_end_matches(',').split(|letter| {
        is_in_brackets = letter == '[' || (is_in_brackets && letter != ']');
        letter == ',' && !is_in_brackets
    });
    let pair = |part: &str| match part.split_once('=') {
        Some((key, value)) => {
            Ok((key.trim().to_owned(), value.replace(['[', ']'], "").trim().to_owned()))
        }
        None => {
            fail("--add-config takes KEY=VALUE,...; a value with commas needs brackets: KEY=[A,B]")
        }
    };
    parts.map(pair).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commas_in_brackets_belong_to_the_value() {
        let parsed = pairs("a = 1,b=[x,y=2],c=").unwrap();
        let parsed: Vec<_> = parsed.iter().map(|(key, value)| (&key[..], &value[..])).collect();
        assert_eq!(parsed, [("a", "1"), ("b", "x,y=2"), ("c", "")]);
        assert!(pairs("a=x,y").is_err());
    }
}
