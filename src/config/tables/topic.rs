//! The options of a topic: its own overrides, or else the broker's values.
//!
//! Without an override the value of a broker option is used, for example `log.segment.bytes` for
//! `segment.bytes`. All layers of that option count.

use std::collections::BTreeMap;

use super::broker::BROKER_OPTIONS;
use crate::layers::{ConfigError, Layers, Source};
use crate::option::{Opt, Range, any, at_least, between, find, options, repeats};
use crate::values::{CleanupPolicy, CompressionType, ThrottledReplicas, TimestampType};

pub(crate) const RATIO: Range = Range::Double { min: 0.0, max: 1.0 };
const GZIP_LEVELS: Range = Range::IntOr { min: 1, max: 9, or: -1 };

options! {
    /// The options of one topic.
    pub struct TopicConfig in TOPIC_OPTIONS;

    /// What happens to old records. delete: they are deleted by age and size. compact: only the latest
    /// record of each key is kept.
    cleanup_policy: CleanupPolicy = "delete" in repeats(),
        "cleanup.policy" from "log.cleanup.policy", Topic;
    /// The compression level of gzip.
    compression_gzip_level: i32 = "-1" in GZIP_LEVELS,
        "compression.gzip.level" from "compression.gzip.level", Topic;
    /// How batches are compressed: as the producer sent them, or with this codec.
    compression_type: CompressionType = "producer" in any(),
        "compression.type" from "compression.type", Topic;
    /// The compression level of zstd.
    compression_zstd_level: i32 = "3" in between(-131_072, 22),
        "compression.zstd.level" from "compression.zstd.level", Topic;
    /// How long a tombstone is kept in a compacted topic, so that slow consumers can see it.
    /// The next compaction after that removes it, and only new records cause one.
    delete_retention_ms: i64 = "86400000" in at_least(0),
        "delete.retention.ms" from "log.cleaner.delete.retention.ms", Topic;
    /// Whether share groups may write their dead letters to this topic.
    errors_deadletterqueue_group_enable: bool = "false" in any(),
        "errors.deadletterqueue.group.enable", Topic;
    /// How long the files of deleted records remain on disk.
    file_delete_delay_ms: i64 = "60000" in at_least(0),
        "file.delete.delay.ms" from "log.segment.delete.delay.ms", Topic;
    /// The number of records between two fsyncs. With 1, records are acknowledged after their fsync. With a
    /// higher number they are acknowledged before it, as in Kafka by default.
    flush_messages: i64 = "1" instead of "9223372036854775807" in at_least(1),
        "flush.messages" from "log.flush.interval.messages", Topic;
    /// The longest time until the fsync of a record, if flush.messages is above 1.
    flush_ms: i64 = "9223372036854775807" in at_least(0),
        "flush.ms" from "log.flush.interval.ms", Topic;
    /// Replicas that are copied no faster than follower.replication.throttled.rate while they are behind:
    /// PARTITION:BROKER, comma separated, or * for all.
    follower_replication_throttled_replicas: ThrottledReplicas = "" in repeats(),
        "follower.replication.throttled.replicas", Topic;
    /// How many bytes of records lie between two entries of a segment's offset index.
    index_interval_bytes: i32 = "4096" in at_least(0),
        "index.interval.bytes" from "log.index.interval.bytes", Topic;
    /// The longest time until a record is compacted, also if no more are written. The cleaner may
    /// take twice log.cleaner.backoff.ms to begin.
    max_compaction_lag_ms: i64 = "9223372036854775807" in at_least(1),
        "max.compaction.lag.ms" from "log.cleaner.max.compaction.lag.ms", Topic;
    /// The largest record of a compressed batch, in bytes.
    max_decompressed_message_bytes: i32 = "2147483639" in between(1, 2_147_483_639),
        "max.decompressed.message.bytes" from "max.decompressed.message.bytes", Topic;
    /// The largest batch of records, as stored, in bytes.
    max_message_bytes: i32 = "1048588" in at_least(0),
        "max.message.bytes" from "message.max.bytes", Topic;
    /// How far the timestamp of a record may be in the future.
    message_timestamp_after_max_ms: i64 = "3600000" in at_least(0),
        "message.timestamp.after.max.ms" from "log.message.timestamp.after.max.ms", Topic;
    /// How far the timestamp of a record may be in the past.
    message_timestamp_before_max_ms: i64 = "9223372036854775807" in at_least(0),
        "message.timestamp.before.max.ms" from "log.message.timestamp.before.max.ms", Topic;
    /// Whether a timestamp is the creation time of a record, or the time of its append.
    message_timestamp_type: TimestampType = "CreateTime" in any(),
        "message.timestamp.type" from "log.message.timestamp.type", Topic;
    /// Leaders that give records no faster than leader.replication.throttled.rate to followers that are
    /// behind: PARTITION:BROKER, comma separated, or * for all.
    leader_replication_throttled_replicas: ThrottledReplicas = "" in repeats(),
        "leader.replication.throttled.replicas", Topic;
    /// A log is compacted when more than this part of it is new since the last compaction.
    min_cleanable_dirty_ratio: f64 = "0.5" in RATIO,
        "min.cleanable.dirty.ratio" from "log.cleaner.min.cleanable.ratio", Topic;
    /// A record is kept for at least this time, even if there is a newer one with its key.
    min_compaction_lag_ms: i64 = "0" in at_least(0),
        "min.compaction.lag.ms" from "log.cleaner.min.compaction.lag.ms", Topic;
    /// The number of in-sync replicas that a write with acks=all needs.
    /// With fewer, consumers get no new records. If neither the topic nor the brokers set this, a topic
    /// with three replicas needs two.
    min_insync_replicas: i32 = "1" in at_least(1),
        "min.insync.replicas" from "min.insync.replicas", Topic;
    /// How many bytes of a tiered partition stay on the disk; -2 means as retention.bytes.
    local_retention_bytes: i64 = "-2" in at_least(-2),
        "local.retention.bytes" from "log.local.retention.bytes", Topic;
    /// How long the records of a tiered topic stay on the disk; -2 means as retention.ms.
    local_retention_ms: i64 = "-2" in at_least(-2),
        "local.retention.ms" from "log.local.retention.ms", Topic;
    /// A closed segment of a tiered topic is uploaded when this many bytes follow it; -1 means as
    /// local.retention.bytes.
    remote_copy_lag_bytes: i64 = "-1" in at_least(-1),
        "remote.copy.lag.bytes" from "log.remote.copy.lag.bytes", Topic;
    /// A closed segment of a tiered topic is uploaded when it has this age; -1 means as
    /// local.retention.ms.
    remote_copy_lag_ms: i64 = "0" in at_least(-1),
        "remote.copy.lag.ms" from "log.remote.copy.lag.ms", Topic;
    /// Stops the uploads of a tiered topic. Records that are already in the object store are still
    /// served.
    remote_log_copy_disable: bool = "false" in any(),
        "remote.log.copy.disable", Topic;
    /// Allows remote.storage.enable=false, which deletes the records that only the object store
    /// has.
    remote_log_delete_on_disable: bool = "false" in any(),
        "remote.log.delete.on.disable", Topic;
    /// Whether old records move to the object store. All brokers need object.store.url.
    remote_storage_enable: bool = "false" in any(),
        "remote.storage.enable", Topic;
    /// How many bytes of a partition are kept; -1 means no limit.
    retention_bytes: i64 = "-1" in any(), "retention.bytes" from "log.retention.bytes", Topic;
    /// How long records are kept; -1 means for ever.
    retention_ms: i64 = "604800000" in at_least(-1),
        "retention.ms" from "log.retention.ms", Topic;
    /// The largest segment of a log, in bytes.
    segment_bytes: i32 = "1073741824" in at_least(1 << 20),
        "segment.bytes" from "log.segment.bytes", Topic;
    /// The largest index of a segment, in bytes. When an index is full, a new segment begins.
    segment_index_bytes: i32 = "10485760" in at_least(4),
        "segment.index.bytes" from "log.index.size.max.bytes", Topic;
    /// A random time up to this is subtracted from segment.ms, so that logs do not roll at the same time.
    segment_jitter_ms: i64 = "0" in at_least(0),
        "segment.jitter.ms" from "log.roll.jitter.ms", Topic;
    /// After this time the next record begins a new segment, even if the old one is not full.
    segment_ms: i64 = "604800000" in at_least(1), "segment.ms" from "log.roll.ms", Topic;
    /// Whether a replica outside the ISR may become the leader when no other one can. Acknowledged
    /// records are lost then.
    unclean_leader_election_enable: bool = "false" in any(),
        "unclean.leader.election.enable" from "unclean.leader.election.enable", Topic;
}

