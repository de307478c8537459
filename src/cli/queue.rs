//! `ottla queue`: share groups as work queues.

use clap::{Args, Subcommand};
use ottla::client::Client;
use ottla::client::group::share_offsets::ShareOffsets;
use ottla::env::tokio::TokioEnv;

use super::failure::Failure;
use super::group::description::{SHARE, describe_group};
use super::refusal::{NOT_FOUND, failed};
use super::session::{Flags, Session};

mod redrive;
mod status;

const EXAMPLES: &str = "\
Examples:
  ottla queue                           all queues
  ottla queue describe workers          each partition of one
  ottla queue redrive workers           send its dead letters back";

const COLUMNS: &str = "\
Columns:
  WAITING   records that no member has at the moment
  LOCKED    records that members hold
  DELAYED   records that wait for their retry (share.retry.backoff.ms)
  DEAD      dead letters that have not been sent back, and those that are still to be written
  OLDEST    the age of the first record that is not finished, by its timestamp";

#[derive(Args, Clone, Debug)]
#[command(after_help = EXAMPLES)]
pub struct Arguments {
    #[command(flatten)]
    pub flags: Flags,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Clone, Debug, Subcommand)]
enum Command {
    /// Show the records of each share group; the same as `ottla queue` without a command
    #[command(after_help = ["Examples:\n  ottla queue list --json", COLUMNS].join("\n\n"))]
    List,
    /// Show the records of share groups in each partition
    #[command(after_help = ["Examples:\n  ottla queue describe workers", COLUMNS].join("\n\n"))]
    Describe {
        /// The share groups to describe
        #[arg(required = true, value_name = "GROUP")]
        names: Vec<String>,
    },
    /// Send dead letters back to their topics, once each
    Redrive(redrive::Arguments),
}

/// A share group, as its coordinator knows it.
struct Queue {
    members: usize,
    offsets: ShareOffsets,
}

impl Arguments {
    pub fn only_shows(&self) -> bool {
        !matches!(self.command, Some(Command::Redrive(_)))
    }
}

pub async fn run(session: Session, arguments: Arguments) -> Result<(), Failure> {
    match arguments.command.unwrap_or(Command::List) {
        Command::List => status::list(session).await,
        Command::Describe { names } => status::describe(session, &names).await,
        Command::Redrive(arguments) => redrive::run(session, &arguments).await,
    }
}

impl Queue {
    /// `what` says what is not done if it fails.
    async fn find(client: &mut Client<TokioEnv>, name: &str, what: &str) -> Result<Queue, Failure> {
        let group = describe_group(client, name).await.map_err(failed(what))?;
        if group.r#type != SHARE {
            let line = format!(
                "{what}: it is a {} group, and no share group. `ottla group lag` shows it",
                group.r#type
            );
            return Err(Failure::Request { code: NOT_FOUND, line });
        }

        let offsets = client.retry(async |client| client.share_offsets(name).await).await;
        Ok(Queue { members: group.members.len(), offsets: offsets.map_err(failed(what))? })
    }

    fn topics(&self) -> Vec<String> {
        let mut topics = Vec::from_iter(self.offsets.keys().map(|(topic, _)| topic.to_string()));
        topics.dedup();
        topics
    }
}
