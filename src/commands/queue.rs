//! `ottla queue`: share groups as work queues.

use clap::{Args, Subcommand};

use super::failure::Failure;
use super::session::{Flags, Session};

mod redrive;
mod status;

const EXAMPLES: &str = "\
Examples:
  ottla queue                            all queues
  ottla queue describe workers           each partition of one
  ottla queue redrive workers --to jobs  send its dead letters back";

const COLUMNS: &str = "\
Columns:
  WAITING   records that no member has at the moment
  LOCKED    records that members hold
  DELAYED   records that wait for their retry (share.retry.backoff.ms)
  DEAD      dead letters that have not been sent back
  OLDEST    the age of the first record that is not finished, by its timestamp
  UNWRITTEN records that were given up, and wait for their dead letter; shown only if there are some";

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
