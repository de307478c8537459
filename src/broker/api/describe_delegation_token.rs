//! DescribeDelegationToken (key 41), versions 1 to 3: the tokens that the client may see, with their HMACs.

use ottla_base::types::cold::ColdCollect;
use ottla_metadata::authorizer::Access;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::delegation_token_record::DelegationTokenRecord;
use ottla_protocol::messages::describe_delegation_token_request::DescribeDelegationTokenRequest;
use ottla_protocol::messages::describe_delegation_token_response::{
    DescribeDelegationTokenResponse, DescribedDelegationToken, DescribedDelegationTokenRenewer,
};
use ottla_protocol::wire::Text;
use ottla_security::acl::{Operation, ResourceType};
use ottla_security::principal::Principal;
use ottla_security::sasl::delegation::{self, TokenSettings};

use crate::api::RequestContext;

pub async fn handle(
    ctx: RequestContext,
    request: DescribeDelegationTokenRequest,
    access: Access,
) -> DescribeDelegationTokenResponse {
    let failed = |code: ErrorCode| DescribeDelegationTokenResponse {
        error_code: code.code(),
        ..Default::default()
    };
    let caller = ctx.client.principal().clone();
    if !delegation::may_ask(&caller) {
        return failed(ErrorCode::DelegationTokenRequestNotAllowed);
    }
    let Ok(Some(settings)) = TokenSettings::of(&ctx.broker.settings().layers) else {
        return failed(ErrorCode::DelegationTokenAuthDisabled);
    };
    let image = ctx.broker.image();
    let owners = request.owners.as_ref().map(|owners| {
        let named = owners.iter().map(|it| Principal::new(&it.principal_type, &it.principal_name));
        named.cold_collect::<std::collections::BTreeSet<_>>()
    });
    let is_requested = |token: &DelegationTokenRecord| {
        let mut named = token.renewers.iter().chain([&token.owner, &token.requester]);
        owners
            .as_ref()
            .is_none_or(|owners| named.any(|it| owners.contains(&delegation::principal(it))))
    };
    let is_visible = |token: &DelegationTokenRecord| {
        delegation::concerns(token, &caller)
            || access.allows(Operation::Describe, ResourceType::DelegationToken, &token.token_id)
            || access.allows(Operation::DescribeTokens, ResourceType::User, &token.owner)
    };
    let tokens = image.credentials.tokens.values().filter(|it| is_requested(it) && is_visible(it));
    let tokens = tokens.map(|token| describe(token, &settings)).collect();
    DescribeDelegationTokenResponse { tokens, ..Default::default() }
}

fn describe(token: &DelegationTokenRecord, settings: &TokenSettings) -> DescribedDelegationToken {
    let parts = |text: &Text| {
        let principal = delegation::principal(text);
        (Text::new(principal.kind()), Text::new(principal.name()))
    };
    let renewers = token.renewers.iter().map(parts).map(|(principal_type, principal_name)| {
        DescribedDelegationTokenRenewer { principal_type, principal_name }
    });
    let (principal_type, principal_name) = parts(&token.owner);
    let (token_requester_principal_type, token_requester_principal_name) = parts(&token.requester);
    DescribedDelegationToken {
        principal_type,
        principal_name,
        token_requester_principal_type,
        token_requester_principal_name,
        issue_timestamp: token.issue_timestamp,
        expiry_timestamp: token.expiration_timestamp,
        max_timestamp: token.max_timestamp,
        token_id: token.token_id.clone(),
        hmac: settings.hmac(&token.token_id).expose().to_vec().into(),
        renewers: renewers.collect(),
    }
}
