//! The users of the fault `one_right_less`, one for each right that the table of APIs asks for.

use std::collections::BTreeMap;

use ottla_broker::api::authorization::Rule;
use ottla_broker::api::table::{APIS, Api};
use ottla_security::acl::ResourceType::{Cluster, Group, Topic, TransactionalId};
use ottla_security::acl::{Acl, Operation, PatternType, Permission, ResourceType};

use super::Plan;
use super::fault::Fault;

/// The types of resources that a request names.
const NAMED: [ResourceType; 3] = [Topic, Group, TransactionalId];

/// A user who is denied these operations on all resources of one type.
#[derive(Clone, Debug)]
pub struct DeniedUser {
    pub operations: Vec<Operation>,
    pub resource: ResourceType,
}

impl DeniedUser {
    /// The users who lack one right of this row.
    pub fn of_api(api: &Api) -> Vec<DeniedUser> {
        let rights = api.authorization.iter().copied();
        if matches!(api.rule, Rule::Whole) {
            // Any one of these operations is enough.
            let operations = rights.map(|(operation, _)| operation).collect();
            return vec![DeniedUser { operations, resource: Cluster }];
        }

        let named = rights.filter(|(_, resource)| NAMED.contains(resource));
        named
            .map(|(operation, resource)| DeniedUser { operations: vec![operation], resource })
            .collect()
    }

    /// The name is also the password.
    pub fn name(&self) -> String {
        let operations = Vec::from_iter(self.operations.iter().map(|operation| operation.name()));
        format!("without-{}-on-{}", operations.join("-"), self.resource.name()).to_lowercase()
    }

    /// The denials come first, so the user lacks the right also while a node has only some ACLs.
    pub fn acls(&self) -> Vec<Acl> {
        let principal = format!("User:{}", self.name());
        let acl = |permission: Permission, operation: Operation, resource: ResourceType| {
            let name = if resource == Cluster { "kafka-cluster" } else { "*" };
            Acl::new(
                (permission, operation),
                (resource, PatternType::Literal, name),
                (&principal, "*"),
            )
        };

        // A right on the cluster can stand for one on a topic, so the other users get none.
        let allowed = NAMED.into_iter().chain((self.resource == Cluster).then_some(Cluster));
        let denials =
            self.operations.iter().map(|denied| acl(Permission::Deny, *denied, self.resource));
        denials
            .chain(allowed.map(|resource| acl(Permission::Allow, Operation::All, resource)))
            .collect()
    }
}

impl Plan {
    /// By name. A plan without the fault has none.
    pub fn denied_users(&self) -> BTreeMap<String, DeniedUser> {
        if !self.faults.iter().any(|planned| matches!(planned.fault, Fault::OneRightLess { .. })) {
            return BTreeMap::new();
        }

        APIS.iter().flat_map(DeniedUser::of_api).map(|user| (user.name(), user)).collect()
    }
}
