//! `kafka-consumer-groups --describe`: the offsets, the members or the state of groups.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::collections::BTreeSet;

use ottla_admin::groups::description::{self, Assignment, Group};
use ottla_admin::groups::lag::{self, GroupLag, Rule};
use ottla_admin::{Admin, cluster};
use ottla_base::types::cold::{ColdCollect, ColdSort};
use ottla_protocol::error::ErrorCode;

use super::table::{Table, or_dash};
use super::{check_consumers, not_found};
use crate::kafka::error::Error;
use crate::kafka::{join, plain, print_line};
use crate::output;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum View {
    Offsets,
    Members,
    State,
}

pub async fn describe(
    admin: &Admin,
    names: &[String],
    view: View,
    is_verbose: bool,
) -> Result<(), Error> {
    let mut groups = Vec::new();
    for name in names {
        let group = match description::describe(admin, name).await {
            Err(error) if error.is(ErrorCode::GroupIdNotFound) => return Err(not_found(name)),
            described => described?,
        };
        check_consumers(&group)?;
        groups.push(group);
    }

    let mut without_end = None;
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
                let measured = lag::of_group(admin, &group.name).await?;
                if let Some((topic, row)) = measured.partitions().find(|(_, row)| row.end.is_none())
                {
                    without_end = Some(format!("{topic}-{}", row.index));
                }
                offsets(&measured, is_verbose)
            }
            View::Members => Some(members(group, is_verbose)),
            View::State => Some(state(admin, group, is_verbose).await?),
        };
        table.map_or(Ok(()), |table| print_line(&format!("\n{table}")))?;
    }

    // A script that sums the column LAG takes a dash for 0.
    let Some(partition) = without_end else { return Ok(()) };
    output::warn(&format!("some log end offsets are unknown: no leader of {partition} answers"));
    Err(Error::Reported)
}

/// `None` if the group has neither offsets nor assignments.
fn offsets(measured: &GroupLag, is_verbose: bool) -> Option<String> {
    // First the partitions of each member, those of the busiest at the top.
    let mut members = Vec::from_iter(&measured.group.members);
    members.cold_sort_by_key(|member| Reverse(member.partitions().count()));
    let all: BTreeMap<_, _> = measured
        .partitions()
        .map(|(topic, row)| ((topic.to_owned(), row.index), row))
        .cold_collect();
    let assigned = members.into_iter().flat_map(|member| member.partitions());
    let mut rows = Vec::from_iter(assigned.filter_map(|id| all.get_key_value(&id)));
    rows.extend(all.iter().filter(|(_, row)| measured.owner(row).is_none()));

    let mut table = Table::new(&rows);
    table.growing("GROUP", 15, |_| measured.group.name.clone());
    table.growing("TOPIC", 15, |(id, _)| id.0.clone());
    table.column("PARTITION", 10, |(id, _)| id.1.to_string());
    if is_verbose {
        table.column("LEADER-EPOCH", 15, |(_, row)| or_dash(row.progress.leader_epoch));
    }
    table.column("CURRENT-OFFSET", 15, |(_, row)| or_dash(row.progress.offset));
    table.column("LOG-END-OFFSET", 15, |(_, row)| or_dash(row.end));
    table.column("LAG", 15, |(_, row)| {
        or_dash(Rule::Kafka.lag(row.progress.offset, row.start, row.end))
    });
    table
        .growing("CONSUMER-ID", 15, |(_, row)| or_dash(measured.owner(row).map(|owner| &owner.id)));
    table.growing("HOST", 15, |(_, row)| or_dash(measured.owner(row).map(|owner| &owner.host)));
    table.column("CLIENT-ID", 0, |(_, row)| {
        or_dash(measured.owner(row).map(|owner| &owner.client_id))
    });
    (!rows.is_empty()).then(|| table.text())
}

fn members(group: &Group, is_verbose: bool) -> String {
    let members = &group.members;
    let mut table = Table::new(members);
    table.growing("GROUP", 15, |_| group.name.clone());
    table.growing("CONSUMER-ID", 15, |member| member.id.to_string());
    if members.iter().any(|member| member.instance_id.is_some()) {
        table.growing("GROUP-INSTANCE-ID", 17, |member| {
            member.instance_id.as_deref().unwrap_or_default().to_owned()
        });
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

async fn state(admin: &Admin, group: &Group, is_verbose: bool) -> Result<String, Error> {
    let brokers = cluster::metadata(admin, Some(&[])).await?.brokers;
    let broker = brokers.iter().find(|broker| broker.node_id == group.coordinator);
    let address = broker.map(|broker| format!("{}:{}", broker.host, broker.port));
    let coordinator = format!("{}  ({})", or_dash(address), group.coordinator);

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
    Ok(table.text())
}
