//! What `ottla storage info` says about a node that has run Kafka: what would stop the start, and
//! which defaults will change.
//!
//! Kafka may run meanwhile, and the user may have only the right to read.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, BufReader, Read, Seek};
use std::ops::Bound;
use std::path::{Path, PathBuf};

use ottla_base::env::Env;
use ottla_base::env::disk::Disk;
use ottla_base::env::erased::DynEnv;
use ottla_base::types::NodeId;
use ottla_commands::progress;
use ottla_config::sources::builder::StartupConfig;
use ottla_config::tables::broker::BROKER_OPTIONS;
use ottla_config::values::store::TIERED;
use ottla_controller::features;
use ottla_metadata::image::MetadataImage;
use ottla_metadata::record::{METADATA_VERSION, MetadataVersion};
use ottla_protocol::records::batch::{BatchHeader, HEADER_BYTES};
use ottla_storage::directory::error::{DirectoryError, io_error};
use ottla_storage::directory::meta_properties::MetaProperties;
use ottla_storage::directory::name::{LogState, METADATA_TOPIC, TopicPartition};
use ottla_storage::directory::{from_kafka, offset_checkpoint};
use ottla_storage::log::old_format;
use serde::Serialize;

/// The level of 4.0-IV0. A cluster below it may still run Kafka 3.
const KAFKA_4: MetadataVersion = MetadataVersion(22);

/// Kafka's tiered storage lists its objects in this topic. Our own tiers have no such topic.
const REMOTE_LOG_METADATA: &str = "__remote_log_metadata";

/// The options of ours whose defaults Kafka 4 has changed, with their defaults in Kafka 3.9.
const KAFKA_3_DEFAULTS: [(&str, &str); 3] = [
    ("group.consumer.migration.policy", "disabled"),
    ("log.message.timestamp.after.max.ms", "9223372036854775807"),
    ("num.recovery.threads.per.data.dir", "1"),
];

#[derive(Debug, Serialize)]
pub struct ChangedDefault {
    pub name: &'static str,
    pub kafka: &'static str,
    pub ottla: &'static str,
}

impl fmt::Display for ChangedDefault {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}: {} becomes {}", self.name, self.kafka, self.ottla)
    }
}

#[derive(Default)]
pub struct Inspection {
    /// The directory has partitions, and Ottla was not the last program to use them.
    pub is_of_kafka: bool,
    pub obstacles: Vec<DirectoryError>,
}

/// `paths` are all directories of the node.
pub fn inspect(
    env: &DynEnv,
    directory: &Path,
    properties: &MetaProperties,
    paths: &[PathBuf],
) -> Result<Inspection, DirectoryError> {
    let mut found = Inspection::default();
    found.obstacles.extend(from_kafka::check_migrated(env, directory, properties, paths).err());

    let mut logs = Vec::new();
    for entry in env.disk().list(directory).map_err(io_error("list", directory))? {
        if let Some((name, LogState::Live)) = TopicPartition::parse_directory_name(&entry.name)
            && entry.is_dir
            && name.topic != METADATA_TOPIC
        {
            logs.push((directory.join(entry.name), name.topic.to_string()));
        }
    }

    let has_own_checkpoints = from_kafka::CHECKPOINTS.iter().all(|which| {
        let text = fs::read_to_string(directory.join(which.file_name()));
        text.is_ok_and(|text| offset_checkpoint::has_checksum(&text))
    });
    found.is_of_kafka = !logs.is_empty() && !has_own_checkpoints && !properties.is_locked();
    if !found.is_of_kafka {
        return Ok(found);
    }

    let elsewhere = env.disk().foreign_dirs(directory).map_err(io_error("look at", directory))?;
    let bar = progress::items(logs.len() as u64).with_message("reading partitions");
    for (log, topic) in logs {
        if elsewhere.contains(&log) {
            found.obstacles.push(DirectoryError::OtherFileSystem { path: log.clone() });
        }

        match newest_old_segment(env, &log) {
            Ok(Some(path)) => found.obstacles.push(DirectoryError::OldFormat { path, topic }),
            Ok(None) => {}
            // Kafka has deleted the topic meanwhile.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => found.obstacles.push(io_error("read", &log)(error)),
        }
        bar.inc(1);
    }
    Ok(found)
}

