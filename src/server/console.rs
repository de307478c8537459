//! The web console: its files, and the JSON API that they use (`docs/openapi.yaml`).
//!
//! Each handler sends Kafka's requests in the name of its user (`cluster`), so ACLs, quotas and the audit log apply
//! as on a Kafka port. The layer is not generic: it reaches its node through `Backend`.
//! **Invariant.** No handler runs before `guard` and `http/gate` have passed its request.
//! **Invariant.** What a request keeps is charged to its bound (`memory`).

use std::io;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use hyper::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, HeaderValue, REFERRER_POLICY};
use hyper::{Method, StatusCode};
use ottla_base::env::erased::Boxed;
use ottla_base::types::Instant;
use ottla_broker::api::console::{Call, Reply};
use ottla_client::CallError;
use ottla_client::envelope::Caller;
use ottla_security::acl::{Operation, ResourceType};
use ottla_security::budget::{self, Budget, Spender};
use ottla_security::principal::Principal;
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::cluster::Cluster;
use self::guard::Guard;
use self::memory::Account;
use self::parameters::Parameters;
use self::problem::{Outcome, Problem};
use self::sessions::{Proof, Sessions, User};
use crate::http::gate::Gate;
use crate::http::message::{self, Body, Request, Response};

mod access;
mod brokers;
mod clients;
mod cluster;
mod export;
mod groups;
pub(crate) mod guard;
mod memory;
mod options;
mod overview;
mod page;
mod parameters;
mod problem;
mod queues;
mod records;
mod rights;
mod schemas;
mod search;
pub(crate) mod sessions;
mod store;
mod topics;
mod transactions;
mod trim;

/// Built from `console/web` by `npm run build`.
const FILES: [(&str, &str, &str); 4] = [
    ("/", "text/html; charset=utf-8", include_str!("console/assets/index.html")),
    ("/app.js", "text/javascript; charset=utf-8", include_str!("console/assets/app.js")),
    ("/app.css", "text/css; charset=utf-8", include_str!("console/assets/app.css")),
    ("/icon.svg", "image/svg+xml", include_str!("console/assets/icon.svg")),
];
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'";
/// The response to a change is smaller, and so is never refused after the change was made.
const JSON_BYTES_FREE: usize = 64 << 10;

/// The node of a console.
pub(crate) trait Backend: Send + Sync {
    fn facts(&self) -> Facts;
    fn now(&self) -> Instant;
    fn now_ms(&self) -> i64;
    fn random_text(&self) -> String;
    fn sleep(&self, time: Duration) -> Boxed<'_, ()>;
    /// Lets other work have the thread.
    fn yield_now(&self) -> Boxed<'_, ()>;
    /// Runs `work` on the console's threads. `Self::spawn` does so in a task of its own.
    fn run(&self, spender: Spender, work: Boxed<'static, Response>) -> Boxed<'_, Response>;
    fn spawn(&self, spender: Spender, work: Boxed<'static, ()>);
    /// Sends to `node`, or to any broker.
    fn send<'a>(
        &'a self,
        node: Option<i32>,
        caller: &'a Caller,
        call: Call,
    ) -> Boxed<'a, Result<Reply, CallError>>;
    /// Where clients reach `broker`: at the listener that the console stands for, if it has that.
    fn client_address(&self, broker: i32) -> Option<String>;
    /// Whether the ACLs allow the caller this operation. Asking leaves no line in the audit log.
    fn allows(&self, caller: &Caller, operation: Operation, kind: ResourceType, name: &str)
    -> bool;
    fn log_in(&self, proof: Proof, host: IpAddr) -> Boxed<'_, Option<User>>;
    /// `None` if no rule maps its subject.
    fn user_of_certificate(&self, certificate: &[u8]) -> Option<Principal>;
}

pub(crate) struct Facts {
    pub cluster_id: String,
    pub node_id: i32,
    /// Whether the node reaches the leader of the quorum. If not, its metadata may be stale.
    pub is_current: bool,
    pub gate: Gate,
    pub takes_passwords: bool,
    pub takes_tokens: bool,
}

#[derive(Serialize)]
struct Session {
    needs_login: bool,
    takes_passwords: bool,
    takes_tokens: bool,
    node: Option<SessionNode>,
}

#[derive(Serialize)]
struct SessionNode {
    user: String,
    cluster_id: String,
    node_id: i32,
    version: &'static str,
    is_current: bool,
    is_read_only: bool,
}

/// Its arguments are read, and it has not begun.
type Handler<'a> = Boxed<'a, Outcome<Response>>;

pub(crate) struct Console {
    guard: Guard,
    /// Set when the node serves.
    backend: OnceLock<Arc<dyn Backend>>,
    sessions: Sessions,
    requests: Budget,
    searches: Budget,
    exports: Budget,
    charged: Arc<Account>,
}

impl Console {
    pub fn new(guard: Guard) -> Console {
        Console {
            guard,
            backend: OnceLock::new(),
            sessions: Sessions::new(),
            requests: Budget::new(budget::CONSOLE_REQUESTS),
            searches: Budget::new(budget::CONSOLE_SEARCHES),
            exports: Budget::new(budget::CONSOLE_DOWNLOADS),
            charged: Arc::default(),
        }
    }

