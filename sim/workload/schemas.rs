//! Clients of the schema registry. They change and read a few subjects through any broker, all at once.

use std::collections::BTreeMap;
use std::sync::MutexGuard;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_client::Client;
use ottla_sim_invariants::Invariant;
use ottla_sim_invariants::cases::Rule;
use ottla_sim_invariants::subjects::{self, CALLS_MAX, Call, Level, Outcome, Request, Shape};
use ottla_sim_plan::schemas::REGISTRY_PORT;
use ottla_sim_world::history::{Entry, HistoryEvent};
use ottla_sim_world::prng::{Prng, Subsystem};
use serde_json::{Value, json};

use super::http::{self, Unanswered};
use super::{RETRY, Workload};

mod audit;
mod records;

/// Other schemas refer to its versions.
const SHARED: &str = "shared";
/// A subject with so many changes of unknown outcome is only read. Each doubles the search for an order.
const UNKNOWN_MAX: usize = 5;
/// After the faults, for what they have left behind.
const LAST_STEPS: usize = 12;
const LEVELS: [(Level, &str); 4] = [
    (Level::None, "NONE"),
    (Level::Backward, "BACKWARD"),
    (Level::Forward, "FORWARD"),
    (Level::BackwardTransitive, "BACKWARD_TRANSITIVE"),
];

/// What all clients of the registry have seen.
#[derive(Default)]
pub struct Knowledge {
    /// By subject. A call that has changed nothing for certain leaves `None`.
    calls: BTreeMap<String, Vec<Option<Call>>>,
    /// The text and the references of each id.
    contents: BTreeMap<i32, String>,
    registrations: Vec<Registration>,
    /// Of the subject that most calls go to.
    generation: usize,
}

/// One that was acknowledged.
#[derive(Clone, Debug)]
struct Registration {
    subject: String,
    shape: Shape,
    id: i32,
    begun: u64,
}

struct Actor<'a, E: Env> {
    env: &'a E,
    workload: &'a Workload,
    name: &'a str,
    client: Client<E>,
    prng: Prng,
    has_topic: bool,
    is_compacting: bool,
}

impl Knowledge {
    fn calls_to(&self, subject: &str) -> impl Iterator<Item = &Call> {
        self.calls.get(subject).into_iter().flatten().flatten()
    }

    /// Whether a deletion can have come after the registration.
    fn may_be_deleted(&self, registration: &Registration, for_good: bool) -> bool {
        self.calls_to(&registration.subject).any(|call| {
            let is_deletion = matches!(call.request, Request::Delete { is_permanent, .. } if is_permanent == for_good);
            let counts = |(at, outcome): &(u64, Outcome)| *at >= registration.begun && matches!(outcome, Outcome::Versions(_));
            is_deletion && call.ended.as_ref().is_none_or(counts)
        })
    }

    fn has_room(&self, subject: &str, request: Request) -> bool {
        let unknown = self.calls_to(subject).filter(|call| call.ended.is_none()).count();
        self.calls_to(subject).count() < CALLS_MAX
            && (unknown < UNKNOWN_MAX || !request.is_change())
    }
}

impl Workload {
    /// For a restored cluster: no id of the first one may come to mean something else.
    pub fn remember_schema_ids(&self, history: &[Entry]) {
        for entry in history {
            if let HistoryEvent::SchemaId { id, content } = &entry.what {
                self.schemas().contents.insert(*id, content.clone());
            }
        }
    }

    fn schemas(&self) -> MutexGuard<'_, Knowledge> {
        self.schemas.lock().expect("nobody panics with it")
    }
}

pub async fn run<E: Env>(env: &E, workload: &Workload, name: &str, index: usize) {
    let plan = &workload.plan;
    let pause_ms = plan.schemas.as_ref().expect("only such plans have this client").pause_ms;
    let mut actor = Actor::new(env, workload, name, index);

    workload.wait_for_topics(env).await;
    while !workload.is_healed() {
        actor.step().await;
        // On a grid, so that the calls of several clients overlap.
        let steps = actor.prng.between(1..3);
        let now_ms = workload.now() / 1_000_000;
        env.clock().sleep(Duration::from_millis(steps * pause_ms - now_ms % pause_ms)).await;
    }
    for _ in 0..LAST_STEPS {
        actor.step().await;
    }

    // During the faults silence is excused. Now a run fails if this client does not end.
    let path = format!("/subjects/{name}/versions");
    let body = body_of(name, Shape { fields: 0, doc: 1000, reference: None });
    for node in plan.brokers().filter(|_| plan.heals_all_nodes()) {
        while actor.send(node, "POST", &path, &body).await.is_err() {
            env.clock().sleep(5 * RETRY).await;
        }
    }
}

