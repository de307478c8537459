//! The quotas of users, clients and addresses.

use ottla_admin::{Admin, quotas};
use ottla_base::types::cold::ColdSort;
use ottla_metadata::quotas::QuotaEntity;

use super::{Changes, Entity, Kind, Name};
use crate::escape::quoted;
use crate::kafka::connection::wait_until_shown;
use crate::kafka::error::{Error, fail};
use crate::kafka::{java, join, plain, print_line};

/// Each type in the protocol and in the output, in the order of the output.
const TYPES: [(Kind, &str, &str); 3] = [
    (Kind::Users, "user", "user-principal"),
    (Kind::Clients, "client-id", "client-id"),
    (Kind::Ips, "ip", "ip"),
];
const CLIENT_KEYS: [&str; 4] =
    ["consumer_byte_rate", "controller_mutation_rate", "producer_byte_rate", "request_percentage"];
const IP_KEYS: [&str; 1] = ["connection_creation_rate"];

fn type_of(entity: &Entity) -> &'static str {
    TYPES.iter().find(|(kind, ..)| *kind == entity.kind).expect("only these have quotas").1
}

/// Without the types that stand for all their entities.
fn named_parts(entities: &[Entity]) -> QuotaEntity {
    QuotaEntity::new(entities.iter().filter_map(|entity| match &entity.name {
        Name::Is(name) => Some((type_of(entity), Some(name.as_str()))),
        Name::Default => Some((type_of(entity), None)),
        Name::Any => None,
    }))
}

pub async fn describe(admin: &Admin, entities: &[Entity]) -> Result<(), Error> {
    let mut found = quotas::describe(admin, &named_parts(entities)).await?;
    found.retain(|QuotaEntity(parts), _| {
        parts.len() == entities.len()
            && entities.iter().all(|entity| parts.contains_key(type_of(entity)))
    });

    let mut lines = Vec::new();
    for (entity, held) in found {
        let parts = TYPES.iter().filter_map(|(_, in_protocol, shown)| {
            Some(match entity.0.get(*in_protocol)? {
                Some(name) => format!("{shown} '{}'", plain(name)),
                None => format!("the default {shown}"),
            })
        });

        // Java sizes this map for its few entries.
        let mut values = Vec::from_iter(&held);
        java::sort_by_hash_with_capacity(&mut values, held.len(), |(key, _)| key.as_str());
        let values = values.iter().map(|(key, value)| format!("{key}={}", java::float(**value)));
        lines.push(format!("Quota configs for {} are {}", join(parts, ", "), join(values, ", ")));
    }
    lines.cold_sort();
    lines.iter().try_for_each(|line| print_line(line))
}

pub async fn alter(admin: &Admin, entities: &[Entity], changes: &Changes) -> Result<(), Error> {
    let keys = if entities[0].kind == Kind::Ips { &IP_KEYS[..] } else { &CLIENT_KEYS[..] };
    let mut numbers = Vec::new();
    for (key, value) in changes {
        if !keys.contains(&key.as_str()) {
            let (key, plural, keys) = (quoted(key), entities[0].kind.plural(), keys.join(", "));
            return fail(format!("{key} is no quota of {plural}: they have {keys}"));
        }
        let Ok(number) = value.as_deref().map(str::parse::<f64>).transpose() else {
            return fail(format!("the value of {key} is not a number"));
        };
        numbers.push((key.as_str(), number));
    }

    let entity = named_parts(entities);
    let mut unset = Vec::from_iter(changes.keys().filter(|key| changes[*key].is_none()));
    if !unset.is_empty() {
        match quotas::of_entity(admin, &entity).await {
            Ok(held) => unset.retain(|key| !held.contains_key(*key)),
            // A controller cannot describe quotas.
            Err(error) if error.is_unsupported() => unset.clear(),
            Err(error) => return Err(error.into()),
        }
    }
    if !unset.is_empty() {
        return fail(format!("Invalid config(s): {}", join(unset, ",")));
    }

    quotas::alter(admin, &entity, &numbers).await?;
    wait_until_shown(admin, async |broker| {
        let held = quotas::of_entity(broker, &entity).await?;
        Ok(numbers.iter().all(|(key, number)| held.get(*key) == number.as_ref()))
    })
    .await;
    Ok(())
}
