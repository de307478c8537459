//! The first records of a cluster. Pure.
//!
//! Formatting writes the feature levels into the bootstrap snapshot. The first active controller
//! copies them into the log, in one transaction, with the configuration that they need.

use ottla_metadata::image::ConfigResource;
use ottla_metadata::record::{METADATA_VERSION, MetadataVersion};
use ottla_protocol::messages::MetadataRecord;
use ottla_protocol::messages::abort_transaction_record::AbortTransactionRecord;
use ottla_protocol::messages::begin_transaction_record::BeginTransactionRecord;
use ottla_protocol::messages::config_record::ConfigRecord;
use ottla_protocol::messages::end_transaction_record::EndTransactionRecord;
use ottla_protocol::messages::feature_level_record::FeatureLevelRecord;
use ottla_protocol::wire::Text;

use crate::features::{ELR_VERSION, FEATURES};

pub fn default_metadata_version() -> MetadataVersion {
    let version = FEATURES.iter().find(|feature| feature.name == METADATA_VERSION);
    MetadataVersion(version.expect("the table begins with it").default_level)
}

/// The records of the bootstrap snapshot. kraft.version is not among them: it is in a control
/// record.
pub fn format_records() -> Vec<MetadataRecord> {
    levels_with(default_metadata_version().0)
}

fn levels_with(metadata_version: i16) -> Vec<MetadataRecord> {
    let levels = FEATURES.iter().map(|it| (it.name, it.level_with(metadata_version)));
    let stored = levels.filter(|&(name, level)| level > 0 && name != "kraft.version");
    let record = |name, feature_level| FeatureLevelRecord { name: Text::new(name), feature_level };
    stored.map(|(name, level)| record(name, level).into()).collect()
}

/// `records` behind those of `format_records`. A level among them replaces the default of its feature, and an
/// earlier metadata.version brings the defaults of its release.
pub(crate) fn with_defaults(
    records: &[MetadataRecord],
    release: Option<&str>,
) -> Vec<MetadataRecord> {
    let version =
        metadata_version(records).or_else(|| metadata_version(&[release_record(release?)?]));
    let mut all = version.map_or_else(format_records, |it| levels_with(it.0));
    let defaults = all.len();
    for record in records {
        let is_same = |default: &&mut MetadataRecord| match (&**default, record) {
            (MetadataRecord::FeatureLevel(a), MetadataRecord::FeatureLevel(b)) => a.name == b.name,
            _ => false,
        };
        match all[..defaults].iter_mut().find(is_same) {
            Some(default) => *default = record.clone(),
            None => all.push(record.clone()),
        }
    }
    all
}

fn metadata_version(records: &[MetadataRecord]) -> Option<MetadataVersion> {
    records.iter().find_map(|record| match record {
        MetadataRecord::FeatureLevel(feature) if &*feature.name == METADATA_VERSION => {
            Some(MetadataVersion(feature.feature_level))
        }
        _ => None,
    })
}

/// The level of metadata.version for a release of Kafka such as `4.3` or `4.4-IV1`. A new cluster has features that
/// releases before 4.1 lack.
pub fn release_record(release: &str) -> Option<MetadataRecord> {
    const LEVELS: [&str; 7] =
        ["4.1-IV1", "4.2-IV0", "4.2-IV1", "4.3-IV0", "4.4-IV0", "4.4-IV1", "4.4-IV2"];
    let minor: Vec<&str> = release.split('.').take(2).collect();
    let is_named =
        |name: &&str| *name == release || name.starts_with(&format!("{}-", minor.join(".")));
    let feature_level = 27 + LEVELS.iter().rposition(is_named)? as i16;
    Some(FeatureLevelRecord { name: Text::new(METADATA_VERSION), feature_level }.into())
}

/// The first records of a cluster, from the records of the bootstrap snapshot and the controller's own
/// `min.insync.replicas`.
pub fn activation_records(
    bootstrap: &[MetadataRecord],
    min_insync_replicas: &str,
) -> Vec<MetadataRecord> {
    let mut records = bootstrap.to_vec();
    let level = metadata_version(bootstrap);
    let elr = |record: &MetadataRecord| match record {
        MetadataRecord::FeatureLevel(feature) => {
            &*feature.name == ELR_VERSION && feature.feature_level > 0
        }
        _ => false,
    };
    // A restored cluster has its own.
    let is_minimum = |record: &MetadataRecord| matches!(record, MetadataRecord::Config(it) if it.resource_name.is_empty() && &*it.name == "min.insync.replicas");
    if bootstrap.iter().any(elr) && !bootstrap.iter().any(is_minimum) {
        // Eligible leader replicas (KIP-966) need one min.insync.replicas for the whole cluster.
        let minimum = ConfigRecord {
            resource_type: ConfigResource::BROKER,
            resource_name: Text::new(""),
            name: Text::new("min.insync.replicas"),
            value: Some(Text::new(min_insync_replicas)),
        };
        records.push(minimum.into());
    }
    match level.is_some_and(MetadataVersion::has_transactions) {
        true => in_transaction("Bootstrap records", records),
        false => records,
    }
}

/// The records as one metadata transaction (KIP-868): in several batches, too, all count or none.
pub fn in_transaction(name: &str, mut records: Vec<MetadataRecord>) -> Vec<MetadataRecord> {
    records.insert(0, BeginTransactionRecord { name: Some(Text::new(name)) }.into());
    records.push(EndTransactionRecord::default().into());
    records
}

/// Aborts a metadata transaction that the previous controller did not complete.
pub fn abort_record() -> MetadataRecord {
    let reason = Some(Text::new("the controller changed before the transaction ended"));
    AbortTransactionRecord { reason }.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_earlier_release_begins_with_the_levels_that_it_knows() {
        for (release, wanted) in
            [("4.1", [0, 0]), ("4.2-IV0", [1, 0]), ("4.3", [1, 1]), ("4.4", [2, 1])]
        {
            let mut image = ottla_metadata::image::MetadataImage::default();
            for record in with_defaults(&[release_record(release).unwrap()], None) {
                image.apply(&record, 0).unwrap();
            }
            assert_eq!(["share.version", "streams.version"].map(|it| image.feature(it)), wanted);
        }
    }

    #[test]
    fn the_first_records_are_one_transaction_where_the_level_has_them() {
        use MetadataRecord::{BeginTransaction, EndTransaction};
        let records = activation_records(&format_records(), "1");
        assert!(matches!(records[..], [BeginTransaction(_), .., EndTransaction(_)]));
        let old =
            [FeatureLevelRecord { name: Text::new(METADATA_VERSION), feature_level: 7 }.into()];
        assert_eq!(activation_records(&old, "1"), old);
    }
}
