//! `ottla group`: what `kafka-consumer-groups` does, for groups of every type.

use std::time::Duration;

use super::escape::visible;
use super::partitions::{Selection, selection};
use super::session::Caution;
use clap::{Args, Subcommand};
use ottla::client::group::Committer;
use ottla::client::offsets::{Isolation, PartitionOffsets, Partitions, Position};
use ottla::client::{CallError, Client, Topic, check_error_code};
use ottla::config::unit::duration;
use ottla::env::tokio::TokioEnv;
use ottla::protocol::error::ErrorCode;
use ottla::protocol::messages::delete_groups_request::DeleteGroupsRequest;
use ottla::protocol::messages::list_groups_request::ListGroupsRequest;
use ottla::protocol::messages::metadata_request::MetadataRequest;
use ottla::protocol::wire::Text;
use ottla::types::cold::{ColdCollect, ColdSort};
use ottla::types::{NodeId, Offset};
use serde::Serialize;

use self::description::describe_group;
use super::failure::Failure;
use super::position::{self, position};
use super::refusal::{NOT_FOUND, Tally, failed, has_partitions, refused};
use super::session::{Flags, Session};

pub mod description;
pub mod lag;
mod remove_member;

const EXAMPLES: &str = "\
Examples:
  ottla group list
  ottla group describe billing
  ottla group lag billing --watch                       its lag, every second
  ottla group seek billing --to @-1h --dry-run          preview a reset of its offsets
  ottla group delete billing";

const LAG_EXAMPLES: &str = "\
Examples:
  ottla group lag                       all groups
  ottla group lag billing --watch 5s

Lag is the high watermark minus the committed offset. In a partition without a committed offset, it is the
high watermark minus the log start offset. For a share group, COMMITTED is its start offset, and lag counts
the records that are not done.";

const SEEK_EXAMPLES: &str = "\
Examples:
  ottla group seek billing --to @-1h --dry-run          show the new offsets, and change nothing
  ottla group seek billing --topic orders:0,3 --to start";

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
    /// List the groups with their state, coordinator and type
    #[command(after_help = "Examples:\n  ottla group list\n  ottla group list --json")]
    List,
    /// Show the members of groups and their assigned partitions
    #[command(after_help = "Examples:\n  ottla group describe billing shipping")]
    Describe {
        /// The groups to describe
        #[arg(required = true, value_name = "GROUP")]
        names: Vec<String>,
    },
    /// Show the committed offsets and the consumer lag in each partition
    #[command(after_help = LAG_EXAMPLES)]
    Lag {
        /// The groups to show [default: all]
        #[arg(value_name = "GROUP")]
        names: Vec<String>,
        /// Refresh until Ctrl-C: every second, or at this interval
        #[arg(short, long, value_name = "INTERVAL", value_parser = duration)]
        #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "1s")]
        watch: Option<Duration>,
    },
    /// Reset the offsets of a group that has no active members
    #[command(visible_alias = "reset-offsets")]
    Seek(Seek),
    /// Delete groups and their committed offsets
    #[command(after_help = "Examples:\n  ottla group delete billing --yes")]
    Delete {
        /// The groups to delete; they must have no active members
        #[arg(required = true, value_name = "GROUP")]
        names: Vec<String>,
        #[command(flatten)]
        caution: Caution,
    },
    /// Remove a member that is gone, so that its partitions move before its session ends
    #[command(after_help = "Examples:\n  ottla group remove-member billing worker-3")]
    RemoveMember(remove_member::Arguments),
}

#[derive(Args, Clone, Debug)]
#[command(after_help = [SEEK_EXAMPLES, position::HELP].join("\n\n"))]
struct Seek {
    /// The group whose offsets are reset
    #[arg(value_name = "GROUP")]
    name: String,
    /// The new position; see below
    #[arg(long, value_name = "POSITION", value_parser = position, allow_hyphen_values = true)]
    to: Position,
    /// Only this topic, or some of its partitions; may be repeated [default: all with a committed offset]
    #[arg(short, long = "topic", value_name = "TOPIC[:N,...]")]
    topics: Vec<String>,
    /// Create the group as a share group, if it does not exist
    #[arg(long)]
    share: bool,
    /// Show the new offsets without committing them
    #[arg(long)]
    dry_run: bool,
}

impl Arguments {
    pub fn only_shows(&self) -> bool {
        matches!(
            self.command,
            Command::List | Command::Describe { .. } | Command::Lag { watch: None, .. }
        )
    }
}

pub async fn run(session: Session, arguments: Arguments) -> Result<(), Failure> {
    match arguments.command {
        Command::List => list(session).await,
        Command::Describe { names } => describe(session, &names).await,
        Command::Lag { names, watch } => lag::run(session, &names, watch).await,
        Command::Seek(seek) => seek.run(session).await,
        Command::Delete { names, caution } => delete(session, &names, caution).await,
        Command::RemoveMember(arguments) => arguments.run(session).await,
    }
}

