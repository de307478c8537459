//! Logins by a password or a token, and their cookies.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use hyper::StatusCode;
use hyper::header::{COOKIE, HeaderValue, SET_COOKIE};
use ottla_security::budget::{Budget, CONSOLE_ATTEMPTS, CONSOLE_LOGINS, Spender};
use ottla_security::principal::Principal;
use ottla_security::secret::Secret;
use ring::digest::{SHA256, digest};
use serde::Deserialize;

use super::page::Done;
use super::problem::{Outcome, Problem};
use super::{Backend, body, ok};
use crate::http::gate;
use crate::http::message::{Request, Response};

const LIFETIME_MS_MAX: i64 = 12 * 3_600_000;
/// Beyond this, the user with the most sessions loses one.
const SESSIONS_MAX: usize = 1024;
/// Room for a token with many groups. JSON in memory is many times its text.
const FORM_BYTES_MAX: usize = 64 << 10;

pub(crate) enum Proof {
    Password { user: String, password: Secret },
    Token(Secret),
}

pub(crate) struct User {
    pub principal: Principal,
    /// When the login ends, in milliseconds since 1970.
    pub end_ms: i64,
    /// Whether its account was deleted since, or has got another password.
    pub is_revoked: Box<dyn Fn() -> bool + Send + Sync>,
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "it needs a user and a password, or a token")]
enum Form {
    Password { user: String, password: String },
    Token { token: String },
}

pub(super) struct Sessions {
    /// By the hash of the cookie, so that the time of a lookup says nothing about cookies.
    open: Mutex<BTreeMap<Vec<u8>, User>>,
    logins: Budget,
    attempts: Budget,
}

impl User {
    pub fn is_valid(&self, now_ms: i64) -> bool {
        now_ms < self.end_ms && !(self.is_revoked)()
    }
}

impl Sessions {
    pub fn new() -> Sessions {
        Sessions {
            open: Mutex::default(),
            logins: Budget::new(CONSOLE_LOGINS),
            attempts: Budget::new(CONSOLE_ATTEMPTS),
        }
    }

    /// The user whose cookie the request has.
    pub fn user(&self, backend: &dyn Backend, request: &Request) -> Option<Principal> {
        let open = self.open();
        let user = open.get(&cookie(request)?)?;
        user.is_valid(backend.now_ms()).then(|| user.principal.clone())
    }

    pub async fn log_in(&self, backend: &dyn Backend, request: &Request) -> Outcome<Response> {
        gate::check_private(request)?;
        if request.body.len() > FORM_BYTES_MAX {
            return Err(Problem::new(
                StatusCode::PAYLOAD_TOO_LARGE,
                format!("a login may have at most {} KiB", FORM_BYTES_MAX >> 10),
            ));
        }
        let spender = Spender::at(request.peer.ip());
        let _place = self
            .logins
            .try_take(&spender)
            .ok_or_else(|| Problem::busy("logins", CONSOLE_LOGINS))?;

        let proof = match body(request)? {
            Form::Password { user, password } => {
                Proof::Password { user, password: Secret::new(password) }
            }
            Form::Token { token } => Proof::Token(Secret::new(token.trim())),
        };
        let _turn = self.attempts.take(&spender).await;
        let refused = || Problem::new(StatusCode::UNAUTHORIZED, "the login was refused");
        let mut user = backend.log_in(proof, request.peer.ip()).await.ok_or_else(refused)?;
        user.end_ms = user.end_ms.min(backend.now_ms() + LIFETIME_MS_MAX);
        let (value, mut open) = (backend.random_text() + &backend.random_text(), self.open());
        if open.len() >= SESSIONS_MAX {
            make_room(&mut open, backend.now_ms());
        }
        open.insert(hash(&value), user);
        Ok(with_cookie(request, &value))
    }

    pub fn log_out(&self, request: &Request) -> Response {
        cookie(request).map(|key| self.open().remove(&key));
        with_cookie(request, "; Max-Age=0")
    }

    fn open(&self) -> MutexGuard<'_, BTreeMap<Vec<u8>, User>> {
        self.open.lock().expect("nothing panics while it holds them")
    }
}

/// Ends a session that has expired, or else the oldest one of the user who has the most.
fn make_room(open: &mut BTreeMap<Vec<u8>, User>, now_ms: i64) {
    let mut counts = BTreeMap::<&Principal, usize>::new();
    for user in open.values() {
        *counts.entry(&user.principal).or_default() += 1;
    }

    let first = open.iter().min_by_key(|(_, user)| {
        (now_ms < user.end_ms, Reverse(counts[&user.principal]), user.end_ms)
    });
    let key = first.expect("it is full").0.clone();
    open.remove(&key);
}

/// Browsers share the cookies of a host among its ports.
fn cookie_name(request: &Request) -> String {
    format!("ottla-{}=", request.local.port())
}

fn cookie(request: &Request) -> Option<Vec<u8>> {
    let (name, headers) = (cookie_name(request), request.head.headers.get_all(COOKIE));
    let mut pairs = headers.iter().flat_map(|it| it.to_str().unwrap_or_default().split(';'));
    pairs.find_map(|pair| pair.trim().strip_prefix(&name)).map(hash)
}

fn hash(value: &str) -> Vec<u8> {
    digest(&SHA256, value.as_bytes()).as_ref().to_vec()
}

fn with_cookie(request: &Request, value: &str) -> Response {
    let secure = if request.is_tls { "; Secure" } else { "" };
    let cookie = format!("{}{value}; HttpOnly; SameSite=Strict{secure}", cookie_name(request));
    let mut response = ok(&Done {});
    response.headers_mut().insert(SET_COOKIE, HeaderValue::try_from(cookie).expect("it is ASCII"));
    response
}
