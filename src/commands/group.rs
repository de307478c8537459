//! `ottla group`: what `kafka-consumer-groups` does, for groups of every type.

use std::time::Duration;

use clap::{Args, Subcommand};
use ottla_admin::Admin;
use ottla_admin::cluster::Partition;
use ottla_admin::groups::reset::{self, NewOffset};
use ottla_admin::groups::{self, Kind, Listed};
use ottla_admin::offsets::Target;
use ottla_admin::words::examples;
use ottla_base::types::Offset;
use ottla_base::types::cold::ColdCollect;
use ottla_client::Client;
use ottla_client::offsets::{Isolation, PartitionOffsets, Position};
use ottla_config::values::unit::duration;
use ottla_os::TokioEnv;

use super::failure::Failure;
use super::output;
use super::partitions::{self, Selection, selection};
use super::position::{self, target};
use super::refusal::{NO_ANSWER, NOT_FOUND, OrFail, Tally, failed};
use super::session::{Caution, Flags, Session};

mod delete_offsets;
mod description;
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
  ottla group lag billing --time        also how old its first unread records are

Lag is the high watermark minus the committed offset. In a partition without a committed offset, it is the
high watermark minus the log start offset. For a share group, COMMITTED is its start offset, and lag counts
the records that are not done.";

const SEEK_EXAMPLES: &str = "\
Examples:
  ottla group seek billing --to @-1h --dry-run          show the new offsets, and change nothing
  ottla group seek billing --topic orders:0,3 --to start
  ottla group seek billing --topic orders:1 --to +1     skip one record";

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
        /// Also show the age of the first unread record; this reads one record of each partition with lag
        #[arg(long)]
        time: bool,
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
    /// Delete the offsets of a group in topics that it no longer reads
    #[command(after_help = "Examples:\n  ottla group delete-offsets billing --topic orders --yes")]
    DeleteOffsets(delete_offsets::Arguments),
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
    #[arg(long, value_name = "POSITION", value_parser = target, allow_hyphen_values = true)]
    to: Target,
    /// Only this topic, or some of its partitions; may be repeated [default: all with a committed offset]
    #[arg(short, long = "topic", value_name = "TOPIC[:N,...]", value_parser = selection)]
    topics: Vec<Selection>,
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
        Command::Describe { names } => description::run(session, &names).await,
        Command::Lag { names, watch, time } => {
            lag::run(session, &names, lag::View { watch, has_times: time }).await
        }
        Command::Seek(seek) => seek.run(session).await,
        Command::Delete { names, caution } => delete(session, &names, caution).await,
        Command::DeleteOffsets(arguments) => arguments.run(session).await,
        Command::RemoveMember(arguments) => arguments.run(session).await,
    }
}

async fn list(mut session: Session) -> Result<(), Failure> {
    let mut tally = Tally::default();
    let groups = list_groups(&session.admin, &mut tally).await?;
    session.output.rows(&["group", "state", "protocol", "coordinator", "type"], &groups)?;
    tally.finish()
}

/// `tally` gets an entry for each broker, and a failure if a coordinator has none.
pub async fn list_groups(admin: &Admin, tally: &mut Tally) -> Result<Vec<Listed>, Failure> {
    let listing = groups::list(admin).await.or_fail("groups cannot be listed")?;
    for (node, listed) in listing.brokers {
        tally.add(listed.or_fail(&format!("groups of broker {node} cannot be listed")));
    }
    if let Some(line) = listing.offline {
        tally.add(Err(Failure::Request { code: NO_ANSWER, line }));
    }
    Ok(listing.items)
}

