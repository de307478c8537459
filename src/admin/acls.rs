//! Lists, adds and deletes ACLs.

use ottla_base::types::cold::ColdSort;
use ottla_config::values::authorizer::SuperUsers;
use ottla_metadata::authorizer::Policy;
use ottla_protocol::messages::create_acls_request::{AclCreation, CreateAclsRequest};
use ottla_protocol::messages::delete_acls_request::{DeleteAclsFilter, DeleteAclsRequest};
use ottla_protocol::messages::delete_acls_response::DeleteAclsResponse;
use ottla_protocol::messages::describe_acls_request::DescribeAclsRequest;
use ottla_protocol::wire::Text;
use ottla_security::acl::{
    Acl, AclCodes, AclFilter, Operation, PatternType, Permission, ResourceType,
};

use super::options::{self, Resource};
use super::{Admin, Error, check, cluster, only};

/// A request may change 10,000, and each filter of a deletion reads all ACLs.
const BATCH_LEN_MAX: usize = 1000;

pub const ALL: AclFilter<'static> = AclFilter {
    resource_type: ResourceType::Any,
    pattern_type: PatternType::Any,
    name: None,
    principal: None,
    host: None,
    operation: Operation::Any,
    permission: Permission::Any,
};

/// DescribeAcls and DeleteAcls have the same fields in two structs.
macro_rules! encode_filter {
    ($message:ident, $filter:ident) => {
        $message {
            resource_type_filter: $filter.resource_type.code(),
            resource_name_filter: $filter.name.map(Text::new),
            pattern_type_filter: $filter.pattern_type.code(),
            principal_filter: $filter.principal.map(Text::new),
            host_filter: $filter.host.map(Text::new),
            operation: $filter.operation.code(),
            permission_type: $filter.permission.code(),
        }
    };
}

/// The options of the authorizer, as far as a broker shows them.
pub struct ShownPolicy {
    pub policy: Policy,
    /// If not, the hidden options count as not set.
    pub is_complete: bool,
}

/// The filter for the fields of `acl`. With a literal or prefixed name, it selects no other ACL.
pub fn exactly(acl: &Acl) -> AclFilter<'_> {
    AclFilter {
        resource_type: acl.resource_type(),
        pattern_type: acl.pattern_type(),
        name: Some(acl.name()),
        principal: Some(acl.principal()),
        host: Some(acl.host()),
        operation: acl.operation(),
        permission: acl.permission(),
    }
}

/// As `exactly`, for an ACL that a broker has listed. No filter may have an unknown code, so such a
/// field selects any.
pub fn as_listed(acl: &Acl) -> AclFilter<'_> {
    // `Unknown` is the only value below `Any`.
    AclFilter {
        resource_type: acl.resource_type().max(ResourceType::Any),
        pattern_type: acl.pattern_type().max(PatternType::Any),
        operation: acl.operation().max(Operation::Any),
        permission: acl.permission().max(Permission::Any),
        ..exactly(acl)
    }
}

/// The ACLs that one of `filters` selects, by principal and resource.
pub async fn describe(admin: &Admin, filters: &[AclFilter<'_>]) -> Result<Vec<Acl>, Error> {
    let mut found = Vec::new();
    for filter in filters {
        let response = admin.ask(None, &encode_filter!(DescribeAclsRequest, filter)).await?;
        check(response.error_code, response.error_message.as_ref())?;

        for resource in &response.resources {
            found.extend(resource.acls.iter().map(|entry| {
                let codes = AclCodes {
                    resource_type: resource.resource_type,
                    pattern_type: resource.pattern_type,
                    operation: entry.operation,
                    permission: entry.permission_type,
                };
                Acl::from_codes(codes, &resource.resource_name, (&entry.principal, &entry.host))
            }));
        }
    }

    found.cold_sort_by(|one, other| listing_order(one).cmp(&listing_order(other)));
    found.dedup();
    Ok(found)
}

fn listing_order(acl: &Acl) -> impl Ord {
    (acl.principal(), acl.resource_type(), acl)
}

pub async fn create(admin: &Admin, acls: &[Acl]) -> Result<(), Error> {
    for batch in acls.chunks(BATCH_LEN_MAX) {
        let request = CreateAclsRequest { creations: batch.iter().map(creation).collect() };
        let created = admin.submit(None, &request, |response| {
            response
                .results
                .iter()
                .try_for_each(|result| check(result.error_code, result.error_message.as_ref()))
        });
        created.await?;
    }
    Ok(())
}

fn creation(acl: &Acl) -> AclCreation {
    let codes = acl.codes();
    AclCreation {
        resource_type: codes.resource_type,
        resource_name: Text::new(acl.name()),
        resource_pattern_type: codes.pattern_type,
        principal: Text::new(acl.principal()),
        host: Text::new(acl.host()),
        operation: codes.operation,
        permission_type: codes.permission,
    }
}

/// Returns how many were deleted.
pub async fn delete(admin: &Admin, filters: &[AclFilter<'_>]) -> Result<usize, Error> {
    let mut count = 0;
    for batch in filters.chunks(BATCH_LEN_MAX) {
        let filters = batch.iter().map(|filter| encode_filter!(DeleteAclsFilter, filter));
        let request = DeleteAclsRequest { filters: filters.collect() };
        count += admin.submit(None, &request, count_deleted).await?;
    }
    Ok(count)
}

fn count_deleted(response: DeleteAclsResponse) -> Result<usize, Error> {
    let mut count = 0;
    for result in response.filter_results {
        check(result.error_code, result.error_message.as_ref())?;
        for acl in result.matching_acls {
            check(acl.error_code, acl.error_message.as_ref())?;
            count += 1;
        }
    }
    Ok(count)
}

/// That of the first broker.
pub async fn policy(admin: &Admin) -> Result<ShownPolicy, Error> {
    const SUPER_USERS: &str = "super.users";
    const ALLOWS: &str = "allow.everyone.if.no.acl.found";

    let broker = only(cluster::active_ids(admin).await?.into_iter().min())?;
    let settings =
        match options::describe(admin, &Resource::Broker(broker), Some(&[SUPER_USERS, ALLOWS]))
            .await
        {
            Err(Error::Refused { .. }) => Vec::new(),
            settings => settings?,
        };

    let value = |key: &str| settings.iter().find(|setting| setting.name == key)?.value.as_deref();
    let super_users = value(SUPER_USERS);
    let allows = value(ALLOWS);
    let policy = Policy {
        super_users: SuperUsers::parse(super_users.unwrap_or_default()).0,
        allows_without_acls: allows == Some("true"),
    };
    Ok(ShownPolicy { policy, is_complete: super_users.is_some() && allows.is_some() })
}
