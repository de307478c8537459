//! Delegation tokens (KIP-48). The metadata log has a token's id, and its password is derived from that id and a
//! secret that all nodes share. Pure.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ottla_config::layers::Layers;
use ottla_protocol::messages::delegation_token_record::DelegationTokenRecord;
use ring::hmac;

use super::SettingError;
use super::lookup::Lookup;
use super::scram::Hash;
use crate::principal::Principal;
use crate::secret::Secret;

/// The `delegation.token.*` options.
#[derive(Clone, Debug)]
pub struct TokenSettings {
    pub secret: Secret,
    pub lifetime_ms_max: i64,
    pub renewal_ms_max: i64,
    pub check_interval_ms: i64,
}

impl TokenSettings {
    /// `None` if tokens are off.
    pub fn of(layers: &Layers) -> Result<Option<TokenSettings>, SettingError> {
        let node = Lookup::Node(layers);
        let Some(secret) = node.text("delegation.token.secret.key") else { return Ok(None) };
        Ok(Some(TokenSettings {
            secret: Secret::new(secret),
            lifetime_ms_max: node.number("delegation.token.max.lifetime.ms")?,
            renewal_ms_max: node.number("delegation.token.expiry.time.ms")?,
            check_interval_ms: node.number("delegation.token.expiry.check.interval.ms")?,
        }))
    }

    pub fn hmac(&self, token_id: &str) -> Secret {
        Hash::Sha512.hmac(self.secret.expose(), token_id.as_bytes())
    }

    /// Says of token ids whether `claimed` is their HMAC, in constant time.
    pub fn verifier(&self, claimed: &[u8]) -> impl Fn(&str) -> bool + use<> {
        let (key, claimed) =
            (hmac::Key::new(hmac::HMAC_SHA512, self.secret.expose()), Secret::new(claimed));
        move |token_id| hmac::verify(&key, token_id.as_bytes(), claimed.expose()).is_ok()
    }

    /// What the holder of a token logs in with.
    pub fn password(&self, token_id: &str) -> Secret {
        Secret::new(STANDARD.encode(self.hmac(token_id).expose()))
    }
}

/// Whether `caller` may send the requests about tokens. A token must not outlive itself through a new one.
pub fn may_ask(caller: &Principal) -> bool {
    !caller.is_by_token() && !caller.is_anonymous()
}

/// Reads a principal of a token's record.
pub fn principal(text: &str) -> Principal {
    Principal::parse(text).unwrap_or_else(|| Principal::new("", text))
}

/// When a token ends, in milliseconds since 1970.
pub fn end_ms(token: &DelegationTokenRecord) -> i64 {
    token.expiration_timestamp.min(token.max_timestamp)
}

pub fn may_renew(token: &DelegationTokenRecord, who: &Principal) -> bool {
    token.renewers.iter().chain([&token.owner]).any(|named| principal(named).is(who))
}

/// Whether `who` owns, renews or has requested the token.
pub fn concerns(token: &DelegationTokenRecord, who: &Principal) -> bool {
    may_renew(token, who) || principal(&token.requester).is(who)
}
