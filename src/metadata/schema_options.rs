//! What the metadata says about the schema registry. Pure.

use ottla_config::values::schemas::{OWNER, SchemaRules, TOPIC};

use crate::image::{ConfigResource, MetadataImage};

impl MetadataImage {
    /// `None` unless the built-in registry owns this topic.
    pub fn registry_owner(&self, topic: &str) -> Option<&str> {
        (topic == TOPIC).then(|| self.topic_config(topic, OWNER))?
    }

    pub fn schema_rules(&self, topic: &str) -> Option<SchemaRules> {
        let overrides = self.config(&ConfigResource::topic(topic));
        SchemaRules::of(&|name| overrides.get(name).map(|value| &**value))
    }
}