/// In a restored cluster, whose subjects are those of an earlier time.
pub async fn register_anew<E: Env>(env: &E, workload: &Workload, name: &str) {
    let mut actor = Actor::new(env, workload, name, 0);
    for doc in 1001..1004 {
        actor.call("restored", Request::Register(Shape { fields: 0, doc, reference: None })).await;
    }
}

impl<'a, E: Env> Actor<'a, E> {
    fn new(env: &'a E, workload: &'a Workload, name: &'a str, index: usize) -> Self {
        let prng =
            Prng::stream(workload.plan.seed, Subsystem::Workload, u64::MAX - 3, index as u64);
        Actor {
            env,
            workload,
            name,
            client: workload.client(env, name),
            prng,
            has_topic: false,
            is_compacting: false,
        }
    }

    async fn step(&mut self) {
        let busy = format!("subject-{}", self.workload.schemas().generation);
        match self.prng.index(16) {
            0 | 1 => self.read_by_id().await,
            2 => self.audit().await,
            3..=5 => self.write_record().await,
            6 | 7 => {
                let request = self.draw_request(false);
                self.call(SHARED, request).await;
            }
            _ => {
                let request = self.draw_request(true);
                let is_full = !self.workload.schemas().has_room(&busy, request);
                self.workload.schemas().generation += usize::from(is_full);
                self.call(&busy, request).await;
            }
        }
    }

    fn draw_shape(&mut self, may_refer: bool) -> Shape {
        let prng = &mut self.prng;
        let reference = (may_refer && prng.happens(0.25)).then(|| prng.between(1..4) as i32);
        let doc_end = if prng.happens(0.3) { 1000 } else { 2 };
        Shape { fields: prng.between(0..4) as u8, doc: prng.between(0..doc_end) as u32, reference }
    }

    fn draw_request(&mut self, may_refer: bool) -> Request {
        let shape = self.draw_shape(may_refer);
        // The shared type is always the same, so that a reference has no say in compatibility.
        let shape = if may_refer { shape } else { Shape { fields: 0, ..shape } };
        let prng = &mut self.prng;
        match prng.index(12) {
            0..=4 => Request::Register(shape),
            5 => Request::LookUp(shape),
            6 => Request::SetLevel(prng.pick(&LEVELS).0),
            7 | 8 => Request::Versions { with_deleted: prng.happens(0.5) },
            _ => {
                let version = prng.happens(0.5).then(|| prng.between(1..4) as i32);
                Request::Delete { version, is_permanent: prng.happens(0.5) }
            }
        }
    }

    /// Returns the registration, if the request was one and is acknowledged.
    async fn call(&mut self, subject: &str, request: Request) -> Option<Registration> {
        let begun = self.workload.now();
        self.workload.schemas().has_room(subject, request).then_some(())?;
        let place = {
            let mut knowledge = self.workload.schemas();
            let calls = knowledge.calls.entry(subject.to_string()).or_default();
            calls.push(Some(Call { request, begun, ended: None }));
            calls.len() - 1
        };

        let (method, path, body) = to_http(subject, request);
        let node = self.any_broker();
        let response = self.send(node, method, &path, &body).await;
        self.workload
            .note(self.name, format!("{subject} {request:?} at broker-{node}: {response:?}"));
        let ended = match &response {
            Ok(json) => Some(Outcome::Versions(versions_in(json))),
            // These two depend on other subjects.
            Err(Failure::Refused(42201)) if body["references"].is_array() => None,
            Err(Failure::Refused(42206)) if subject == SHARED => None,
            Err(Failure::NoEffect) => None,
            Err(Failure::Refused(code)) => Some(Outcome::Refused(*code)),
            Err(Failure::Unknown) if request.is_change() => {
                self.workload.judges(Rule::SubjectOrder, true);
                return None;
            }
            Err(Failure::Unknown) => None,
        };
        let call = ended.map(|outcome| Call {
            request,
            begun,
            ended: Some((self.workload.now(), outcome)),
        });
        self.end_call(subject, place, call);

        let (Request::Register(shape) | Request::LookUp(shape), Ok(json)) = (request, response)
        else {
            return None;
        };
        let id = json["id"].as_i64().expect("an entry has an id") as i32;
        self.on_content(id, &body_of(subject, shape));
        let registration = Registration { subject: subject.to_string(), shape, id, begun };
        self.workload.schemas().registrations.push(registration.clone());
        Some(registration)
    }

    fn end_call(&self, subject: &str, place: usize, call: Option<Call>) {
        let is_excused = call.is_none();
        let mut knowledge = self.workload.schemas();
        knowledge.calls.get_mut(subject).expect("the call has begun")[place] = call;
        let calls = Vec::from_iter(knowledge.calls_to(subject).cloned());
        drop(knowledge);

        if self.workload.judges(Rule::SubjectOrder, is_excused)
            && let Err(violation) = subjects::check(subject, &calls)
        {
            self.workload.harness.broken(violation);
        }
    }