#[derive(Serialize)]
struct ListedGroup {
    group: String,
    state: String,
    protocol: String,
    coordinator: i32,
    /// The rebalance protocol: classic, consumer (KIP-848), share or streams.
    r#type: String,
}

async fn list(mut session: Session) -> Result<(), Failure> {
    let (groups, tally) = list_groups(&mut session.client).await?;
    session.output.rows(&["group", "state", "protocol", "coordinator", "type"], &groups)?;
    tally.finish()
}

/// Each broker knows the groups that it coordinates. If one fails, all are asked again, because its groups
/// may have moved to them. The tally has the brokers that failed to the end.
async fn list_groups(client: &mut Client<TokioEnv>) -> Result<(Vec<ListedGroup>, Tally), Failure> {
    let mut last = None;
    let listed = client.retry(async |client| {
        client.describe_topics(Some(&[])).await?;
        // The client also remembers brokers that have left.
        let request = MetadataRequest { topics: Some(Vec::new()), ..MetadataRequest::default() };
        let brokers = client.call(None, &request).await?.brokers;
        let (mut groups, mut tally, mut may_pass) = (Vec::new(), Tally::default(), false);
        for node in brokers.iter().map(|broker| broker.node_id) {
            let listed = groups_of(client, node).await.map(|listed| groups.extend(listed));
            may_pass |= listed.as_ref().is_err_and(CallError::is_transient);
            tally.add(listed.map_err(failed(&format!("groups of broker {node} cannot be listed"))));
        }
        groups.cold_sort_by(|a: &ListedGroup, b| a.group.cmp(&b.group));
        last = Some((groups, tally));
        let code = ErrorCode::CoordinatorNotAvailable;
        if may_pass { Err(CallError::ErrorResponse { code }) } else { Ok(()) }
    });
    let listed = listed.await;
    last.ok_or_else(|| {
        failed("groups cannot be listed")(listed.expect_err("a success leaves a result"))
    })
}

pub async fn list_share_groups(
    client: &mut Client<TokioEnv>,
) -> Result<(Vec<String>, Tally), Failure> {
    let (mut groups, tally) = list_groups(client).await?;
    groups.retain(|group| group.r#type == description::SHARE);
    Ok((groups.into_iter().map(|group| group.group).collect(), tally))
}

async fn groups_of(
    client: &mut Client<TokioEnv>,
    node: i32,
) -> Result<Vec<ListedGroup>, CallError> {
    let response = client.call(Some(NodeId(node)), &ListGroupsRequest::default()).await?;
    check_error_code(response.error_code)?;
    let groups = response.groups.into_iter().map(|group| ListedGroup {
        group: group.group_id.as_str().to_owned(),
        state: group.group_state.as_str().to_owned(),
        protocol: group.protocol_type.as_str().to_owned(),
        coordinator: node,
        // Brokers that do not say the type have classic groups only.
        r#type: match group.group_type.as_str() {
            "" => description::CLASSIC.to_owned(),
            named => named.to_ascii_lowercase(),
        },
    });
    Ok(groups.collect())
}

async fn describe(mut session: Session, names: &[String]) -> Result<(), Failure> {
    let (mut tally, mut gap) = (Tally::default(), "");
    for name in names {
        let what = format!("group '{name}' not described");
        let group = match describe_group(&mut session.client, name).await {
            Ok(group) => group,
            Err(error) => {
                tally.add(Err(failed(&what)(error)));
                continue;
            }
        };
        tally.add(Ok(()));
        let output = &mut session.output;
        if output.json {
            output.object(&group)?;
            continue;
        }
        let (state, count, coordinator) = (&group.state, group.members.len(), group.coordinator);
        output.text(&format!(
            "{gap}group {}  {state}  {count} members  coordinator {coordinator}  type {}",
            visible(name),
            group.r#type
        ))?;
        let columns: &[&str] = match group.r#type {
            description::STREAMS => &["member", "process", "host", "active", "standby"],
            _ => &["member", "client", "host", "partitions"],
        };
        output.rows(columns, &group.members)?;
        gap = "\n";
    }
    tally.finish()
}

#[derive(Serialize)]
struct Move {
    topic: String,
    partition: u32,
    from: Option<i64>,
    to: i64,
}

