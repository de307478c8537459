//! Users, ACLs and quotas.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::cluster::Cluster;
use super::page::{Named, Paging};
use super::problem::{Outcome, Problem, check, only};
use crate::protocol::messages::alter_client_quotas_request::{
    AlterClientQuotasRequest, EntityData, EntryData, OpData,
};
use crate::protocol::messages::alter_user_scram_credentials_request::{
    AlterUserScramCredentialsRequest, ScramCredentialDeletion, ScramCredentialUpsertion,
};
use crate::protocol::messages::create_acls_request::{AclCreation, CreateAclsRequest};
use crate::protocol::messages::delete_acls_request::{DeleteAclsFilter, DeleteAclsRequest};
use crate::protocol::messages::describe_acls_request::DescribeAclsRequest;
use crate::protocol::messages::describe_client_quotas_request::DescribeClientQuotasRequest;
use crate::protocol::messages::describe_user_scram_credentials_request::DescribeUserScramCredentialsRequest;
use crate::protocol::wire::Text;
use crate::security::acl::{Operation, PatternType, Permission, ResourceType};
use crate::security::sasl::scram::{Hash, ITERATIONS};
use crate::types::cold::{ColdCollect, ColdFromIter, ColdSort};

const HASHES: [Hash; 2] = [Hash::Sha256, Hash::Sha512];

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NewPassword {
    name: String,
    password: String,
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Acl {
    principal: String,
    resource_type: String,
    resource_name: String,
    pattern_type: String,
    permission: String,
    operation: String,
    host: String,
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Quota {
    /// By `user`, `client-id` or `ip`. `None` is the default of the type.
    entity: BTreeMap<String, Option<String>>,
    key: String,
    /// `None` removes it.
    value: Option<f64>,
}

/// The codes of the mechanisms of each user.
async fn accounts(cluster: &Cluster) -> Outcome<BTreeMap<Text, Vec<i8>>> {
    let response = cluster.call(None, &DescribeUserScramCredentialsRequest { users: None }).await?;
    check(response.error_code, response.error_message.as_ref())?;
    let results = response.results.into_iter();
    Ok(results
        .map(|it| (it.user, it.credential_infos.iter().map(|it| it.mechanism).collect()))
        .cold_collect())
}

pub(super) async fn users(cluster: &Cluster, paging: Paging) -> Outcome<Value> {
    let users = accounts(cluster).await?.into_iter().filter(|(name, _)| paging.matches(name));
    Ok(paging.cut(users.collect()).to_json(&[], |(name, codes)| {
        let mechanisms = codes.iter().filter_map(|code| Hash::from_code(*code)).map(Hash::name);
        json!({ "name": &**name, "mechanisms": Vec::from_iter(mechanisms) })
    }))
}

/// One request may name a user only once.
async fn alter_user(cluster: &Cluster, request: AlterUserScramCredentialsRequest) -> Outcome<()> {
    let result = only(cluster.change(None, &request).await?.results)?;
    check(result.error_code, result.error_message.as_ref())
}

pub(super) async fn set_user(
    cluster: &Cluster,
    NewPassword { name, password }: NewPassword,
) -> Outcome<Value> {
    if password.is_empty() {
        return Err(Problem::invalid("the password is empty"));
    }
    for hash in HASHES {
        let (salt, iterations) = (cluster.backend.random_text(), *ITERATIONS.start());
        let upsertions = vec![ScramCredentialUpsertion {
            name: Text::new(&name),
            mechanism: hash.code(),
            iterations: iterations as i32,
            salted_password: hash
                .stretch(password.as_bytes(), salt.as_bytes(), iterations)
                .expose()
                .to_vec()
                .into(),
            salt: salt.into(),
        }];
        alter_user(cluster, AlterUserScramCredentialsRequest { upsertions, deletions: vec![] })
            .await?;
    }
    Ok(json!({}))
}

pub(super) async fn delete_user(cluster: &Cluster, Named { name }: Named) -> Outcome<Value> {
    let name = Text::new(&name);
    for mechanism in accounts(cluster)
        .await?
        .remove(&name)
        .ok_or_else(|| Problem::not_found("there is no such user"))?
    {
        let deletions = vec![ScramCredentialDeletion { name: name.clone(), mechanism }];
        alter_user(cluster, AlterUserScramCredentialsRequest { deletions, upsertions: vec![] })
            .await?;
    }
    Ok(json!({}))
}

pub(super) async fn acls(cluster: &Cluster, paging: Paging) -> Outcome<Value> {
    let request = DescribeAclsRequest {
        resource_type_filter: ResourceType::Any.code(),
        resource_name_filter: None,
        pattern_type_filter: PatternType::Any.code(),
        principal_filter: None,
        host_filter: None,
        operation: Operation::Any.code(),
        permission_type: Permission::Any.code(),
    };
    let response = cluster.call(None, &request).await?;
    check(response.error_code, response.error_message.as_ref())?;
    let mut all = Vec::new();
    for resource in &response.resources {
        let shown = resource
            .acls
            .iter()
            .filter(|it| paging.matches(&it.principal) || paging.matches(&resource.resource_name));
        all.extend(shown.map(|it| (resource, it)));
    }
    all.cold_sort_by_key(|(resource, it)| {
        (&it.principal, resource.resource_type, &resource.resource_name, it.operation)
    });
    Ok(paging.cut(all).to_json(&[], |(resource, it)| {
        json!(Acl {
            principal: it.principal.to_string(),
            resource_type: ResourceType::from_code(resource.resource_type).to_string(),
            resource_name: resource.resource_name.to_string(),
            pattern_type: PatternType::from_code(resource.pattern_type).to_string(),
            permission: Permission::from_code(it.permission_type).to_string(),
            operation: Operation::from_code(it.operation).to_string(),
            host: it.host.to_string(),
        })
    }))
}

fn named<T: Copy + std::fmt::Display>(all: &[T], name: &str) -> Outcome<T> {
    all.iter().copied().find(|it| it.to_string() == name).ok_or_else(|| {
        let known: Vec<String> = all.iter().map(T::to_string).collect();
        Problem::invalid(format!("{name:?} is none of {}", known.join(", ")))
    })
}

impl Acl {
    fn creation(&self) -> Outcome<AclCreation> {
        Ok(AclCreation {
            resource_type: named(ResourceType::ALL, &self.resource_type)?.code(),
            resource_name: Text::new(&self.resource_name),
            resource_pattern_type: named(
                &[PatternType::Literal, PatternType::Prefixed],
                &self.pattern_type,
            )?
            .code(),
            principal: Text::new(&self.principal),
            host: Text::new(&self.host),
            operation: named(Operation::ALL, &self.operation)?.code(),
            permission_type: named(Permission::ALL, &self.permission)?.code(),
        })
    }
}

pub(super) async fn add_acl(cluster: &Cluster, acl: Acl) -> Outcome<Value> {
    let result = only(
        cluster
            .change(None, &CreateAclsRequest { creations: vec![acl.creation()?] })
            .await?
            .results,
    )?;
    check(result.error_code, result.error_message.as_ref()).map(|()| json!({}))
}

pub(super) async fn delete_acl(cluster: &Cluster, acl: Acl) -> Outcome<Value> {
    let it = acl.creation()?;
    let filters = vec![DeleteAclsFilter {
        resource_type_filter: it.resource_type,
        resource_name_filter: Some(it.resource_name),
        pattern_type_filter: it.resource_pattern_type,
        principal_filter: Some(it.principal),
        host_filter: Some(it.host),
        operation: it.operation,
        permission_type: it.permission_type,
    }];
    let result = only(cluster.change(None, &DeleteAclsRequest { filters }).await?.filter_results)?;
    check(result.error_code, result.error_message.as_ref())?;
    result
        .matching_acls
        .first()
        .map(|_| json!({}))
        .ok_or_else(|| Problem::not_found("there is no such ACL"))
}

pub(super) async fn quotas(cluster: &Cluster, paging: Paging) -> Outcome<Value> {
    let response = cluster.call(None, &DescribeClientQuotasRequest::default()).await?;
    check(response.error_code, response.error_message.as_ref())?;
    let mut all = Vec::new();
    for entry in response.entries.iter().flatten() {
        let parts = entry
            .entity
            .iter()
            .map(|it| (it.entity_type.to_string(), it.entity_name.as_ref().map(Text::to_string)));
        let entity = BTreeMap::cold_from_iter(parts);
        if entity.values().any(|name| paging.matches(name.as_deref().unwrap_or_default())) {
            let values = entry.values.iter();
            all.extend(values.map(|it| Quota {
                entity: entity.clone(),
                key: it.key.to_string(),
                value: Some(it.value),
            }));
        }
    }
    all.cold_sort_by(|one, other| (&one.entity, &one.key).cmp(&(&other.entity, &other.key)));
    Ok(paging.cut(all).to_json(&[], |quota| json!(quota)))
}

pub(super) async fn set_quota(
    cluster: &Cluster,
    Quota { entity, key, value }: Quota,
) -> Outcome<Value> {
    let part = |(kind, name): (String, Option<String>)| EntityData {
        entity_type: kind.into(),
        entity_name: name.map(Text::from),
    };
    let ops =
        vec![OpData { key: key.into(), value: value.unwrap_or_default(), remove: value.is_none() }];
    let entries = vec![EntryData { entity: entity.into_iter().map(part).collect(), ops }];
    let result = only(
        cluster
            .change(None, &AlterClientQuotasRequest { entries, validate_only: false })
            .await?
            .entries,
    )?;
    check(result.error_code, result.error_message.as_ref()).map(|()| json!({}))
}
