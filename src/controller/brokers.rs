//! BrokerRegistration (key 62), versions 0 to 4: a broker has started. Pure.
//!
//! UnregisterBroker (key 64), version 0: an operator removes a broker that will not come back.
//!
//! ControllerRegistration (key 70), version 0: a controller has started, and reports its features and
//! addresses.
//!
//! UnregisterController (key 94), version 0: an operator removes a controller that will not come back.
//!
//! Every start of a broker is a new incarnation with a new epoch, the offset of its registration. The
//! broker is fenced at first, and leads no partition until its logs are open. Each partition that it led
//! before gets a new leader epoch, so that a leader epoch and an offset always name the same record. Its
//! replicas stay in sync if it has synced what it acknowledged, and confirms them with a peer before they lead.
//! A replica has lost all records if its log directory is missing.

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{BrokerEpoch, DirectoryId, NodeId};
use ottla_metadata::image::{
    BrokerRegistration, ControllerRegistration, Endpoint, FeatureRange, MetadataImage,
};
use ottla_metadata::record::{MetadataVersion, controller_record, register_record};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::MetadataRecord;
use ottla_protocol::messages::broker_registration_request::{self, BrokerRegistrationRequest};
use ottla_protocol::messages::broker_registration_response::BrokerRegistrationResponse;
use ottla_protocol::messages::controller_registration_request::ControllerRegistrationRequest;
use ottla_protocol::messages::controller_registration_response::ControllerRegistrationResponse;
use ottla_protocol::messages::unregister_broker_record::UnregisterBrokerRecord;
use ottla_protocol::messages::unregister_broker_request::UnregisterBrokerRequest;
use ottla_protocol::messages::unregister_broker_response::UnregisterBrokerResponse;
use ottla_protocol::messages::unregister_controller_record::UnregisterControllerRecord;
use ottla_protocol::messages::unregister_controller_request::UnregisterControllerRequest;
use ottla_protocol::messages::unregister_controller_response::UnregisterControllerResponse;

use crate::api_error::ApiError;
use crate::context::Context;
use crate::cordon;
use crate::elections::BrokerPresence;
use crate::features::{self, UnsupportedFeature};
use crate::request::{ControllerError, ControllerRequest, ControllerResult};
use crate::sessions::Presence;

#[cfg(test)]
mod tests;

/// The `previous_broker_epoch` of a broker that a restore has registered, if it lacks the restored
/// logs. Other controllers take it for a crash, as they do -1.
pub const EPOCH_WITHOUT_RESTORE: i64 = -2;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
enum RegistrationError {
    #[error("broker {} belongs to cluster {theirs}, this is {ours}", id.0)]
    OtherCluster { id: NodeId, theirs: String, ours: String },
    #[error(transparent)]
    Unsupported(#[from] UnsupportedFeature),
    #[error("another process still serves as broker {}, at {addresses}", id.0)]
    Duplicate { id: NodeId, addresses: String },
    #[error(
        "topic {topic} is a mirror, which this broker does not know. Upgrade it, or promote the topic"
    )]
    UnknownMirror { topic: String },
    #[error("no log directories")]
    NoDirectory,
    #[error("log directory id {id} is reserved or given twice")]
    InvalidDirectory { id: DirectoryId },
    #[error("log directory id {id} belongs to broker {}", owner.0)]
    DirectoryInUse { id: DirectoryId, owner: NodeId },
}

impl RegistrationError {
    fn code(&self) -> ErrorCode {
        match self {
            RegistrationError::OtherCluster { .. } => ErrorCode::InconsistentClusterId,
            RegistrationError::Unsupported(_) | RegistrationError::UnknownMirror { .. } => {
                ErrorCode::UnsupportedVersion
            }
            RegistrationError::Duplicate { .. } => ErrorCode::DuplicateBrokerRegistration,
            RegistrationError::NoDirectory
            | RegistrationError::InvalidDirectory { .. }
            | RegistrationError::DirectoryInUse { .. } => ErrorCode::InvalidRegistration,
        }
    }
}

