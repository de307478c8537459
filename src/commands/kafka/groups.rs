//! `kafka-consumer-groups`: the flags, and listing and deleting groups and their offsets.

use std::collections::{BTreeMap, BTreeSet};

use clap::{ArgGroup, ArgMatches, Args};
use ottla_admin::groups::description::Group;
use ottla_admin::groups::{self, Kind, Listed, progress};
use ottla_admin::{Admin, cluster};
use ottla_base::types::cold::ColdCollect;
use ottla_protocol::error::ErrorCode;
use regex::Regex;

use self::describe::View;
use self::reset::Reset;
use self::table::Table;
use super::connection::AdminFlags;
use super::error::{Error, check, fail};
use super::{arguments, java, join, plain, print_line, report};
use crate::escape::quoted;

mod describe;
mod reset;
mod table;

const STATES: [&str; 7] = [
    "PreparingRebalance",
    "CompletingRebalance",
    "Stable",
    "Dead",
    "Empty",
    "Assigning",
    "Reconciling",
];
const PROTOCOLS: [&str; 2] = ["", "consumer"];
const TYPES: [&str; 2] = ["Classic", "Consumer"];

#[derive(Args, Debug)]
#[command(
    about = "List, describe and delete consumer groups and reset their offsets, with the flags of Kafka's tool."
)]
#[command(group = ArgGroup::new("action").required(true))]
#[command(group = ArgGroup::new("groups").conflicts_with("list"))]
pub struct Arguments {
    /// Print the names of all consumer groups
    #[arg(long, group = "action")]
    list: bool,
    /// Print the offsets and the lag of groups
    #[arg(long, group = "action", requires = "groups")]
    describe: bool,
    /// Delete groups that have no members
    #[arg(long, group = "action", requires = "groups")]
    delete: bool,
    /// Move the offsets of groups that have no members
    #[arg(long, group = "action", requires_all = ["groups", "target"])]
    reset_offsets: bool,
    /// Delete the offsets of one group in topics
    #[arg(long, group = "action", requires_all = ["group", "topic"], conflicts_with = "all_groups")]
    delete_offsets: bool,
    /// Say whether a subscription pattern is valid
    #[arg(long, group = "action", value_name = "REGEX")]
    validate_regex: Option<String>,
    /// A group; may be repeated
    #[arg(long, group = "groups")]
    group: Vec<String>,
    /// All consumer groups
    #[arg(long, group = "groups")]
    all_groups: bool,
    /// A topic, or some of its partitions, such as orders:0,1; may be repeated
    #[arg(long, value_parser = selection, conflicts_with_all = ["list", "describe", "delete"])]
    topic: Vec<Selection>,
    /// With --describe: the offsets, which is the default
    #[arg(long, conflicts_with_all = ["members", "state", "list", "delete", "reset_offsets"])]
    offsets: bool,
    /// With --describe: the members
    #[arg(long, conflicts_with_all = ["state", "list", "delete", "reset_offsets"])]
    members: bool,
    /// With --describe: the state. With --list: a column of states, and only groups in these
    #[arg(long, num_args = 0..=1, default_missing_value = "", value_name = "STATE,...")]
    #[arg(conflicts_with_all = ["delete", "reset_offsets", "delete_offsets"])]
    state: Option<String>,
    /// With --list: a column of types, and only groups of these
    #[arg(long, num_args = 0..=1, default_missing_value = "", value_name = "TYPE,...")]
    #[arg(conflicts_with_all = ["describe", "delete", "reset_offsets", "delete_offsets"])]
    r#type: Option<String>,
    /// With --describe: also epochs and assignments
    #[arg(long)]
    verbose: bool,
    #[command(flatten)]
    reset: Reset,
    #[command(flatten)]
    flags: AdminFlags,
    /// How long to wait for the brokers [default: 30000]
    #[arg(long, value_name = "MS")]
    timeout: Option<u64>,
}

/// A topic, with all or some of its partitions.
#[derive(Clone, Debug)]
struct Selection {
    topic: String,
    partitions: Option<Vec<u32>>,
}

impl Selection {
    /// The named partitions need not exist.
    async fn indexes(&self, admin: &Admin) -> Result<Vec<i32>, Error> {
        match &self.partitions {
            Some(named) => Ok(named.iter().map(|&index| index as i32).collect()),
            None => Ok((0..partition_count(admin, &self.topic).await?).collect()),
        }
    }
}

async fn partition_count(admin: &Admin, topic: &str) -> Result<i32, Error> {
    let topic =
        ottla_admin::only(cluster::metadata(admin, Some(&[topic.to_owned()])).await?.topics)?;
    check(topic.error_code, None).map(|()| topic.partitions.len() as i32)
}

