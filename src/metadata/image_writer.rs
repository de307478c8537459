//! Turns an image into the records of a snapshot. Replaying them gives the same image. Pure.
//!
//! Features come first, and metadata.version before all others, because it decides the versions of
//! the following records.

use std::sync::Arc;

use ottla_protocol::messages::MetadataRecord;
use ottla_protocol::messages::config_record::ConfigRecord;
use ottla_protocol::messages::feature_level_record::FeatureLevelRecord;
use ottla_protocol::messages::producer_ids_record::ProducerIdsRecord;
use ottla_protocol::messages::topic_record::TopicRecord;
use ottla_protocol::messages::zk_migration_state_record::ZkMigrationStateRecord;
use ottla_protocol::wire::Text;

use crate::acls;
use crate::image::MetadataImage;
use crate::record::{
    METADATA_VERSION, MetadataVersion, controller_record, partition_record, register_record,
};

pub fn records(image: &MetadataImage) -> Vec<MetadataRecord> {
    lazy_records(image).collect()
}

/// As `records`. The records of a million ACLs would take more memory than the image.
pub fn lazy_records(image: &MetadataImage) -> impl Iterator<Item = MetadataRecord> {
    let acls = image.acls.iter().map(|(id, acl)| acls::record(id, acl).into());
    all_but_acls(image).into_iter().chain(acls)
}

fn all_but_acls(image: &MetadataImage) -> Vec<MetadataRecord> {
    let mut records = Vec::new();
    let first = image.features.get_key_value(METADATA_VERSION);
    let others = image.features.iter().filter(|(name, _)| ***name != *METADATA_VERSION);
    for (name, &feature_level) in first.into_iter().chain(others) {
        records.push(FeatureLevelRecord { name: Text::new(name), feature_level }.into());
    }
    for broker in image.brokers.values() {
        records.push(register_record(broker).into());
    }
    if MetadataVersion::of(image).has_controller_registration() {
        records.extend(image.controllers.values().map(|node| controller_record(node).into()));
    }
    for topic in image.topics.values() {
        records.push(TopicRecord { name: Text::new(&topic.name), topic_id: topic.id }.into());
        let partitions = topic.partitions.iter();
        records.extend(partitions.map(|(&index, p)| partition_record(topic.id, index, p).into()));
    }
    for (resource, overrides) in image.configs.iter() {
        let config = |(name, value): (&Arc<str>, &Arc<str>)| ConfigRecord {
            resource_type: resource.kind,
            resource_name: Text::new(&resource.name),
            name: Text::new(name),
            value: Some(Text::new(value)),
        };
        records.extend(overrides.iter().map(|entry| config(entry).into()));
    }
    write_users(image, &mut records);
    if image.next_producer_id > 0 {
        let (broker_id, broker_epoch) = (-1, -1);
        let next_producer_id = image.next_producer_id;
        records.push(ProducerIdsRecord { broker_id, broker_epoch, next_producer_id }.into());
    }
    records
}

fn write_users(image: &MetadataImage, records: &mut Vec<MetadataRecord>) {
    records.extend(image.credentials.scram.values().map(|record| (**record).clone().into()));
    records.extend(image.quotas.records().map(MetadataRecord::from));
    records.extend(image.credentials.tokens.values().map(|record| (**record).clone().into()));
    let state = image.unmanaged.zk_migration_state;
    records.extend(state.map(|state| ZkMigrationStateRecord { zk_migration_state: state }.into()));
}
