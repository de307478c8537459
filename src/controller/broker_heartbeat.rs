//! BrokerHeartbeat (key 63), versions 0 to 2: a broker shows that it is alive, and may ask to be unfenced
//! or to stop. Pure.
//!
//!    1  the broker names log directories that have failed
//!    2  and those that take no new partitions (cordoned)
//!
//! A broker stops in two steps. First other brokers take over its partitions, while it still serves. When
//! they have read the change, the broker is fenced, and may stop.

use std::sync::Arc;
use std::time::Duration;

use ottla_base::types::{BrokerEpoch, DirectoryId, Instant, NodeId};
use ottla_metadata::image::{BrokerRegistration, MetadataImage};
use ottla_metadata::record::MetadataVersion;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::MetadataRecord;
use ottla_protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use ottla_protocol::messages::broker_heartbeat_response::BrokerHeartbeatResponse;
use ottla_protocol::messages::broker_registration_change_record::BrokerRegistrationChangeRecord;

use crate::context::Context;
use crate::elections::{BrokerPresence, is_active};
use crate::heartbeat_scans::{Scan, scan_once};
use crate::reports::BrokerReport;
use crate::request::{ControllerError, ControllerRequest, ControllerResult, URGENT_ATTEMPT_MAX};
use crate::sessions::{Heartbeat, Presence};

#[cfg(test)]
mod tests;

/// A broker whose process seems to have ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Suspect {
    pub broker: NodeId,
    pub epoch: BrokerEpoch,
    /// A heartbeat after this time shows that the broker is alive.
    pub since: Instant,
}

/// How a heartbeat changes the state of its broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Stay,
    /// The broker is heard for the first time in this term, or after a pause.
    Return,
    Unfence,
    /// Other brokers take over the partitions that it leads.
    HandOver,
    Fence,
}

impl ControllerRequest for BrokerHeartbeatRequest {
    const ERROR_CODE: Option<fn(&Self::Response) -> i16> = Some(|it| it.error_code);

    const FIRST_ATTEMPT_MAX: Duration = URGENT_ATTEMPT_MAX;

    fn heartbeat(&self) -> Option<Heartbeat> {
        let cordoned = self.cordoned_log_dirs.iter().flatten();
        Some(Heartbeat {
            cordoned_directories: cordoned.filter(|id| !self.offline_log_dirs.contains(id)).count(),
            broker: NodeId(self.broker_id),
            epoch: BrokerEpoch(self.broker_epoch),
            metadata_offset: self.current_metadata_offset,
            report: Arc::new(BrokerReport::of(self)),
        })
    }

    fn interim_response(&self, image: &MetadataImage) -> Option<BrokerHeartbeatResponse> {
        let broker = image.broker(NodeId(self.broker_id))?;
        let serves = broker.epoch.0 == self.broker_epoch && !broker.fenced;
        let has_lost_directory =
            broker.directories.iter().any(|id| self.offline_log_dirs.contains(id));
        let asks_for_change = self.want_fence || self.want_shut_down || has_lost_directory;

        (serves && !asks_for_change).then(|| BrokerHeartbeatResponse {
            is_caught_up: self.current_metadata_offset >= broker.epoch.0,
            is_fenced: false,
            ..BrokerHeartbeatResponse::default()
        })
    }

    fn decide(&self, context: &mut Context<'_>) -> ControllerResult<BrokerHeartbeatResponse> {
        let id = NodeId(self.broker_id);
        let Some(broker) = context.image.broker(id).filter(|it| it.epoch.0 == self.broker_epoch)
        else {
            let why = context.describe_stale_epoch(id.0, self.broker_epoch);
            let response = heartbeat_error(ErrorCode::StaleBrokerEpoch);
            return ControllerResult::refused(response, &why);
        };
        context.scans.follow(context.image);
        let step = next_step(self, context, broker);
        let failed = |id: &&DirectoryId| self.offline_log_dirs.contains(*id);
        let lost: Vec<DirectoryId> = broker.directories.iter().filter(failed).copied().collect();
        let is_fenced = match step {
            Step::Fence => true,
            Step::Unfence => false,
            Step::Stay | Step::Return | Step::HandOver => broker.fenced,
        };
        let response = BrokerHeartbeatResponse {
            is_caught_up: self.current_metadata_offset >= broker.epoch.0,
            is_fenced,
            should_shut_down: self.want_shut_down && is_fenced,
            ..BrokerHeartbeatResponse::default()
        };
        let decide = |context: &Context<'_>| records(context, broker, step, &lost);
        let mut records = match step {
            Step::HandOver if lost.is_empty() => scan_once(context, self, Scan::HandOver, decide),
            _ => decide(context),
        };
        // Other records would change the same partitions. The next heartbeat follows soon.
        if records.is_empty() && !self.impaired_log_dirs.is_empty() {
            records = scan_once(context, self, Scan::Relieve, |context| {
                BrokerPresence::of(context, &[]).relieve_impaired(broker, &BrokerReport::of(self))
            });
        }
        records.extend(cordon_record(self, context.image, broker));
        ControllerResult::new(records, response)
    }

    fn error_response(&self, error: &ControllerError) -> BrokerHeartbeatResponse {
        heartbeat_error(error.code())
    }
}

fn cordon_record(
    request: &BrokerHeartbeatRequest,
    image: &MetadataImage,
    broker: &BrokerRegistration,
) -> Option<MetadataRecord> {
    let named = request.cordoned_log_dirs.as_ref()?;
    let cordoned: Vec<DirectoryId> =
        broker.directories.iter().filter(|id| named.contains(id)).copied().collect();
    let is_new = broker.cordoned_directories.as_deref().unwrap_or_default() != cordoned;
    let change = BrokerRegistrationChangeRecord {
        broker_id: broker.id.0,
        broker_epoch: broker.epoch.0,
        cordoned_log_dirs: Some(cordoned),
        ..BrokerRegistrationChangeRecord::default()
    };
    (is_new && MetadataVersion::of(image).has_cordoned_directories()).then(|| change.into())
}

