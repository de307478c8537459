//! Sends copies of any client's requests as a user who lacks one of the rights that the table of
//! APIs asks for. The node must refuse them (`AccessFollowsAcls`).

use bytes::Bytes;
use ottla_broker::api::table::Api;
use ottla_protocol::api::ApiKey;
use ottla_protocol::frame::encode_request;
use ottla_protocol::messages::sasl_authenticate_request::SaslAuthenticateRequest;
use ottla_protocol::messages::sasl_handshake_request::SaslHandshakeRequest;
use ottla_protocol::wire::writer::Writer;
use ottla_security::acl::Operation;
use ottla_security::acl::ResourceType::{Cluster, Group, Topic, TransactionalId};
use ottla_sim_check::messages::Fields;
use ottla_sim_invariants::Invariant::AccessFollowsAcls;
use ottla_sim_plan::CONTROLLER_PORT;
use ottla_sim_plan::rights::DeniedUser;
use ottla_sim_plan::tenants::LOGIN_PORT;

use super::Nemesis;
use super::copies::{CopyKind, Forbidden, Received};

/// Kafka's codes for the types of resources that have options.
const TOPIC_OPTIONS: i64 = 2;
const GROUP_OPTIONS: i64 = 32;

/// Kafka's codes for the types of keys in FindCoordinator.
const GROUP_KEY: i64 = 0;
const TRANSACTION_KEY: i64 = 1;

impl Nemesis {
    /// To be called for each request that has arrived.
    pub fn copy_without_right(&self, request: &Received) {
        let Some(user) = self.draw_denied_user(request) else { return };

        let mut request = request.clone();
        if request.to.port() != CONTROLLER_PORT {
            request.to.set_port(LOGIN_PORT);
        }

        let sender = user.name();
        let login = login_frames(&sender);
        self.send_forbidden(0, Forbidden { request, login, invariant: AccessFollowsAcls, sender });
    }

    fn draw_denied_user(&self, request: &Received) -> Option<DeniedUser> {
        let mut progress = self.progress.lock().unwrap();
        let fault = progress.copying.get_mut(&(CopyKind::Denied, request.node))?;
        if !fault.picks(request.api, self.world.now()) {
            return None;
        }

        let fields = request.fields().filter(|fields| !disturbs_sender(fields))?;
        let mut users = DeniedUser::of_api(Api::find(request.api.code())?);
        users.retain(|user| needs_right(request, &fields, user));
        users.get(fault.prng.index(users.len().max(1))).cloned()
    }
}

/// A refused copy still takes an epoch of its fetch session, and counts for its client id's quota.
fn disturbs_sender(fields: &Fields<'_>) -> bool {
    fields.number("session_epoch") >= Some(0)
        || fields.number("session_id").is_some_and(|id| id != 0)
        || fields.bytes("client_id") == Some(b"metered")
}

/// Whether all that the request asks for needs the right that `user` lacks.
fn needs_right(request: &Received, fields: &Fields<'_>, user: &DeniedUser) -> bool {
    let options_of = fields.number("resources.resource_type");
    let key_type = fields.number("key_type").unwrap_or(GROUP_KEY);

    match (request.api, user.resource) {
        // On a broker's listener these are the private protocols, which have rules of their own.
        (ApiKey::Envelope, _) => request.to.port() == CONTROLLER_PORT,
        (_, Cluster) => true,

        (ApiKey::FindCoordinator, Group) => key_type == GROUP_KEY,
        (ApiKey::FindCoordinator, TransactionalId) => key_type == TRANSACTION_KEY,

        // A listing leaves out what its user may not see.
        (ApiKey::ListGroups | ApiKey::ListTransactions, _) => false,
        // The copy would take an epoch of the share session before its topics are refused.
        (ApiKey::ShareFetch | ApiKey::ShareAcknowledge, Topic) => false,
        // Other requests need this right only if a topic is missing.
        (api, Topic) if user.operations == [Operation::Create] => api == ApiKey::CreateTopics,
        // The partitions that a member owns, and its regular expression, need no right.
        (ApiKey::ConsumerGroupHeartbeat, Topic) => fields.mentions("subscribed_topic_names"),

        (_, Topic) => fields.mentions("topic") || options_of == Some(TOPIC_OPTIONS),
        (_, Group) => fields.mentions("group") || options_of == Some(GROUP_OPTIONS),
        (_, _) => fields.mentions("transactional_id"),
    }
}

fn login_frames(user: &str) -> Vec<Bytes> {
    let handshake = SaslHandshakeRequest { mechanism: "PLAIN".into() };
    let password = SaslAuthenticateRequest { auth_bytes: format!("\0{user}\0{user}").into() };

    let frames = [
        encode_request(&mut Writer::new(), 1, 0, None, &handshake),
        encode_request(&mut Writer::new(), 1, 1, None, &password),
    ];
    frames.map(|frame| frame.expect("both are short").to_bytes()).into()
}
