//! The settings with which an acknowledged record can be lost.
//!
//! A file or a topic may bring them from Kafka, where a flush interval adds fsyncs. Here it takes
//! them away, so the operator is told.

use crate::layers::Layers;

/// What is lost with this setting of a broker or a topic, and how to prevent that.
pub fn risk(name: &str, value: &str) -> Option<&'static str> {
    let value = value.trim();
    match name {
        "flush.messages" | "log.flush.interval.messages"
            if value.parse().is_ok_and(|count: i64| count > 1) =>
        {
            Some(
                "records are acknowledged before their fsync, and a power cut may lose them; \
                 remove the option to have each record synced first",
            )
        }
        "unclean.leader.election.enable" if value.eq_ignore_ascii_case("true") => Some(
            "a replica that lacks acknowledged records may become the leader; remove the option \
             to wait for a complete one",
        ),
        _ => None,
    }
}

/// One line for each such setting in the configuration of a node.
pub fn warnings(layers: &Layers) -> Vec<String> {
    let lines = layers.startup_settings().iter().filter_map(|(name, setting)| {
        let risk = risk(name, &setting.value)?;
        Some(format!(
            "{name}={} (set by {}) weakens durability: {risk}",
            setting.value, setting.origin
        ))
    });
    lines.collect()
}