impl Seek {
    async fn run(self, mut session: Session) -> Result<(), Failure> {
        let what = format!("offsets of group '{}' not reset", self.name);
        let (is_share, committed) =
            self.current(&mut session.client).await.map_err(failed(&what))?;
        let mut wanted: Vec<(String, Option<Vec<u32>>)> = Vec::new();
        for text in &self.topics {
            let Selection { topic, partitions } = selection(text).map_err(Failure::Usage)?;
            wanted.push((topic, partitions));
        }
        if wanted.is_empty() {
            let all = committed.iter();
            wanted.extend(all.map(|(topic, offsets)| {
                (topic.name.clone(), Some(offsets.keys().copied().collect()))
            }));
        }
        if wanted.is_empty() {
            let line = format!("{what}: it has no committed offsets. Name a topic with --topic");
            return Err(Failure::Request { code: NOT_FOUND, line });
        }
        let (mut new_offsets, mut rows) = (Vec::new(), Vec::new());
        for (name, partitions) in wanted {
            let (topic, offsets) = self.find(&mut session, &name, partitions.as_deref()).await?;
            let before = committed.iter().find(|(known, _)| known.id == topic.id);
            rows.extend(offsets.iter().map(|(&partition, to)| {
                Move {
                    topic: name.clone(),
                    partition,
                    from: before
                        .and_then(|(_, before)| before.get(&partition))
                        .map(|from| from.0)
                        .filter(|from| *from >= 0),
                    to: to.0,
                }
            }));
            new_offsets.push((topic, offsets));
        }
        if !self.dry_run {
            let administrator = Committer::administrator();
            let moved = session.client.retry(async |client| match is_share {
                true => client.reset_share_offsets(&self.name, &new_offsets).await,
                false => client.commit_offsets(&self.name, &administrator, &new_offsets).await,
            });
            moved.await.map_err(failed(&what))?;
        }
        session.output.rows(&["topic", "partition", "from", "to"], &rows)
    }

    /// Whether it is a share group, and its offsets. A start offset that is not chosen yet is -1.
    async fn current(
        &self,
        client: &mut Client<TokioEnv>,
    ) -> Result<(bool, Vec<(Topic, PartitionOffsets)>), CallError> {
        let mut all =
            client.retry(async |client| client.committed_offsets(&self.name, None).await).await?;
        let is_share = all.is_empty()
            && match describe_group(client, &self.name).await {
                Err(CallError::ErrorResponse { code: ErrorCode::GroupIdNotFound }) => self.share,
                group => group?.r#type == description::SHARE,
            };
        if is_share {
            let offsets = Vec::from_iter(
                client.retry(async |client| client.share_offsets(&self.name).await).await?,
            );
            for same in offsets.chunk_by(|((a, _), _), ((b, _), _)| a == b) {
                let ((name, _), _) = &same[0];
                let starts = same
                    .iter()
                    .map(|((_, i), it)| (*i as u32, Offset(it.start_offset.unwrap_or(-1))))
                    .cold_collect();
                all.push((client.retry(async |client| client.topic(name).await).await?, starts));
            }
        }
        Ok((is_share, all))
    }

    async fn find(
        &self,
        session: &mut Session,
        name: &str,
        partitions: Partitions<'_>,
    ) -> Result<(Topic, PartitionOffsets), Failure> {
        let what = format!("offsets of group '{}' not reset", self.name);
        let topic = session.client.retry(async |client| client.topic(name).await).await;
        let topic = topic.map_err(failed(&format!("{what}: topic '{name}'")))?;
        has_partitions(&what, &topic, partitions)?;
        let found = session.client.retry(async |client| {
            let topic = client.topic(name).await?;
            let offsets = client
                .resolve_with(&topic, partitions, self.to, Isolation::ReadUncommitted)
                .await?;
            Ok((topic, offsets))
        });
        found.await.map_err(failed(&what))
    }
}

async fn delete(mut session: Session, names: &[String], caution: Caution) -> Result<(), Failure> {
    let question = format!("Delete {} and all committed offsets?", names.join(", "));
    if !caution.proceeds(&session, &question)? {
        return describe(session, names).await;
    }
    let mut tally = Tally::default();
    for name in names {
        tally.add(delete_group(&mut session.client, name).await);
    }
    tally.finish()
}

async fn delete_group(client: &mut Client<TokioEnv>, name: &str) -> Result<(), Failure> {
    let what = format!("group '{name}' not deleted");
    // This also waits for a coordinator that responds, so that the deletion is rarely left in doubt.
    let existed = match describe_group(client, name).await {
        Ok(_) => true,
        Err(CallError::ErrorResponse { code: ErrorCode::GroupIdNotFound }) => false,
        Err(error) => return Err(failed(&what)(error)),
    };
    let request = DeleteGroupsRequest { groups_names: vec![Text::new(name)] };
    let mut why = None;
    let deleted = client.retry(async |client| {
        let node = client.coordinator(name).await?;
        let response = client.call(Some(node), &request).await?;
        let result = response.results.into_iter().next().ok_or(CallError::IncompleteResponse)?;
        why = result.error_message;
        check_error_code(result.error_code)
    });
    match deleted.await {
        // An earlier attempt has deleted it.
        Err(CallError::ErrorResponse { code: ErrorCode::GroupIdNotFound }) if existed => Ok(()),
        Err(CallError::ErrorResponse { code }) => Err(refused(&what, code, why.as_ref())),
        other => other.map_err(failed(&what)),
    }
}
