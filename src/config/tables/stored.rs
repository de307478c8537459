//! Options of Kafka that have no effect here. They are checked as in Kafka, stored, and described.
//!
//! Tools and other brokers of the cluster may need them. When one is set, the log says that it has no
//! effect, and why.

use super::unsupported::NO_JVM;
use crate::option::{Kind, Opt, Range, any, at_least, between};

pub struct StoredOption {
    pub option: Opt,
    pub reason: &'static str,
}

pub fn find(table: &'static [StoredOption], name: &str) -> Option<&'static Opt> {
    table.iter().map(|stored| &stored.option).find(|option| option.name == name)
}

const fn stored(
    name: &'static str,
    kind: Kind,
    default: &'static str,
    range: Range,
    why: &'static str,
) -> StoredOption {
    let option = Opt::new(name, kind, default).range(range).doc(why);
    StoredOption { option: option.dynamic(crate::option::Dynamic::ClusterWide), reason: why }
}

use Kind::{Boolean, Int};

pub const STORED_BY_TOPICS: &[StoredOption] = &[
    stored("compression.lz4.level", Int, "9", between(1, 17), "lz4 has one level here"),
    stored("preallocate", Boolean, "false", any(), "files grow as they are written"),
];

/// Keys of `unsupported.rs` that are not here are refused while the broker runs.
pub const STORED_BY_BROKERS: &[StoredOption] = &[
    stored("background.threads", Int, "10", at_least(1), NO_JVM),
    stored("compression.lz4.level", Int, "9", between(1, 17), "lz4 has one level here"),
    stored("group.coordinator.cached.buffer.max.bytes", Int, "1048588", BUFFER, NO_JVM),
    stored("log.preallocate", Boolean, "false", any(), "files grow as they are written"),
    stored("num.io.threads", Int, "8", at_least(1), NO_JVM),
    stored("num.network.threads", Int, "3", at_least(1), NO_JVM),
    stored("share.coordinator.cached.buffer.max.bytes", Int, "1048588", BUFFER, NO_JVM),
];

/// Empty: the options of subscriptions have an effect, and are in `client_metrics`.
pub const STORED_BY_CLIENT_METRICS: &[StoredOption] = &[];

const BUFFER: Range = at_least(512 << 10);

/// Empty: all options of groups have an effect, and are in `group`.
pub const STORED_BY_GROUPS: &[StoredOption] = &[];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_default_is_taken_and_every_option_says_why() {
        let tables = [STORED_BY_TOPICS, STORED_BY_BROKERS, STORED_BY_GROUPS];
        for StoredOption { option, reason: why } in tables.into_iter().flatten() {
            if let Some(text) = option.default_text() {
                assert!(option.check(text).is_ok(), "{} = {text}", option.name);
            }
            assert!(!why.is_empty());
        }
    }
}
