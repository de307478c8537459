//! What `--help` must have, in every command.

use super::*;

fn all_commands() -> Vec<(String, clap::Command)> {
    let mut commands = vec![("ottla".to_owned(), Cli::command())];
    let mut next = 0;
    while let Some((path, command)) = commands.get(next).cloned() {
        let inner = command.get_subcommands();
        commands.extend(inner.map(|inner| (format!("{path} {}", inner.get_name()), inner.clone())));
        next += 1;
    }
    commands
}

/// The words of a line of examples, from `ottla` to the comment or to what the shell does next.
fn example_words(line: &str) -> Option<Vec<&str>> {
    let line = line.strip_prefix("  ")?.split("  ").next()?;
    let command = &line[line.rfind("ottla ")?..];
    let command = command.split(['|', '<', '>', ';']).next()?;
    let quoted_apart = command.split('\'').enumerate();
    let words = quoted_apart.flat_map(|(at, part)| match at % 2 {
        0 => part.split_whitespace().collect(),
        _ => vec![part],
    });
    Some(words.collect())
}

#[test]
fn every_argument_has_a_text() {
    for (path, command) in all_commands() {
        assert!(command.get_about().is_some(), "{path}");
        for argument in command.get_arguments() {
            let help = argument.get_help().map(ToString::to_string).unwrap_or_default();
            assert!(help.starts_with(char::is_uppercase), "{path}: {}", argument.get_id());
        }
    }
}

#[test]
fn every_command_has_examples_that_parse() {
    for (path, command) in all_commands() {
        let text = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        let examples = text.split("\n\n").find_map(|part| part.strip_prefix("Examples:\n"));
        let examples = examples.unwrap_or_else(|| panic!("{path} has no examples"));
        assert!(examples.contains(&path), "{path}: {examples}");
        // Kafka's tools have parsers of their own.
        let is_ours = |words: &Vec<&str>| !words.get(1).is_some_and(|it| it.starts_with("kafka-"));
        for words in examples.lines().filter_map(example_words).filter(is_ours) {
            let parsed =
                Cli::try_parse_from(habits::rewrite(words.iter().map(Into::into).collect()));
            assert!(parsed.err().is_none_or(|error| error.exit_code() == 0), "{words:?}");
        }
    }
}

#[test]
fn the_manual_names_every_command_and_exit_code() {
    let manual =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/cli.md")).unwrap();
    for (path, command) in all_commands() {
        assert!(command.has_subcommands() || manual.contains(&format!("`{path}")), "{path}");
    }
    for code in EXIT_CODES.lines().skip(1).filter_map(|line| line.split_whitespace().next()) {
        assert!(manual.contains(&format!("\n| {code} |")), "exit code {code}");
    }
}
