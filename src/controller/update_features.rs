//! UpdateFeatures (key 57), versions 0 to 2: raise or lower the levels of the cluster's features (KIP-584). Pure.
//!
//!    1  the type of each update, and a flag to validate only
//!    2  one result for the whole request
//!
//! Either all updates of a request are made, or none.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_base::types::cold::ColdCollect;
use ottla_config::values::replicas::MIN_ISR;
use ottla_metadata::image::{ConfigResource, FeatureRange};
use ottla_metadata::record::{METADATA_VERSION, MetadataVersion};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::MetadataRecord;
use ottla_protocol::messages::config_record::ConfigRecord;
use ottla_protocol::messages::feature_level_record::FeatureLevelRecord;
use ottla_protocol::messages::update_features_request::{FeatureUpdateKey, UpdateFeaturesRequest};
use ottla_protocol::messages::update_features_response::{
    UpdatableFeatureResult, UpdateFeaturesResponse,
};
use ottla_protocol::wire::Text;

use crate::api_error::ApiError;
use crate::context::Context;
use crate::features::{ELR_VERSION, FEATURES, KRAFT_VERSION};
use crate::request::{self, ControllerError, ControllerRequest, ControllerResult};

#[cfg(test)]
mod tests;

const UPGRADE: i8 = 1;
const SAFE_DOWNGRADE: i8 = 2;
const UNSAFE_DOWNGRADE: i8 = 3;

/// The metadata.version that has records for eligible leader replicas.
const ELR_NEEDS: i16 = 23;

impl ControllerRequest for UpdateFeaturesRequest {
    fn timeout(&self) -> Duration {
        request::timeout_or_default(self.timeout_ms)
    }

    /// Version 0 has a flag instead of a type.
    fn upgraded(mut self) -> UpdateFeaturesRequest {
        for update in self.feature_updates.iter_mut().filter(|update| update.allow_downgrade) {
            (update.allow_downgrade, update.upgrade_type) = (false, SAFE_DOWNGRADE);
        }
        self
    }

    /// Up to version 1 each feature has a result.
    fn complete(&self, response: &mut UpdateFeaturesResponse) {
        if response.error_code == ErrorCode::None.code() {
            response.error_message = None;
            let result = |update: &FeatureUpdateKey| UpdatableFeatureResult {
                feature: update.feature.clone(),
                error_message: None,
                ..UpdatableFeatureResult::default()
            };
            response.results = self.feature_updates.iter().map(result).collect();
        }
    }

    fn decide(&self, context: &mut Context<'_>) -> ControllerResult<UpdateFeaturesResponse> {
        let mut records = Vec::new();
        for update in &self.feature_updates {
            if let Err(why) = update_one(context, self, update, &mut records) {
                let message = format!(
                    "The update failed for all features since the following feature had an error: {why}"
                );
                let error = ApiError::new(ErrorCode::InvalidUpdateVersion, message);
                return ControllerResult::new(vec![], failed(&error));
            }
        }
        let raised = self.feature_updates.iter().find(|update| {
            &*update.feature == KRAFT_VERSION
                && update.max_version_level > context.kraft_version.level
        });
        let mut kraft_version = raised.map(|update| update.max_version_level);
        if self.validate_only {
            (records, kraft_version) = (vec![], None);
        }
        let response = UpdateFeaturesResponse::default();
        ControllerResult { kraft_version, ..ControllerResult::new(records, response) }
    }

    fn error_response(&self, error: &ControllerError) -> UpdateFeaturesResponse {
        failed(&ApiError::from_controller(error))
    }
}

fn failed(error: &ApiError) -> UpdateFeaturesResponse {
    UpdateFeaturesResponse {
        error_code: error.code.code(),
        error_message: error.wire_message(),
        ..UpdateFeaturesResponse::default()
    }
}

