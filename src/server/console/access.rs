//! Users, ACLs and quotas.

use std::collections::BTreeMap;

use ottla_admin::safeguards::{AccessChange, check_keeps_administrator};
use ottla_admin::users::{self, Password};
use ottla_admin::{acls, quotas};
use ottla_base::types::cold::ColdCollect;
use ottla_metadata::quotas::QuotaEntity;
use ottla_security::acl::{self, Operation, PatternType, Permission, ResourceType};
use ottla_security::sasl::scram::{Hash, ITERATIONS};
use ottla_security::secret::Secret;
use serde::{Deserialize, Serialize};

use super::cluster::Cluster;
use super::page::{Done, Named, Page, Paging};
use super::problem::{Outcome, Problem};

#[derive(Serialize)]
pub(super) struct User {
    name: String,
    mechanisms: Vec<&'static str>,
}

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

pub(super) async fn users(cluster: &Cluster, paging: Paging) -> Outcome<Page<User>> {
    let mut all = users::describe(&cluster.admin(), None).await?;
    all.retain(|name, _| paging.matches(name));

    let rows = all
        .into_iter()
        .map(|(name, held)| User { name, mechanisms: held.into_keys().map(Hash::name).collect() });
    paging.page(rows.collect(), Vec::new())
}

pub(super) async fn set_user(cluster: &Cluster, new: NewPassword) -> Outcome<Done> {
    if new.password.is_empty() {
        return Err(Problem::invalid("the password is empty"));
    }

    let salt = cluster.backend.random_text();
    let password =
        Password { secret: Secret::new(new.password), salt, iterations: *ITERATIONS.start() };
    users::set_password(&cluster.admin(), &new.name, &Hash::ALL, &password).await?;
    Ok(Done {})
}

pub(super) async fn delete_user(cluster: &Cluster, Named { name }: Named) -> Outcome<Done> {
    if users::credentials(&cluster.admin(), &name).await?.is_empty() {
        return Err(Problem::not_found("there is no such user"));
    }

    check_keeps_administrator(&cluster.admin(), AccessChange::DeleteUser(&name)).await?;
    users::delete(&cluster.admin(), &name).await?;
    Ok(Done {})
}

pub(super) async fn acls(cluster: &Cluster, paging: Paging) -> Outcome<Page<Acl>> {
    let mut all = acls::describe(&cluster.admin(), &[acls::ALL]).await?;
    all.retain(|acl| paging.matches(acl.principal()) || paging.matches(acl.name()));

    let rows = all.iter().map(|acl| Acl {
        principal: acl.principal().to_owned(),
        resource_type: acl.resource_type().to_string(),
        resource_name: acl.name().to_owned(),
        pattern_type: acl.pattern_type().to_string(),
        permission: acl.permission().to_string(),
        operation: acl.operation().to_string(),
        host: acl.host().to_owned(),
    });
    paging.page(rows.collect(), Vec::new())
}

fn named<T: Copy + std::fmt::Display>(all: &[T], name: &str) -> Outcome<T> {
    all.iter().copied().find(|it| it.to_string() == name).ok_or_else(|| {
        let known: Vec<String> = all.iter().map(T::to_string).collect();
        Problem::invalid(format!("{name:?} is none of {}", known.join(", ")))
    })
}

impl Acl {
    fn parse(&self) -> Outcome<acl::Acl> {
        let resource_type = named(ResourceType::ALL, &self.resource_type)?;
        let pattern_type =
            named(&[PatternType::Literal, PatternType::Prefixed], &self.pattern_type)?;
        let operation = named(Operation::ALL, &self.operation)?;
        let permission = named(Permission::ALL, &self.permission)?;

        let resource = (resource_type, pattern_type, self.resource_name.as_str());
        Ok(acl::Acl::new((permission, operation), resource, (&self.principal, &self.host)))
    }
}

pub(super) async fn add_acl(cluster: &Cluster, acl: Acl) -> Outcome<Done> {
    let added = [acl.parse()?];
    check_keeps_administrator(&cluster.admin(), AccessChange::AddAcls(&added)).await?;
    acls::create(&cluster.admin(), &added).await?;
    Ok(Done {})
}

pub(super) async fn delete_acl(cluster: &Cluster, acl: Acl) -> Outcome<Done> {
    let deleted = [acl.parse()?];
    check_keeps_administrator(&cluster.admin(), AccessChange::DeleteAcls(&deleted)).await?;
    match acls::delete(&cluster.admin(), &[acls::exactly(&deleted[0])]).await? {
        0 => Err(Problem::not_found("there is no such ACL")),
        _ => Ok(Done {}),
    }
}

pub(super) async fn quotas(cluster: &Cluster, paging: Paging) -> Outcome<Page<Quota>> {
    let mut rows = Vec::new();
    for (entity, held) in quotas::describe(&cluster.admin(), &QuotaEntity(BTreeMap::new())).await? {
        let parts = entity
            .0
            .iter()
            .map(|(kind, name)| (kind.to_string(), name.as_deref().map(str::to_owned)));
        let entity: BTreeMap<String, Option<String>> = parts.cold_collect();

        if entity.values().any(|name| paging.matches(name.as_deref().unwrap_or_default())) {
            rows.extend(held.into_iter().map(|(key, value)| Quota {
                entity: entity.clone(),
                key,
                value: Some(value),
            }));
        }
    }
    paging.page(rows, Vec::new())
}

pub(super) async fn set_quota(cluster: &Cluster, quota: Quota) -> Outcome<Done> {
    let entity =
        QuotaEntity::new(quota.entity.iter().map(|(kind, name)| (kind.as_str(), name.as_deref())));
    quotas::alter(&cluster.admin(), &entity, &[(quota.key.as_str(), quota.value)]).await?;
    Ok(Done {})
}
