//! CreateAcls (key 30) and DeleteAcls (key 31), versions 1 to 3. Pure.
//!
//! Each entry of a request succeeds or fails by itself. The changes of a request are one batch of records, so
//! no request is judged by a part of them.

use std::collections::BTreeSet;

use ottla_base::types::Uuid;
use ottla_metadata::acls;
use ottla_metadata::image::MetadataImage;
use ottla_metadata::record::{METADATA_VERSION, MetadataVersion};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::create_acls_request::{AclCreation, CreateAclsRequest};
use ottla_protocol::messages::create_acls_response::{AclCreationResult, CreateAclsResponse};
use ottla_protocol::messages::delete_acls_request::{DeleteAclsFilter, DeleteAclsRequest};
use ottla_protocol::messages::delete_acls_response::{
    DeleteAclsFilterResult, DeleteAclsMatchingAcl, DeleteAclsResponse,
};
use ottla_protocol::messages::remove_access_control_entry_record::RemoveAccessControlEntryRecord;
use ottla_protocol::wire::Text;
use ottla_security::acl::{
    Acl, AclCodes, AclFilter, AddressRange, CLUSTER_NAME, Operation, PatternType, Permission,
    ResourceType,
};

use self::filter_set::FilterSet;
use crate::api_error::ApiError;
use crate::context::Context;
use crate::request::{ControllerError, ControllerRequest, ControllerResult};
use crate::topics::BATCH_RECORDS_MAX;

mod filter_set;

/// Of the ACLs of one request. Other nodes must be able to fetch its batch.
const TEXT_BYTES_MAX: usize = 4 << 20;
/// Filters may overlap, so a response can name more ACLs than are deleted.
const MATCHES_MAX: usize = 10 * BATCH_RECORDS_MAX;

impl ControllerRequest for CreateAclsRequest {
    fn decide(&self, context: &mut Context<'_>) -> ControllerResult<CreateAclsResponse> {
        if !context.has_authorizer {
            return ControllerResult::new(vec![], creation_failed(self, &no_authorizer()));
        }
        let (mut new, mut results) = (BTreeSet::new(), Vec::with_capacity(self.creations.len()));
        for acl in self.creations.iter().map(requested) {
            let checked = validate(&acl, context.image);
            results.push(creation_result(checked.as_ref().err()));
            if checked.is_ok() && !context.image.acls.contains(&acl) {
                new.insert(acl);
            }
        }
        let bytes = new.iter().map(|it| it.name().len() + it.principal().len() + it.host().len());
        if new.len() > BATCH_RECORDS_MAX || bytes.sum::<usize>() > TEXT_BYTES_MAX {
            let message = "Unable to perform excessively large batch operation.";
            let error = ApiError::new(ErrorCode::PolicyViolation, message);
            return ControllerResult::new(vec![], creation_failed(self, &error));
        }
        let records =
            new.iter().map(|acl| acls::record(Uuid::random(|| context.rng.next_u64()), acl).into());
        let response = CreateAclsResponse { throttle_time_ms: 0, results };
        ControllerResult::new(records.collect(), response)
    }

    fn error_response(&self, error: &ControllerError) -> CreateAclsResponse {
        creation_failed(self, &ApiError::from_controller(error))
    }
}

pub fn no_authorizer() -> ApiError {
    ApiError::new(ErrorCode::SecurityDisabled, "No Authorizer is configured on the broker")
}

fn requested(creation: &AclCreation) -> Acl {
    let codes = AclCodes {
        resource_type: creation.resource_type,
        pattern_type: creation.resource_pattern_type,
        operation: creation.operation,
        permission: creation.permission_type,
    };
    Acl::from_codes(codes, &creation.resource_name, (&creation.principal, &creation.host))
}

fn validate(acl: &Acl, image: &MetadataImage) -> Result<(), ApiError> {
    let (host, principal) = (acl.host(), acl.principal());
    let problem = if !ResourceType::ALL.contains(&acl.resource_type()) {
        format!("Invalid resourceType {}", acl.resource_type())
    } else if !matches!(acl.pattern_type(), PatternType::Literal | PatternType::Prefixed) {
        format!("Invalid patternType {}", acl.pattern_type())
    } else if !Operation::ALL.contains(&acl.operation()) {
        format!("Invalid operation {}", acl.operation())
    } else if !Permission::ALL.contains(&acl.permission()) {
        format!("Invalid permissionType {}", acl.permission())
    } else if acl.resource_type() == ResourceType::Cluster && acl.name() != CLUSTER_NAME {
        format!("The only valid name for the CLUSTER resource is {CLUSTER_NAME}")
    } else if acl.name().is_empty() {
        "Invalid empty resource name".to_owned()
    } else if !principal.contains(':') {
        "The principal must be TYPE:NAME, such as User:alice".to_owned()
    } else if host.is_empty() {
        "The host must not be empty; * stands for all hosts".to_owned()
    } else if !host.contains('/') {
        return Ok(());
    } else if !understands_ranges(image) {
        let message = "A range of addresses needs nodes that support metadata.version 4.4-IV1";
        return Err(ApiError::new(ErrorCode::UnsupportedVersion, message));
    } else if AddressRange::parse(host).is_none() {
        "The host is no range of addresses, such as 10.0.0.0/8 or 2001:db8::/32".to_owned()
    } else {
        return Ok(());
    };
    Err(ApiError::new(ErrorCode::InvalidRequest, problem))
}

/// An older Kafka would take a range for a name, and not deny it. A new cluster begins below the level that
/// says so, and therefore what its nodes support counts.
fn understands_ranges(image: &MetadataImage) -> bool {
    let brokers = image.brokers.values().map(|broker| &broker.features);
    let mut nodes = brokers.chain(image.controllers.values().map(|it| &it.features));
    nodes.all(|features| {
        features.get(METADATA_VERSION).is_some_and(|it| MetadataVersion(it.max).has_acl_ranges())
    })
}

