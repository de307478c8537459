//! Admits the requests that bring their login in a header: those for the schema registry and for
//! `/metrics`. They pass the same gate as the console's.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::header::{AUTHORIZATION, HeaderValue, WWW_AUTHENTICATE};
use ottla_security::budget::{Budget, CONSOLE_ATTEMPTS, REGISTRY_LOGINS, Spender};
use ottla_security::principal::Principal;
use ottla_security::secret::Secret;
use ring::digest::{SHA256, digest};

use crate::console::Backend;
use crate::console::sessions::{Proof, User};
use crate::http::gate::{self, Closed, Gate};
use crate::http::message::{Request, Response};
use crate::monitor::console::NodeBackend;

/// Each request has its password, whose check takes milliseconds. A change of the password ends
/// the kept login at once.
const PASSWORD_KEPT_MS: i64 = 3_600_000;
/// A token works for so long after the removal of the key that has signed it.
const TOKEN_KEPT_MS: i64 = 30_000;
const LOGINS_MAX: usize = 4096;

pub(crate) struct HeaderLogins {
    /// The users whose logins were checked, by the hash of their header.
    kept: Mutex<BTreeMap<Vec<u8>, User>>,
    waiting: Budget,
    attempts: Budget,
}

/// Why a request has no user.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NotAdmitted {
    #[error(transparent)]
    Closed(#[from] Closed),
    #[error("log in as on the Kafka listener: by Basic, by Bearer or by a certificate")]
    NoLogin,
    #[error("the login was refused")]
    Refused,
    #[error("this node serves {} logins of one peer at a time: retry in a moment", REGISTRY_LOGINS.each)]
    Busy,
}

impl HeaderLogins {
    pub fn new() -> HeaderLogins {
        HeaderLogins {
            kept: Mutex::default(),
            waiting: Budget::new(REGISTRY_LOGINS),
            attempts: Budget::new(CONSOLE_ATTEMPTS),
        }
    }

    pub async fn admit(
        &self,
        backend: &NodeBackend,
        gate: &Gate,
        request: &Request,
    ) -> Result<Principal, NotAdmitted> {
        // Clients send a password also where none is needed.
        let header = request.head.headers.get(AUTHORIZATION);
        let mut logged_in = None;
        if let Some(header) = header.filter(|_| gate.needs_login && backend.takes_logins()) {
            gate::check_private(request)?;
            logged_in = Some(self.log_in(backend, request, header.as_bytes()).await?);
        }

        let user_of = |certificate: &[u8]| backend.user_of_certificate(certificate);
        gate.admit(request, logged_in, user_of)?.ok_or(NotAdmitted::NoLogin)
    }

    async fn log_in(
        &self,
        backend: &NodeBackend,
        request: &Request,
        header: &[u8],
    ) -> Result<Principal, NotAdmitted> {
        let key = digest(&SHA256, header).as_ref().to_vec();
        let kept_user = || {
            let kept = self.kept();
            let login = kept.get(&key).filter(|login| login.is_valid(backend.now_ms()));
            login.map(|login| login.principal.clone())
        };
        if let Some(principal) = kept_user() {
            return Ok(principal);
        }

        let spender = Spender::at(request.peer.ip());
        let _place = self.waiting.try_take(&spender).ok_or(NotAdmitted::Busy)?;
        let _turn = self.attempts.take(&spender).await;
        // Another request may have brought the same password.
        if let Some(principal) = kept_user() {
            return Ok(principal);
        }

        let proof = proof_of(header).ok_or(NotAdmitted::Refused)?;
        let kept_ms = match proof {
            Proof::Password { .. } => PASSWORD_KEPT_MS,
            Proof::Token(_) => TOKEN_KEPT_MS,
        };
        let mut login =
            backend.log_in(proof, request.peer.ip()).await.ok_or(NotAdmitted::Refused)?;
        let now_ms = backend.now_ms();
        login.end_ms = login.end_ms.min(now_ms + kept_ms);
        let principal = login.principal.clone();

        let mut kept = self.kept();
        if kept.len() >= LOGINS_MAX {
            kept.retain(|_, login| login.is_valid(now_ms));
        }
        if kept.len() < LOGINS_MAX {
            kept.insert(key, login);
        }
        Ok(principal)
    }

    fn kept(&self) -> MutexGuard<'_, BTreeMap<Vec<u8>, User>> {
        self.kept.lock().expect("nothing panics while it holds them")
    }
}

/// For a response with the status 401. Some clients send their password only after this header.
pub(crate) fn ask_for_login(response: &mut Response) {
    let challenge = HeaderValue::from_static("Basic realm=\"ottla\"");
    response.headers_mut().insert(WWW_AUTHENTICATE, challenge);
}

fn proof_of(header: &[u8]) -> Option<Proof> {
    let (scheme, value) = std::str::from_utf8(header).ok()?.trim().split_once(' ')?;
    if scheme.eq_ignore_ascii_case("Bearer") {
        return Some(Proof::Token(Secret::new(value.trim())));
    }

    let pair =
        STANDARD.decode(value.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("Basic"))?;
    let (user, password) = std::str::from_utf8(&pair).ok()?.split_once(':')?;
    Some(Proof::Password { user: user.to_owned(), password: Secret::new(password) })
}