fn newest_old_segment(env: &DynEnv, log: &Path) -> io::Result<Option<PathBuf>> {
    for path in from_kafka::segments(env, log)? {
        let file = match File::open(&path) {
            // Kafka has removed the segment meanwhile.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            opened => opened?,
        };

        if has_old_message(file)? {
            return Ok(Some(path));
        }
    }
    Ok(None)
}

/// Reads the header of each batch, for which a start has no time. Old messages follow newer ones
/// if the format of a topic was lowered, or if its leaders had different formats.
fn has_old_message(segment: impl Read + Seek) -> io::Result<bool> {
    let mut reader = BufReader::new(segment);
    let mut head = Vec::new();
    loop {
        head.clear();
        reader.by_ref().take(HEADER_BYTES as u64).read_to_end(&mut head)?;

        let Ok(batch) = BatchHeader::parse(&head) else { break };
        reader.seek_relative(i64::from(batch.size_bytes()) - HEADER_BYTES as i64)?;
    }

    // The batches also end with the file, and where Kafka is still writing.
    let missing_bytes = u64::from(old_format::HEAD_BYTES) - head.len() as u64;
    reader.take(missing_bytes).read_to_end(&mut head)?;
    Ok(old_format::begins_with_message(&head))
}

/// What the metadata has that a start refuses.
pub fn obstacles_in(image: &MetadataImage) -> Vec<String> {
    let unfinished = from_kafka::check_migration_finished(image).err();

    let unsupported = features::check(image, &features::supported()).err().map(|feature| {
        let cure = match feature.level < feature.min {
            true => "Raise it with Kafka first: kafka-features.sh upgrade",
            false => "Lower it with kafka-features.sh downgrade, or use a newer release of Ottla",
        };
        format!("{feature}. {cure}")
    });
    unfinished.map(|error| error.to_string()).into_iter().chain(unsupported).collect()
}

/// A line for each topic that may have records in Kafka's tiered storage, for a node that has run
/// Kafka last.
pub fn tiered_topics(image: &MetadataImage) -> Vec<String> {
    if image.topic(REMOTE_LOG_METADATA).is_none() {
        return Vec::new();
    }

    let mut lines = Vec::new();
    for topic in image.topics_by_name(Bound::Unbounded) {
        let name = &topic.name;
        let value = image.topic_config(name, TIERED).unwrap_or_default();
        if value.trim().eq_ignore_ascii_case("true") {
            lines.push(format!(
                "topic {name} uses Kafka's tiered storage, whose objects Ottla does not read. Copy \
                 it to a topic without tiers, or give up the records that only the store has: set \
                 {TIERED}=false and remote.log.delete.on.disable=true with Kafka"
            ));
        }
    }
    lines
}

/// The options that nothing sets for this node, and whose defaults are not Kafka's.
pub fn changed_defaults(start: &StartupConfig, image: &MetadataImage) -> Vec<ChangedDefault> {
    let node = NodeId(start.config.node_id);
    let may_be_kafka_3 = MetadataVersion(image.feature(METADATA_VERSION)) < KAFKA_4;
    let is_set = |name: &str| {
        start.layers.startup(name).is_some()
            || image.broker_config(node, name).is_some()
            || (name == "log.dir" && start.layers.startup("log.dirs").is_some())
    };

    let mut changed = Vec::new();
    for option in BROKER_OPTIONS.iter().filter(|option| !is_set(option.name)) {
        let in_kafka_3 = KAFKA_3_DEFAULTS.iter().find(|(name, _)| *name == option.name);
        let in_kafka_3 = in_kafka_3.filter(|_| may_be_kafka_3).map(|(_, default)| *default);

        // Kafka does not start without an option that has no default there.
        let in_kafka_4 = option.kafka_default_text().filter(|default| *default != "none");
        if let Some((kafka, ottla)) = in_kafka_3.or(in_kafka_4).zip(option.default_text()) {
            changed.push(ChangedDefault { name: option.name, kafka, ottla });
        }
    }
    changed
}