impl TopicConfig {
    /// Resolves the options of a topic from its overrides and the broker's layers. Unknown names are
    /// ignored: a data directory may carry them from elsewhere.
    pub fn resolve(
        overrides: &BTreeMap<String, String>,
        broker: &Layers,
    ) -> Result<TopicConfig, ConfigError> {
        let mut config = TopicConfig::read(|option| match overrides.get(option.name) {
            None => inherited(option, broker),
            Some(text) => option.check(text).map(Some).map_err(|invalid| ConfigError {
                invalid: Box::new(invalid),
                place: Source::Topic.to_string(),
                allowed: option.allowed(),
                default: option.default_text().unwrap_or("not set"),
            }),
        })?;
        // A new default of the brokers must not hide the records that only the object store has.
        config.cleanup_policy.compact &=
            !config.remote_storage_enable || overrides.contains_key("cleanup.policy");
        Ok(config)
    }
}

impl Default for TopicConfig {
    fn default() -> TopicConfig {
        TopicConfig::resolve(&BTreeMap::new(), &Layers::default())
            .expect("a test checks every default")
    }
}

/// The value of a topic option that the topic does not set itself.
pub fn inherited(option: &'static Opt, broker: &Layers) -> Result<Option<String>, ConfigError> {
    let Some(name) = option.broker_name else {
        return Ok(option.default_text().map(str::to_owned));
    };
    for (name, unit) in fallbacks(name) {
        let option = find(BROKER_OPTIONS, name).expect("a test looks every one of them up");
        if let Some(text) = broker.effective(option)? {
            return Ok(Some(in_millis(text, unit)));
        }
    }
    Ok(option.default_text().map(str::to_owned))
}