/// Whether a replica is known to be in this directory. A directory that has failed leaves the registration of
/// its broker, and may come back.
fn is_assigned(image: &MetadataImage, directory: DirectoryId) -> bool {
    let mut partitions = image.topics.values().flat_map(|topic| topic.partitions.values());
    partitions.any(|partition| partition.directories.contains(&directory))
}

/// A repeated registration of the same incarnation keeps its epoch.
impl ControllerRequest for BrokerRegistrationRequest {
    const ERROR_CODE: Option<fn(&Self::Response) -> i16> = Some(|it| it.error_code);

    fn decide(&self, context: &mut Context<'_>) -> ControllerResult<BrokerRegistrationResponse> {
        if let Err(error) = check(context, self) {
            return ControllerResult::refused(registration_error(error.code()), &error);
        }
        let id = NodeId(self.broker_id);
        let before = context.image.broker(id);
        let known = before.filter(|broker| broker.incarnation == self.incarnation_id);
        // The registration comes last. Many changes need several batches, and a retry must repeat those that a
        // change of the controller has lost.
        let mut records = match known {
            // A repetition: the restart has had its effects.
            Some(_) => vec![],
            None => restart_changes(context, self),
        };
        let offset = context.next_offset.plus(records.len() as u64);
        let epoch = known.map_or(BrokerEpoch(offset.0), |known| known.epoch);
        let broker = BrokerRegistration {
            id,
            epoch,
            incarnation: self.incarnation_id,
            endpoints: endpoints(self),
            features: self.features.iter().map(supported_range).cold_collect(),
            rack: self.rack.as_deref().map(Arc::from),
            fenced: known.is_none_or(|known| known.fenced),
            in_controlled_shutdown: known.is_some_and(|known| known.in_controlled_shutdown),
            is_migrating_zk: false,
            directories: self.log_dirs.clone(),
            cordoned_directories: Some(vec![]),
        };
        records.push(register_record(&broker).into());
        let broker_epoch = epoch.0;
        let response =
            BrokerRegistrationResponse { broker_epoch, ..BrokerRegistrationResponse::default() };
        ControllerResult::new(records, response)
    }

    fn error_response(&self, error: &ControllerError) -> BrokerRegistrationResponse {
        registration_error(error.code())
    }
}

/// What a new process of a broker means for its partitions.
fn restart_changes(
    context: &Context<'_>,
    request: &BrokerRegistrationRequest,
) -> Vec<MetadataRecord> {
    let BrokerRegistrationRequest { log_dirs, previous_broker_epoch, .. } = request;
    let id = NodeId(request.broker_id);
    let (before, started) = (context.image.broker(id), [(id, Presence::Expected)]);
    let directories = before.map_or(&[][..], |before| &before.directories);
    let lost: Vec<DirectoryId> =
        directories.iter().filter(|directory| !log_dirs.contains(directory)).copied().collect();
    let mut broker_presence = BrokerPresence::of(context, &started);
    broker_presence.lost_directories = &lost;
    broker_presence.restarted = Some(id);
    broker_presence.has_crashed = before.is_none_or(|it| it.epoch.0 != *previous_broker_epoch);
    broker_presence.syncs_by_default = syncs_by_default(context, request);
    // A restore registers brokers that have never run, and syncs their logs.
    let is_first_start = before.is_some_and(|broker| broker.has_never_run());
    broker_presence.has_crashed &= !is_first_start;
    let lacks_restore = is_first_start && *previous_broker_epoch == EPOCH_WITHOUT_RESTORE;
    // Its disk tells of a clean stop before its last start, so it is a backup.
    let is_backup = before.is_some_and(|it| (0..it.epoch.0).contains(previous_broker_epoch));
    // A broker tells late where it has put a replica, or moved it. So any one may have been on the old disk.
    let is_new = |id| !directories.contains(id) && !is_assigned(context.image, *id);
    let has_other_disks = lacks_restore
        || !lost.is_empty()
        || (!directories.is_empty() && log_dirs.iter().any(is_new));
    // Nothing is known of the disks of a broker that an operator had removed.
    broker_presence.has_lost_records = before.is_none() || is_backup || has_other_disks;
    let mut records = Vec::new();
    broker_presence.update_partitions(&mut records);
    records
}

