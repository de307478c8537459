//! The client's side of a login: carries the messages of `security/sasl` over a connection.

use std::io;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::kerberos::Identity;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::sasl_authenticate_request::SaslAuthenticateRequest;
use ottla_protocol::messages::sasl_handshake_request::SaslHandshakeRequest;
use ottla_protocol::wire::Text;
use ottla_security::sasl::credentials::{Credentials, TokenSource};
use ottla_security::sasl::scram::{self, Hash, ServerFirst};
use ottla_security::sasl::{NO_KERBEROS, SettingError, bearer, jwt, kerberos, plain};
use ottla_security::secret::Secret;
use tokio::sync::Mutex;

use super::CallError;
use super::connection::Connection;
use super::web::{Resource, form_encoded};

/// Credentials, with what is kept from one login for the next.
#[derive(Debug)]
pub struct Login {
    /// An error is reported at each attempt to connect.
    credentials: Result<Credentials, SettingError>,
    tokens: Option<Resource>,
    /// The salt, the iterations, and the salted password.
    salted: Mutex<Option<(Vec<u8>, u32, Secret)>>,
    /// A token, and when to get the next, in milliseconds since 1970.
    token: Mutex<Option<(Secret, i64)>>,
}

/// The source of an error that another attempt would have, too.
#[derive(Debug, thiserror::Error)]
#[error("the login failed: {0}")]
pub(crate) struct Rejected(String);

fn rejected(why: impl ToString) -> CallError {
    io::Error::new(io::ErrorKind::PermissionDenied, Rejected(why.to_string())).into()
}

/// One login in progress.
struct Exchange<'a, E: Env> {
    connection: &'a mut Connection<E>,
    lifetime_ms: i64,
}

impl Login {
    pub async fn open<E: Env>(env: &E, credentials: Credentials) -> Result<Login, SettingError> {
        let tokens =
            match &credentials {
                Credentials::Kerberos { .. } if env.kerberos().is_none() => {
                    return Err(SettingError::new("GSSAPI", NO_KERBEROS));
                }
                Credentials::Bearer(source) => {
                    let opened = Resource::open(env, &source.url, &source.https).await;
                    Some(opened.map_err(|it| {
                        SettingError::new("sasl.oauthbearer.token.endpoint.url", it)
                    })?)
                }
                _ => None,
            };
        Ok(Login {
            credentials: Ok(credentials),
            tokens,
            salted: Mutex::default(),
            token: Mutex::default(),
        })
    }

    /// For a node that has nobody to log in to yet.
    pub fn unusable(error: SettingError) -> Login {
        Login {
            credentials: Err(error),
            tokens: None,
            salted: Mutex::default(),
            token: Mutex::default(),
        }
    }

    /// Returns how long the session lasts, if it ends.
    pub(crate) async fn run<E: Env>(
        &self,
        env: &E,
        connection: &mut Connection<E>,
        host: &str,
    ) -> Result<Option<Duration>, CallError> {
        let credentials = self.credentials.as_ref().map_err(rejected)?;
        let mechanism = credentials.mechanism();
        let request = SaslHandshakeRequest { mechanism: Text::from(mechanism.name()) };
        let response = connection.call_unchecked(&request).await?;
        match ErrorCode::from_code(response.error_code) {
            Some(ErrorCode::None) => {}
            Some(ErrorCode::UnsupportedSaslMechanism) => {
                let offered =
                    Vec::from_iter(response.mechanisms.iter().map(Text::as_str)).join(", ");
                return Err(rejected(format!(
                    "the listener does not offer {mechanism}, only {offered}"
                )));
            }
            _ => return Err(rejected("the listener expects no login; check security.protocol")),
        }
        let mut exchange = Exchange { connection, lifetime_ms: 0 };
        match credentials {
            Credentials::Plain { user, password } => {
                drop(exchange.send(plain::message(user, password).expose()).await?);
            }
            Credentials::Scram { hash, user, password, is_token } => {
                let nonce = scram::random_text(|| env.random_u64());
                let client = scram::Client::new(*hash, user, *is_token, nonce);
                let first = client
                    .on_challenge(&exchange.send(&client.message()).await?)
                    .map_err(rejected)?;
                let (proof, expected) =
                    client.prove(&first, &self.salted(env, (*hash, password), &first).await);
                expected.check(&exchange.send(&proof).await?).map_err(rejected)?;
            }
            Credentials::Bearer(source) => {
                let message = bearer::message(&self.token(env, source).await?, &source.extensions);
                if !exchange.send(message.expose()).await?.is_empty() {
                    *self.token.lock().await = None;
                    exchange.send(bearer::ACKNOWLEDGEMENT).await?;
                    return Err(rejected("the token is refused"));
                }
            }
            Credentials::Kerberos { identity, service } => {
                exchange
                    .run_kerberos(env, (identity.clone(), service.clone(), host.to_owned()))
                    .await?;
            }
        }
        Ok(u64::try_from(exchange.lifetime_ms).ok().filter(|ms| *ms > 0).map(Duration::from_millis))
    }