/// The broker options that decide the value, the strongest first, with their units in milliseconds.
pub fn fallbacks(broker_name: &'static str) -> Vec<(&'static str, i64)> {
    const MINUTE: i64 = 60_000;
    const HOUR: i64 = 60 * MINUTE;
    let mut chain = vec![(broker_name, 1)];
    match broker_name {
        "log.retention.ms" => {
            chain.extend([("log.retention.minutes", MINUTE), ("log.retention.hours", HOUR)]);
        }
        "log.retention.minutes" => chain.push(("log.retention.hours", HOUR)),
        "log.roll.ms" => chain.push(("log.roll.hours", HOUR)),
        "log.roll.jitter.ms" => chain.push(("log.roll.jitter.hours", HOUR)),
        "log.flush.interval.ms" => chain.push(("log.flush.scheduler.interval.ms", 1)),
        _ => {}
    }
    chain
}

/// -1 is for ever in any unit.
fn in_millis(text: String, unit: i64) -> String {
    if unit == 1 {
        return text;
    }
    match text.parse::<i64>() {
        Ok(count) if count >= 0 => count.saturating_mul(unit).to_string(),
        _ => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layers::{Origin, Setting};

    fn layers(pairs: &[(&str, &str)]) -> Layers {
        let setting =
            |value: &str| Setting { value: value.to_owned(), origin: Origin::CommandLine };
        let pairs = pairs.iter().map(|(name, value)| ((*name).to_owned(), setting(value)));
        Layers::new(pairs.collect())
    }

    fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn without_overrides_a_topic_has_its_own_defaults() {
        for option in TOPIC_OPTIONS {
            let broker = inherited(option, &Layers::default()).unwrap();
            assert_eq!(broker.as_deref(), option.default_text(), "{}", option.name);
        }
    }

    #[test]
    fn every_fallback_is_an_option_of_the_broker() {
        for option in TOPIC_OPTIONS {
            for (name, _) in option.broker_name.into_iter().flat_map(fallbacks) {
                assert!(find(BROKER_OPTIONS, name).is_some(), "{name}");
            }
        }
    }

    #[test]
    fn the_topic_speaks_over_the_broker() {
        let mut broker = layers(&[("message.max.bytes", "10"), ("log.segment.bytes", "2000000")]);
        broker.set_cluster(map(&[("message.max.bytes", "20")]));
        let config = TopicConfig::resolve(&map(&[("segment.bytes", "3000000")]), &broker).unwrap();
        assert_eq!(config.max_message_bytes, 20);
        assert_eq!(config.segment_bytes, 3_000_000);
    }

    #[test]
    fn the_finer_unit_of_time_wins() {
        let retention = |pairs: &[(&str, &str)]| {
            TopicConfig::resolve(&BTreeMap::new(), &layers(pairs)).unwrap().retention_ms
        };
        assert_eq!(retention(&[("log.retention.hours", "1")]), 3_600_000);
        assert_eq!(
            retention(&[("log.retention.hours", "1"), ("log.retention.minutes", "2")]),
            120_000
        );
        assert_eq!(retention(&[("log.retention.minutes", "2"), ("log.retention.ms", "5")]), 5);
        assert_eq!(retention(&[("log.retention.hours", "-1")]), -1);
    }

    #[test]
    fn a_time_that_a_finer_unit_hides_may_be_out_of_range() {
        let is_valid =
            |layers: &Layers| BROKER_OPTIONS.iter().all(|option| layers.effective(option).is_ok());
        let zero_hours = ("log.retention.hours", "0");
        let zero_minutes = ("log.retention.minutes", "0");

        assert!(is_valid(&layers(&[zero_hours, ("log.retention.minutes", "10")])));
        assert!(is_valid(&layers(&[zero_hours, zero_minutes, ("log.retention.ms", "5")])));
        assert!(!is_valid(&layers(&[zero_minutes, ("log.retention.hours", "1")])));
        assert!(!is_valid(&layers(&[("log.retention.hours", "x"), ("log.retention.ms", "5")])));

        let mut dynamic = layers(&[zero_hours]);
        dynamic.set_cluster(map(&[("log.retention.ms", "5")]));
        assert!(!is_valid(&dynamic));
    }
}