/// By the broker's own options: those of this controller say nothing about it.
fn syncs_by_default(context: &Context<'_>, request: &BrokerRegistrationRequest) -> Option<bool> {
    const OPTION: &str = "log.flush.interval.messages";
    let layers = context.settings.layers_of(NodeId(request.broker_id), context.image);
    let dynamic = layers.broker().get(OPTION).or(layers.cluster().get(OPTION));
    let dynamic = dynamic.and_then(|value| value.trim().parse().ok());
    (request.flush_messages > 0).then(|| dynamic.unwrap_or(request.flush_messages) == 1)
}

fn registration_error(error: ErrorCode) -> BrokerRegistrationResponse {
    let error_code = error.code();
    BrokerRegistrationResponse { error_code, ..BrokerRegistrationResponse::default() }
}

fn supported_range(feature: &broker_registration_request::Feature) -> (Arc<str>, FeatureRange) {
    let (min, max) = (feature.min_supported_version, feature.max_supported_version);
    ((*feature.name).into(), FeatureRange { min, max })
}

fn endpoints(request: &BrokerRegistrationRequest) -> Vec<Endpoint> {
    let endpoint = |listener: &broker_registration_request::Listener| Endpoint {
        name: (*listener.name).into(),
        host: (*listener.host).into(),
        port: listener.port,
        security_protocol: listener.security_protocol,
    };
    request.listeners.iter().map(endpoint).collect()
}

fn check(
    context: &Context<'_>,
    request: &BrokerRegistrationRequest,
) -> Result<(), RegistrationError> {
    let (id, image) = (NodeId(request.broker_id), context.image);
    let (theirs, ours) = (request.cluster_id.to_string(), context.settings.cluster_id.clone());
    if theirs != ours {
        return Err(RegistrationError::OtherCluster { id, theirs, ours });
    }
    if let Some(older) = image.broker(id).filter(|it| it.incarnation != request.incarnation_id) {
        // A process with the same addresses need not wait for the end of the session. They prove nothing by
        // themselves: two machines may advertise one name.
        let has_its_address = !older.endpoints.is_empty() && older.endpoints == endpoints(request);
        let has_same_disks = older.directories.iter().all(|it| request.log_dirs.contains(it));
        let (sessions, now) = (context.sessions, context.now);
        let is_restart = has_its_address && sessions.seems_ended(id, has_same_disks, now);
        if !is_restart && sessions.is_taken(id, now) {
            return Err(RegistrationError::Duplicate { id, addresses: older.addresses() });
        }
    }
    features::check(image, &request.features.iter().map(supported_range).cold_collect())?;
    if request.features.iter().all(|feature| feature.name != features::MIRROR)
        && let Some(topic) = super::mirrors::any_mirror(image)
    {
        return Err(RegistrationError::UnknownMirror { topic: topic.to_owned() });
    }
    if request.log_dirs.is_empty() && MetadataVersion::of(image).has_directories() {
        return Err(RegistrationError::NoDirectory);
    }
    let mut seen = BTreeSet::new();
    for &directory in &request.log_dirs {
        if directory.is_reserved() || !seen.insert(directory) {
            return Err(RegistrationError::InvalidDirectory { id: directory });
        }
        let mut others = image.brokers.values().filter(|broker| broker.id != id);
        if let Some(owner) = others.find(|broker| broker.directories.contains(&directory)) {
            return Err(RegistrationError::DirectoryInUse { id: directory, owner: owner.id });
        }
    }
    Ok(())
}

/// Old metadata versions have no record for this. Then nothing is written.
impl ControllerRequest for ControllerRegistrationRequest {
    const ERROR_CODE: Option<fn(&Self::Response) -> i16> = Some(|it| it.error_code);

