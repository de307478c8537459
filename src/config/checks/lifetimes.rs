//! The options of a broker that decide how long a cluster keeps its records and offsets. Pure.
//!
//! They usually stand in the nodes' files, which a backup lacks. So each restore point has their
//! values, and a restored cluster keeps what the saved one would have kept.

use std::collections::BTreeMap;

use crate::layers::Layers;
use crate::option::{Opt, find};
use crate::tables::broker::BROKER_OPTIONS;
use crate::tables::topic::{TOPIC_OPTIONS, fallbacks, inherited};

/// Effective values, by the names of the brokers' options.
pub type Lifetimes = BTreeMap<String, String>;

/// Which of two values of an option keeps more.
#[derive(Clone, Copy)]
enum Order {
    /// The larger number does, and a negative one keeps everything.
    Larger,
    /// `false` does.
    Off,
    /// Each value deletes something that another one keeps.
    Unordered,
}

const OPTIONS: [(&str, Order); 7] = [
    ("log.cleaner.delete.retention.ms", Order::Larger),
    ("log.cleaner.enable", Order::Off),
    ("log.cleaner.min.compaction.lag.ms", Order::Larger),
    ("log.cleanup.policy", Order::Unordered),
    ("log.retention.bytes", Order::Larger),
    ("log.retention.ms", Order::Larger),
    ("offsets.retention.minutes", Order::Larger),
];

/// How the options of a restored cluster must differ from those of its new files.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Differences {
    /// The saved values that can be set for all brokers.
    pub stored: Lifetimes,
    /// The saved values that keep more, and that only a node's file can have.
    pub needed_in_files: Lifetimes,
}

pub fn of(layers: &Layers) -> Lifetimes {
    let values =
        OPTIONS.iter().filter_map(|(name, _)| Some(((*name).to_owned(), value(name, layers)?)));
    values.collect()
}

/// A saved value counts unless the new `layers` set one that keeps at least as much.
pub fn differences(saved: &Lifetimes, layers: &Layers) -> Differences {
    let mut differences = Differences::default();
    for (name, order) in OPTIONS {
        let Some((old, new)) = saved.get(name).zip(value(name, layers)) else { continue };
        let is_set = fallbacks(name).iter().any(|(name, _)| layers.startup(name).is_some());
        let keeps_less = order.keeps_less(&new, old);

        if option(name).is_read_only() {
            // Nothing can carry the value, so an operator who has set another one decides.
            differences
                .needed_in_files
                .extend((keeps_less && !is_set).then(|| (name.to_owned(), old.clone())));
        } else if *old != new && (keeps_less || !is_set) {
            differences.stored.insert(name.to_owned(), old.clone());
        }
    }
    differences
}

impl Order {
    fn keeps_less(self, value: &str, other: &str) -> bool {
        let amount = |text: &str| text.parse::<u64>().unwrap_or(u64::MAX);
        match self {
            Order::Larger => amount(value) < amount(other),
            Order::Off => value != other && other == "false",
            Order::Unordered => value != other,
        }
    }
}

fn option(name: &str) -> &'static Opt {
    find(BROKER_OPTIONS, name).expect("a test looks every one of them up")
}

/// A time may be set in another unit, by another option.
fn value(name: &str, layers: &Layers) -> Option<String> {
    let of_topics = TOPIC_OPTIONS.iter().find(|option| option.broker_name == Some(name));
    of_topics
        .map_or_else(|| layers.effective(option(name)), |option| inherited(option, layers))
        .ok()?
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layers::{Origin, Setting};

    fn layers(settings: &str) -> Layers {
        let setting =
            |value: &str| Setting { value: value.to_owned(), origin: Origin::CommandLine };
        let pairs = settings.split(' ').filter_map(|text| text.split_once('='));
        Layers::new(pairs.map(|(name, value)| (name.to_owned(), setting(value))).collect())
    }

    #[test]
    fn a_restored_cluster_keeps_what_the_saved_one_kept() {
        assert_eq!(of(&Layers::default()).len(), OPTIONS.len());

        let listed = |values: Lifetimes| {
            Vec::from_iter(values.iter().map(|(name, value)| format!("{name}={value}"))).join(" ")
        };
        for (old, new, stored, needed_in_files) in [
            ("", "", "", ""),
            ("log.retention.hours=-1", "", "log.retention.ms=-1", ""),
            ("log.retention.hours=-1", "log.retention.ms=-1", "", ""),
            ("log.retention.minutes=1", "", "log.retention.ms=60000", ""),
            ("log.retention.minutes=1", "log.retention.hours=1", "", ""),
            ("", "log.retention.bytes=1000", "log.retention.bytes=-1", ""),
            ("log.cleanup.policy=compact", "", "log.cleanup.policy=compact", ""),
            ("offsets.retention.minutes=99999", "", "", "offsets.retention.minutes=99999"),
            ("offsets.retention.minutes=99999", "offsets.retention.minutes=1", "", ""),
            ("offsets.retention.minutes=1", "", "", ""),
            ("log.cleaner.enable=false", "", "", "log.cleaner.enable=false"),
        ] {
            let found = differences(&of(&layers(old)), &layers(new));
            assert_eq!(listed(found.stored), stored, "{old} to {new}");
            assert_eq!(listed(found.needed_in_files), needed_in_files, "{old} to {new}");
        }
    }
}