    pub fn on_ready(&self, backend: Arc<dyn Backend>) {
        self.backend.get_or_init(|| backend);
    }

    pub async fn respond(self: Arc<Self>, request: Request) -> Response {
        let mut response = self.serve(request).await.unwrap_or_else(Problem::into_response);
        let headers = response.headers_mut();
        headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        headers.insert(REFERRER_POLICY, HeaderValue::from_static("same-origin"));
        headers.insert("cross-origin-resource-policy", HeaderValue::from_static("same-origin"));
        response
    }

    async fn serve(self: Arc<Self>, request: Request) -> Outcome<Response> {
        self.guard.check_host(&request)?;
        if let Some((_, kind, text)) = FILES.iter().find(|file| file.0 == request.path()) {
            let file = || message::response(StatusCode::OK, kind, Body::full(*text));
            return Ok(request.refuse_unless_get().unwrap_or_else(file));
        }
        if !request.path().starts_with("/api/") {
            return Err(Problem::not_found("this port has /, /metrics, /livez and /readyz"));
        }
        guard::check_origin(&request)?;
        let backend = self.backend.get().cloned();
        let backend = backend.ok_or_else(|| Problem::unavailable("this node is starting"))?;

        // Logins do not wait for the console's threads, and who has not logged in does not get there.
        let facts = backend.facts();
        let logged_in = self.sessions.user(&*backend, &request);
        let user = facts
            .gate
            .admit(&request, logged_in, |certificate| backend.user_of_certificate(certificate))?;
        user.iter().try_for_each(|user| facts.gate.check_console(&request, user))?;
        match (request.head.method.as_str(), request.path()) {
            ("GET", "/api/session") => return Ok(ok(&self.describe(&facts, user.as_ref()))),
            ("POST", "/api/session") => return self.sessions.log_in(&*backend, &request).await,
            ("DELETE", "/api/session") => return Ok(self.sessions.log_out(&request)),
            _ => {}
        }
        let user = user.ok_or_else(|| Problem::new(StatusCode::UNAUTHORIZED, "log in first"))?;

        let cluster = Cluster::new(backend.clone(), &user, request.peer.ip(), self.charged.clone());
        let spender = cluster.spender();
        let _turn = self
            .requests
            .try_take(&spender)
            .ok_or_else(|| Problem::busy("requests", budget::CONSOLE_REQUESTS))?;
        let work = async move {
            self.route(&cluster, &request).await.unwrap_or_else(Problem::into_response)
        };
        Ok(backend.run(spender, Box::pin(work)).await)
    }

