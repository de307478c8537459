//! The options of topics, as the metadata and the broker give them.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_config::settings::Settings;
use ottla_config::tables::topic::TopicConfig;
use ottla_metadata::image::MetadataImage;

/// The options of the topics of one image: looked up once for all partitions of a topic.
pub(super) struct TopicConfigs<'a> {
    settings: Arc<Settings>,
    pub image: &'a MetadataImage,
    resolved: BTreeMap<Arc<str>, Arc<TopicConfig>>,
}

impl TopicConfigs<'_> {
    pub(super) fn new(settings: Arc<Settings>, image: &MetadataImage) -> TopicConfigs<'_> {
        TopicConfigs { settings, image, resolved: BTreeMap::new() }
    }

    pub(super) fn get(&mut self, topic: &Arc<str>) -> Arc<TopicConfig> {
        let look_up = || topic_config(&self.settings, self.image, topic);
        self.resolved.entry(topic.clone()).or_insert_with(look_up).clone()
    }
}

fn topic_config(settings: &Settings, image: &MetadataImage, topic: &str) -> Arc<TopicConfig> {
    let mut config = image.topic_options(topic, &settings.layers);
    if settings.config.log_retention_time_paused {
        config.retention_ms = -1;
    }

    // A mirror deletes only behind its source, whose options may have changed since they were copied.
    if image.mirror_source(topic).is_some() {
        config.retention_ms = -1;
        config.retention_bytes = -1;
    }
    Arc::new(config)
}

pub fn owned((name, value): (&Arc<str>, &Arc<str>)) -> (String, String) {
    (name.to_string(), value.to_string())
}
