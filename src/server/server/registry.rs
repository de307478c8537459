//! The listener of the schema registry: it admits a request as the console does, and passes it to `coordination/schemas`.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::StatusCode;
use hyper::header::{AUTHORIZATION, HeaderValue, WWW_AUTHENTICATE};
use ring::digest::{SHA256, digest};

use super::console::NodeBackend;
use crate::api::offloaded::poll_offloaded;
use crate::console::Backend;
use crate::console::guard::Guard;
use crate::console::sessions::{Proof, User as Login};
use crate::coordination::schemas::User;
use crate::http::gate::{self, Closed};
use crate::http::message::{self, Body, Request, Response};
use crate::schema::rest::{CONTENT_TYPE, Call, Error, Method, Reply, code};
use crate::security::budget::{
    Budget, CONSOLE_ATTEMPTS, REGISTRY_LOGINS, REGISTRY_REQUESTS, Spender,
};
use crate::security::principal::Principal;
use crate::security::secret::Secret;

/// Each request has its password, whose check takes milliseconds. An old password works for so long after its change.
const LOGIN_KEPT_MS: i64 = 30_000;
const LOGINS_MAX: usize = 4096;
/// A larger body is read on another thread.
const INLINE_BODY_BYTES_MAX: usize = 64 << 10;

pub(super) struct RegistryListener {
    guard: Guard,
    /// Set when the node serves.
    backend: OnceLock<NodeBackend>,
    /// By the hash of the header.
    logins: Mutex<BTreeMap<Vec<u8>, Login>>,
    waiting_logins: Budget,
    attempts: Budget,
    requests: Budget,
}

impl RegistryListener {
    pub fn new(guard: Guard) -> RegistryListener {
        RegistryListener {
            guard,
            backend: OnceLock::new(),
            logins: Mutex::default(),
            waiting_logins: Budget::new(REGISTRY_LOGINS),
            attempts: Budget::new(CONSOLE_ATTEMPTS),
            requests: Budget::new(REGISTRY_REQUESTS),
        }
    }

    pub fn on_ready(&self, backend: NodeBackend) {
        self.backend.get_or_init(|| backend);
    }

    pub async fn respond(self: Arc<Self>, request: Request) -> Response {
        let error = match self.serve(request).await {
            Ok(json) => return message::response(StatusCode::OK, CONTENT_TYPE, Body::full(json)),
            Err(error) => error,
        };

        let status =
            StatusCode::from_u16(error.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let json = serde_json::to_string(&error).expect("it is a number and a text");
        let mut response = message::response(status, CONTENT_TYPE, Body::full(json));
        if status == StatusCode::UNAUTHORIZED {
            response
                .headers_mut()
                .insert(WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"ottla\""));
        }
        response
    }

    async fn serve(&self, request: Request) -> Reply {
        let backend = self.backend.get().filter(|backend| !backend.is_stopping());
        let backend = backend.ok_or_else(|| {
            Error::new(code::NO_LEADER, "this node is starting or stopping: retry")
        })?;
        let user =
            User { principal: self.admit(backend, &request).await?, host: request.peer.ip() };
        let spender = user.spender();
        let _turn = self
            .requests
            .try_take(&spender)
            .ok_or_else(|| busy("requests", REGISTRY_REQUESTS.each))?;

        let call = call_of(&request)?;
        let broker = backend.broker();
        if call.body.len() <= INLINE_BODY_BYTES_MAX {
            return broker.schemas().serve(&user, &call).await;
        }

        let own = broker.clone();
        let serving = Box::pin(async move { own.schemas().serve(&user, &call).await });
        poll_offloaded(broker.env(), || broker.threads().requests.take(&spender), serving).await
    }

    async fn admit(&self, backend: &NodeBackend, request: &Request) -> Result<Principal, Error> {
        let gate = backend.gate();
        let closed = |closed: Closed| {
            Error::new(code::NOT_ALLOWED, closed.to_string().replace("--http", "--schema-registry"))
        };
        if let Some(why) = self.guard.refusal(request, gate.needs_login) {
            return Err(Error::new(code::NOT_ALLOWED, why));
        }

        // Clients send a password also where none is needed.
        let header = request
            .head
            .headers
            .get(AUTHORIZATION)
            .filter(|_| gate.needs_login && backend.takes_logins());
        let mut logged_in = None;
        if let Some(header) = header {
            gate::check_private(request).map_err(closed)?;
            logged_in = Some(self.log_in(backend, request, header.as_bytes()).await?);
        }

        let user =
            gate.admit(request, logged_in, |certificate| backend.user_of_certificate(certificate));
        user.map_err(closed)?.ok_or_else(|| {
            Error::new(
                code::NO_LOGIN,
                "log in as on the Kafka listener: by Basic, by Bearer or by a certificate",
            )
        })
    }

    async fn log_in(
        &self,
        backend: &NodeBackend,
        request: &Request,
        header: &[u8],
    ) -> Result<Principal, Error> {
        let key = digest(&SHA256, header).as_ref().to_vec();
        let kept = || {
            let logins = self.logins();
            let login = logins
                .get(&key)
                .filter(|login| backend.now_ms() < login.end_ms && !(login.is_revoked)());
            login.map(|login| login.principal.clone())
        };
        if let Some(principal) = kept() {
            return Ok(principal);
        }

        let spender = Spender::at(request.peer.ip());
        let _place = self
            .waiting_logins
            .try_take(&spender)
            .ok_or_else(|| busy("logins", REGISTRY_LOGINS.each))?;
        let _turn = self.attempts.take(&spender).await;
        // Another request may have brought the same password.
        if let Some(principal) = kept() {
            return Ok(principal);
        }

        let refused = || Error::new(code::NO_LOGIN, "the login was refused");
        let mut login = backend
            .log_in(proof_of(header).ok_or_else(refused)?, request.peer.ip())
            .await
            .ok_or_else(refused)?;
        let now_ms = backend.now_ms();
        login.end_ms = login.end_ms.min(now_ms + LOGIN_KEPT_MS);
        let principal = login.principal.clone();

        let mut logins = self.logins();
        if logins.len() >= LOGINS_MAX {
            logins.retain(|_, login| now_ms < login.end_ms);
        }
        if logins.len() < LOGINS_MAX {
            logins.insert(key, login);
        }
        Ok(principal)
    }

    fn logins(&self) -> MutexGuard<'_, BTreeMap<Vec<u8>, Login>> {
        self.logins.lock().expect("nothing panics while it holds them")
    }
}

fn busy(what: &str, count: usize) -> Error {
    Error::new(
        code::BUSY,
        format!("this node serves {count} {what} of one peer at a time: retry in a moment"),
    )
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

fn call_of(request: &Request) -> Result<Call, Error> {
    let method = match request.head.method.as_str() {
        // Start scripts wait for a registry with HEAD. The HTTP server leaves the body out.
        "HEAD" => Some(Method::Get),
        name => Method::find(name),
    };
    let method =
        method.ok_or_else(|| Error::new(code::WRONG_METHOD, "use GET, POST, PUT or DELETE"))?;
    let body = std::str::from_utf8(&request.body)
        .map_err(|_| Error::new(code::BAD_REQUEST, "the body is not UTF-8"))?;
    let target = request.head.uri.path_and_query().map_or("/", |target| target.as_str());

    Ok(Call::with_text(method, target.to_owned(), body.to_owned()))
}
