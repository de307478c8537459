//! The public keys of an identity provider: read at the start, from time to time, and when a token names a new one.
//!
//! While the provider is away the last keys stay in use. Without any, no token is accepted.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::DynEnv;
use ottla_base::types::Instant;
use ottla_broker::peers::turns::Turns;
use ottla_client::web::Resource;
use ottla_config::sources::encoding::{self, Comments};
use ottla_security::sasl::jwt::{Jwt, KeySet, Verified};
use ottla_security::sasl::settings::{BearerSettings, KEY_SET_URL};
use ottla_security::sasl::{LoginError, SettingError};
use tokio::sync::Mutex;
use tracing::{info, warn};

/// Anybody can send a token with an unknown key, so the provider is asked no more often than this.
const READ_INTERVAL_MIN: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) struct TokenVerifier {
    settings: BearerSettings,
    resource: Resource,
    keys: ArcSwap<KeySet>,
    /// When the last read ended, and whether it failed. Held during a read.
    last_read: Mutex<Option<(Instant, bool)>>,
}

impl TokenVerifier {
    /// A file must be there. A server may be away.
    pub async fn open(
        env: &DynEnv,
        settings: BearerSettings,
    ) -> Result<TokenVerifier, SettingError> {
        let failed = |problem| SettingError::new(KEY_SET_URL, problem);
        let resource =
            Resource::open(env, &settings.key_set_url, &settings.https).await.map_err(failed)?;
        let keys = match resource {
            Resource::File(_) => read(env, &resource).await.map_err(failed)?,
            Resource::Http { .. } => KeySet::default(),
        };
        Ok(TokenVerifier {
            settings,
            resource,
            keys: ArcSwap::from_pointee(keys),
            last_read: Mutex::default(),
        })
    }

    pub async fn refresh_periodically(&self, env: &DynEnv) {
        loop {
            let has_failed = self.refresh(env).await;
            let refresh = match self.resource {
                Resource::File(_) => READ_INTERVAL_MIN,
                Resource::Http { .. } => self.settings.refresh,
            };
            env.clock().sleep(if has_failed { refresh.min(RETRY_INTERVAL) } else { refresh }).await;
        }
    }

    /// Reads the keys now. Returns whether that has succeeded.
    pub async fn reload(&self, env: &DynEnv) -> bool {
        *self.last_read.lock().await = None;
        !self.refresh(env).await
    }

    pub async fn verify(&self, turns: &Turns<'_>, token: &str) -> Result<Verified, LoginError> {
        let env = turns.env;
        let token = Jwt::parse(token)?;
        if !self.keys.load().has_key_of(&token) {
            self.refresh(env).await;
        }
        let (keys, expected) = (self.keys.load_full(), self.settings.expected.clone());
        let now_ms = env.clock().wall_ms();
        turns.run(move || token.verify(&keys, &expected, now_ms)).await
    }

    /// Returns whether the last read has failed.
    async fn refresh(&self, env: &DynEnv) -> bool {
        let mut last = self.last_read.lock().await;
        if let Some((_, has_failed)) =
            last.filter(|(at, _)| env.clock().now().since(*at) < READ_INTERVAL_MIN)
        {
            return has_failed;
        }
        let is_first = last.is_none();
        let had_failed = last.is_some_and(|(_, has_failed)| has_failed);
        // A peer that leaves during the read must not make way for another at once.
        *last = Some((env.clock().now(), had_failed));
        let keys = read(env, &self.resource).await;
        match &keys {
            Ok(_) if had_failed => info!(option = KEY_SET_URL, "the key set is read again"),
            Err(error) if !had_failed => {
                let kept = !self.keys.load().is_empty();
                warn!(
                    option = KEY_SET_URL,
                    error, kept, "cannot read the key set; tokens of unknown keys are refused"
                );
            }
            _ => {}
        }
        if let Ok(KeySet { unusable, .. }) = &keys
            && !unusable.is_empty()
            && (is_first || *unusable != self.keys.load().unusable)
        {
            let keys = unusable.join(", ");
            info!(
                option = KEY_SET_URL,
                keys, "keys are left out: they are not for signatures, or of an unsupported kind"
            );
        }
        *last = Some((env.clock().now(), keys.is_err()));
        keys.map(|keys| self.keys.store(Arc::new(keys))).is_err()
    }
}

async fn read(env: &DynEnv, resource: &Resource) -> Result<KeySet, String> {
    let bytes =
        resource.read(env, None).await.map_err(|error| format!("cannot read it: {error}"))?;
    let text = encoding::decode(&bytes, Comments::None).map_err(|error| error.to_string())?;
    Ok(KeySet::parse(&text)?)
}
