//! The option that makes a topic the mirror of a topic in another cluster.

use std::fmt;

use ottla_base::types::TopicId;

use crate::option::{Dynamic, Kind, Opt};

pub const SOURCE: &str = "mirror.source";

/// Kafka has no such option, so a topic shows it only if it is set.
pub const OF_MIRRORS: &[Opt] = &[Opt::new(SOURCE, Kind::String, "null")
    .dynamic(Dynamic::Topic)
    .verify(check_source)
    .doc("The cluster and the topic that this topic mirrors: CLUSTER_ID/TOPIC_ID. `ottla mirror run` sets it when it creates the topic. While it is set, no producer can write. Once unset, it cannot be set again.")];

/// The value of the option.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MirrorSource {
    pub cluster_id: String,
    /// Zero if the topics of the source have no ids.
    pub topic_id: TopicId,
}

impl MirrorSource {
    pub fn parse(text: &str) -> Option<MirrorSource> {
        let (cluster_id, topic_id) = text.trim().rsplit_once('/')?;
        Some(MirrorSource {
            cluster_id: cluster_id.to_owned(),
            topic_id: TopicId::parse(topic_id)?,
        })
    }
}

impl fmt::Display for MirrorSource {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{}", self.cluster_id, self.topic_id)
    }
}

fn check_source(text: &str) -> Result<(), String> {
    match MirrorSource::parse(text) {
        Some(_) => Ok(()),
        None => Err("Expected CLUSTER_ID/TOPIC_ID. `ottla mirror run` sets this option".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_reads_back_as_written_also_without_a_topic_id() {
        for topic_id in [TopicId([7; 16]), TopicId::ZERO] {
            let source = MirrorSource { cluster_id: "with/a/slash".to_owned(), topic_id };
            assert_eq!(MirrorSource::parse(&source.to_string()), Some(source));
        }
        assert!(OF_MIRRORS[0].check("orders").is_err());
    }
}
