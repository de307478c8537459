//! Finds out whether the user sees every transaction. Brokers leave out what the user may not describe, without
//! an error, so a running transaction would look as if no coordinator knew it.

use ottla::protocol::error::ErrorCode;
use ottla::protocol::messages::describe_acls_request::DescribeAclsRequest;
use ottla::protocol::messages::describe_transactions_request::DescribeTransactionsRequest;
use ottla::protocol::wire::Text;
use ottla::security::acl::{Operation, PatternType, Permission, ResourceType};

use crate::cli::failure::Failure;
use crate::cli::refusal::{error_of, refused};
use crate::cli::session::Session;

/// No ACL is expected to name this id, or to end with it.
const UNNAMED: &str = "\u{1}ottla-probe";
const IDS_PER_REQUEST: usize = 1000;

pub enum Visibility {
    All,
    SomeHidden,
    /// The user may not read the ACLs.
    Unknown,
}

/// Asks for one id of each set that the ACLs can tell apart. The broker decides, so super users and hosts count.
pub async fn of_transactional_ids(
    session: &mut Session,
    what: &str,
) -> Result<Visibility, Failure> {
    let request = DescribeAclsRequest {
        resource_type_filter: ResourceType::TransactionalId.code(),
        resource_name_filter: None,
        pattern_type_filter: PatternType::Any.code(),
        principal_filter: None,
        host_filter: None,
        operation: Operation::Any.code(),
        permission_type: Permission::Any.code(),
    };
    let acls = session.ask(&request, what).await?;
    let unless_denied = match error_of(acls.error_code) {
        None => Visibility::All,
        Some(ErrorCode::SecurityDisabled) => return Ok(Visibility::All),
        Some(ErrorCode::ClusterAuthorizationFailed) => Visibility::Unknown,
        Some(code) => return Err(refused(what, code, acls.error_message.as_ref())),
    };

    let mut probes = vec![Text::new(UNNAMED)];
    for resource in acls.resources {
        probes.push(match PatternType::from_code(resource.pattern_type) {
            PatternType::Prefixed => Text::new(&format!("{}{UNNAMED}", resource.resource_name)),
            _ => resource.resource_name,
        });
    }

    // Any broker will do: it checks the right before it looks for the coordinator.
    let denied = ErrorCode::TransactionalIdAuthorizationFailed.code();
    for ids in probes.chunks(IDS_PER_REQUEST) {
        let request = DescribeTransactionsRequest { transactional_ids: ids.to_vec() };
        let response = session.ask(&request, what).await?;
        if response.transaction_states.iter().any(|state| state.error_code == denied) {
            return Ok(Visibility::SomeHidden);
        }
    }
    Ok(unless_denied)
}
