//! The listener of the schema registry: it admits a request as the console does, and passes it to `coordination/schemas`.

use std::sync::{Arc, OnceLock};

use hyper::StatusCode;
use ottla_broker::api::offloaded::poll_offloaded;
use ottla_broker::coordination::schemas::User;
use ottla_schema::rest::{CONTENT_TYPE, Call, Error, Method, Reply, code};
use ottla_security::budget::{Budget, REGISTRY_REQUESTS};
use ottla_security::principal::Principal;

use super::console::NodeBackend;
use crate::console::guard::Guard;
use crate::http::message::{self, Body, Request, Response};
use crate::login::header_logins::{self, HeaderLogins, NotAdmitted};

/// A larger body is read on another thread.
const INLINE_BODY_BYTES_MAX: usize = 64 << 10;

pub(crate) struct RegistryListener {
    guard: Guard,
    /// Set when the node serves.
    backend: OnceLock<NodeBackend>,
    logins: HeaderLogins,
    requests: Budget,
}

impl RegistryListener {
    pub fn new(guard: Guard) -> RegistryListener {
        RegistryListener {
            guard,
            backend: OnceLock::new(),
            logins: HeaderLogins::new(),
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
            header_logins::ask_for_login(&mut response);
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
        let _turn = self.requests.try_take(&spender).ok_or_else(busy)?;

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
        if let Some(why) = self.guard.refusal(request, gate.needs_login) {
            return Err(Error::new(code::NOT_ALLOWED, why));
        }

        self.logins.admit(backend, &gate, request).await.map_err(|refusal| {
            let code = match refusal {
                NotAdmitted::Closed(_) => code::NOT_ALLOWED,
                NotAdmitted::NoLogin | NotAdmitted::Refused => code::NO_LOGIN,
                NotAdmitted::Busy => code::BUSY,
            };
            Error::new(code, refusal.to_string().replace("--http", "--schema-registry"))
        })
    }
}

fn busy() -> Error {
    let count = REGISTRY_REQUESTS.each;
    let line =
        format!("this node serves {count} requests of one peer at a time: retry in a moment");
    Error::new(code::BUSY, line)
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
