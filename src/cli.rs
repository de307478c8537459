//! The command line: one subcommand a file. `ottla` alone is `ottla serve`.
//!
//! Data goes to standard output, messages to standard error. An error is one line that says what, where, why
//! and what to do; the exit code says of which kind it was (`failure.rs`).

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::process::ExitCode;
use std::{env, io};

use clap::{CommandFactory, Parser, Subcommand};
use clap_complete::Shell;

use self::failure::Failure;
use self::session::{Flags, Session};
use self::table::Printer;
use std::path::PathBuf;

mod acl;
mod apply;
mod backup;
mod banner;
mod bench;
mod chaos;
mod client_properties;
mod cluster;
mod config;
mod consume;
mod decoding;
mod dev;
mod escape;
mod failure;
mod filter;
mod freshness;
mod group;
mod habits;
mod kafka;
mod load;
mod log;
mod log_dirs;
mod logging;
mod machine;
mod man;
mod output;
mod partitions;
mod pattern;
mod plan_file;
mod ports;
mod position;
mod produce;
mod profile;
mod progress;
mod queue;
mod quota;
mod record_format;
mod refusal;
mod registry;
mod restore;
mod schema;
mod security;
mod serve;
mod session;
mod stop;
mod storage;
mod supervision;
mod table;
#[cfg(test)]
mod tests;
mod top;
mod topic;
mod txn;
mod user;
mod version;

/// An event-streaming broker that speaks Kafka's protocol and keeps Kafka's files.
#[derive(Debug, Parser)]
#[command(name = "ottla", version = version::text(), args_conflicts_with_subcommands = true)]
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

/// What brokers are asked for, here or elsewhere.
#[derive(Debug, Subcommand)]
enum Ask {
    /// Create, list, describe, alter and delete topics.
    Topic(topic::Arguments),
    /// Write records to a topic, from standard input or files.
    Produce(produce::Arguments),
    /// Print the records of topics.
    Consume(consume::Arguments),
    /// List, describe and delete consumer groups, show their lag, and reset offsets.
    Group(group::Arguments),
    /// Show the waiting, locked and dead records of share groups, and send dead letters back.
    Queue(queue::Arguments),
    /// Register, compare, check and import the schemas of records.
    Schema(schema::Arguments),
    /// Show and change the options of topics and brokers.
    Config(config::Arguments),
    /// Add, list and delete the users that log in with SCRAM.
    User(user::Arguments),
    /// Allow and deny operations, and find the rule that decides a request.
    Acl(acl::Arguments),
    /// Set, list and delete the quotas of users, client ids and addresses.
    Quota(quota::Arguments),
    /// Check the cluster, move its replicas and leaders, and change its brokers, voters and features.
    Cluster(cluster::Arguments),
    /// List and describe transactions, and find and abort those that hang.
    Txn(txn::Arguments),
    /// Create and change topics until they are as a file says.
    Apply(apply::Arguments),
    /// Measure throughput and latency, on a topic of its own.
    Bench(bench::Arguments),
    /// Watch the busiest topics and the lag of groups.
    Top(top::Arguments),
}

impl Ask {
    fn flags(&self) -> &Flags {
        match self {
            Ask::Topic(arguments) => &arguments.flags,
            Ask::Produce(arguments) => &arguments.flags,
            Ask::Consume(arguments) => &arguments.flags,
            Ask::Group(arguments) => &arguments.flags,
            Ask::Queue(arguments) => &arguments.flags,
            Ask::Schema(arguments) => &arguments.flags,
            Ask::Config(arguments) => &arguments.flags,
            Ask::User(arguments) => &arguments.flags,
            Ask::Acl(arguments) => &arguments.flags,
            Ask::Quota(arguments) => &arguments.flags,
            Ask::Cluster(arguments) => &arguments.flags,
            Ask::Txn(arguments) => &arguments.flags,
            Ask::Apply(arguments) => &arguments.flags,
            Ask::Bench(arguments) => &arguments.flags,
            Ask::Top(arguments) => &arguments.flags,
        }
    }

