//! `ottla log`: reads the segments of logs, and changes nothing. The node may run.

use std::io::{self, BufWriter};
use std::path::{Path, PathBuf};

use clap::Subcommand;
use ottla_commands::failure::Failure;
use ottla_commands::refusal::PARTLY_DONE;
use ottla_commands::table::Printer;

mod dump;
pub mod metadata;
mod schemas;
mod segment;
mod verify;

pub const EXAMPLES: &str = "\
Examples:
  ottla log verify /var/lib/ottla
  ottla log dump data/orders-0 --records";

const DUMP_EXAMPLES: &str = "\
Examples:
  ottla log dump data/orders-0/00000000000000000000.log
  ottla log dump data/__cluster_metadata-0 --records --from 100
  ottla log dump data/orders-0 --decode";

const VERIFY_EXAMPLES: &str = "\
Examples:
  ottla log verify /var/lib/ottla
  ottla log verify data/orders-0 --json

The exit code is 10 if a log is corrupt. An interrupted write at its end, which the next start removes, is not.";

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Print the batches of segments, with the fields of kafka-dump-log
    #[command(after_help = DUMP_EXAMPLES)]
    Dump(dump::Arguments),
    /// Check the checksums, records, offsets and offset indexes of logs
    #[command(after_help = VERIFY_EXAMPLES)]
    Verify {
        /// Log directories, directories of partitions, or segments
        #[arg(required = true, value_name = "PATH")]
        paths: Vec<PathBuf>,
        /// Print JSON, one object a line
        #[arg(long)]
        json: bool,
    },
}

pub fn run(command: &Command) -> Result<(), Failure> {
    let output = |json| Printer::new(json, Box::new(BufWriter::new(io::stdout())));
    let (paths, done) = match command {
        Command::Dump(arguments) => (&arguments.paths, arguments.run(&mut output(arguments.json))),
        Command::Verify { paths, json } => (paths, verify::run(paths, &mut output(*json))),
    };

    let lines = segment::unreplayed_journals(paths);
    if done.is_ok() && !lines.is_empty() {
        return Err(Failure::Several { code: PARTLY_DONE, lines });
    }
    lines.iter().for_each(|line| ottla_commands::output::warn(line));
    done
}

fn unreadable(path: &Path) -> impl FnOnce(io::Error) -> Failure {
    move |error| {
        let line = format!("cannot read {}: {error}", path.display());
        match error.kind() {
            io::ErrorKind::NotFound => {
                Failure::Request { code: ottla_commands::refusal::NOT_FOUND, line }
            }
            _ => Failure::Disk(line),
        }
    }
}