fn creation_result(error: Option<&ApiError>) -> AclCreationResult {
    match error {
        Some(error) => {
            AclCreationResult { error_code: error.code.code(), error_message: error.wire_message() }
        }
        None => AclCreationResult::default(),
    }
}

fn creation_failed(request: &CreateAclsRequest, error: &ApiError) -> CreateAclsResponse {
    let results = vec![creation_result(Some(error)); request.creations.len()];
    CreateAclsResponse { throttle_time_ms: 0, results }
}

impl ControllerRequest for DeleteAclsRequest {
    fn decide(&self, context: &mut Context<'_>) -> ControllerResult<DeleteAclsResponse> {
        if !context.has_authorizer {
            return ControllerResult::new(vec![], deletion_failed(self, &no_authorizer()));
        }

        let mut filters = FilterSet::default();
        let mut filter_results = Vec::with_capacity(self.filters.len());
        for (position, filter) in self.filters.iter().map(filter).enumerate() {
            if filter.has_unknown_code() {
                filter_results.push(filter_failed(&unknown_filter()));
            } else {
                filters.insert(position, &filter);
                filter_results.push(DeleteAclsFilterResult::default());
            }
        }

        let mut removed = BTreeSet::new();
        let mut matches = 0;
        for (id, acl) in context.image.acls.iter() {
            for position in filters.selecting(acl) {
                removed.insert(id);
                matches += 1;
                if removed.len() > BATCH_RECORDS_MAX || matches > MATCHES_MAX {
                    let message = format!(
                        "Cannot remove more than {BATCH_RECORDS_MAX} acls in a single delete operation."
                    );
                    let error = ApiError::new(ErrorCode::InvalidRequest, message);
                    return ControllerResult::new(vec![], deletion_failed(self, &error));
                }
                filter_results[position].matching_acls.push(matching(acl));
            }
        }

        let records = removed.into_iter().map(|id| RemoveAccessControlEntryRecord { id }.into());
        let response = DeleteAclsResponse { throttle_time_ms: 0, filter_results };
        ControllerResult::new(records.collect(), response)
    }

    fn error_response(&self, error: &ControllerError) -> DeleteAclsResponse {
        deletion_failed(self, &ApiError::from_controller(error))
    }
}

pub fn unknown_filter() -> ApiError {
    let message = "The filter has an unknown resource type, pattern type, operation or permission";
    ApiError::new(ErrorCode::InvalidRequest, message)
}

fn filter(requested: &DeleteAclsFilter) -> AclFilter<'_> {
    AclFilter {
        resource_type: ResourceType::from_code(requested.resource_type_filter),
        pattern_type: PatternType::from_code(requested.pattern_type_filter),
        name: requested.resource_name_filter.as_deref(),
        principal: requested.principal_filter.as_deref(),
        host: requested.host_filter.as_deref(),
        operation: Operation::from_code(requested.operation),
        permission: Permission::from_code(requested.permission_type),
    }
}

fn matching(acl: &Acl) -> DeleteAclsMatchingAcl {
    let AclCodes { resource_type, pattern_type, operation, permission } = acl.codes();
    DeleteAclsMatchingAcl {
        error_code: ErrorCode::None.code(),
        error_message: None,
        resource_type,
        resource_name: Text::new(acl.name()),
        pattern_type,
        principal: Text::new(acl.principal()),
        host: Text::new(acl.host()),
        operation,
        permission_type: permission,
    }
}

fn filter_failed(error: &ApiError) -> DeleteAclsFilterResult {
    let (error_code, error_message) = (error.code.code(), error.wire_message());
    DeleteAclsFilterResult { error_code, error_message, matching_acls: Vec::new() }
}

fn deletion_failed(request: &DeleteAclsRequest, error: &ApiError) -> DeleteAclsResponse {
    let filter_results = vec![filter_failed(error); request.filters.len()];
    DeleteAclsResponse { throttle_time_ms: 0, filter_results }
}

#[cfg(test)]
mod tests {
    use ottla_base::limits::steps;

    use super::*;
    use crate::testing::TestController;

    #[test]
    fn a_deletion_reads_the_acls_once_for_all_of_its_filters() {
        const ACLS: usize = 200;

        let mut controller = TestController::with_broker();
        let principal = |number: usize| format!("User:{number}");
        for number in 0..ACLS {
            let resource = (ResourceType::Topic, PatternType::Literal, "t");
            let acl =
                Acl::new((Permission::Allow, Operation::Read), resource, (&principal(number), "*"));
            controller.image.acls.insert(Uuid((number as u128).to_be_bytes()), acl);
        }
        let of_principal = |number| DeleteAclsFilter {
            resource_type_filter: ResourceType::Any.code(),
            resource_name_filter: None,
            pattern_type_filter: PatternType::Any.code(),
            principal_filter: Some(principal(number).into()),
            host_filter: None,
            operation: Operation::Any.code(),
            permission_type: Permission::Any.code(),
        };
        let request = DeleteAclsRequest { filters: (0..50).rev().map(of_principal).collect() };

        let mut results = Vec::new();
        let steps = controller.with_context(|context| {
            steps::measure(|| results = request.decide(context).response.filter_results)
        });

        assert_eq!(steps, ACLS as u64);
        for (filter, result) in request.filters.iter().zip(&results) {
            let [deleted] = &result.matching_acls[..] else { panic!("each filter has one ACL") };
            assert_eq!(Some(&deleted.principal), filter.principal_filter.as_ref());
        }
    }
}
