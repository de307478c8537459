//! The requests of a login and of its renewal (KIP-43, KIP-152, KIP-368).
//!
//! A new connection may send ApiVersions once, and then SaslHandshake. After a handshake of version 1 the messages
//! of the mechanism come in SaslAuthenticate; after one of version 0 they are bare frames. Anything else closes the
//! connection.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::Instant;
use ottla_broker::api::{self, ClientInfo, RequestError, Response, Stage};
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::frame::{self, RequestFrame};
use ottla_protocol::messages::response_header::ResponseHeader;
use ottla_protocol::messages::sasl_authenticate_request::SaslAuthenticateRequest;
use ottla_protocol::messages::sasl_authenticate_response::SaslAuthenticateResponse;
use ottla_protocol::messages::sasl_handshake_request::SaslHandshakeRequest;
use ottla_protocol::messages::sasl_handshake_response::SaslHandshakeResponse;
use ottla_protocol::wire::writer::Writer;
use ottla_protocol::wire::{Message, Request, Text};
use ottla_security::audit::Refusal;
use ottla_security::budget::Turn;
use ottla_security::principal::Principal;
use ottla_security::sasl::{LoginError, Mechanism};
use tracing::debug;

use self::logins::{Exchange, ListenerLogins, LoggedIn, Revocation, Step};
use self::wire::{SMALL_FRAME_BYTES_MAX, Wire};
use super::connection::close_reason::CloseReason;
use super::listener::Shared;

pub(crate) mod audit;
pub(crate) mod handshake;
pub(crate) mod header_logins;
pub(crate) mod key_set;
pub(crate) mod logins;
pub(crate) mod wire;

/// A renewal within this time of the last one is not served.
const RENEWAL_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// What a login has given a connection.
pub(crate) struct Session {
    pub principal: Principal,
    mechanism: Mechanism,
    expires_at: Option<Instant>,
    renewed_at: Option<Instant>,
    pub revocation: Option<Revocation>,
}

/// What a session says about the next request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admission {
    Serve,
    Renew,
    Expired,
    Revoked,
}

/// The requests of one login on one connection.
pub(crate) struct Login<'a> {
    pub shared: &'a Shared,
    pub listener: &'a ListenerLogins,
    pub client: &'a Arc<ClientInfo>,
    pub wire: &'a mut Wire,
}

/// What the response to a request needs of it.
#[derive(Clone, Copy)]
struct Header {
    api: ApiKey,
    version: i16,
    correlation_id: i32,
}

impl Session {
    pub fn admit(&self, is_handshake: bool, clock: &impl Clock) -> Admission {
        if self.is_revoked() {
            return Admission::Revoked;
        }
        let Some(expires_at) = self.expires_at else { return Admission::Serve };
        let now = clock.now();
        if is_handshake && self.renewed_at.is_none_or(|at| now.since(at) >= RENEWAL_INTERVAL_MIN) {
            return Admission::Renew;
        }
        if now < expires_at { Admission::Serve } else { Admission::Expired }
    }

    pub fn is_revoked(&self) -> bool {
        self.revocation.as_ref().is_some_and(|revocation| revocation.signal.is_set())
    }
}

