//! What a message may quote of a configuration. In a malformed file a secret can stand anywhere: a missing backslash
//! makes keys of its lines, and one too many makes it a part of another value.

use std::collections::BTreeMap;

use strsim::osa_distance;

use super::bitnami_users;
use super::builder::is_known;
use super::spelling::{self, words};
use crate::layers::{Origin, Setting};
use crate::option::Opt;
use crate::per_listener;
use crate::tables::broker::BROKER_OPTIONS;

pub(crate) const HIDDEN: &str = "[hidden]";

/// They stand before a secret, as the names of some options do.
const MARKS: [&str; 3] = ["-----BEGIN", "LoginModule ", "password="];

/// A key that is no option, if it looks like the name of one. For any other the line number must do.
pub(crate) fn key(name: &str, settings: &BTreeMap<String, Setting>) -> String {
    let setting = &settings[name];
    if line_of(setting).is_none() {
        return name.escape_debug().to_string();
    }

    // Without its equals sign, a line is all key.
    let mut marks = secret_options().chain([".password"]);
    if let Some(mark) = marks.find(|mark| name.contains(mark) && !name.ends_with(mark)) {
        return format!("{mark}{HIDDEN}");
    }

    // Only now, because every key that begins with `ssl.` is known.
    if is_known(name) {
        return name.escape_debug().to_string();
    }

    let words = words(name);
    let unfamiliar = Vec::from_iter(words.iter().filter(|word| !is_word_of_an_option(word)));
    // Base64 ends in equals signs.
    let has_value = !setting.value.trim_matches(['=', ' ']).is_empty();
    let is_dotted =
        name.contains('.') && name.chars().all(|c| c.is_ascii_lowercase() || "._-".contains(c));
    let is_plausible = has_value && (is_dotted || 2 * unfamiliar.len() < words.len());
    let is_name = match unfamiliar.is_empty() {
        true => has_value || words.len() > 1,
        false => {
            is_plausible
                && (unfamiliar.iter().all(|word| is_mistyped(word))
                    || !is_behind_secret(setting, settings))
        }
    };
    if is_name { name.escape_debug().to_string() } else { HIDDEN.to_owned() }
}

pub(crate) fn is_secret(name: &str) -> bool {
    spelling::option(name).is_some_and(Opt::is_sensitive) || bitnami_users::is_password_key(name)
}

/// The text in `value` that shows that a secret follows.
pub(crate) fn mark_of_secret(value: &str) -> Option<&'static str> {
    // A file or a reference may be named after the option.
    let is_assigned = |option: &&str| {
        value.split(*option).skip(1).any(|rest| rest.starts_with(|c| !"./}".contains(c)))
    };
    secret_options()
        .find(is_assigned)
        .or_else(|| MARKS.into_iter().find(|mark| value.contains(mark)))
}

fn line_of(setting: &Setting) -> Option<u32> {
    match setting.origin {
        Origin::File { line, .. } => line,
        Origin::Environment { .. } | Origin::CommandLine => None,
    }
}

/// Whether an earlier line of the file has a secret, of which this one may be the rest.
fn is_behind_secret(setting: &Setting, settings: &BTreeMap<String, Setting>) -> bool {
    let mut earlier = settings
        .iter()
        .filter(|(_, other)| line_of(other).is_some() && line_of(other) < line_of(setting));
    earlier.any(|(name, _)| {
        ["password", "secret", "key", "jaas", "scram"].iter().any(|word| name.contains(word))
    })
}

fn is_mistyped(word: &str) -> bool {
    let mut known = options().flat_map(|option| option.name.split('.'));
    known.any(|known| known.len().abs_diff(word.len()) <= 1 && osa_distance(known, word) <= 1)
}

fn options() -> impl Iterator<Item = &'static Opt> {
    BROKER_OPTIONS.iter().chain(per_listener::all_tables().flatten())
}

fn secret_options() -> impl Iterator<Item = &'static str> {
    options().filter(|option| option.is_sensitive()).map(|option| option.name)
}

fn is_word_of_an_option(word: &str) -> bool {
    ["export", "kafka", "ottla"].contains(&word)
        || options().any(|option| option.name.split('.').any(|known| known == word))
}