fn selection(text: &str) -> Result<Selection, String> {
    let Some((topic, list)) = text.split_once(':') else {
        return Ok(Selection { topic: text.to_owned(), partitions: None });
    };
    let number =
        |it: &str| it.trim().parse().map_err(|_| format!("{} is no partition", quoted(it)));
    let partitions = list.split(',').map(number).collect::<Result<_, _>>()?;
    Ok(Selection { topic: topic.to_owned(), partitions: Some(partitions) })
}

pub fn run(matches: &ArgMatches) -> Result<(), Error> {
    let arguments: Arguments = arguments(matches);
    if let Some(pattern) = &arguments.validate_regex {
        let verdict = match Regex::new(pattern) {
            Ok(_) => "valid".to_owned(),
            Err(error) => format!("invalid: {}", java::regex_problem(&error)),
        };
        return print_line(&format!("The regular expression `{pattern}` is {verdict}."));
    }
    let states = chosen("--state", arguments.state.as_deref(), &STATES)?;
    let types = chosen("--type", arguments.r#type.as_deref(), &TYPES)?;
    if arguments.describe && !states.is_empty() {
        return fail("with --describe, --state takes no value");
    }
    if arguments.delete_offsets && arguments.group.len() > 1 {
        return fail("--delete-offsets takes one --group");
    }
    let plan = arguments.reset_offsets.then(|| arguments.reset.plan(&arguments)).transpose()?;
    let mut connection = arguments.flags.connection(None)?;
    connection.request_timeout_ms = arguments.timeout.unwrap_or(connection.request_timeout_ms);
    connection.wait =
        connection.wait.min(std::time::Duration::from_millis(connection.request_timeout_ms));
    let done = connection.run(async |client| {
        let admin = &Admin::new(client);
        if arguments.list {
            return arguments.list(admin, &states, &types).await;
        }
        let groups = arguments.groups(admin).await?;
        match plan {
            Some(plan) => plan.run(admin, &groups).await,
            None if arguments.delete => delete(admin, &groups).await,
            None if arguments.delete_offsets => {
                delete_offsets(admin, &groups[0], &arguments.topic).await
            }
            None => describe::describe(admin, &groups, arguments.view(), arguments.verbose).await,
        }
    });
    let Err(error @ (Error::Refused { .. } | Error::Other(_))) = &done else { return done };
    print_error(&format!("Executing consumer group command failed due to {}", error.with_class()))?;
    // Kafka's tool exits with 0 after any of these. Scripts rely on that for a group that does not
    // exist, which is the whole answer only if they have asked about no other.
    match arguments.describe && arguments.group.len() == 1 && error.is(ErrorCode::GroupIdNotFound) {
        true => Ok(()),
        false => Err(Error::Reported),
    }
}

fn print_error(message: &str) -> Result<(), Error> {
    report(&format!("\nError: {message}"))
}

/// The names of `known` that `list` has, in any case.
fn chosen(
    flag: &str,
    list: Option<&str>,
    known: &[&'static str],
) -> Result<Vec<&'static str>, Error> {
    let find = |name: &str| match known.iter().find(|it| it.eq_ignore_ascii_case(name.trim())) {
        Some(found) => Ok(*found),
        None => fail(format!("{flag} takes {}, not {}", known.join(", "), quoted(name))),
    };
    list.unwrap_or_default().split_terminator(',').map(find).collect()
}

/// Without share groups, and without the classic groups of Kafka Connect and the like.
async fn list_consumer_groups(admin: &Admin) -> Result<Vec<Listed>, Error> {
    let mut listed = groups::list(admin).await?.of_all_brokers()?;
    listed.retain(|group| PROTOCOLS.contains(&group.protocol.as_str()));
    Ok(listed)
}

/// Kafka's tool knows only groups of consumers.
fn check_consumers(group: &Group) -> Result<(), Error> {
    match group.kind {
        Kind::Share | Kind::Streams => Err(not_found(&group.name)),
        _ if PROTOCOLS.contains(&group.protocol.as_str()) => Ok(()),
        _ => fail(format!(
            "GroupId {} is not a consumer group ({}).",
            plain(&group.name),
            plain(&group.protocol)
        )),
    }
}

fn not_found(group: &str) -> Error {
    Error::refused(ErrorCode::GroupIdNotFound, Some(&format!("Group {group} not found.")))
}

impl Arguments {
    fn view(&self) -> View {
        match (self.members, &self.state) {
            (true, _) => View::Members,
            (false, Some(_)) => View::State,
            (false, None) => View::Offsets,
        }
    }

    /// Sorted by name.
    async fn groups(&self, admin: &Admin) -> Result<Vec<String>, Error> {
        let mut names: BTreeSet<String> = self.group.iter().cloned().cold_collect();
        if self.all_groups {
            names.extend(list_consumer_groups(admin).await?.into_iter().map(|group| group.name));
        }
        Ok(names.into_iter().collect())
    }

    async fn list(&self, admin: &Admin, states: &[&str], types: &[&str]) -> Result<(), Error> {
        let groups = list_consumer_groups(admin).await?;
        if self.state.is_none() && self.r#type.is_none() {
            return groups.iter().try_for_each(|group| print_line(&plain(&group.name)));
        }
        let named = |known: &[&'static str], name: &str| {
            known.iter().find(|it| it.eq_ignore_ascii_case(name)).copied().unwrap_or("Unknown")
        };
        let rows = groups
            .iter()
            .map(|it| (plain(&it.name), named(&TYPES, it.kind.name()), named(&STATES, &it.state)));
        let is_wanted = |wanted: &[&str], name| wanted.is_empty() || wanted.contains(&name);
        let rows: Vec<_> =
            rows.filter(|row| is_wanted(types, row.1) && is_wanted(states, row.2)).collect();
        let width = rows.iter().map(|row| table::width(&row.0)).fold(15, usize::max) + 10;
        let mut table = Table::new(&rows);
        table.column("GROUP", width, |row| row.0.clone());
        if self.r#type.is_some() {
            table.column("TYPE", 20, |row| row.1.to_owned());
        }
        if self.state.is_some() {
            table.column("STATE", 20, |row| row.2.to_owned());
        }
        print_line(&table.text())
    }
}

