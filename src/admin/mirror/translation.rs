//! Decides which options of a source's topic its copy gets, and with which values. Pure.

use std::collections::BTreeMap;

use ottla_config::checks::alter::ResourceType;
use ottla_config::checks::durability;
use ottla_config::checks::substitute::Substitute;
use ottla_config::option::split_list;
use ottla_config::values::mirror::SOURCE;

use super::layout::Options;
use crate::options::{Changes, TopicOption};
use crate::reassignment::throttle;

pub(super) const TOMBSTONE_TIME: &str = "delete.retention.ms";

/// A copy takes the effective values of these options. A source that keeps its records for ever by
/// a default of its brokers would otherwise lose them here.
const ALWAYS_COPIED: [&str; 12] = [
    "cleanup.policy",
    TOMBSTONE_TIME,
    "max.compaction.lag.ms",
    "max.message.bytes",
    "message.timestamp.after.max.ms",
    "message.timestamp.before.max.ms",
    "message.timestamp.type",
    "min.cleanable.dirty.ratio",
    "min.compaction.lag.ms",
    "retention.bytes",
    "retention.ms",
    "segment.ms",
];

/// A copy takes these options if the topic itself sets them. All others depend on the cluster, as
/// replicas, tiers and validation do, or can weaken durability.
const COPIED_IF_SET: [&str; 10] = [
    "compression.gzip.level",
    "compression.type",
    "compression.zstd.level",
    "errors.deadletterqueue.group.enable",
    "file.delete.delay.ms",
    "index.interval.bytes",
    "max.decompressed.message.bytes",
    "segment.bytes",
    "segment.index.bytes",
    "segment.jitter.ms",
];

/// Kafka before 3.6 has one limit for timestamps in the past and in the future.
const OLD_TIMESTAMP_LIMIT: &str = "message.timestamp.difference.max.ms";
const TIMESTAMP_LIMITS: [&str; 2] =
    ["message.timestamp.before.max.ms", "message.timestamp.after.max.ms"];

/// The options of one topic, as its cluster describes them.
pub(super) type Described = BTreeMap<String, TopicOption>;

/// The options of a topic of the source, as its copy should have them.
#[derive(Clone, Debug, Default)]
pub(super) struct Translated {
    pub values: Options,
    /// The options that the copy should leave to its brokers.
    unset: Vec<String>,
    /// The source's values that Ottla refuses.
    refused: Options,
    /// The options that the topic sets, and that are never copied.
    left_out: Options,
}

impl Translated {
    pub(super) fn of(at_source: &Described) -> Translated {
        let mut translated = Translated::default();
        for (name, TopicOption { value, is_set, .. }) in at_source {
            let name = name.as_str();
            if ALWAYS_COPIED.contains(&name) || COPIED_IF_SET.contains(&name) && *is_set {
                translated.take(name, value);
            } else if COPIED_IF_SET.contains(&name) {
                translated.unset.push(name.to_owned());
            } else if name == OLD_TIMESTAMP_LIMIT {
                let lacking = TIMESTAMP_LIMITS.iter().filter(|new| !at_source.contains_key(**new));
                lacking.for_each(|new| translated.take(new, value));
            } else if *is_set && name != SOURCE && !throttle::REPLICAS.contains(&name) {
                translated.left_out.insert(name.to_owned(), value.clone());
            }
        }
        translated
    }

    fn take(&mut self, name: &str, value: &str) {
        let Some(substitute) = Substitute::of(ResourceType::Topic, name, value) else {
            self.values.insert(name.to_owned(), value.to_owned());
            return;
        };
        self.refused.insert(name.to_owned(), value.to_owned());

        // Other brokers write "no limit" as -1 or 0. The nearest valid number would be the opposite.
        let means_no_limit = value.trim().parse().is_ok_and(|number: f64| number <= 0.0);
        let is_no_limit = |safe: &String| matches!(safe.parse(), Ok(-1 | i64::MAX));
        match substitute.value.filter(|safe| !means_no_limit || is_no_limit(safe)) {
            Some(safe) => _ = self.values.insert(name.to_owned(), safe),
            None => self.unset.push(name.to_owned()),
        }
    }

    /// What makes the options of the copy those of the source.
    pub(super) fn changes(&self, at_copy: &Described) -> Changes {
        let mut changes = Changes::new();
        for (name, value) in &self.values {
            if !has_value(at_copy, name, value) {
                changes.insert(name.clone(), Some(value.clone()));
            }
        }
        for name in &self.unset {
            // An operator may have chosen a value in place of a refused one.
            let is_set = at_copy.get(name).is_some_and(|own| own.is_set);
            if is_set && !self.refused.contains_key(name) {
                changes.insert(name.clone(), None);
            }
        }
        changes
    }

