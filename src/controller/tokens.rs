//! CreateDelegationToken, RenewDelegationToken and ExpireDelegationToken (keys 38 to 40; KIP-48, KIP-373), and the
//! removal of tokens that have expired, or whose user has lost its password. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_base::types::Uuid;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::MetadataRecord;
use ottla_protocol::messages::create_delegation_token_request::CreateDelegationTokenRequest;
use ottla_protocol::messages::create_delegation_token_response::CreateDelegationTokenResponse;
use ottla_protocol::messages::delegation_token_record::DelegationTokenRecord;
use ottla_protocol::messages::expire_delegation_token_request::ExpireDelegationTokenRequest;
use ottla_protocol::messages::expire_delegation_token_response::ExpireDelegationTokenResponse;
use ottla_protocol::messages::remove_delegation_token_record::RemoveDelegationTokenRecord;
use ottla_protocol::messages::renew_delegation_token_request::RenewDelegationTokenRequest;
use ottla_protocol::messages::renew_delegation_token_response::RenewDelegationTokenResponse;
use ottla_protocol::wire::Text;
use ottla_security::acl::{Operation, ResourceType};
use ottla_security::principal::{Principal, USER};
use ottla_security::sasl::delegation::{self, TokenSettings};

use crate::context::Context;
use crate::request::{ControllerError, ControllerRequest, ControllerResult};
use crate::topics::BATCH_RECORDS_MAX;

/// Every user may create tokens, and every node keeps them in memory.
const TOKENS_MAX: usize = 100_000;
const NAMES_BYTES_MAX: usize = 4 << 10;

impl ControllerRequest for CreateDelegationTokenRequest {
    fn decide(&self, context: &mut Context<'_>) -> ControllerResult<CreateDelegationTokenResponse> {
        let caller = caller(context);
        let owner = match self.owner_principal_name.as_deref().filter(|name| !name.is_empty()) {
            Some(name) => {
                Principal::new(self.owner_principal_type.as_deref().unwrap_or(USER), name)
            }
            None => caller.clone(),
        };
        let named = CreateDelegationTokenResponse {
            principal_type: Text::new(owner.kind()),
            principal_name: Text::new(owner.name()),
            token_requester_principal_type: Text::new(caller.kind()),
            token_requester_principal_name: Text::new(caller.name()),
            ..creation_failed(ErrorCode::None)
        };
        match create(self, context, (&caller, &owner)) {
            Ok((token, settings)) => {
                let response = CreateDelegationTokenResponse {
                    issue_timestamp_ms: token.issue_timestamp,
                    expiry_timestamp_ms: token.expiration_timestamp,
                    max_timestamp_ms: token.max_timestamp,
                    token_id: token.token_id.clone(),
                    hmac: settings.hmac(&token.token_id).expose().to_vec().into(),
                    ..named
                };
                ControllerResult::new(vec![token.into()], response)
            }
            Err(code) => ControllerResult::new(
                vec![],
                CreateDelegationTokenResponse { error_code: code.code(), ..named },
            ),
        }
    }

    fn error_response(&self, error: &ControllerError) -> CreateDelegationTokenResponse {
        creation_failed(error.code())
    }
}

fn creation_failed(code: ErrorCode) -> CreateDelegationTokenResponse {
    CreateDelegationTokenResponse {
        error_code: code.code(),
        issue_timestamp_ms: -1,
        expiry_timestamp_ms: -1,
        max_timestamp_ms: -1,
        ..CreateDelegationTokenResponse::default()
    }
}

fn create(
    request: &CreateDelegationTokenRequest,
    context: &mut Context<'_>,
    (caller, owner): (&Principal, &Principal),
) -> Result<(DelegationTokenRecord, TokenSettings), ErrorCode> {
    if !delegation::may_ask(caller) {
        return Err(ErrorCode::DelegationTokenRequestNotAllowed);
    }
    if !owner.is(caller) {
        context.access.check(Operation::CreateTokens, ResourceType::User, &owner.to_string())?;
    }
    if request.renewers.iter().any(|renewer| renewer.principal_type != USER) {
        return Err(ErrorCode::InvalidPrincipalType);
    }
    let settings = settings(context)?;
    let renewers = request
        .renewers
        .iter()
        .map(|it| Text::from(Principal::user(&it.principal_name).to_string()));
    let (renewers, owner): (Vec<Text>, _) = (renewers.collect(), Text::from(owner.to_string()));
    let names_bytes: usize = renewers.iter().chain([&owner]).map(|name| name.len()).sum();
    if names_bytes > NAMES_BYTES_MAX || context.image.credentials.tokens.len() >= TOKENS_MAX {
        return Err(ErrorCode::PolicyViolation);
    }
    let max_timestamp =
        context.wall_ms.saturating_add(at_most(request.max_lifetime_ms, settings.lifetime_ms_max));
    let token = DelegationTokenRecord {
        owner,
        requester: Text::from(caller.to_string()),
        renewers,
        issue_timestamp: context.wall_ms,
        max_timestamp,
        expiration_timestamp: max_timestamp
            .min(context.wall_ms.saturating_add(settings.renewal_ms_max)),
        // The id is no secret: the password is its HMAC.
        token_id: Text::from(Uuid::random(|| context.rng.next_u64()).to_string()),
    };
    Ok((token, settings))
}