async fn delete(admin: &Admin, groups: &[String]) -> Result<(), Error> {
    let (mut deleted, mut failed) = (Vec::new(), Vec::new());
    for group in groups {
        match groups::delete(admin, group).await {
            Ok(()) => deleted.push(group),
            // Scripts expect the words of Java's client, not those of the broker.
            Err(ottla_admin::Error::Refused { code, .. }) => {
                failed.push((group, Error::refused(code, None)))
            }
            Err(error) => failed.push((group, Error::from(error))),
        }
    }
    java::sort_by_hash(&mut deleted, |group| group);
    let names = join(deleted.iter().map(|group| format!("'{}'", plain(group))), ", ");
    if failed.is_empty() {
        return report(&format!("Deletion of requested consumer groups ({names}) was successful."));
    }
    print_error("Deletion of some consumer groups failed:")?;
    for (group, error) in &failed {
        let (group, error) = (plain(group), error.with_class());
        report(&format!("* Group '{group}' could not be deleted due to: {error}"))?;
    }
    if !deleted.is_empty() {
        report(&format!("\nThese consumer groups were deleted successfully: {names}"))?;
    }
    exit_after(failed.iter().map(|(_, error)| error))
}

/// Success if all that was not deleted does not exist. Kafka's tool exits with 0 after any error.
fn exit_after<'a>(mut errors: impl Iterator<Item = &'a Error>) -> Result<(), Error> {
    let of_absence = [ErrorCode::GroupIdNotFound, ErrorCode::UnknownTopicOrPartition];
    match errors.all(|error| of_absence.iter().any(|code| error.is(*code))) {
        true => Ok(()),
        false => Err(Error::Reported),
    }
}

async fn delete_offsets(admin: &Admin, group: &str, selections: &[Selection]) -> Result<(), Error> {
    // A topic that cannot be described has a row without a partition.
    let mut errors: BTreeMap<(String, Option<i32>), Option<Error>> = BTreeMap::new();
    let mut ids = BTreeSet::new();
    for selection in selections {
        match selection.indexes(admin).await {
            Ok(indexes) => {
                ids.extend(indexes.into_iter().map(|index| (selection.topic.clone(), index)))
            }
            Err(error) => _ = errors.insert((selection.topic.clone(), None), Some(error)),
        }
    }

    let (mut refused, group_code) = match progress::delete(admin, group, &ids).await {
        Err(ottla_admin::Error::Refused { code, .. }) => (BTreeMap::new(), code.code()),
        refused => (refused?, 0),
    };
    for id in ids {
        let error = refused.remove(&id).map(Error::from).or(check(group_code, None).err());
        errors.insert((id.0, Some(id.1)), error);
    }

    match check(group_code, None) {
        Err(error) => print_error(&error.to_string())?,
        Ok(()) if errors.iter().any(|(key, error)| key.1.is_some() && error.is_some()) => {
            print_error("Encountered some partition-level error, see the follow-up details.")?;
        }
        Ok(()) => {
            report(&format!(
                "Request succeeded for deleting offsets from group {}.",
                plain(group)
            ))?;
        }
    }
    let rows: Vec<_> = errors.iter().collect();
    let mut table = Table::new(&rows);
    table.growing("TOPIC", 15, |(key, _)| key.0.clone());
    table.column("PARTITION", 10, |(key, _)| table::or_dash(key.1));
    table.column("STATUS", 15, |(_, error)| match error {
        Some(error) => format!("Error: {}", error.with_class()),
        None => "Successful".to_owned(),
    });
    report(&format!("\n{}", table.text()))?;
    exit_after(errors.values().flatten())
}
