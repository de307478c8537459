//! The command line: its parser, and the commands that start a node or work on its files.
//!
//! Each subcommand has a file, and `ottla` alone is `ottla serve`. The commands that only ask
//! brokers are in the crate `commands`, and `ottla chaos` is in the crate `chaos`.
//!
//! # Invariants
//!
//! - Data goes to standard output, and messages to standard error.
//! - An error is one line that says what, where, why and what to do. The exit code says of which
//!   kind it was (`commands/failure`).
//! - What is global in a node's process is set up here and not in `server`: the log's subscriber
//!   and the handlers of signals.
//!
//! # The way through the files
//!
//! 1. `kafka` looks whether the binary was called as one of Kafka's tools. If not, `habits`
//!    rewrites familiar spellings, and this file parses the arguments.
//! 2. For `serve`, `load` reads the configuration, `logging` sets the log up, and `banner` and
//!    `ports` say where the node listens. `stop`, `supervision` and `journal` handle signals and
//!    systemd.
//! 3. `dev` runs a cluster of such processes.
//! 4. `storage`, `log`, `security`, `backup` and `restore` work on directories and object stores.
//!    `owner` checks whose directories they are, and `volumes` that none is passed over.
//!    `first_start` decides whether empty ones may be formatted.
//! 5. `tests` runs the commands, also those of `commands`, against a node in the same process.

#![cfg_attr(not(test), deny(clippy::unwrap_used))]
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::path::PathBuf;
use std::process::ExitCode;
use std::{env, io};

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use clap_complete::Shell;
use ottla_chaos::engine as chaos;
use ottla_commands::ask::Ask;
use ottla_commands::table::Printer;
use ottla_commands::{escape, output, profile, session};

mod backup;
mod banner;
mod config_check;
mod dev;
mod first_start;
mod habits;
mod journal;
mod kafka;
mod load;
mod log;
mod logging;
mod machine;
mod man;
mod memory_limit;
mod owner;
mod ports;
mod restore;
mod security;
mod serve;
mod stop;
mod storage;
mod supervision;
#[cfg(test)]
mod tests;
mod volumes;

/// An event-streaming broker that speaks Kafka's protocol and keeps Kafka's files.
#[derive(Debug, Parser)]
#[command(name = "ottla", version, args_conflicts_with_subcommands = true)]
#[command(after_help = [EXAMPLES, EXIT_CODES].join("\n\n"))]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    serve: serve::Arguments,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a broker; the same as `ottla` without a command.
    #[command(after_help = SERVE_EXAMPLES)]
    Serve(Box<serve::Arguments>),
    /// Run a cluster of several nodes on this machine, for development.
    Dev(dev::Arguments),
    /// Find where your own program loses, doubles or reorders records.
    #[command(subcommand, after_help = chaos::EXAMPLES)]
    Chaos(chaos::Command),
    #[command(flatten)]
    Ask(Box<Ask>),
    /// Save clusters under names, and choose the one that commands use.
    #[command(subcommand, after_help = profile::EXAMPLES)]
    Profile(profile::Command),
    /// Inspect or format the log directories of a stopped node.
    #[command(subcommand, after_help = STORAGE_EXAMPLES)]
    Storage(storage::Command),
    /// List, verify, repair, make and delete the restore points of a backup.
    #[command(subcommand, after_help = backup::EXAMPLES)]
    Backup(backup::Command),
    /// Make a node of a new cluster from a backup, or bring one topic back.
    Restore(Box<restore::Arguments>),
    /// Make the certificates and the configuration of a secure node or cluster.
    #[command(subcommand, after_help = security::EXAMPLES)]
    Security(security::Command),
    /// Print and verify the segments of logs, without a broker.
    #[command(subcommand, after_help = log::EXAMPLES)]
    Log(log::Command),
    /// Write a manual page for each command.
    #[command(after_help = man::EXAMPLES)]
    Man {
        /// Where the pages go
        #[arg(value_name = "DIR")]
        directory: PathBuf,
    },
    /// Print a shell completion script.
    #[command(after_help = COMPLETIONS)]
    Completions {
        /// The shell that the script is for
        shell: Shell,
    },
}