    async fn route(&self, cluster: &Cluster, request: &Request) -> Outcome<Response> {
        let method = &request.head.method;
        let path = &request.path()["/api/".len()..];
        let only_reads =
            *method == Method::GET || matches!(path, "search" | "group/preview" | "schema/check");
        if self.guard.is_read_only && !only_reads {
            return Err(Problem::forbidden("this console is read-only: see console.read.only"));
        }

        let mut query = Parameters::new(request.head.uri.query().unwrap_or_default());
        let handler = self.handler(cluster, request, &mut query)?;
        let ignored = query.check_all_known()?;

        let mut response = handler.await?;
        if only_reads {
            cluster.memory.check()?;
        }
        warn(&mut response, ignored);
        Ok(response)
    }

    #[expect(clippy::too_many_lines, reason = "a table with a row for each route")]
    fn handler<'a>(
        &'a self,
        cluster: &'a Cluster,
        request: &Request,
        query: &mut Parameters<'_>,
    ) -> Outcome<Handler<'a>> {
        let reply = Responder(cluster);
        let path = &request.path()["/api/".len()..];
        let handler: Handler<'a> = match (request.head.method.as_str(), path) {
            ("GET", "rights") => reply.json(rights::describe(cluster, query.read()?)),
            ("GET", "overview") => reply.json(overview::describe(cluster)),
            ("GET", "traffic") => reply.json(overview::traffic(cluster)),
            ("GET", "brokers") => reply.json(brokers::list(cluster)),
            ("GET", "broker/options") => reply.json(options::of_broker(cluster, query.read()?)),
            ("PATCH", "broker/options") => {
                reply.json(options::alter_broker(cluster, query.read()?, body(request)?))
            }
            ("GET", "reassignments") => reply.json(brokers::reassignments(cluster, query.read()?)),
            ("GET", "topics") => reply.json(topics::list(cluster, query.read()?)),
            ("POST", "topics") => reply.json(topics::create(cluster, body(request)?)),
            ("GET", "topic") => reply.json(topics::describe(cluster, query.read()?, query.read()?)),
            ("PATCH", "topic") => reply.json(topics::alter(cluster, query.read()?, body(request)?)),
            ("DELETE", "topic") => reply.json(topics::delete(cluster, query.read()?)),
            ("GET", "topic/options") => reply.json(topics::options(cluster, query.read()?)),
            ("GET", "topic/summary") => reply.json(topics::summary(cluster, query.read()?)),
            ("GET", "topic/trim") => reply.json(trim::preview(cluster, query.read()?)),
            ("POST", "topic/trim") => {
                reply.json(trim::delete(cluster, query.read()?, body(request)?))
            }
            ("GET", "tiers") => reply.json(store::tiers(cluster, query.read()?)),
            ("GET", "backup") => reply.json(store::backup(cluster)),
            ("GET", "queues") => reply.json(queues::list(cluster, query.read()?)),
            ("GET", "queue") => reply.json(queues::describe(cluster, query.read()?, query.read()?)),
            ("GET", "queue/options") => reply.json(queues::options(cluster, query.read()?)),
            ("PATCH", "queue/options") => {
                reply.json(queues::alter(cluster, query.read()?, body(request)?))
            }
            ("POST", "options/preview") => reply.json(options::preview(cluster, body(request)?)),
            ("POST", "records") => reply.json(records::produce(cluster, body(request)?)),
            ("POST", "search") => {
                let serve = |of, size, at| search::serve(cluster, &self.searches, of, size, at);
                reply.json(serve(query.read()?, query.read()?, body(request)?))
            }
            ("GET", "export") => {
                Box::pin(export::serve(cluster, &self.exports, query.read()?, query.read()?))
            }
            ("GET", "overview/lag") => reply.json(groups::overview(cluster)),
            ("GET", "topic/groups") => {
                reply.json(groups::of_topic(cluster, query.read()?, query.read()?))
            }
            ("GET", "groups") => reply.json(groups::list(cluster, query.read()?)),
            ("GET", "group") => {
                reply.json(groups::details::describe(cluster, query.read()?, query.read()?))
            }
            ("DELETE", "group") => reply.json(groups::delete(cluster, query.read()?)),
            ("GET", "group/members") => {
                reply.json(groups::details::members(cluster, query.read()?, query.read()?))
            }
            ("POST", "group/preview") => reply.json(groups::reset(cluster, body(request)?, false)),
            ("POST", "group/reset") => reply.json(groups::reset(cluster, body(request)?, true)),
            ("GET", "clients") => reply.json(clients::list(cluster, query.read()?, query.read()?)),
            ("GET", "schemas") => reply.json(schemas::list(cluster, query.read()?)),
            ("GET", "schema") => {
                reply.json(schemas::describe(cluster, query.read()?, query.read()?))
            }
            ("POST", "schema/check") => reply.json(schemas::check(cluster, body(request)?)),
            ("GET", "transactions") => reply.json(transactions::list(cluster, query.read()?)),
            ("GET", "users") => reply.json(access::users(cluster, query.read()?)),
            ("PUT", "users") => reply.json(access::set_user(cluster, body(request)?)),
            ("DELETE", "users") => reply.json(access::delete_user(cluster, query.read()?)),
            ("GET", "acls") => reply.json(access::acls(cluster, query.read()?)),
            ("POST", "acls") => reply.json(access::add_acl(cluster, body(request)?)),
            ("DELETE", "acls") => reply.json(access::delete_acl(cluster, query.read()?)),
            ("GET", "quotas") => reply.json(access::quotas(cluster, query.read()?)),
            ("PUT", "quotas") => reply.json(access::set_quota(cluster, body(request)?)),
            _ => return Err(Problem::not_found("the API has no such method and path")),
        };
        Ok(handler)
    }

    /// Who has not logged in learns only how to.
    fn describe(&self, facts: &Facts, user: Option<&Principal>) -> Session {
        let node = user.map(|user| SessionNode {
            user: user.to_string(),
            cluster_id: facts.cluster_id.clone(),
            node_id: facts.node_id,
            version: env!("CARGO_PKG_VERSION"),
            is_current: facts.is_current,
            is_read_only: self.guard.is_read_only,
        });
        Session {
            needs_login: facts.gate.needs_login,
            takes_passwords: facts.takes_passwords,
            takes_tokens: facts.takes_tokens,
            node,
        }
    }
}

