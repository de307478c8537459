//! `kafka-consumer-groups --describe`: the offsets, the members or the state of groups.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use ottla::client::group::Assignment;
use ottla::types::cold::{ColdCollect, ColdSort};

use super::fetch::{self, Commit, Group, Key, Member};
use super::table::{Table, or_dash};
use crate::cli::kafka::connection::Brokers;
use crate::cli::kafka::error::Error;
use crate::cli::kafka::{join, plain, print_line};
use crate::cli::output;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum View {
    Offsets,
    Members,
    State,
}

pub async fn describe(
    client: &mut Brokers,
    names: &[String],
    view: View,
    is_verbose: bool,
) -> Result<(), Error> {
    let mut groups = Vec::new();
    for name in names {
        groups.push(fetch::group(client, name).await?);
    }
    let topics = match view {
        View::Offsets => fetch::topic_names(client).await?,
        View::Members | View::State => BTreeMap::new(),
    };
    for group in &groups {
        let name = plain(&group.name);
        match group.state.as_str() {
            "Stable" => {}
            "Empty" => {
                output::print_line(&format!("\nConsumer group '{name}' has no active members."))
            }
            _ => output::print_line(&format!("\nWarning: Consumer group '{name}' is rebalancing.")),
        }
        // The two streams often go to one terminal or file.
        output::finish();
        let table = match view {
            View::Offsets => {
                let commits = fetch::commits(client, &group.name, &topics).await?;
                offsets(client, group, &commits, is_verbose).await?
            }
            View::Members => Some(members(group, is_verbose)),
            View::State => Some(state(client, group, is_verbose)),
        };
        table.map_or(Ok(()), |table| print_line(&format!("\n{table}")))?;
    }
    Ok(())
}

/// `None` if the group has neither offsets nor assignments.
async fn offsets(
    client: &mut Brokers,
    group: &Group,
    commits: &BTreeMap<Key, Commit>,
    is_verbose: bool,
) -> Result<Option<String>, Error> {
    let mut members: Vec<&Member> = group.members.iter().collect();
    members.cold_sort_by_key(|member| Reverse(member.partitions().count()));
    let assigned =
        members.into_iter().flat_map(|it| it.partitions().map(move |key| (key, Some(it))));
    let mut rows: Vec<(Key, Option<&Member>)> = assigned.collect();
    let owned: BTreeSet<Key> = rows.iter().map(|(key, _)| key.clone()).cold_collect();
    rows.extend(commits.keys().filter(|key| !owned.contains(key)).map(|key| (key.clone(), None)));
    if rows.is_empty() {
        return Ok(None);
    }
    let topics: BTreeSet<String> = rows.iter().map(|(key, _)| key.0.clone()).cold_collect();
    let (_, ranges) = client.describe_with_ranges(Some(&Vec::from_iter(topics))).await?;
    if let Some(error) = &ranges.error {
        output::warn(&format!("some log end offsets are unknown: {error}"));
    }
    let offset = |key: &Key| commits.get(key).map(|commit| commit.offset);
    let end = |key: &Key| ranges.known.get(key).map(|range| range.end.0);
    let mut table = Table::new(&rows);
    table.growing("GROUP", 15, |_| group.name.clone());
    table.growing("TOPIC", 15, |(key, _)| key.0.clone());
    table.column("PARTITION", 10, |(key, _)| key.1.to_string());
    if is_verbose {
        let epoch = |key: &Key| commits.get(key)?.leader_epoch;
        table.column("LEADER-EPOCH", 15, |(key, _)| or_dash(epoch(key)));
    }
    table.column("CURRENT-OFFSET", 15, |(key, _)| or_dash(offset(key)));
    table.column("LOG-END-OFFSET", 15, |(key, _)| or_dash(end(key)));
    let lag = |key: &Key| Some(end(key)? - offset(key)?);
    table.column("LAG", 15, |(key, _)| or_dash(lag(key)));
    table.growing("CONSUMER-ID", 15, |(_, member)| or_dash(member.map(|it| &it.id)));
    table.growing("HOST", 15, |(_, member)| or_dash(member.map(|it| &it.host)));
    table.column("CLIENT-ID", 0, |(_, member)| or_dash(member.map(|it| &it.client_id)));
    Ok(Some(table.text()))
}

fn members(group: &Group, is_verbose: bool) -> String {
    let members = &group.members;
    let mut table = Table::new(members);
    table.growing("GROUP", 15, |_| group.name.clone());
    table.growing("CONSUMER-ID", 15, |member| member.id.to_string());
    if members.iter().any(|member| !member.instance_id.is_empty()) {
        table.growing("GROUP-INSTANCE-ID", 17, |member| member.instance_id.to_string());
    }
    table.growing("HOST", 15, |member| member.host.to_string());
    table.growing("CLIENT-ID", 15, |member| member.client_id.to_string());
    table.column("#PARTITIONS", 15, |member| member.partitions().count().to_string());
    if !is_verbose {
        table.column("", 0, |_| String::new());
        return table.text();
    }
    table.column("CURRENT-EPOCH", 15, |member| or_dash(member.epoch));
    table.growing("CURRENT-ASSIGNMENT", 20, |member| assignment(&member.assignment));
    table.column("TARGET-EPOCH", 15, |_| or_dash(group.target_epoch));
    table.growing("TARGET-ASSIGNMENT", 20, |member| assignment(&member.target));
    let has = |wanted| members.iter().any(|member| member.is_upgraded == Some(wanted));
    if has(true) && has(false) {
        table.column("UPGRADED", 0, |member| or_dash(member.is_upgraded));
    }
    table.text()
}

/// `orders:0,1;payments:3`
fn assignment(assignment: &Assignment) -> String {
    let topics =
        assignment.iter().map(|(topic, indexes)| format!("{topic}:{}", join(indexes, ",")));
    or_dash(Some(join(topics.cold_collect::<BTreeSet<_>>(), ";")))
}

fn state(client: &Brokers, group: &Group, is_verbose: bool) -> String {
    let address =
        client.brokers().get(&group.coordinator).map(|(host, port)| format!("{host}:{port}"));
    let coordinator = format!("{}  ({})", or_dash(address), group.coordinator.0);
    let mut table = Table::new(std::slice::from_ref(group));
    table.growing("GROUP", 15, |group| group.name.clone());
    table.growing("COORDINATOR (ID)", 25, |_| coordinator.clone());
    table.column("ASSIGNMENT-STRATEGY", 20, |group| or_dash(Some(&group.assignor)));
    table.column("STATE", 20, |group| group.state.to_string());
    if is_verbose {
        table.column("GROUP-EPOCH", 15, |group| or_dash(group.epoch));
        table.column("TARGET-ASSIGNMENT-EPOCH", 25, |group| or_dash(group.target_epoch));
    }
    table.column("#MEMBERS", 0, |group| group.members.len().to_string());
    table.text()
}