#[cfg(test)]
mod tests {
    use ottla_base::types::TopicId;
    use ottla_config::layers::Origin;
    use ottla_config::sources::builder::ConfigBuilder;
    use ottla_metadata::image::ConfigResource;
    use ottla_protocol::messages::config_record::ConfigRecord;
    use ottla_protocol::messages::topic_record::TopicRecord;
    use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord};
    use ottla_protocol::wire::Text;

    use super::*;

    fn image_at(level: i16) -> MetadataImage {
        let mut image = MetadataImage::default();
        image.features.insert(METADATA_VERSION.into(), level);
        image
    }

    fn batch_of(records: usize) -> Vec<u8> {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        for _ in 0..records {
            builder.push(NewRecord::default());
        }
        builder.build().to_vec()
    }

    /// A message of format 1 without a value. Nothing here reads its checksum.
    fn old_message(key_bytes: u16) -> Vec<u8> {
        let mut message = vec![0_u8; 8];
        message.extend((22 + i32::from(key_bytes)).to_be_bytes());
        message.extend([0_u8, 0, 0, 0, 1, 0]);
        message.extend([0_u8; 8]);
        message.extend(i32::from(key_bytes).to_be_bytes());
        message.extend(vec![b'k'; key_bytes.into()]);
        message.extend([0xff_u8; 4]);
        message
    }

    fn is_found(parts: &[&[u8]]) -> bool {
        has_old_message(io::Cursor::new(parts.concat())).unwrap()
    }

    #[test]
    fn old_messages_are_found_anywhere_in_a_segment() {
        let small = batch_of(1);
        let large = batch_of(5000);

        for key_bytes in [0, 100, 10_000] {
            let old = old_message(key_bytes);
            assert!(is_found(&[&old, &small]), "first, with a key of {key_bytes}");
            assert!(is_found(&[&small, &large, &old, &small]), "inside, with a key of {key_bytes}");
            assert!(is_found(&[&large, &small, &old]), "last, with a key of {key_bytes}");
        }

        assert!(!is_found(&[]));
        assert!(!is_found(&[&small, &large, &[0; 5000]]), "a preallocated segment");
        for written in 0..=small.len() {
            assert!(!is_found(&[&large, &small[..written]]), "{written} bytes of the last batch");
        }
    }

    fn add_topic(image: &mut MetadataImage, name: &str, id: u8, tiered: &str) {
        let topic = TopicRecord { name: Text::new(name), topic_id: TopicId([id; 16]) };
        image.apply(&topic.into(), 0).unwrap();

        let option = ConfigRecord {
            resource_type: ConfigResource::TOPIC,
            resource_name: Text::new(name),
            name: Text::new(TIERED),
            value: Some(Text::new(tiered)),
        };
        image.apply(&option.into(), 0).unwrap();
    }

    #[test]
    fn only_topics_in_the_tiered_storage_of_kafka_are_named() {
        let mut image = image_at(KAFKA_4.0);
        add_topic(&mut image, "clicks", 1, "true");
        add_topic(&mut image, "orders", 2, "false");
        assert_eq!(tiered_topics(&image), [""; 0]);

        add_topic(&mut image, REMOTE_LOG_METADATA, 3, "false");
        let [line] = &tiered_topics(&image)[..] else { panic!("one is expected") };
        assert!(line.starts_with("topic clicks "), "{line}");
    }

    #[test]
    fn only_defaults_that_are_in_force_and_differ_are_listed() {
        let mut settings = ConfigBuilder::default();
        settings.set("log.dirs", "/data", Origin::CommandLine);
        settings.set("listeners", "PLAINTEXT://localhost:9092", Origin::CommandLine);
        settings.set("queued.max.request.bytes", "-1", Origin::CommandLine);
        let start = settings.build("localhost", true).unwrap();

        let names = |level| {
            let changed = changed_defaults(&start, &image_at(level));
            Vec::from_iter(changed.into_iter().map(|default| default.name))
        };
        assert_eq!(names(KAFKA_4.0), ["log.flush.interval.messages"]);
        assert_eq!(names(KAFKA_4.0 - 1).len(), 1 + KAFKA_3_DEFAULTS.len());
    }

    #[test]
    fn the_obstacles_in_the_metadata_are_named_with_their_cures() {
        assert_eq!(obstacles_in(&image_at(7)), [""; 0]);

        let mut image = image_at(6);
        image.unmanaged.zk_migration_state = Some(1);
        let [migration, level] = &obstacles_in(&image)[..] else { panic!("two are expected") };
        assert!(migration.contains("zookeeper.metadata.migration.enable"), "{migration}");
        assert!(level.contains("metadata.version at 6") && level.contains("upgrade"), "{level}");
    }
}
