//! The command line: one subcommand a file. `ottla` alone is `ottla serve`.
//!
//! Data goes to standard output, messages to standard error. An error is one line that says what, where, why
//! and what to do; the exit code says of which kind it was (`failure.rs`).

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::io;
use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};
use clap_complete::Shell;

use self::failure::Failure;
use self::session::{Flags, Session};

mod banner;
mod cluster;
mod config;
mod consume;
mod dev;
mod failure;
mod group;
mod load;
mod logging;
mod output;
mod ports;
mod position;
mod produce;
mod record_format;
mod refusal;
mod serve;
mod session;
mod stop;
mod storage;
mod table;
#[cfg(test)]
mod tests;
mod topic;

/// An event-streaming broker that speaks Kafka's protocol and keeps Kafka's files.
#[derive(Debug, Parser)]
#[command(name = "ottla", version, args_conflicts_with_subcommands = true)]
#[command(after_help = EXIT_CODES)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    serve: serve::Arguments,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run the broker; the same as no subcommand at all.
    Serve(Box<serve::Arguments>),
    /// Run a cluster of several nodes on this machine, for development.
    Dev(dev::Arguments),
    #[command(flatten)]
    Ask(Ask),
    /// Look at the log directories, or format them, while no broker runs.
    #[command(subcommand)]
    Storage(storage::Command),
    /// Print what makes a shell complete these commands.
    #[command(after_help = COMPLETIONS)]
    Completions { shell: Shell },
}

/// What brokers are asked for, here or elsewhere.
#[derive(Debug, Subcommand)]
enum Ask {
    /// Create, list, describe, alter and delete topics.
    Topic(topic::Arguments),
    /// Write a record for each line of standard input.
    Produce(produce::Arguments),
    /// Print the records of topics.
    Consume(consume::Arguments),
    /// See where consumer groups are, and move them.
    Group(group::Arguments),
    /// See and change the options of topics and brokers.
    Config(config::Arguments),
    /// See the brokers and controllers.
    Cluster(cluster::Arguments),
}

impl Ask {
    fn flags(&self) -> &Flags {
        match self {
            Ask::Topic(arguments) => &arguments.flags,
            Ask::Produce(arguments) => &arguments.flags,
            Ask::Consume(arguments) => &arguments.flags,
            Ask::Group(arguments) => &arguments.flags,
            Ask::Config(arguments) => &arguments.flags,
            Ask::Cluster(arguments) => &arguments.flags,
        }
    }

    async fn run(self, session: Session) -> Result<(), Failure> {
        match self {
            Ask::Topic(arguments) => topic::run(session, arguments).await,
            Ask::Produce(arguments) => produce::run(session, arguments).await,
            Ask::Consume(arguments) => consume::run(session, arguments).await,
            Ask::Group(arguments) => group::run(session, arguments).await,
            Ask::Config(arguments) => config::run(session, arguments).await,
            Ask::Cluster(arguments) => cluster::run(session, arguments).await,
        }
    }
}

const EXIT_CODES: &str = "\
Exit codes:
   2  wrong usage
   3  no such topic, group, broker or option
   4  it exists already, or is in use
   5  no broker answers, or not in time
   6  not allowed
   7  done in part: each line says what was not
  65  the data is damaged, incomplete, older than it was, or another node's: nothing was changed
  74  a disk fails, is full or read-only
  75  another process has the data directory
  78  wrong configuration
   1  anything else";

const COMPLETIONS: &str = "\
Examples:
  ottla completions bash > ~/.local/share/bash-completion/completions/ottla
  ottla completions zsh > ~/.zfunc/_ottla
  ottla completions fish > ~/.config/fish/completions/ottla.fish";

/// Does what the command line says. Wrong usage ends the process here, with code 2.
pub fn run() -> ExitCode {
    load::unset_empty_variables();
    let cli = Cli::parse();
    let done = match cli.command {
        Some(Command::Storage(command)) => storage::run(&command),
        Some(Command::Dev(arguments)) => dev::run(&arguments),
        Some(Command::Serve(arguments)) => serve::run(&arguments),
        Some(Command::Ask(ask)) => {
            session::run(&ask.flags().clone(), async |session| ask.run(session).await)
        }
        Some(Command::Completions { shell }) => {
            clap_complete::generate(shell, &mut Cli::command(), "ottla", &mut io::stdout());
            Ok(())
        }
        None => serve::run(&cli.serve),
    };
    let code = match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            for line in failure.lines() {
                output::print_line(&format!("error: {line}"));
            }
            ExitCode::from(failure.code())
        }
    };
    output::finish();
    code
}