/// The error is Kafka's text.
fn update_one(
    context: &Context<'_>,
    request: &UpdateFeaturesRequest,
    update: &FeatureUpdateKey,
    records: &mut Vec<MetadataRecord>,
) -> Result<(), String> {
    let (name, level) = (&*update.feature, update.max_version_level);
    let refuse =
        |why: &str| Err(format!("Invalid update version {level} for feature {name}. {why}"));
    let kind = update.upgrade_type;
    if !(UPGRADE..=UNSAFE_DOWNGRADE).contains(&kind) {
        return refuse("The controller does not support the given upgrade type.");
    }
    if level < 0 {
        return refuse("A feature version cannot be less than 0.");
    }
    if let Some(why) = unsupported(context, name, level) {
        return refuse(&why);
    }
    let current = match name {
        KRAFT_VERSION => context.kraft_version.level,
        _ => context.image.feature(name),
    };
    if level < current && kind == UPGRADE {
        return refuse(
            "Can't downgrade the version of this feature without setting the upgrade type to either \
             safe or unsafe downgrade.",
        );
    }
    if level > current && kind != UPGRADE {
        return refuse("Can't downgrade to a newer version.");
    }
    match name {
        METADATA_VERSION if level < current => check_metadata_downgrade(level, current, kind)?,
        METADATA_VERSION => {}
        KRAFT_VERSION if level == current => return Ok(()),
        KRAFT_VERSION if level < current => {
            return refuse("Can't downgrade the version of this feature.");
        }
        KRAFT_VERSION => {
            return match &context.kraft_version.obstacle {
                Some(obstacle) => refuse(&format!("{obstacle}.")),
                None => Ok(()),
            };
        }
        ELR_VERSION if level > 0 => {
            let updates = request.feature_updates.iter();
            let planned = updates.filter(|it| &*it.feature == METADATA_VERSION).last();
            let metadata =
                planned.map_or(context.image.feature(METADATA_VERSION), |it| it.max_version_level);
            if metadata < ELR_NEEDS {
                return refuse(&format!(
                    "{name} could not be set to {level} because it depends on {METADATA_VERSION} level \
                     {ELR_NEEDS}"
                ));
            }
            records.extend(one_min_insync_replicas(context));
        }
        _ if FEATURES.iter().all(|known| known.name != name) => {
            return refuse(&format!("Feature {name} not found."));
        }
        _ => {}
    }
    records.push(FeatureLevelRecord { name: Text::new(name), feature_level: level }.into());
    Ok(())
}

/// Why the level cannot be used: all brokers and controllers must support it. `None` if they do.
fn unsupported(context: &Context<'_>, name: &str, level: i16) -> Option<String> {
    let why = |who: String, range: Option<FeatureRange>| {
        let FeatureRange { min, max } = range.unwrap_or(FeatureRange { min: 0, max: 0 });
        match (min..=max).contains(&level) {
            true => None,
            false if max == 0 => Some(format!("{who} does not support this feature.")),
            false => Some(format!("{who} only supports versions {min}-{max}")),
        }
    };
    let here = context.settings.node;
    let own = FEATURES.iter().find(|feature| feature.name == name).map(|feature| feature.range);
    let mut brokers = context.image.brokers.values();
    let mut controllers = context.image.controllers.values().filter(|it| it.id != here);
    why(format!("Local controller {}", here.0), own)
        .or_else(|| {
            brokers
                .find_map(|it| why(format!("Broker {}", it.id.0), it.features.get(name).copied()))
        })
        .or_else(|| {
            controllers.find_map(|it| {
                why(format!("Controller {}", it.id.0), it.features.get(name).copied())
            })
        })
}

fn check_metadata_downgrade(level: i16, current: i16, kind: i8) -> Result<(), String> {
    if !MetadataVersion(current).says_more_than(MetadataVersion(level)) {
        return Ok(());
    }
    let why = match kind {
        UNSAFE_DOWNGRADE => "Unsafe metadata downgrade is not supported in this version.",
        _ => {
            "Refusing to perform the requested downgrade because it might delete metadata information."
        }
    };
    Err(format!("Unsupported metadata.version downgrade from {current} to {level}. {why}"))
}

/// The records that set one `min.insync.replicas` for the whole cluster and remove it from single brokers.
/// Eligible leader replicas need that.
fn one_min_insync_replicas(context: &Context<'_>) -> Vec<MetadataRecord> {
    let record = |resource: &ConfigResource, value: Option<&str>| {
        let record = ConfigRecord {
            resource_type: resource.kind,
            resource_name: Text::new(&resource.name),
            name: Text::new(MIN_ISR),
            value: value.map(Text::new),
        };
        MetadataRecord::from(record)
    };
    let all = ConfigResource::all_brokers();
    let configured: BTreeMap<_, _> = context.image.configs.iter().cold_collect();
    let is_set = |resource: &ConfigResource| {
        configured.get(resource).is_some_and(|it| it.contains_key(MIN_ISR))
    };
    let brokers = configured.keys().filter(|it| it.kind == ConfigResource::BROKER && ***it != all);
    let mut records: Vec<_> = brokers.filter(|it| is_set(it)).map(|it| record(it, None)).collect();
    if !is_set(&all) {
        let value = context.settings.layers.startup(MIN_ISR);
        let value = value.map_or("1", |setting| setting.value.as_str());
        records.push(record(&all, Some(value)));
    }
    records
}