impl Login<'_> {
    /// The first login. `client` is anonymous.
    pub async fn run(mut self) -> Result<Session, CloseReason> {
        let mut may_send_versions = true;
        loop {
            let (bytes, _permit) = self.read_frame().await?;
            let frame = decode(bytes.clone())?;
            match frame.api {
                ApiKey::ApiVersions if may_send_versions => {
                    // A client that guessed too new a version asks again.
                    may_send_versions =
                        !ApiKey::ApiVersions.stable_versions().contains(&frame.version);
                    self.serve_versions(bytes).await?;
                }
                ApiKey::SaslHandshake => {
                    let (header, chosen) = self.read_handshake(frame)?;
                    drop((bytes, _permit));
                    return self.handshake(header, chosen, None).await;
                }
                api => return Err(CloseReason::NotLoggedIn(api)),
            }
        }
    }

    /// The next frame is a handshake, and no request is in flight.
    pub async fn renew(mut self, old: &Session) -> Result<Session, CloseReason> {
        let frame = decode(self.read_frame().await?.0)?;
        let (header, chosen) = self.read_handshake(frame)?;
        let renewed_at = Some(self.shared.env.clock().now());
        Ok(Session { renewed_at, ..self.handshake(header, chosen, Some(old)).await? })
    }

    async fn read_frame(&mut self) -> Result<(Bytes, Option<Turn>), CloseReason> {
        let size_max = self.listener.settings.message_bytes_max;
        self.wire
            .read_frame(size_max, &self.shared.large_login_frames, &self.client.spender())
            .await
    }

    /// The mechanism, if the listener offers it. Its name in the request would keep the whole frame.
    fn read_handshake(
        &self,
        frame: RequestFrame,
    ) -> Result<(Header, Option<Mechanism>), CloseReason> {
        let (header, request) = body::<SaslHandshakeRequest>(frame)?;
        let mut enabled = self.listener.settings.mechanisms.iter().copied();
        Ok((header, enabled.find(|mechanism| request.mechanism == mechanism.name())))
    }

    async fn serve_versions(&mut self, frame: Bytes) -> Result<(), CloseReason> {
        let mut stage = api::handle(self.shared.broker.clone(), self.client.clone(), frame);
        poll_fn(|cx| stage.poll_answered(cx)).await;
        match stage {
            Stage::Answered(Response::Send(response)) => {
                Ok(self.wire.write(&response.encoded.to_bytes()).await?)
            }
            Stage::Answered(Response::Close(error)) => Err(CloseReason::Request(error)),
            _ => unreachable!("ApiVersions has a response"),
        }
    }

    async fn handshake(
        &mut self,
        header: Header,
        chosen: Option<Mechanism>,
        old: Option<&Session>,
    ) -> Result<Session, CloseReason> {
        let enabled = &self.listener.settings.mechanisms;
        let code =
            if chosen.is_some() { ErrorCode::None } else { ErrorCode::UnsupportedSaslMechanism };
        let mechanisms = enabled.iter().map(|mechanism| Text::from(mechanism.name())).collect();
        let response = SaslHandshakeResponse { error_code: code.code(), mechanisms };
        let Some(mechanism) = chosen else {
            let closed = self
                .refuse(header.api, &LoginError::new("the listener does not offer the mechanism"))
                .await;
            self.respond(header, &response).await?;
            return Err(closed);
        };
        self.respond(header, &response).await?;
        if old.is_some_and(|old| old.mechanism != mechanism) {
            return Err(self
                .refuse(header.api, &LoginError::new("a renewal must keep the mechanism"))
                .await);
        }
        self.authenticate(mechanism, header.version == 0, old).await
    }

    async fn authenticate(
        &mut self,
        mechanism: Mechanism,
        is_bare: bool,
        old: Option<&Session>,
    ) -> Result<Session, CloseReason> {
        let (shared, mut exchange) = (self.shared, Exchange::Begun(mechanism));
        loop {
            let (bytes, _permit) = self.read_frame().await?;
            let (header, message) =
                if is_bare { (None, bytes) } else { self.unwrap_message(bytes).await? };
            let step = shared
                .logins
                .step((&shared.broker, self.listener), self.client.peer.ip(), exchange, &message)
                .await;
            let step = step.and_then(|step| match (&step, old) {
                (Step::Done(_, new), Some(old)) if new.principal != old.principal => {
                    Err(LoginError::new("a renewal must keep the principal")
                        .of_user(new.principal.name()))
                }
                _ => Ok(step),
            });
            match step {
                Ok(Step::Challenge(challenge, next)) => {
                    self.send_message(header, challenge, 0).await?;
                    exchange = next;
                }
                Ok(Step::Done(last, logged_in)) => {
                    let (session, lifetime_ms) = self.session(mechanism, logged_in);
                    self.send_message(header, last, lifetime_ms).await?;
                    debug!(peer = %self.client.peer, principal = %session.principal, %mechanism, "logged in");
                    return Ok(session);
                }
                Err(error) => {
                    drop((message, _permit));
                    let closed = self.refuse(ApiKey::SaslAuthenticate, &error).await;
                    if let Some(header) = header {
                        self.respond(
                            header,
                            &failure(ErrorCode::SaslAuthenticationFailed, error.message(mechanism)),
                        )
                        .await?;
                    }
                    return Err(closed);
                }
            }
        }
    }

    /// The message in a SaslAuthenticate request.
    async fn unwrap_message(
        &mut self,
        bytes: Bytes,
    ) -> Result<(Option<Header>, Bytes), CloseReason> {
        // The refusal of a request is larger than the request.
        let is_small = bytes.len() <= SMALL_FRAME_BYTES_MAX;
        let frame = decode(bytes)?;
        if frame.api != ApiKey::SaslAuthenticate {
            let api = frame.api;
            if is_small && let Some(response) = api::refuse_during_login(frame) {
                self.wire.write(&response.encoded.to_bytes()).await?;
            }
            return Err(CloseReason::NotLoggedIn(api));
        }
        let (header, request) = body::<SaslAuthenticateRequest>(frame)?;
        Ok((Some(header), request.auth_bytes))
    }

    async fn send_message(
        &mut self,
        header: Option<Header>,
        message: Vec<u8>,
        session_lifetime_ms: i64,
    ) -> Result<(), CloseReason> {
        let Some(header) = header else {
            return Ok(self
                .wire
                .write(&[&(message.len() as u32).to_be_bytes()[..], &message].concat())
                .await?);
        };
        let response = SaslAuthenticateResponse {
            auth_bytes: message.into(),
            session_lifetime_ms,
            ..Default::default()
        };
        self.respond(header, &response).await
    }

    async fn respond(
        &mut self,
        header: Header,
        response: &impl Message,
    ) -> Result<(), CloseReason> {
        let Header { api, version, correlation_id } = header;
        let header = ResponseHeader { correlation_id, ..ResponseHeader::default() };
        let encoded = frame::encode_response(&mut Writer::new(), api, version, header, response)
            .map_err(|error| {
                CloseReason::Request(RequestError::InvalidResponse { api, version, error })
            })?;
        Ok(self.wire.write(&encoded.to_bytes()).await?)
    }

    /// The session, and its lifetime as the client is told it.
    fn session(&self, mechanism: Mechanism, logged_in: LoggedIn) -> (Session, i64) {
        let LoggedIn { principal, end_ms, credential } = logged_in;
        let clock = self.shared.env.clock();
        let remaining_ms = end_ms.map(|end_ms| end_ms.saturating_sub(clock.wall_ms()).max(0));
        let configured_ms = self.listener.settings.lifetimes_ms_max.get(&mechanism).copied();
        let lifetime_ms = remaining_ms.into_iter().chain(configured_ms).min();
        let expires_at = lifetime_ms.map(|ms| clock.now().after(Duration::from_millis(ms as u64)));
        let revocation = credential.map(|it| self.shared.logins.watch(&self.shared.broker, it));
        (
            Session { principal, mechanism, expires_at, renewed_at: None, revocation },
            lifetime_ms.unwrap_or(0),
        )
    }

    /// Audits a failure, and holds it back, so that passwords cannot be tried quickly.
    async fn refuse(&self, api: ApiKey, error: &LoginError) -> CloseReason {
        let principal = error.user.as_deref().map_or_else(Principal::anonymous, Principal::user);
        let refusal = Refusal {
            principal: &principal.to_string(),
            host: self.client.peer.ip(),
            api: api.name(),
            operation: "Login",
            resource: &format!("Listener:{}", self.client.listener.name),
            reason: &error.reason,
        };
        self.shared.broker.audit().refused(self.shared.env.clock().now(), &refusal);
        self.shared.env.clock().sleep(self.listener.settings.failure_delay).await;
        CloseReason::Refused
    }
}

fn failure(code: ErrorCode, message: String) -> SaslAuthenticateResponse {
    SaslAuthenticateResponse {
        error_code: code.code(),
        error_message: Some(message.into()),
        ..Default::default()
    }
}

/// The frame may be a password that was sent too early, so the error does not say what stands in it.
fn decode(bytes: Bytes) -> Result<RequestFrame, CloseReason> {
    RequestFrame::decode(bytes).map_err(|_| CloseReason::NoLoginRequest)
}

fn body<R: Request>(frame: RequestFrame) -> Result<(Header, R), CloseReason> {
    let RequestFrame { api, version, correlation_id, .. } = frame;
    if !api.stable_versions().contains(&version) {
        return Err(CloseReason::Request(RequestError::UnsupportedVersion { api, version }));
    }
    let request = frame.body().map_err(|_| CloseReason::NoLoginRequest)?;
    Ok((Header { api, version, correlation_id }, request))
}