const EXAMPLES: &str = "\
Examples:
  ottla                                      run a broker on localhost:9092, with its data in ./data
  echo hello | ottla produce greetings
  ottla consume greetings
  ottla kafka-topics --help                  Kafka's tools, with their flags and their output
  ottla topic describe --help                the flags and examples of a command";

const SERVE_EXAMPLES: &str = "\
Examples:
  ottla serve --listen localhost:9092 --data-dir /var/lib/ottla
  ottla serve --config server.properties -D num.partitions=6";

const STORAGE_EXAMPLES: &str = "\
Examples:
  ottla storage random-uuid
  ottla storage format -t MkU3OEVBNTcwNTJENDM2Qg --config server.properties
  ottla storage info --config server.properties";

const EXIT_CODES: &str = "\
Exit codes:
   0  success
   1  any other error
   2  wrong usage, or input that cannot be parsed
   3  the topic, partition, group, subject, broker, user or option does not exist
   4  it exists already, or is in use
   5  no broker responds, or not in time; or what it knows may be out of date
   6  not authorized, or a login or a certificate was refused
   7  partial success: the errors say what was not done
  10  a check failed: cluster health, can-stop, log verify, backup verify, acl check, schema check, chaos, --exit-code
  11  chaos is inconclusive: no client came, a fault could not be tried, or a run could not be judged
  65  the data is corrupt, incomplete, rolled back, or of another node; nothing was changed
  74  a disk has failed, is full or is read-only
  75  another process has locked the data directory
  78  invalid configuration";

const COMPLETIONS: &str = "\
Examples:
  ottla completions bash > ~/.local/share/bash-completion/completions/ottla
  ottla completions zsh > ~/.zfunc/_ottla
  ottla completions fish > ~/.config/fish/completions/ottla.fish";

/// Does what the command line says. Wrong usage ends the process here, with code 2.
///
/// `version` names the commit. The binary passes it in, so that a commit compiles no library.
pub fn run(version: &'static str) -> ExitCode {
    load::unset_empty_variables();
    let words: Vec<_> = env::args_os().collect();
    if let Some(code) = kafka::run(&words, version) {
        return code;
    }
    profile::hide_variables(&words);

    let parser = || Cli::command().version(version);
    let words = habits::rewrite(words);
    let matches = parser()
        .try_get_matches_from(&words)
        .unwrap_or_else(|error| habits::with_hint(error, &words).exit());
    let cli =
        Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.format(&mut parser()).exit());

    let done = match cli.command {
        Some(Command::Profile(command)) => profile::run(&command),
        Some(Command::Storage(command)) => storage::run(&command),
        Some(Command::Backup(command)) => backup::run(&command),
        Some(Command::Restore(arguments)) => restore::run(&arguments),
        Some(Command::Security(command)) => security::run(&command),
        Some(Command::Log(command)) => log::run(&command),
        Some(Command::Man { directory }) => man::write(parser(), kafka::commands(), &directory),
        Some(Command::Dev(arguments)) => dev::run(&arguments),
        Some(Command::Chaos(command)) => chaos::run(&command),
        Some(Command::Serve(arguments)) => serve::run(&arguments),
        Some(Command::Ask(ask)) => session::run(&ask.flags().clone(), async |session| {
            ask.run(session, config_check::run).await
        }),
        Some(Command::Completions { shell }) => {
            // The generator panics if its writer fails, as a closed pipe does.
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut parser(), "ottla", &mut script);
            Printer::new(false, Box::new(io::stdout())).write(&script)
        }
        None => serve::run(&cli.serve),
    };
    let code = match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            for line in failure.lines() {
                let priority = journal::prefix(tracing::Level::ERROR);
                output::print_line(&format!("{priority}error: {}", escape::visible(&line)));
            }
            ExitCode::from(failure.code())
        }
    };
    output::finish();
    code
}
