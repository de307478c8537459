//! The quotas of users, client ids and addresses.

use std::collections::BTreeMap;

use ottla_base::types::cold::ColdCollect;
use ottla_metadata::quotas::QuotaEntity;
use ottla_protocol::messages::alter_client_quotas_request::{
    AlterClientQuotasRequest, EntityData, EntryData, OpData,
};
use ottla_protocol::messages::describe_client_quotas_request::{
    ComponentData, DescribeClientQuotasRequest,
};
use ottla_protocol::wire::Text;

use super::{Admin, Error, check, only};

/// By Kafka's name of the quota.
pub type Quotas = BTreeMap<String, f64>;

/// A change without a value deletes the quota.
pub type Change<'a> = (&'a str, Option<f64>);

/// The entities that have all of `parts`, and perhaps others.
pub async fn describe(
    admin: &Admin,
    parts: &QuotaEntity,
) -> Result<BTreeMap<QuotaEntity, Quotas>, Error> {
    let components = Vec::from_iter(parts.0.iter().map(|(kind, name)| ComponentData {
        entity_type: Text::new(kind),
        // 0 matches the name, 1 the default entity.
        match_type: i8::from(name.is_none()),
        match_: name.as_deref().map(Text::new),
    }));
    let response =
        admin.ask(None, &DescribeClientQuotasRequest { components, strict: false }).await?;
    check(response.error_code, response.error_message.as_ref())?;

    let mut found = BTreeMap::new();
    for entry in response.entries.unwrap_or_default() {
        let parts =
            entry.entity.iter().map(|part| (&*part.entity_type, part.entity_name.as_deref()));
        let quotas = entry.values.iter().map(|quota| (quota.key.to_string(), quota.value));
        found.insert(QuotaEntity::new(parts), quotas.cold_collect());
    }
    Ok(found)
}

pub async fn of_entity(admin: &Admin, entity: &QuotaEntity) -> Result<Quotas, Error> {
    Ok(describe(admin, entity).await?.remove(entity).unwrap_or_default())
}

pub async fn alter(
    admin: &Admin,
    entity: &QuotaEntity,
    changes: &[Change<'_>],
) -> Result<(), Error> {
    send(admin, &request(entity, changes)).await
}

/// Fails as `alter` would, and changes nothing.
pub async fn validate(
    admin: &Admin,
    entity: &QuotaEntity,
    changes: &[Change<'_>],
) -> Result<(), Error> {
    send(admin, &AlterClientQuotasRequest { validate_only: true, ..request(entity, changes) }).await
}

fn request(entity: &QuotaEntity, changes: &[Change<'_>]) -> AlterClientQuotasRequest {
    let parts = entity.0.iter().map(|(kind, name)| EntityData {
        entity_type: Text::new(kind),
        entity_name: name.as_deref().map(Text::new),
    });
    let ops = changes.iter().map(|&(key, value)| OpData {
        key: Text::new(key),
        value: value.unwrap_or(0.0),
        remove: value.is_none(),
    });

    let entries = vec![EntryData { entity: parts.collect(), ops: ops.collect() }];
    AlterClientQuotasRequest { entries, validate_only: false }
}

async fn send(admin: &Admin, request: &AlterClientQuotasRequest) -> Result<(), Error> {
    let altered = admin.submit(None, request, |response| {
        let result = only(response.entries)?;
        check(result.error_code, result.error_message.as_ref())
    });
    altered.await
}
