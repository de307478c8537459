//! What the requests of consumer, share and streams groups have in common.

use ottla_coordinator::group::GroupError;
use ottla_coordinator::group::assigned::membership::HeartbeatClient;
use ottla_metadata::authorizer::Access;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::wire::Text;
use ottla_security::acl::Operation;

use crate::api::RequestContext;

/// The two fields of a response, for one of its topics or partitions.
pub(super) fn item_fields(error: Option<ErrorCode>) -> (i16, Option<Text>) {
    error.map_or((0, None), |code| GroupError::from(code).fields())
}

/// As in Kafka, a heartbeat or a description refuses a client without a word.
pub(super) fn silent(code: ErrorCode) -> GroupError {
    GroupError::new(code, "")
}

pub(super) fn check_id(group_id: &str) -> Result<(), ErrorCode> {
    if group_id.is_empty() { Err(ErrorCode::InvalidGroupId) } else { Ok(()) }
}

/// A group's description must not reveal topics.
pub(super) fn check_visible<'a>(
    mut topics: impl Iterator<Item = &'a Text>,
    access: &Access,
) -> Result<(), GroupError> {
    let checked = topics.try_for_each(|it| access.check_topic(Operation::Describe, it));
    checked.map_err(|code| {
        GroupError::new(code, "The group has topics that the client may not describe.")
    })
}

impl RequestContext {
    pub(super) fn require_feature(&self, name: &str) -> Result<(), GroupError> {
        if self.broker.image().feature(name) > 0 {
            return Ok(());
        }
        let message = format!("The cluster has {name} 0. Raise it with `ottla cluster upgrade`.");
        Err(GroupError::new(ErrorCode::UnsupportedVersion, &message))
    }

    /// For a client that makes its member id itself.
    pub(super) fn heartbeat_client(&self) -> HeartbeatClient {
        HeartbeatClient {
            version: self.version,
            client_id: self.client_id.clone().unwrap_or_default(),
            client_host: Text::from(format!("/{}", self.client.peer.ip())),
            new_member_id: Text::default(),
        }
    }
}
