//! Finds and starts one of Kafka's command-line tools by the name that the binary was called by.
//!
//! Most tools only ask brokers, and are in `ottla-commands`. The two here read a node's directories.

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use clap::{ArgMatches, Args, Command};
use ottla_commands::escape::visible as plain;
use ottla_commands::kafka::{
    acls, api_versions, arguments, cluster, configs, connection, consumer, error, groups, join,
    offsets, print, print_line, producer, reassign, topics,
};
use ottla_commands::output;

use self::error::Error;

mod quorum;
mod storage;

/// The release of Kafka whose tools these follow. Scripts read it from `--version`.
const KAFKA_VERSION: &str = "4.3.1";

struct Tool {
    name: &'static str,
    add_flags: fn(Command) -> Command,
    run: fn(&ArgMatches) -> Result<(), Error>,
}

const TOOLS: [Tool; 12] = [
    Tool { name: "kafka-acls", add_flags: acls::Arguments::augment_args, run: acls::run },
    Tool {
        name: "kafka-broker-api-versions",
        add_flags: api_versions::Arguments::augment_args,
        run: api_versions::run,
    },
    Tool { name: "kafka-cluster", add_flags: cluster::Arguments::augment_args, run: cluster::run },
    Tool { name: "kafka-configs", add_flags: configs::Arguments::augment_args, run: configs::run },
    Tool {
        name: "kafka-console-consumer",
        add_flags: consumer::Arguments::augment_args,
        run: consumer::run,
    },
    Tool {
        name: "kafka-console-producer",
        add_flags: producer::Arguments::augment_args,
        run: producer::run,
    },
    Tool {
        name: "kafka-consumer-groups",
        add_flags: groups::Arguments::augment_args,
        run: groups::run,
    },
    Tool {
        name: "kafka-get-offsets",
        add_flags: offsets::Arguments::augment_args,
        run: offsets::run,
    },
    Tool {
        name: "kafka-metadata-quorum",
        add_flags: quorum::Arguments::augment_args,
        run: quorum::run,
    },
    Tool {
        name: "kafka-reassign-partitions",
        add_flags: reassign::Arguments::augment_args,
        run: reassign::run,
    },
    Tool { name: "kafka-storage", add_flags: storage::Arguments::augment_args, run: storage::run },
    Tool { name: "kafka-topics", add_flags: topics::Arguments::augment_args, run: topics::run },
];

impl Tool {
    fn named(name: &str) -> Option<&'static Tool> {
        TOOLS.iter().find(|tool| tool.name == name.strip_suffix(".sh").unwrap_or(name))
    }

    fn command(&self) -> Command {
        (self.add_flags)(Command::new(self.name))
            .version(KAFKA_VERSION)
            .infer_long_args(true)
            .arg_required_else_help(true)
    }

    fn start(&self, words: &[OsString], version: &str) -> Result<(), Error> {
        let command = self.command();
        let words = with_two_dashes(&command, words);
        match command.no_binary_name(true).try_get_matches_from(words) {
            Ok(matches) => (self.run)(&matches),
            Err(error) if error.kind() == clap::error::ErrorKind::DisplayVersion => {
                print_line(&format!("{KAFKA_VERSION} (Ottla {version})"))
            }
            Err(error) if error.use_stderr() => {
                output::print_line(error.to_string().trim_end());
                Err(Error::Reported)
            }
            Err(help) => print(help.to_string().as_bytes()),
        }
    }
}

/// The tools, for their manual pages.
pub fn commands() -> impl Iterator<Item = Command> {
    TOOLS.iter().map(Tool::command)
}

/// Runs the tool that the program or its first argument is named after. `None` if neither is.
pub fn run(words: &[OsString], version: &str) -> Option<ExitCode> {
    let program = Path::new(words.first()?).file_name().unwrap_or_default().to_string_lossy();
    let done = match Tool::named(&program) {
        Some(tool) => tool.start(&words[1..], version),
        // Otherwise a link named `kafka-dump-log` would start a broker.
        None if program.starts_with("kafka-") && !program.starts_with("kafka-server-start") => {
            let names: Vec<&str> = TOOLS.iter().map(|tool| tool.name).collect();
            Err(Error::Other(format!("Ottla has no {program}. It has {}", names.join(", "))))
        }
        None => Tool::named(words.get(1)?.to_str()?)?.start(&words[2..], version),
    };
    let code = match done {
        Ok(()) | Err(Error::OutputClosed) => ExitCode::SUCCESS,
        Err(Error::Reported) => ExitCode::FAILURE,
        Err(error) => {
            output::print_line(&format!("error: {}", error.with_class()));
            ExitCode::FAILURE
        }
    };
    output::finish();
    Some(code)
}

/// Kafka's parser also takes `-topic` for `--topic`.
fn with_two_dashes(command: &Command, words: &[OsString]) -> Vec<OsString> {
    let is_flag = |word: &str| {
        let name = word.split('=').next().and_then(|name| name.strip_prefix('-'));
        name.is_some() && command.get_arguments().any(|flag| flag.get_long() == name)
    };
    let rewrite = |word: &OsString| match word.to_str() {
        Some(text) if is_flag(text) => format!("-{text}").into(),
        _ => word.clone(),
    };
    words.iter().map(rewrite).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_flag_has_a_text_and_names_only_flags_that_exist() {
        for command in commands() {
            assert!(command.get_about().is_some(), "{command}");
            assert!(command.get_arguments().all(|flag| flag.get_help().is_some()), "{command}");
            command.debug_assert();
        }
    }

    #[test]
    fn a_flag_may_have_one_dash_and_a_negative_number_stays() {
        let command = Tool::named("kafka-consumer-groups.sh").unwrap().command();
        let words = ["-group=a", "--list", "-shift-by", "-2", "-other"].map(OsString::from);
        let expected = ["--group=a", "--list", "--shift-by", "-2", "-other"];
        assert_eq!(with_two_dashes(&command, &words), expected);
    }
}
