//! The options of a resource as they are stored, and as they are in force. Pure.
//!
//! The two differ only where a stored value is invalid. Snapshots and restores keep what is stored,
//! and all else reads what is in force, so no reader needs a fallback of its own.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_base::types::cold::ColdCollect;
use ottla_config::checks::substitute::Substitute;
use ottla_config::layers::Layers;
use ottla_config::tables::topic::TopicConfig;
use ottla_protocol::messages::config_record::ConfigRecord;

use crate::image::{ConfigOverrides, ConfigResource, MetadataImage, Substituted};

impl MetadataImage {
    /// Replaces all that is stored for `resource`.
    pub fn store_config(&mut self, resource: ConfigResource, stored: ConfigOverrides) {
        let names = stored.keys().cloned().collect();
        self.check_and_store(resource, stored, names);
    }

    pub(crate) fn set_config(&mut self, record: &ConfigRecord) {
        let resource = ConfigResource::new(record.resource_type, &record.resource_name);
        let name: Arc<str> = (*record.name).into();
        let mut stored = self.stored_config(&resource).clone();
        match &record.value {
            Some(value) => stored.insert(name.clone(), (**value).into()),
            None => stored.remove(&name),
        };

        // A resource may have thousands of keys, and those that were valid still are.
        let mut suspects = vec![name];
        if let Some(before) = self.substituted.get(&resource) {
            suspects.extend(before.substitutes.keys().cloned());
        }
        self.check_and_store(resource, stored, suspects);
    }

    fn check_and_store(
        &mut self,
        resource: ConfigResource,
        stored: ConfigOverrides,
        suspects: Vec<Arc<str>>,
    ) {
        match substituted(&resource, &stored, &suspects) {
            Some(substituted) => self.substituted.insert(resource.clone(), Arc::new(substituted)),
            None => self.substituted.remove(&resource),
        };

        if stored.is_empty() {
            self.configs.remove(&resource);
        } else {
            self.configs.insert(resource, Arc::new(stored));
        }
    }

    /// The options that are in force for `topic`, on a node with these `layers`.
    pub fn topic_options(&self, topic: &str, layers: &Layers) -> TopicConfig {
        let own = self.config(&ConfigResource::topic(topic)).iter();
        let own = own.map(|(name, value)| (name.to_string(), value.to_string())).cold_collect();
        TopicConfig::resolve(&own, layers).expect("only valid values are in force")
    }
}

/// `None` if the stored values of all `suspects` are valid.
fn substituted(
    resource: &ConfigResource,
    stored: &ConfigOverrides,
    suspects: &[Arc<str>],
) -> Option<Substituted> {
    let owner = resource.owner()?;
    let mut substitutes = BTreeMap::new();
    for (name, value) in suspects.iter().filter_map(|name| stored.get_key_value(name)) {
        if let Some(substitute) = Substitute::of(owner, name, value) {
            substitutes.insert(name.clone(), substitute);
        }
    }
    if substitutes.is_empty() {
        return None;
    }
    prevent_lockout(stored, &mut substitutes);

    let mut in_force = stored.clone();
    for (name, substitute) in &substitutes {
        match &substitute.value {
            Some(value) => in_force.insert(name.clone(), value.as_str().into()),
            None => in_force.remove(name),
        };
    }
    Some(Substituted { in_force, substitutes })
}

/// With a limit of 0 that has lost all its exceptions, nobody could connect to correct them.
fn prevent_lockout(stored: &ConfigOverrides, substitutes: &mut BTreeMap<Arc<str>, Substitute>) {
    const LIMIT: &str = "max.connections.per.ip";

    let exceptions = substitutes.get("max.connections.per.ip.overrides");
    let admits_nobody = exceptions.is_some_and(|exceptions| exceptions.value.is_none())
        && stored.get(LIMIT).is_some_and(|limit| limit.trim().parse() == Ok(0));
    if admits_nobody {
        let reason = "None of its overrides is valid, so no client could connect".to_owned();
        substitutes.insert(LIMIT.into(), Substitute { reason, value: None });
    }
}

#[cfg(test)]
mod tests {
    use ottla_config::option::Opt;
    use ottla_config::tables::broker::{BROKER_OPTIONS, BrokerConfig};
    use ottla_config::tables::quota::{QUOTA_OPTIONS, ReplicationQuotas};
    use ottla_config::tables::topic::TOPIC_OPTIONS;

    use super::*;

    #[test]
    fn whatever_is_stored_the_options_in_force_can_be_read() {
        for text in ["", ",", "x", "-3", "0", "1.5", "NaN", "inf", "1e30", "*,0:1", "4294967296"] {
            let stored = |option: &Opt| (option.name.into(), text.into());
            let of_brokers = BROKER_OPTIONS.iter().chain(QUOTA_OPTIONS).map(stored);
            let mut image = MetadataImage::default();
            image.store_config(ConfigResource::all_brokers(), of_brokers.collect());
            image.store_config(
                ConfigResource::topic("t"),
                TOPIC_OPTIONS.iter().map(stored).collect(),
            );

            let in_force = image.config(&ConfigResource::all_brokers()).iter();
            let mut layers = Layers::default();
            layers.set_cluster(
                in_force.map(|(name, value)| (name.to_string(), value.to_string())).collect(),
            );

            assert!(BrokerConfig::resolve(&layers).unwrap().max_connections_per_ip > 0, "{text}");
            assert!(ReplicationQuotas::resolve(&layers).is_ok(), "{text}");
            for topic in ["t", "inheriting"] {
                let options = image.topic_options(topic, &layers);
                assert_eq!(options.total_retention(), (None, None), "{text}");
                assert!(!options.unclean_leader_election_enable, "{text}");
            }
        }
    }
}
