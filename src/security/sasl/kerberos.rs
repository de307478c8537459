//! GSSAPI (RFC 4752): the tokens of a Kerberos context, and then two wrapped messages that agree on no security
//! layer. The context is the system's (`env/kerberos`), so a step may block.

use std::io;

use ottla_base::env::kerberos::Context;

use super::kerberos_rules::Rules;
use super::{ChallengeError, LoginError};
use crate::principal::Principal;

/// The bit for "no security layer", and a buffer size of zero.
const NO_LAYER: [u8; 4] = [1, 0, 0, 0];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Establishing,
    /// The context is there, and the layers are next.
    Established,
    /// This side has sent its message about the layers.
    LayerSent,
}

pub struct Server {
    context: Box<dyn Context>,
    stage: Stage,
}

pub enum Step {
    Challenge(Vec<u8>),
    Done(Principal),
}

impl Server {
    pub fn new(context: Box<dyn Context>) -> Server {
        Server { context, stage: Stage::Establishing }
    }

    pub fn step(&mut self, message: &[u8], rules: &Rules) -> Result<Step, LoginError> {
        let refused = |error: io::Error| LoginError::new(error.to_string());
        if self.stage == Stage::Establishing {
            let (token, is_complete) = self.context.step(message).map_err(refused)?;
            if is_complete {
                self.stage = Stage::Established;
            }
            if !is_complete || !token.is_empty() {
                return Ok(Step::Challenge(token));
            }
        }
        if self.stage == Stage::Established {
            self.stage = Stage::LayerSent;
            return self.context.wrap(&NO_LAYER).map(Step::Challenge).map_err(refused);
        }
        let choice = self.context.unwrap_message(message).map_err(refused)?;
        let peer = self.context.peer().map_err(refused)?;
        let Some(([1, ..], id)) = choice.split_first_chunk::<4>() else {
            return Err(LoginError::new("the client wants a security layer").of_user(&peer));
        };
        let user = rules.user(&peer, &self.context.default_realm()).ok_or_else(|| {
            LoginError::new("no rule of sasl.kerberos.principal.to.local.rules applies")
                .of_user(&peer)
        })?;
        // Clients name themselves here in full, without their realm, or by their first component.
        let names = ["", &peer, peer.split('@').next().unwrap_or_default(), &user];
        if !names.iter().any(|name| name.as_bytes() == id) {
            return Err(LoginError::other_authorization_id(&peer));
        }
        Ok(Step::Done(Principal::user(&user)))
    }
}

pub struct Client {
    context: Box<dyn Context>,
    stage: Stage,
}

impl Client {
    pub fn new(context: Box<dyn Context>) -> Client {
        Client { context, stage: Stage::Establishing }
    }

    /// Whether the last message was given.
    pub fn is_done(&self) -> bool {
        self.stage == Stage::LayerSent
    }

    /// The first challenge is empty.
    pub fn step(&mut self, challenge: &[u8]) -> io::Result<Vec<u8>> {
        if self.stage == Stage::Establishing {
            let (token, is_complete) = self.context.step(challenge)?;
            if is_complete {
                self.stage = Stage::Established;
            }
            return Ok(token);
        }
        if self.context.unwrap_message(challenge)?.first().is_none_or(|layers| layers & 1 == 0) {
            return Err(io::Error::other(ChallengeError("the server wants a security layer")));
        }
        self.stage = Stage::LayerSent;
        self.context.wrap(&NO_LAYER)
    }
}
