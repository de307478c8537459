//! DescribeClientQuotas (key 48), versions 0 and 1: the quotas of the entities that match a filter.

use std::collections::BTreeMap;

use ottla_metadata::quotas::{CLIENT_ID, IP, QuotaEntity, QuotaValues, USER};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::describe_client_quotas_request::{
    ComponentData, DescribeClientQuotasRequest,
};
use ottla_protocol::messages::describe_client_quotas_response::{
    DescribeClientQuotasResponse, EntityData, EntryData, ValueData,
};
use ottla_protocol::wire::Text;

use super::RequestContext;

const MATCH_EXACT: i8 = 0;
const MATCH_DEFAULT: i8 = 1;
const MATCH_ANY: i8 = 2;

/// What the name of one part of an entity must be.
enum NameFilter<'a> {
    /// `None` is the default entity.
    Exact(Option<&'a str>),
    Any,
}

type Refusal = (ErrorCode, &'static str);

pub async fn handle(
    ctx: RequestContext,
    request: DescribeClientQuotasRequest,
) -> DescribeClientQuotasResponse {
    let filter = match filter(&request.components) {
        Ok(filter) => filter,
        Err((code, message)) => return refusal(code, Some(message)),
    };
    let matches = |QuotaEntity(parts): &QuotaEntity| {
        let has = |(kind, wanted): (&&str, &NameFilter<'_>)| match (parts.get(*kind), wanted) {
            (Some(name), NameFilter::Exact(wanted)) => name.as_deref() == *wanted,
            (name, _) => name.is_some(),
        };
        (!request.strict || parts.len() == filter.len()) && filter.iter().all(has)
    };
    let image = ctx.broker.image();
    let found = image.quotas.entities().iter().filter(|(entity, _)| matches(entity));
    let entries = found.map(|(entity, values)| entry(entity, values)).collect();
    DescribeClientQuotasResponse { entries: Some(entries), ..Default::default() }
}

pub(super) fn refusal(code: ErrorCode, message: Option<&str>) -> DescribeClientQuotasResponse {
    let (error_code, error_message) = (code.code(), message.map(Text::new));
    DescribeClientQuotasResponse { throttle_time_ms: 0, error_code, error_message, entries: None }
}

fn filter(components: &[ComponentData]) -> Result<BTreeMap<&str, NameFilter<'_>>, Refusal> {
    let invalid = |message| Err((ErrorCode::InvalidRequest, message));
    let mut filter = BTreeMap::new();
    for ComponentData { entity_type, match_type, match_ } in components {
        match entity_type.as_str() {
            "" => return invalid("Invalid empty entity type."),
            USER | CLIENT_ID | IP => {}
            _ => {
                let message = "Unsupported entity type: there are user, client-id and ip.";
                return Err((ErrorCode::UnsupportedVersion, message));
            }
        }
        let name = match (*match_type, match_.as_deref()) {
            (MATCH_EXACT, name @ Some(_)) | (MATCH_DEFAULT, name @ None) => NameFilter::Exact(name),
            (MATCH_ANY, None) => NameFilter::Any,
            (MATCH_EXACT, None) => return invalid("An exact match needs a name."),
            (MATCH_DEFAULT | MATCH_ANY, _) => return invalid("Only an exact match takes a name."),
            _ => return invalid("Unknown match type."),
        };
        if filter.insert(entity_type.as_str(), name).is_some() {
            return invalid("An entity type cannot appear more than once in the filter.");
        }
    }
    if filter.contains_key(IP) && filter.len() > 1 {
        return invalid("A filter for ip cannot be combined with one for user or client-id.");
    }
    Ok(filter)
}

fn entry(QuotaEntity(parts): &QuotaEntity, values: &QuotaValues) -> EntryData {
    let entity = parts.iter().map(|(kind, name)| EntityData {
        entity_type: Text::new(kind),
        entity_name: name.as_deref().map(Text::new),
    });
    let values = values.iter().map(|(key, it)| ValueData { key: Text::new(key), value: it.0 });
    EntryData { entity: entity.collect(), values: values.collect() }
}
