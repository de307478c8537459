//! `ottla group describe`.

use ottla_admin::groups::Kind;
use ottla_admin::groups::description::{Group, Member, describe};
use ottla_admin::words::joined;
use ottla_protocol::messages::streams_group_describe_response::TaskIds;
use serde::Serialize;

use crate::escape::visible;
use crate::failure::Failure;
use crate::refusal::{OrFail, Tally};
use crate::session::Session;
use crate::table::Printer;

#[derive(Serialize)]
struct Described<'a> {
    group: &'a str,
    state: &'a str,
    protocol: &'a str,
    assignor: &'a str,
    coordinator: i32,
    members: Vec<MemberRow<'a>>,
    r#type: Kind,
}

#[derive(Serialize)]
pub struct MemberRow<'a> {
    member: &'a str,
    instance: Option<&'a str>,
    client: &'a str,
    host: &'a str,
    /// `["orders:0,3", ...]`
    partitions: Vec<String>,
    #[serde(flatten)]
    tasks: Option<Tasks<'a>>,
}

/// Of a member of a streams group. A task has the name that Kafka Streams gives it: `0_3`.
#[derive(Serialize)]
struct Tasks<'a> {
    process: &'a str,
    active: Vec<String>,
    standby: Vec<String>,
}

pub async fn run(mut session: Session, names: &[String]) -> Result<(), Failure> {
    let mut tally = Tally::default();
    let mut gap = "";
    for name in names {
        let described = describe(&session.admin, name).await;
        if let Ok(group) = &described {
            print(&mut session.output, group, gap)?;
            gap = "\n";
        }
        tally.add(described.map(drop).or_fail(&format!("group '{name}' not described")));
    }
    tally.finish()
}

fn print(output: &mut Printer, group: &Group, gap: &str) -> Result<(), Failure> {
    let Group { name, state, protocol, assignor, coordinator, kind, .. } = group;
    let members = Vec::from_iter(group.members.iter().map(member_row));
    if output.json {
        return output.object(&Described {
            group: name,
            state,
            protocol,
            assignor,
            coordinator: *coordinator,
            members,
            r#type: *kind,
        });
    }

    output.text(&format!(
        "{gap}group {}  {state}  {} members  coordinator {coordinator}  type {}",
        visible(name),
        members.len(),
        kind.name()
    ))?;
    match kind {
        Kind::Streams => output.rows(&["member", "process", "host", "active", "standby"], &members),
        _ => output.rows(&["member", "client", "host", "partitions"], &members),
    }
}

pub fn member_row(member: &Member) -> MemberRow<'_> {
    let topics = member.assignment.iter();
    MemberRow {
        member: &member.id,
        instance: member.instance_id.as_deref(),
        client: &member.client_id,
        host: member.address(),
        partitions: topics.map(|(topic, indexes)| format!("{topic}:{}", joined(indexes))).collect(),
        tasks: member.process_id.as_deref().map(|process| Tasks {
            process,
            active: task_names(&member.tasks.active_tasks),
            standby: task_names(&member.tasks.standby_tasks),
        }),
    }
}

fn task_names(all: &[TaskIds]) -> Vec<String> {
    let mut names = Vec::new();
    for TaskIds { subtopology_id, partitions } in all {
        names.extend(partitions.iter().map(|index| format!("{subtopology_id}_{index}")));
    }
    names
}
