//! What a change of an existing topic does that cannot be undone. Pure.

use std::collections::BTreeMap;

use ottla_base::types::cold::ColdCollect;
use ottla_config::values::mirror::SOURCE;

use super::{Changes, TopicOption};

/// The options that decide which records a topic keeps.
const RETAINING: [&str; 6] = [
    "cleanup.policy",
    "retention.ms",
    "retention.bytes",
    "min.compaction.lag.ms",
    "delete.retention.ms",
    "remote.storage.enable",
];

pub struct TopicChange<'a> {
    pub topic: &'a str,
    pub options: &'a Changes,
    pub adds_partitions: bool,
}

impl TopicChange<'_> {
    /// One for each effect that cannot be undone. `current` has the effective options of the topic.
    pub fn questions(&self, current: &BTreeMap<String, TopicOption>) -> Vec<String> {
        let values = current.iter().map(|(key, option)| (key.as_str(), option.value.as_str()));
        let before = Settings(values.cold_collect());
        let mut after = Settings(before.0.clone());
        for (key, value) in self.options {
            if let Some(value) = value {
                after.0.insert(key, value);
            }
        }

        let name = self.topic;
        let mut questions = Vec::new();
        if before.keeps_more_than(&after) {
            questions.push(format!("Let topic '{name}' delete records that it keeps now?"));
        }
        for key in RETAINING {
            if self.options.get(key) == Some(&None)
                && current.get(key).is_some_and(|option| option.is_set)
            {
                questions
                    .push(format!("Let topic '{name}' delete records by the default of {key}?"));
            }
        }
        if self.options.get(SOURCE) == Some(&None) && current.contains_key(SOURCE) {
            questions.push(format!(
                "End the mirroring of topic '{name}' for good, without the checks of `ottla mirror promote`?"
            ));
        }
        if self.adds_partitions && after.is_compacted() {
            questions
                .push(format!("Send keys of the compacted topic '{name}' to other partitions?"));
        }
        questions
    }
}

/// For a change of the options of brokers. Each topic that inherits a default may have another effect.
pub fn questions_about_defaults(changes: &Changes) -> Vec<String> {
    let may_delete = |key: &str, value: Option<&str>| match key {
        "log.cleanup.policy"
        | "log.cleaner.min.compaction.lag.ms"
        | "log.cleaner.delete.retention.ms" => true,
        "log.retention.ms" | "log.retention.bytes" => value != Some("-1"),
        _ => false,
    };

    let risky = changes.iter().filter(|(key, value)| may_delete(key, value.as_deref()));
    risky
        .map(|(key, _)| {
            format!("Change {key}, which may delete records of all topics that inherit it?")
        })
        .collect()
}

/// The effective options of a topic.
struct Settings<'a>(BTreeMap<&'a str, &'a str>);

impl Settings<'_> {
    fn is_compacted(&self) -> bool {
        self.lists("cleanup.policy", "compact")
    }

    /// Whether records that `self` keeps may be deleted under `next`.
    fn keeps_more_than(&self, next: &Settings<'_>) -> bool {
        let is_shorter = |key: &str| next.retention(key) < self.retention(key);
        let is_tiered = |settings: &Settings<'_>| settings.lists("remote.storage.enable", "true");

        is_shorter("retention.ms")
            || is_shorter("retention.bytes")
            || next.compaction_delay("min.compaction.lag.ms")
                < self.compaction_delay("min.compaction.lag.ms")
            || next.compaction_delay("delete.retention.ms")
                < self.compaction_delay("delete.retention.ms")
            || (is_tiered(self) && !is_tiered(next))
    }

    fn retention(&self, key: &str) -> u64 {
        if self.lists("cleanup.policy", "delete") { self.limit(key) } else { u64::MAX }
    }

    fn compaction_delay(&self, key: &str) -> u64 {
        if self.is_compacted() { self.limit(key) } else { u64::MAX }
    }

    /// A negative number means no limit. The broker refuses what is no number.
    fn limit(&self, key: &str) -> u64 {
        self.0.get(key).and_then(|value| value.trim().parse().ok()).unwrap_or(u64::MAX)
    }

    fn lists(&self, key: &str, word: &str) -> bool {
        let value = self.0.get(key).copied().unwrap_or_default();
        value.split(',').any(|item| item.trim().eq_ignore_ascii_case(word))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEFAULTS: &str = "cleanup.policy=delete retention.ms=1000 retention.bytes=-1 \
        min.compaction.lag.ms=0 delete.retention.ms=1000";

    fn deletes(before: &'static str, change: &'static str) -> bool {
        let settings = |layers: &[&'static str]| {
            let pairs = layers.iter().copied().flat_map(str::split_whitespace);
            Settings(pairs.map(|pair| pair.split_once('=').unwrap()).collect())
        };
        settings(&[DEFAULTS, before]).keeps_more_than(&settings(&[DEFAULTS, before, change]))
    }

    #[test]
    fn a_shorter_retention_or_a_new_policy_deletes_records() {
        assert!(deletes("", "retention.ms=7"));
        assert!(deletes("", "retention.bytes=7"));
        assert!(deletes("", "cleanup.policy=delete,compact"));
        assert!(deletes("cleanup.policy=compact", "cleanup.policy=delete"));
        assert!(deletes("cleanup.policy=compact", "delete.retention.ms=7"));
        assert!(deletes("remote.storage.enable=true", "remote.storage.enable=false"));
    }

    #[test]
    fn a_longer_or_unused_retention_deletes_nothing() {
        assert!(!deletes("", "retention.ms=-1 segment.ms=5"));
        assert!(!deletes("", "retention.ms=1001 remote.storage.enable=true"));
        assert!(!deletes("cleanup.policy=compact", "retention.ms=7"));
        assert!(!deletes("cleanup.policy=compact", "cleanup.policy=delete retention.ms=-1"));
    }
}
