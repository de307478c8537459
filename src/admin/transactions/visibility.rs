//! Finds out whether the user sees every transaction. Brokers leave out what the user may not describe, without
//! an error, so a running transaction would look as if no coordinator knew it.

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::describe_transactions_request::DescribeTransactionsRequest;
use ottla_protocol::wire::Text;
use ottla_security::acl::{AclFilter, PatternType, ResourceType};

use super::COORDINATORS;
use crate::{Admin, Error, acls, cluster, only};

/// No ACL is expected to name this id, or to end with it.
const UNNAMED: &str = "\u{1}ottla-probe";
const IDS_PER_REQUEST: usize = 1000;

pub enum Visibility {
    All,
    SomeHidden,
    /// The user may not read the ACLs, or would not see that a coordinator is away.
    Unknown,
}

/// Asks for one id of each set that the ACLs can tell apart. The broker decides, so super users and hosts count.
pub async fn of_transactions(admin: &Admin) -> Result<Visibility, Error> {
    let of_ids = AclFilter { resource_type: ResourceType::TransactionalId, ..acls::ALL };
    let rules = match acls::describe(admin, &[of_ids]).await {
        Err(error) if error.is(ErrorCode::SecurityDisabled) => return Ok(Visibility::All),
        Err(error) if error.is(ErrorCode::ClusterAuthorizationFailed) => None,
        rules => Some(rules?),
    };

    let mut probes = vec![Text::new(UNNAMED)];
    probes.extend(rules.iter().flatten().map(|acl| match acl.pattern_type() {
        PatternType::Prefixed => Text::from(format!("{}{UNNAMED}", acl.name())),
        _ => Text::new(acl.name()),
    }));

    // Any broker will do: it checks the right before it looks for the coordinator.
    let denied = ErrorCode::TransactionalIdAuthorizationFailed.code();
    for ids in probes.chunks(IDS_PER_REQUEST) {
        let request = DescribeTransactionsRequest { transactional_ids: ids.to_vec() };
        let response = admin.ask(None, &request).await?;
        if response.transaction_states.iter().any(|state| state.error_code == denied) {
            return Ok(Visibility::SomeHidden);
        }
    }

    let topic =
        only(cluster::metadata(admin, Some(&[COORDINATORS.topic().to_owned()])).await?.topics)?;
    let sees_coordinators = topic.error_code != ErrorCode::TopicAuthorizationFailed.code();
    Ok(if rules.is_some() && sees_coordinators { Visibility::All } else { Visibility::Unknown })
}
