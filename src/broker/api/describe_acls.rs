//! DescribeAcls (key 29), versions 1 to 3: the ACLs that a filter selects, by resource pattern.

use std::collections::BTreeMap;

use ottla_controller::acls::{no_authorizer, unknown_filter};
use ottla_controller::api_error::ApiError;
use ottla_metadata::acls::Acls;
use ottla_protocol::messages::describe_acls_request::DescribeAclsRequest;
use ottla_protocol::messages::describe_acls_response::{
    AclDescription, DescribeAclsResource, DescribeAclsResponse,
};
use ottla_protocol::wire::Text;
use ottla_security::acl::{AclFilter, Operation, PatternType, Permission, ResourceType};

use crate::api::RequestContext;

pub async fn handle(ctx: RequestContext, request: DescribeAclsRequest) -> DescribeAclsResponse {
    let authorizer = ctx.broker.authorizer();
    if !authorizer.is_enabled() {
        return failed(&no_authorizer());
    }
    let acls = authorizer.acls().unwrap_or_default();
    // A filter reads all ACLs. As a listing, the request has a thread of its own.
    describe(&acls, &request)
}

fn describe(acls: &Acls, request: &DescribeAclsRequest) -> DescribeAclsResponse {
    let filter = AclFilter {
        resource_type: ResourceType::from_code(request.resource_type_filter),
        pattern_type: PatternType::from_code(request.pattern_type_filter),
        name: request.resource_name_filter.as_deref(),
        principal: request.principal_filter.as_deref(),
        host: request.host_filter.as_deref(),
        operation: Operation::from_code(request.operation),
        permission: Permission::from_code(request.permission_type),
    };
    if filter.has_unknown_code() {
        return failed(&unknown_filter());
    }
    let mut patterns: BTreeMap<_, Vec<AclDescription>> = BTreeMap::new();
    for (_, acl) in acls.iter().filter(|(_, acl)| filter.matches(acl)) {
        let codes = acl.codes();
        let described = AclDescription {
            principal: Text::new(acl.principal()),
            host: Text::new(acl.host()),
            operation: codes.operation,
            permission_type: codes.permission,
        };
        let pattern = (codes.resource_type, acl.name(), codes.pattern_type);
        patterns.entry(pattern).or_insert_with(|| Vec::with_capacity(1)).push(described);
    }
    let resources = patterns.into_iter().map(|((resource_type, name, pattern_type), acls)| {
        DescribeAclsResource { resource_type, resource_name: Text::new(name), pattern_type, acls }
    });
    DescribeAclsResponse { resources: resources.collect(), ..DescribeAclsResponse::default() }
}

fn failed(error: &ApiError) -> DescribeAclsResponse {
    let (error_code, error_message) = (error.code.code(), error.wire_message());
    DescribeAclsResponse { error_code, error_message, ..DescribeAclsResponse::default() }
}
