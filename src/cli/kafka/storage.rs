//! `kafka-storage`: `ottla storage` has its flags, so only the problems are printed in another way.

use clap::{ArgMatches, Args, Subcommand};
use ottla_commands::failure::Failure;

use super::error::Error;
use super::{arguments, print_line};
use crate::storage::{self, Configuration, Format};

#[derive(Args, Debug)]
#[command(about = "Format and inspect log directories, with the flags of Kafka's tool.")]
pub struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Print a random id, for a new cluster
    RandomUuid,
    /// Show the cluster id and node id of the log directories, and their problems
    Info(Configuration),
    /// Format the log directories for a cluster
    Format(Box<Format>),
}

pub fn run(matches: &ArgMatches) -> Result<(), Error> {
    let command = match arguments::<Arguments>(matches).command {
        Command::RandomUuid => storage::Command::RandomUuid,
        Command::Info(configuration) => storage::Command::Info { configuration, json: false },
        Command::Format(format) => storage::Command::Format(format),
    };

    match storage::run(&command) {
        Err(Failure::Problems(problems)) => {
            let noun = if problems.len() == 1 { "problem" } else { "problems" };
            print_line(&format!("Found {noun}:\n  {}\n", problems.join("\n  ")))?;
            Err(Error::Reported)
        }
        outcome => Ok(outcome?),
    }
}
