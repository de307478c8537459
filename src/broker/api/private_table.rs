//! The table of Ottla's own protocols, for which Kafka has no request, with their permissions.
//!
//! A call is an Envelope of version 0 whose `request_data` begins with the mark of its protocol. No
//! request of Kafka begins like a mark. The listeners for clients and brokers serve these calls,
//! and do not advertise them. On a controller's listener an Envelope is Kafka's (`api/envelope`).
//!
//! **Invariant.** A handler runs only after the sender has passed the permission of its row. Nodes
//! and tools of different releases call each other, so a mark keeps its bytes and their meaning.

use bytes::Bytes;
use ottla_admin::clients::report::CLIENTS_MARK;
use ottla_client::store::BACKUP_NOW;
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::frame::RequestFrame;
use ottla_protocol::messages::envelope_request::EnvelopeRequest;
use ottla_protocol::messages::envelope_response::EnvelopeResponse;
use ottla_protocol::mirror::MIRROR_MARK;
use ottla_protocol::queue::IN_FLIGHT_MARK;
use ottla_schema::rest::SCHEMAS_MARK;
use ottla_security::acl::Operation;

use super::table::Listeners;
use super::{
    ReceivedRequest, RequestContext, RequestError, Response, ResponseEncoder, Stage, clients,
    console, mirror, object_store, peer_call, schemas, share_in_flight,
};
use crate::peers::peer_call::PEER_MARK;

/// One row of the table.
pub struct Protocol {
    /// Each mark is defined beside the code that sends it.
    pub mark: &'static [u8],
    permission: Permission,
    /// Whether a console may send the call in the name of its user.
    is_for_console_users: bool,
    handle: fn(PrivateCall) -> Stage,
}

/// What the sender of a call needs.
#[derive(Clone, Copy)]
enum Permission {
    Cluster(Operation),
    /// The operation on the share group whose name is the body of the call.
    ShareGroup(Operation),
    /// The registry checks each subject, as on its own listener (`coordinator/schemas/access`).
    EachSubject,
    /// The handler checks each topic, as that of Produce does.
    EachTopic,
}

pub const PROTOCOLS: &[Protocol] = &[
    // The console of another broker names a user, whose own ACLs then apply as well.
    Protocol {
        mark: console::MARK,
        permission: Permission::Cluster(Operation::ClusterAction),
        is_for_console_users: false,
        handle: console::handle,
    },
    // One broker calls another.
    Protocol {
        mark: PEER_MARK,
        permission: Permission::Cluster(Operation::ClusterAction),
        is_for_console_users: false,
        handle: peer_call::handle,
    },
    // The command line calls the schema registry.
    Protocol {
        mark: SCHEMAS_MARK,
        permission: Permission::EachSubject,
        is_for_console_users: false,
        handle: schemas::handle,
    },
    // `ottla queue` and the console ask for the records in flight.
    Protocol {
        mark: IN_FLIGHT_MARK,
        permission: Permission::ShareGroup(Operation::Describe),
        is_for_console_users: true,
        handle: share_in_flight::handle,
    },
    // `ottla backup now` asks for a restore point.
    Protocol {
        mark: BACKUP_NOW,
        permission: Permission::Cluster(Operation::Alter),
        is_for_console_users: false,
        handle: object_store::backup_now,
    },
    // `ottla client list` and the console ask who is connected.
    Protocol {
        mark: CLIENTS_MARK,
        permission: Permission::Cluster(Operation::Describe),
        is_for_console_users: true,
        handle: clients::handle,
    },
    // `ottla mirror` appends the batches of another cluster.
    Protocol {
        mark: MIRROR_MARK,
        permission: Permission::EachTopic,
        is_for_console_users: false,
        handle: mirror::handle,
    },
];

/// What a handler gets.
pub(super) struct PrivateCall {
    pub ctx: RequestContext,
    pub envelope: EnvelopeRequest,
    /// The bytes after the mark.
    pub body: Bytes,
    encoder: ResponseEncoder,
}

impl PrivateCall {
    pub fn respond(&self, reply: Result<Bytes, ErrorCode>) -> Response {
        let response = match reply {
            Ok(bytes) => EnvelopeResponse { response_data: Some(bytes), error_code: 0 },
            Err(code) => EnvelopeResponse { response_data: None, error_code: code.code() },
        };
        self.encoder.encode(&response, Vec::new())
    }
}

impl Permission {
    fn check(self, call: &PrivateCall) -> Result<(), ErrorCode> {
        match self {
            Permission::Cluster(operation) => {
                call.ctx.access(ApiKey::Envelope).check_cluster(operation)
            }
            Permission::ShareGroup(operation) => {
                let group = share_in_flight::group_of(&call.body)?;
                call.ctx.access(share_in_flight::AUDITED_AS).check_group(operation, group)
            }
            Permission::EachSubject | Permission::EachTopic => Ok(()),
        }
    }
}

/// Serves an Envelope that `api/table` does not. One without a known mark closes its connection.
pub(super) fn dispatch(request: ReceivedRequest) -> Stage {
    let RequestFrame { api, version, .. } = request.frame;
    let Some((protocol, call)) = decode(request) else {
        return Stage::Answered(Response::Close(RequestError::UnsupportedVersion { api, version }));
    };

    match protocol.permission.check(&call) {
        Ok(()) => (protocol.handle)(call),
        Err(code) => Stage::Answered(call.respond(Err(code))),
    }
}

/// Whether the frame is a call that a console may send in the name of its user.
pub(super) fn is_for_console_users(frame: &RequestFrame) -> bool {
    if frame.api != ApiKey::Envelope || frame.version != 0 {
        return false;
    }

    let Ok(envelope) = frame.clone().body() else { return false };
    find(&envelope).is_some_and(|protocol| protocol.is_for_console_users)
}

fn decode(request: ReceivedRequest) -> Option<(&'static Protocol, PrivateCall)> {
    // Brokers may call on any listener: their `inter.broker.listener.name` may differ from ours.
    if request.frame.version != 0 || !Listeners::Broker.include(request.ctx.client.listener.role) {
        return None;
    }

    let (ctx, envelope, encoder) = request.decode::<EnvelopeRequest>().ok()?;
    let protocol = find(&envelope)?;
    let body = envelope.request_data.slice(protocol.mark.len()..);
    Some((protocol, PrivateCall { ctx, envelope, body, encoder }))
}

fn find(envelope: &EnvelopeRequest) -> Option<&'static Protocol> {
    PROTOCOLS.iter().find(|protocol| envelope.request_data.starts_with(protocol.mark))
}