impl Seek {
    async fn run(self, mut session: Session) -> Result<(), Failure> {
        let what = format!("offsets of group '{}' not reset", self.name);
        let admin = &session.admin;
        let kind = if self.share { Kind::Share } else { Kind::Classic };
        let group = reset::group_or_new(admin, &self.name, kind).await.or_fail(&what)?;

        let mut ids = None;
        if !self.topics.is_empty() {
            let selected = partitions::selected(admin, &self.topics, &what).await?;
            ids = Some(selected.iter().map(Partition::id).cold_collect());
        }

        let to = match self.to {
            Target::Position(position) => position,
            Target::Skip(_) => Position::Start,
        };
        let mut plan = reset::plan(admin, &group, ids, to).await.or_fail(&what)?;
        if let Target::Skip(_) = self.to {
            for rows in plan.chunk_by_mut(|one, other| one.topic == other.topic) {
                self.skip(&mut session.client, rows, &what).await?;
            }
        }
        if plan.is_empty() {
            let line = format!("{what}: it has no committed offsets. Name a topic with --topic");
            return Err(Failure::Request { code: NOT_FOUND, line });
        }
        position::check_is_no_time(self.to, plan.iter().map(|row| row.end))?;
        self.warn_if_out_of_range(&plan);

        // A skip has nothing to count from in a partition without an offset.
        if self.topics.is_empty() && matches!(self.to, Target::Position(_)) {
            let omissions = reset::omissions(admin, &self.name, &reset::partitions_of(&plan)).await;
            if let Some(line) = omissions.or_fail(&what)? {
                output::warn(&format!("{line} with --topic"));
            }
        }

        if !self.dry_run {
            reset::execute(admin, &group, &plan).await.or_fail(&what)?;
        }
        session.output.rows(&["topic", "partition", "from", "to"], &plan)
    }

    /// Moves the `rows` of one topic from the starts of their logs to where the skip ends. Aborted
    /// records count, because the group may read them, and must not lose a good record instead.
    async fn skip(
        &self,
        client: &mut Client<TokioEnv>,
        rows: &mut [NewOffset],
        what: &str,
    ) -> Result<(), Failure> {
        let mut origins = PartitionOffsets::new();
        for NewOffset { topic, partition, from, to: start, .. } in &*rows {
            let committed = from.ok_or_else(|| Failure::Request {
                code: NOT_FOUND,
                line: format!(
                    "{what}: it has no committed offset in {topic}-{partition} to skip from. Name \
                     other partitions, or an offset"
                ),
            })?;
            // Records that retention has deleted are not among those to skip.
            origins.insert(partition.unsigned_abs(), Offset(committed.max(*start)));
        }

        let name = &rows[0].topic;
        let indexes = Vec::from_iter(origins.keys().copied());
        let skipped = client.retry(async |client| {
            let partitions = (&client.topic(name).await?, Some(&indexes[..]));
            position::resolve(
                client,
                partitions,
                self.to,
                Some(&origins),
                Isolation::ReadUncommitted,
            )
            .await
        });
        let skipped = skipped.await.map_err(failed(what))?;

        for row in rows {
            row.to = skipped[&row.partition.unsigned_abs()].0;
        }
        Ok(())
    }

    fn warn_if_out_of_range(&self, plan: &[NewOffset]) {
        let Target::Position(Position::At(wanted)) = self.to else { return };
        let moved = plan.iter().filter(|row| row.to != wanted.0);

        let names = examples(moved.map(|row| format!("{}-{}", row.topic, row.partition)));
        if !names.is_empty() {
            output::warn(&format!(
                "offset {wanted} is out of range in {names}: the nearest end of the log is used"
            ));
        }
    }
}

async fn delete(session: Session, names: &[String], caution: Caution) -> Result<(), Failure> {
    let question = format!("Delete {} and all committed offsets?", names.join(", "));
    if !caution.proceeds(&session, &question)? {
        return description::run(session, names).await;
    }

    let mut tally = Tally::default();
    for name in names {
        let deleted = groups::delete(&session.admin, name).await;
        tally.add(deleted.or_fail(&format!("group '{name}' not deleted")));
    }
    tally.finish()
}