impl ControllerRequest for RenewDelegationTokenRequest {
    fn decide(&self, context: &mut Context<'_>) -> ControllerResult<RenewDelegationTokenResponse> {
        let renewed = find(context, &self.hmac).and_then(|(token, settings)| {
            check_unexpired(context, token)?;
            check_renewer(context, token)?;
            Ok(with_expiry(context, token, at_most(self.renew_period_ms, settings.renewal_ms_max)))
        });
        let (records, error_code, expiry_timestamp_ms) = outcome(renewed);
        let response =
            RenewDelegationTokenResponse { error_code, expiry_timestamp_ms, throttle_time_ms: 0 };
        ControllerResult::new(records, response)
    }

    fn error_response(&self, error: &ControllerError) -> RenewDelegationTokenResponse {
        RenewDelegationTokenResponse { error_code: error.code().code(), ..Default::default() }
    }
}

impl ControllerRequest for ExpireDelegationTokenRequest {
    fn decide(&self, context: &mut Context<'_>) -> ControllerResult<ExpireDelegationTokenResponse> {
        let expired = find(context, &self.hmac).and_then(|(token, _)| {
            check_renewer(context, token)?;
            if self.expiry_time_period_ms < 0 {
                return Ok((removal(token), context.wall_ms));
            }
            check_unexpired(context, token)?;
            Ok(with_expiry(context, token, self.expiry_time_period_ms))
        });
        let (records, error_code, expiry_timestamp_ms) = outcome(expired);
        let response =
            ExpireDelegationTokenResponse { error_code, expiry_timestamp_ms, throttle_time_ms: 0 };
        ControllerResult::new(records, response)
    }

    fn error_response(&self, error: &ControllerError) -> ExpireDelegationTokenResponse {
        ExpireDelegationTokenResponse { error_code: error.code().code(), ..Default::default() }
    }
}

pub(crate) fn remove_expired(context: &Context<'_>) -> Vec<MetadataRecord> {
    let tokens = context.image.credentials.tokens.values();
    let expired = tokens.filter(|token| check_unexpired(context, token).is_err());
    expired.take(BATCH_RECORDS_MAX).map(|token| removal(token)).collect()
}

/// Removes the tokens that these users own, and those that they have requested for others: the
/// requester was given the token's password.
pub(crate) fn remove_of_users(
    context: &Context<'_>,
    users: &BTreeSet<&str>,
) -> Vec<MetadataRecord> {
    if users.is_empty() {
        return Vec::new();
    }

    let is_among_users = |text: &Text| {
        let principal = delegation::principal(text);
        principal.kind() == USER && users.contains(principal.name())
    };
    let tokens = context.image.credentials.tokens.values();
    let of_users =
        tokens.filter(|token| is_among_users(&token.owner) || is_among_users(&token.requester));
    of_users.map(|token| removal(token)).collect()
}

fn caller(context: &Context<'_>) -> Principal {
    context.caller.map_or_else(Principal::anonymous, |caller| caller.principal())
}

fn settings(context: &Context<'_>) -> Result<TokenSettings, ErrorCode> {
    TokenSettings::of(context.layers).ok().flatten().ok_or(ErrorCode::DelegationTokenAuthDisabled)
}

/// Zero or less asks for the most.
fn at_most(requested_ms: i64, ms_max: i64) -> i64 {
    if requested_ms > 0 { requested_ms.min(ms_max) } else { ms_max }
}

fn find<'a>(
    context: &Context<'a>,
    hmac: &[u8],
) -> Result<(&'a Arc<DelegationTokenRecord>, TokenSettings), ErrorCode> {
    if !delegation::may_ask(&caller(context)) {
        return Err(ErrorCode::DelegationTokenRequestNotAllowed);
    }
    let settings = settings(context)?;
    let has_hmac = settings.verifier(hmac);
    let token = context.image.credentials.tokens.values().find(|token| has_hmac(&token.token_id));
    Ok((token.ok_or(ErrorCode::DelegationTokenNotFound)?, settings))
}

fn check_renewer(context: &Context<'_>, token: &DelegationTokenRecord) -> Result<(), ErrorCode> {
    let is_allowed = delegation::may_renew(token, &caller(context));
    is_allowed.then_some(()).ok_or(ErrorCode::DelegationTokenOwnerMismatch)
}

fn check_unexpired(context: &Context<'_>, token: &DelegationTokenRecord) -> Result<(), ErrorCode> {
    (delegation::end_ms(token) >= context.wall_ms)
        .then_some(())
        .ok_or(ErrorCode::DelegationTokenExpired)
}

fn with_expiry(
    context: &Context<'_>,
    token: &DelegationTokenRecord,
    period_ms: i64,
) -> (MetadataRecord, i64) {
    let expiration_timestamp = token.max_timestamp.min(context.wall_ms.saturating_add(period_ms));
    (DelegationTokenRecord { expiration_timestamp, ..token.clone() }.into(), expiration_timestamp)
}

fn removal(token: &DelegationTokenRecord) -> MetadataRecord {
    RemoveDelegationTokenRecord { token_id: token.token_id.clone() }.into()
}

/// The records, the error code, and the new expiry.
fn outcome(changed: Result<(MetadataRecord, i64), ErrorCode>) -> (Vec<MetadataRecord>, i16, i64) {
    match changed {
        Ok((record, expiry_ms)) => (vec![record], ErrorCode::None.code(), expiry_ms),
        Err(code @ ErrorCode::DelegationTokenRequestNotAllowed) => (vec![], code.code(), -1),
        Err(code) => (vec![], code.code(), 0),
    }
}