    /// Whether it prints what a broker knows, once, and does not check by itself that this is current.
    fn only_shows(&self) -> bool {
        match self {
            Ask::Topic(arguments) => arguments.only_shows(),
            Ask::Group(arguments) => arguments.only_shows(),
            Ask::Queue(arguments) => arguments.only_shows(),
            Ask::Config(arguments) => arguments.only_shows(),
            Ask::User(arguments) => arguments.only_shows(),
            Ask::Acl(arguments) => arguments.only_shows(),
            Ask::Quota(arguments) => arguments.only_shows(),
            Ask::Cluster(arguments) => arguments.only_shows(),
            Ask::Txn(arguments) => arguments.only_shows(),
            Ask::Produce(_)
            | Ask::Consume(_)
            | Ask::Schema(_)
            | Ask::Apply(_)
            | Ask::Bench(_)
            | Ask::Top(_) => false,
        }
    }

    async fn run(self, session: Session) -> Result<(), Failure> {
        let only_shows = self.only_shows();
        freshness::guard(session, only_shows, async |session| self.dispatch(session).await).await
    }

    async fn dispatch(self, session: Session) -> Result<(), Failure> {
        match self {
            Ask::Topic(arguments) => topic::run(session, arguments).await,
            Ask::Produce(arguments) => produce::run(session, arguments).await,
            Ask::Consume(arguments) => consume::run(session, arguments).await,
            Ask::Group(arguments) => group::run(session, arguments).await,
            Ask::Queue(arguments) => Box::pin(queue::run(session, arguments)).await,
            Ask::Schema(arguments) => Box::pin(schema::run(session, arguments)).await,
            Ask::Config(arguments) => config::run(session, arguments).await,
            Ask::User(arguments) => user::run(session, arguments).await,
            Ask::Acl(arguments) => acl::run(session, arguments).await,
            Ask::Quota(arguments) => quota::run(session, arguments).await,
            Ask::Cluster(arguments) => cluster::run(session, arguments).await,
            Ask::Txn(arguments) => txn::run(session, arguments).await,
            Ask::Apply(arguments) => apply::run(session, arguments).await,
            Ask::Bench(arguments) => bench::run(session, arguments).await,
            Ask::Top(arguments) => top::run(session, arguments).await,
        }
    }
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
  11  chaos is inconclusive: no client came, no fault fired, or the program stalled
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
pub fn run() -> ExitCode {
    load::unset_empty_variables();
    let words: Vec<_> = env::args_os().collect();
    if let Some(code) = kafka::run(&words) {
        return code;
    }
    profile::hide_variables(&words);
    let cli = Cli::parse_from(habits::rewrite(words));
    let done = match cli.command {
        Some(Command::Profile(command)) => profile::run(&command),
        Some(Command::Storage(command)) => storage::run(&command),
        Some(Command::Backup(command)) => backup::run(&command),
        Some(Command::Restore(arguments)) => restore::run(&arguments),
        Some(Command::Security(command)) => security::run(&command),
        Some(Command::Log(command)) => log::run(&command),
        Some(Command::Man { directory }) => {
            man::write(Cli::command(), kafka::commands(), &directory)
        }
        Some(Command::Dev(arguments)) => dev::run(&arguments),
        Some(Command::Chaos(command)) => chaos::run(&command),
        Some(Command::Serve(arguments)) => serve::run(&arguments),
        Some(Command::Ask(ask)) => {
            session::run(&ask.flags().clone(), async |session| ask.run(session).await)
        }
        Some(Command::Completions { shell }) => {
            // The generator panics if its writer fails, as a closed pipe does.
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "ottla", &mut script);
            Printer::new(false, Box::new(io::stdout())).write(&script)
        }
        None => serve::run(&cli.serve),
    };
    let code = match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            for line in failure.lines() {
                output::print_line(&format!("error: {}", escape::visible(&line)));
            }
            ExitCode::from(failure.code())
        }
    };
    output::finish();
    code
}
