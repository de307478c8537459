//! Rewrites command lines that people type from habit into the forms that the parser knows,
//! or names the command that they are looking for.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use ottla_config::values::unit::duration;

/// The flags of all commands that ask brokers, and whether each takes a value.
const CLIENT_FLAGS: [(&str, bool); 7] = [
    ("-b", true),
    ("--bootstrap-server", true),
    ("--command-config", true),
    ("-X", true),
    ("--profile", true),
    ("--timeout", true),
    ("--json", false),
];

/// Commands of other programs, each with ours for the same job.
const FOREIGN_COMMANDS: [(&str, &str); 6] = [
    ("cluster info", "cluster describe"),
    ("cluster metadata", "cluster describe"),
    ("cluster status", "cluster health"),
    ("topic consume", "consume"),
    ("topic produce", "produce"),
    ("version", "--version"),
];

/// Adds our command to the parser's `error`, if `words` name that of another program.
pub fn with_hint(mut error: clap::Error, words: &[OsString]) -> clap::Error {
    let unknown = error.get(ContextKind::InvalidSubcommand).map(ToString::to_string);
    let Some(unknown) = unknown.filter(|_| error.kind() == ErrorKind::InvalidSubcommand) else {
        return error;
    };

    let first = word(words, 1);
    let typed = if first == unknown { unknown } else { format!("{first} {unknown}") };
    if let Some((_, ours)) = FOREIGN_COMMANDS.iter().find(|(foreign, _)| *foreign == typed) {
        let hint = format!("the command for that is 'ottla {ours}'");
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![hint.into()]));
    }
    error
}

/// `words` begin with the name of the program.
pub fn rewrite(mut words: Vec<OsString>) -> Vec<OsString> {
    move_client_flags(&mut words);
    join_watch_interval(&mut words);
    join_cluster_id(&mut words);
    name_config_file(&mut words);
    words
}

fn word(words: &[OsString], at: usize) -> &str {
    words.get(at).and_then(|word| word.to_str()).unwrap_or_default()
}

/// `ottla -b HOST topic list` is `ottla topic -b HOST list`.
fn move_client_flags(words: &mut [OsString]) {
    let mut end = 1;
    loop {
        let (name, value) = word(words, end).split_once('=').unwrap_or((word(words, end), ""));
        let Some((_, takes_value)) = CLIENT_FLAGS.iter().find(|(flag, _)| *flag == name) else {
            break;
        };
        end += 1 + usize::from(*takes_value && value.is_empty());
    }
    if end < words.len() {
        words[1..=end].rotate_right(1);
    }
}

/// `--watch 5s` is `--watch=5s`. The parser cannot know, because `--watch billing` names a group.
fn join_watch_interval(words: &mut Vec<OsString>) {
    let is_interval = |text: &str| text.ends_with(char::is_alphabetic) && duration(text).is_ok();
    let is_watch = |&at: &usize| {
        ["--watch", "--wait", "-w"].contains(&word(words, at)) && is_interval(word(words, at + 1))
    };
    if let Some(at) =
        (2..words.len()).find(is_watch).filter(|_| ["group", "cluster"].contains(&word(words, 1)))
    {
        words[at] = format!("{}={}", word(words, at), word(words, at + 1)).into();
        words.remove(at + 1);
    }
}

/// One random id in 64 begins with a dash. Allowing any such value would read the next flag as the id when a
/// script's variable is empty.
fn join_cluster_id(words: &mut Vec<OsString>) {
    const ID_CHARS: usize = 22;
    let is_flag =
        |text: &str| text == "--cluster-id" || (text == "-t" && word(words, 1) == "storage");
    let is_id = |text: &str| {
        let is_digit = |digit: char| digit.is_ascii_alphanumeric() || "-_".contains(digit);
        text.len() == ID_CHARS && text.starts_with('-') && text.chars().all(is_digit)
    };
    // What follows `--` is another program's.
    let mut own = (1..words.len()).take_while(|&at| word(words, at) != "--");
    let found = own.find(|&at| is_flag(word(words, at)) && is_id(word(words, at + 1)));
    if let Some(at) = found {
        words[at] = format!("--cluster-id={}", word(words, at + 1)).into();
        words.remove(at + 1);
    }
}

/// `ottla server.properties --override KEY=VALUE`, as for `kafka-server-start`.
fn name_config_file(words: &mut Vec<OsString>) {
    let first = if word(words, 1) == "serve" { 2 } else { 1 };
    let name = word(words, first).to_ascii_lowercase();
    if !name.starts_with('-') && (name.ends_with(".properties") || name.ends_with(".toml")) {
        words.insert(first, "--config".into());
        words.iter_mut().filter(|word| *word == "--override").for_each(|word| *word = "-D".into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn habits_are_rewritten_and_other_lines_are_not() {
        let rewritten = |line: &str| {
            let words =
                rewrite(format!("ottla {line}").split_whitespace().map(Into::into).collect());
            words[1..].join(" ".as_ref()).into_string().unwrap()
        };
        for (habit, known) in [
            ("-b a:1 --json --timeout=1s topic list", "topic -b a:1 --json --timeout=1s list"),
            ("-b a group lag g --watch 5s", "group -b a lag g --watch=5s"),
            ("server.properties --override a=b", "--config server.properties -D a=b"),
            (
                "storage format -t -CNSnVBNTcwNTJENDM2Qgw",
                "storage format --cluster-id=-CNSnVBNTcwNTJENDM2Qgw",
            ),
            (
                "dev -- run --cluster-id -CNSnVBNTcwNTJENDM2Qgw",
                "dev -- run --cluster-id -CNSnVBNTcwNTJENDM2Qgw",
            ),
            ("serve ottla.toml", "serve --config ottla.toml"),
        ] {
            assert_eq!(rewritten(habit), known);
        }
        for line in [
            "",
            "-b",
            "-b a",
            "group lag --watch g",
            "group lag -w 0",
            "--config=a.toml",
            "storage format -t --standalone",
        ] {
            assert_eq!(rewritten(line), line);
        }
    }
}
