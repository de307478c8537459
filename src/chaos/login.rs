//! Answers SASL in place of the brokers, so that a program keeps its settings for a login. Pure.
//!
//! The login protects nothing: the cluster behind the proxy is temporary, and also serves clients
//! that do not log in. So any user is accepted, and the salt and the nonce of SCRAM are fixed.

use std::collections::BTreeMap;

use bytes::Bytes;
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::frame::RequestFrame;
use ottla_protocol::messages::sasl_authenticate_request::SaslAuthenticateRequest;
use ottla_protocol::messages::sasl_authenticate_response::SaslAuthenticateResponse;
use ottla_protocol::messages::sasl_handshake_request::SaslHandshakeRequest;
use ottla_protocol::messages::sasl_handshake_response::SaslHandshakeResponse;
use ottla_protocol::wire::Text;
use ottla_security::sasl::scram::{Challenge, ClientFirst, Hash, ITERATIONS, Keys};

use super::rewrite::encode;

/// The mechanisms in which a server proves nothing, and so needs no secret.
const ONE_WAY_MECHANISMS: [&str; 2] = ["PLAIN", "OAUTHBEARER"];
const SALT: &[u8] = b"ottla-chaos";
const NONCE: &str = "ottlachaos";

const NO_PASSWORD: &str =
    "the program logs in with SCRAM, which needs its password: add --scram-password";
const WRONG_PASSWORD: &str =
    "the program logs in with another password than that of --scram-password";
const OTHER_MECHANISM: &str =
    "the program must log in with PLAIN, SCRAM or OAUTHBEARER, or not at all";

/// What the logins of all connections share.
pub(super) struct Logins {
    scram_keys: BTreeMap<Hash, Keys>,
}

/// A login between its handshake and its end.
pub(super) struct Login {
    awaits: Awaited,
    /// After a handshake of version 0, the messages come without a request around them.
    is_bare: bool,
}

enum Awaited {
    Credentials,
    ScramFirst(Hash),
    ScramProof(Hash, Box<Challenge>),
}

pub(super) struct LoginReply {
    /// `None` if the connection must end.
    pub frame: Option<Bytes>,
    /// Why the login has failed, in words for the user.
    pub refusal: Option<&'static str>,
}

impl Logins {
    pub fn new(scram_password: Option<&str>) -> Logins {
        let mut scram_keys = BTreeMap::new();
        if let Some(password) = scram_password {
            for hash in Hash::ALL {
                let salted = hash.stretch(password.as_bytes(), SALT, *ITERATIONS.start());
                scram_keys.insert(hash, Keys::of_salted_password(hash, salted.expose()));
            }
        }
        Logins { scram_keys }
    }

    /// `None` if the frame is no part of a login, and so is for the broker.
    pub fn answer(&self, login: &mut Option<Login>, frame: &Bytes) -> Option<LoginReply> {
        if login.as_ref().is_some_and(|login| login.is_bare) {
            let message = self.advance(login, frame);
            return Some(LoginReply { refusal: message.clone().err(), frame: message.ok() });
        }

        let request = RequestFrame::decode(frame.clone()).ok()?;
        match request.api {
            ApiKey::SaslHandshake => self.handshake(login, &request),
            ApiKey::SaslAuthenticate if login.is_some() => self.authenticate(login, &request),
            _ => None,
        }
    }

    fn handshake(&self, login: &mut Option<Login>, request: &RequestFrame) -> Option<LoginReply> {
        let body: SaslHandshakeRequest = request.clone().body().ok()?;
        let awaits = match Hash::parse(&body.mechanism) {
            Some(hash) if self.scram_keys.contains_key(&hash) => Ok(Awaited::ScramFirst(hash)),
            Some(_) => Err(NO_PASSWORD),
            None if ONE_WAY_MECHANISMS.contains(&&*body.mechanism) => Ok(Awaited::Credentials),
            None => Err(OTHER_MECHANISM),
        };
        let refusal = awaits.as_ref().err().copied();
        *login = awaits.ok().map(|awaits| Login { awaits, is_bare: request.version == 0 });

        let code = refusal.map_or(ErrorCode::None, |_| ErrorCode::UnsupportedSaslMechanism);
        let of_scram = self.scram_keys.keys().map(|hash| hash.name());
        let mechanisms = ONE_WAY_MECHANISMS.into_iter().chain(of_scram).map(Text::from).collect();
        let response = SaslHandshakeResponse { error_code: code.code(), mechanisms };
        Some(LoginReply { frame: encode(request, &response), refusal })
    }

    fn authenticate(
        &self,
        login: &mut Option<Login>,
        request: &RequestFrame,
    ) -> Option<LoginReply> {
        let body: SaslAuthenticateRequest = request.clone().body().ok()?;
        let message = self.advance(login, &body.auth_bytes);
        let refusal = message.as_ref().err().copied();

        let code = refusal.map_or(ErrorCode::None, |_| ErrorCode::SaslAuthenticationFailed);
        let response = SaslAuthenticateResponse {
            error_code: code.code(),
            error_message: refusal.map(Text::from),
            auth_bytes: message.unwrap_or_default(),
            ..SaslAuthenticateResponse::default()
        };
        Some(LoginReply { frame: encode(request, &response), refusal })
    }

    /// Returns the server's next message.
    fn advance(&self, login: &mut Option<Login>, message: &[u8]) -> Result<Bytes, &'static str> {
        let Login { awaits, is_bare } = login.take().expect("a handshake has begun the login");

        match awaits {
            Awaited::Credentials => Ok(Bytes::new()),
            Awaited::ScramFirst(hash) => {
                let first = ClientFirst::parse(message).map_err(|_| OTHER_MECHANISM)?;
                let challenge = first.challenge(hash, SALT, *ITERATIONS.start(), NONCE);
                let reply = Bytes::copy_from_slice(challenge.message());

                *login =
                    Some(Login { awaits: Awaited::ScramProof(hash, challenge.into()), is_bare });
                Ok(reply)
            }
            Awaited::ScramProof(hash, challenge) => {
                let signature = challenge.finish(message, self.scram_keys.get(&hash));
                signature.map(Bytes::from).map_err(|_| WRONG_PASSWORD)
            }
        }
    }
}
