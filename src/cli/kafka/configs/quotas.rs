//! The quotas of users, clients and addresses.

use ottla::protocol::messages::alter_client_quotas_request::{
    AlterClientQuotasRequest, EntityData, EntryData, OpData,
};
use ottla::protocol::messages::describe_client_quotas_request::{
    ComponentData, DescribeClientQuotasRequest,
};
use ottla::protocol::messages::describe_client_quotas_response::{
    DescribeClientQuotasResponse, ValueData,
};
use ottla::protocol::wire::Text;
use ottla::types::cold::ColdSort;

use super::{Changes, Entity, Kind, Name};
use crate::cli::escape::quoted;
use crate::cli::kafka::connection::{Brokers, change, read, wait_for_brokers};
use crate::cli::kafka::error::{Error, check, fail};
use crate::cli::kafka::{java, join, plain, print_line};

/// Each type in the protocol and in the output, in the order of the output.
const TYPES: [(Kind, &str, &str); 3] = [
    (Kind::Users, "user", "user-principal"),
    (Kind::Clients, "client-id", "client-id"),
    (Kind::Ips, "ip", "ip"),
];
const CLIENT_KEYS: [&str; 4] =
    ["consumer_byte_rate", "controller_mutation_rate", "producer_byte_rate", "request_percentage"];
const IP_KEYS: [&str; 1] = ["connection_creation_rate"];

fn entity_data(entity: &Entity) -> EntityData {
    let found = TYPES.iter().find(|(kind, ..)| *kind == entity.kind);
    let entity_name = match &entity.name {
        Name::Is(name) => Some(Text::new(name)),
        Name::Default | Name::Any => None,
    };
    EntityData { entity_type: found.expect("only these have quotas").1.into(), entity_name }
}

fn filter(entities: &[Entity]) -> DescribeClientQuotasRequest {
    let components = entities.iter().map(|entity| {
        let EntityData { entity_type, entity_name } = entity_data(entity);
        let match_type = match entity.name {
            Name::Is(_) => 0,
            Name::Default => 1,
            Name::Any => 2,
        };
        ComponentData { entity_type, match_type, match_: entity_name }
    });
    DescribeClientQuotasRequest { components: components.collect(), strict: true }
}

pub async fn describe(client: &mut Brokers, entities: &[Entity]) -> Result<(), Error> {
    let response = read(client, None, &filter(entities)).await?;
    check(response.error_code, response.error_message.as_ref())?;
    let mut lines = Vec::new();
    for mut entry in response.entries.unwrap_or_default() {
        let parts = TYPES.iter().filter_map(|(_, in_protocol, shown)| {
            let part = entry.entity.iter().find(|part| part.entity_type == *in_protocol)?;
            Some(match &part.entity_name {
                Some(name) => format!("{shown} '{}'", plain(name)),
                None => format!("the default {shown}"),
            })
        });
        let entity = join(parts, ", ");
        sort(&mut entry.values);
        let values = entry.values.iter().map(|it| format!("{}={}", it.key, java::float(it.value)));
        lines.push(format!("Quota configs for {entity} are {}", join(values, ", ")));
    }
    lines.cold_sort();
    lines.iter().try_for_each(|line| print_line(line))
}

/// Java sizes this map for its few entries.
fn sort(values: &mut [ValueData]) {
    java::sort_by_hash_with_capacity(values, values.len(), |value| &value.key);
}

fn values(response: DescribeClientQuotasResponse) -> Vec<ValueData> {
    response.entries.into_iter().flatten().flat_map(|entry| entry.values).collect()
}

pub async fn alter(
    client: &mut Brokers,
    entities: &[Entity],
    changes: &Changes,
) -> Result<(), Error> {
    let keys = if entities[0].kind == Kind::Ips { &IP_KEYS[..] } else { &CLIENT_KEYS[..] };
    let mut ops = Vec::new();
    for (key, value) in changes {
        if !keys.contains(&key.as_str()) {
            let (key, plural, keys) = (quoted(key), entities[0].kind.plural(), keys.join(", "));
            return fail(format!("{key} is no quota of {plural}: they have {keys}"));
        }
        let Ok(number) = value.as_deref().unwrap_or("0").parse() else {
            return fail(format!("the value of {key} is not a number"));
        };
        ops.push(OpData { key: Text::new(key), value: number, remove: value.is_none() });
    }
    // A controller cannot describe quotas.
    if ops.iter().any(|op| op.remove) && !client.brokers().is_empty() {
        let response = read(client, None, &filter(entities)).await?;
        check(response.error_code, response.error_message.as_ref())?;
        let set = values(response);
        let unset = ops.iter().filter(|op| op.remove && set.iter().all(|it| it.key != op.key));
        let unset = join(unset.map(|op| &op.key), ",");
        if !unset.is_empty() {
            return fail(format!("Invalid config(s): {unset}"));
        }
    }
    let entry = EntryData { entity: entities.iter().map(entity_data).collect(), ops: ops.clone() };
    let request = AlterClientQuotasRequest { entries: vec![entry], validate_only: false };
    let altered = change(client, None, &request, |response| {
        response.entries.into_iter().map(|it| (it.error_code, it.error_message)).collect()
    });
    altered.await?;
    wait_for_brokers(client, &filter(entities), |response| {
        let (is_refused, set) = (response.error_code != 0, values(response));
        let shown = |op: &OpData| set.iter().find(|it| it.key == op.key).map(|it| it.value);
        is_refused || ops.iter().all(|op| shown(op) == (!op.remove).then_some(op.value))
    })
    .await;
    Ok(())
}
