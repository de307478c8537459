//! The options of a subscription to the metrics of clients (KIP-714).

use crate::option::{Dynamic, Kind, Opt, repeats, split_list};

const fn option(name: &'static str, kind: Kind, default: &'static str) -> Opt {
    Opt::new(name, kind, default).dynamic(Dynamic::ClusterWide)
}

pub const CLIENT_METRICS_OPTIONS: &[Opt] = &[
    // Its range is INVALID_REQUEST: see `alter.rs`.
    option("interval.ms", Kind::Int, "300000").doc("How often a client pushes its metrics."),
    option("match", Kind::List, "")
        .range(repeats())
        .verify(client_patterns)
        .doc("Which clients push: NAME=PATTERN, all of which must match. Empty: every client."),
    option("metrics", Kind::List, "")
        .range(repeats())
        .verify(no_empty_item)
        .doc("Beginnings of the names of the metrics to push, or * for all."),
];

fn no_empty_item(text: &str) -> Result<(), String> {
    let has_empty = split_list(text).iter().any(|item| item.is_empty());
    if has_empty { Err("Values must not be empty".to_owned()) } else { Ok(()) }
}

/// Checks a list of `NAME=PATTERN`, which select clients by what they send about themselves.
fn client_patterns(text: &str) -> Result<(), String> {
    const NAMES: &[&str] = &[
        "client_instance_id",
        "client_id",
        "client_software_name",
        "client_software_version",
        "client_source_address",
        "client_source_port",
    ];
    for item in split_list(text) {
        let parts: Vec<&str> = item.split('=').map(str::trim).collect();
        let &[name, pattern] = &parts[..] else {
            return Err(format!("{item:?} is not NAME=PATTERN"));
        };
        if !NAMES.contains(&name) {
            return Err(format!("{name:?} is none of {}", NAMES.join(", ")));
        }
        if pattern.is_empty() || regex_syntax::ast::parse::Parser::new().parse(pattern).is_err() {
            return Err(format!("{pattern:?} is no regular expression"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_matched_by_name_and_pattern() {
        for good in ["", "client_id=a.*", "client_id=a , client_source_port=9"] {
            assert!(client_patterns(good).is_ok(), "{good}");
        }
        for bad in ["x", "client_id", "client_id=", "client_id=[", "id=x", "client_id=a=b", ","] {
            assert!(client_patterns(bad).is_err(), "{bad}");
        }
    }
}