fn heartbeat_error(error: ErrorCode) -> BrokerHeartbeatResponse {
    let error_code = error.code();
    BrokerHeartbeatResponse { error_code, ..BrokerHeartbeatResponse::default() }
}

fn next_step(
    request: &BrokerHeartbeatRequest,
    context: &mut Context<'_>,
    broker: &BrokerRegistration,
) -> Step {
    let (image, id) = (context.image, broker.id);
    match broker.fenced {
        true if request.want_fence || request.want_shut_down => Step::Stay,
        // A heartbeat from before the shutdown may arrive after it.
        true if broker.in_controlled_shutdown => Step::Stay,
        true if request.current_metadata_offset >= broker.epoch.0 => Step::Unfence,
        true => Step::Stay,
        false if request.want_fence => Step::Fence,
        false if request.want_shut_down => {
            let has_successors =
                image.brokers.keys().any(|&other| other != id && is_active(image, other));
            match context.scans.leads_any(id, context.index) {
                true if has_successors => Step::HandOver,
                true => Step::Fence,
                false if !broker.in_controlled_shutdown => Step::Fence,
                false if context.sessions.all_know_that_it_leaves(id) => Step::Fence,
                false => Step::Stay,
            }
        }
        false if context.sessions.presence(id, context.now) == Presence::Expected => Step::Return,
        false => Step::Stay,
    }
}

fn records(
    context: &Context<'_>,
    broker: &BrokerRegistration,
    step: Step,
    lost_directories: &[DirectoryId],
) -> Vec<MetadataRecord> {
    let presence = match step {
        Step::Stay if lost_directories.is_empty() => return vec![],
        Step::Stay => None,
        Step::Return | Step::Unfence => Some(Presence::Present),
        Step::HandOver | Step::Fence => Some(Presence::Absent),
    };
    let changes: Vec<(NodeId, Presence)> = presence.map(|it| (broker.id, it)).into_iter().collect();
    let leaving = (step == Step::HandOver).then_some(broker.id);
    let mut broker_presence = BrokerPresence::of(context, &changes);
    (broker_presence.lost_directories, broker_presence.leaving) = (lost_directories, leaving);
    let unchanged = BrokerRegistrationChangeRecord {
        broker_id: broker.id.0,
        broker_epoch: broker.epoch.0,
        ..BrokerRegistrationChangeRecord::default()
    };

    // The controller may fail between two batches, and nobody would replace a leader that has stayed fenced.
    let mut records: Vec<MetadataRecord> = Vec::new();
    if step == Step::Unfence {
        records.push(BrokerRegistrationChangeRecord { fenced: -1, ..unchanged.clone() }.into());
    }
    broker_presence.update_partitions(&mut records);

    let mut change = unchanged.clone();
    match step {
        Step::Fence => change.fenced = 1,
        Step::HandOver if !broker.in_controlled_shutdown => change.in_controlled_shutdown = 1,
        _ => {}
    }
    if !lost_directories.is_empty() {
        let remains = |id: &&DirectoryId| !lost_directories.contains(*id);
        change.log_dirs = broker.directories.iter().filter(remains).copied().collect();
    }
    if change != unchanged {
        records.push(change.into());
    }
    records
}

/// Whether the suspect is still registered as active, and has sent no heartbeat since.
pub fn is_dead(context: &Context<'_>, suspect: &Suspect) -> bool {
    let &Suspect { broker, epoch, since } = suspect;
    let is_active = context.image.broker(broker).is_some_and(|it| it.epoch == epoch && !it.fenced);
    is_active && !context.sessions.was_heard_since(broker, since)
}

/// The records that fence brokers whose processes have ended. At least half of the brokers must serve,
/// and not have just started. Otherwise the whole cluster was probably killed or lost its power, and the
/// brokers come back soon: they should stay in the in-sync sets.
pub fn fence_dead(context: &Context<'_>, suspects: &[Suspect]) -> Vec<MetadataRecord> {
    let dead = suspects.iter().filter(|suspect| is_dead(context, suspect));
    let dead: Vec<NodeId> = dead.map(|suspect| suspect.broker).collect();
    let active = context.image.brokers.values().filter(|broker| !broker.fenced);
    let others: Vec<NodeId> = active.map(|it| it.id).filter(|id| !dead.contains(id)).collect();
    let settled = others.iter().filter(|id| context.sessions.is_settled(**id, context.now)).count();
    if dead.is_empty() || 2 * settled < dead.len() + others.len() {
        return vec![];
    }
    fence(context, &dead)
}

/// The records that fence brokers whose sessions have ended. They are fenced together. One after another,
/// the last one would remain alone in the in-sync sets.
pub fn fence(context: &Context<'_>, silent: &[NodeId]) -> Vec<MetadataRecord> {
    let gone: Vec<_> = silent.iter().map(|&id| (id, Presence::Absent)).collect();
    let mut records: Vec<MetadataRecord> = Vec::new();
    BrokerPresence::of(context, &gone).update_partitions(&mut records);
    let active = silent.iter().filter_map(|id| context.image.broker(*id)).filter(|it| !it.fenced);
    records.extend(active.map(|broker| {
        let change = BrokerRegistrationChangeRecord {
            broker_id: broker.id.0,
            broker_epoch: broker.epoch.0,
            fenced: 1,
            ..BrokerRegistrationChangeRecord::default()
        };
        MetadataRecord::from(change)
    }));
    records
}