    /// A sentence for each option that the copy cannot have as its source has it.
    pub(super) fn remarks(&self, at_copy: &Described) -> Vec<String> {
        let here = |name: &str| match at_copy.get(name) {
            Some(own) => format!("The copy has {name}={}", own.value),
            None => "The copy does not have it".to_owned(),
        };

        let mut remarks = Vec::new();
        for (name, value) in &self.refused {
            let safe =
                self.values.get(name).map(|safe| format!("It stands for {name}={safe} here"));
            let instead = safe.unwrap_or_else(|| here(name));
            remarks.push(format!("Ottla refuses the source's {name}={value}. {instead}"));
        }
        for (name, value) in &self.left_out {
            if has_value(at_copy, name, value) {
                continue;
            }

            let advice = if durability::risk(name, value).is_some() {
                "It would weaken durability".to_owned()
            } else if ResourceType::Topic.unsupported_reason(name).is_some() {
                "It has no effect in Ottla".to_owned()
            } else {
                format!("{}. Set it with `ottla config set` if you need it", here(name))
            };
            remarks.push(format!("the source's {name}={value} is not copied. {advice}"));
        }
        remarks
    }
}

/// Brokers print a value as it was written, so its spelling and the order of a list do not count.
fn has_value(described: &Described, name: &str, value: &str) -> bool {
    let items = |text: &str| {
        let option = ResourceType::Topic.option(name);
        let canonical = option.and_then(|option| option.check(text).ok());
        let items = split_list(canonical.as_deref().unwrap_or(text)).into_iter();

        let mut items = Vec::from_iter(items.map(str::to_owned));
        items.sort_unstable();
        items
    };
    described.get(name).is_some_and(|own| items(&own.value) == items(value))
}

#[cfg(test)]
mod tests {
    use ottla_config::tables::topic::TOPIC_OPTIONS;

    use super::*;
    use crate::options::Source;

    fn described(is_set: bool, options: &[(&str, &str)]) -> Described {
        let source = if is_set { Source::Topic } else { Source::Default };
        let option = |value: &str| TopicOption { value: value.to_owned(), is_set, source };
        options.iter().map(|(name, value)| ((*name).to_owned(), option(value))).collect()
    }

    #[test]
    fn a_refused_value_becomes_one_that_deletes_nothing_or_is_left_to_the_brokers() {
        let for_ever = i64::MAX.to_string();
        for (name, value, expected) in [
            (TOMBSTONE_TIME, "-1", Some(for_ever.as_str())),
            ("retention.ms", "-2", Some("-1")),
            ("retention.bytes", "18446744073709551615", Some("-1")),
            ("cleanup.policy", "none", Some("")),
            ("segment.bytes", "1000", Some("1048576")),
            ("segment.ms", "-1", None),
            ("max.message.bytes", "-1", None),
            ("compression.type", "none", None),
        ] {
            let translated = Translated::of(&described(true, &[(name, value)]));
            assert_eq!(translated.values.get(name).map(String::as_str), expected, "{name}");
            assert!(translated.remarks(&Described::new())[0].contains(&format!("{name}={value}")));
        }
    }

    #[test]
    fn each_option_that_a_topic_sets_is_copied_or_named_and_none_weakens_durability() {
        let all = TOPIC_OPTIONS.iter().map(|option| (option.name, option.default_text().unwrap()));
        let mut all = Vec::from_iter(all.filter(|(name, _)| !throttle::REPLICAS.contains(name)));
        all.push(("redpanda.remote.write", "true"));

        let translated = Translated::of(&described(true, &all));
        let remarks = translated.remarks(&Described::new()).join("\n");
        for (name, _) in all {
            let is_named = remarks.contains(&format!("source's {name}="));
            assert_ne!(translated.values.contains_key(name), is_named, "{name}");
        }
        for name in
            ["flush.messages", "flush.ms", "min.insync.replicas", "unclean.leader.election.enable"]
        {
            assert!(!translated.values.contains_key(name), "{name}");
        }
    }

    #[test]
    fn only_what_differs_in_meaning_is_changed() {
        let at_source = [
            ("cleanup.policy", "delete, compact"),
            ("min.cleanable.dirty.ratio", "0"),
            ("retention.ms", "-1"),
            ("segment.bytes", "1073741824"),
        ];
        let at_copy = [
            ("cleanup.policy", "compact,delete"),
            ("min.cleanable.dirty.ratio", "0.0"),
            ("retention.ms", "1000"),
            ("segment.bytes", "2000000"),
        ];

        let changes =
            Translated::of(&described(false, &at_source)).changes(&described(true, &at_copy));
        let expected = [("retention.ms", Some("-1".to_owned())), ("segment.bytes", None)];
        assert_eq!(changes, expected.map(|(name, value)| (name.to_owned(), value)).into());
    }
}
