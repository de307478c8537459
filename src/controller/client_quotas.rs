//! AlterClientQuotas (key 49), versions 0 and 1: sets and removes the quotas of users, client ids and addresses. Pure.
//!
//! Each entity succeeds or fails by itself, with all its changes.

use std::collections::{BTreeMap, BTreeSet};

use ottla_metadata::quotas::{
    CLIENT_ID, ClientQuotas, IP, QuotaEntity, QuotaKind, QuotaValue, USER, parse_address,
};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::MetadataRecord;
use ottla_protocol::messages::alter_client_quotas_request::{
    AlterClientQuotasRequest, EntryData, OpData,
};
use ottla_protocol::messages::alter_client_quotas_response::{
    self as response, AlterClientQuotasResponse,
};

use crate::api_error::ApiError;
use crate::context::Context;
use crate::request::{ControllerError, ControllerRequest, ControllerResult};
use crate::topics::BATCH_RECORDS_MAX;

/// So far may a whole number be off, because it travels as a double.
const FRACTION_MAX: f64 = 1e-6;

impl ControllerRequest for AlterClientQuotasRequest {
    fn decide(&self, context: &mut Context<'_>) -> ControllerResult<AlterClientQuotasResponse> {
        let mut records = Vec::new();
        let mut entries = Vec::new();
        for (entity, entry, is_repeated) in distinct_entities(self) {
            let altered = match is_repeated {
                true => Err(invalid(format!("Ignoring duplicate entity {entity}"))),
                false => alter(&context.image.quotas, &entity, entry),
            };
            let error = altered.map(|altered| records.extend(altered)).err();
            entries.push(result(entry, error.as_ref()));
        }
        if records.len() > BATCH_RECORDS_MAX {
            let message = "Unable to perform excessively large batch operation.";
            let error = ApiError::new(ErrorCode::PolicyViolation, message);
            return ControllerResult::new(vec![], same_error_for_all(self, &error));
        }
        if self.validate_only {
            records.clear();
        }
        ControllerResult::new(records, AlterClientQuotasResponse { throttle_time_ms: 0, entries })
    }

    fn error_response(&self, error: &ControllerError) -> AlterClientQuotasResponse {
        same_error_for_all(self, &ApiError::from_controller(error))
    }
}

fn same_error_for_all(
    request: &AlterClientQuotasRequest,
    error: &ApiError,
) -> AlterClientQuotasResponse {
    let entries = request.entries.iter().map(|entry| result(entry, Some(error))).collect();
    AlterClientQuotasResponse { throttle_time_ms: 0, entries }
}

fn result(entry: &EntryData, error: Option<&ApiError>) -> response::EntryData {
    let entity = entry.entity.iter().map(|part| response::EntityData {
        entity_type: part.entity_type.clone(),
        entity_name: part.entity_name.clone(),
    });
    response::EntryData {
        error_code: error.map_or(ErrorCode::None, |error| error.code).code(),
        error_message: error.and_then(ApiError::wire_message),
        entity: entity.collect(),
    }
}

/// The first entry of each entity. `true` if the request has several.
fn distinct_entities(request: &AlterClientQuotasRequest) -> Vec<(QuotaEntity, &EntryData, bool)> {
    let mut distinct: Vec<(QuotaEntity, &EntryData, bool)> = Vec::new();
    let mut places = BTreeMap::new();
    for entry in &request.entries {
        let parts = entry.entity.iter();
        let entity =
            QuotaEntity::new(parts.map(|it| (&*it.entity_type, it.entity_name.as_deref())));
        let place = *places.entry(entity.clone()).or_insert(distinct.len());
        match distinct.get_mut(place) {
            Some((_, _, is_repeated)) => *is_repeated = true,
            None => distinct.push((entity, entry, false)),
        }
    }
    distinct
}

/// A message quotes names of the request, and must itself fit into a string of the protocol.
fn invalid(mut message: String) -> ApiError {
    const MESSAGE_BYTES_MAX: usize = 1000;
    message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
    ApiError::new(ErrorCode::InvalidRequest, message)
}

/// A change that changes nothing has no record.
fn alter(
    quotas: &ClientQuotas,
    entity: &QuotaEntity,
    entry: &EntryData,
) -> Result<Vec<MetadataRecord>, ApiError> {
    let held = quotas.entities().get(entity);
    // What another version has stored can always be removed.
    if held.is_none() || entry.ops.iter().any(|op| !op.remove) {
        check_entity(entity)?;
    }
    let mut keys = BTreeSet::new();
    let mut records = Vec::new();
    for op in &entry.ops {
        if !keys.insert(op.key.as_str()) {
            return Err(invalid(format!("Duplicate quota key {}", op.key)));
        }
        let value = if op.remove { None } else { Some(check_value(entity, op)?) };
        if held.and_then(|held| held.get(op.key.as_str())).copied() != value.map(QuotaValue) {
            records.push(entity.record(&op.key, value).into());
        }
    }
    Ok(records)
}

fn check_entity(QuotaEntity(parts): &QuotaEntity) -> Result<(), ApiError> {
    if parts.is_empty() {
        return Err(invalid("Invalid empty client quota entity".into()));
    }
    for (kind, name) in parts {
        if ![USER, CLIENT_ID, IP].contains(&&**kind) {
            return Err(invalid(format!("Unhandled client quota entity type: {kind}")));
        }
        if name.as_deref() == Some("") {
            return Err(invalid(format!("Empty {kind} not supported")));
        }
    }
    match parts.get(IP) {
        Some(_) if parts.len() > 1 => Err(invalid(
            "Invalid quota entity combination, IP entity should not be combined with User or \
             ClientId"
                .into(),
        )),
        Some(Some(name)) if parse_address(name).is_none() => {
            Err(invalid(format!("{name} is not a valid IP address. Host names are not resolved.")))
        }
        _ => Ok(()),
    }
}

fn check_value(entity: &QuotaEntity, OpData { key, value, .. }: &OpData) -> Result<f64, ApiError> {
    let fits = |kind: &QuotaKind| (*kind == QuotaKind::Connection) == entity.0.contains_key(IP);
    let Some(kind) = QuotaKind::of_key(key).filter(fits) else {
        return Err(invalid(format!("Invalid configuration key {key}")));
    };
    if value.is_nan() || *value <= 0.0 {
        return Err(invalid(format!("Quota {key} must be greater than 0")));
    }
    let (type_name, max) = match kind {
        QuotaKind::Request | QuotaKind::ControllerMutation => return Ok(*value),
        QuotaKind::Produce | QuotaKind::Fetch => ("a LONG", i64::MAX as f64),
        QuotaKind::Connection => ("an INT", f64::from(i32::MAX)),
    };
    if *value > max {
        return Err(invalid(format!("Proposed value for {key} is too large for {type_name}.")));
    }
    if (value.round() - value).abs() > FRACTION_MAX {
        return Err(invalid(format!("{key} cannot be a fractional value.")));
    }
    Ok(*value)
}
