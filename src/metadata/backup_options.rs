//! The options of backups and restores on which all nodes must agree. Only the metadata has them. Pure.

use ottla_config::values::store::{
    COMPARE_RECORDS, EXCLUDED_TOPICS, RESTORE_ID, RESTORE_PRODUCER_ID_MIN, RESTORE_SOURCES,
    RETENTION_PAUSED, TIERED,
};
use wildmatch::WildMatch;

use crate::image::{ConfigResource, MetadataImage};
use crate::topic::Topic;

/// A restore raises each leader epoch by so much, because clients may know epochs from after its point.
pub const RESTORE_EPOCH_JUMP: i32 = 10_000;

impl MetadataImage {
    pub fn backup_exclude_topics(&self) -> Option<&str> {
        self.cluster_option(EXCLUDED_TOPICS)
    }

    /// Groups, transactions and the schema registry need their topics, so no pattern excludes those.
    pub fn is_excluded_from_backup(&self, topic: &str) -> bool {
        self.backup_exclude_topics().is_some_and(|list| is_listed(list, topic))
            && !Topic::is_internal(topic)
            && self.registry_owner(topic).is_none()
    }

    pub fn object_store_compare_records(&self) -> bool {
        self.cluster_option(COMPARE_RECORDS).is_some_and(is_true)
    }

    pub fn restore_id(&self) -> Option<&str> {
        self.cluster_option(RESTORE_ID)
    }

    pub fn restore_producer_id_min(&self) -> i64 {
        self.restored_producer_id().unwrap_or(0).min(self.next_producer_id)
    }

    /// The next producer id as the restore has left it.
    pub fn restored_producer_id(&self) -> Option<i64> {
        self.cluster_option(RESTORE_PRODUCER_ID_MIN)?.parse().ok()
    }

    pub fn restore_source_urls(&self) -> impl Iterator<Item = &str> {
        self.cluster_option(RESTORE_SOURCES).into_iter().flat_map(|list| list.split(", "))
    }

    pub fn is_retention_paused(&self) -> bool {
        self.cluster_option(RETENTION_PAUSED).is_some_and(is_true)
    }

    pub fn has_remote_storage(&self, topic: &str) -> bool {
        self.topic_config(topic, TIERED).is_some_and(is_true)
    }

    fn cluster_option(&self, name: &str) -> Option<&str> {
        self.config(&ConfigResource::all_brokers()).get(name).map(|value| value.trim())
    }
}

fn is_true(value: &str) -> bool {
    value.trim().eq_ignore_ascii_case("true")
}

fn is_listed(list: &str, topic: &str) -> bool {
    list.split(',').any(|pattern| WildMatch::new(pattern.trim()).matches(topic))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_has_whole_names_and_patterns_with_a_star() {
        let list = "scratch, *-repartition,ab*ba";
        for topic in ["scratch", "app-repartition", "abba", "ab.ba"] {
            assert!(is_listed(list, topic), "{topic}");
        }
        for topic in ["scratch2", "repartition", "aba"] {
            assert!(!is_listed(list, topic), "{topic}");
        }
    }
}