    fn decide(
        &self,
        context: &mut Context<'_>,
    ) -> ControllerResult<ControllerRegistrationResponse> {
        let endpoints = self.listeners.iter().map(|listener| Endpoint {
            name: (*listener.name).into(),
            host: (*listener.host).into(),
            port: listener.port,
            security_protocol: listener.security_protocol,
        });
        let range = |min, max| FeatureRange { min, max };
        let features = self.features.iter().map(|feature| {
            let range = range(feature.min_supported_version, feature.max_supported_version);
            ((*feature.name).into(), range)
        });
        let controller = ControllerRegistration {
            id: NodeId(self.controller_id),
            incarnation: self.incarnation_id,
            zk_migration_ready: self.zk_migration_ready,
            endpoints: endpoints.collect(),
            features: features.cold_collect(),
        };
        let is_recorded = MetadataVersion::of(context.image).has_controller_registration();
        let record = is_recorded.then(|| controller_record(&controller).into());
        let response = ControllerRegistrationResponse::default();
        ControllerResult::new(record.into_iter().collect(), response)
    }

    fn error_response(&self, error: &ControllerError) -> ControllerRegistrationResponse {
        let error_code = error.code().code();
        ControllerRegistrationResponse { error_code, ..ControllerRegistrationResponse::default() }
    }
}

/// Removes a broker. Its partitions get other leaders, as far as there are other replicas.
impl ControllerRequest for UnregisterBrokerRequest {
    fn decide(&self, context: &mut Context<'_>) -> ControllerResult<UnregisterBrokerResponse> {
        let id = NodeId(self.broker_id);
        let Some(broker) = context.image.broker(id) else {
            let message = format!("Broker ID {} is not currently registered", id.0);
            let error = ApiError::new(ErrorCode::BrokerIdNotRegistered, message);
            return ControllerResult::new(vec![], unregister_error(&error));
        };
        let mut records: Vec<MetadataRecord> = Vec::new();
        let gone = [(id, Presence::Absent)];
        let mut broker_presence = BrokerPresence::of(context, &gone);
        broker_presence.unregistered = Some(id);
        broker_presence.update_partitions(&mut records);
        let (broker_id, broker_epoch) = (id.0, broker.epoch.0);
        records.push(UnregisterBrokerRecord { broker_id, broker_epoch }.into());
        records.extend(cordon::lift(context.image, id));
        ControllerResult::new(records, UnregisterBrokerResponse::default())
    }

    fn error_response(&self, error: &ControllerError) -> UnregisterBrokerResponse {
        unregister_error(&ApiError::from_controller(error))
    }
}

/// Removes the registration. The voters are changed by RemoveRaftVoter.
impl ControllerRequest for UnregisterControllerRequest {
    fn decide(&self, context: &mut Context<'_>) -> ControllerResult<UnregisterControllerResponse> {
        let id = self.controller_id;
        let error = if !MetadataVersion::of(context.image).has_controller_removal() {
            let message =
                "The current MetadataVersion is too old to support controller unregistration.";
            ApiError::new(ErrorCode::UnsupportedVersion, message.to_owned())
        } else if !context.image.controllers.contains_key(&NodeId(id)) {
            let message = format!("Controller ID {id} is not currently registered");
            ApiError::new(ErrorCode::ControllerIdNotRegistered, message)
        } else {
            let record = UnregisterControllerRecord { controller_id: id };
            return ControllerResult::new(vec![record.into()], Default::default());
        };
        ControllerResult::new(vec![], removal_error(&error))
    }

    fn error_response(&self, error: &ControllerError) -> UnregisterControllerResponse {
        removal_error(&ApiError::from_controller(error))
    }
}

fn removal_error(error: &ApiError) -> UnregisterControllerResponse {
    UnregisterControllerResponse {
        error_code: error.code.code(),
        error_message: error.wire_message(),
        ..UnregisterControllerResponse::default()
    }
}

fn unregister_error(error: &ApiError) -> UnregisterBrokerResponse {
    UnregisterBrokerResponse {
        error_code: error.code.code(),
        error_message: error.wire_message(),
        ..UnregisterBrokerResponse::default()
    }
}
