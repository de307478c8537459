//! The features that this version supports, and their levels in a new cluster.
//! Both are those of Kafka 4.4. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_base::types::cold::ColdCollect;
use ottla_metadata::image::{FeatureRange, MetadataImage};
use ottla_metadata::record::METADATA_VERSION;
use ottla_protocol::messages::{broker_registration_request, controller_registration_request};
use ottla_protocol::wire::Text;

pub const ELR_VERSION: &str = "eligible.leader.replicas.version";
pub const KRAFT_VERSION: &str = "kraft.version";
/// A broker with an object store names this among its features. It has no level in the cluster.
pub const OBJECT_STORE: &str = "ottla.object.store";
/// The highest level of `OBJECT_STORE`. Release 0.5.0 writes no pages of manifests beside a broker
/// with a lower one.
const OBJECT_STORE_PAGES: i16 = 2;
/// Such a broker also names this, with 1 as its highest level if it has `backup.enable`.
pub const BACKUP: &str = "ottla.backup";
/// A broker that has the schema registry, and validates schemas, names this.
pub(crate) const SCHEMAS: &str = "ottla.schemas";
/// A broker that refuses the records of producers in a topic with `mirror.source` names this.
pub(crate) const MIRROR: &str = "ottla.mirror";
/// A broker that was started with `min.insync.replicas` names this, with that value as its highest level.
pub(crate) const MIN_ISR_IN_FILE: &str = "ottla.min.insync.replicas";
/// A controller names this if its node will register a broker, too.
pub(crate) const ALSO_BROKER: &str = "ottla.also.broker";

pub struct Feature {
    pub name: &'static str,
    pub range: FeatureRange,
    /// The level in a new cluster; 0 means off.
    pub default_level: i16,
}

const fn feature(name: &'static str, min: i16, max: i16, fresh: i16) -> Feature {
    Feature { name, range: FeatureRange { min, max }, default_level: fresh }
}

/// metadata.version comes first: it decides how the others are written. 33 is 4.4-IV2.
pub const FEATURES: &[Feature] = &[
    feature(METADATA_VERSION, 7, 33, 33),
    feature(ELR_VERSION, 0, 1, 1),
    feature("group.version", 0, 1, 1),
    feature(KRAFT_VERSION, 0, 1, 1),
    feature("share.version", 0, 2, 2),
    feature("streams.version", 0, 1, 1),
    feature("transaction.version", 0, 2, 2),
];

impl Feature {
    /// The level in a new cluster that begins with an earlier release, from 4.1-IV1 (27) on.
    pub fn level_with(&self, metadata_version: i16) -> i16 {
        match (self.name, metadata_version) {
            (METADATA_VERSION, level) => level,
            ("share.version", ..28) | ("streams.version", ..29) => 0,
            ("share.version", ..31) => 1,
            _ => self.default_level,
        }
    }
}

pub fn supported() -> BTreeMap<Arc<str>, FeatureRange> {
    FEATURES.iter().map(|feature| (feature.name.into(), feature.range)).cold_collect()
}

/// The supported ranges, for BrokerRegistration.
pub fn of_broker() -> Vec<broker_registration_request::Feature> {
    let feature = |feature: &Feature| broker_registration_request::Feature {
        name: Text::new(feature.name),
        min_supported_version: feature.range.min,
        max_supported_version: feature.range.max,
    };
    FEATURES.iter().map(feature).collect()
}

pub fn object_store() -> broker_registration_request::Feature {
    broker_registration_request::Feature {
        name: Text::new(OBJECT_STORE),
        min_supported_version: 0,
        max_supported_version: OBJECT_STORE_PAGES,
    }
}

pub fn backup(is_enabled: bool) -> broker_registration_request::Feature {
    broker_registration_request::Feature {
        name: Text::new(BACKUP),
        max_supported_version: is_enabled.into(),
        ..object_store()
    }
}

pub fn schemas() -> broker_registration_request::Feature {
    broker_registration_request::Feature {
        name: Text::new(SCHEMAS),
        min_supported_version: 0,
        max_supported_version: 1,
    }
}

pub fn mirror() -> broker_registration_request::Feature {
    broker_registration_request::Feature { name: Text::new(MIRROR), ..schemas() }
}

pub fn min_isr_in_file(min_isr: usize) -> broker_registration_request::Feature {
    broker_registration_request::Feature {
        name: Text::new(MIN_ISR_IN_FILE),
        min_supported_version: 0,
        max_supported_version: i16::try_from(min_isr).unwrap_or(i16::MAX),
    }
}

/// The supported ranges, for the ControllerRegistration of a node that is only a controller.
pub fn of_controller() -> Vec<controller_registration_request::Feature> {
    let feature = |feature: &Feature| controller_registration_request::Feature {
        name: Text::new(feature.name),
        min_supported_version: feature.range.min,
        max_supported_version: feature.range.max,
    };
    FEATURES.iter().map(feature).collect()
}

pub fn also_broker() -> controller_registration_request::Feature {
    controller_registration_request::Feature {
        name: Text::new(ALSO_BROKER),
        min_supported_version: 0,
        max_supported_version: 1,
    }
}

/// The features that clients miss while they are below the level of a new cluster, and what they bring.
const FOR_CLIENTS: [(&str, &str); 4] = [
    ("group.version", "consumers with group.protocol=consumer"),
    ("share.version", "share groups and their dead letters"),
    ("streams.version", "Kafka Streams with group.protocol=streams"),
    ("transaction.version", "the transaction protocol of KIP-890"),
];

/// A line for the log with the command that raises the features for clients, if every node supports a higher
/// level. A level is never raised automatically: older nodes could not join any more.
pub fn upgrade_advice(image: &MetadataImage, bootstrap: &str) -> Option<String> {
    let (mut levels, mut flags) = (Vec::new(), String::new());
    for (name, purpose) in FOR_CLIENTS {
        let brokers = image.brokers.values().map(|broker| &broker.features);
        let nodes = brokers.chain(image.controllers.values().map(|it| &it.features));
        let supported = nodes.map(|ranges| ranges.get(name).map_or(0, |range| range.max));
        let own = FEATURES.iter().find(|feature| feature.name == name)?.default_level;
        let (level, possible) = (image.feature(name), supported.fold(own, i16::min));
        if level < possible {
            levels.push(format!("{name} is {level} ({possible} is for {purpose})"));
            flags.push_str(&format!(" {name}={possible}"));
        }
    }
    (!levels.is_empty()).then(|| {
        format!(
            "{}. Every node supports more; to upgrade: ottla cluster upgrade -b {bootstrap}{flags}",
            levels.join(", ")
        )
    })
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the cluster has {name} at {level}, this node supports {min} to {max}")]
pub struct UnsupportedFeature {
    pub name: Arc<str>,
    pub level: i16,
    pub min: i16,
    pub max: i16,
}

/// Whether a node that supports `ranges` may join the cluster that `image` describes. A feature
/// that it does not name must be off.
pub fn check(
    image: &MetadataImage,
    ranges: &BTreeMap<Arc<str>, FeatureRange>,
) -> Result<(), UnsupportedFeature> {
    for (name, &level) in &image.features {
        let FeatureRange { min, max } =
            ranges.get(name).copied().unwrap_or(FeatureRange { min: 0, max: 0 });
        if !(min..=max).contains(&level) {
            return Err(UnsupportedFeature { name: name.clone(), level, min, max });
        }
    }
    Ok(())
}
