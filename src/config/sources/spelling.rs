//! Other spellings of a key or a value at the start: all that Kafka accepts in a file, and a few that can
//! mean one thing only. The tables then check the usual spelling.

use std::net::Ipv6Addr;

use super::encoding::without_invisible;
use crate::option::{Kind, Opt, find, split_list};
use crate::per_listener;
use crate::tables::broker::BROKER_OPTIONS;
use crate::tables::quota::QUOTA_OPTIONS;

/// Kafka takes every negative number of these for "no limit".
const UNLIMITED_BELOW_0: [&str; 6] = [
    "log.retention.hours",
    "log.retention.minutes",
    "log.retention.ms",
    "metadata.max.retention.bytes",
    "metadata.max.retention.ms",
    "queued.max.request.bytes",
];

const UNSET_IF_EMPTY: [&str; 6] = [
    "allow.everyone.if.no.acl.found",
    "early.start.listeners",
    "inter.broker.listener.name",
    "metadata.log.dir",
    "replica.selector.class",
    "security.inter.broker.protocol",
];

const ASSIGNORS: [(&str, &str); 2] = [
    ("org.apache.kafka.coordinator.group.assignor.RangeAssignor", "range"),
    ("org.apache.kafka.coordinator.group.assignor.UniformAssignor", "uniform"),
];

/// The option of a broker with exactly this name.
pub(crate) fn option(name: &str) -> Option<&'static Opt> {
    let of_node = find(BROKER_OPTIONS, name).or_else(|| find(QUOTA_OPTIONS, name));
    of_node.or_else(|| per_listener::option(name))
}

/// The name of the option that `key` is in any letter case, with `_` or `-` for dots. Else `key` itself.
pub(crate) fn name(key: &str) -> String {
    let key = without_invisible(key).trim().to_owned();
    if option(&key).is_some() {
        return key;
    }
    let plain = key.to_ascii_lowercase().replace(['_', '-'], ".");
    if plain == "broker.id" || option(&plain).is_some() { plain } else { key }
}

/// The words of any key, in lower case: `sslKeyStore` and `SSL_KEY_STORE` have the same.
pub(crate) fn words(key: &str) -> Vec<String> {
    let mut spaced = String::new();
    let mut is_after_lower = false;
    for c in key.chars() {
        if is_after_lower && c.is_ascii_uppercase() {
            spaced.push(' ');
        }
        is_after_lower = c.is_ascii_lowercase();
        spaced.push(if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { ' ' });
    }
    spaced.split_whitespace().map(str::to_owned).collect()
}

/// Without what Java or Rust takes for white space at both ends.
pub(crate) fn trimmed(text: &str) -> &str {
    text.trim_matches(|c: char| c <= ' ' || c.is_whitespace())
}

/// The usual spelling of a value. `None` if it means that the option is not set.
pub(crate) fn value(option: &Opt, text: &str) -> Option<String> {
    let (name, text) = (option.name, trimmed(text));
    let is_map = matches!(name, "listener.security.protocol.map" | CONNECTION_LIMITS);
    let is_number = matches!(option.kind, Kind::Boolean | Kind::Int | Kind::Long);
    let is_of_security = per_listener::all_tables().any(|table| find(table, name).is_some());
    if text.is_empty() && (UNSET_IF_EMPTY.contains(&name) || (is_of_security && is_number)) {
        return None;
    }
    if UNLIMITED_BELOW_0.contains(&name) && text.parse::<i64>().is_ok_and(|number| number < 0) {
        return Some("-1".to_owned());
    }
    if option.kind != Kind::List && !is_map {
        return Some(item(option, text));
    }
    let mut items: Vec<String> = Vec::new();
    for text in split_list(text).into_iter().filter(|text| !text.is_empty()) {
        let item = item(option, text);
        if is_map || !items.contains(&item) {
            items.push(item);
        }
    }
    Some(items.join(","))
}

pub(crate) const CONNECTION_LIMITS: &str = "max.connections.per.ip.overrides";

fn item(option: &Opt, text: &str) -> String {
    if let Some(word) = option.words.iter().find(|word| word.eq_ignore_ascii_case(text)) {
        return (*word).to_owned();
    }
    let without_name = |text: &str| address(text.split_once("://").map_or(text, |(_, at)| at));
    let changed = match option.name {
        "process.roles" => Some(text.to_ascii_lowercase()),
        "group.consumer.assignors" => {
            ASSIGNORS.iter().find(|(class, _)| *class == text).map(|(_, name)| (*name).to_owned())
        }
        "listeners" | "advertised.listeners" => {
            text.split_once("://").map(|(name, at)| format!("{name}://{}", address(at)))
        }
        "controller.quorum.voters" => {
            text.split_once('@').map(|(id, at)| format!("{id}@{}", without_name(at)))
        }
        "controller.quorum.bootstrap.servers" => Some(without_name(text)),
        _ => None,
    };
    changed.unwrap_or_else(|| text.to_owned())
}

/// `HOST:PORT`, with brackets around an IPv6 address and no other host. Kafka does not mind either way.
fn address(text: &str) -> String {
    let Some((host, port)) = text.rsplit_once(':') else { return text.to_owned() };
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    match bare.parse::<Ipv6Addr>() {
        Ok(_) => format!("[{bare}]:{port}"),
        Err(_) if bare.contains(':') => text.to_owned(),
        Err(_) => format!("{bare}:{port}"),
    }
}
