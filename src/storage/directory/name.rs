//! The names of a log and of its directory. Pure.
//!
//! `orders-3` holds a log in use. `orders-3.<32 hex digits>-delete` is a deleted log, `-future` a copy
//! that will replace a log in another directory, `-stray` a log that belongs to no topic of the cluster.

use std::fmt;

use ottla_base::types::partition_map::PartitionName;

/// Names one log: a topic and its partition.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicPartition {
    pub topic: String,
    pub partition: i32,
}

/// The state of a log, which is the suffix of its directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogState {
    Live,
    Deleted,
    Future,
    Stray,
}

/// The topic of the metadata log. It lies in a log directory like any other log, but no broker serves it.
pub const METADATA_TOPIC: &str = "__cluster_metadata";

/// The directory of that log.
pub const METADATA_LOG: &str = "__cluster_metadata-0";

/// Linux allows no longer names.
const NAME_BYTES_MAX: usize = 255;

impl PartitionName for TopicPartition {
    type Topic = String;

    fn parts(&self) -> (&String, i32) {
        (&self.topic, self.partition)
    }

    fn from_parts(topic: &String, index: i32) -> TopicPartition {
        TopicPartition::new(topic, index)
    }
}

impl TopicPartition {
    pub fn new(topic: impl Into<String>, partition: i32) -> TopicPartition {
        TopicPartition { topic: topic.into(), partition }
    }

    /// Reads the name of a directory in use, as `Display` writes it.
    pub fn parse(name: &str) -> Option<TopicPartition> {
        let (topic, partition) = name.rsplit_once('-')?;
        let canonical = partition == "0" || !partition.starts_with(['0', '+']);
        if topic.is_empty() || !canonical {
            return None;
        }
        Some(TopicPartition { topic: topic.to_owned(), partition: partition.parse().ok()? })
    }

    /// Reads the name of a log's directory in any state. For a deleted log, the topic name may be
    /// truncated.
    pub fn parse_directory_name(name: &str) -> Option<(TopicPartition, LogState)> {
        let Some((stem, state)) = LogState::SUFFIXES
            .into_iter()
            .find_map(|(suffix, state)| Some((name.strip_suffix(suffix)?, state)))
        else {
            return Some((TopicPartition::parse(name)?, LogState::Live));
        };
        let (name, unique) = stem.rsplit_once('.')?;
        if unique.is_empty() {
            return None;
        }
        Some((TopicPartition::parse(name)?, state))
    }

    /// The name of its directory in this state. `unique` makes it different from other names of that log.
    pub fn directory_name(&self, state: LogState, unique: u128) -> String {
        let Some((suffix, _)) = LogState::SUFFIXES.into_iter().find(|(_, of)| *of == state) else {
            return self.to_string();
        };
        let tail = format!("-{}.{unique:032x}{suffix}", self.partition);
        let topic_bytes_max = NAME_BYTES_MAX - tail.len();
        let cut = self.topic.floor_char_boundary(topic_bytes_max);
        format!("{}{tail}", &self.topic[..cut])
    }
}

impl LogState {
    const SUFFIXES: [(&str, LogState); 3] = [
        ("-delete", LogState::Deleted),
        ("-future", LogState::Future),
        ("-stray", LogState::Stray),
    ];
}

impl fmt::Display for TopicPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.partition)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_read_back_as_written() {
        for name in ["orders-0", "a-b-12", "__cluster_metadata-0", "with.dots-3"] {
            assert_eq!(TopicPartition::parse(name).unwrap().to_string(), name);
        }
        assert_eq!(TopicPartition::parse("a-b-12"), Some(TopicPartition::new("a-b", 12)));
    }

    #[test]
    fn names_that_kafka_would_not_write_are_none() {
        for name in ["", "-", "-0", "orders", "orders-", "orders-x", "orders-01", "orders-+1"] {
            assert_eq!(TopicPartition::parse(name), None, "{name}");
        }
        for name in ["lost+found", "orders-99999999999", "orders-0-delete", "orders-0.-delete"] {
            assert_eq!(TopicPartition::parse_directory_name(name), None, "{name}");
        }
    }

    #[test]
    fn suffixes_say_what_becomes_of_a_log() {
        let name = TopicPartition::new("recreated", 0);
        let golden = "recreated-0.8e193306bc7247d095b00a7ef4e9c279-delete";
        assert_eq!(
            TopicPartition::parse_directory_name(golden),
            Some((name.clone(), LogState::Deleted))
        );
        assert_eq!(
            name.directory_name(LogState::Deleted, 0x8e193306bc7247d095b00a7ef4e9c279),
            golden
        );
        for state in [LogState::Live, LogState::Deleted, LogState::Future, LogState::Stray] {
            let written = name.directory_name(state, 7);
            assert_eq!(TopicPartition::parse_directory_name(&written), Some((name.clone(), state)));
        }
    }

    #[test]
    fn long_topics_fit_into_a_directory_name() {
        let name = TopicPartition::new("t".repeat(249), 1_000_000);
        let written = name.directory_name(LogState::Deleted, u128::MAX);
        assert_eq!(written.len(), NAME_BYTES_MAX);
        let (cut, state) = TopicPartition::parse_directory_name(&written).unwrap();
        assert_eq!((cut.partition, state), (name.partition, LogState::Deleted));
        assert!(name.topic.starts_with(&cut.topic));
    }
}
