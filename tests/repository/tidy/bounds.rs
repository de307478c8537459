//! A simulation can shrink each duration and limit of a node, or a list says why it need not.

use std::collections::BTreeSet;
use std::fs;

use super::{Source, sources};

const LIST: &str = "tests/repository/tidy/constants.txt";

/// The paths of the code that a node runs begin so.
const IN_A_NODE: &[&str] = &[
    "src/base",
    "src/broker",
    "src/client/connection",
    "src/client/failover",
    "src/client/pool",
    "src/config",
    "src/controller",
    "src/coordinator",
    "src/metadata",
    "src/security",
    "src/server",
    "src/storage",
];

/// A number with one of these words in its name is a limit or a time.
const LIMIT_WORDS: &[&str] =
    &["MAX", "MIN", "MS", "LIMIT", "ATTEMPTS", "RETRIES", "ONCE", "LANES", "WORKERS"];
const NUMBERS: &[&str] = &["u8", "u16", "u32", "u64", "usize", "i8", "i16", "i32", "i64"];

/// Stands for all durations of a file that have no name.
const INLINE: &str = "inline";

#[test]
fn each_duration_and_limit_of_a_node_is_a_bound_or_has_its_reason() {
    let found: BTreeSet<String> = sources("src").filter(runs_in_a_node).flat_map(limits).collect();
    let listed = listed();

    let unlisted = Vec::from_iter(found.difference(&listed));
    assert!(unlisted.is_empty(), "make each a Bound, or give its reason in {LIST}: {unlisted:?}");

    let stale = Vec::from_iter(listed.difference(&found));
    assert!(stale.is_empty(), "these do not exist, so remove them from {LIST}: {stale:?}");
}

#[test]
fn durations_and_limits_are_told_from_other_lines() {
    assert_eq!(limit_in("pub const PAUSE: Duration = Duration::from_secs(1);"), Some("PAUSE"));
    assert_eq!(limit_in("const QUEUE_LEN_MAX: usize = 64;"), Some("QUEUE_LEN_MAX"));
    assert_eq!(limit_in("clock.sleep(Duration::from_millis(10)).await;"), Some(INLINE));

    assert_eq!(limit_in("const HEADER_BYTES: usize = 61;"), None);
    assert_eq!(limit_in("const BYTES_MAX: usize = Bound::BlockBytes.in_production();"), None);
    assert_eq!(limit_in("let pause = Duration::from_millis(option);"), None);
}

fn runs_in_a_node(source: &Source) -> bool {
    let is_for_tests = source.is_test() || source.path.ends_with("testing.rs");
    !is_for_tests && IN_A_NODE.iter().any(|start| source.name().starts_with(start))
}

/// Each as `module NAME`.
fn limits(source: Source) -> Vec<String> {
    let name = source.name();
    let module = name.trim_start_matches("src/").trim_end_matches(".rs");

    let is_code = |line: &&str| !matches!(*line, "mod tests {" | "pub mod tests {");
    let lines = source.text.lines().take_while(is_code).map(str::trim);
    let limits = lines.filter(|line| !line.starts_with("//")).filter_map(limit_in);
    limits.map(|limit| format!("{module} {limit}")).collect()
}

fn limit_in(line: &str) -> Option<&str> {
    let is_capital = |c: char| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_';
    let constant = line.split_once("const ").and_then(|(_, rest)| rest.split_once(": "));
    let Some((name, rest)) = constant.filter(|(name, _)| name.chars().all(is_capital)) else {
        return has_literal_duration(line).then_some(INLINE);
    };

    let kind = rest.split(' ').next().unwrap_or_default();
    let is_limit =
        NUMBERS.contains(&kind) && name.split('_').any(|word| LIMIT_WORDS.contains(&word));
    let is_derived = rest.contains("Bound::");
    ((is_limit || kind.ends_with("Duration")) && !is_derived).then_some(name)
}

fn has_literal_duration(line: &str) -> bool {
    let mut calls = line.split("Duration::from_").skip(1).filter_map(|call| call.split_once('('));
    calls.any(|(_, argument)| argument.starts_with(|c: char| c.is_ascii_digit()))
}

fn listed() -> BTreeSet<String> {
    let text = fs::read_to_string(LIST).expect("the list stands in the repository");
    let mut listed = BTreeSet::new();
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        let Some((module, names)) = line.split_once(' ') else { continue };
        listed.extend(names.split(' ').map(|name| format!("{module} {name}")));
    }
    listed
}