fn warn(response: &mut Response, lines: impl IntoIterator<Item = String>) {
    for line in lines.into_iter().filter_map(|line| HeaderValue::try_from(line).ok()) {
        response.headers_mut().append("ottla-warning", line);
    }
}

fn ok(value: &impl Serialize) -> Response {
    message::json(StatusCode::OK, value)
}

/// Makes the responses to one request.
#[derive(Clone, Copy)]
struct Responder<'a>(&'a Cluster);

impl<'a> Responder<'a> {
    fn json<T: Serialize>(self, work: impl Future<Output = Outcome<T>> + Send + 'a) -> Handler<'a> {
        Box::pin(async move {
            let value = work.await?;

            // Escapes can make a text six times as long, and its buffer grows by copying.
            let mut length = Length(0);
            if serde_json::to_writer(&mut length, &value).is_ok() && length.0 > JSON_BYTES_FREE {
                self.0.memory.charge(2 * length.0)?;
            }
            Ok(ok(&value))
        })
    }
}

/// Counts the bytes that are written.
struct Length(usize);

impl io::Write for Length {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn body<T: DeserializeOwned>(request: &Request) -> Outcome<T> {
    guard::check_json(request)?;
    serde_json::from_slice(&request.body)
        .map_err(|error| Problem::invalid(format!("the body is invalid: {error}")))
}