    /// Also asks for the next id, which a node must not remember as absent.
    async fn read_by_id(&mut self) {
        let registrations = self.workload.schemas().registrations.clone();
        let Some(highest) = registrations.iter().map(|registration| registration.id).max() else {
            return;
        };
        let recent = &registrations[registrations.len().saturating_sub(3)..];
        let known = self.prng.pick(recent);

        for id in [known.id, highest + 1] {
            let node = self.any_broker();
            let response =
                self.send(node, "GET", &format!("/schemas/ids/{id}"), &Value::Null).await;
            if let Ok(json) = &response {
                self.on_content(id, json);
            }

            let is_unanswered = matches!(response, Err(Failure::Unknown | Failure::NoEffect));
            let is_excused = is_unanswered || self.workload.schemas().may_be_deleted(known, true);
            if id == known.id
                && self.workload.judges(Rule::SchemaById, is_excused)
                && response.is_err()
            {
                let evidence = format!("broker-{node} answers {response:?} for {known:?}");
                self.workload.broken(Invariant::SchemasStay, evidence);
            }
        }
    }

    fn on_content(&self, id: i32, body: &Value) {
        let content = json!([body["schema"], body["references"]]).to_string();
        let earlier = self.workload.schemas().contents.insert(id, content.clone());
        match earlier {
            None => self.workload.add(self.name, HistoryEvent::SchemaId { id, content }),
            Some(earlier) if earlier == content => {}
            Some(earlier) => {
                self.workload.broken(
                    Invariant::SchemaIdsUnique,
                    format!("id {id} was {earlier}, and is {content}"),
                );
            }
        }
    }

    fn any_broker(&mut self) -> usize {
        *self.prng.pick(&Vec::from_iter(self.workload.plan.brokers()))
    }

    async fn send(
        &self,
        node: usize,
        method: &str,
        path: &str,
        body: &Value,
    ) -> Result<Value, Failure> {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let request = http::Request { port: REGISTRY_PORT, method, path, body: &body };
        let response = http::send(self.env, node, request).await.map_err(|error| match error {
            Unanswered::NotSent => Failure::NoEffect,
            Unanswered::Sent => Failure::Unknown,
        })?;

        let json: Value = serde_json::from_str(&response.body).expect("the registry answers JSON");
        match json["error_code"].as_u64() {
            None => Ok(json),
            Some(50004) => Err(Failure::NoEffect),
            Some(_) if response.status >= 500 => Err(Failure::Unknown),
            Some(code) => Err(Failure::Refused(code as u32)),
        }
    }
}

#[derive(Debug)]
enum Failure {
    Refused(u32),
    NoEffect,
    Unknown,
}

/// The method, the path and the body.
fn to_http(subject: &str, request: Request) -> (&'static str, String, Value) {
    let path = format!("/subjects/{subject}");
    match request {
        Request::Register(shape) => ("POST", format!("{path}/versions"), body_of(subject, shape)),
        Request::LookUp(shape) => ("POST", path, body_of(subject, shape)),
        Request::Versions { with_deleted } => {
            ("GET", format!("{path}/versions?deleted={with_deleted}"), Value::Null)
        }
        Request::Delete { version, is_permanent } => {
            let version = version.map(|number| format!("/versions/{number}")).unwrap_or_default();
            ("DELETE", format!("{path}{version}?permanent={is_permanent}"), Value::Null)
        }
        Request::SetLevel(level) => {
            let (_, name) =
                LEVELS.into_iter().find(|(own, _)| *own == level).expect("each has a name");
            ("PUT", format!("/config/{subject}"), json!({"compatibility": name}))
        }
    }
}

/// With the text as the registry serves it.
fn body_of(subject: &str, Shape { fields, doc, reference }: Shape) -> Value {
    let required = (0..8)
        .filter(|bit| fields >> bit & 1 == 1)
        .map(|bit| format!(r#"{{"name":"f{bit}","type":"int"}}"#));
    let optional = reference
        .map(|_| r#"{"name":"shared","type":["null","Shared"],"default":null}"#.to_string());
    let fields = Vec::from_iter(required.chain(optional)).join(",");
    let name = if subject == SHARED { "Shared" } else { "Own" };

    let schema =
        format!(r#"{{"type":"record","name":"{name}","doc":"{doc}","fields":[{fields}]}}"#);
    let references =
        reference.map(|version| json!([{"name": "Shared", "subject": SHARED, "version": version}]));
    json!({"schema": schema, "references": references})
}

/// Of an entry, a list or a number.
fn versions_in(json: &Value) -> Vec<i32> {
    let listed = json.as_array().into_iter().flatten().chain([json, &json["version"]]);
    listed.filter_map(Value::as_i64).map(|number| number as i32).collect()
}
