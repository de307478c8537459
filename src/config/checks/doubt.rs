//! Signs that a configuration does not say what its author meant about where the data is, or which cluster
//! the node belongs to.
//!
//! Every option has a default, so such a configuration would start a new, empty cluster. A doubt stops that.
//! With directories that are formatted already it is only a warning: the node has run like this before.

use std::collections::BTreeMap;

use crate::layers::{Origin, Setting};
use crate::option::split_list;
use crate::sources::redact;
use crate::sources::spelling::words;
use crate::suggest::distance_within;

/// The options that decide about data and cluster, each with the names that other software has for it.
const IDENTITY: [(&str, &[&str]); 8] = [
    ("log.dirs", &["log.dir", "data.dir", "data.directory", "log.directory", "log.directories"]),
    ("metadata.log.dir", &[]),
    ("node.id", &["broker.id"]),
    ("process.roles", &[]),
    ("controller.quorum.voters", &["quorum.voters"]),
    ("controller.quorum.bootstrap.servers", &[]),
    ("advertised.listeners", &["advertised.host.name", "advertised.port"]),
    ("listeners", &["listen"]),
];

/// Words that stand before a key by mistake.
const PREFIXES: [&str; 6] = ["broker", "cfg", "config", "kafka", "ottla", "server"];

const KEY_BYTES_MAX: usize = 200;

pub(crate) fn has_log_dirs(settings: &BTreeMap<String, Setting>) -> bool {
    is_set(settings, "log.dirs")
}

/// One line for each doubt. `is_known` says whether Kafka has a key.
pub(crate) fn all(
    settings: &BTreeMap<String, Setting>,
    is_known: impl Fn(&str) -> bool,
) -> Vec<String> {
    let mut doubts = Vec::new();
    let unset = || IDENTITY.iter().filter(|(name, _)| !is_set(settings, name));
    for (key, Setting { value, origin }) in settings {
        let shown = redact::key(key, settings);
        if let Some((name, _)) = unset().find(|(name, _)| value.contains(&format!("{name}="))) {
            doubts.push(format!(
                "the value of {shown} (set by {origin}) contains {name}=, which needs a line of its \
                 own: check the line ends and backslashes"
            ));
        }
        if matches!(key.as_str(), "log.dirs" | "metadata.log.dir")
            || (key == "log.dir" && !settings.contains_key("log.dirs"))
        {
            let problem =
                split_list(value).into_iter().find_map(|it| Some((it, path_problem(it)?)));
            doubts.extend(problem.map(|(path, problem)| {
                format!("{key} (set by {origin}): the path {path:?} has {problem}")
            }));
        } else if key == "initial.controllers" {
            doubts.push(format!(
                "{key} (set by {origin}) is not read: unset it, and give the list to \
                 `ottla storage format --initial-controllers`"
            ));
        } else if !is_known(key)
            && let Some(name) = meant(key, origin).filter(|name| !is_set(settings, name))
        {
            doubts.push(format!(
                "unknown option {shown} (set by {origin}), and {name} is not set: did you mean {name}?"
            ));
        }
    }
    doubts
}

fn is_set(settings: &BTreeMap<String, Setting>, name: &str) -> bool {
    let has = |name| settings.contains_key(name);
    has(name) || (name == "log.dirs" && has("log.dir")) || (name == "node.id" && has("broker.id"))
}

/// The option of `IDENTITY` that an unknown key stands for.
fn meant(key: &str, origin: &Origin) -> Option<&'static str> {
    let words = words(key);
    if key.len() > KEY_BYTES_MAX || words.first()? == "confluent" {
        return None;
    }
    // Variables of other programs begin with KAFKA_, too. A file is all ours, and a table of TOML or a line of a
    // script may put anything before a key.
    let skipped_max = match origin {
        Origin::Environment { .. } => {
            words.iter().take_while(|it| PREFIXES.contains(&&***it)).count()
        }
        Origin::File { .. } | Origin::CommandLine => words.len(),
    };
    (0..=skipped_max).find_map(|skipped| {
        let rest = words[skipped..].join(".");
        let is_near = |name: &str| {
            distance_within(&rest, name, (name.len() / 4).min(3)).is_some()
                || rest.starts_with(&format!("{name}."))
        };
        let is_meant = |(name, others): &&(&str, &[&str])| {
            is_near(name) || others.iter().any(|other| distance_within(&rest, other, 1).is_some())
        };
        IDENTITY.iter().find(is_meant).map(|(name, _)| *name)
    })
}

/// What a shell or another format would have removed or replaced.
fn path_problem(path: &str) -> Option<&'static str> {
    const QUOTES: [char; 8] = ['"', '\'', '`', '“', '”', '‘', '’', '„'];
    let has = |parts: &[&str]| parts.iter().any(|part| path.contains(part));
    let mut drive = path.chars();
    let has_drive =
        drive.next().is_some_and(|c| c.is_ascii_alphabetic()) && drive.next() == Some(':');
    Some(if path.starts_with(QUOTES) || path.ends_with(QUOTES) || path.starts_with(['[', '<']) {
        "quotes or brackets, which would be part of the directory's name: remove them"
    } else if has(&[" #", "\t#", " //", " !", " ;"]) || path.ends_with(';') {
        "a comment or a semicolon, which would be part of the directory's name: remove it"
    } else if has(&["$", "{{"]) || path.starts_with(['~', '%']) {
        "a variable that is not replaced: write the whole path, or ${env:NAME}"
    } else if has_drive || path.starts_with(['=', ':']) {
        "a drive letter or a separator at its start: write the path as this system knows it"
    } else if has(&[" /", ";/", ":/"]) {
        "several paths in it: separate them by commas"
    } else if path.contains(|c: char| c.is_control() || c == char::REPLACEMENT_CHARACTER) {
        "a character that is not text: check its encoding and its backslashes"
    } else {
        return None;
    })
}