    async fn salted<E: Env>(
        &self,
        env: &E,
        (hash, password): (Hash, &Secret),
        first: &ServerFirst,
    ) -> Secret {
        let mut kept = self.salted.lock().await;
        if let Some((salt, iterations, salted)) = &*kept
            && (salt, *iterations) == (&first.salt, first.iterations)
        {
            return salted.clone();
        }
        let (password, salt, iterations) = (password.clone(), first.salt.clone(), first.iterations);
        let salted = env.offload(move || hash.stretch(password.expose(), &salt, iterations)).await;
        *kept = Some((first.salt.clone(), iterations, salted.clone()));
        salted
    }

    async fn token<E: Env>(&self, env: &E, source: &TokenSource) -> io::Result<Secret> {
        let (mut kept, now_ms) = (self.token.lock().await, env.clock().wall_ms());
        if let Some((token, _)) = kept.as_ref().filter(|(_, renew_at_ms)| now_ms < *renew_at_ms) {
            return Ok(token.clone());
        }
        let resource = self.tokens.as_ref().expect("it was opened with the credentials");
        let token = request_token(env, resource, source).await.map_err(|error| {
            io::Error::other(format!("no token from sasl.oauthbearer.token.endpoint.url: {error}"))
        })?;
        // A session is renewed near the end of its token, and must get a new one then.
        let remaining_ms =
            jwt::claimed_end_ms(token.expose_text()).map_or(0, |end| end.saturating_sub(now_ms));
        *kept = Some((token.clone(), now_ms.saturating_add(remaining_ms / 2)));
        Ok(token)
    }
}

async fn request_token<E: Env>(
    env: &E,
    resource: &Resource,
    source: &TokenSource,
) -> io::Result<Secret> {
    if matches!(resource, Resource::File(_)) {
        return Ok(Secret::new(resource.read(env, None).await?.trim_ascii()));
    }
    let account =
        Secret::new(format!("{}:{}", source.client_id, source.client_secret.expose_text()));
    let authorization = Secret::new(format!("Basic {}", STANDARD.encode(account.expose())));
    let scope = source.scope.as_deref().map(|scope| format!("&scope={}", form_encoded(scope)));
    let form = format!("grant_type=client_credentials{}", scope.unwrap_or_default());
    let body = resource.read(env, Some((&authorization, form))).await?;
    let response: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
    let token = response["access_token"].as_str().map(Secret::new);
    token.ok_or_else(|| io::Error::other("the response has no access_token"))
}

impl<E: Env> Exchange<'_, E> {
    /// Returns the server's next message.
    async fn send(&mut self, message: &[u8]) -> Result<Bytes, CallError> {
        let request = SaslAuthenticateRequest { auth_bytes: Bytes::copy_from_slice(message) };
        let response = self.connection.call_unchecked(&request).await?;
        if response.error_code != ErrorCode::None.code() {
            return Err(rejected(
                response.error_message.as_deref().unwrap_or("no reason is given"),
            ));
        }
        self.lifetime_ms = response.session_lifetime_ms;
        Ok(response.auth_bytes)
    }

    async fn run_kerberos(
        &mut self,
        env: &E,
        (identity, service, host): (Identity, String, String),
    ) -> Result<(), CallError> {
        let library = env.kerberos().expect("it was checked with the credentials");
        let client = env
            .offload(move || {
                library.initiate(&identity, &service, &host).map(kerberos::Client::new)
            })
            .await;
        let (mut client, mut challenge) = (client.map_err(rejected)?, Bytes::new());
        while !client.is_done() {
            let message;
            (message, client) = env.offload(move || (client.step(&challenge), client)).await;
            challenge = self.send(&message.map_err(rejected)?).await?;
        }
        Ok(())
    }
}
