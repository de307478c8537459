//! `kafka-consumer-groups`: the flags, and listing and deleting groups and their offsets.

use std::collections::{BTreeMap, BTreeSet};

use clap::{ArgGroup, ArgMatches, Args};
use ottla::client::{CallError, check_error_code};
use ottla::protocol::error::ErrorCode;
use ottla::protocol::messages::delete_groups_request::DeleteGroupsRequest;
use ottla::protocol::messages::list_groups_request::ListGroupsRequest;
use ottla::protocol::messages::list_groups_response::ListedGroup;
use ottla::protocol::messages::offset_delete_request::{
    OffsetDeleteRequest, OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use ottla::protocol::wire::Text;
use ottla::types::NodeId;
use ottla::types::cold::ColdCollect;
use regex::Regex;

use self::describe::View;
use self::reset::Reset;
use self::table::Table;
use super::connection::{AdminFlags, Brokers};
use super::error::{Error, check, fail};
use super::{arguments, java, join, plain, print_line, report};
use crate::cli::escape::quoted;

mod describe;
mod fetch;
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
        if arguments.list {
            return arguments.list(client, &states, &types).await;
        }
        let groups = arguments.groups(client).await?;
        match plan {
            Some(plan) => plan.run(client, &groups).await,
            None if arguments.delete => delete(client, &groups).await,
            None if arguments.delete_offsets => {
                delete_offsets(client, &groups[0], &arguments.topic).await
            }
            None => describe::describe(client, &groups, arguments.view(), arguments.verbose).await,
        }
    });
    let Err(error @ (Error::Refused { .. } | Error::Other(_))) = &done else { return done };
    print_error(&format!("Executing consumer group command failed due to {}", error.with_class()))?;
    // Kafka's tool exits with 0 after any of these. Scripts rely on that for what does not exist.
    match error.is(ErrorCode::GroupIdNotFound) || error.is(ErrorCode::UnknownTopicOrPartition) {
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

/// The groups of all types, sorted by name.
pub async fn list_all(client: &mut Brokers) -> Result<Vec<ListedGroup>, Error> {
    let mut groups = BTreeMap::new();
    let nodes: Vec<NodeId> = client.brokers().keys().copied().collect();
    for node in nodes {
        let listed = client.retry(async |client| {
            let response = client.call(Some(node), &ListGroupsRequest::default()).await?;
            check_error_code(response.error_code).map(|()| response.groups)
        });
        groups.extend(listed.await?.into_iter().map(|group| (group.group_id.clone(), group)));
    }
    Ok(groups.into_values().collect())
}

/// Without share groups, and without the classic groups of Kafka Connect and the like.
async fn list_consumer_groups(client: &mut Brokers) -> Result<Vec<ListedGroup>, Error> {
    let mut groups = list_all(client).await?;
    groups.retain(|group| ["", "consumer"].contains(&group.protocol_type.as_str()));
    Ok(groups)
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
    async fn groups(&self, client: &mut Brokers) -> Result<Vec<String>, Error> {
        let mut names: BTreeSet<String> = self.group.iter().cloned().cold_collect();
        if self.all_groups {
            names.extend(
                list_consumer_groups(client).await?.iter().map(|it| it.group_id.to_string()),
            );
        }
        Ok(names.into_iter().collect())
    }

    async fn list(
        &self,
        client: &mut Brokers,
        states: &[&str],
        types: &[&str],
    ) -> Result<(), Error> {
        let groups = list_consumer_groups(client).await?;
        if self.state.is_none() && self.r#type.is_none() {
            return groups.iter().try_for_each(|group| print_line(&plain(&group.group_id)));
        }
        let named = |known: &[&'static str], name: &str| {
            known.iter().find(|it| it.eq_ignore_ascii_case(name)).copied().unwrap_or("Unknown")
        };
        let rows = groups.iter().map(|it| {
            (plain(&it.group_id), named(&TYPES, &it.group_type), named(&STATES, &it.group_state))
        });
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

async fn delete(client: &mut Brokers, groups: &[String]) -> Result<(), Error> {
    let (mut deleted, mut failed) = (Vec::new(), Vec::new());
    for group in groups {
        let request = DeleteGroupsRequest { groups_names: vec![Text::new(group)] };
        let done = client.retry(async |client| {
            let node = client.coordinator(group).await?;
            let response = client.call(Some(node), &request).await?;
            check_error_code(
                response.results.first().ok_or(CallError::IncompleteResponse)?.error_code,
            )
        });
        match done.await {
            Ok(()) => deleted.push(group),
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

/// Success after the errors that are about the state of a group, as in Kafka's tool.
fn exit_after<'a>(mut errors: impl Iterator<Item = &'a Error>) -> Result<(), Error> {
    let of_state = [
        ErrorCode::GroupIdNotFound,
        ErrorCode::NonEmptyGroup,
        ErrorCode::GroupSubscribedToTopic,
        ErrorCode::UnknownTopicOrPartition,
    ];
    match errors.all(|error| of_state.iter().any(|code| error.is(*code))) {
        true => Ok(()),
        false => Err(Error::Reported),
    }
}

async fn delete_offsets(
    client: &mut Brokers,
    group: &str,
    selections: &[Selection],
) -> Result<(), Error> {
    // A topic that cannot be described has a row without a partition.
    let mut errors: BTreeMap<(String, Option<i32>), Option<Error>> = BTreeMap::new();
    let mut request = OffsetDeleteRequest { group_id: Text::new(group), topics: Vec::new() };
    for Selection { topic, partitions } in selections {
        let partitions = match partitions {
            Some(partitions) => partitions.clone(),
            None => match client.retry(async |client| client.topic(topic).await).await {
                Ok(found) => (0..found.leaders.len() as u32).collect(),
                Err(error) => {
                    errors.insert((topic.clone(), None), Some(error.into()));
                    continue;
                }
            },
        };
        let partitions = partitions.into_iter().map(|index| index as i32);
        let partitions =
            partitions.map(|partition_index| OffsetDeleteRequestPartition { partition_index });
        let (name, partitions) = (Text::new(topic), partitions.collect());
        request.topics.push(OffsetDeleteRequestTopic { name, partitions });
    }
    let sent = client.retry(async |client| {
        let node = client.coordinator(group).await?;
        let response = client.call(Some(node), &request).await?;
        check_error_code(response.error_code).map(|()| response.topics)
    });
    let (answered, group_code) = match sent.await {
        Ok(topics) => (topics, 0),
        Err(CallError::ErrorResponse { code }) => (Vec::new(), code.code()),
        Err(error) => return Err(error.into()),
    };
    for topic in &request.topics {
        let answers =
            answered.iter().filter(|it| it.name == topic.name).flat_map(|it| &it.partitions);
        let codes: BTreeMap<_, _> =
            answers.map(|it| (it.partition_index, it.error_code)).cold_collect();
        for index in topic.partitions.iter().map(|partition| partition.partition_index) {
            let code = codes.get(&index).copied().unwrap_or(group_code);
            errors.insert((topic.name.to_string(), Some(index)), check(code, None).err());
        }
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
